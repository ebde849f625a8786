//! Converts Raft's readies into outputs (writes, messages and entries to apply). Messages that
//! depend on a write are held back until it is durable.

use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{StateRole, Storage as _};
use steadfast_base::canary::{Canary, is_injected};

use super::canaries::is_sent_before_sync;
use super::dedup::GatewaySessions;
use super::io::Output;
use super::{Node, NodeError, UnpersistedReady, is_leader_message};
use crate::types::{CommittedEntry, HardState, stamp_of};
use crate::wire::{self, RaftMessage};

/// The disk space of an append besides its entries. With small writes, it is a large part of the
/// log.
const RECORD_BYTES: u64 = 64;
/// The log writer seals a log that has been idle for about `IDLE_TICKS`, which fills up a sector.
const SEAL_BYTES: u64 = 384;
const IDLE_TICKS: u64 = 4;

impl Node {
    /// Processes one Raft ready.
    pub(super) fn ready(&mut self, now: Duration) {
        let mut ready = self.raw.ready();
        let number = ready.number();
        for message in ready.take_messages() {
            self.send(now, message);
        }
        for state in ready.take_read_states() {
            self.on_read_index(now, &state.request_ctx, state.index);
        }
        let mut change_index = last_change(ready.committed_entries());
        let forced_hard_state = (change_index > 0).then(|| self.raw.raft.hard_state());
        let hard_state = ready.hs().or(forced_hard_state.as_ref()).map(|hs| {
            self.raw.mut_store().set_hard_state(hs);
            HardState { term: hs.term, vote: hs.vote, commit: hs.commit }
        });
        let entries = ready.take_entries();
        let voted = hard_state.map(|hard_state| (hard_state.term, hard_state.vote));
        let (mut hard_state, mut has_write) = (hard_state, false);
        if !ready.snapshot().is_empty() {
            let index = ready.snapshot().get_metadata().index;
            let accepted = self.received.take().filter(|(meta, _)| meta.index == index);
            let Some((meta, received)) = accepted else {
                return self.fatal(NodeError::SnapshotMissing(index));
            };
            self.raw.mut_store().install(meta.clone());
            (self.committed, self.admitted) = (None, None);
            self.clock.truncate(0);
            self.repair.on_install();
            change_index = change_index.max(index);
            self.delivered = index;
            self.log_bytes = 0;
            has_write = true;
            let hard_state = hard_state.take();
            // Entries that came with the snapshot are written after it. This ready is complete only
            // once those entries are durable.
            let durable = if entries.is_empty() { number } else { number - 1 };
            self.writes.install(durable, index, hard_state);
            self.outputs.push_back(Output::Install { number: durable, meta, received, hard_state });
        }
        has_write |= self.persist(number, &entries, hard_state, change_index > 0);
        let committed_entries = ready.take_committed_entries();
        let mut messages = ready.take_persisted_messages();
        let early =
            messages.extract_if(.., |m| is_sent_before_sync(m) || self.can_send_before_sync(m));
        early.collect::<Vec<_>>().into_iter().for_each(|message| self.send(now, message));
        self.raw.advance_append_async(ready);
        self.deliver(committed_entries);
        let (since, through) = (self.ticks, number);
        let ready =
            UnpersistedReady { number, through, since, has_write, messages, change_index, voted };
        match self.unpersisted.back_mut() {
            // Merge readies without writes, so that heartbeats do not fill the queue while the disk
            // is stalled.
            Some(before) if !has_write => {
                before.through = number;
                before.messages.extend(ready.messages);
            }
            _ => self.unpersisted.push_back(ready),
        }
        if is_injected(Canary::AckBeforeFsync) {
            self.persisted(now, self.writes.number());
        }
        if self.unpersisted.front().is_some_and(|first| !first.has_write) {
            self.persisted(now, 0);
        }
    }

    /// Returns whether a message promises nothing about the disk. A heartbeat response only says
    /// that this node has not voted in a later term. If it waited for the disk, a brief stall on
    /// the followers would make the leader step down. It waits only for the node's very first term,
    /// without which the node would restart with no vote hold.
    fn can_send_before_sync(&self, message: &eraftpb::Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && self.durable_vote.0 > 0
            && !is_injected(Canary::HeartbeatsAwaitDisk)
    }

