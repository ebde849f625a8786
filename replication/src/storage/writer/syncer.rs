//! Syncs the log and preallocates its next segment in the background. Appends stall if these tasks
//! are slow, so the syncer has a dedicated thread in production. In the simulator it is a task.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::preallocate::{PreallocatedFile, Preallocation};
use super::worker::WorkerEvent;
use crate::ports::{File, LocalBoxFuture};
use crate::storage::error::StoreError;

/// A task that the log writer sends to the syncer. Each has its own result channel.
pub(super) enum SyncerTask {
    /// Makes all earlier writes durable.
    Sync(Box<dyn File>, oneshot::Sender<SyncResult>),
    /// Preallocates the next segment.
    Preallocate(PreallocationTask),
}

/// A preallocation, and the channels to the log writer.
pub(super) struct PreallocationTask {
    pub(super) preallocation: Preallocation,
    pub(super) result_tx: oneshot::Sender<Result<PreallocatedFile, StoreError>>,
    /// Closed once the log needs the segment soon.
    pub(super) pacing: oneshot::Sender<()>,
}

/// The pause between two chunks of zeroes. A segment of 16 MiB then takes less than a second.
const FILL_PAUSE: Duration = Duration::from_millis(10);

/// The result and duration of a sync.
pub(super) type SyncResult = (io::Result<()>, Duration);

/// The background worker that syncs the log and preallocates segments.
pub struct Syncer {
    pub(super) tasks: mpsc::Receiver<SyncerTask>,
    pub(super) done: mpsc::Sender<WorkerEvent>,
}

impl Syncer {
    /// Runs until the log writer exits. A sync takes priority over the next preallocation step.
    pub fn run(mut self) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let mut filling = None;
            loop {
                let task = match &filling {
                    None => self.tasks.recv().await.ok_or(TryRecvError::Disconnected),
                    Some(_) => self.tasks.try_recv(),
                };
                match task {
                    Ok(SyncerTask::Sync(mut file, result_tx)) => {
                        let started = Instant::now();
                        let synced = file.sync().await;
                        self.send_result(result_tx, (synced, started.elapsed()));
                    }
                    Ok(SyncerTask::Preallocate(task)) => filling = Some(task),
                    Err(TryRecvError::Disconnected) => return,
                    Err(TryRecvError::Empty) => {
                        let Some(task) = filling.take() else { continue };
                        filling = self.fill(task).await;
                        yield_now().await;
                    }
                }
            }
        })
    }

    /// Preallocates one chunk and pauses. Returns the task unless it has ended.
    async fn fill(&self, mut task: PreallocationTask) -> Option<PreallocationTask> {
        match task.preallocation.step().await {
            Ok(false) => {
                let _ = timeout(FILL_PAUSE, task.pacing.closed()).await;
                return Some(task);
            }
            Ok(true) => self.send_result(task.result_tx, Ok(task.preallocation.finish())),
            Err(error) => {
                drop(task.preallocation); // close the file first, so that removing it frees its space
                self.send_result(task.result_tx, Err(error));
            }
        }
        None
    }

    /// Sends a task's result, and wakes the log writer in case it is not already waiting for that
    /// result.
    fn send_result<T>(&self, result_tx: oneshot::Sender<T>, outcome: T) {
        let _ = result_tx.send(outcome); // the log writer may have exited
        // if the channel is full, the writer wakes anyway and polls after each event
        let _ = self.done.try_send(WorkerEvent::SyncerWakeup);
    }
}
