//! Raft without I/O. The driver feeds a `Node` with `Input`s, ends each batch with `flush`, and
//! executes the `Output`s in order. The node has no clock or thread, and its only randomness is its
//! seed. Writing and sending may overlap, but a vote or an append acknowledgement is emitted only
//! after the `Persisted` that covers it.
//!
//! `Node` passes each input to the part that owns the state. A part reads and changes other state
//! only through its arguments. All of them use `consensus`, which wraps the `raft` crate.
//!
//! * The log: `ready` converts Raft's output to `Output`s, and `writes` waits for the disk.
//!   `raft_log` is the log as Raft sees it, and `compaction` decides on snapshots.
//!   `commits` tells the members that wait about a new commit index, and `delayed_appends` lets the
//!   others sleep.
//! * Proposals: `outbox` resends a proposal, with the same number and bytes, until it is applied.
//!   On the leader, `proposals` builds the entries, and `dedup` drops gaps and duplicates.
//!   `liveness` logs which gateways are unreachable, and later that their sessions have expired.
//! * Reads: `reads` gets read indexes, from a quorum or from the leader's `lease`.
//! * Elections: `election` detects a failed leader, and decides when to campaign and to vote.
//! * Time: `time` keeps log time (`log_clock`) and the offset to wall time (`wall_clocks`).
//! * The cluster: `peers` tracks which peers respond, `membership` adds and removes members,
//!   `transfer` transfers leadership, and `level` raises the semantics level after an upgrade.
//! * Failures: `digest_check` compares the replicas' states, `repair` replaces a diverged state,
//!   `rejoin` recovers from a lost log, and `empty_disks` readmits a member that has lost its disk.
//!   `hold` recovers from a request that kills the nodes.
//! * Status: `status` answers the driver's queries. `progress` decides if clients can be served.
//! * Checks: `marks` and `canaries` are used by the simulator.

mod canaries;
mod commits;
mod compaction;
mod config;
mod consensus;
pub(crate) mod dedup;
mod delayed_appends;
mod digest_check;
mod election;
mod empty_disks;
mod error;
mod hold;
pub mod io;
mod lease;
mod level;
mod liveness;
mod log_clock;
mod logging;
mod marks;
mod membership;
mod outbox;
mod peers;
mod progress;
mod proposals;
mod raft_log;
mod reads;
mod ready;
mod rejoin;
mod repair;
mod status;
mod time;
mod transfer;
mod wall_clocks;
mod writes;

use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use raft::{Config, RawNode, ReadOnlyOption, SnapshotStatus};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry;
use steadfast_base::entry::{Op, decode_op};

pub use config::{InitialState, KnownVoters, NodeConfig, ReplayedEntries};
pub use consensus::Consensus;
pub use error::{LostEntries, NodeError, RepeatedDivergence};

use commits::Commits;
use compaction::Compaction;
use dedup::GatewaySessions;
use delayed_appends::DelayedAppends;
use digest_check::Checkpoints;
use election::Elections;
use empty_disks::EmptyDisks;
use hold::Holds;
use io::{Input, Output};
use membership::ChangeTracker;
use outbox::Outbox;
use peers::Peers;
use progress::ProgressTracker;
use proposals::Proposals;
use raft_log::LogView;
use reads::Reads;
use rejoin::Rejoining;
use repair::Repair;
use time::ClusterTime;
use transfer::TransferBackoff;
use writes::Writes;

use crate::types::{
    HoldReport, PROPOSAL_BYTES_MAX, ReportKind, SnapshotMeta, StateReport, TimeSample,
};
use crate::wire::RaftMessage;

/// The size limit for a Raft message that batches several entries.
const MESSAGE_BYTES_MAX: u64 = PROPOSAL_BYTES_MAX as u64;
const INFLIGHT_MESSAGES_MIN: usize = 8;
const INFLIGHT_MESSAGES_MAX: usize = 256;

