//! The async loop that owns the `Node` and does its I/O. Each iteration takes the pending inputs
//! from the log writer, the event loop and the peers, steps the node, publishes the `Status`, and
//! then executes the node's outputs. The driver never waits for the event loop.
//!
//! The driver publishes the status (first the commit index, then the lease) before it sends any
//! message that relies on it.
//!
//! * `open` recovers a data directory and generates a new incarnation, which is synced before it is
//!   used. The incarnation's upper half counts restarts and its lower half is random, so an old
//!   copy of a directory never reuses an incarnation.
//! * `bootstrap` runs until the node belongs to a cluster. After that, `members` keeps the links
//!   and the stored node metadata up to date.
//! * `inputs` orders the driver's inputs, `outbound` orders the messages to the event loop, and
//!   `wal_queue` orders the requests to the log writer.
//! * `reservations` gets the disk space for a large request.
//! * `divergence`, `match_index` and `commit_latency` report the state's health, the members'
//!   progress and the commit latency. `history` drives the retained history. `inbound` reports
//!   voters that cannot reach this node after its start.

mod bootstrap;
mod commit_latency;
mod divergence;
mod history;
mod inbound;
mod inputs;
mod listen;
mod match_index;
mod members;
mod open;
mod outbound;
mod reservations;
mod status;
mod wal_queue;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::ControlFlow::Continue;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

pub use open::{LogWriterTask, OpenError, RecoveredNode, open};

use commit_latency::CommitLatencyTracker;
use history::HistoryState;
use inbound::VoterWait;
use inputs::{DriverInput, InputSources};
use match_index::MatchQueries;
use members::MembershipState;
use outbound::EventQueue;
use reservations::Reservations;
use wal_queue::WalQueue;

use crate::api::{DriverEvent, DriverRequest, FatalError, Status};
use crate::histogram::LatencyHistogram;
use crate::membership::bootstrap::BootstrapRecord;
use crate::membership::{Member, MemberList};
use crate::node::io::{Input, Output};
use crate::node::{InitialState, Node, NodeConfig, NodeError};
use crate::ports::{BoxFuture, Clock, Listener, Net};
use crate::secret::{ClusterSecret, SecureRng};
use crate::storage::{
    CHUNKS_MAX, EntryBatches, LogConfig, LogEvent, LogRequest, NodeMeta, RejoinState,
    SnapshotStream, StateChunk,
};
use crate::transport::{Admission, Links, NodeIdentity, PeerEvent};
use crate::types::{PROPOSAL_BYTES_MAX, Role};
use crate::wire::{PeerFrame, RaftMessage, SnapshotMetadata, SpaceRequest, StateDigest};

/// A bootstrapping peer's report expires after one to two of these intervals. Handshakes are
/// retried at a shorter interval, even if a peer is unresponsive.
const PEER_REPORT_TTL: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a leadership transfer in progress, in election timeouts. This
/// allows for slow disks, and ends well before `docker stop` kills the process.
const SHUTDOWN_TRANSFER_TIMEOUTS: usize = 8;
const PEER_EVENTS_MAX: usize = 1024;
/// Maximum inputs per iteration, so that outputs are not delayed indefinitely.
const ITERATION_INPUTS_MAX: usize = 1024;
/// Maximum bytes of forwarded ops per frame, so that heartbeats do not queue behind a large
/// backlog.
const FORWARD_BYTES_MAX: usize = PROPOSAL_BYTES_MAX;

