//! Creates the background workers of a log, and the channels to them.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::syncer::{Syncer, SyncerTask};
use super::worker::{SnapshotWorker, WorkerEvent, WorkerJob};
use crate::storage::backup::isolation::IsolatedDisk;

const JOBS_MAX: usize = 16;

/// The background workers of a log.
pub struct StorageWorkers {
    /// Runs long jobs.
    pub snapshots: SnapshotWorker,
    /// Runs the tasks that appends may have to wait for.
    pub syncer: Syncer,
}

impl StorageWorkers {
    /// Runs both workers concurrently on the current task.
    pub async fn run(self) {
        tokio::join!(self.snapshots.run(), self.syncer.run());
    }
}

/// The log writer's channels to and from its workers.
pub struct WorkerHandle {
    pub(super) jobs: mpsc::Sender<WorkerJob>,
    pub(super) tasks: mpsc::Sender<SyncerTask>,
    pub(super) done: mpsc::Receiver<WorkerEvent>,
}

/// Creates the workers and the channels to them.
pub(super) fn create_workers(disk: Arc<IsolatedDisk>) -> (StorageWorkers, WorkerHandle) {
    let (jobs, jobs_received) = mpsc::channel(JOBS_MAX);
    let (done, done_received) = mpsc::channel(JOBS_MAX);
    let (tasks, tasks_received) = mpsc::channel(JOBS_MAX);
    let syncer = Syncer { tasks: tasks_received, done: done.clone() };
    let snapshots = SnapshotWorker::new(disk, jobs_received, done);
    (StorageWorkers { snapshots, syncer }, WorkerHandle { jobs, tasks, done: done_received })
}
