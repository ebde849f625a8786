//! Checks that a node's acknowledgements and votes survive a power cut.
//!
//! An acknowledged append and a granted vote must be on disk. Every applied entry, and every
//! acknowledged entry that is committed, must remain on disk even in later terms. The check
//! examines one node at a time, so it detects a bug without needing a whole quorum to lose the same
//! data.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use prost::Message as _;
use steadfast_replication::storage::{self, LogConfig, Recovered};
use steadfast_replication::wire::PeerFrame;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::check::stability::Leadership;
use crate::ports::disk::SharedDiskImage;
use crate::ports::net::Tap;
use crate::trace::TracedMessage;

/// `MsgAppend`, `MsgAppendResponse`, `MsgRequestVote`, `MsgRequestVoteResponse` and `MsgHeartbeat`
/// of eraftpb.
const APPEND: i32 = 3;
const HEARTBEAT: i32 = 8;
const APPEND_RESPONSE: i32 = 4;
const VOTE_REQUEST: i32 = 5;
const VOTE_RESPONSE: i32 = 6;

/// Tracks the acknowledgements, votes and leaders in the Raft traffic.
#[derive(Debug, Default)]
pub struct PersistenceChecker {
    /// The highest index that each node acknowledged in each term.
    acknowledged: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// The last vote of each node, as (term, candidate).
    voted: BTreeMap<u64, (u64, u64)>,
    /// The term of each entry sent, keyed by (leader's term, index).
    appended: BTreeMap<(u64, u64), u64>,
    /// The leaders as (term, node), in the order in which they were first observed.
    pub leaders: Vec<(u64, u64)>,
    /// When each leader was first observed.
    leader_times: Vec<Duration>,
    /// The count and the last sender of each message type.
    counts: BTreeMap<i32, (u64, u64)>,
    /// Double votes, and terms with two leaders.
    pub violations: Vec<Violation>,
}

impl Tap for Mutex<PersistenceChecker> {
    fn sent(&self, _from: u64, _to: u64, body: &[u8]) {
        self.lock().expect("the mutex is not poisoned").sent(body);
    }

    fn received(&self, _from: u64, _to: u64, _body: &[u8]) {}
}

impl PersistenceChecker {
    /// Records a frame that a node has sent to a peer.
    pub fn sent(&mut self, body: &[u8]) {
        // Handshakes and empty heartbeats carry no Raft message.
        let Some(message) = PeerFrame::decode(body).ok().and_then(|frame| frame.raft) else {
            return;
        };
        let count = self.counts.entry(message.msg_type).or_default();
        *count = (count.0 + 1, message.from);
        if message.reject || message.from == 0 {
            return;
        }
        if [APPEND, HEARTBEAT].contains(&message.msg_type) {
            self.record_leader(message.term, message.from);
        }
        match message.msg_type {
            APPEND => {
                let before = (message.index, message.log_term);
                let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
                let all = std::iter::once(before).chain(entries);
                self.appended.extend(all.map(|(index, term)| ((message.term, index), term)));
            }
            APPEND_RESPONSE => {
                let acknowledged = self.acknowledged.entry(message.from).or_default();
                let highest = acknowledged.entry(message.term).or_default();
                *highest = message.index.max(*highest);
            }
            VOTE_RESPONSE => self.record_vote(message.from, message.term, message.to),
            // a candidate votes for itself
            VOTE_REQUEST => self.record_vote(message.from, message.term, message.from),
            _ => {}
        }
    }

    /// Records a leader, and checks that there is no other leader in the same term.
    fn record_leader(&mut self, term: u64, node: u64) {
        let known = self.leaders.iter().rev().find(|(other, _)| *other == term);
        match known {
            Some((_, other)) if *other != node => {
                let text = format!("n{other} and n{node} are both leaders in term {term}");
                self.violations.push(Violation::new("one-leader", text));
            }
            Some(_) => {}
            None => {
                self.leaders.push((term, node));
                self.leader_times.push(turmoil::sim_elapsed().unwrap_or_default());
            }
        }
    }

    /// Returns the leaders with the times at which they were first observed.
    pub fn leader_history(&self) -> Vec<Leadership> {
        let leaders = self.leaders.iter().zip(&self.leader_times);
        leaders.map(|(&(term, node), &at)| Leadership { at, term, node }).collect()
    }

    /// Returns how many messages of this type have been sent.
    pub fn sent_so_far(&self, kind: &str) -> u64 {
        self.count(kind).0
    }

    /// Returns the sender of the last message of this type.
    pub fn last_sender(&self, kind: &str) -> Option<u64> {
        Some(self.count(kind).1).filter(|id| *id != 0)
    }

    fn count(&self, kind: &str) -> (u64, u64) {
        let kind = TracedMessage::kind_named(kind);
        kind.and_then(|kind| self.counts.get(&kind).copied()).unwrap_or_default()
    }