/// Replication settings.
#[derive(Debug, Clone)]
pub struct ReplicationConfig {
    /// The settings of the Raft node.
    pub node: NodeConfig,
    /// The initial members, including this node. Empty for a standalone node, which does not listen
    /// for peers. After bootstrap, the log determines the membership, and this list only overrides
    /// addresses.
    pub members: Vec<Member>,
    /// The address to listen on for peers. With `None`, it is this node's host in `members`.
    pub peer_bind: Option<IpAddr>,
    /// The port to listen on for peers. With `None`, it is this node's port in `members`.
    pub peer_port: Option<u16>,
    /// Whether a node with an empty directory waits to be added to a cluster instead of
    /// bootstrapping one.
    pub joins: bool,
    /// How long a node with an empty directory listens for an existing cluster before it forms one.
    pub listen_time: Duration,
    /// The configured cluster secret. If it is empty, the node uses the stored one, which is
    /// generated when the cluster forms.
    pub secret: ClusterSecret,
    /// Settings of the write-ahead log.
    pub log: LogConfig,
    /// Whether a member of a cluster may start from a copy of its data directory.
    pub adopt_copy: bool,
    /// How many bytes of data this node can hold; 0 for no limit. A leader compares it with the
    /// data before it adds this node.
    pub capacity_bytes: u64,
    /// The name of this node's shard, or nothing. A new member must have the same.
    pub shard: String,
}

/// The Raft driver. It needs a current-thread runtime.
pub struct Driver {
    config: ReplicationConfig,
    meta: NodeMeta,
    random: SecureRng,
    /// The member list recovered from disk.
    member_list: MemberList,
    /// `start_node` adds the fields that come from `meta`, which bootstrap may change.
    start: InitialState,
    /// The index of the last state digest in the log, or 0.
    recorded_index: u64,
    /// The chunks of the latest snapshot. `replay` holds the subsequent entries, which are applied
    /// without Raft.
    restore: Option<mpsc::Receiver<Bytes>>,
    replay: Option<EntryBatches>,
    /// The gateways found in the log, as (node, incarnation).
    incarnations: Vec<(u64, u64)>,
    log: mpsc::Sender<LogRequest>,
    log_done: mpsc::Receiver<LogEvent>,
    /// The log writer's histogram of sync latencies.
    syncs: Arc<LatencyHistogram>,
}

/// The driver's state after bootstrap.
struct RunningDriver {
    node: Node,
    meta: NodeMeta,
    /// Member addresses from the configuration.
    members: Vec<Member>,
    /// The latest member list that is final in the local log. If there is none yet, this is the
    /// list received when this node joined.
    member_list: MemberList,
    member_state: MembershipState,
    /// See [`ReplicationConfig::shard`].
    shard: String,
    links: Links,
    clock: Arc<dyn Clock>,
    log: WalQueue,
    outbound: EventQueue,
    status: Arc<Status>,
    commit_latency: CommitLatencyTracker,
    match_queries: MatchQueries,
    reservations: Reservations,
    history: HistoryState,
    /// `None` once this node has stopped waiting for the voters to connect to it.
    voter_wait: Option<VoterWait>,
    /// Raft snapshot messages that are waiting for the snapshot file to be opened, keyed by
    /// recipient.
    snapshot_messages: BTreeMap<u64, RaftMessage>,
    /// Receives the event loop's snapshot chunks. Held here until it is passed to the log writer.
    chunks: Option<mpsc::Receiver<StateChunk>>,
    /// The ticks since the shutdown was requested.
    shutdown_ticks: Option<usize>,
    /// The election timeout. A shutdown tries to start a leadership transfer for this long.
    election_ticks: usize,
    /// Whether `Status` has a reason for which this node waits.
    has_wait_reason: bool,
    stopped: bool,
}

