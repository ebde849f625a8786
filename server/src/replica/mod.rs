//! This node's copy of the state machine, and the requests that wait for it.
//!
//! A write is encoded into the open batch (`writes.rs`), gets a sequence number at the next flush (`proposals.rs`), and goes to the Raft
//! driver (`raft.rs`). Every node answers its own clients from its own apply (`apply.rs`). A read waits until the state has reached a read
//! index (`reads/`). A blocking command waits in the replicated state, and `blocked.rs` remembers who gets its reply.
//!
//! `Replica` never runs a client's command by itself. Its methods return, or mark as ready, whatever the event loop has to do next.
//!
//! The background jobs build on the replica and have their own state: `Evictor`, `RdbSaves`, `Scrubber`, `Startup` and `Waits`.
//! The event loop owns and calls them; the replica does not know them.

mod apply;
mod blocked;
mod divergence;
mod eviction;
pub mod lazy_free;
mod proposals;
mod raft;
pub mod rdb_save;
mod reads;
pub mod sandbox;
mod scrub;
pub(crate) mod snapshot;
mod startup;
pub(crate) mod wait;
mod writes;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::StateMachine;
use steadfast_core::machine::script_reads::{ScriptRead, ScriptReadOutcome};
use steadfast_core::state::gateways::GatewayState;
use steadfast_core::txn::Surroundings;
use steadfast_replication::api::{Intake, Status};
use steadfast_replication::types::StateHealth;
use tokio::sync::Notify;

pub(crate) use apply::{AppliedTransaction, ApplyContext, UserEvents};
pub(crate) use eviction::Evictor;
pub(crate) use proposals::{Origin, Proposals};
pub(crate) use raft::Raft;
pub(crate) use rdb_save::RdbSaves;
pub(crate) use scrub::Scrubber;
pub(crate) use startup::Startup;
pub(crate) use wait::Waits;

use blocked::Blocked;
use reads::Reads;
use snapshot::Snapshots;
use writes::Progress;

use crate::client::ReplyTo;
use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::lifecycle::{FatalError, Lifecycle};
use crate::ports::Observer;

/// The state machine of this node, and everything that is on its way into it or waits for it.
pub(crate) struct Replica {
    machine: StateMachine,
    observer: Rc<dyn Observer>,
    /// Whether clients may see the state (`divergence.rs`).
    health: StateHealth,
    raft: Raft,
    proposals: Proposals<ReplyTo>,
    progress: Progress,
    reads: Reads,
    blocked: Blocked,
    snapshots: Snapshots,
    /// Applied transactions whose node-local commands have yet to run.
    transactions: Vec<AppliedTransaction>,
    /// Is notified when deleted values are left to be freed.
    has_garbage: Rc<Notify>,
}

impl Replica {
    pub(crate) fn new(env: &Env, raft: Raft, observer: Rc<dyn Observer>) -> Self {
        let machine = StateMachine::new().of_release(env.config().level);
        Self {
            machine: machine.expect("a new state is of the first level"),
            observer,
            health: StateHealth::Healthy,
            raft,
            proposals: Proposals::new(),
            progress: Progress::default(),
            reads: Reads::new(),
            blocked: Blocked::new(env.now()),
            snapshots: Snapshots::default(),
            transactions: Vec::new(),
            has_garbage: Rc::default(),
        }
    }

    #[inline]
    pub(crate) const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// What the Raft driver publishes.
    #[inline]
    pub(crate) fn status(&self) -> &Status {
        self.raft.status()
    }

    /// [`Self::status`] for another thread or owner.
    pub(crate) fn shared_status(&self) -> Arc<Status> {
        Arc::clone(self.raft.status())
    }

    /// The connection to the Raft driver, for control requests.
    pub(crate) const fn raft(&mut self) -> &mut Raft {
        &mut self.raft
    }

    #[inline]
    pub(crate) const fn proposals(&self) -> &Proposals<ReplyTo> {
        &self.proposals
    }

    pub(crate) const fn node_id(&self) -> u64 {
        self.raft.origin().node
    }

