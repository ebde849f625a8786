//! Raft without I/O. The driver feeds a `Node` with `Input`s, ends each batch with `flush`, and
//! executes the `Output`s in order. The node has no clock or thread, and its only randomness is its
//! seed. Writing and sending may overlap, but a vote or an append acknowledgement is emitted only
//! after the `Persisted` that covers it.
//!
//! * The log: `ready` converts Raft's output to `Output`s, `raft_log` is the log as Raft sees it,
//!   and `compaction` decides on snapshots.
//! * Proposals: `outbox` resends a proposal, with the same number and bytes, until it is applied.
//!   On the leader, `dedup` drops gaps and duplicates. `liveness` logs which gateways are
//!   unreachable, and later that their sessions have expired.
//! * Reads: `reads` gets read indexes, from a quorum or from the leader's `lease`.
//! * Elections: `election` detects a failed leader, and decides when to campaign and to vote.
//! * Time: `time` keeps log time (`log_clock`) and the offset to wall time (`wall_clocks`).
//! * The cluster: `membership` adds and removes members, `transfer` transfers leadership, and
//!   `level` raises the semantics level after an upgrade.
//! * Failures: `digest_check` compares the replicas' states, `repair` replaces a diverged state,
//!   `rejoin` recovers from a lost log, and `empty_disks` readmits a member that has lost its disk.
//!   `hold` recovers from a request that kills the nodes.
//! * Status: `status` answers the driver's queries. `progress` decides if clients can be served.
//! * Checks: `invariants` has the assertions; `marks` and `canaries` are used by the simulator.

mod canaries;
mod compaction;
mod config;
pub(crate) mod dedup;
mod digest_check;
mod election;
mod empty_disks;
mod error;
mod hold;
mod invariants;
pub mod io;
mod lease;
mod level;
mod liveness;
mod log_clock;
mod logging;
mod marks;
mod membership;
mod outbox;
mod progress;
mod raft_log;
mod reads;
mod ready;
mod rejoin;
mod repair;
mod status;
mod time;
mod transfer;
mod wall_clocks;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{Config, RawNode, ReadOnlyOption, StateRole};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::{self, BatchPart, Op};
use steadfast_base::stamp::{Stamp, UnixMillis};

pub use config::{InitialState, NodeConfig, ReplayedEntries};
pub use error::{LostEntries, NodeError, RepeatedDivergence};

use dedup::GatewaySessions;
use digest_check::Checkpoints;
use io::{Input, Output};
use lease::{Lease, VoteHold};
use log_clock::LogClock;
use membership::ChangeTracker;
use outbox::Outbox;
use raft_log::LogView;
use reads::ReadRound;
use rejoin::Rejoining;
use wall_clocks::WallClocks;

use crate::types::{PROPOSAL_BYTES_MAX, SnapshotMeta, TimeSample, WriteOrder};
use crate::wire::RaftMessage;

/// The size limits for an entry that batches several proposals, and for a Raft message that batches
/// several entries.
const ENTRY_BYTES_MAX: usize = PROPOSAL_BYTES_MAX;
const MESSAGE_BYTES_MAX: u64 = PROPOSAL_BYTES_MAX as u64;
const COMMITTED_BYTES_MAX: u64 = 16 << 20;
const INFLIGHT_MESSAGES_MIN: usize = 8;
const INFLIGHT_MESSAGES_MAX: usize = 256;
/// The maximum number of readies waiting for the disk. At this limit, peer messages other than
/// heartbeats are dropped.
const UNPERSISTED_MAX: usize = 4096;