impl Driver {
    /// Runs the node until it is shut down or a fatal error occurs.
    pub fn run(
        self,
        net: Box<dyn Net>,
        clock: Arc<dyn Clock>,
        mut requests: mpsc::Receiver<DriverRequest>,
        event_sender: mpsc::Sender<DriverEvent>,
        status: Arc<Status>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let fatal = event_sender.clone();
            if let Err(error) =
                self.run_until_stopped(net, clock, &mut requests, event_sender, status).await
            {
                // This fails only if the event loop has already stopped.
                let _ = fatal.send(DriverEvent::Fatal(error)).await;
            }
        })
    }

    async fn run_until_stopped(
        mut self,
        net: Box<dyn Net>,
        clock: Arc<dyn Clock>,
        requests: &mut mpsc::Receiver<DriverRequest>,
        event_sender: mpsc::Sender<DriverEvent>,
        status: Arc<Status>,
    ) -> Result<(), FatalError> {
        let (events, mut peer_events) = mpsc::channel(PEER_EVENTS_MAX);
        let Continue(listener) = self.listen(&*net, requests, &status).await? else {
            return self.stop_early(&event_sender).await;
        };
        let mut links = self.start_links(net, listener, clock.clone(), events.clone());
        // Do this before handling any peer, so that an old copy of a member is rejected even during
        // log replay.
        links.record_incarnations(self.incarnations.iter().copied());
        let (is_new, opened_incarnation) = (self.meta.formation.is_empty(), self.meta.incarnation);
        let member_state = MembershipState::new(&self.config, is_new);
        if is_new
            && !self.bootstrap_cluster(&mut links, &mut peer_events, requests, &status).await?
        {
            return self.stop_early(&event_sender).await;
        }
        if self.meta.incarnation != opened_incarnation {
            // This fails only if the event loop has already stopped.
            let _ = event_sender.send(DriverEvent::IncarnationRaised(self.meta.incarnation)).await;
        }
        let _ = status.set_wait_reason(""); // not worth a log line
        status.set_sync_latency(Arc::clone(&self.syncs));
        let restored_index = self.start.snapshot.as_ref().map_or(0, |meta| meta.index);
        let node = self.start_node()?;
        let mut running = RunningDriver {
            node,
            meta: self.meta,
            members: self.config.members,
            member_list: self.member_list,
            member_state,
            shard: self.config.shard,
            links,
            voter_wait: Some(VoterWait::new(clock.monotonic(), self.config.node.tick)),
            clock,
            log: WalQueue::new(self.log),
            outbound: EventQueue::new(event_sender),
            status,
            commit_latency: CommitLatencyTracker::new(),
            match_queries: MatchQueries::new(),
            reservations: Reservations::default(),
            history: HistoryState::new(self.config.log.history, self.recorded_index),
            snapshot_messages: BTreeMap::new(),
            chunks: None,
            shutdown_ticks: None,
            election_ticks: self.config.node.election_ticks,
            has_wait_reason: false,
            stopped: false,
        };
        let state = self.restore.map(|chunks| (restored_index, chunks));
        running.outbound.begin(state, self.replay);
        let sources =
            InputSources::new(self.log_done, requests, peer_events, events, self.config.node.tick);
        Box::pin(running.run(sources)).await
    }

    fn start_node(&mut self) -> Result<Node, NodeError> {
        let start = InitialState {
            incarnation: self.meta.incarnation,
            rejoin: open::rejoin_info(&self.meta),
            winning_checkpoint: self.meta.diverged_from,
            ..std::mem::take(&mut self.start)
        };
        Node::new(self.config.node.clone(), start)
    }

    fn identity(&self) -> NodeIdentity {
        NodeIdentity {
            node_id: self.meta.node_id,
            incarnation: self.meta.incarnation,
            storage_id: self.meta.storage_id,
            record: BootstrapRecord::decode(&self.meta.formation),
            member_list: self.member_list.clone(),
            peer_list: MemberList::default(),
            voters: Vec::new(), // filled in later from the log
            level: self.config.node.level,
            level_reached: 0,
            capacity_bytes: self.config.capacity_bytes,
            shard: self.config.shard.clone(),
        }
    }

    fn start_links(
        &self,
        net: Box<dyn Net>,
        listener: Option<Box<dyn Listener>>,
        clock: Arc<dyn Clock>,
        events: mpsc::Sender<PeerEvent>,
    ) -> Links {
        let ReplicationConfig { members, joins, secret, .. } = &self.config;
        let random = self.random.fork();
        let admission = Admission::new(members.clone(), *joins, secret, &self.meta.secret, random);
        let mut links = Links::start(net, clock, self.identity(), admission, listener, events);
        links.dial(if self.meta.formation.is_empty() {
            // A joining node does not dial any peers. It waits for the leader to connect.
            let others = self.config.members.iter().filter(|member| member.id != self.meta.node_id);
            others.filter(|_| !self.config.joins).cloned().collect()
        } else {
            members::peers(&self.member_list, &self.config.members, self.meta.node_id)
        });
        links
    }

    /// Saves the node metadata and waits until it is durable.
    async fn save_meta(&mut self) -> Result<(), FatalError> {
        // If the writer has stopped, the error arrives in its last message.
        let _ =
            self.log.send(LogRequest::SaveMeta { meta: self.meta.clone(), must_sync: true }).await;
        loop {
            match self.log_done.recv().await {
                Some(LogEvent::MetaSaved) => return Ok(()),
                Some(LogEvent::Fatal(error)) => return Err(FatalError::Log(error)),
                Some(_) => {}
                None => return Err(FatalError::WriterStopped),
            }
        }
    }
}

