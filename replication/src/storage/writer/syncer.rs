//! Syncs the log and preallocates its next segment in the background. Appends stall if these tasks
//! are slow, so the syncer has a dedicated thread in production. In the simulator it is a task.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::preallocate::{PreallocatedFile, Preallocation};
use super::worker::WorkerEvent;
use crate::ports::{File, LocalBoxFuture};
use crate::storage::error::StoreError;

/// A task that the log writer sends to the syncer. Each has its own result channel.
pub(super) enum SyncerTask {
    /// Makes all earlier writes durable.
    Sync(Box<dyn File>, oneshot::Sender<SyncResult>),
    /// Preallocates the next segment.
    Preallocate(Preallocation, oneshot::Sender<Result<PreallocatedFile, StoreError>>),
}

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
                    Ok(SyncerTask::Preallocate(fill, result_tx)) => {
                        filling = Some((fill, result_tx));
                    }
                    Err(TryRecvError::Disconnected) => return,
                    Err(TryRecvError::Empty) => {
                        let Some((mut fill, result_tx)) = filling.take() else { continue };
                        match fill.step().await {
                            Ok(false) => filling = Some((fill, result_tx)),
                            Ok(true) => self.send_result(result_tx, Ok(fill.finish())),
                            Err(error) => {
                                drop(fill); // close the file first, so that removing it frees its space
                                self.send_result(result_tx, Err(error));
                            }
                        }
                        yield_now().await;
                    }
                }
            }
        })
    }

    /// Sends a task's result, and wakes the log writer in case it is not already waiting for that
    /// result.
    fn send_result<T>(&self, result_tx: oneshot::Sender<T>, outcome: T) {
        let _ = result_tx.send(outcome); // the log writer may have exited
        // if the channel is full, the writer wakes anyway and polls after each event
        let _ = self.done.try_send(WorkerEvent::SyncerWakeup);
    }
}