/// A Raft node, with the proposals and reads of its local gateway.
pub struct Node {
    raft: Consensus,
    writes: Writes,
    compaction: Compaction,
    /// A snapshot from the leader that Raft has accepted but not yet returned in a ready.
    received: Option<(SnapshotMeta, u64)>,
    commits: Commits,
    delayed: DelayedAppends,
    outbox: Outbox,
    proposals: Proposals,
    reads: Reads,
    elections: Elections,
    time: ClusterTime,
    peers: Peers,
    progress: ProgressTracker,
    changes: ChangeTracker,
    transfer: TransferBackoff,
    empty_disks: EmptyDisks,
    checkpoints: Checkpoints,
    repair: Repair,
    holds: Holds,
}

impl Node {
    /// Creates a node from its recovered state.
    ///
    /// # Errors
    /// The settings are invalid, or Raft finds the log inconsistent.
    pub fn new(config: NodeConfig, start: InitialState) -> Result<Self, NodeError> {
        if config.election_ticks < 3 {
            return Err(NodeError::ElectionTimeoutTooShort);
        }
        let time = ClusterTime::new(&start);
        let InitialState { hard_state, membership, snapshot, replayed, entries, .. } = start;
        let replayed_bytes = replayed.as_ref().map_or(0, |replayed| replayed.bytes);
        let view = LogView::new(hard_state, membership, snapshot, replayed, entries);
        let raw = RawNode::new(&raft_config(&config, view.base_index()), view, &logging::logger());
        let raw = raw.map_err(NodeError::Start)?;
        let raft = Consensus::new(raw, config, start.incarnation, start.rejoin);
        let mut node = Self {
            writes: Writes::new(&raft, hard_state),
            compaction: Compaction::new(raft.store().bytes() + replayed_bytes),
            received: None,
            commits: Commits::default(),
            delayed: DelayedAppends::default(),
            outbox: Outbox::default(),
            proposals: Proposals::new(&raft),
            reads: Reads::new(&raft),
            elections: Elections::new(&raft),
            time,
            peers: Peers::default(),
            progress: ProgressTracker::default(),
            changes: ChangeTracker::default(),
            transfer: TransferBackoff::default(),
            empty_disks: EmptyDisks::default(),
            checkpoints: Checkpoints::default(),
            repair: Repair::new(start.winning_checkpoint),
            holds: Holds::new(start.hold, start.earlier_holds, start.cancelled_at),
            raft,
        };
        if node.raft.is_sole_voter() && !node.raft.is_rejoining() {
            node.raft.raw_mut().campaign().map_err(NodeError::Campaign)?;
        }
        Ok(node)
    }

    // ---- inputs ----

    /// Processes one input. `now` is the monotonic clock and `wall_us` is the wall clock. Once the
    /// node has emitted a fatal output, it ignores all inputs and emits nothing more, because its
    /// state can no longer be trusted.
    pub fn step(&mut self, now: Duration, wall_us: u64, input: Input) {
        if self.raft.is_stopped() {
            return;
        }
        self.time.log_clock_mut().step(now);
        self.elections.vote_hold().step(now);
        self.dispatch(now, wall_us, input);
        self.sync_role(now, wall_us);
    }