    /// Requests a write of new entries and hard state. Returns whether the ready must wait for it.
    fn persist(
        &mut self,
        number: u64,
        entries: &[eraftpb::Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> bool {
        if entries.is_empty() {
            let Some(hard_state) = hard_state else { return false };
            if !must_sync && (hard_state.term, hard_state.vote) == self.durable_vote {
                self.writes.append(number, &[], Some(hard_state));
                self.outputs.push_back(Output::CommitHint { number, hard_state });
                return false;
            }
        }
        if !entries.is_empty() {
            let was_idle =
                self.ticks >= std::mem::replace(&mut self.appended_at, self.ticks) + IDLE_TICKS;
            self.log_bytes += RECORD_BYTES + if was_idle { SEAL_BYTES } else { 0 };
        }
        for entry in entries {
            self.log_bytes += entry.data.len() as u64 + 32;
            if let Some(stamp) = stamp_of(&entry.data) {
                self.clock.observe_stamp(stamp.time.0);
            }
        }
        let truncates = entries.first().is_some_and(|it| it.index <= self.raw.store().last());
        self.raw.mut_store().append(entries);
        if truncates {
            let committed = self.committed.as_ref().map(GatewaySessions::stamp_ms);
            self.clock.truncate(self.raw.store().last_stamp_ms().max(committed).unwrap_or(0));
        }
        let entries: Vec<_> = entries.iter().map(wire::log_entry).collect();
        if let Some(first) = entries.first() {
            let before = self.raw.store().term(first.index - 1).expect("an append leaves no gap");
            assert!(first.term >= before, "terms never decrease along the log");
        }
        self.writes.append(number, &entries, hard_state);
        self.outputs.push_back(Output::Persist { number, entries, hard_state, must_sync });
        true
    }

    pub(super) fn deliver(&mut self, entries: Vec<eraftpb::Entry>) {
        if entries.is_empty() {
            return;
        }
        let mut out = Vec::with_capacity(entries.len());
        for entry in entries {
            // The members may cancel later requests without asking a node that they have removed.
            let is_removed = self.membership().member_list.is_removed(self.config.node_id);
            if is_removed
                || !self.changes.deferred_entries.is_empty()
                || self.removes_leader(&entry)
            {
                self.changes.deferred_entries.push(entry);
                continue;
            }
            assert_eq!(
                entry.index,
                self.delivered + 1,
                "entries are delivered in order, without gaps"
            );
            let is_change = is_change(&entry);
            if is_change && let Err(error) = self.apply_change(&entry) {
                return self.fatal(error);
            }
            if let Some(sessions) = self.committed.as_mut().filter(|_| !is_change) {
                sessions.observe_entry(&entry.data);
            }
            self.delivered = entry.index;
            let entry = to_committed(entry);
            self.holds.observe_entry(entry.index, &entry.payload);
            out.push(entry);
        }
        if !out.is_empty() && !self.repair.is_replaying() {
            self.outputs.push_back(Output::Apply { entries: out });
        }
    }

    /// Emits a Raft message. A leader's messages and all vote responses carry the sender's log
    /// time, so that the next leader can continue from that time.
    pub(super) fn send(&mut self, now: Duration, message: eraftpb::Message) {
        let kind = message.get_msg_type();
        let time_sample = match kind {
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                self.clock.sample(now)
            }
            _ if self.raw.raft.state == StateRole::Leader => self.clock.leader_sample(now),
            _ => None,
        };
        if kind == MessageType::MsgTimeoutNow {
            // The driver publishes the revocation before it sends the message.
            self.lease.revoke();
        }
        self.elections.record_sent(&message);
        let vote_hold_ms =
            is_leader_message(&message).then(|| self.config.vote_hold().as_millis() as u64);
        let message = RaftMessage { vote_hold_ms, ..RaftMessage::from_raft(message) };
        self.outputs.push_back(if kind == MessageType::MsgSnapshot {
            Output::SendSnapshot { message }
        } else {
            Output::Send { message, time_sample }
        });
    }
}

/// Returns whether an entry is a membership change rather than input for the state machine.
pub(super) fn is_change(entry: &eraftpb::Entry) -> bool {
    entry.get_entry_type() != eraftpb::EntryType::EntryNormal
}

/// Converts an entry for the state machine. A membership change only advances the applied index.
pub(super) fn to_committed(entry: eraftpb::Entry) -> CommittedEntry {
    let payload = if is_change(&entry) { Bytes::new() } else { entry.data };
    CommittedEntry { index: entry.index, term: entry.term, payload }
}

/// Returns the index of the last membership change in `entries`, or 0 if there is none.
fn last_change(entries: &[eraftpb::Entry]) -> u64 {
    entries.iter().rfind(|entry| is_change(entry)).map_or(0, |entry| entry.index)
}
