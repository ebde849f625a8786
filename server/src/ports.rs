//! The traits through which a node reaches its surroundings, besides those of `steadfast_replication::ports`. `os` implements them for
//! the real system, and the simulator has its own implementations.

use std::borrow::Cow;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use steadfast_core::entry::Request;
use steadfast_core::machine::StateMachine;
use steadfast_replication::ports::Net;

use crate::config::{Config, TlsError, TlsSettings};

/// The process that a node runs in. INFO and MEMORY report its usage, and a long script learns here that the process is to stop.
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

/// The resource usage of a process, and facts about its machine.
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

/// Follows the entries that are applied: the simulator checks them, and the `steadfast` program records which one is running.
pub trait Observer {
    /// The data directory was opened, and this start's incarnation drawn.
    fn opened(&self, _incarnation: u64) {}
    /// The entry at `index` is about to be applied.
    fn applying(&self, _index: u64) {}
    /// The next request of the entry is about to run, or with `None`, a batch has ended.
    fn running(&self, _request: Option<&Request<'_>>) {}
    /// The log has been replayed, and the node serves clients from now on.
    fn serving(&self) {}
    /// The bytes that the state machine gets for an entry. The simulator alters them on one node to make that node diverge.
    fn payload_to_apply<'p>(&self, _index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        Cow::Borrowed(payload)
    }
    /// An entry was applied.
    fn applied(&self, _index: u64, _term: u64, _payload: &[u8], _machine: &StateMachine) {}
    /// A snapshot replaced the state.
    fn restored(&self, _machine: &StateMachine) {}
}

impl Observer for () {}

/// Activates the certificates that [`Listeners::read_tls`] has read.
pub type Renewal = Box<dyn FnOnce()>;

/// Accepts a waiting connection without the event loop, or fails with `WouldBlock`.
pub type Acceptor<S> = Box<dyn Fn() -> io::Result<(S, SocketAddr)>>;

/// The network for clients: plain TCP, and optionally TLS, Unix sockets and I/O without the event loop. The simulator has only TCP.
pub trait Listeners: Net {
    /// As `bind`, for clients that speak TLS. A stream that is accepted shakes hands when it is first used, and fails if that takes long.
    fn bind_tls(
        &self,
        _host: &str,
        _port: u16,
    ) -> impl Future<Output = io::Result<Self::Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// Like `bind` or `bind_tls`, but without the event loop, for CONFIG SET. It blocks while it resolves a host name.
    ///
    /// # Errors
    /// The system's reason why it cannot listen there.
    fn bind_now(&self, _host: &str, _port: u16, _speaks_tls: bool) -> io::Result<Self::Listener> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// A Unix socket at this path, with these permissions from its beginning; 0 leaves them to the umask. It goes with the listener. The
    /// address of what is accepted there says nothing.
    fn bind_unix(
        &self,
        _path: &str,
        _permissions: u32,
    ) -> impl Future<Output = io::Result<Self::Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// Reads the certificates and keys that these settings name.
    ///
    /// # Errors
    /// The certificates cannot be used. The previous ones stay in use.
    fn read_tls(&self, _settings: &TlsSettings) -> Result<Renewal, TlsError> {
        Ok(Box::new(|| ()))
    }
    /// Returns a function that accepts connections of `listener` while a script blocks the event loop.
    fn acceptor(&self, _listener: &Self::Listener) -> Acceptor<Self::Stream> {
        Box::new(|| Err(io::ErrorKind::WouldBlock.into()))
    }
    /// Reads while a script blocks the event loop. Returns 0 at the end of the stream. The caller must wake the stream's task afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived.
    fn read_now(&self, _stream: &mut Self::Stream, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
    /// Writes while a script blocks the event loop. The caller must wake the stream's task afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full. The next write must then begin with the same bytes.
    fn write_now(&self, _stream: &mut Self::Stream, _bytes: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Changes the client listeners from one configuration to another. Open connections stay.
pub(crate) trait Reconfigure {
    /// Tests whether `apply` would succeed now, and changes nothing.
    fn check(&self, _before: &Config, _after: &Config) -> Result<(), ListenError> {
        Ok(())
    }
    /// Makes the whole change, or none of it.
    fn apply(&mut self, _before: &Config, _after: &Config) -> Result<(), ListenError> {
        Ok(())
    }
}

/// A node without listeners.
impl Reconfigure for () {}

/// Why CONFIG SET cannot change the listeners.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(TlsError),
    /// The node cannot listen at the `address` that `setting` asks for.
    #[error("cannot listen for clients on {address}: {source}")]
    Bind {
        /// The name of the setting.
        setting: &'static str,
        /// The host and the port.
        address: String,
        /// The system's reason.
        source: io::Error,
    },
}
