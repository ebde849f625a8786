//! This node's copy of the state machine, and the requests that wait for it.
//!
//! A write is encoded into the open batch (`writes.rs`), gets a sequence number when that batch leaves
//! (`proposals.rs`), and goes to the Raft driver (`raft.rs`). Each node replies to its own clients
//! when it applies the entry (`apply.rs`). A read waits until the state has reached a read index
//! (`reads/`). A blocking command waits in the replicated state, and `blocked.rs` tracks the client
//! that gets its reply. `unavailable.rs` ends the requests that cannot be answered.
//!
//! `Replica` never runs a client's command itself. Its methods return the follow-up work to the
//! event loop, or mark clients as ready.
//!
//! The background jobs `Evictor`, `RdbSaves`, `Scrubber`, `Startup` and `DeferredCommands` have
//! their own state. The event loop owns and drives them. They call into `Replica`, but `Replica`
//! does not depend on them.

pub(crate) mod activity_window;
mod apply;
mod blocked;
mod cancellations;
mod capacity;
mod compression;
mod divergence;
mod early_messages;
mod evicted_prefixes;
mod eviction;
mod loading;
mod pops;
mod proposals;
mod publish;
mod raft;
pub mod rdb_save;
mod reads;
mod refused;
mod room;
pub mod sandbox;
mod scrub;
pub(crate) mod snapshot;
mod startup;
mod unavailable;
pub(crate) mod wait;
mod writes;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::StateMachine;
use steadfast_core::machine::script_reads::{ScriptRead, ScriptReadOutcome};
use steadfast_core::state::gateways::GatewayState;
use steadfast_core::txn::Sandbox;
use steadfast_replication::api::{DriverRequest, Status};
use steadfast_replication::types::{LogDigests, StateHealth};

pub(crate) use apply::{AppliedTransaction, ApplyContext, UserEvents};
pub(crate) use cancellations::SkippedRequests;
pub(crate) use capacity::CapacityReporter;
pub(crate) use eviction::Evictor;
pub(crate) use loading::LoadingLog;
pub(crate) use proposals::{Origin, Proposals};
pub(crate) use raft::RaftHandle;
pub(crate) use rdb_save::RdbSaves;
pub(crate) use refused::RefusedRequest;
pub(crate) use scrub::Scrubber;
pub(crate) use startup::Startup;
pub(crate) use wait::DeferredCommands;

use activity_window::ActivityWindow;
use blocked::BlockedRequests;
use early_messages::EarlyMessages;
use evicted_prefixes::EvictedPrefixes;
use pops::PopReports;
use publish::WaitingPublishes;
use reads::PendingReads;
use snapshot::Snapshots;
use unavailable::StallTracker;
use writes::AwaitedReplies;

use crate::client::ReplyTo;
use crate::config::Config;
use crate::env::Env;
use crate::frontend::{Frontend, log_time};
use crate::lifecycle::{FatalError, Lifecycle};
use crate::ports::Observer;

/// The number of deleted keys that are freed per step. A step takes well under a millisecond
/// (`server/bench/event_loop_stalls.py`).
pub const FREED_KEYS_PER_STEP: usize = 2048;

/// This node's state machine, with its in-flight proposals and waiting requests.
pub(crate) struct Replica {
    machine: StateMachine,
    observer: Rc<dyn Observer>,
    skipped: SkippedRequests,
    /// The digests that the replay at startup must reach.
    expected_digests: LogDigests,
    /// Whether clients may see the state (`divergence.rs`).
    health: StateHealth,
    raft: RaftHandle,
    proposals: Proposals<ReplyTo>,
    compressor: compression::Compressor,
    /// The sequence number of the last `Control::MakeRoom`.
    room_sequence: u64,
    evicted_prefixes: EvictedPrefixes,
    pub(crate) activity_window: ActivityWindow,
    pops: PopReports,
    awaited: AwaitedReplies,
    progress: StallTracker,
    reads: PendingReads,
    blocked: BlockedRequests,
    publishes: WaitingPublishes,
    early_messages: EarlyMessages,
    /// The last proposal that logs the end of a connection whose scripts are suspended.
    departure_sequence: u64,
    snapshots: Snapshots,
    /// Applied transactions whose node-local commands have yet to run.
    transactions: Vec<AppliedTransaction>,
    /// The requests that the state machine has refused because of their slot.
    refused: Vec<RefusedRequest>,
    /// No flush was applied after this Unix time in milliseconds.
    last_flush_ms: u64,
}

