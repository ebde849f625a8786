//! The writes that this node has requested. Messages that depend on a write are held back until it
//! is durable.

use std::collections::VecDeque;
use std::time::Duration;

use raft::Storage as _;
use raft::eraftpb::{self, MessageType};
use steadfast_base::canary::{Canary, is_injected};

use super::consensus::Consensus;
use super::io::Output;
use crate::membership::Membership;
use crate::types::{HardState, SnapshotMeta, WriteOrder};
use crate::wire;

/// The maximum number of readies waiting for the disk. At this limit, peer messages other than
/// heartbeats are dropped.
const UNPERSISTED_MAX: usize = 4096;

pub(super) struct Writes {
    /// Readies that are not durable yet, oldest first.
    unpersisted: VecDeque<UnpersistedReady>,
    order: WriteOrder,
    /// The term and vote that are on disk.
    durable_vote: (u64, u64),
    /// For every membership change up to this index, the disk records that the change is committed.
    durable_change_index: u64,
    is_disk_full: bool,
}

/// A ready of Raft whose writes are not durable yet.
pub(super) struct UnpersistedReady {
    pub(super) number: u64,
    /// The number of the last ready that is merged into this one. Later readies are merged if they
    /// have nothing to write.
    pub(super) through: u64,
    /// The tick at which the ready was emitted.
    pub(super) since: u64,
    /// Whether the ready requested a write.
    pub(super) has_write: bool,
    pub(super) messages: Vec<eraftpb::Message>,
    /// The index of the last membership change whose commit this ready makes durable.
    pub(super) change_index: u64,
    /// The hard state's term and vote, if it was written.
    pub(super) voted: Option<(u64, u64)>,
}

impl Writes {
    pub(super) fn new(raft: &Consensus, hard_state: HardState) -> Self {
        Self {
            unpersisted: VecDeque::new(),
            order: WriteOrder::new(raft.last_index(), hard_state),
            durable_vote: (hard_state.term, hard_state.vote),
            durable_change_index: raft.applied_index(),
            is_disk_full: false,
        }
    }

    /// Returns the term and vote that are on disk.
    pub(super) const fn durable_vote(&self) -> (u64, u64) {
        self.durable_vote
    }

    pub(super) fn durable_membership<'a>(&self, raft: &'a Consensus) -> &'a Membership {
        let is_early = is_injected(Canary::RemovalSentEarly);
        raft.store().membership_at(if is_early { u64::MAX } else { self.durable_change_index })
    }

    pub(super) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    pub(super) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    pub(super) fn is_queue_full(&self) -> bool {
        self.unpersisted.len() >= UNPERSISTED_MAX
    }

    /// Returns the number of ticks since the oldest pending write was requested.
    pub(super) fn waited_ticks(&self, raft: &Consensus) -> u64 {
        self.unpersisted.front().map_or(0, |first| raft.ticks() - first.since)
    }

    /// Returns how long the oldest pending write has waited at least.
    pub(super) fn disk_wait(&self, raft: &Consensus) -> Duration {
        raft.config().tick * self.waited_ticks(raft).saturating_sub(1) as u32
    }

    /// Returns whether a message promises nothing about the disk. A heartbeat response only says
    /// that this node has not voted in a later term. If it waited for the disk, a brief stall on
    /// the followers would make the leader step down. It waits only for the node's very first term,
    /// without which the node would restart with no vote hold.
    pub(super) fn can_send_before_sync(&self, message: &eraftpb::Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && self.durable_vote.0 > 0
            && !is_injected(Canary::HeartbeatsAwaitDisk)
    }

    /// Requests that a snapshot from the leader replaces the log.
    pub(super) fn install(
        &mut self,
        raft: &mut Consensus,
        number: u64,
        (meta, received): (SnapshotMeta, u64),
        hard_state: Option<HardState>,
    ) {
        raft.store_mut().install(meta.clone());
        raft.set_delivered(meta.index);
        self.order.install(number, meta.index, hard_state);
        raft.emit(Output::Install { number, meta, received, hard_state });
    }

    /// Requests a write of new entries and hard state. Returns whether the ready must wait for it.
    pub(super) fn append(
        &mut self,
        raft: &mut Consensus,
        number: u64,
        entries: &[eraftpb::Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> bool {
        if entries.is_empty() {
            let Some(hard_state) = hard_state else { return false };
            if !must_sync && (hard_state.term, hard_state.vote) == self.durable_vote {
                self.order.append(number, &[], Some(hard_state));
                raft.emit(Output::CommitHint { number, hard_state });
                return false;
            }
        }
        raft.store_mut().append(entries);
        let entries: Vec<_> = entries.iter().map(wire::log_entry).collect();
        if let Some(first) = entries.first() {
            let before = raft.store().term(first.index - 1).expect("an append leaves no gap");
            assert!(first.term >= before, "terms never decrease along the log");
        }
        self.order.append(number, &entries, hard_state);
        raft.emit(Output::Persist { number, entries, hard_state, must_sync });
        true
    }

    /// Queues a ready, and returns the write number up to which [`Self::complete`] may be called
    /// at once, if any.
    pub(super) fn push(&mut self, ready: UnpersistedReady) -> Option<u64> {
        match self.unpersisted.back_mut() {
            // Merge readies without writes, so that heartbeats do not fill the queue while the disk
            // is stalled.
            Some(before) if !ready.has_write => {
                before.through = ready.number;
                before.messages.extend(ready.messages);
            }
            _ => self.unpersisted.push_back(ready),
        }
        if is_injected(Canary::AckBeforeFsync) {
            return Some(self.order.number());
        }
        self.unpersisted.front().filter(|first| !first.has_write).map(|_| 0)
    }

    /// Takes the oldest ready if it is complete now that the writes up to `number` are durable.
    pub(super) fn complete(&mut self, number: u64) -> Option<UnpersistedReady> {
        assert!(number <= self.order.number(), "only a requested write becomes durable");
        self.unpersisted.front().filter(|first| first.number <= number || !first.has_write)?;
        let ready = self.unpersisted.pop_front()?;
        self.durable_vote = ready.voted.unwrap_or(self.durable_vote);
        self.durable_change_index = self.durable_change_index.max(ready.change_index);
        Some(ready)
    }
}
