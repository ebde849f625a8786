//! Ctrl-C where it does not simply end the tool: at the prompt it ends MONITOR and SUBSCRIBE, and long searches print what they have found.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::signal::unix::{SignalKind, signal};

use crate::client::Socket;

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(super) struct Interrupts(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    was_hit: AtomicBool,
    /// What is ended by the next one.
    listening: Mutex<Option<Socket>>,
    /// Whether the first one is only noted where nothing listens.
    are_noted: bool,
}

impl Interrupts {
    /// For a search: the first one is noted, the second ends the process.
    pub(super) fn noted() -> io::Result<Self> {
        Self::watched(Shared { are_noted: true, ..Shared::default() })
    }

    /// For a prompt: one ends what listens, or the process.
    pub(super) fn of_prompt() -> io::Result<Self> {
        Self::watched(Shared::default())
    }

    fn watched(shared: Shared) -> io::Result<Self> {
        let shared = Arc::new(shared);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let entered = runtime.enter();
        let mut signals = signal(SignalKind::interrupt())?;
        drop(entered);
        let own = Arc::clone(&shared);
        std::thread::spawn(move || {
            runtime.block_on(async {
                while signals.recv().await.is_some() {
                    own.hit();
                }
            });
        });
        Ok(Self(shared))
    }

    /// Whether there was one since the last time that this was asked.
    pub(crate) fn take(&self) -> bool {
        self.0.was_hit.swap(false, Ordering::SeqCst)
    }

    /// Whether there was one.
    pub(super) fn was_hit(&self) -> bool {
        self.0.was_hit.load(Ordering::SeqCst)
    }

    /// Has the next one end this socket, or nothing.
    pub(super) fn end(&self, socket: Option<Socket>) {
        *self.0.listening.lock().unwrap_or_else(PoisonError::into_inner) = socket;
    }
}

impl Shared {
    fn hit(&self) {
        let listening = self.listening.lock().unwrap_or_else(PoisonError::into_inner).take();
        let was_hit = self.was_hit.swap(true, Ordering::SeqCst);
        match listening {
            Some(socket) => socket.end(),
            None if self.are_noted && !was_hit => {}
            None => std::process::exit(1),
        }
    }
}
