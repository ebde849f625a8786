//! Threads that run their own async runtime.

use tokio::runtime::{Builder, LocalOptions};

use crate::errors::RunError;

/// Starts a thread that runs one future to completion. Returns when the thread's runtime has been
/// built.
pub(crate) fn spawn_thread<F: Future<Output = ()> + 'static>(
    name: &'static str,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<(), RunError> {
    let failed = |source| RunError::Thread { name, source };
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let run = move || {
        let options = LocalOptions::default();
        let runtime = match Builder::new_current_thread().enable_all().build_local(options) {
            Ok(runtime) => runtime,
            Err(error) => return drop(sender.send(error)),
        };
        drop(sender);
        // A wake-up of the future passed to `block_on` costs system calls, even if it comes from
        // the same thread. A task is only queued. The panic hook reports a panic of the task.
        let _context = runtime.enter();
        drop(runtime.block_on(runtime.spawn_local(work())));
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map_err(failed)?;
    receiver.recv().map_or(Ok(()), |error| Err(failed(error)))
}
