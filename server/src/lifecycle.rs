//! The lifecycle of a node: starting, importing Redis files, serving, shutting down, and stopped.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::entry::EntryError;
use steadfast_core::state::scrub::Corruption;
use steadfast_replication::types::DigestError;
use tokio::sync::Notify;

/// An error that stops a running node. The message states what happened, which data is safe, and
/// what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FatalError {
    #[error(transparent)]
    Replication(#[from] steadfast_replication::api::FatalError),
    #[error(
        "the Raft driver is no longer accepting requests. Every acknowledged write is in \
         the log. Restart this node, and check its disk if this happens again."
    )]
    ReplicationOverloaded,
    #[error(
        "the Raft driver ended unexpectedly. Every acknowledged write is in the log. \
         Restart this node."
    )]
    ReplicationGone,
    #[error(
        "internal error: a task of this node panicked (see above). Every acknowledged write is in \
         the log. Restart this node."
    )]
    TaskPanicked,
    #[error(
        "cannot apply log entry {index}: {source}. The entry is committed and remains in the log; \
         nothing was changed or lost. It may come from a newer release: upgrade this node."
    )]
    Apply { index: u64, source: EntryError },
    #[error(
        "log entry {index} cancels requests that this node has run while it was starting. No client \
         has seen their results, and nothing was lost. This node must restart to rebuild its state."
    )]
    RanCancelledRequests { index: u64 },
    #[error(
        "{0}. The log was altered, this release applies it differently, or the memory was faulty \
         before the restart. The node has served no client. Start the release that wrote the log, \
         or restore a backup. To use the log as it is, run `steadfast recover` with --accept-loss."
    )]
    ReplayDiffers(DigestError),
    #[error(
        "{0}: this machine's memory is faulty, or this is a bug. The log and the newest snapshot \
         on disk are intact and contain every acknowledged write. Test the machine's memory, then \
         restart this node."
    )]
    MemoryCorrupted(#[from] Corruption),
    #[error(
        "this node could not apply its settings and ACL users to the cluster, and must not serve \
         with outdated ones. Nothing was changed. Restart it. If its ACL users take several \
         megabytes, check that all nodes have enough free memory."
    )]
    StartConfigNotApplied,
    #[error(
        "this node's flags and files change {0}, but the cluster has other credentials than this \
         node had before. The new ones may be outdated, so nothing was changed. Configure the \
         credentials that the cluster has now, or start once with --reapply-config to replace them \
         on all nodes."
    )]
    OutdatedCredentials(String),
    #[error("cannot listen for other shards on {host}:{port}: {source}. Check --cluster-port")]
    ShardPort { host: String, port: u16, source: std::io::Error },
    #[error(
        "this node's data belongs to shard {0}. No data was changed. Start the node with --shard \
         {0}, or give it another data directory."
    )]
    OtherShard(String),
    #[error(
        "this node cannot become part of a shard, because its directory has files of Redis to \
         import. Nothing was changed. Start it without --shard, or give the shard new data directories."
    )]
    ImportIntoShard,
    #[error(
        "this copy is from before its cluster became a shard, so other shards may own its keys by now. \
         It has served no client. Restore a later copy, or use `steadfast shard replace`. If the \
         cluster has not become a shard yet, start this node once without --shard."
    )]
    CopyFromBeforeSharding,
    /// The RDB file could not be written during a shutdown.
    #[error("{0}. This node had no persistence, so its data is lost")]
    FinalSave(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The import of Redis's files has failed.
    #[error(transparent)]
    Import(Box<dyn std::error::Error + Send + Sync>),
}

/// The progress of a shutdown.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    #[default]
    None,
    /// The event loop begins the shutdown in its next turn.
    Requested,
    /// Until this time, open connections can still run the commands that do not block.
    Finishing { until: Duration },
    /// No new command runs, and commands in flight are completed.
    Draining,
    /// The Raft driver is closing the log.
    ClosingLog,
}

/// The phase that a node is in.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    has_started: bool,
    /// The client that imports Redis's files. No other client is served until it has finished.
    importer: Option<u64>,
    /// Set on a shard that runs from a copy, until the other shards have confirmed its slots.
    is_unconfirmed_copy: bool,
    /// Set once the cluster is about to remove this node.
    is_leaving: bool,
    shutdown: Shutdown,
    /// When the shutdown took its first step.
    stopping_since: Duration,
    /// The earliest time at which a shutdown closes the log.
    drains_until: Duration,
    result: Option<Result<(), FatalError>>,
    stopped: Rc<Notify>,
}

impl Lifecycle {
    /// Returns whether the node has registered and has applied the settings from its flags and
    /// files. From then on, it serves either the clients or the importer.
    pub(crate) const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Whether the node is serving all clients. Until it is, the ACL users in the state may be
    /// stale.
    pub(crate) const fn is_serving(&self) -> bool {
        self.has_started && self.importer.is_none()
    }