    #[allow(clippy::too_many_lines)] // One arm for each input.
    fn dispatch(&mut self, now: Duration, wall_us: u64, input: Input) {
        let Self { raft, writes, compaction, proposals, peers, repair, holds, .. } = self;
        match input {
            Input::Tick => self.tick(now, wall_us),
            Input::PeerClock { from, reading } => self.time.record_wall_clock(now, from, reading),
            Input::Peer { message, time_sample } => self.peer(now, message, time_sample),
            Input::PartialFrame { from } => self.on_partial_frame(now, from),
            Input::Forwarded { from, ops } => self.admit(from, ops),
            Input::Proposal { sequence, op } => {
                let own = (raft.id(), raft.incarnation(), sequence);
                debug_assert!(
                    matches!(decode_op(&op), Ok(Op::Proposal(it)) if (it.node, it.incarnation, it.sequence) == own),
                    "a proposal names its origin and its number"
                );
                self.outbox.push(sequence, op);
            }
            Input::Read { round } => self.reads.begin_round(round),
            Input::Passive(is_passive) => self.set_passive(now, is_passive),
            Input::AnnounceCommit => self.commits.announce(raft),
            Input::ReplicasAwaited => self.delayed.hurry(now),
            Input::TickRequested => proposals.request_tick(),
            Input::Applied { index, applied_sequence, registered } => {
                raft.on_applied(index);
                repair.on_applied(index);
                self.outbox.applied(applied_sequence, registered, raft.ticks());
            }
            Input::Checkpoint(local) => self.checkpoints.on_checkpoint(raft, repair, local),
            Input::PeerState { from, report } => self.on_state_report(from, report),
            Input::PeerHold(peer, report) => self.on_hold_report(peer, report),
            Input::HoldEnded => holds.end(),
            Input::PeerProgress(peer, report) => {
                self.elections.record_alive(peer, report.was_paused, raft.config());
                self.progress.record_report(raft.id(), peer, report);
            }
            Input::HasClosedClients(value) => self.progress.set_has_closed_clients(value),
            Input::SnapshotsReplaced(meta) => repair.on_snapshots_replaced(raft, meta),
            Input::Restored { index, stamp, level, gateways } => {
                self.time.log_clock_mut().observe_stamp(stamp.time.0);
                let sessions = GatewaySessions::restored(level, stamp, &gateways);
                proposals.on_restored(raft, index, sessions);
                self.checkpoints.on_restored(raft, repair, index);
            }
            Input::PeerLevel { peer, incarnation, level } => {
                self.elections.record_link(peer, true);
                peers.on_connected(peer, incarnation, level);
            }
            Input::Persisted { number } => self.persisted(now, number),
            Input::NoSpace(is_full) => self.set_disk_full(now, is_full),
            Input::FreeBytes(bytes) => compaction.set_free_bytes(bytes),
            Input::SessionTime(time) => raft.set_session_time(time),
            Input::TransferLeadership { to } => self.transfer_leadership(to),
            Input::SnapshotStarted { index } => {
                compaction.on_snapshot_started(raft, peers, holds, index);
            }
            Input::SnapshotAbandoned => compaction.on_snapshot_abandoned(),
            Input::SnapshotSaved { meta, compacted_to } => {
                compaction.on_snapshot_saved(raft, writes, peers, holds, meta, compacted_to);
            }
            Input::PurgeStarted { index } => compaction.begin_purge(index),
            Input::SnapshotFailed => compaction.on_snapshot_failed(raft),
            Input::EntriesRead { first, entries } if repair.is_replay_waiting_for(first) => {
                repair.on_replay_read(raft, first, entries);
            }
            Input::EntriesRead { first, entries } => raft.on_entries_read(first, entries),
            Input::SnapshotUnreadable if is_injected(Canary::UnreadableSnapshotKept) => {}
            Input::SnapshotRequested | Input::SnapshotUnreadable => compaction.request_snapshot(),
            Input::SnapshotReceived { message, meta, received } => {
                self.on_snapshot_received(now, message, meta, received);
            }
            Input::SnapshotSent { to, arrived } => {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                raft.raw_mut().report_snapshot(to, status);
                repair.on_snapshot_sent(to, raft.ticks());
            }
            Input::Change { ticket, change } => self.changes.request(raft, ticket, change),
            Input::EmptyDisk { peer, storage_id } => {
                self.empty_disks.on_answer(raft, proposals, peers, peer, storage_id);
            }
            Input::RejoinRequest { from, incarnation } => {
                let durable_version = writes.durable_membership(raft).member_list.version();
                peers.on_rejoin_request(raft, from, incarnation, durable_version);
            }
            Input::RejoinReply { from, message } => {
                raft.step_rejoin(|rejoining| rejoining.on_reply(from, &message));
            }
            Input::RejoinPersisted => raft.on_rejoin_persisted(),
            Input::Unreachable { peer } => {
                self.elections.record_link(peer, false);
                self.delayed.hurry(now);
                self.checkpoints.forget_peer(peer);
                peers.on_disconnected(peer);
                liveness::log_reachability(raft, proposals, peers, &self.progress);
                raft.raw_mut().report_unreachable(peer);
            }
        }
    }