/// A Raft node, with the proposals and reads of its local gateway.
#[allow(clippy::struct_excessive_bools)] // The flags are independent.
pub struct Node {
    raw: RawNode<LogView>,
    config: NodeConfig,
    outputs: VecDeque<Output>,
    clock: LogClock,
    wall_clocks: WallClocks,
    /// The sessions according to the committed entries. `None` until the state has been restored.
    committed: Option<GatewaySessions>,
    /// The sessions according to the whole log. Set only on the leader.
    admitted: Option<GatewaySessions>,
    /// Admitted ops that go into the next entry.
    pending_ops: Vec<Bytes>,
    outbox: Outbox,
    read: ReadRound,
    lease: Lease,
    vote_hold: VoteHold,
    elections: election::Elections,
    /// Readies that are not durable yet, oldest first.
    unpersisted: VecDeque<UnpersistedReady>,
    /// Checks the writes that this node requests.
    writes: WriteOrder,
    /// The term and vote that are on disk.
    durable_vote: (u64, u64),
    /// A snapshot from the leader that Raft has accepted but not yet returned in a ready.
    received: Option<(SnapshotMeta, u64)>,
    applied: u64,
    /// The index of the last entry emitted in `Apply`, or of a snapshot installed after it.
    delivered: u64,
    ticks: u64,
    /// The last tick at which each member was active, meaning that Raft flagged it as active or an
    /// op from it was admitted. Raft's own flags are not enough, because they are reset
    /// periodically.
    last_active: BTreeMap<u64, u64>,
    /// The tick at which this node became leader, if it is the leader.
    leader_since: Option<u64>,
    tick_requested: bool,
    no_space: bool,
    progress: progress::ProgressTracker,
    /// The free disk space when the last snapshot was saved, or 0 if none was saved since startup.
    free_bytes: u64,
    taking_snapshot: bool,
    /// Whether a snapshot is needed regardless of the log's size.
    snapshot_requested: bool,
    /// Compaction keeps no entry up to this index, not even for a lagging member.
    purge_index: u64,
    /// After a failed snapshot, the earliest tick at which to retry.
    snapshot_retry_at: u64,
    /// Bytes of log written since the last snapshot, and how many of those bytes the snapshot in
    /// progress will cover.
    log_bytes: u64,
    /// The tick of the last append.
    appended_at: u64,
    log_bytes_covered: u64,
    proposals: u64,
    changes: ChangeTracker,
    checkpoints: Checkpoints,
    repair: repair::Repair,
    holds: hold::Holds,
    /// Set after the log was lost, until this node has recovered every entry that it may have
    /// acknowledged.
    rejoining: Option<Rejoining>,
    /// Set after the rejoin has completed, until that fact has been persisted.
    rejoined: bool,
    /// For each peer that lost its log: the `(term, peer incarnation)` in which its progress was
    /// last reset.
    progress_resets: BTreeMap<u64, (u64, u64)>,
    /// The incarnation and the highest supported semantics level of each connected peer.
    peer_levels: BTreeMap<u64, (u64, u32)>,
    /// The tick of each peer's last rejoin request. A peer repeats the request until it has caught
    /// up.
    rejoining_peers: BTreeMap<u64, u64>,
    /// For every membership change up to this index, the disk records that the change is committed.
    durable_change_index: u64,
    /// Whether the node has emitted a fatal output.
    is_stopped: bool,
}

struct UnpersistedReady {
    number: u64,
    /// The number of the last ready that is merged into this one. Later readies are merged if they
    /// have nothing to write.
    through: u64,
    /// The tick at which the ready was emitted.
    since: u64,
    /// Whether the ready requested a write.
    has_write: bool,
    messages: Vec<eraftpb::Message>,
    /// The index of the last membership change whose commit this ready makes durable.
    change_index: u64,
    /// The hard state's term and vote, if it was written.
    voted: Option<(u64, u64)>,
}

