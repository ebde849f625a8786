//! The event loop: one thread that owns all parts of a node, and calls them in the right order.
//!
//! A connection's task decodes commands (`connection/`) and passes them to `dispatch.rs`. All other work
//! happens in the phases of `turn.rs`. Start reading in those two files.
//!
//! No method of [`EventLoop`] waits. The turn, the listeners and the connections borrow it between their
//! await points. The parts never call back into the event loop. Instead, they return or queue any
//! follow-up work.

mod admission;
mod apply;
mod auth;
mod backpressure;
mod batch;
mod busy;
pub(crate) mod connection;
mod dispatch;
pub(crate) mod initial_import;
mod jobs;
pub(crate) mod listeners;
mod local;
mod memory;
mod multi;
mod pacer;
mod passive;
mod reads;
mod rejection;
mod request;
mod script_reads;
mod searches;
mod sentinel;
pub(crate) mod shard;
mod shutdown;
mod startup;
mod status;
mod timeouts;
mod timer;
pub(crate) mod turn;
mod waiting_reads;
mod writes;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::machine::StateMachine;
use steadfast_replication::types::LogDigests;
use tokio::sync::Notify;

use backpressure::Backpressure;
use busy::Scripts;
use connection::Buffers;
use searches::{SearchRunner, Searches};
use sentinel::Sentinel;
use shard::jobs::Jobs;
use shard::redirects::Redirects;
use shard::status::Sharding;
use status::Announced;

use crate::client::Client;
use crate::client::budget::Budget;
use crate::client::session::Endpoints;
use crate::commands;
use crate::config::Config;
use crate::env::Env;
use crate::frontend::{Access, Frontend};
use crate::info::NodeView;
use crate::info::health::HealthLog;
use crate::lifecycle::FatalError;
use crate::ports::{Observer, Reconfigure};
use crate::replica::rdb_save::RdbDirectory;
use crate::replica::{
    CapacityReporter, DeferredCommands, Evictor, LoadingLog, RaftHandle, RdbSaves, Replica,
    Scrubber, SkippedRequests, Startup,
};

/// The event loop, shared by the tasks of its thread.
pub(crate) type SharedEventLoop = Rc<RefCell<EventLoop>>;

/// All parts of a node that run on the event loop's thread.
pub(crate) struct EventLoop {
    front: Frontend,
    replica: Replica,
    // Background jobs that use the replica.
    startup: Startup,
    deferred_commands: DeferredCommands,
    rdb_saves: RdbSaves,
    evictor: Evictor,
    loading_log: LoadingLog,
    capacity: CapacityReporter,
    scrubber: Scrubber,
    // Parts that are private to this module.
    listeners: Box<dyn Reconfigure>,
    buffers: Buffers,
    backpressure: Backpressure,
    scripts: Scripts,
    searches: Searches,
    sentinel: Sentinel,
    /// Set if this node is part of a shard.
    sharding: Option<Sharding>,
    redirects: Redirects,
    /// Whether the next tick may be too late for the deadline of a new command.
    is_timer_idle: bool,
    /// Whether a client has waited for entries since the last check of the connections (`passive.rs`).
    has_awaited_entries: bool,
    connections_checked_at: Duration,
    announced: Announced,
    health_log: HealthLog,
}

impl EventLoop {
    pub(crate) fn new(
        env: Env,
        raft: RaftHandle,
        observer: Rc<dyn Observer>,
        skipped: SkippedRequests,
        expected_digests: LogDigests,
        rdb_directory: Option<RdbDirectory>,
    ) -> Self {
        let now = env.now();
        let replica = Replica::new(&env, raft, observer, skipped, expected_digests);
        Self {
            startup: Startup::default(),
            deferred_commands: DeferredCommands::default(),
            rdb_saves: RdbSaves::new(rdb_directory, now, env.wall_ms()),
            evictor: Evictor::default(),
            loading_log: LoadingLog::default(),
            capacity: CapacityReporter::default(),
            scrubber: Scrubber::new(now),
            listeners: Box::new(()),
            buffers: Buffers::default(),
            backpressure: Backpressure::default(),
            scripts: Scripts::new(replica.shared_status()),
            searches: Searches::default(),
            sentinel: Sentinel::default(),
            sharding: None,
            redirects: Redirects::default(),
            is_timer_idle: false,
            has_awaited_entries: false,
            connections_checked_at: now,
            announced: None,
            health_log: HealthLog::default(),
            front: Frontend::new(env, replica.node_id()),
            replica,
        }
    }