    fn tick(&mut self, now: Duration, wall_us: u64) {
        let Self { raft, writes, proposals, peers, progress, time, repair, .. } = self;
        raft.tick();
        proposals.follow_wall_clocks(raft, time, now, wall_us);
        peers.tick(raft);
        progress.tick(raft, proposals, writes, now);
        let removes_leader = self.changes.tick(raft, proposals, peers, progress);
        liveness::log_reachability(raft, proposals, peers, progress);
        liveness::expire_sessions(raft, proposals, peers);
        if raft.is_rejoining() && raft.ticks() % rejoin::REQUEST_TICKS == 1 {
            raft.emit(Output::SendRejoinRequest);
        }
        self.checkpoints.tick(raft, repair, proposals, time.log_clock().idle_ms(now));
        if removes_leader || self.changes.has_deferred_entries() || repair.is_diverged() {
            self.transfer_to_successor();
        }
        let may_campaign = self.may_campaign();
        let Self { raft, peers, writes, elections, .. } = self;
        let requests = elections.tick(raft, peers, writes, now, may_campaign);
        requests.into_iter().for_each(|request| self.send(now, request));
        self.reads.send_heartbeat(&mut self.raft, now);
        self.transfer_if_disk_fails();
        self.holds.tick(&mut self.raft, &mut self.proposals, &mut self.repair);
    }

    /// Returns whether this node may campaign. The newest snapshot must be restored and applied
    /// first. Otherwise Raft would look for compacted entries, and the node would be unable to
    /// detect gaps in sequence numbers. A sole voter always campaigns at startup.
    fn may_campaign(&self) -> bool {
        let applied = self.raft.log().applied;
        let has_state =
            self.proposals.committed().is_some() && applied >= self.raft.store().base_index();
        has_state
            && !self.raft.is_rejoining()
            && !self.repair.is_unfit_to_lead(&self.raft)
            && !self.elections.is_unfit_to_lead(&self.raft)
            && !self.progress.is_disk_stalled()
    }