impl RunningDriver {
    async fn run(mut self, mut sources: InputSources<'_>) -> Result<(), FatalError> {
        self.publish_members();
        self.finish_iteration()?; // a sole voter becomes the leader immediately
        while !self.stopped {
            sources.set_flush_time(self.node.flush_due_at(), &*self.clock);
            let first = sources.next().await;
            self.handle_input(first)?;
            for event in std::iter::from_fn(|| sources.try_next()).take(ITERATION_INPUTS_MAX - 1) {
                self.handle_input(event)?;
            }
            if sources.tick_is_due() {
                self.handle_input(DriverInput::Tick)?;
            }
            self.finish_iteration()?;
            self.continue_shutdown()?;
        }
        self.outbound.finish().await;
        Ok(())
    }

    fn step(&mut self, input: Input) {
        self.node.step(self.clock.monotonic(), self.clock.wall_us(), input);
    }

    fn handle_input(&mut self, event: DriverInput) -> Result<(), FatalError> {
        match event {
            DriverInput::Tick => {
                self.log.send_hint()?;
                // A member may be down, and `WAIT` asks again.
                self.match_queries.retain(|_, query| query.survives_tick());
                self.step(Input::Tick);
                self.publish_progress();
                self.send_space_request()?;
                self.tick_pending_member();
                self.retry_meta_save()?;
                self.tick_history()?;
                self.shutdown_ticks = self.shutdown_ticks.map(|ticks| ticks + 1);
                if self.shutdown_ticks.is_some_and(|ticks| ticks < self.election_ticks) {
                    // retry, in case no follower was active enough at the last attempt
                    self.step(Input::TransferLeadership { to: None });
                }
            }
            DriverInput::FlushDue => {}
            DriverInput::Peer(event) => return self.handle_peer_event(event),
            DriverInput::Request(Some(message)) => return self.handle_request(message),
            DriverInput::Request(None) => self.stopped = true,
            DriverInput::Log(done) => {
                return self.handle_log_event(done.unwrap_or(LogEvent::Closed));
            }
        }
        Ok(())
    }

    fn handle_peer_event(&mut self, event: PeerEvent) -> Result<(), FatalError> {
        match event {
            PeerEvent::State { peer, peer_state } => {
                return self.handle_peer_state(peer, peer_state);
            }
            // The log is closed, so handling the frame could not persist anything.
            PeerEvent::Frame { .. } if self.log.is_closed() => {}
            PeerEvent::Frame { from, frame } => return self.handle_frame(from, frame),
            PeerEvent::Input(input) => self.step(input),
            PeerEvent::Handshake { peer, incarnation, level, capacity_bytes, shard } => {
                self.check_new_member(peer, capacity_bytes, &shard);
                self.step(Input::PeerLevel { peer, incarnation, level });
            }
            PeerEvent::Claimed { peer, claim, was_dialled } => {
                return self.handle_claim(peer, &claim, was_dialled);
            }
            PeerEvent::SecretReceived(_) | PeerEvent::ExcludedWhileForming { .. } => {}
            PeerEvent::Up { peer } => {
                self.status.set_connected(peer, true);
                return self.store_configured_secret();
            }
            PeerEvent::Down { peer } => {
                self.status.set_connected(peer, false);
                self.step(Input::Unreachable { peer });
            }
            PeerEvent::SnapshotIncoming(arrival) => {
                self.log.submit(LogRequest::Receive(arrival))?;
            }
        }
        Ok(())
    }

