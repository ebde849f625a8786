//! The recent events that `INSPECT EVENTS` reports: elections, snapshots and flushes, as this node
//! has seen them since it started.

use std::collections::VecDeque;

/// How many flushes are kept, and how many other events.
const EVENTS_MAX: usize = 64;

/// Something that happened on this node or in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// This node learned of the leader of a term.
    Leader { node: u64, term: u64 },
    /// This node no longer follows the leader of a term, and knows no other leader yet.
    LeaderLost { node: u64, term: u64 },
    /// A snapshot of the state at a log index became durable on this node.
    Snapshot { index: u64 },
    /// A log entry removed keys with FLUSHALL, or otherwise with FLUSHDB. `db` is their database,
    /// if they were all in one.
    Flush { index: u64, keys: u64, db: Option<u64>, is_flushall: bool },
}

/// The most recent events, each with its Unix time in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    /// Kept separately, so that a series of snapshots cannot hide a flush.
    flushes: VecDeque<(u64, Event)>,
    others: VecDeque<(u64, Event)>,
    /// The current leader and its term.
    leader: Option<(u64, u64)>,
    snapshot_index: u64,
}

impl EventLog {
    pub(crate) fn add(&mut self, wall_ms: u64, event: Event) {
        let is_flush = matches!(event, Event::Flush { .. });
        let events = if is_flush { &mut self.flushes } else { &mut self.others };
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back((wall_ms, event));
    }

    /// Records an event if the leader has changed. `leader` is 0 if none is known.
    pub(crate) fn observe_leader(&mut self, leader: u64, term: u64, wall_ms: impl Fn() -> u64) {
        let current = (leader != 0).then_some((leader, term));
        match (std::mem::replace(&mut self.leader, current), current) {
            (Some((node, term)), None) => self.add(wall_ms(), Event::LeaderLost { node, term }),
            (before, Some((node, term))) if before != current => {
                self.add(wall_ms(), Event::Leader { node, term });
            }
            _ => {}
        }
    }

    /// Records an event if the index of the newest snapshot has changed. `saved_ms` is 0 for the
    /// snapshot that the node started from.
    pub(crate) fn observe_snapshot(&mut self, saved_ms: u64, index: u64) {
        if std::mem::replace(&mut self.snapshot_index, index) != index && saved_ms != 0 {
            self.add(saved_ms, Event::Snapshot { index });
        }
    }

    /// Returns the events, newest first.
    pub(crate) fn recent(&self) -> Vec<(u64, Event)> {
        let mut events: Vec<_> = self.others.iter().chain(&self.flushes).copied().collect();
        events.sort_by_key(|(wall_ms, _)| *wall_ms);
        events.reverse();
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_the_leader_are_recorded() {
        let mut log = EventLog::default();
        for (at, (leader, term)) in (0..).zip([(0, 0), (1, 1), (1, 1), (0, 1), (0, 2), (3, 2)]) {
            log.observe_leader(leader, term, || at);
        }
        let expected = [
            (5, Event::Leader { node: 3, term: 2 }),
            (3, Event::LeaderLost { node: 1, term: 1 }),
            (1, Event::Leader { node: 1, term: 1 }),
        ];
        assert_eq!(log.recent(), expected);
    }

    #[test]
    fn snapshots_do_not_displace_a_flush() {
        let (mut log, flush) =
            (EventLog::default(), Event::Flush { index: 7, keys: 2, db: None, is_flushall: true });
        log.add(0, flush);
        (0..1000).for_each(|at| log.observe_snapshot(at, at));
        assert_eq!((log.recent().len(), log.recent().pop()), (EVENTS_MAX + 1, Some((0, flush))));
    }
}