    /// Returns a read-only view of the node.
    pub(crate) const fn view(&self) -> NodeView<'_> {
        NodeView {
            front: &self.front,
            replica: &self.replica,
            deferred_commands: &self.deferred_commands,
            rdb_saves: &self.rdb_saves,
            sandbox: self.scripts.sandbox(),
        }
    }

    /// Returns the connections that a move of slots affects, and a view of the rest of the node.
    const fn split_redirects(&mut self) -> (&mut Redirects, NodeView<'_>) {
        let Self { front, replica, deferred_commands, rdb_saves, scripts, redirects, .. } = self;
        (
            redirects,
            NodeView { front, replica, deferred_commands, rdb_saves, sandbox: scripts.sandbox() },
        )
    }

    /// Replies to the deferred commands that have finished. If `query_all` is set, queries the
    /// leader again for the remaining commands.
    fn poll_deferred_commands(&mut self, query_all: bool) {
        self.deferred_commands.poll(&mut self.replica, &self.front, &mut self.rdb_saves, query_all);
    }

    /// Returns the queue for requests that involve other shards.
    const fn shard_jobs(&self) -> &Jobs {
        self.sharding.as_ref().expect("only a shard involves other shards").jobs()
    }

    /// Called before a connection runs a batch of commands.
    #[inline]
    fn begin_commands(&mut self) {
        if self.is_timer_idle {
            self.front.env.wake();
        }
        self.front.stats.activity.begin_commands(&self.front.env);
    }

    #[inline]
    fn access(&self) -> Access<'_> {
        self.view().access()
    }

    const fn search_runner(&mut self) -> SearchRunner<'_> {
        self.searches.runner(&mut self.front, &mut self.replica)
    }

    /// Returns the parts of the node that a node-local command may use.
    fn command_context(&mut self) -> commands::Context<'_> {
        commands::Context {
            front: &mut self.front,
            replica: &mut self.replica,
            startup: &mut self.startup,
            rdb_saves: &mut self.rdb_saves,
            listeners: &mut *self.listeners,
            waits: &self.deferred_commands,
            sandbox: self.scripts.sandbox(),
            closing: None,
        }
    }

    #[inline]
    pub(crate) const fn config(&self) -> &Config {
        self.front.env.config()
    }

    #[inline]
    const fn machine(&self) -> &StateMachine {
        self.replica.machine()
    }

    #[inline]
    fn budget(&self) -> &Budget {
        self.front.clients.budget()
    }

    /// Creates the client for a new connection.
    ///
    /// # Errors
    /// Returns the error reply to send before closing the connection.
    pub(crate) fn accept_client(&mut self, endpoints: Endpoints) -> Result<Rc<Client>, ReplyError> {
        let admitted = self.access().admit(endpoints, 0);
        self.front.register(&admitted);
        admitted
    }

    /// Returns the client that imports Redis data files. No other client is served until
    /// [`Self::end_import`].
    pub(crate) fn begin_import(&mut self) -> Rc<Client> {
        self.front.admit_importer()
    }

    /// Resumes startup after an import that loaded `loaded` keys and skipped `expired` keys.
    pub(crate) fn end_import(&mut self, loaded: u64, expired: u64) {
        self.rdb_saves.record_import(self.replica.machine(), loaded, expired);
        self.front.lifecycle.end_import();
        self.advance_startup(true);
        self.front.env.wake();
    }

    /// Stops the node after a failed import. An import interrupted by a shutdown restarts at the
    /// next startup.
    pub(crate) fn fail_import(&mut self, error: Box<dyn std::error::Error + Send + Sync>) {
        if !self.front.lifecycle.is_closing() {
            self.stop(Err(FatalError::Import(error)));
        }
    }

    fn stop(&mut self, result: Result<(), FatalError>) {
        self.replica.stop(&mut self.front, result);
    }

    /// Returns a handle that is notified when the node has stopped.
    pub(crate) fn stopped(&self) -> Rc<Notify> {
        self.front.lifecycle.stopped()
    }

    /// Returns the node's exit result. Call this after [`Self::stopped`] has been notified.
    pub(crate) fn take_result(&mut self) -> Result<(), FatalError> {
        self.front.lifecycle.take_result()
    }
}
