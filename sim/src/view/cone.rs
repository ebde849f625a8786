//! The causal cone of a violation: its subject, its time, and the earlier events that may have
//! caused it. The cone is found by walking backwards along each process's events and along
//! messages, skipping heartbeats and unrelated entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::spans::named_nodes;
use super::wire::{DeliveryStatus, Flight, is_heartbeat};
use crate::history::{Operation, Outcome};
use crate::trace::{Actor, Event, EventKind, TracedMessage};
use crate::world::Report;

/// The maximum number of events in a cone. A larger cone is too hard to read.
const MAX_EVENTS: usize = 64;
/// The maximum number of operations in a cone, in addition to those that the violation names.
const MAX_OPERATIONS: usize = 6;
/// The number of disk operations that are kept before a relevant event.
const MAX_DISK_EVENTS: usize = 3;
/// An acknowledgement is relevant to an entry if the acknowledged index exceeds the entry's index
/// by at most this much.
const ACK_DISTANCE: u64 = 1;

/// The nodes, entries and operations that a violation refers to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Subject {
    pub(super) nodes: BTreeSet<u64>,
    pub(super) entries: BTreeSet<u64>,
    /// Indexes into the report's operations.
    pub(super) operations: BTreeSet<usize>,
    /// The time at which the violation occurred.
    pub(super) at: Duration,
}

/// The events and operations that may have caused a violation.
#[derive(Debug, Default)]
pub(super) struct Cone {
    /// Indexes into the report's events.
    pub(super) events: BTreeSet<usize>,
    /// Indexes into the report's operations.
    pub(super) operations: BTreeSet<usize>,
}

/// Extracts the subject from the text of the first violation. Returns `None` if there is no
/// violation.
pub(super) fn subject(report: &Report) -> Option<Subject> {
    let violation = report.violations.first()?;
    let text = violation.text.as_str();
    let end = report.events.last().map_or(report.simulated, |event| event.at);
    let named = |(_, operation): &(usize, &Operation)| text.contains(&operation.readable());
    let mut operations: BTreeSet<usize> =
        report.operations.iter().enumerate().filter(named).map(|(at, _)| at).collect();
    if operations.is_empty() {
        operations.extend(last_operation_of_client(report, text));
    }
    let mut entries = named_entries(text);
    let first = operations.first().and_then(|at| report.operations.get(*at));
    let stamped = entries.first().and_then(|index| report.log.get(index));
    let at = match (first, violation.check) {
        (Some(operation), _) => operation.returned.unwrap_or(operation.invoked),
        (None, "log-time") => stamped.map_or(end, |record| record.applied_at),
        _ => end,
    };
    entries.extend(first.into_iter().flat_map(candidate_entries));
    let mut nodes: BTreeSet<u64> = named_nodes(text, report.plan.nodes()).into_iter().collect();
    nodes.extend(first.map(|operation| operation.connection.node));
    Some(Subject { nodes, entries, operations, at: at.min(end) })
}

/// Returns the last completed operation of the client named at the start of `text`.
fn last_operation_of_client(report: &Report, text: &str) -> Option<usize> {
    let name = text.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
    let is_match = |operation: &Operation| operation.client == name && operation.returned.is_some();
    let completed =
        report.operations.iter().enumerate().filter(|(_, operation)| is_match(operation));
    completed.max_by_key(|(_, operation)| operation.returned).map(|(at, _)| at)
}

/// Returns the numbers in `text` that follow a keyword such as "entry".
fn named_entries(text: &str) -> BTreeSet<u64> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_keyword = |word: &str| matches!(word, "entry" | "entries" | "index" | "at");
    let number = |word: &str| word.trim_matches(|at: char| at.is_ascii_punctuation()).parse().ok();
    let pairs = words.windows(2).filter_map(|pair| match pair {
        [word, next] if is_keyword(word) => number(next),
        _ => None,
    });
    pairs.collect()
}

