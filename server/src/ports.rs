//! What the system knows of this process and of its machine: a port, since a simulated node has neither. INFO and MEMORY report it. A
//! long script also learns here that the process is to stop.

use std::time::Duration;

/// See the file's head.
pub trait Process {
    /// As it is now; nothing where there is nobody to ask.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// The longest that the disk took to make the log durable, since this was asked last.
    fn take_longest_sync(&self) -> Duration {
        Duration::ZERO
    }

    /// Has the allocator give back to the system what is not used.
    fn release_memory(&self) {}

    /// Reports to the program that has started this process that the start has succeeded. It may be called more than once.
    fn report_ready(&self) {}

    /// Blocks the calling thread, for DEBUG SLEEP.
    fn sleep(&self, _duration: Duration) {}

    /// Stops the process for `SHUTDOWN NOSAVE` as SIGTERM does, which works even if a script blocks the event loop.
    fn request_stop(&self) {}

    /// Whether SIGTERM or SIGINT has arrived, even if the event loop has not noticed yet.
    fn is_stop_requested(&self) -> bool {
        false
    }

    /// Why the process is stopping, if a signal or [`Self::request_stop`] has asked for that.
    fn stop_cause(&self) -> Option<StopCause> {
        None
    }
}

/// A request to stop the process that does not come through the event loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    /// SIGTERM.
    Terminate,
    /// SIGINT.
    Interrupt,
    /// `SHUTDOWN NOSAVE` during a long script.
    ShutdownNosave,
}

impl Process for () {}

/// Figures of a process, and of its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Memory that it has, in bytes.
    pub resident_bytes: u64,
    /// Memory of the machine, in bytes.
    pub total_bytes: u64,
    /// Time on a processor: of all threads, for itself and in the system.
    pub cpu: (Duration, Duration),
    /// The same for the thread of the event loop.
    pub main_cpu: (Duration, Duration),
    /// Name and release of the system, and the kind of machine.
    pub system: String,
    /// The program's path.
    pub executable: String,
}
