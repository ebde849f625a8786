//! The faults of a run, with their times and the nodes that they affected. A symbolic target such
//! as "the leader" is resolved from the nodes that the fault stopped, if any. Otherwise it is
//! resolved from the preceding messages, in the same way as during the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::plan::{Fault, Plan, PlannedFault, Trigger};
use crate::trace::{Actor, Event, EventKind};

/// A fault and the period during which it was active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FaultSpan {
    pub(super) number: u32,
    pub(super) from: Duration,
    /// The time at which the fault ended, or `None` if it lasted until the end of the run.
    pub(super) to: Option<Duration>,
    /// A description of the fault that includes the node's name.
    pub(super) text: String,
    pub(super) fault: Option<Fault>,
    /// The affected nodes. Empty if they cannot be determined.
    pub(super) nodes: Vec<u64>,
    /// The immediate effects on each node, such as lost sectors.
    pub(super) outcome: Vec<String>,
}

/// The phrases that fault descriptions use for targets that are not node ids.
const TARGET_PHRASES: [&str; 3] = ["the leader", "a follower", "the triggering node"];

/// Tracks the messages that determine a fault's target.
#[derive(Debug, Default)]
struct TargetTracker {
    leaders: Vec<(u64, u64)>,
    last_sender: BTreeMap<&'static str, u64>,
}

impl TargetTracker {
    fn observe(&mut self, kind: &EventKind) {
        let EventKind::Sent(message) = kind else { return };
        self.last_sender.insert(message.name(), message.from);
        let is_from_leader =
            matches!(message.name(), "MsgAppend" | "MsgHeartbeat") && !message.reject;
        if is_from_leader && !self.leaders.iter().any(|(term, _)| *term == message.term) {
            self.leaders.push((message.term, message.from));
        }
    }

    fn leader(&self) -> Option<u64> {
        self.leaders.last().map(|(_, node)| *node)
    }