/// Returns the indexes of the entries that may contain an answered write. The result is empty if
/// there are too many candidates.
fn candidate_entries(operation: &Operation) -> Vec<u64> {
    const MAX_CANDIDATES: u64 = 3;
    let (from, to) = (operation.applied_at_invocation, operation.applied_at_return);
    let answered = matches!(operation.outcome, Outcome::Reply(_));
    let is_write = !operation.request.is_read();
    if answered && is_write && to > from && to - from <= MAX_CANDIDATES {
        (from + 1..=to).collect()
    } else {
        Vec::new()
    }
}

/// The inputs of the backward walk.
struct ConeWalk<'a> {
    events: &'a [Event],
    subject: &'a Subject,
    /// The event indexes of each process.
    processes: BTreeMap<Actor, Vec<usize>>,
    /// Maps each receive event to its send event.
    origins: BTreeMap<usize, usize>,
    involves_read: bool,
}

/// Computes the causal cone of `subject`.
pub(super) fn cone(report: &Report, flights: &[Flight<'_>], subject: &Subject) -> Cone {
    let events = report.events.as_slice();
    let mut processes: BTreeMap<Actor, Vec<usize>> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        processes.entry(event.actor).or_default().push(at);
    }
    let received = flights.iter().filter_map(|flight| match flight.delivery {
        DeliveryStatus::Received(at) => Some((at, flight.sent)),
        _ => None,
    });
    let mut named = subject.operations.iter().filter_map(|at| report.operations.get(*at));
    let involves_read = named.any(|operation| operation.request.is_read());
    let walk = ConeWalk { events, subject, processes, origins: received.collect(), involves_read };
    Cone { events: walk.walk_back(report.plan.nodes()), operations: operations(report, subject) }
}

impl ConeWalk<'_> {
    /// Returns the events of the cone. The latest are visited first, so the size limit drops the
    /// oldest.
    fn walk_back(&self, nodes: u64) -> BTreeSet<usize> {
        let end = self.events.partition_point(|event| event.at <= self.subject.at);
        let named: Vec<u64> = if self.subject.nodes.is_empty() {
            (1..=nodes).collect()
        } else {
            self.subject.nodes.iter().copied().collect()
        };
        let mut found = BTreeSet::new();
        let mut waiting: BTreeSet<usize> = BTreeSet::new();
        for id in named {
            self.push_before(Actor::Node(id), end, &mut waiting, &mut found);
        }
        while let Some(at) = waiting.pop_last() {
            if found.len() >= MAX_EVENTS {
                break;
            }
            found.insert(at);
            let Some(event) = self.events.get(at) else { continue };
            waiting.extend(self.origins.get(&at).filter(|origin| !found.contains(origin)));
            self.push_before(event.actor, at, &mut waiting, &mut found);
        }
        found
    }

    /// Queues the actor's last relevant event before index `before`, and adds the disk operations
    /// in between to the cone.
    fn push_before(
        &self,
        actor: Actor,
        before: usize,
        waiting: &mut BTreeSet<usize>,
        found: &mut BTreeSet<usize>,
    ) {
        let actor_events = self.processes.get(&actor).map_or(&[][..], Vec::as_slice);
        let mut disk = 0;
        for at in actor_events.iter().rev().skip_while(|at| **at >= before) {
            let Some(event) = self.events.get(*at) else { return };
            if matches!(event.kind, EventKind::Disk { .. }) && disk < MAX_DISK_EVENTS {
                disk += 1;
                found.insert(*at);
            } else if self.is_relevant(&event.kind) {
                if !found.contains(at) {
                    waiting.insert(*at);
                }
                return;
            }
        }
    }

    fn is_relevant(&self, kind: &EventKind) -> bool {
        let entries = &self.subject.entries;
        match kind {
            EventKind::Sent(message) | EventKind::Received(message) => {
                self.is_relevant_message(message)
            }
            EventKind::Applied { index, .. } => entries.contains(index),
            EventKind::Started | EventKind::Stopped(_) | EventKind::Restored { .. } => true,
            _ => false,
        }
    }

    fn is_relevant_message(&self, message: &TracedMessage) -> bool {
        let entries = &self.subject.entries;
        if is_heartbeat(message) {
            return false;
        }
        let index = message.index;
        match message.name() {
            "MsgAppend" if entries.is_empty() => message.entries > 0,
            "MsgAppend" => {
                let last = index + message.entries as u64;
                entries.range(index + 1..=last.max(index + 1)).any(|entry| *entry <= last)
            }
            "MsgAppendResponse" if entries.is_empty() => true,
            "MsgAppendResponse" => {
                entries.range(index.saturating_sub(ACK_DISTANCE)..=index).next().is_some()
            }
            // These messages affect only reads.
            "MsgReadIndex" | "MsgReadIndexResp" => self.involves_read,
            _ => true,
        }
    }
}

