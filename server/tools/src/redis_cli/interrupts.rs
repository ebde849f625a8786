//! Ctrl-C handling. At the prompt, Ctrl-C ends MONITOR and SUBSCRIBE. During a long scan, it stops
//! the scan and prints the partial results.

use std::io;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use socket2::Socket;

use crate::signals::{StopSignal, on_stop_signal};

/// A handle to the signal handler.
#[derive(Clone, Debug, Default)]
pub(super) struct Interrupts(Arc<InterruptState>);

#[derive(Debug, Default)]
struct InterruptState {
    interrupted: AtomicBool,
    /// The socket to shut down on the next interrupt.
    socket_to_close: Mutex<Option<Socket>>,
    /// If set, the first interrupt sets a flag instead of exiting the process. Applies only when no
    /// socket is registered.
    defers_first: bool,
}

impl Interrupts {
    /// Installs a handler for scans. The first interrupt sets a flag, and the second exits the
    /// process.
    pub(super) fn deferred() -> io::Result<Self> {
        Self::install(InterruptState { defers_first: true, ..InterruptState::default() })
    }

    /// Installs a handler for the prompt. An interrupt shuts down the registered socket, or exits
    /// the process if there is none.
    pub(super) fn for_prompt() -> io::Result<Self> {
        Self::install(InterruptState::default())
    }

    fn install(initial_state: InterruptState) -> io::Result<Self> {
        let shared = Arc::new(initial_state);
        let state = Arc::clone(&shared);
        // The handler stays installed until the process ends.
        std::mem::forget(on_stop_signal(move |signal| state.on_signal(signal))?);
        Ok(Self(shared))
    }

    /// Returns whether an interrupt has occurred, and clears the flag.
    pub(crate) fn check_and_clear(&self) -> bool {
        self.0.interrupted.swap(false, Ordering::SeqCst)
    }

    /// Returns whether an interrupt has occurred.
    pub(super) fn interrupted(&self) -> bool {
        self.0.interrupted.load(Ordering::SeqCst)
    }

    /// Sets or clears the socket that the next interrupt shuts down.
    pub(super) fn set_socket_to_close(&self, socket: Option<Socket>) {
        *self.0.socket_to_close.lock().unwrap_or_else(PoisonError::into_inner) = socket;
    }
}

impl InterruptState {
    fn on_signal(&self, signal: StopSignal) {
        // Only Ctrl-C returns to the prompt. A scan may be blocked on a server that does not
        // reply, and `timeout` sends no second signal.
        if !signal.is_ctrl_c() {
            signal.exit();
        }
        let socket_to_close =
            self.socket_to_close.lock().unwrap_or_else(PoisonError::into_inner).take();
        let interrupted = self.interrupted.swap(true, Ordering::SeqCst);
        match socket_to_close {
            // This wakes the blocked reader. The socket may already be closed.
            Some(socket) => drop(socket.shutdown(Shutdown::Both)),
            None if self.defers_first && !interrupted => {}
            None => std::process::exit(1),
        }
    }
}