    fn handle_frame(&mut self, from: u64, frame: PeerFrame) -> Result<(), FatalError> {
        let time_sample = frame.time_sample();
        if let Some(reading) = frame.clock_reading() {
            // must precede the vote in this frame, which may elect this node
            self.step(Input::PeerClock { from, reading });
        }
        if !frame.ops.is_empty() {
            self.step(Input::Forwarded { from, ops: frame.ops });
        }
        if let Some(report) = frame.checkpoint.and_then(StateDigest::report) {
            self.step(Input::PeerState { from, report });
        }
        if let Some(report) = frame.progress {
            self.step(Input::PeerProgress(from, report));
        }
        if let Some(summary) = frame.summary {
            self.status.record_backup(summary.last_backup_ms, self.clock.wall_ms());
            self.status.set_peer_summary(from, summary.text);
        }
        if let Some(hold) = frame.hold {
            self.step(Input::PeerHold(from, hold.into()));
        }
        if frame.rejoin_incarnation > 0 && self.may_handle_rejoin_request(from) {
            self.step(Input::RejoinRequest { from, incarnation: frame.rejoin_incarnation });
        }
        if frame.match_index_query > 0 {
            self.begin_match_query(from, frame.match_index_query);
        }
        if frame.announce_commit {
            self.step(Input::AnnounceCommit);
        }
        if let Some(reply) = frame.match_indexes {
            self.handle_match_indexes(reply);
        }
        if let Some(request) = frame.space_request {
            self.allocate_space(from, request)?;
        }
        if let Some(reply) = frame.space_reply {
            self.on_space_reply(from, reply);
        }
        if let Some(rejoin_reply) = frame.rejoin_reply {
            self.step(Input::RejoinReply { from, message: rejoin_reply });
        }
        if let Some(message) = frame.raft {
            self.step(Input::Peer { message, time_sample });
        }
        Ok(())
    }

    /// A follower asks the leader, whose own event loop may be busy with a long read.
    fn announce_commit(&mut self) {
        self.step(Input::AnnounceCommit);
        let leader = self.node.raft().leader_id();
        if ![0, self.node.raft().id()].contains(&leader) {
            self.links.send(leader, &PeerFrame { announce_commit: true, ..PeerFrame::default() });
        }
    }