    fn record_vote(&mut self, node: u64, term: u64, candidate: u64) {
        let last = self.voted.entry(node).or_default();
        if last.0 == term && last.1 != candidate {
            let text = format!("n{node} voted for n{} and for n{candidate} in term {term}", last.1);
            self.violations.push(Violation::new("persistence", text));
        }
        *last = (*last).max((term, candidate));
    }

    /// Simulates a power cut on a copy of the node's disk, runs recovery, and checks the result.
    /// `applied` is the (index, term) that the node last applied, and `log` is the committed log.
    ///
    /// # Errors
    /// The recovery fails, or loses an entry that it must keep.
    pub fn check(
        &self,
        node: u64,
        image: &SharedDiskImage,
        applied: Option<(u64, u64)>,
        log: &BTreeMap<u64, LogRecord>,
    ) -> Result<(), Violation> {
        let scratch = image.copy();
        scratch.lock().faults = crate::ports::disk::DiskFaults::default();
        scratch.lock().delays = None;
        scratch.lock().lose_unsynced();
        let opened = poll_once(storage::open(Arc::new(scratch.mount()), LogConfig::default()));
        let broken = |text: String| Err(Violation::new("persistence", text));
        let Some(Ok((_, recovered))) = opened else {
            return broken(format!("n{node} cannot recover from its disk after a power cut"));
        };
        if let Some((index, term)) = applied.filter(|entry| !contains_entry(&recovered, *entry)) {
            return broken(format!(
                "n{node} applied entry {index} of term {term}, but lost it in a power cut"
            ));
        }
        let term = recovered.hard_state.term;
        let acknowledged = self.acknowledged.get(&node).into_iter().flatten();
        for (acked_term, index) in acknowledged.map(|(term, index)| (*term, *index)) {
            let text = self.check_acknowledgement(&recovered, acked_term, index);
            if let Some(text) = text {
                return broken(format!(
                    "n{node} acknowledged entry {index} in term {acked_term}, but after a power \
                     cut {text}"
                ));
            }
            let kept = self.last_committed(acked_term, index, log);
            if let Some((index, term)) = kept.filter(|entry| !contains_entry(&recovered, *entry)) {
                return broken(format!(
                    "n{node} acknowledged the committed entry {index} of term {term}, but lost it \
                     in a power cut"
                ));
            }
        }
        if let Some((acked_term, candidate)) = self.voted.get(&node) {
            let vote = recovered.hard_state.vote;
            if term < *acked_term || (term == *acked_term && vote != *candidate) {
                return broken(format!(
                    "n{node} voted for n{candidate} in term {acked_term}, but its disk has term \
                     {term}, vote {vote}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the last committed entry that an acknowledgement of `index` in `acked_term` covers.
    /// No later leader can replace that entry.
    fn last_committed(
        &self,
        acked_term: u64,
        index: u64,
        log: &BTreeMap<u64, LogRecord>,
    ) -> Option<(u64, u64)> {
        let sent = self.appended.range((acked_term, 0)..=(acked_term, index));
        let mut sent = sent.map(|((_, index), term)| (*index, *term)).rev();
        sent.find(|(index, term)| log.get(index).is_some_and(|record| record.term == *term))
    }

    /// Returns a description if the recovered state contradicts an acknowledgement. A disk with a
    /// later term always passes, because a later leader may have replaced the entry.
    fn check_acknowledgement(
        &self,
        recovered: &Recovered,
        acked_term: u64,
        index: u64,
    ) -> Option<String> {
        let term = recovered.hard_state.term;
        let snapshot =
            recovered.snapshot.as_ref().map_or((0, 0), |(meta, _)| (meta.index, meta.term));
        let last = recovered.entries.last().map_or(0, |entry| entry.index).max(snapshot.0);
        if term > acked_term {
            return None;
        }
        if term < acked_term {
            return Some(format!("its term is {term}"));
        }
        if last < index {
            return Some(format!("its log ends at {last}"));
        }
        let mut stored = recovered.entries.iter().map(|entry| (entry.index, entry.term));
        let stored_entry = stored
            .find(|(at, _)| *at == index)
            .or_else(|| (snapshot.0 == index).then_some(snapshot));
        let expected = self.appended.get(&(acked_term, index))?;
        let (_, found) = stored_entry?;
        (found != *expected).then(|| {
            format!(
                "the entry has term {found} instead of the term {expected} that the leader sent"
            )
        })
    }
}

/// Returns whether the recovered log or snapshot contains a committed entry.
fn contains_entry(recovered: &Recovered, (index, term): (u64, u64)) -> bool {
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let mut entries = recovered.entries.iter();
    snapshot >= index || entries.any(|entry| (entry.index, entry.term) == (index, term))
}

/// Polls a future once and returns its output if it is ready.
fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use steadfast_replication::types::{EntryKind, HardState, LogEntry};
    use steadfast_replication::wire::{RaftEntry, RaftMessage};

    fn frame(msg_type: i32, term: u64, index: u64) -> Vec<u8> {
        let raft = RaftMessage { msg_type, from: 2, to: 1, term, index, ..RaftMessage::default() };
        PeerFrame { raft: Some(raft), ..PeerFrame::default() }.encode_to_vec()
    }

    #[test]
    fn missing_entry_or_vote_is_detected() {
        let (disk, none) = (SharedDiskImage::default(), BTreeMap::new());
        let mut checker = PersistenceChecker::default();
        assert!(checker.check(2, &disk, None, &none).is_ok());
        checker.sent(b"not a message");
        checker.sent(&frame(APPEND_RESPONSE, 3, 7));
        assert!(
            checker.check(1, &disk, None, &none).is_ok(),
            "another node sent the acknowledgement"
        );
        assert!(checker.check(2, &disk, None, &none).is_err());
        let mut votes = PersistenceChecker::default();
        votes.sent(&frame(VOTE_RESPONSE, 4, 0));
        assert!(votes.check(2, &disk, None, &none).is_err());
    }

    /// Repeating a vote, or voting for another candidate in the next term, is allowed.
    #[test]
    fn double_vote_is_detected() {
        let vote = |term, to| {
            let message = RaftMessage {
                msg_type: VOTE_RESPONSE,
                from: 2,
                to,
                term,
                ..RaftMessage::default()
            };
            PeerFrame { raft: Some(message), ..PeerFrame::default() }.encode_to_vec()
        };
        let mut checker = PersistenceChecker::default();
        for (term, candidate, wrong) in [(3, 1, 0), (3, 1, 0), (4, 3, 0), (4, 1, 1)] {
            checker.sent(&vote(term, candidate));
            assert_eq!(checker.violations.len(), wrong, "term {term} for n{candidate}");
        }
    }

    /// The disk's term, its last index and the entry's term are all compared with the
    /// acknowledgement.
    #[test]
    fn acknowledged_entry_must_match_the_disk() {
        let mut checker = PersistenceChecker::default();
        let entry = RaftEntry { term: 2, index: 7, ..RaftEntry::default() };
        let append = RaftMessage {
            msg_type: APPEND,
            from: 1,
            to: 2,
            term: 3,
            index: 6,
            log_term: 2,
            entries: vec![entry],
            ..RaftMessage::default()
        };
        checker.sent(&PeerFrame { raft: Some(append), ..PeerFrame::default() }.encode_to_vec());
        let disk = |term: u64, entries: &[(u64, u64)]| {
            let entry = |(index, term): &(u64, u64)| LogEntry {
                index: *index,
                term: *term,
                kind: EntryKind::Normal,
                payload: Bytes::new(),
            };
            Recovered {
                hard_state: HardState { term, ..HardState::default() },
                entries: entries.iter().map(entry).collect(),
                ..Recovered::default()
            }
        };
        assert!(contains_entry(&disk(3, &[(6, 2), (7, 2)]), (7, 2)));
        assert!(
            !contains_entry(&disk(9, &[(6, 2), (7, 3)]), (7, 2)),
            "a later term does not matter"
        );
        assert!(!contains_entry(&disk(9, &[(6, 2)]), (7, 2)));
        let broken =
            |recovered: &Recovered| checker.check_acknowledgement(recovered, 3, 7).is_some();
        assert!(!broken(&disk(3, &[(6, 2), (7, 2)])));
        assert!(broken(&disk(3, &[(6, 2), (7, 1)])));
        assert!(broken(&disk(3, &[(6, 2)])));
        assert!(broken(&disk(2, &[(6, 2), (7, 2)])));
        assert!(!broken(&disk(4, &[(6, 2)])), "a later leader may have truncated it");
        let committed = |entries: &[(u64, u64)]| {
            let record = |(index, term): &(u64, u64)| {
                let applied_at = Duration::ZERO;
                let record = LogRecord {
                    term: *term,
                    payload: Vec::new(),
                    digest: 0,
                    revision: 0,
                    applied_at,
                    ..LogRecord::default()
                };
                (*index, record)
            };
            checker.last_committed(3, 7, &entries.iter().map(record).collect())
        };
        assert_eq!(
            committed(&[(6, 2), (7, 2), (8, 4)]),
            Some((7, 2)),
            "a committed entry is never truncated"
        );
        assert_eq!(
            committed(&[(6, 2), (7, 4)]),
            Some((6, 2)),
            "a different entry was committed at index 7"
        );
        assert_eq!(committed(&[(5, 1)]), None, "the entry was not sent in this term");
    }
}
