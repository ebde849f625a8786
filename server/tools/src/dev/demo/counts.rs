//! The results of the demo, which its threads update.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::dev::probe;

/// The results of the demo since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::dev) struct DemoCounts {
    /// The acknowledged increments of the counter.
    pub(in crate::dev) counter_writes: u64,
    /// The acknowledged acquisitions and releases of the lock.
    pub(in crate::dev) lock_writes: u64,
    /// The acknowledged pushes and pops of the queue.
    pub(in crate::dev) queue_writes: u64,
    /// The acknowledged writes whose effect was missing in a later reply.
    pub(in crate::dev) lost: u64,
    /// The wrong replies that no lost write explains, such as errors and writes that ran twice.
    pub(in crate::dev) unexpected: u64,
    /// A description of the latest loss or unexpected reply.
    pub(in crate::dev) last_problem: Option<String>,
    /// What a user has done that keeps the demo from checking its results.
    pub(in crate::dev) stopped: Option<&'static str>,
}

impl DemoCounts {
    /// Returns the number of acknowledged writes of all workloads.
    pub(in crate::dev) const fn acknowledged(&self) -> u64 {
        self.counter_writes + self.lock_writes + self.queue_writes
    }
}

impl fmt::Display for DemoCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { counter_writes, lock_writes, queue_writes, lost, unexpected, .. } = self;
        write!(out, "{} writes acknowledged ", self.acknowledged())?;
        write!(out, "(counter {counter_writes}, lock {lock_writes}, queue {queue_writes}), ")?;
        write!(out, "{lost} lost, {unexpected} unexpected replies")?;
        self.last_problem
            .iter()
            .try_for_each(|problem| write!(out, ". Last problem: {problem}"))?;
        self.stopped
            .iter()
            .try_for_each(|reason| write!(out, ". The demo has stopped, because {reason}"))
    }
}

/// A shared handle to the counts.
#[derive(Clone, Debug)]
pub(super) struct Recorder {
    counts: Arc<Mutex<DemoCounts>>,
    nodes: Vec<SocketAddr>,
    started_ms: i64,
}

impl Recorder {
    pub(super) fn new(nodes: Vec<SocketAddr>) -> Self {
        Self { counts: Arc::default(), nodes, started_ms: chrono::Utc::now().timestamp_millis() }
    }

    /// Adds one acknowledged write to the count that `select` returns. Fails if the demo has stopped.
    pub(super) fn acknowledge(
        &self,
        select: fn(&mut DemoCounts) -> &mut u64,
    ) -> Result<(), String> {
        let mut counts = self.lock();
        counts.stopped.map_or(Ok(()), |reason| Err(reason.to_owned()))?;
        *select(&mut counts) += 1;
        Ok(())
    }

    /// Records that acknowledged writes were lost.
    pub(super) fn report_loss(&self, writes: u64, problem: String) {
        if let Some(mut counts) = self.unless_caused_by_user() {
            counts.lost += writes;
            counts.last_problem = Some(problem);
        }
    }

    /// Records a wrong reply that no lost write explains.
    pub(super) fn report_unexpected(&self, problem: String) {
        if let Some(mut counts) = self.unless_caused_by_user() {
            counts.unexpected += 1;
            counts.last_problem = Some(problem);
        }
    }

    /// Stops the demo if a flush or a password explains a problem. Otherwise, returns the counts.
    fn unless_caused_by_user(&self) -> Option<MutexGuard<'_, DemoCounts>> {
        let reason = self.nodes.iter().find_map(|node| {
            if probe::needs_password(*node) {
                return Some("the nodes now need a password");
            }
            probe::has_seen_flush(*node, self.started_ms).then_some("a client has flushed its keys")
        });
        let mut counts = self.lock();
        counts.stopped = counts.stopped.or(reason);
        counts.stopped.is_none().then_some(counts)
    }

    /// Returns a copy of the counts.
    pub(super) fn counts(&self) -> DemoCounts {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, DemoCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