    fn peer(&mut self, now: Duration, message: RaftMessage, time_sample: Option<TimeSample>) {
        let hold = if is_injected(Canary::VoterUsesOwnHold) {
            Some(self.raft.config().vote_hold())
        } else {
            message.vote_hold_ms.map(Duration::from_millis)
        };
        self.commits.record_passive(message.from, message.is_passive);
        let Some(message) = message.into_raft().filter(raft_log::is_well_formed) else { return };
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        let is_from_leader = is_leader_message(&message) && message.term >= self.raft.term();
        if is_from_leader {
            // The leader is alive even if this node has to drop the message.
            self.elections.record_leader_contact(&self.raft, &mut self.peers, message.from);
        }
        if self.raft.rejoining().is_some_and(Rejoining::is_muted)
            || self.writes.is_queue_full() && !is_heartbeat
            || message.get_msg_type() == MessageType::MsgAppend && self.raft.is_backlogged()
            || !self.accepts_message(message.get_msg_type())
        {
            return;
        }
        if let Some(response) = self.reads.serve_follower_read(&self.raft, now, &message) {
            return self.send(now, response);
        }
        let last = self.raft.last_index();
        if is_heartbeat && message.term >= self.raft.term() && message.commit > last {
            if self.raft.is_rejoining() {
                // The loss is known, and the leader has been asked to reset this node's progress.
                return;
            }
            coverage::reached(Mark::ConfirmedEntryLost);
            // This node has acknowledged entries that are no longer in its log. Raft would panic on
            // this message.
            let lost = LostEntries { last, acknowledged: message.commit, leader: message.from };
            return self.raft.stop(Output::LogLost(lost));
        }
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                return self.elections.on_vote_request(&mut self.raft, &self.writes, now, message);
            }
            _ if is_from_leader => {
                self.elections.vote_hold().extend(now, hold);
                if let Some(sample) = time_sample {
                    self.time.log_clock_mut().record_leader_sample(now, sample);
                }
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if self.raft.is_leader() && message.term == self.raft.term() =>
            {
                self.peers.record_response(&self.raft, message.from);
                self.raft.end_arrived_snapshot(message.from, message.commit);
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                self.elections.record_vote_response(&self.raft, &message);
                if let Some(sample) = time_sample {
                    self.time.log_clock_mut().record_sample(now, sample);
                }
            }
            _ => {}
        }
        self.raft.step(message);
    }

    /// Returns whether a message of this type can be processed in the node's current state.
    fn accepts_message(&self, kind: MessageType) -> bool {
        match kind {
            // A snapshot message is valid only if its data, which is sent on a separate stream, has
            // arrived.
            MessageType::MsgSnapshot => self.received.is_some(),
            // A follower would forward the request to the leader. That is unnecessary, because the
            // sender retries.
            MessageType::MsgReadIndex => self.raft.is_leader(),
            MessageType::MsgTimeoutNow => self.may_campaign(),
            // Only the leader itself may start a transfer, because a transfer revokes its lease.
            MessageType::MsgTransferLeader => false,
            _ => true,
        }
    }

    /// Treats a part of a large frame like the heartbeats or responses that are queued behind it.
    fn on_partial_frame(&mut self, now: Duration, peer: u64) {
        if self.raft.is_leader() {
            let progress = self.raft.raw_mut().raft.mut_prs().get_mut(peer);
            progress.into_iter().for_each(|progress| progress.recent_active = true);
        } else if peer == self.raft.leader_id() {
            self.elections.record_leader_contact(&self.raft, &mut self.peers, peer);
            self.show_presence(now);
        }
    }

    /// Sends the leader a response that acknowledges no entry. A heartbeat response would cause an append.
    fn show_presence(&mut self, now: Duration) {
        let (msg_type, from) = (MessageType::MsgAppendResponse, self.raft.id());
        let (to, term) = (self.raft.leader_id(), self.writes.durable_vote().0);
        self.send(now, Message { msg_type, from, to, term, ..Message::default() });
    }

    fn set_passive(&mut self, now: Duration, is_passive: bool) {
        self.commits.is_passive = is_passive;
        if !is_passive && ![0, self.raft.id()].contains(&self.raft.leader_id()) {
            self.show_presence(now);
        }
    }

    /// Handles a snapshot from the leader, together with its Raft message.
    fn on_snapshot_received(
        &mut self,
        now: Duration,
        message: RaftMessage,
        meta: SnapshotMeta,
        received: u64,
    ) {
        if repair::is_repair(&message) {
            return self.repair.on_snapshot_received(&mut self.raft, meta, received);
        }
        let earlier = self.received.replace((meta, received));
        self.peer(now, message, None);
        // Raft accepts only a snapshot that is newer than its log. Its pending snapshot may be an
        // earlier one from the same iteration.
        let accepted = self.raft.raw().snap().map(|snapshot| snapshot.get_metadata().index);
        for (meta, received) in self.received.take().into_iter().chain(earlier) {
            if self.received.is_none() && Some(meta.index) == accepted {
                self.received = Some((meta, received));
            } else {
                self.raft.emit(Output::DiscardSnapshot { received });
            }
        }
    }

    fn on_state_report(&mut self, from: u64, report: StateReport) {
        let has_state = !matches!(report.kind, ReportKind::Diverged { .. });
        if has_state && !self.repair.is_diverged() && self.raft.membership().voters.contains(&from)
        {
            self.holds.observe_checkpoint(report.checkpoint);
        }
        if self.checkpoints.on_state_report(&mut self.raft, &mut self.repair, from, report)
            && !self.compaction.is_taking_snapshot()
        {
            self.compaction.request_snapshot();
        }
    }

    /// Records a peer's hold. If this node has got past it, it sends its newest checkpoint.
    fn on_hold_report(&mut self, peer: u64, report: HoldReport) {
        self.holds.record_report(&self.raft, peer, report);
        let newest = self.checkpoints.newest().filter(|_| !self.repair.is_diverged());
        if let Some(newest) = newest.filter(|it| it.index >= report.hold.from.index) {
            self.raft.send_report(peer, newest, ReportKind::Digest);
        }
    }

    /// On the leader, adds a gateway's ops to the next entry.
    fn admit(&mut self, from: u64, ops: Vec<Bytes>) {
        for op in ops {
            if self.proposals.admit(&self.raft, from, op) {
                self.peers.record_active(&self.raft, from);
            }
        }
    }

    // ---- end of an iteration ----

    /// Ends a batch of inputs: forwards proposals, builds entries, and converts Raft's readies to
    /// outputs.
    pub fn flush(&mut self, now: Duration, wall_us: u64) {
        if self.raft.is_stopped() {
            return;
        }
        self.raft.try_finish_rejoin(self.writes.durable_vote());
        let may_campaign = self.may_campaign();
        let Self { raft, peers, writes, elections, .. } = self;
        elections.replace_failed_leader(raft, peers, writes, now, may_campaign);
        self.sync_role(now, wall_us);
        if self.raft.leader_id() != 0 {
            self.forward_proposals();
            self.reads.serve_reads(&mut self.raft, now);
        }
        self.proposals.propose(&mut self.raft, &mut self.time, now);
        self.drain_readies(now, wall_us);
        self.delayed.follow_commits(&self.raft, now);
        if self.delayed.is_due(&self.raft, &self.commits, now) && !self.raft.is_stopped() {
            self.send_delayed(now);
        }
        // Only now is it known which appends have carried the commit index.
        self.commits.send(&mut self.raft);
        self.drain_readies(now, wall_us);
        let Self { raft, compaction, repair, .. } = self;
        raft.request_disk_reads();
        if !raft.is_stopped() {
            repair.advance(raft, &self.proposals, compaction.is_taking_snapshot());
            compaction.flush(raft, &self.writes, repair, &self.holds);
            raft.assert_indexes();
        }
    }

    fn drain_readies(&mut self, now: Duration, wall_us: u64) {
        while !self.raft.is_stopped() && self.raft.raw().has_ready() {
            self.ready(now);
            self.sync_role(now, wall_us);
        }
    }

    /// Returns the time by which [`Self::flush`] must run again, if the next tick may be too late.
    pub fn flush_due_at(&self) -> Option<Duration> {
        self.delayed.due_at(&self.raft)
    }

    /// Returns the next output, if any.
    pub fn poll(&mut self) -> Option<Output> {
        self.raft.poll()
    }

    /// Passes the local gateway's registration and proposals to the leader.
    fn forward_proposals(&mut self) {
        let (leader, term, now) = (self.raft.leader_id(), self.raft.term(), self.raft.ticks());
        let is_repeat = self.outbox.is_stalled(leader, term, now);
        let (register, mut ops) = self.outbox.take_due(leader, term, now);
        if register && self.holds.allows_registration() {
            let (id, incarnation) = (self.raft.id(), self.raft.incarnation());
            let address = &self.raft.config().announced_address;
            ops.insert(0, entry::encode_register(id, incarnation, address).into());
        }
        if leader == self.raft.id() {
            self.admit(leader, ops);
        } else if !ops.is_empty() {
            self.raft.emit(Output::Forward { to: leader, ops, is_repeat });
        }
    }

    /// Initializes or clears the leader-only state after a role change.
    fn sync_role(&mut self, now: Duration, wall_us: u64) {
        let Self { raft, proposals, peers, time, .. } = self;
        self.elections.sync_timers(raft);
        self.reads.sync_role(raft, now);
        peers.sync_role(raft);
        if !raft.is_leader() {
            proposals.step_down();
            time.log_clock_mut().step_down();
            self.empty_disks = EmptyDisks::default();
            let deferred = self.changes.step_down();
            self.deliver(deferred);
        } else if proposals.begin_term(raft, time, now, wall_us) {
            if is_injected(Canary::TickBeforeDepartures) {
                proposals.request_tick();
                proposals.propose(raft, time, now);
            }
            liveness::log_reachability(raft, proposals, peers, &self.progress);
        }
    }
}

/// Returns whether a message is one by which a leader asserts its leadership.
fn is_leader_message(message: &Message) -> bool {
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
        max_committed_size_per_ready: config.apply_bytes_max(),
        skip_bcast_commit: true, // see `commits`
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
