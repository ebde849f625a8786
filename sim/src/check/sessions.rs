//! Checks gateway sessions.
//!
//! The leader must mark a dead node as unreachable, so that its waiters are skipped and no element
//! is lost to them. After the session timeout, the node's waiters and subscriptions must be
//! removed. A node that returns must be marked as reachable again.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry;
use steadfast_server::config::Config;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::check::log_time::real_ms;
use crate::model::Model;
use crate::plan::Plan;
use crate::trace::{Actor, Event, EventKind};

/// The extra time that a leader may take. It checks its peers once per election timeout, and its
/// process may be paused.
const SLACK_MS: u64 = 3000;
/// A gap this long in the log suggests that the leader was paused. After it resumes, the leader
/// handles queued input before it checks its peers.
const PAUSE_MS: u64 = 1000;

/// An interval during which a node's process was not running.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Downtime {
    pub(super) node: u64,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

/// Checks the sessions of a run. Runs with unbounded clocks are skipped.
pub fn check(plan: &Plan, events: &[Event], log: &BTreeMap<u64, LogRecord>) -> Vec<Violation> {
    let request_timeout = Duration::from_millis(plan.header.request_timeout_ms);
    let settings = Config { request_timeout, ..Config::default() };
    let session_ms = settings.session_timeout().as_millis() as u64;
    let downtimes = node_downtimes(events);
    let is_unmodeled = !plan.header.mix.is_modeled(); // such runs have no waiters
    if is_unmodeled || !plan.header.class.has_bounded_clocks() {
        return Vec::new();
    }
    let mut model = Model::default();
    let (mut term, mut led_from_ms, mut resumed_ms, mut now_ms) = (0, 0, 0, 0);
    for (index, record) in log {
        if record.apply_to(&mut model, *index).is_err() {
            return Vec::new(); // the log checker reports this
        }
        let Ok((stamp, _)) = entry::decode_entry(&record.payload) else { continue };
        if stamp.time.0 > now_ms + PAUSE_MS {
            resumed_ms = stamp.time.0;
        }
        now_ms = stamp.time.0;
        if record.term != term {
            (term, led_from_ms) = (record.term, now_ms);
        }
        for downtime in downtimes.iter().filter(|interval| now_ms < interval.until_ms) {
            let silent_ms = now_ms.saturating_sub(downtime.from_ms.max(led_from_ms));
            let unnoticed_ms = silent_ms.min(now_ms - resumed_ms);
            let is_served = unnoticed_ms > SLACK_MS
                && model.unreachable_nodes().all(|node| node != downtime.node);
            let is_kept = silent_ms > session_ms + SLACK_MS;
            if (is_served || is_kept) && model.has_clients_on(downtime.node) {
                let problem = if is_kept {
                    "still have waiters, subscriptions or pending jobs"
                } else {
                    "would still be served"
                };
                let ago_ms = now_ms - downtime.from_ms;
                let text = format!(
                    "n{} has been down for {ago_ms} ms at entry {index}, but its clients {problem}",
                    downtime.node
                );
                return vec![Violation::new("sessions", text)];
            }
        }
    }
    check_reachable_again(plan, events, &model, &downtimes, now_ms)
}

/// Reports a node that came back long ago but is still marked as unreachable at the end of the log.
/// Nodes whose disk may have been replaced are exempt, and so are runs with unhealed faults.
fn check_reachable_again(
    plan: &Plan,
    events: &[Event],
    model: &Model,
    downtimes: &[Downtime],
    now_ms: u64,
) -> Vec<Violation> {
    let healed_ms = real_ms(Duration::from_millis(plan.header.heal_ms));
    let is_healed = plan.header.abandoned.is_empty() && healed_ms + SLACK_MS < now_ms;
    let is_back = |node: &u64| {
        let mut intervals = downtimes.iter().filter(|downtime| downtime.node == *node);
        let is_up = intervals.all(|downtime| downtime.until_ms.saturating_add(SLACK_MS) < now_ms);
        is_up
            && !has_just_restored(events, *node, now_ms)
            && !plan.header.corruptible.contains(node)
    };
    let found = model.unreachable_nodes().find(is_back).filter(|_| is_healed);
    let text = |node| format!("n{node} is back, but is still marked as unreachable");
    found.map(|node| Violation::new("sessions", text(node))).into_iter().collect()
}

/// Whether `node` installed a snapshot less than `SLACK_MS` before `now_ms`. A node that needs a
/// snapshot is not back before it has one. If a partition has interrupted a transfer, the next one
/// begins only after a timeout, because the simulated network does not retransmit.
fn has_just_restored(events: &[Event], node: u64, now_ms: u64) -> bool {
    events.iter().any(|event| {
        event.actor == Actor::Node(node)
            && matches!(event.kind, EventKind::Restored { .. })
            && now_ms < real_ms(event.at) + SLACK_MS
    })
}

/// Returns the downtimes of all nodes.
pub(super) fn node_downtimes(events: &[Event]) -> Vec<Downtime> {
    let (mut stopped, mut downtimes) = (BTreeMap::new(), Vec::new());
    for event in events {
        let Actor::Node(node) = event.actor else { continue };
        match event.kind {
            EventKind::Stopped(_) => {
                stopped.entry(node).or_insert(event.at);
            }
            EventKind::Started => {
                let from = stopped.remove(&node);
                downtimes.extend(from.map(|from| downtime(node, from, real_ms(event.at))));
            }
            _ => {}
        }
    }
    downtimes.extend(stopped.into_iter().map(|(node, from)| downtime(node, from, u64::MAX)));
    downtimes
}

fn downtime(node: u64, from: Duration, until_ms: u64) -> Downtime {
    Downtime { node, from_ms: real_ms(from), until_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_exempts_only_its_node_and_only_briefly() {
        let (at, kind) = (Duration::from_secs(15), EventKind::Restored { index: 1, digest: 0 });
        let events = [Event { at, actor: Actor::Node(3), kind }];
        assert!(has_just_restored(&events, 3, real_ms(at) + 60));
        assert!(!has_just_restored(&events, 2, real_ms(at) + 60));
        assert!(!has_just_restored(&events, 3, real_ms(at) + SLACK_MS));
    }

    /// A downtime lasts from the first stop to the next start, or forever.
    #[test]
    fn downtimes_are_derived_from_events() {
        let event = |ms, node, kind| Event {
            at: Duration::from_millis(ms),
            actor: Actor::Node(node),
            kind,
        };
        let stopped = || EventKind::Stopped("is killed".to_owned());
        let events = [
            event(0, 1, EventKind::Started),
            event(5, 1, stopped()),
            event(6, 1, stopped()),
            event(9, 1, EventKind::Started),
            event(10, 2, stopped()),
        ];
        let real = |ms| real_ms(Duration::from_millis(ms));
        let found = [
            Downtime { node: 1, from_ms: real(5), until_ms: real(9) },
            Downtime { node: 2, from_ms: real(10), until_ms: u64::MAX },
        ];
        assert_eq!(node_downtimes(&events), found);
    }
}