    fn cause(&self, planned: Option<&PlannedFault>) -> Option<u64> {
        match &planned?.when {
            Trigger::LeaderElected(_) => self.leader(),
            Trigger::Message { kind, .. } => self.last_sender.get(kind.as_str()).copied(),
            Trigger::Io { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// Returns all faults that started, in order.
pub(super) fn spans(plan: &Plan, events: &[Event]) -> Vec<FaultSpan> {
    let mut tracker = TargetTracker::default();
    let mut spans: Vec<FaultSpan> = Vec::new();
    // for each fault, the nodes that it stopped and that have not restarted
    let mut down: Vec<BTreeSet<u64>> = Vec::new();
    for (at, event) in events.iter().enumerate() {
        tracker.observe(&event.kind);
        match &event.kind {
            EventKind::Fault { number, begins: Some(text) } => {
                let stopped = stopped_at(events.get(at + 1..).unwrap_or_default(), event.at);
                let span = span(plan, &tracker, (*number, event.at, text), &stopped);
                let ids = span.nodes.iter().filter(|_| span.is_stop());
                down.push(ids.copied().collect());
                spans.push(span);
            }
            EventKind::Fault { number, begins: None } => {
                let begun = spans.iter_mut().rev().find(|span| span.number == *number);
                if let Some(span) = begun {
                    span.to = Some(event.at);
                }
            }
            EventKind::Started => {
                let Actor::Node(id) = event.actor else { continue };
                for (span, down) in spans.iter_mut().zip(&mut down) {
                    if down.remove(&id) {
                        // if several nodes lost power, the last restart ends the fault
                        span.to = Some(event.at);
                    }
                }
            }
            _ => {}
        }
    }
    spans
}

/// Returns the nodes that were stopped at time `at`, before the next fault started, each with the
/// reason.
fn stopped_at(events: &[Event], at: Duration) -> Vec<(u64, &str)> {
    let same = events.iter().take_while(|event| {
        event.at == at && !matches!(event.kind, EventKind::Fault { begins: Some(_), .. })
    });
    let stopped = same.filter_map(|event| match (event.actor, &event.kind) {
        (Actor::Node(id), EventKind::Stopped(reason)) if !reason.starts_with("exited") => {
            Some((id, reason.as_str()))
        }
        _ => None,
    });
    stopped.collect()
}

fn span(
    plan: &Plan,
    tracker: &TargetTracker,
    (number, from, text): (u32, Duration, &str),
    stopped: &[(u64, &str)],
) -> FaultSpan {
    let planned = plan.faults.iter().find(|planned| planned.number == number);
    let fault = planned.map(|planned| planned.fault.clone());
    let named = named_nodes(text, plan.nodes()).first().copied();
    let phrase = TARGET_PHRASES.iter().position(|name| text.contains(name));
    let node = match phrase {
        Some(0) => tracker.leader(),
        Some(1) => tracker.leader().map(|id| id % plan.nodes().max(1) + 1),
        Some(_) => tracker.cause(planned),
        None => named,
    };
    let stops = fault.as_ref().is_some_and(stops_processes);
    let died = if stops { stopped } else { &[] };
    let mut nodes: Vec<u64> = died.iter().map(|(id, _)| *id).collect();
    if nodes.is_empty() {
        nodes.extend(node);
    }
    let mut text = text.to_owned();
    if let (Some(called), [id]) = (phrase.and_then(|at| TARGET_PHRASES.get(at)), nodes.as_slice()) {
        text = text.replacen(called, &format!("{called} (n{id})"), 1);
    }
    let lost = |(id, reason): &(u64, &str)| {
        let lost = losses(reason);
        (!lost.is_empty()).then(|| format!("n{id} loses {lost}"))
    };
    let outcome = died.iter().filter_map(lost).collect();
    FaultSpan { number, from, to: None, text, fault, nodes, outcome }
}

/// Describes the data that a power cut lost. Returns an empty string if nothing was lost.
pub(super) fn losses(reason: &str) -> String {
    let lost = [("sectors_lost ", "sector"), ("names_lost ", "file name")].map(|(key, unit)| {
        let digits = reason.split_once(key).map_or("", |(_, rest)| rest);
        let digits: String = digits.chars().take_while(char::is_ascii_digit).collect();
        (digits.parse().unwrap_or(0_u64), unit)
    });
    let counted = |(count, unit): &(u64, &str)| {
        let plural = if *count == 1 { "" } else { "s" };
        (*count > 0).then(|| format!("{count} {unit}{plural}"))
    };
    lost.iter().filter_map(counted).collect::<Vec<_>>().join(", ")
}

/// Returns the nodes named in `text`, in order of appearance.
pub(super) fn named_nodes(text: &str, nodes: u64) -> Vec<u64> {
    let mut seen = BTreeSet::new();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let ids = words.filter_map(|word| word.strip_prefix('n')?.parse().ok());
    ids.filter(|id| (1..=nodes).contains(id) && seen.insert(*id)).collect()
}

impl FaultSpan {
    /// Returns whether the fault is a partition.
    pub(super) fn is_cut(&self) -> bool {
        matches!(self.fault, Some(Fault::Cut { .. }))
    }

    /// Returns whether the fault stops processes.
    pub(super) fn is_stop(&self) -> bool {
        self.fault.as_ref().is_some_and(stops_processes)
    }

    /// Returns whether the fault has no duration.
    pub(super) fn is_instant(&self) -> bool {
        matches!(self.fault, Some(Fault::ClockJump { .. }))
    }

    pub(super) fn is_pause(&self) -> bool {
        matches!(self.fault, Some(Fault::Pause { .. }))
    }

    /// Returns a short label for the drawing.
    pub(super) fn short_label(&self) -> String {
        use crate::plan::{CutDirection, CutFrom};
        match &self.fault {
            Some(Fault::Cut { direction, from, held, .. }) => {
                let from = match from {
                    CutFrom::Peers => "peers".to_owned(),
                    CutFrom::Clients => "clients".to_owned(),
                    CutFrom::All => "all".to_owned(),
                    CutFrom::Node(id) => format!("n{id}"),
                    CutFrom::Shard(_) => from.to_string(),
                };
                let verb = match direction {
                    CutDirection::Both => "cut off from",
                    CutDirection::Out => "can't send to",
                    CutDirection::In => "can't receive from",
                };
                let held = if *held { ", held" } else { "" };
                format!("{verb} {from}{held}")
            }
            Some(Fault::SlowNetwork { ms, .. }) => format!("latency \u{2264}{ms} ms"),
            Some(Fault::SlowDisk { ms, .. }) => format!("syncs +{ms} ms"),
            Some(Fault::ClockJump { ms, .. }) => format!("clock {ms:+} ms"),
            Some(fault) => fault.family().replace('-', " "),
            None => super::svg::truncate_text(&self.text, 18),
        }
    }
}

fn stops_processes(fault: &Fault) -> bool {
    use Fault::{Kill, PowerCut, PowerCutAll, Shutdown};
    matches!(fault, Shutdown { .. } | Kill { .. } | PowerCut { .. } | PowerCutAll)
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn fault_times_and_nodes_are_resolved() {
        let report = sample::report();
        let spans = spans(&report.plan, &report.events);
        let labels: Vec<String> = spans.iter().map(FaultSpan::short_label).collect();
        assert_eq!(labels, ["cut off from peers", "power cut", "pause"]);
        let nodes: Vec<&[u64]> = spans.iter().map(|span| span.nodes.as_slice()).collect();
        assert_eq!(nodes, [&[1], &[2], &[3]]);
        assert_eq!(spans[0].text, "the leader (n1) is cut off from its peers");
        assert!(spans[0].to.is_some_and(|to| to > spans[0].from));
        assert_eq!(spans[1].outcome, ["n2 loses 3 sectors"]);
        assert_eq!(spans[2].to, None, "the fault never ends");
    }

    /// A node can lose power while it is already down, and its restart ends both faults. A fault
    /// that stopped two nodes ends at the later restart.
    #[test]
    fn restart_ends_all_stop_faults_of_a_node() {
        let mut report = sample::report();
        let mut planned = report.plan.faults[1].clone();
        planned.fault = Fault::PowerCutAll;
        report.plan.faults.push(PlannedFault { number: 12, ..planned });
        let event = |at, actor, kind| Event { at: Duration::from_millis(at), actor, kind };
        let begins = Some("all machines lose power".to_owned());
        let gone = || {
            EventKind::Stopped(
                "loses power while it is down: sectors_lost 0, names_lost 0".to_owned(),
            )
        };
        let starts = report.events.iter().position(|event| event.at.as_millis() == 2400);
        let starts = starts.expect("n2 restarts at that time");
        let more = [
            event(2000, Actor::World, EventKind::Fault { number: 12, begins }),
            event(2000, Actor::Node(1), gone()),
            event(2000, Actor::Node(2), gone()),
        ];
        report.events.splice(starts..starts, more);
        report.events.push(event(2600, Actor::Node(1), EventKind::Started));
        report.events.push(event(2700, Actor::Node(2), EventKind::Started));
        let spans = spans(&report.plan, &report.events);
        let ends = |at: usize| spans[at].to.map(|to| to.as_millis());
        assert_eq!((ends(1), ends(3)), (Some(2400), Some(2600)));
        assert_eq!(spans[3].nodes, [1, 2]);
    }

    #[test]
    fn losses_are_described() {
        assert_eq!(losses("loses power: sectors_lost 8, names_lost 1"), "8 sectors, 1 file name");
        assert_eq!(losses("loses power: sectors_lost 0, names_lost 0"), "");
        assert_eq!(losses("is killed"), "");
    }

    #[test]
    fn existing_nodes_are_parsed_once_each() {
        assert_eq!(named_nodes("c1 on n2: n1->n2, n9 and nine", 3), [2, 1]);
    }
}
