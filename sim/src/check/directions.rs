//! Directions. Who asks a node for the leader is named one that lives, also while there is no quorum: whoever is sent to a dead node can
//! only give up, where the node that was asked would wait for a leader with what it is given, or refuse it honestly.

use std::time::Duration;

use crate::base::Violation;
use crate::check::log_time::real_ms;
use crate::check::silence::{Absence, absences};
use crate::history::value::Value;
use crate::history::{Direction, Outcome};
use crate::trace::Event;

/// A node that is gone without a word may still be named for so long: until its stream is found silent, and its time as the leader is over.
const GONE_KNOWN_AFTER: Duration = Duration::from_secs(3);

/// Judges what those were told who looked for the leader. The nodes that were asked must not have stood still.
pub fn check(directions: &[Direction], events: &[Event]) -> Vec<Violation> {
    let absences = absences(events);
    let wrong = directions.iter().find_map(|direction| {
        let text = complaint(direction, &absences)?;
        let (question, said) = (direction.question.join(&b' '), direction.said.readable());
        Some(format!(
            "n{} was asked {} at {:?} and said {said}: {text}",
            direction.node,
            question.escape_ascii(),
            direction.asked
        ))
    });
    wrong.map(|text| Violation::new("directions", text)).into_iter().collect()
}

fn complaint(direction: &Direction, absences: &[Absence]) -> Option<String> {
    if let Outcome::NotApplied(_) = Outcome::of(direction.said.clone()) {
        return None; // it does not serve yet, and says so
    }
    let Some(named) = named(direction) else { return Some("that names nobody".to_owned()) };
    let from_ms = real_ms(direction.asked.saturating_sub(GONE_KNOWN_AFTER));
    let until_ms = real_ms(direction.answered);
    let is_gone = |absence: &&Absence| {
        absence.node == named && absence.from_ms < from_ms && absence.until_ms > until_ms
    };
    let gone = absences.iter().find(is_gone)?;
    Some(format!("n{named} had been gone for {} ms", until_ms - gone.from_ms))
}

/// The node that an answer sends its client to.
fn named(direction: &Direction) -> Option<u64> {
    let Value::Array(items) = &direction.said else { return None };
    let host = match (items.as_slice(), direction.question.first()?.as_slice()) {
        ([Value::Bulk(role), ..], b"ROLE") if role == b"master" => return Some(direction.node),
        ([Value::Bulk(role), host, ..], b"ROLE") if role == b"slave" => host,
        ([Value::Array(shard)], b"CLUSTER") => match shard.as_slice() {
            [_, _, Value::Array(master), ..] => master.first()?,
            _ => return None,
        },
        ([host, _], b"SENTINEL") => host,
        _ => return None,
    };
    let Value::Bulk(host) = host else { return None };
    std::str::from_utf8(host).ok()?.strip_prefix('n')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::value::argv;
    use crate::trace::{What, Who};

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    fn is_found(question: &[u8], at_ms: u64, said: Value) -> bool {
        let event = |ms, what| Event { at: Duration::from_millis(ms), who: Who::Node(2), what };
        let events =
            [event(5_000, What::Gone("is killed".to_owned())), event(10_000, What::Starts)];
        let (asked, question) = (Duration::from_millis(at_ms), argv([question]));
        let answered = asked + Duration::from_millis(20);
        !check(&[Direction { node: 1, question, asked, answered, said }], &events).is_empty()
    }

    /// Each way to say it is read, and held against who was gone, and for how long.
    #[test]
    fn who_is_sent_to_a_dead_node_is_found() {
        let at = |host: &str| Value::Array(vec![bulk(host), bulk("6379")]);
        let slots = |host: &str| {
            Value::Array(vec![Value::Array(vec![Value::Int(0), Value::Int(16383), at(host)])])
        };
        let role = |role: &str, host: &str| Value::Array(vec![bulk(role), bulk(host)]);
        assert!(is_found(b"SENTINEL", 8_500, at("n2")) && !is_found(b"SENTINEL", 8_500, at("n3")));
        assert!(
            is_found(b"CLUSTER", 8_500, slots("n2")) && !is_found(b"CLUSTER", 8_500, slots("n1"))
        );
        assert!(is_found(b"ROLE", 8_500, role("slave", "n2")));
        assert!(
            !is_found(b"ROLE", 8_500, role("master", "n2")),
            "that is its own offset, not a host"
        );
        assert!(!is_found(b"SENTINEL", 7_500, at("n2")), "that may not be known yet");
        assert!(!is_found(b"SENTINEL", 9_990, at("n2")), "it has started meanwhile");
        assert!(is_found(b"SENTINEL", 1_000, Value::Nil), "there is always somebody to go to");
        assert!(!is_found(b"SENTINEL", 1_000, Value::Error("LOADING not yet".to_owned())));
    }
}
