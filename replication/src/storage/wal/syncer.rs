//! Syncs the log and fills its next segment beside it. The log waits where that takes too long, so it has a thread of its own in
//! production, and nothing else to do; in the simulation it is a task.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::preallocate::{Fill, Filled};
use crate::ports::File;
use crate::storage::StoreError;
use crate::storage::snapshot::worker::Done;

/// What the log's loop wants done; each is told of by itself.
pub(in crate::storage) enum Task<F> {
    /// Makes durable what was written before.
    Sync(F, oneshot::Sender<Synced>),
    /// Makes the next segment.
    Fill(Fill<F>, oneshot::Sender<Result<Filled<F>, StoreError>>),
}

/// How a sync ended, and how long it took.
pub(super) type Synced = (io::Result<()>, Duration);

/// See the file's head.
pub struct Syncer<F> {
    pub(in crate::storage) tasks: mpsc::Receiver<Task<F>>,
    pub(in crate::storage) done: mpsc::Sender<Done<F>>,
}

impl<F: File> Syncer<F> {
    /// Runs until the log's loop is gone. A sync comes before the next piece of a segment.
    pub async fn run(mut self) {
        let mut filling = None;
        loop {
            let task = match &filling {
                None => self.tasks.recv().await.ok_or(TryRecvError::Disconnected),
                Some(_) => self.tasks.try_recv(),
            };
            match task {
                Ok(Task::Sync(mut file, told)) => {
                    let began = Instant::now();
                    let synced = file.sync().await;
                    self.tell(told, (synced, began.elapsed()));
                }
                Ok(Task::Fill(fill, told)) => filling = Some((fill, told)),
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => {
                    let Some((mut fill, told)) = filling.take() else { continue };
                    match fill.step().await {
                        Ok(false) => filling = Some((fill, told)),
                        Ok(true) => self.tell(told, Ok(fill.end())),
                        Err(error) => {
                            drop(fill); // its room is free before anybody looks for some
                            self.tell(told, Err(error));
                        }
                    }
                    yield_now().await;
                }
            }
        }
    }

    /// Whoever asked may wait for it already, or else hears that there is something to look at.
    fn tell<T>(&self, told: oneshot::Sender<T>, outcome: T) {
        let _ = told.send(outcome); // the log's loop may be gone
        let _ = self.done.try_send(Done::Told); // it looks whenever there is something, and there is much if this is full
    }
}