impl Replica {
    pub(crate) fn new(
        env: &Env,
        raft: RaftHandle,
        observer: Rc<dyn Observer>,
        skipped: SkippedRequests,
        expected_digests: LogDigests,
    ) -> Self {
        let machine = StateMachine::new().with_supported_level(env.config().semantics_level);
        Self {
            machine: machine.expect("a new state is at the first semantics level"),
            pops: PopReports::new(&observer),
            observer,
            skipped,
            expected_digests,
            health: StateHealth::Healthy,
            raft,
            proposals: Proposals::new(),
            compressor: compression::Compressor::default(),
            room_sequence: 0,
            evicted_prefixes: EvictedPrefixes::default(),
            activity_window: ActivityWindow::default(),
            awaited: AwaitedReplies::new(),
            progress: StallTracker::default(),
            reads: PendingReads::new(),
            blocked: BlockedRequests::default(),
            publishes: WaitingPublishes::default(),
            early_messages: EarlyMessages::default(),
            departure_sequence: 0,
            snapshots: Snapshots::default(),
            transactions: Vec::new(),
            refused: Vec::new(),
            last_flush_ms: 0,
        }
    }

    #[inline]
    pub(crate) const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Returns the status published by the Raft driver.
    #[inline]
    pub(crate) fn status(&self) -> &Status {
        self.raft.status()
    }

    /// Returns a shared handle to [`Self::status`].
    pub(crate) fn shared_status(&self) -> Arc<Status> {
        Arc::clone(self.raft.status())
    }

    /// Returns the connection to the Raft driver, for control requests. They leave in the next turn.
    pub(crate) fn raft(&mut self, env: &Env) -> &mut RaftHandle {
        env.wake();
        &mut self.raft
    }

    pub(crate) fn send_control_requests(&mut self, config: &Config) {
        self.raft.send_control_requests(config);
    }

    pub(crate) fn set_passive(&mut self, is_passive: bool) {
        if std::mem::replace(&mut self.raft.is_passive, is_passive) != is_passive {
            self.raft.send(DriverRequest::SetPassive(is_passive));
        }
    }

    /// Makes all members apply the committed entries now.
    pub(crate) fn announce_commit(&mut self) {
        self.raft.send(DriverRequest::AnnounceCommit);
    }

    /// Sends the applied index, if no other request has carried it to the driver.
    pub(crate) fn send_applied(&mut self) {
        self.raft.send_applied();
    }

    /// Returns true if a request to the driver was lost. The node must then stop.
    pub(crate) const fn is_driver_overloaded(&self) -> bool {
        self.raft.is_overloaded()
    }

    #[inline]
    pub(crate) const fn proposals(&self) -> &Proposals<ReplyTo> {
        &self.proposals
    }

    pub(crate) const fn node_id(&self) -> u64 {
        self.raft.origin().node
    }

    /// Returns this node's incarnation, which increases with each restart.
    pub(crate) const fn incarnation(&self) -> u64 {
        self.raft.origin().incarnation
    }

    /// Continues with the incarnation that the cluster has assigned after the loss of a disk.
    pub(crate) fn raise_incarnation(&mut self, incarnation: u64) {
        assert_eq!(self.proposals.last_sequence(), 0, "a node proposes only after it has joined");
        self.raft.set_incarnation(incarnation);
        self.observer.incarnation_raised(incarnation);
    }