    /// Whether the commands of this client may run.
    pub(crate) fn serves(&self, client: u64) -> bool {
        self.has_started && self.importer.is_none_or(|importer| importer == client)
    }

    pub(crate) const fn finish_start(&mut self) {
        self.has_started = true;
    }

    pub(crate) const fn is_unconfirmed_copy(&self) -> bool {
        self.is_unconfirmed_copy
    }

    pub(crate) const fn set_unconfirmed_copy(&mut self, is_unconfirmed: bool) {
        self.is_unconfirmed_copy = is_unconfirmed;
    }

    pub(crate) const fn is_importing(&self) -> bool {
        self.importer.is_some()
    }

    pub(crate) fn is_importer(&self, client: u64) -> bool {
        self.importer == Some(client)
    }

    /// Serves only `client` until [`Self::end_import`].
    pub(crate) fn begin_import(&mut self, client: u64) {
        assert!(!self.has_started, "an import begins before any client is served");
        self.importer = Some(client);
    }

    /// Returns to the startup phase, because flags and files must override the imported settings.
    pub(crate) const fn end_import(&mut self) {
        (self.importer, self.has_started) = (None, false);
    }

    /// Records that the cluster is about to remove this node. Returns whether that is new.
    pub(crate) const fn begin_leaving(&mut self) -> bool {
        !std::mem::replace(&mut self.is_leaving, true)
    }

    /// Returns whether a blocking command may run. Its worker needs time to record the job.
    pub(crate) fn hands_out_jobs(&self) -> bool {
        !self.is_leaving && !self.is_stopping()
    }

    /// Records a SHUTDOWN command or a signal.
    pub(crate) fn request_shutdown(&mut self) {
        if self.shutdown == Shutdown::None {
            self.shutdown = Shutdown::Requested;
        }
    }

    /// Returns whether a shutdown has been requested, and has not taken its first step.
    pub(crate) fn is_shutdown_requested(&self) -> bool {
        self.shutdown == Shutdown::Requested
    }

    /// Lets the open connections run commands that do not block, for `duration`.
    pub(crate) fn begin_finishing(&mut self, now: Duration, duration: Duration) {
        (self.shutdown, self.stopping_since) = (Shutdown::Finishing { until: now + duration }, now);
    }

    /// Returns whether the time of [`Self::begin_finishing`] has come, and connections are still open.
    pub(crate) fn has_finished(&self, now: Duration) -> bool {
        matches!(self.shutdown, Shutdown::Finishing { until } if now >= until)
    }

    /// Returns whether the node refuses new connections and blocking commands, because it is
    /// shutting down or has failed.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shutdown != Shutdown::None
    }

    /// Returns whether all connections are being closed, because the node is shutting down or has
    /// failed.
    pub(crate) const fn is_closing(&self) -> bool {
        matches!(self.shutdown, Shutdown::Draining | Shutdown::ClosingLog)
    }

    /// Returns whether the node is shutting down and its log is still open.
    fn is_draining(&self) -> bool {
        self.shutdown == Shutdown::Draining
    }

    /// Returns whether the log is still open, and has been for as long as the shutdown requires.
    pub(crate) fn may_close_log(&self, now: impl FnOnce() -> Duration) -> bool {
        self.is_draining() && now() >= self.drains_until
    }

    /// Begins a shutdown that keeps the log open for at least `grace`.
    pub(crate) fn begin_closing(&mut self, now: Duration, grace: Duration) {
        if !self.is_closing() {
            (self.shutdown, self.drains_until) = (Shutdown::Draining, now + grace);
        }
    }

    /// Returns when the shutdown took its first step. That is 0 if the node has failed without one.
    pub(crate) const fn stopping_since(&self) -> Duration {
        self.stopping_since
    }

    pub(crate) fn begin_closing_log(&mut self) {
        assert!(self.is_draining(), "the log is closed once, during a shutdown");
        self.shutdown = Shutdown::ClosingLog;
    }

    pub(crate) const fn has_stopped(&self) -> bool {
        self.result.is_some()
    }

    /// Records the node's exit result, and wakes `run`.
    pub(crate) fn stop(&mut self, result: Result<(), FatalError>) {
        assert!(!self.has_stopped(), "the first reason to stop is kept");
        if result.is_err() {
            self.begin_closing(Duration::ZERO, Duration::ZERO);
        }
        self.result = Some(result);
        self.stopped.notify_one();
    }

    /// Returns a notifier that is signaled when the node has stopped.
    pub(crate) fn stopped(&self) -> Rc<Notify> {
        Rc::clone(&self.stopped)
    }

    /// Takes the node's exit result. Call this after [`Self::stopped`] was notified.
    pub(crate) fn take_result(&mut self) -> Result<(), FatalError> {
        self.result.take().expect("the result is stored before the notification")
    }
}
