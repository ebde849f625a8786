//! Keeps slow syncs from blocking the event loop of a single node, whose log writer shares the
//! event loop's thread.
//!
//! Another thread makes the system call. While the disk is fast, the caller blocks until it is
//! done, because the writes that arrive in the meantime then form one batch. Otherwise the caller
//! yields to the other tasks.

use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::errors::RunError;

/// The longest time for which a sync blocks the event loop.
const BLOCK_MAX: Duration = Duration::from_millis(5);

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    static JOBS: OnceCell<mpsc::Sender<Job>> = const { OnceCell::new() };
    static WAS_SLOW: Cell<bool> = const { Cell::new(false) };
}

/// Starts a thread that performs the calling thread's syncs of the data directory from now on.
pub(crate) fn offload_syncs() -> Result<(), RunError> {
    let (name, caller) = ("steadfast-fsync", thread::current());
    let (sender, jobs) = mpsc::channel::<Job>();
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || {
        for job in jobs {
            job();
            caller.unpark();
        }
    });
    spawned.map_err(|source| RunError::Thread { name, source })?;
    JOBS.with(|jobs| drop(jobs.set(sender)));
    Ok(())
}

/// Calls `sync`, on another thread if this thread has called [`offload_syncs`].
pub(super) async fn run(sync: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let Some(jobs) = JOBS.with(|jobs| jobs.get().cloned()) else { return sync() };
    let (sender, receiver) = oneshot::channel();
    let started = Instant::now();
    // If the thread has exited, the job is dropped, and the receiver reports that.
    drop(jobs.send(Box::new(move || drop(sender.send((sync(), started.elapsed()))))));
    while !WAS_SLOW.get()
        && receiver.is_empty()
        && let Some(left) = BLOCK_MAX.checked_sub(started.elapsed())
    {
        thread::park_timeout(left);
    }
    let (result, took) =
        receiver.await.map_err(|_| io::Error::other("the thread for syncs has exited"))?;
    WAS_SLOW.set(took > BLOCK_MAX);
    result
}