    /// Returns true if this node is the only voter.
    #[inline]
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.status().sole_voter()
    }

    /// Returns this node's estimate of the current log time.
    pub(crate) fn log_time(&self, env: &Env) -> UnixMillis {
        self.log_time_at(env.now())
    }

    /// Returns the estimated log time at the monotonic time `now`.
    #[inline]
    pub(crate) fn log_time_at(&self, now: Duration) -> UnixMillis {
        log_time(self.status(), &self.machine, now)
    }

    /// Returns this incarnation's gateway record from the replicated state, or `None` if it has not
    /// registered yet.
    fn local_gateway(&self) -> Option<GatewayState> {
        self.machine
            .gateways()
            .state_of(self.node_id())
            .filter(|gateway| gateway.incarnation == self.incarnation())
    }

    /// Returns whether the state includes this incarnation's registration, and therefore all entries
    /// that were committed before this process started.
    pub(crate) fn is_registered(&self) -> bool {
        self.local_gateway().is_some()
    }

    /// Returns the last applied sequence number of this incarnation, or 0 if there is none.
    fn applied_sequence(&self) -> u64 {
        self.local_gateway().map_or(0, |gateway| gateway.last_applied)
    }

    /// Reports the applied index and sequence number to the Raft driver, by the next timer tick.
    pub(crate) fn report_applied(&mut self) {
        let (index, gateway) = (self.machine.applied_index(), self.local_gateway());
        self.raft.defer_applied(DriverRequest::Applied {
            index,
            applied_sequence: gateway.map_or(0, |registration| registration.last_applied),
            registered: gateway.is_some(),
        });
    }

    /// Runs a read-only script without a log entry. `reports_calls` is set while a client runs
    /// MONITOR.
    pub(crate) fn read_script(
        &mut self,
        read: &ScriptRead<'_>,
        reports_calls: bool,
        sandbox: &mut dyn Sandbox,
    ) -> ScriptReadOutcome {
        self.machine.set_script_monitoring(reports_calls);
        self.machine.read_script(read, sandbox)
    }

    /// Returns true if any client is waiting for a write or a read.
    pub(crate) fn has_pending_requests(&self) -> bool {
        self.proposals.has_outstanding_replies() || !self.reads.is_empty()
    }

    /// Applies a CONFIG SET. `before` holds the previous settings. A shorter request timeout also
    /// applies to requests that are already waiting.
    pub(crate) fn apply_config(&mut self, env: &Env, before: &Config) {
        if env.config().session_timeout() != before.session_timeout() {
            self.raft.update_session_timeout();
        }
        if env.config().history_limits() != before.history_limits() {
            self.raft.update_history_limits();
        }
        env.wake();
        if env.config().request_timeout() < before.request_timeout() {
            let deadline = env.deadline();
            self.proposals.cap_deadlines(deadline);
            self.reads.cap_deadlines(deadline);
        }
    }

    /// Implements CONFIG RESETSTAT.
    pub(crate) fn reset_statistics(&mut self, now: Duration) {
        self.machine.reset_statistics();
        self.restart_key_activity(now);
    }

    /// Asks the Raft driver to close the log. The driver reports back once it has stopped.
    pub(crate) fn close_log(&mut self, lifecycle: &mut Lifecycle) {
        assert!(
            self.proposals.owners().all(|to| blocked::is_cleanup(to.ticket)),
            "the log stays open until all writes are answered"
        );
        lifecycle.begin_closing_log();
        self.raft.send_batch();
        self.raft.send(DriverRequest::Shutdown);
    }

    /// Closes all connections and stops the node. Does nothing if it has already stopped.
    pub(crate) fn stop(&mut self, front: &mut Frontend, result: Result<(), FatalError>) {
        if front.lifecycle.has_stopped() {
            return;
        }
        let drop_unsent = |to: ReplyTo| {
            coverage::reached(Mark::RejectedAtShutdown);
            to.close_without_reply();
        };
        self.proposals.abandon(drop_unsent, |to| to.close_without_reply());
        self.reads.reject_overdue(front, Duration::MAX, None);
        front.clients.iter().for_each(|client| client.replies.borrow_mut().mute_and_close());
        front.lifecycle.stop(result);
    }

    /// Frees some deleted values.
    pub(crate) fn free_step(&mut self) {
        self.machine.reclaim(FREED_KEYS_PER_STEP);
    }

    /// Frees some deleted values and merges some of the gaps that they have left. It follows the work that
    /// has deleted them, so that it keeps up however long the background jobs pause.
    pub(crate) fn reclaim_step(&mut self) {
        self.machine.defragment();
        self.free_step();
    }

    /// Continues a defragmentation.
    pub(crate) fn defragment_step(&mut self) {
        self.machine.defragment();
        self.progress.record_progress(); // writes are waiting for this
    }

    /// Returns true if no write may be proposed or applied before a snapshot or a defragmentation
    /// has taken another step. Such a write could take the process over its memory limit.
    pub(crate) fn writes_await_background_work(&self, config: &Config) -> bool {
        self.snapshot_pressure(config) >= 1.0 || self.machine.is_fragmented()
    }
}