/// Returns the operations that the violation names, and the latest earlier operations on the same
/// keys.
fn operations(report: &Report, subject: &Subject) -> BTreeSet<usize> {
    let mut found = subject.operations.clone();
    let keys = |at: &usize| {
        let calls =
            report.operations.get(*at).map_or(&[][..], |operation| operation.request.calls());
        calls.iter().filter_map(|call| call.get(1)).cloned().collect::<BTreeSet<_>>()
    };
    let subject_keys: BTreeSet<Vec<u8>> = found.iter().flat_map(keys).collect();
    let before = (0..report.operations.len()).rev().filter(|at| {
        let operation = report.operations.get(*at);
        operation.is_some_and(|operation| operation.invoked <= subject.at)
            && !subject.operations.contains(at)
            && !keys(at).is_disjoint(&subject_keys)
    });
    found.extend(before.take(MAX_OPERATIONS));
    found
}

#[cfg(test)]
mod tests {
    use super::super::{sample, wire};
    use super::*;

    #[test]
    fn cone_contains_only_events_of_the_named_entry() {
        let report = sample::report();
        let subject = subject(&report).expect("there is a violation");
        assert_eq!((subject.nodes.len(), subject.entries.len()), (1, 2));
        assert!(subject.entries.contains(&7) && subject.nodes.contains(&2));
        assert_eq!(subject.at, Duration::from_millis(2500));
        let flights = wire::flights(&report.events);
        let cone = cone(&report, &flights, &subject);
        let lines: Vec<String> =
            cone.events.iter().map(|at| report.events[*at].to_string()).collect();
        let contains = |text: &str| lines.iter().any(|line| line.contains(text));
        assert!(
            contains("loses power") && contains("write log-1") && contains("restored 5"),
            "{lines:#?}"
        );
        assert!(
            contains("sent MsgAppend n1->n2") && contains("received MsgAppend n1->n2"),
            "{lines:#?}"
        );
        assert!(contains("sent MsgAppendResponse"), "{lines:#?}");
        assert!(
            !contains("received MsgAppendResponse"),
            "it was received after the last relevant event of n1: {lines:#?}"
        );
        assert!(!contains("MsgHeartbeat") && !contains("applied 6"), "{lines:#?}");
    }

    #[test]
    fn quoted_operation_is_the_subject() {
        let mut report = sample::report();
        let text = format!("{}: acknowledged, and not in the log", report.operations[0].readable());
        report.violations[0] = crate::base::Violation::new("durability", text);
        let subject = subject(&report).expect("there is a violation");
        assert_eq!(subject.at, Duration::from_millis(1012));
        assert_eq!(subject.entries, [7].into(), "the only entry between invocation and return");
        let cone = cone(&report, &[], &subject);
        assert_eq!(
            cone.operations,
            [0, 1].into(),
            "the third operation starts after the violation"
        );
    }

    #[test]
    fn named_client_selects_its_last_operation() {
        let mut report = sample::report();
        let violation = |text: &str| crate::base::Violation::new("lock-retention", text);
        report.violations[0] = violation("c2: the lock is gone");
        assert_eq!(subject(&report).expect("there is a violation").operations, [2].into());
        report.violations[0] = violation("cluster: the lock is gone");
        assert!(subject(&report).expect("there is a violation").operations.is_empty());
    }

    #[test]
    fn entry_indexes_are_parsed_but_times_are_not() {
        let text =
            "c1 on n2 at 1.25s: GET a -> 3: no state from entry 17 to 19; in the log at 4 it is 5";
        assert_eq!(named_entries(text), [4, 17].into());
    }
}