    /// The number of this start of the node.
    pub(crate) const fn incarnation(&self) -> u64 {
        self.raft.origin().incarnation
    }

    /// Whether this node is the only voter.
    #[inline]
    pub(crate) fn is_alone(&self) -> bool {
        self.status().sole_voter()
    }

    /// Log time as this node estimates it.
    pub(crate) fn log_time(&self, env: &Env) -> UnixMillis {
        self.log_time_at(env.now())
    }

    /// Log time at `now` on the monotonic clock.
    #[inline]
    pub(crate) fn log_time_at(&self, now: Duration) -> UnixMillis {
        UnixMillis(self.status().log_time_ms_at(now)).max(self.machine.last_stamp().time)
    }

    /// The error of a node that does not serve yet.
    pub(crate) fn loading_error(&self, lifecycle: &Lifecycle) -> ReplyError {
        if lifecycle.is_importing() {
            errors::IMPORTING
        } else {
            errors::loading(&self.status().waiting())
        }
    }

    /// What the state knows of this incarnation, once it has registered.
    fn own_gateway(&self) -> Option<GatewayState> {
        self.machine.gateway(self.node_id()).filter(|own| own.incarnation == self.incarnation())
    }

    /// The last sequence number of this incarnation that was applied; 0 before the first.
    fn applied_sequence(&self) -> u64 {
        self.own_gateway().map_or(0, |own| own.passed)
    }

    /// Reports to the Raft driver how far the state has come.
    pub(crate) fn report_applied(&mut self) {
        let (index, own) = (self.machine.applied_index(), self.own_gateway());
        self.raft.send(Intake::Applied {
            index,
            passed: own.map_or(0, |own| own.passed),
            registered: own.is_some(),
        });
    }

    /// Runs a read-only script without a log entry. `reports_calls` is set while a client runs MONITOR.
    pub(crate) fn read_script(
        &mut self,
        read: &ScriptRead<'_>,
        tracks_keys: bool,
        reports_calls: bool,
        surroundings: &mut dyn Surroundings,
    ) -> ScriptReadOutcome {
        self.machine.hear_scripts(reports_calls);
        self.machine.read_script(read, tracks_keys, surroundings)
    }

    /// Whether a client waits for a write or a read.
    pub(crate) fn has_pending_requests(&self) -> bool {
        self.proposals.owes_answers() || !self.reads.is_empty()
    }

    /// Follows a CONFIG SET that has replaced the settings `before`. A shorter timeout also holds for the requests that wait already.
    pub(crate) fn follow_config(&mut self, env: &Env, before: &Config) {
        if env.config().session_time() != before.session_time() {
            self.raft.update_session_time();
        }
        env.request_flush();
        if env.config().request_timeout() < before.request_timeout() {
            let deadline = env.deadline();
            self.proposals.shorten(deadline);
            self.reads.shorten(deadline);
        }
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_statistics(&mut self) {
        self.machine.reset_statistics();
    }

    /// Makes the Raft driver close the log, after which it reports that it has stopped.
    pub(crate) fn close_log(&mut self, lifecycle: &mut Lifecycle) {
        assert!(!self.proposals.owes_answers(), "the log stays open until all writes are answered");
        lifecycle.begin_closing_log();
        self.raft.send(Intake::Shutdown);
    }

    /// Answers all pending requests and ends the node, unless it has ended already.
    pub(crate) fn stop(&mut self, front: &mut Frontend, result: Result<(), FatalError>) {
        if front.lifecycle.has_stopped() {
            return;
        }
        let refusal = Reply::Error(errors::ended(&result));
        let refused = |to: ReplyTo| {
            coverage::reached(Mark::RefusedAtEnd);
            to.fill(&refusal);
        };
        let unknown =
            |to: ReplyTo| to.send(&front.clients, &Reply::Error(errors::unknown_outcome()));
        self.proposals.abandon(refused, unknown);
        self.reads.refuse_overdue(front, Duration::MAX, &refusal);
        front.lifecycle.stop(result);
    }
}
