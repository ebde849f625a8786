//! Decides which ops enter the log. Every node follows the gateways' sessions in the committed log.
//! The leader also follows them in its whole log, and batches the ops that it admits into entries.

use std::time::Duration;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::{self, BatchPart, Op};
use steadfast_base::stamp::Stamp;

use super::config::mix;
use super::consensus::Consensus;
use super::dedup::GatewaySessions;
use super::marks;
use super::time::ClusterTime;
use crate::types::PROPOSAL_BYTES_MAX;

/// The size limit for an entry that batches several proposals.
const ENTRY_BYTES_MAX: usize = PROPOSAL_BYTES_MAX;

#[derive(Default)]
pub(super) struct Proposals {
    /// The sessions according to the committed entries. `None` until the state has been restored.
    committed: Option<GatewaySessions>,
    /// The sessions according to the whole log. Set only on the leader.
    admitted: Option<GatewaySessions>,
    /// Admitted ops that go into the next entry.
    pending_ops: Vec<Bytes>,
    tick_requested: bool,
    /// The number of entries that this process has proposed.
    entry_count: u64,
}

impl Proposals {
    pub(super) fn new(raft: &Consensus) -> Self {
        let committed = (raft.applied_index() == 0).then(GatewaySessions::default);
        Self { committed, ..Self::default() }
    }

    /// Returns the sessions in the committed log, or `None` until the state has been restored.
    pub(super) const fn committed(&self) -> Option<&GatewaySessions> {
        self.committed.as_ref()
    }

    /// Returns the sessions in the whole log, if this node is the leader and accepts ops.
    pub(super) const fn admitted(&self) -> Option<&GatewaySessions> {
        self.admitted.as_ref()
    }

    /// Returns the last committed sequence number of a gateway, or 0 if none is known.
    pub(super) fn committed_sequence(&self, node: u64, incarnation: u64) -> u64 {
        self.committed().map_or(0, |sessions| sessions.last_sequence_of((node, incarnation)))
    }

    pub(super) const fn has_pending_ops(&self) -> bool {
        !self.pending_ops.is_empty()
    }

    /// Requests an entry that advances log time.
    pub(super) const fn request_tick(&mut self) {
        self.tick_requested = true;
    }

    pub(super) fn observe_committed(&mut self, payload: &[u8]) {
        self.committed.iter_mut().for_each(|sessions| sessions.observe_entry(payload));
    }

    /// Forgets the sessions, because a snapshot from the leader replaces the state.
    pub(super) fn on_install(&mut self) {
        (self.committed, self.admitted) = (None, None);
    }

    /// Installs the sessions from a snapshot, and updates them with the entries that were delivered
    /// during the restore. If those entries were skipped, a leader would permanently reject the
    /// gateways' next proposals as gaps.
    pub(super) fn on_restored(
        &mut self,
        raft: &Consensus,
        index: u64,
        mut sessions: GatewaySessions,
    ) {
        if index < raft.store().base_index() {
            // Either the startup replay is still running, or a snapshot from the leader is about to
            // be restored.
            return;
        }
        let later_entries = raft.store().entries_from(index + 1);
        let delivered = later_entries.take_while(|entry| entry.index <= raft.delivered());
        if !is_injected(Canary::RestoreLosesSequences) {
            delivered.for_each(|entry| {
                sessions.observe_entry(&entry.data);
                coverage::reached(Mark::DeliveredWhileRestoring);
            });
        }
        self.committed = Some(sessions);
    }

    pub(super) fn step_down(&mut self) {
        (self.admitted, self.tick_requested) = (None, false);
        self.pending_ops.clear();
    }

