//! Makes every catchable signal that would end a tool act as Ctrl-C does. These are the *stop
//! signals*.
//!
//! A tool that can wait or poll for them uses [`StopSignals`]. A tool that may block in a system
//! call cleans up in [`on_stop_signal`]. The newest of these listeners gets the signal. Without a
//! listener, the signal ends the process. After a signal, print only through `progress`, because
//! the terminal may be gone.

use std::ffi::c_int;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{io, process, thread};

use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use tokio::sync::watch;

/// A signal other than SIGINT is ignored for this long after the previous one. `timeout` and a
/// closing terminal send theirs twice, which must not count as a second Ctrl-C.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

type Handler = dyn Fn(StopSignal) + Send + Sync;

/// The handlers, oldest first. `None` until the thread that calls them has started.
static HANDLERS: Mutex<Option<Vec<Weak<Handler>>>> = Mutex::new(None);

/// A signal that asks the tool to stop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StopSignal(c_int);

impl StopSignal {
    /// Returns whether the signal is SIGINT.
    pub(crate) fn is_ctrl_c(self) -> bool {
        self.0 == libc::SIGINT
    }

    /// Ends the process, with the status that a shell reports for this signal.
    pub(crate) fn exit(self) -> ! {
        // A shell ends its script only if Ctrl-C has really killed the command.
        if self.is_ctrl_c() && !is_init_process() {
            let _ = emulate_default_handler(self.0);
        }
        process::exit(128 + self.0)
    }
}

/// Keeps a handler of [`on_stop_signal`] installed until it is dropped.
#[must_use]
pub(crate) struct SignalGuard {
    _handler: Arc<Handler>,
}

/// Calls `handler` on another thread for each stop signal. The process continues, unless the
/// handler calls [`StopSignal::exit`].
pub(crate) fn on_stop_signal(
    handler: impl Fn(StopSignal) + Send + Sync + 'static,
) -> io::Result<SignalGuard> {
    let mut handlers = HANDLERS.lock().unwrap_or_else(PoisonError::into_inner);
    if handlers.is_none() {
        let signals = Signals::new(stop_signal_numbers())?;
        thread::Builder::new().name("steadfast-signals".to_owned()).spawn(|| dispatch(signals))?;
    }
    let handler: Arc<Handler> = Arc::new(handler);
    let handlers = handlers.get_or_insert_default();
    handlers.retain(|handler| handler.strong_count() > 0);
    handlers.push(Arc::downgrade(&handler));
    Ok(SignalGuard { _handler: handler })
}

/// Lets stop signals end a tool that is the first process of a container. The kernel discards the
/// signals that such a process does not handle.
pub(crate) fn handle_if_init_process() {
    if is_init_process() {
        // The thread outlives the guard. If it cannot start, the tool still works.
        drop(on_stop_signal(|signal| signal.exit()));
    }
}

/// Receives the stop signals. While this value exists, they do not end the process.
pub(crate) struct StopSignals {
    arrived: watch::Receiver<u64>,
    received: u64,
    _guard: SignalGuard,
}

impl StopSignals {
    /// Starts to receive signals. This needs no async runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        let (sender, arrived) = watch::channel(0);
        let guard = on_stop_signal(move |_| sender.send_modify(|count| *count += 1))?;
        Ok(Self { arrived, received: 0, _guard: guard })
    }

    /// Resolves once for each signal. No signal is lost if the future is dropped.
    pub(crate) async fn recv(&mut self) {
        let arrived = self.arrived.wait_for(|count| *count > self.received).await;
        arrived.expect("the guard keeps the sender");
        self.received += 1;
    }

    /// Returns whether any signal has arrived since [`Self::listen`].
    pub(crate) fn has_arrived(&self) -> bool {
        *self.arrived.borrow() > 0
    }
}

fn dispatch(mut signals: Signals) {
    let mut previous: Option<Instant> = None;
    for signal in signals.forever().map(StopSignal) {
        if !signal.is_ctrl_c() && previous.is_some_and(|at| at.elapsed() < REPEAT_INTERVAL) {
            continue;
        }
        previous = Some(Instant::now());
        let handlers = HANDLERS.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = handlers.iter().flatten().rev().find_map(Weak::upgrade);
        drop(handlers);
        match newest {
            Some(handler) => handler(signal),
            None => signal.exit(),
        }
    }
}

/// Returns the signals that end a process by default, apart from those that report a fault of the
/// program. Rust turns SIGPIPE into a failed write.
fn stop_signal_numbers() -> Vec<c_int> {
    let mut numbers = vec![libc::SIGINT, libc::SIGTERM, libc::SIGQUIT, libc::SIGABRT];
    numbers.extend([libc::SIGUSR1, libc::SIGUSR2, libc::SIGXCPU, libc::SIGXFSZ]);
    numbers.extend([libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF]);
    #[cfg(target_os = "linux")]
    {
        numbers.extend([libc::SIGIO, libc::SIGPWR, libc::SIGSTKFLT]);
        // Valgrind and QEMU reserve the highest numbers.
        numbers.extend(libc::SIGRTMIN()..libc::SIGRTMAX() - 2);
    }
    if !ignores_hangup() {
        numbers.push(libc::SIGHUP);
    }
    numbers
}

/// Returns whether the process was started with SIGHUP ignored, as by `nohup`.
#[allow(unsafe_code)] // calls the C library
fn ignores_hangup() -> bool {
    // SAFETY: all zeros is a valid `sigaction`. Without a new action, the call only fills it in.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

fn is_init_process() -> bool {
    process::id() == 1
}
