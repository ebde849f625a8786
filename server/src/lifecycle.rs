//! The phases of a node's life: starting, importing Redis's files, serving, shutting down, and stopped.

use std::rc::Rc;

use steadfast_core::entry::EntryError;
use steadfast_core::state::scrub::Decay;
use tokio::sync::Notify;

/// Why a running node had to stop. The text says what happened, what was not lost, and what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FatalError {
    #[error(transparent)]
    Replication(#[from] steadfast_replication::api::FatalError),
    #[error(
        "the replication thread takes nothing any more. Every acknowledged write is in the log; start this node again, and look at its \
         disk if it comes back."
    )]
    ReplicationOverloaded,
    #[error(
        "the replication thread ended unexpectedly. Every acknowledged write is in the log; start this node again."
    )]
    ReplicationGone,
    #[error(
        "internal error: a part of this node has stopped (see above). Every acknowledged write is in the log; start this node again."
    )]
    TaskPanicked,
    #[error(
        "the log entry {index} can't be applied: {source}. It was committed and is kept in the log; nothing was changed or lost. It may \
         come from a newer release: start that one here."
    )]
    Apply { index: u64, source: EntryError },
    #[error(
        "{0}: the memory of this machine has failed, or this is a bug. The log and the newest snapshot on disk are as they were written, \
         and hold all that was acknowledged: test the memory of this machine, then start this node again."
    )]
    MemoryCorrupted(#[from] Decay),
    #[error(
        "this node could not apply its settings and ACL users to the cluster, and must not serve with older ones. Nothing was changed. \
         Start it again; if its ACL users take megabytes, check that all nodes have free memory for them."
    )]
    StartConfigNotApplied,
    /// The RDB file could not be written during a shutdown.
    #[error("{0}. This node had no persistence, so its data are lost")]
    FinalSave(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The import of Redis's files has failed.
    #[error(transparent)]
    Import(Box<dyn std::error::Error + Send + Sync>),
}

/// How far a shutdown has come.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    #[default]
    None,
    /// New commands are refused, and those in flight are finished.
    Draining,
    /// The Raft driver was asked to close the log.
    ClosingLog,
}

/// The phase that a node is in.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    has_started: bool,
    /// The client that imports Redis's files. No other client is served until it has finished.
    importer: Option<u64>,
    is_shutdown_requested: bool,
    shutdown: Shutdown,
    result: Option<Result<(), FatalError>>,
    stopped: Rc<Notify>,
}

impl Lifecycle {
    /// Whether the node has registered and applied its flags and files, so that it serves clients or the importer.
    pub(crate) const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Whether all clients are served. Until then, the ACL users in the state may be outdated.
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

    /// Returns to the start, because flags and files must override the imported settings.
    pub(crate) const fn end_import(&mut self) {
        (self.importer, self.has_started) = (None, false);
    }

    /// Records a SHUTDOWN command. The event loop begins the shutdown at its next flush.
    pub(crate) const fn request_shutdown(&mut self) {
        self.is_shutdown_requested = true;
    }

    pub(crate) const fn is_shutdown_requested(&self) -> bool {
        self.is_shutdown_requested
    }

    /// Whether new commands are refused, because the node shuts down or has failed.
    pub(crate) fn is_closing(&self) -> bool {
        self.shutdown != Shutdown::None
    }

    /// Whether the node shuts down and its log is still open.
    pub(crate) fn is_draining(&self) -> bool {
        self.shutdown == Shutdown::Draining
    }

    pub(crate) fn begin_closing(&mut self) {
        if !self.is_closing() {
            self.shutdown = Shutdown::Draining;
        }
    }

    pub(crate) fn begin_closing_log(&mut self) {
        assert!(self.is_draining(), "the log is closed once, during a shutdown");
        self.shutdown = Shutdown::ClosingLog;
    }

    pub(crate) const fn has_stopped(&self) -> bool {
        self.result.is_some()
    }

    /// Records how the node has ended, and wakes `run`.
    pub(crate) fn stop(&mut self, result: Result<(), FatalError>) {
        assert!(!self.has_stopped(), "the first reason to stop is kept");
        if result.is_err() {
            self.begin_closing();
        }
        self.result = Some(result);
        self.stopped.notify_one();
    }

    /// Is notified when the node has stopped.
    pub(crate) fn stopped(&self) -> Rc<Notify> {
        Rc::clone(&self.stopped)
    }

    /// How the node has ended. Call it after [`Self::stopped`] was notified.
    pub(crate) fn take_result(&mut self) -> Result<(), FatalError> {
        self.result.take().expect("the result is stored before the notification")
    }
}