impl Node {
    /// Creates a node from its recovered state.
    ///
    /// # Errors
    /// The settings are invalid, or Raft finds the log inconsistent.
    pub fn new(config: NodeConfig, start: InitialState) -> Result<Self, NodeError> {
        let snapshot_base = start.snapshot.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let base = start.replayed.as_ref().map_or(snapshot_base, |replayed| replayed.last);
        let clock = time::initial_log_clock(&start);
        let committed = (base.0 == 0).then(GatewaySessions::default);
        if config.election_ticks < 3 {
            return Err(NodeError::ElectionTimeoutTooShort);
        }
        // A node persists a term before it responds to that term's leader, so a node in term 0 has
        // never responded to a leader.
        let hard_state = start.hard_state;
        let vote_hold = VoteHold::new(config.vote_hold_max(), hard_state.term == 0);
        let replayed_bytes = start.replayed.as_ref().map_or(0, |replayed| replayed.bytes);
        let InitialState { membership, snapshot, replayed, entries, .. } = start;
        let view = LogView::new(hard_state, membership, snapshot, replayed, entries);
        let raft_config = raft_config(&config, base.0);
        let log_bytes = view.bytes() + replayed_bytes;
        let writes = WriteOrder::new(view.last(), hard_state);
        let raw = RawNode::new(&raft_config, view, &logging::logger()).map_err(NodeError::Start)?;
        let lost = config.rejoin.clone().filter(|_| !is_injected(Canary::LostLogVotes));
        let rejoining = lost.map(|known| Rejoining::new(config.node_id, config.incarnation, known));
        let mut node = Self {
            raw,
            read: ReadRound::new(config.node_id, config.incarnation),
            lease: Lease::new(config.vote_hold(), config.lease_reads),
            repair: repair::Repair::new(config.winning_checkpoint),
            holds: hold::Holds::new(&config),
            config,
            outputs: VecDeque::new(),
            clock,
            wall_clocks: WallClocks::default(),
            committed,
            admitted: None,
            pending_ops: Vec::new(),
            outbox: Outbox::default(),
            vote_hold,
            elections: election::Elections::default(),
            unpersisted: VecDeque::new(),
            writes,
            durable_vote: (hard_state.term, hard_state.vote),
            received: None,
            applied: base.0,
            delivered: base.0,
            ticks: 0,
            last_active: BTreeMap::new(),
            leader_since: None,
            tick_requested: false,
            no_space: false,
            progress: progress::ProgressTracker::default(),
            free_bytes: 0,
            taking_snapshot: false,
            snapshot_requested: false,
            purge_index: 0,
            snapshot_retry_at: 0,
            log_bytes,
            appended_at: 0,
            log_bytes_covered: 0,
            proposals: 0,
            changes: ChangeTracker::default(),
            checkpoints: Checkpoints::default(),
            rejoining,
            rejoined: false,
            progress_resets: BTreeMap::new(),
            rejoining_peers: BTreeMap::new(),
            peer_levels: BTreeMap::new(),
            durable_change_index: base.0,
            is_stopped: false,
        };
        if node.is_sole_voter() && !node.is_rejoining() {
            node.raw.campaign().map_err(NodeError::Campaign)?;
        }
        Ok(node)
    }

    // ---- inputs ----

    /// Processes one input. `now` is the monotonic clock and `wall_us` is the wall clock. Once the
    /// node has emitted a fatal output, it ignores all inputs and emits nothing more, because its
    /// state can no longer be trusted.
    pub fn step(&mut self, now: Duration, wall_us: u64, input: Input) {
        if self.is_stopped {
            return;
        }
        self.clock.step(now);
        self.vote_hold.step(now);
        match input {
            Input::Tick => self.tick(now, wall_us),
            Input::PeerClock { from, reading } => self.wall_clocks.record(now, from, reading),
            Input::Peer { message, time_sample } => self.peer(now, message, time_sample),
            Input::PartialFrame { from } => self.on_partial_frame(now, from),
            Input::Forwarded { from, ops } => {
                ops.into_iter().for_each(|op| self.admit_op(from, op));
            }
            Input::Proposal { sequence, op } => self.submit(sequence, op),
            Input::Read { round } => self.read.begin(round),
            Input::TickRequested => self.tick_requested = true,
            Input::Applied { index, applied_sequence, registered } => {
                self.applied(index, applied_sequence, registered);
            }
            Input::Checkpoint(checkpoint) => self.on_checkpoint(checkpoint),
            Input::PeerState { from, report } => self.on_state_report(from, report),
            Input::PeerHold(peer, report) => self.on_hold_report(peer, report),
            Input::HoldEnded => self.holds.end(),
            Input::PeerProgress(peer, report) => self.on_progress_report(peer, report),
            Input::HasClosedClients(value) => self.progress.set_has_closed_clients(value),
            Input::SnapshotsReplaced(meta) => self.on_snapshots_replaced(meta),
            Input::Restored { index, stamp, level, gateways } => {
                self.clock.observe_stamp(stamp.time.0);
                self.restored(index, GatewaySessions::restored(level, stamp, &gateways));
                self.on_repair_restored(index);
            }
            Input::PeerLevel { peer, incarnation, level } => {
                self.elections.record_link(peer, true);
                self.record_peer_level(peer, incarnation, level);
            }
            Input::Persisted { number } => self.persisted(now, number),
            Input::NoSpace(is_full) => self.set_disk_full(is_full),
            Input::FreeBytes(bytes) => self.free_bytes = bytes,
            Input::SessionTime(time) => self.config.session_time = time,
            Input::TransferLeadership { to } => _ = self.transfer_leadership(to),
            Input::SnapshotStarted { index } => self.on_snapshot_started(index),
            Input::SnapshotAbandoned => self.on_snapshot_abandoned(),
            Input::SnapshotSaved { meta, compacted_to } => {
                self.on_snapshot_saved(meta, compacted_to);
            }
            Input::PurgeStarted { index } => self.purge_index = index,
            Input::SnapshotFailed => self.on_snapshot_failed(),
            Input::EntriesRead { first, entries } => self.on_entries_read(first, entries),
            Input::SnapshotRequested => self.snapshot_requested = true,
            Input::SnapshotUnreadable => {
                self.snapshot_requested = !is_injected(Canary::UnreadableSnapshotKept);
            }
            Input::SnapshotReceived { message, meta, received } => {
                self.on_snapshot_received(now, message, meta, received);
            }
            Input::SnapshotSent { to, arrived } => self.on_snapshot_sent(to, arrived),
            Input::Change { ticket, change } => self.request_change(ticket, change),
            Input::EmptyDisk { peer, storage_id } => self.on_empty_disk(peer, storage_id),
            Input::RejoinRequest { from, incarnation } => self.on_rejoin_request(from, incarnation),
            Input::RejoinReply { from, message } => self.on_rejoin_reply(from, &message),
            Input::RejoinPersisted => self.on_rejoin_persisted(),
            Input::Unreachable { peer } => self.on_unreachable(peer),
        }
        self.sync_role(now, wall_us);
    }

