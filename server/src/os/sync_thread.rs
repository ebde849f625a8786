//! Keeps syncs from blocking the event loop if the log writer shares its thread, as it does
//! unless every write is synced. Another thread makes the system call, and the caller yields to the other tasks.

use std::cell::OnceCell;
use std::io;
use std::sync::mpsc;
use std::thread;

use tokio::sync::oneshot;

use crate::errors::RunError;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    static JOBS: OnceCell<mpsc::Sender<Job>> = const { OnceCell::new() };
}

/// Starts a thread that performs the calling thread's syncs of the data directory from now on.
pub(crate) fn offload_syncs() -> Result<(), RunError> {
    let name = "steadfast-fsync";
    let (sender, jobs) = mpsc::channel::<Job>();
    let run = move || jobs.into_iter().for_each(|job| job());
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned.map_err(|source| RunError::Thread { name, source })?;
    JOBS.with(|jobs| drop(jobs.set(sender)));
    Ok(())
}

/// Calls `sync`, on another thread if this thread has called [`offload_syncs`].
pub(super) async fn run(sync: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let Some(jobs) = JOBS.with(|jobs| jobs.get().cloned()) else { return sync() };
    let (sender, receiver) = oneshot::channel();
    // If the thread has exited, the job is dropped, and the receiver reports that.
    drop(jobs.send(Box::new(move || drop(sender.send(sync())))));
    receiver.await.map_err(|_| io::Error::other("the thread for syncs has exited"))?
}