    /// Starts to accept ops on a leader that has its state. Returns false if nothing has changed.
    pub(super) fn begin_term(
        &mut self,
        raft: &Consensus,
        time: &mut ClusterTime,
        now: Duration,
        wall_us: u64,
    ) -> bool {
        let committed = self.committed().filter(|_| self.admitted.is_none());
        let Some(mut sessions) = committed.cloned() else { return false };
        // Entries after the last delivered one are in the log but not yet in `committed`.
        let unstable = raft.log().unstable_entries();
        let first_unstable = unstable.first().map_or(u64::MAX, |entry| entry.index);
        let stored = raft.store().entries_from(raft.delivered() + 1);
        let tail = stored.take_while(|entry| entry.index < first_unstable).chain(unstable);
        tail.filter(|entry| entry.index > raft.delivered())
            .for_each(|entry| sessions.observe_entry(&entry.data));
        self.tick_requested |= time.anchor(raft, now, wall_us, &mut sessions.wall_offset);
        marks::on_elected(&raft.raw().raft);
        if !self.admitted.insert(sessions).is_bootstrapped() {
            let config = raft.config();
            let random = |n: u64| mix(config.seed ^ mix(n));
            let cluster_id = (u128::from(random(1)) << 64) | u128::from(random(2) | 1);
            let hash_key = [random(3), random(4)];
            let op = entry::encode_bootstrap(cluster_id, hash_key, &config.settings, &config.users);
            self.admit(raft, raft.id(), op.into());
            // A new cluster has no earlier release to roll back to.
            self.admit_own_level(raft);
        }
        true
    }

    /// Logs the highest semantics level of this release. Returns false if the log already has it.
    pub(super) fn admit_own_level(&mut self, raft: &Consensus) -> bool {
        self.admit(raft, raft.id(), entry::encode_level(raft.config().level).into())
    }

    /// Lets the leader correct the cluster's wall time. Runs at each tick.
    pub(super) fn follow_wall_clocks(
        &mut self,
        raft: &Consensus,
        time: &mut ClusterTime,
        now: Duration,
        wall_us: u64,
    ) {
        let offset = self.admitted.as_mut().map(|sessions| &mut sessions.wall_offset);
        self.tick_requested |= time.follow_wall_clocks(raft, now, wall_us, offset);
    }

    /// Adds a gateway's op to the next entry, unless it is invalid, out of order or a duplicate.
    /// Returns whether the op was added.
    pub(super) fn admit(&mut self, raft: &Consensus, from: u64, op: Bytes) -> bool {
        let Some(admitted) = &mut self.admitted else { return false };
        let Ok(decoded) = entry::decode_op(&op) else { return false };
        let is_from_origin = match &decoded {
            Op::Proposal(proposal) => proposal.node == from,
            Op::Register { node, .. } => *node == from,
            _ => from == raft.id(),
        };
        if !is_from_origin {
            return false;
        }
        // A malformed batch must not enter the log, because every node would stop when applying it.
        if let Op::Proposal(proposal) = &decoded
            && proposal.part == BatchPart::Whole
            && let Some(error) = entry::decode_batch(proposal.bytes).find_map(Result::err)
        {
            tracing::error!(
                "dropped a malformed batch from node {from} without applying it: {error}"
            );
            return false;
        }
        if !admitted.admit(&decoded) {
            admitted.mark_rejection(&decoded);
            return false;
        }
        self.pending_ops.push(op);
        true
    }

    /// Batches the pending ops into entries, each with one stamp.
    pub(super) fn propose(&mut self, raft: &mut Consensus, time: &mut ClusterTime, now: Duration) {
        let admitted = self.admitted.as_ref().filter(|_| !raft.is_backlogged());
        let Some(&GatewaySessions { wall_offset, .. }) = admitted else { return };
        if std::mem::take(&mut self.tick_requested) && self.pending_ops.is_empty() {
            self.pending_ops.push(Bytes::from(entry::encode_tick()));
        }
        let mut ops = std::mem::take(&mut self.pending_ops).into_iter().peekable();
        while ops.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(op) = ops.next_if(|op| bytes == 0 || bytes + op.len() <= ENTRY_BYTES_MAX)
            {
                bytes += op.len();
                batch.push(op);
            }
            self.entry_count += 1;
            let random = mix(raft.config().seed ^ mix(raft.term()) ^ self.entry_count);
            let stamp = Stamp::at_micros(time.log_clock_mut().stamp_us(now), random, wall_offset);
            let payload = entry::encode_entry(stamp, batch.iter().map(|op| &op[..]));
            if let Err(error) = raft.raw_mut().propose(Vec::new(), payload) {
                // This happens only during a leadership transfer. The gateways resend, so the
                // admitted sessions must be rebuilt.
                tracing::debug!("Raft dropped a proposed entry: {error}");
                coverage::reached(Mark::ProposalDropped);
                if !is_injected(Canary::RejectedCountsAsLogged) {
                    self.admitted = None;
                }
                return;
            }
        }
    }
}