    fn handle_request(&mut self, message: DriverRequest) -> Result<(), FatalError> {
        match message {
            DriverRequest::Proposal { sequence, op } => {
                self.commit_latency.submitted(sequence);
                self.step(Input::Proposal { sequence, op });
            }
            DriverRequest::Read { round } => self.step(Input::Read { round }),
            DriverRequest::SetPassive(is_passive) => self.step(Input::Passive(is_passive)),
            DriverRequest::AnnounceCommit => self.announce_commit(),
            DriverRequest::Tick => self.step(Input::TickRequested),
            DriverRequest::MatchIndexes { query_id } => self.request_match_indexes(query_id),
            DriverRequest::Sync { index } => self.log.submit(LogRequest::Sync { index })?,
            DriverRequest::Applied { index, applied_sequence, registered } => {
                self.outbound.set_applied(index);
                self.step(Input::Applied { index, applied_sequence, registered });
            }
            DriverRequest::Checkpoint(checkpoint) => self.step(Input::Checkpoint(checkpoint)),
            DriverRequest::HoldEnded => self.step(Input::HoldEnded),
            DriverRequest::SetHasClosedClients(it) => self.step(Input::HasClosedClients(it)),
            DriverRequest::Flushed(flush, databases) => self.record_flush(flush, databases)?,
            DriverRequest::SetHistoryLimits(limits) => {
                self.history.limits = limits;
                self.trim_history()?;
            }
            DriverRequest::ReserveSpace { ticket, bytes } => {
                self.request_space(SpaceRequest { ticket, bytes })?;
            }
            DriverRequest::PurgeHistory { ticket } => {
                self.log.submit(LogRequest::PurgeHistory { ticket })?;
            }
            DriverRequest::Restored { index, stamp, level, gateways } => {
                // Record these now, even if replay continues, so that an old copy of a member is
                // rejected.
                self.links.record_incarnations(
                    gateways.iter().map(|(node, incarnation, _)| (*node, *incarnation)),
                );
                self.step(Input::Restored { index, stamp, level, gateways });
                self.links.record_incarnations(self.node.incarnations());
            }
            // A failure is expected if the log was closed during the restore.
            DriverRequest::RestoreFailed { error: reason } if !self.log.is_closed() => {
                return Err(FatalError::Restore(reason));
            }
            DriverRequest::RestoreFailed { .. } => {}
            DriverRequest::SnapshotStarted { index, state_bytes } => {
                self.history.state_bytes = state_bytes;
                self.trim_history()?;
                self.step(Input::SnapshotStarted { index });
            }
            DriverRequest::ConfirmCopy => self.confirm_copy()?,
            DriverRequest::Save => self.step(Input::SnapshotRequested),
            DriverRequest::ReadSnapshot => {
                self.log.submit(LogRequest::LoadSnapshot { to: self.meta.node_id })?;
            }
            DriverRequest::SetSessionTimeout(time) => self.step(Input::SessionTime(time)),
            DriverRequest::TransferLeadership { to } => {
                self.step(Input::TransferLeadership { to });
            }
            DriverRequest::Change { ticket, change } => self.handle_change(ticket, change),
            DriverRequest::Shutdown => {
                // Without a transfer, the other nodes would first have to detect a failure.
                self.step(Input::TransferLeadership { to: None });
                self.shutdown_ticks = Some(0);
            }
        }
        Ok(())
    }

    /// During shutdown, closes the log once leadership has been transferred or the transfer has
    /// timed out.
    fn continue_shutdown(&mut self) -> Result<(), FatalError> {
        let Some(ticks) = self.shutdown_ticks else { return Ok(()) };
        let raft = self.node.raft();
        let timeouts =
            if raft.is_transferring_leadership() { SHUTDOWN_TRANSFER_TIMEOUTS } else { 1 };
        let has_given_up = ticks >= timeouts * self.election_ticks;
        let is_done = raft.is_sole_leader() || has_given_up || raft.role() != Role::Leader;
        if is_done && !self.log.is_closed() {
            self.log.submit(LogRequest::Close)?;
        }
        Ok(())
    }

