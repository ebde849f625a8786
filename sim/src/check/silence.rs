//! Sessions. Whoever leads passes over those who wait on a node that is gone, and gives up a node that is gone for longer than a session:
//! nobody waits or listens there any more. An element that goes to somebody who is gone is lost. Who is back is not passed over any more.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry;
use steadfast_server::config::Config;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::check::log_time::real_ms;
use crate::model::Model;
use crate::plan::Plan;
use crate::trace::{Event, What, Who};

/// What a leader may take longer: it looks at who has answered once in an election timeout, and its process may stand still for a while.
const SLACK_MS: u64 = 3000;
/// Where a log has no entry for so long, its leader may have stood still: it takes what has waited first, and then looks who is there.
const STILL_MS: u64 = 1000;

/// A time in which a node's process did not run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Absence {
    pub(super) node: u64,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

/// Judges a run in which clocks are kept in time.
pub fn check(plan: &Plan, events: &[Event], log: &BTreeMap<u64, LogRecord>) -> Vec<Violation> {
    let request_timeout = Duration::from_millis(plan.head.request_timeout_ms);
    let settings = Config { request_timeout, ..Config::default() };
    let session_ms = settings.session_time().as_millis() as u64;
    let absences = absences(events);
    let nobody_waits = !plan.head.mix.is_followed(); // nor could the model tell
    if nobody_waits || !plan.head.class.keeps_time() {
        return Vec::new();
    }
    let mut model = Model::default();
    let (mut term, mut led_from_ms, mut moves_from_ms, mut now_ms) = (0, 0, 0, 0);
    for (index, record) in log {
        if model.apply(*index, &record.payload, record.revision).is_err() {
            return Vec::new(); // the witness says so
        }
        let Ok((stamp, _)) = entry::decode_entry(&record.payload) else { continue };
        if stamp.time.0 > now_ms + STILL_MS {
            moves_from_ms = stamp.time.0;
        }
        now_ms = stamp.time.0;
        if record.term != term {
            (term, led_from_ms) = (record.term, now_ms);
        }
        for absence in absences.iter().filter(|absence| now_ms < absence.until_ms) {
            let silent_ms = now_ms.saturating_sub(absence.from_ms.max(led_from_ms));
            let unnoticed_ms = silent_ms.min(now_ms - moves_from_ms);
            let is_served =
                unnoticed_ms > SLACK_MS && model.away().all(|node| node != absence.node);
            let is_kept = silent_ms > session_ms + SLACK_MS;
            if (is_served || is_kept) && model.keeps_clients_of(absence.node) {
                let what = if is_kept { "still wait or listen there" } else { "would be served" };
                let ago_ms = now_ms - absence.from_ms;
                let text = format!(
                    "n{} has been gone for {ago_ms} ms at entry {index}, and its clients {what}",
                    absence.node
                );
                return vec![Violation::new("silence", text)];
            }
        }
    }
    still_away(plan, &model, &absences, now_ms)
}

/// At the end of a log: who has long been there again, and is passed over all the same. A node whose disk was exchanged need not come back,
/// nor does one that is left cut off.
fn still_away(plan: &Plan, model: &Model, absences: &[Absence], now_ms: u64) -> Vec<Violation> {
    let healed_ms = real_ms(Duration::from_millis(plan.head.heal_ms));
    let is_whole = plan.head.abandoned.is_empty() && healed_ms + SLACK_MS < now_ms;
    let is_back = |node: &u64| {
        let mut own = absences.iter().filter(|absence| absence.node == *node);
        let is_there = own.all(|absence| absence.until_ms.saturating_add(SLACK_MS) < now_ms);
        is_there && !plan.head.rotten.contains(node)
    };
    let found = model.away().find(is_back).filter(|_| is_whole);
    let text = |node| format!("n{node} is back, and its clients are still passed over");
    found.map(|node| Violation::new("silence", text(node))).into_iter().collect()
}

/// All of them.
pub(super) fn absences(events: &[Event]) -> Vec<Absence> {
    let (mut gone, mut absences) = (BTreeMap::new(), Vec::new());
    for event in events {
        let Who::Node(node) = event.who else { continue };
        match event.what {
            What::Gone(_) => {
                gone.entry(node).or_insert(event.at);
            }
            What::Starts => {
                let from = gone.remove(&node);
                absences.extend(from.map(|from| absence(node, from, real_ms(event.at))));
            }
            _ => {}
        }
    }
    absences.extend(gone.into_iter().map(|(node, from)| absence(node, from, u64::MAX)));
    absences
}

fn absence(node: u64, from: Duration, until_ms: u64) -> Absence {
    Absence { node, from_ms: real_ms(from), until_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the first end to the next start, or for ever.
    #[test]
    fn absences_are_told_from_events() {
        let event =
            |ms, node, what| Event { at: Duration::from_millis(ms), who: Who::Node(node), what };
        let gone = || What::Gone("is killed".to_owned());
        let events = [
            event(0, 1, What::Starts),
            event(5, 1, gone()),
            event(6, 1, gone()),
            event(9, 1, What::Starts),
            event(10, 2, gone()),
        ];
        let real = |ms| real_ms(Duration::from_millis(ms));
        let found = [
            Absence { node: 1, from_ms: real(5), until_ms: real(9) },
            Absence { node: 2, from_ms: real(10), until_ms: u64::MAX },
        ];
        assert_eq!(absences(&events), found);
    }
}
