//! Checks leader discovery: a node must advertise a live node as the leader, even without a quorum.
//!
//! A client that is directed to a dead node can only give up. A live node, in contrast, holds the
//! request until there is a leader, or closes the connection.

use std::time::Duration;

use crate::base::Violation;
use crate::check::log_time::real_ms;
use crate::check::sessions::{Downtime, node_downtimes};
use crate::history::value::Value;
use crate::history::{DiscoveryReply, Outcome};
use crate::trace::Event;

/// How long a node may still be advertised after it died without closing its connections. Its peers
/// notice only when the connection and its leadership time out.
const DETECTION_DELAY: Duration = Duration::from_secs(3);

/// Checks the replies to leader discovery requests. The queried nodes must not have been paused.
pub fn check(replies: &[DiscoveryReply], events: &[Event]) -> Vec<Violation> {
    let downtimes = node_downtimes(events);
    let wrong = replies.iter().find_map(|reply| {
        let text = find_error(reply, &downtimes)?;
        let (query_text, response) = (reply.query.join(&b' '), reply.reply.readable());
        Some(format!(
            "n{} received {} at {:?} and replied {response}: {text}",
            reply.node,
            query_text.escape_ascii(),
            reply.sent_at
        ))
    });
    wrong.map(|text| Violation::new("discovery", text)).into_iter().collect()
}

fn find_error(reply: &DiscoveryReply, downtimes: &[Downtime]) -> Option<String> {
    if let Outcome::NotApplied(_) = Outcome::from_reply(reply.reply.clone()) {
        return None; // the node is not serving yet
    }
    let Some(advertised_node) = advertised(reply) else {
        return Some("the reply names no node".to_owned());
    };
    let from_ms = real_ms(reply.sent_at.saturating_sub(DETECTION_DELAY));
    let until_ms = real_ms(reply.received_at);
    let was_down = |downtime: &&Downtime| {
        downtime.node == advertised_node
            && downtime.from_ms < from_ms
            && downtime.until_ms > until_ms
    };
    let outage = downtimes.iter().find(was_down)?;
    Some(format!("n{advertised_node} had been down for {} ms", until_ms - outage.from_ms))
}

/// Returns the node that a reply directs the client to.
fn advertised(reply: &DiscoveryReply) -> Option<u64> {
    let Value::Array(items) = &reply.reply else { return None };
    let host = match (items.as_slice(), reply.query.first()?.as_slice()) {
        ([Value::Bulk(role), ..], b"ROLE") if role == b"master" => return Some(reply.node),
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
    use crate::trace::{Actor, EventKind};

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    fn is_violation(command: &[u8], at_ms: u64, reply: Value) -> bool {
        let event = |ms, kind| Event { at: Duration::from_millis(ms), actor: Actor::Node(2), kind };
        let events = [
            event(5_000, EventKind::Stopped("is killed".to_owned())),
            event(10_000, EventKind::Started),
        ];
        let (sent_at, query) = (Duration::from_millis(at_ms), argv([command]));
        let received_at = sent_at + Duration::from_millis(20);
        !check(&[DiscoveryReply { node: 1, query, sent_at, received_at, reply }], &events)
            .is_empty()
    }

    #[test]
    fn advertising_a_dead_node_is_detected() {
        let at = |host: &str| Value::Array(vec![bulk(host), bulk("6379")]);
        let slots = |host: &str| {
            Value::Array(vec![Value::Array(vec![Value::Int(0), Value::Int(16383), at(host)])])
        };
        let role = |role: &str, host: &str| Value::Array(vec![bulk(role), bulk(host)]);
        assert!(
            is_violation(b"SENTINEL", 8_500, at("n2"))
                && !is_violation(b"SENTINEL", 8_500, at("n3"))
        );
        assert!(
            is_violation(b"CLUSTER", 8_500, slots("n2"))
                && !is_violation(b"CLUSTER", 8_500, slots("n1"))
        );
        assert!(is_violation(b"ROLE", 8_500, role("slave", "n2")));
        assert!(
            !is_violation(b"ROLE", 8_500, role("master", "n2")),
            "the second item is an offset, not a host"
        );
        assert!(!is_violation(b"SENTINEL", 7_500, at("n2")), "the failure may not be detected yet");
        assert!(!is_violation(b"SENTINEL", 9_990, at("n2")), "the node restarted before the reply");
        assert!(is_violation(b"SENTINEL", 1_000, Value::Nil), "a reply must always name a node");
        assert!(!is_violation(b"SENTINEL", 1_000, Value::Error("LOADING not yet".to_owned())));
    }
}