    fn on_unreachable(&mut self, peer: u64) {
        self.elections.record_link(peer, false);
        self.checkpoints.forget_peer(peer);
        self.peer_levels.remove(&peer);
        self.changes.last_response.remove(&peer);
        self.log_reachability();
        self.raw.report_unreachable(peer);
    }

    fn tick(&mut self, now: Duration, wall_us: u64) {
        self.ticks += 1;
        self.follow_wall_clocks(now, wall_us);
        let active = self.raw.raft.prs().iter().filter(|(_, progress)| progress.recent_active);
        self.last_active.extend(active.map(|(id, _)| (*id, self.ticks)));
        self.tick_progress(now);
        self.tick_membership();
        self.raise_level();
        self.expire_sessions();
        self.request_rejoin();
        self.tick_digest_check(now);
        if !self.changes.deferred_entries.is_empty() {
            self.transfer_to_successor();
        }
        self.tick_elections(now);
        self.send_heartbeat(now);
        self.transfer_if_disk_fails();
        self.tick_hold();
    }

    /// Returns whether this node may campaign. The newest snapshot must be restored and applied
    /// first. Otherwise Raft would look for compacted entries, and the node would be unable to
    /// detect gaps in sequence numbers. A sole voter always campaigns at startup.
    fn may_campaign(&self) -> bool {
        let applied = self.raw.raft.raft_log.applied;
        let has_state = self.committed.is_some() && applied >= self.raw.store().base_index();
        has_state && !self.is_rejoining() && !self.is_unfit_to_lead()
    }

