//! Threads that run their own async runtime.

use tokio::runtime::{Builder, LocalOptions};

use crate::errors::RunError;

/// Starts a thread that runs one future to completion. Returns when the thread's runtime has been
/// built. It has no sockets or signals, so that the thread sleeps on a futex, which is cheaper to wake.
pub(crate) fn spawn_thread<F: Future<Output = ()> + 'static>(
    name: &'static str,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<(), RunError> {
    spawn_with(name, Builder::enable_time, work)
}

/// Like [`spawn_thread`], with the drivers that `enable` selects.
pub(super) fn spawn_with<F: Future<Output = ()> + 'static>(
    name: &'static str,
    enable: fn(&mut Builder) -> &mut Builder,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<(), RunError> {
    let failed = |source| RunError::Thread { name, source };
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let run = move || {
        let options = LocalOptions::default();
        let runtime = match enable(&mut Builder::new_current_thread()).build_local(options) {
            Ok(runtime) => runtime,
            Err(error) => return drop(sender.send(error)),
        };
        drop(sender);
        let _context = runtime.enter();
        runtime.block_on(work());
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map_err(failed)?;
    receiver.recv().map_or(Ok(()), |error| Err(failed(error)))
}
