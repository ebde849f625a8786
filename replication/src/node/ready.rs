//! Converts Raft's readies into outputs: writes, messages and entries to apply.

use std::time::Duration;

use raft::eraftpb::{self, MessageType};

use super::canaries::is_sent_before_sync;
use super::dedup::GatewaySessions;
use super::io::Output;
use super::raft_log::{is_change, to_committed};
use super::writes::UnpersistedReady;
use super::{Node, NodeError, is_leader_message, membership};
use crate::types::{HardState, stamp_of};
use crate::wire::RaftMessage;

impl Node {
    /// Processes one Raft ready.
    pub(super) fn ready(&mut self, now: Duration) {
        let mut ready = self.raft.raw_mut().ready();
        let number = ready.number();
        for message in ready.take_messages() {
            self.send(now, message);
        }
        for state in ready.take_read_states() {
            self.reads.on_read_index(&mut self.raft, now, &state.request_ctx, state.index);
        }
        let mut change_index = last_change(ready.committed_entries());
        let forced_hard_state = (change_index > 0).then(|| self.raft.raw().raft.hard_state());
        let hard_state = ready.hs().or(forced_hard_state.as_ref()).map(|hs| {
            self.raft.store_mut().set_hard_state(hs);
            HardState { term: hs.term, vote: hs.vote, commit: hs.commit }
        });
        let entries = ready.take_entries();
        let voted = hard_state.map(|hard_state| (hard_state.term, hard_state.vote));
        let (mut hard_state, mut has_write) = (hard_state, false);
        if !ready.snapshot().is_empty() {
            let index = ready.snapshot().get_metadata().index;
            let accepted = self.received.take().filter(|(meta, _)| meta.index == index);
            let Some(accepted) = accepted else {
                return self.raft.fatal(NodeError::SnapshotMissing(index));
            };
            self.proposals.on_install();
            self.time.log_clock_mut().truncate(0);
            self.repair.on_install();
            self.compaction.on_install();
            (change_index, has_write) = (change_index.max(index), true);
            // Entries that came with the snapshot are written after it. This ready is complete only
            // once those entries are durable.
            let durable = if entries.is_empty() { number } else { number - 1 };
            self.writes.install(&mut self.raft, durable, accepted, hard_state.take());
        }
        has_write |= self.append(number, &entries, hard_state, change_index > 0);
        let committed_entries = ready.take_committed_entries();
        let mut messages = ready.take_persisted_messages();
        let early = messages
            .extract_if(.., |m| is_sent_before_sync(m) || self.writes.can_send_before_sync(m));
        early.collect::<Vec<_>>().into_iter().for_each(|message| self.send(now, message));
        self.raft.raw_mut().advance_append_async(ready);
        self.deliver(committed_entries);
        let (since, through) = (self.raft.ticks(), number);
        let ready =
            UnpersistedReady { number, through, since, has_write, messages, change_index, voted };
        if let Some(number) = self.writes.push(ready) {
            self.persisted(now, number);
        }
    }

    /// Requests a write of new entries and hard state. Returns whether the ready must wait for it.
    fn append(
        &mut self,
        number: u64,
        entries: &[eraftpb::Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> bool {
        let Self { raft, writes, time, .. } = self;
        let truncates = entries.first().is_some_and(|first| first.index <= raft.store().last());
        let has_write = writes.append(raft, number, entries, hard_state, must_sync);
        if !entries.is_empty() {
            self.compaction.on_append(raft, entries);
        }
        if truncates {
            let committed = self.proposals.committed().map(GatewaySessions::stamp_ms);
            time.log_clock_mut().truncate(raft.store().last_stamp_ms().max(committed).unwrap_or(0));
        }
        let stamps = entries.iter().filter_map(|entry| stamp_of(&entry.data));
        stamps.for_each(|stamp| time.log_clock_mut().observe_stamp(stamp.time.0));
        has_write
    }

    /// Sends the messages that have waited for the writes up to `number`.
    pub(super) fn persisted(&mut self, now: Duration, number: u64) {
        let mut last = None;
        while let Some(ready) = self.writes.complete(number) {
            last = Some(ready.through);
            ready.messages.into_iter().for_each(|message| self.send(now, message));
        }
        if let Some(last) = last {
            self.raft.raw_mut().on_persist_ready(last);
            self.raft.advance_applied();
        }
    }

    /// Applies the membership changes among committed entries, and emits the entries.
    pub(super) fn deliver(&mut self, entries: Vec<eraftpb::Entry>) {
        let mut out = Vec::with_capacity(entries.len());
        for entry in entries {
            let Some(entry) = self.changes.defer(&self.raft, entry) else { continue };
            let next = self.raft.delivered() + 1;
            assert_eq!(entry.index, next, "entries are delivered in order, without gaps");
            if !is_change(&entry) {
                self.proposals.observe_committed(&entry.data);
            } else if let Err(error) = membership::apply_change(&mut self.raft, &entry) {
                return self.raft.fatal(error);
            }
            self.raft.set_delivered(entry.index);
            let entry = to_committed(entry);
            self.holds.observe_entry(entry.index, &entry.payload);
            out.push(entry);
        }
        if !out.is_empty() && !self.repair.is_replaying() {
            self.raft.emit(Output::Apply { entries: out });
        }
    }

    /// Emits a Raft message, unless it is an append that may wait.
    pub(super) fn send(&mut self, now: Duration, message: eraftpb::Message) {
        if let Some(message) = self.delayed.offer((&self.raft, &self.commits), now, message) {
            if self.delayed.has_appends_for(message.to) {
                self.send_delayed(now);
            }
            self.send_now(now, message);
        }
    }

    pub(super) fn send_delayed(&mut self, now: Duration) {
        // An append of an earlier term could carry the time of this node's next one.
        let term = self.raft.is_leader().then(|| self.raft.term());
        let appends = self.delayed.take().filter(|it| Some(it.term) == term);
        appends.for_each(|append| self.send_now(now, append));
    }

    /// Emits a Raft message. A leader's messages and all vote responses carry the sender's log
    /// time, so that the next leader can continue from that time.
    fn send_now(&mut self, now: Duration, message: eraftpb::Message) {
        let kind = message.get_msg_type();
        let time_sample = match kind {
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                self.time.log_clock().sample(now)
            }
            _ if self.raft.is_leader() => self.time.log_clock().leader_sample(now),
            _ => None,
        };
        if kind == MessageType::MsgTimeoutNow {
            // The driver publishes the revocation before it sends the message.
            self.reads.revoke_lease();
        }
        self.elections.record_sent(&message);
        self.commits.record_sent(&message);
        let is_passive = self.commits.is_passive;
        let vote_hold_ms =
            is_leader_message(&message).then(|| self.raft.config().vote_hold().as_millis() as u64);
        let message = RaftMessage { vote_hold_ms, is_passive, ..RaftMessage::from_raft(message) };
        self.raft.emit(if kind == MessageType::MsgSnapshot {
            Output::SendSnapshot { message }
        } else {
            Output::Send { message, time_sample }
        });
    }
}

/// Returns the index of the last membership change in `entries`, or 0 if there is none.
fn last_change(entries: &[eraftpb::Entry]) -> u64 {
    entries.iter().rfind(|entry| is_change(entry)).map_or(0, |entry| entry.index)
}