    fn peer(&mut self, now: Duration, message: RaftMessage, time_sample: Option<TimeSample>) {
        let hold = if is_injected(Canary::VoterUsesOwnHold) {
            Some(self.config.vote_hold())
        } else {
            message.vote_hold_ms.map(Duration::from_millis)
        };
        let Some(message) = message.into_raft().filter(invariants::is_well_formed) else { return };
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        let is_from_leader = is_leader_message(&message) && message.term >= self.raw.raft.term;
        if is_from_leader {
            // The leader is alive even if this node has to drop the message.
            self.record_leader_contact(message.from);
        }
        if self.is_muted()
            || self.unpersisted.len() >= UNPERSISTED_MAX && !is_heartbeat
            || message.get_msg_type() == MessageType::MsgAppend && self.is_backlogged()
            || !self.accepts_message(message.get_msg_type())
            || self.serve_follower_read(now, &message)
        {
            return;
        }
        let last = self.raw.raft.raft_log.last_index();
        if is_heartbeat && message.term >= self.raw.raft.term && message.commit > last {
            if self.is_rejoining() {
                // The loss is known, and the leader has been asked to reset this node's progress.
                return;
            }
            coverage::reached(Mark::ConfirmedEntryLost);
            // This node has acknowledged entries that are no longer in its log. Raft would panic on
            // this message.
            self.is_stopped = true;
            let lost = LostEntries { last, acknowledged: message.commit, leader: message.from };
            return self.outputs.push_back(Output::LogLost(lost));
        }
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                return self.on_vote_request(now, message);
            }
            _ if is_from_leader => {
                self.vote_hold.extend(now, hold);
                if let Some(sample) = time_sample {
                    self.clock.record_leader_sample(now, sample);
                }
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if self.raw.raft.state == StateRole::Leader
                    && message.term == self.raw.raft.term =>
            {
                self.changes.last_response.insert(message.from, self.ticks);
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                self.record_vote_response(&message);
                time_sample
                    .into_iter()
                    .for_each(|time_sample| self.clock.record_sample(now, time_sample));
            }
            _ => {}
        }
        self.step_raft(message);
    }

    fn step_raft(&mut self, message: eraftpb::Message) {
        let before = self.raw.raft.state;
        let only_commits = self.only_advances_commit(&message);
        marks::before_message(&message, before);
        // An error means that the message does not apply to this node's state (for example, it is
        // from a removed peer). The message is dropped.
        if let Err(error) = self.raw.step(message) {
            tracing::debug!("dropped a Raft message: {error}");
        }
        if only_commits {
            let is_acknowledgement = |response: &mut eraftpb::Message| {
                response.get_msg_type() == MessageType::MsgAppendResponse && !response.reject
            };
            self.raw.raft.msgs.pop_if(is_acknowledgement);
        }
        marks::after_message(before, &self.raw.raft);
        self.inject_old_term_commit();
    }

    /// Returns whether the message is an append from the current leader that has no entries and
    /// announces a new commit index. Its acknowledgement would only wake the leader, and Raft
    /// tolerates the loss of any message. If the leader has missed an earlier acknowledgement, it
    /// repeats the append after the next heartbeat, and the commit index is then no longer new.
    fn only_advances_commit(&self, message: &eraftpb::Message) -> bool {
        let raft = &self.raw.raft;
        message.get_msg_type() == MessageType::MsgAppend
            && (message.from, message.term) == (raft.leader_id, raft.term)
            && message.entries.is_empty()
            && message.commit.min(message.index) > raft.raft_log.committed
    }

    /// Returns whether a message of this type can be processed in the node's current state.
    fn accepts_message(&self, kind: MessageType) -> bool {
        match kind {
            // A snapshot message is valid only if its data, which is sent on a separate stream, has
            // arrived.
            MessageType::MsgSnapshot => self.received.is_some(),
            // A follower would forward the request to the leader. That is unnecessary, because the
            // sender retries.
            MessageType::MsgReadIndex => self.raw.raft.state == StateRole::Leader,
            MessageType::MsgTimeoutNow => self.may_campaign(),
            // Only the leader itself may start a transfer, because a transfer revokes its lease.
            MessageType::MsgTransferLeader => false,
            _ => true,
        }
    }

    /// Stops the node. No output follows the error.
    fn fatal(&mut self, error: NodeError) {
        self.outputs.push_back(Output::Fatal(error));
        self.is_stopped = true;
    }

    /// Queues a proposal of the local gateway for the leader.
    fn submit(&mut self, sequence: u64, op: Bytes) {
        debug_assert!(
            self.is_own_proposal(sequence, &op),
            "an encoded proposal contains its sequence number"
        );
        self.outbox.push(sequence, op);
    }

    /// Adds a gateway's op to the next entry, unless it is invalid, out of order or a duplicate.
    fn admit_op(&mut self, from: u64, op: Bytes) {
        let Some(admitted) = &mut self.admitted else { return };
        let Ok(decoded) = entry::decode_op(&op) else { return };
        let is_from_origin = match &decoded {
            Op::Proposal(proposal) => proposal.node == from,
            Op::Register { node, .. } => *node == from,
            _ => from == self.config.node_id,
        };
        if !is_from_origin {
            return;
        }
        // A malformed batch must not enter the log, because every node would stop when applying it.
        if let Op::Proposal(proposal) = &decoded
            && proposal.part == BatchPart::Whole
            && let Err(error) = entry::check_batch(proposal.bytes)
        {
            tracing::error!(
                "dropped a malformed batch from node {from} without applying it: {error}"
            );
            return;
        }
        if admitted.admit(&decoded) {
            self.pending_ops.push(op);
            self.last_active.insert(from, self.ticks);
        } else {
            admitted.mark_rejection(&decoded);
        }
    }

    fn applied(&mut self, index: u64, applied_sequence: u64, registered: bool) {
        assert!(index <= self.delivered, "the state machine applies only delivered entries");
        self.outbox.applied(applied_sequence, registered, self.ticks);
        self.repair.on_applied(index);
        if index > self.applied {
            self.applied = index;
            self.advance_applied();
            let log = &self.raw.raft.raft_log;
            if self.is_single_node() {
                // No peer will need these entries, so they can be dropped from memory.
                let persisted = log.persisted;
                self.raw.mut_store().compact(index.min(persisted));
            } else {
                let (bytes_max, evictable_index) =
                    (self.cache_bytes_max(), log.applied.min(log.persisted));
                self.raw.mut_store().evict_to_limit(bytes_max, evictable_index);
            }
        }
    }

    /// Installs the sessions from a snapshot, and updates them with the entries that were delivered
    /// during the restore. If those entries were skipped, a leader would permanently reject the
    /// gateways' next proposals as gaps.
    fn restored(&mut self, index: u64, mut sessions: GatewaySessions) {
        if index < self.raw.store().base_index() {
            // Either the startup replay is still running, or a snapshot from the leader is about to
            // be restored.
            return;
        }
        let later_entries = self.raw.store().entries_from(index + 1);
        let delivered = later_entries.take_while(|entry| entry.index <= self.delivered);
        if !is_injected(Canary::RestoreLosesSequences) {
            delivered.for_each(|entry| {
                sessions.observe_entry(&entry.data);
                coverage::reached(Mark::DeliveredWhileRestoring);
            });
        }
        self.committed = Some(sessions);
    }

    fn persisted(&mut self, now: Duration, number: u64) {
        assert!(number <= self.writes.number(), "only a requested write becomes durable");
        let mut last = None;
        while self.unpersisted.front().is_some_and(|u| u.number <= number || !u.has_write) {
            let Some(ready) = self.unpersisted.pop_front() else { break };
            last = Some(ready.through);
            self.durable_vote = ready.voted.unwrap_or(self.durable_vote);
            self.durable_change_index = self.durable_change_index.max(ready.change_index);
            ready.messages.into_iter().for_each(|message| self.send(now, message));
        }
        if let Some(last) = last {
            self.raw.on_persist_ready(last);
            self.advance_applied();
        }
    }

    /// Reports the applied index to Raft, capped at the persisted index. A restored snapshot can be
    /// applied before the entries that came with it are written.
    fn advance_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let applied = self.applied.min(log.persisted).min(log.committed);
        if applied > log.applied {
            self.raw.advance_apply_to(applied);
        }
    }

    // ---- end of an iteration ----

    /// Ends a batch of inputs: forwards proposals, builds entries, and converts Raft's readies to
    /// outputs.
    pub fn flush(&mut self, now: Duration, wall_us: u64) {
        if self.is_stopped {
            return;
        }
        self.try_finish_rejoin();
        self.replace_failed_leader(now);
        self.sync_role(now, wall_us);
        let (leader, term) = (self.leader_id(), self.term());
        if leader != 0 {
            let is_repeat = self.outbox.is_stalled(leader, term, self.ticks);
            let (register, mut ops) = self.outbox.take_due(leader, term, self.ticks);
            if register && self.holds.allows_registration() {
                let (node, incarnation) = (self.config.node_id, self.config.incarnation);
                let announced = &self.config.announced_address;
                ops.insert(0, entry::encode_register(node, incarnation, announced).into());
            }
            if leader == self.config.node_id {
                ops.into_iter().for_each(|op| self.admit_op(leader, op));
            } else if !ops.is_empty() {
                self.outputs.push_back(Output::Forward { to: leader, ops, is_repeat });
            }
            self.serve_reads(now, leader, term);
        }
        self.propose(now);
        while !self.is_stopped && self.raw.has_ready() {
            self.ready(now);
            self.sync_role(now, wall_us);
        }
        self.request_disk_reads();
        self.advance_repair();
        self.snapshot_requested |= self.raw.store().take_snapshot_request();
        if self.is_snapshot_due() && !self.taking_snapshot && self.ticks >= self.snapshot_retry_at {
            self.taking_snapshot = true;
            self.snapshot_requested = false;
            self.outputs.push_back(Output::TakeSnapshot);
        }
        if !self.is_stopped {
            self.assert_indexes();
        }
    }

    /// Returns the next output, if any.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Initializes or clears the leader-only state after a role change.
    fn sync_role(&mut self, now: Duration, wall_us: u64) {
        self.sync_election_timers();
        let is_leader = self.raw.raft.state == StateRole::Leader;
        if !is_leader {
            let deferred = std::mem::take(&mut self.changes.deferred_entries);
            self.deliver(deferred);
            self.changes.clear_leader_state();
            self.lease.end();
            self.admitted = None;
            self.pending_ops.clear();
            self.clock.step_down();
            self.tick_requested = false;
            if self
                .leader_since
                .take()
                .is_some_and(|since| self.changes.last_leader.1 <= Some(since))
            {
                self.changes.last_leader = (0, None); // This node is now the most recent leader.
            }
            return;
        }
        self.lease.begin_term(now, self.term());
        self.leader_since.get_or_insert(self.ticks);
        if self.admitted.is_some() {
            return;
        }
        let Some(mut sessions) = self.committed.clone() else { return };
        // Entries after the last delivered one are in the log but not yet in `committed`.
        let unstable = self.raw.raft.raft_log.unstable_entries();
        let first_unstable = unstable.first().map_or(u64::MAX, |entry| entry.index);
        let stored = self.raw.store().entries_from(self.delivered + 1);
        let tail = stored.take_while(|entry| entry.index < first_unstable).chain(unstable);
        tail.filter(|entry| entry.index > self.delivered)
            .for_each(|e| sessions.observe_entry(&e.data));
        self.anchor_log_time(now, wall_us, &mut sessions);
        marks::on_elected(&self.raw.raft);
        let bootstrapped = sessions.is_bootstrapped();
        self.admitted = Some(sessions);
        if !bootstrapped {
            let random = |n: u64| mix(self.config.seed ^ mix(n));
            let cluster_id = (u128::from(random(1)) << 64) | u128::from(random(2) | 1);
            let (hash_key, config) = ([random(3), random(4)], &self.config);
            let op = entry::encode_bootstrap(cluster_id, hash_key, &config.settings, &config.users);
            self.admit_op(self.config.node_id, Bytes::from(op));
        }
        if is_injected(Canary::TickBeforeDepartures) {
            self.tick_requested = true;
            self.propose(now);
        }
        self.log_reachability();
    }

    /// Batches the pending ops into entries, each with one stamp.
    fn propose(&mut self, now: Duration) {
        let admitted = self.admitted.as_ref().filter(|_| !self.is_backlogged());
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
            self.proposals += 1;
            let time = UnixMillis(self.clock.stamp(now));
            let seed = mix(self.config.seed ^ mix(self.term()) ^ self.proposals);
            let stamp = Stamp { time, seed, wall_offset };
            let payload = entry::encode_entry(stamp, batch.iter().map(|op| &op[..]));
            if let Err(error) = self.raw.propose(Vec::new(), payload) {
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

/// Returns whether a message is one by which a leader asserts its leadership.
fn is_leader_message(message: &eraftpb::Message) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
    matches!(message.get_msg_type(), MsgHeartbeat | MsgAppend | MsgSnapshot)
}

/// Returns the configuration for the `raft` crate. Its timers are unused (see `election`).
fn raft_config(config: &NodeConfig, applied: u64) -> Config {
    Config {
        id: config.node_id,
        applied,
        // The injected bug needs one entry per message, so that a new leader's first entry arrives
        // later than the old-term entries that it wrongly commits.
        max_size_per_msg: if is_injected(Canary::OldTermCounted) { 0 } else { MESSAGE_BYTES_MAX },
        max_inflight_msgs: inflight_max(config.held_bytes),
        max_committed_size_per_ready: COMMITTED_BYTES_MAX.min(config.held_bytes / 8),
        check_quorum: !is_injected(Canary::NoCheckQuorum),
        pre_vote: !is_injected(Canary::NoPreVote),
        read_only_option: if is_injected(Canary::ReadLease) {
            ReadOnlyOption::LeaseBased
        } else {
            ReadOnlyOption::Safe
        },
        ..Config::default()
    }
}

/// Returns the maximum number of messages in flight to one peer. When memory is tight, their total
/// size is limited to 1/8 of the log's memory limit.
fn inflight_max(held_bytes: u64) -> usize {
    let messages = usize::try_from(held_bytes / MESSAGE_BYTES_MAX / 8).unwrap_or(usize::MAX);
    messages.clamp(INFLIGHT_MESSAGES_MIN, INFLIGHT_MESSAGES_MAX)
}

/// Hashes a number with the SplitMix64 finalizer.
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