    fn handle_log_event(&mut self, done: LogEvent) -> Result<(), FatalError> {
        match done {
            LogEvent::Appended { number } => self.step(Input::Persisted { number }),
            LogEvent::Installed { number, meta, chunks } => {
                self.emit(DriverEvent::Restore { index: meta.index, chunks });
                self.step(Input::Persisted { number });
            }
            LogEvent::SnapshotsReplaced(snapshot) => self.snapshots_replaced(snapshot),
            LogEvent::SpaceReserved { ticket, fits } => self.on_space_allocated(ticket, fits),
            LogEvent::Sealing(is_sealing) => {
                if self.status.set_sealing(is_sealing) {
                    self.emit(DriverEvent::StatusChanged);
                }
            }
            LogEvent::NoSpace => self.set_disk_full(true),
            LogEvent::SpaceAvailable => self.set_disk_full(false),
            LogEvent::SnapshotSaved { meta, compacted_to, free_bytes } => {
                self.step(Input::FreeBytes(free_bytes));
                self.status.set_last_save_ms(self.clock.wall_ms());
                self.step(Input::SnapshotSaved { meta, compacted_to });
            }
            LogEvent::SnapshotFailed { error: reason } => {
                tracing::error!("failed to save a snapshot, keeping the log: {reason}");
                self.step(Input::SnapshotFailed);
            }
            LogEvent::SnapshotAbandoned => self.step(Input::SnapshotAbandoned),
            LogEvent::SnapshotLoading { to, snapshot } if to == self.meta.node_id => {
                self.emit(DriverEvent::SnapshotRead(snapshot));
            }
            LogEvent::SnapshotLoading { to, snapshot } => self.send_snapshot(to, snapshot),
            LogEvent::SnapshotUnreadable => self.step(Input::SnapshotUnreadable),
            LogEvent::EntriesRead { first, entries } => {
                self.step(Input::EntriesRead { first, entries });
            }
            LogEvent::Scrubbed { needs_snapshot } => {
                self.status.add_disk_scrub_round();
                if needs_snapshot {
                    self.step(Input::SnapshotRequested);
                }
            }
            LogEvent::Synced { index } => {
                self.status.set_synced_index(index);
                self.emit(DriverEvent::StatusChanged);
            }
            LogEvent::History(summary) => {
                self.status.set_history_bytes(summary.bytes);
                self.status.set_disk_space_low(summary.is_space_low);
                self.status.set_disk_used_bytes(summary.used_bytes);
                self.status.set_disk_free_bytes(summary.free_bytes);
                self.status.set_history_oldest_ms(summary.oldest_ms);
                self.status.set_history_flushes(summary.flushes);
            }
            LogEvent::PurgeStarted { index } => self.begin_purge(index),
            LogEvent::Purged { ticket } => self.status.set_purged_ticket(ticket),
            LogEvent::MetaSaved => return self.meta_saved(),
            LogEvent::MetaNoSpace => self.meta_save_deferred(),
            LogEvent::Fatal(error) => return Err(FatalError::Log(error)),
            LogEvent::Closed if self.log.is_closed() => {
                self.emit(DriverEvent::Stopped);
                self.stopped = true;
            }
            LogEvent::Closed => return Err(FatalError::WriterStopped),
        }
        Ok(())
    }

    fn set_disk_full(&mut self, is_full: bool) {
        if is_full {
            tracing::error!("the disk is full: this node accepts no writes until space is freed");
        } else {
            tracing::info!("the disk has free space again: accepting writes");
        }
        self.status.set_disk_full(is_full);
        self.step(Input::NoSpace(is_full));
        self.publish_progress();
        self.emit(DriverEvent::StatusChanged);
    }

    fn send_snapshot(&mut self, to: u64, snapshot: Option<SnapshotStream>) {
        let Some(mut message) = self.snapshot_messages.remove(&to) else { return };
        let Some(stream) = snapshot else {
            self.step(Input::SnapshotUnreadable);
            return self.step(Input::SnapshotSent { to, arrived: false });
        };
        // The latest snapshot on disk may be newer than the one in Raft's message.
        if let Some(snapshot) = &mut message.snapshot {
            snapshot.metadata = Some(SnapshotMetadata::from_meta(&stream.meta));
        }
        let to = message.to;
        if self.node.winning_checkpoint().is_some() || !self.links.send_snapshot(message, stream) {
            self.step(Input::SnapshotSent { to, arrived: false });
        }
    }

    /// Lets the node build entries and process its ready state, publishes the status, and executes
    /// the node's outputs.
    fn finish_iteration(&mut self) -> Result<(), FatalError> {
        self.node.flush(self.clock.monotonic(), self.clock.wall_us());
        self.publish_wait_reason();
        self.publish_awaited_voter();
        self.update_divergence()?;
        self.commit_latency.committed(self.node.committed_sequence(), self.status.commit_latency());
        if self.publish() {
            self.emit(DriverEvent::StatusChanged);
        }
        self.answer_match_queries();
        self.sync_members()?;
        while let Some(output) = self.node.poll() {
            self.execute_output(output)?;
        }
        self.outbound.flush()
    }

    fn execute_output(&mut self, output: Output) -> Result<(), FatalError> {
        match output {
            Output::Persist { number, entries, hard_state, must_sync } => {
                self.log.submit(LogRequest::Append { number, entries, hard_state, must_sync })?;
            }
            Output::CommitHint { number, hard_state } => self.log.defer_hint(number, hard_state),
            Output::DiscardSnapshot { received } => {
                self.log.submit(LogRequest::Discard { received })?;
            }
            Output::Install { number, meta, received, hard_state } => {
                self.outbound.end_replay();
                self.trim_history()?; // sets the save time
                self.log.submit(LogRequest::Install { number, meta, received, hard_state })?;
            }
            Output::Send { message, time_sample } => {
                self.links
                    .send(message.to, &PeerFrame::from_raft(message, time_sample, &*self.clock));
            }
            // On a slow link, resending proposals that are still queued would delay new proposals.
            Output::Forward { to, is_repeat: true, .. } if self.links.has_queued_ops(to) => {}
            Output::Forward { to, ops, .. } => self.forward(to, ops),
            Output::SendSnapshot { message } => {
                let to = message.to;
                self.snapshot_messages.insert(to, message);
                self.log.submit(LogRequest::LoadSnapshot { to })?;
            }
            Output::ReadEntries { range } => self.log.submit(LogRequest::ReadEntries { range })?,
            Output::Apply { entries } => {
                // these entries may register newer incarnations
                self.links.record_incarnations(self.node.incarnations());
                self.emit(DriverEvent::Apply { entries });
            }
            Output::ReadIndex { round, index } => {
                self.emit(DriverEvent::ReadIndex { round, index });
            }
            Output::TakeSnapshot => {
                let (chunks, received) = mpsc::channel(CHUNKS_MAX);
                self.chunks = Some(received);
                self.emit(DriverEvent::TakeSnapshot { chunks });
            }
            Output::AbandonSnapshot => self.chunks = None,
            Output::SaveSnapshot { meta, compact_to } => {
                if let Some(chunks) = self.chunks.take() {
                    self.log.submit(LogRequest::SaveSnapshot { meta, chunks, compact_to })?;
                }
            }
            Output::ChangeRejected { ticket, error: reason } => self.reject_change(ticket, &reason),
            Output::SendStateReport { to, report } => self.send_report(to, report),
            Output::SendProgressReport(report) => self.send_progress_report(report),
            Output::SendHoldReport(report) => self.send_hold_report(report),
            Output::ReplaceSnapshots { meta, received } => {
                self.trim_history()?;
                self.log.submit(LogRequest::ReplaceSnapshots { meta, received })?;
            }
            Output::Replayed => self.emit(DriverEvent::Replayed),
            Output::SendRejoinRequest => {
                let frame =
                    PeerFrame { rejoin_incarnation: self.meta.incarnation, ..PeerFrame::default() };
                self.links.send_all(&frame);
            }
            Output::SendRejoinReply { to, message } => {
                self.links
                    .send(to, &PeerFrame { rejoin_reply: Some(message), ..PeerFrame::default() });
            }
            Output::Rejoined => self.finish_rejoin()?,
            Output::LogLost(lost) => return self.handle_lost_log(lost),
            Output::RepeatedDivergence(error) => {
                return self.stop_after_saving_meta(FatalError::Diverged(error));
            }
            Output::Fatal(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Records on disk that this node has recovered from the loss of its log.
    fn finish_rejoin(&mut self) -> Result<(), FatalError> {
        tracing::info!(
            "rejoin complete: all data was recovered from the other nodes, and this node votes \
             again"
        );
        self.meta.rejoin = RejoinState::NotNeeded;
        self.save_meta(true)
    }

    /// Forwards ops in order, in frames of at most `FORWARD_BYTES_MAX` bytes.
    fn forward(&self, to: u64, ops: Vec<Bytes>) {
        let mut ops = ops.into_iter().peekable();
        while ops.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            let fits =
                |op: &Bytes, bytes: usize| bytes == 0 || bytes + op.len() <= FORWARD_BYTES_MAX;
            while let Some(op) = ops.next_if(|op| fits(op, bytes)) {
                bytes += op.len();
                batch.push(op);
            }
            self.links.send(to, &PeerFrame { ops: batch, ..PeerFrame::default() });
        }
    }

    fn emit(&mut self, message: DriverEvent) {
        self.outbound.push(message);
    }
}
