//! The server's interfaces to the operating system, in addition to those in
//! `steadfast_replication::ports`. `os` implements them for the real system, and the simulator has
//! its own implementations.

use std::borrow::Cow;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::entry::Request;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;
use steadfast_replication::ports::Stream;
use steadfast_replication::types::{EarlierRuns, LogTimeReading};
use steadfast_status::PeerTrust;

use crate::config::{Config, LogSettings, TlsError, TlsSettings};

/// The process that a node runs in. INFO and MEMORY report its resource usage, and long-running
/// scripts poll it for stop requests.
pub trait Process {
    /// Returns the current resource usage, or zeros if it is not available.
    fn usage(&self) -> ProcessUsage {
        ProcessUsage::default()
    }

    /// Returns the duration of the slowest log sync since the previous call.
    fn take_longest_sync(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether the allocator has a file to use when memory is exhausted.
    fn can_spill(&self) -> bool {
        false
    }

    /// Returns the bytes that the allocator has placed in a file for lack of memory, and their
    /// peak.
    fn spilled_bytes(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Returns how long background work should pause now, so that the kernel does not throttle the
    /// process. Call it after each step.
    /// Each of its steps costs about `weight` ordinary ones.
    fn pause_for_cpu_quota(&self, _weight: u32) -> Duration {
        Duration::ZERO
    }

    /// Makes the allocator return unused memory to the OS.
    fn release_memory(&self) {}

    /// Notifies the parent process or service manager that startup succeeded. It may be called more
    /// than once.
    fn report_ready(&self) {}

    /// Fills `bytes` with cryptographically secure random data.
    ///
    /// # Errors
    /// The system cannot provide entropy.
    fn fill_entropy(&self, _bytes: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Applies log settings after `CONFIG SET`.
    fn configure_logging(&self, _settings: &LogSettings) {}

    /// Blocks the calling thread, for DEBUG SLEEP.
    fn sleep(&self, _duration: Duration) {}

    /// Stops the process the same way as SIGTERM. `SHUTDOWN NOSAVE` uses this because it works even
    /// while a script blocks the event loop.
    fn request_stop(&self) {}

    /// Ends the process immediately with exit code 1, without sending any more replies.
    fn exit(&self) {}

    /// Whether SIGTERM or SIGINT has arrived, even if the event loop has not noticed yet.
    fn is_stop_requested(&self) -> bool {
        false
    }

    /// Returns why the process is stopping, if a signal or [`Self::request_stop`] requested it.
    fn stop_cause(&self) -> Option<StopCause> {
        None
    }

    /// Returns the result of the latest checks of the node's files. Does not read the disk.
    fn file_report(&self) -> FileReport {
        FileReport::default()
    }

    /// Returns the issuers of this node's certificates and its trusted CAs, if peers use TLS.
    fn peer_trust(&self) -> Option<PeerTrust> {
        None
    }
}

/// What the checks of a node's configuration, certificates and data directory have found.
#[derive(Debug, Clone, Default)]
pub struct FileReport {
    /// The name and the message of each health problem. None of them makes the node unready.
    pub warnings: Vec<(&'static str, String)>,
    /// The Unix time up to which a running `steadfast archive` has stored the log.
    pub archived_ms: Option<u64>,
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

/// The resource usage of a process, and information about its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// The resident set size, in bytes.
    pub resident_bytes: u64,
    /// Memory of the machine, in bytes.
    pub total_bytes: u64,
    /// The user and system CPU time of all threads.
    pub cpu: (Duration, Duration),
    /// The user and system CPU time of the event loop thread.
    pub main_cpu: (Duration, Duration),
    /// The OS name and release, and the machine architecture.
    pub system: String,
    /// The program's path.
    pub executable: String,
}

/// Observes log entries as they are applied. The simulator uses it to check the entries, and the
/// `steadfast` binary uses it to record which entry is being applied.
pub trait Observer {
    /// The data directory was opened, and this run's incarnation was chosen. Returns what is known
    /// about the node's earlier processes.
    fn opened(&self, _incarnation: u64) -> EarlierRuns {
        EarlierRuns::default()
    }
    /// The Raft driver is about to start, and will publish its state in this status.
    fn driver_starting(&self, _status: &Arc<Status>) {}
    /// The node had lost its disk, and its cluster has given this run a higher incarnation.
    fn incarnation_raised(&self, _incarnation: u64) {}
    /// A batch of entries is about to be applied, at this time.
    fn log_time_read(&self, _reading: LogTimeReading) {}
    /// The entry at `index` is about to be applied.
    fn applying(&self, _index: u64) {}
    /// The next request in the entry is about to run. `None` marks the end of a batch.
    fn running(&self, _request: Option<&Request<'_>>) {}
    /// The log has been replayed, and the node serves clients from now on.
    fn serving(&self) {}
    /// Returns the bytes that the state machine receives for an entry. The simulator alters them on
    /// one node to make that node diverge.
    fn payload_to_apply<'p>(&self, _index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        Cow::Borrowed(payload)
    }
    /// The entry that is being applied has named this key for eviction, and the key stays.
    fn victim_spared(&self, _key: &[u8]) {}
    /// An entry was applied.
    fn applied(&self, _index: u64, _term: u64, _payload: &[u8], _machine: &StateMachine) {}
    /// The log has cancelled this many requests, which the node had skipped while on hold.
    fn cancelled(&self, _requests: u64) {}
    /// A snapshot replaced the state.
    fn restored(&self, _machine: &StateMachine) {}
    /// A reply with jobs is about to be written, or has been.
    fn pops_changed(&self, _progress: PopProgress) {}
    /// Returns the last incarnation that has served clients before this one, and what is certain about
    /// its pops.
    fn earlier_pops(&self) -> Option<(u64, PopProgress)> {
        None
    }
}

/// How far a process has come with the replies to its blocking pops, by the indexes of their entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PopProgress {
    /// Up to this entry, it has sent each reply, or logged that it has not.
    pub sent_through: u64,
    /// It has sent no reply of a later entry.
    pub popped_through: u64,
}

impl Observer for () {}

/// Activates the certificates that [`Listeners::read_tls`] has read.
pub type TlsActivation = Box<dyn FnOnce()>;

/// Accepts a pending connection, bypassing the event loop. Fails with `WouldBlock` if there is
/// none.
pub type Acceptor<S> = Box<dyn Fn() -> io::Result<(S, SocketAddr)>>;

/// The client-facing network. Plain TCP is required. TLS, Unix sockets and accepting connections
/// during a script are optional, and the simulator does not implement them.
///
/// This trait is a type parameter and not a trait object, because every request passes through it.
pub trait Listeners: Clone + 'static {
    /// A client's connection.
    type Stream: Stream + 'static;
    /// A bound listener.
    type Listener: 'static;
    /// Binds `host:port`.
    fn bind(&self, host: &str, port: u16) -> impl Future<Output = io::Result<Self::Listener>>;
    /// Accepts one connection, and returns it with the client's address.
    fn accept(
        &self,
        listener: &mut Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>>;
    /// Returns the local address of an accepted stream, if it is available.
    fn local_address(&self, _stream: &Self::Stream) -> Option<SocketAddr> {
        None
    }
    /// Enables TCP keepalive on an accepted stream after the given idle time. Zero disables it.
    ///
    /// # Errors
    /// Returns the OS error.
    fn keep_alive(&self, _stream: &Self::Stream, _idle: Duration) -> io::Result<()> {
        Ok(())
    }
    /// Like `bind`, but for TLS clients. An accepted stream performs its handshake on first use,
    /// and fails if the handshake times out.
    fn bind_tls(
        &self,
        _host: &str,
        _port: u16,
    ) -> impl Future<Output = io::Result<Self::Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// Like `bind` or `bind_tls`, but synchronous, for CONFIG SET. It blocks while it resolves a
    /// host name.
    ///
    /// # Errors
    /// The address cannot be bound.
    fn bind_now(&self, _host: &str, _port: u16, _uses_tls: bool) -> io::Result<Self::Listener> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Binds a Unix socket at the given path. The socket has the given permissions before it
    /// accepts clients; 0 uses the umask. Dropping the listener removes the socket. The peer
    /// address of an accepted connection is meaningless.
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
    fn read_tls(&self, _settings: &TlsSettings) -> Result<TlsActivation, TlsError> {
        Ok(Box::new(|| ()))
    }
    /// Returns a function that accepts connections on `listener` while a script blocks the event
    /// loop.
    fn acceptor(&self, _listener: &Self::Listener) -> Acceptor<Self::Stream> {
        Box::new(|| Err(io::ErrorKind::WouldBlock.into()))
    }
    /// Returns whether the client has closed its side, even if the stream has not reported that yet.
    /// The caller keeps `is_watched` with the stream. It is false at first.
    fn has_peer_closed(_stream: &Self::Stream, _is_watched: &std::cell::Cell<bool>) -> bool {
        false
    }
    /// Returns how many bytes of an unfinished write may reach the socket all the same.
    fn unreported_bytes(_stream: &Self::Stream) -> usize {
        0
    }
    /// Reads while a script blocks the event loop. Returns 0 at the end of the stream. The caller
    /// must wake the stream's task afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived.
    fn read_now(&self, stream: &mut Self::Stream, buffer: &mut [u8]) -> io::Result<usize>;
    /// Writes while a script blocks the event loop. The caller must wake the stream's task
    /// afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full. The next write must then begin with the same bytes.
    fn write_now(&self, stream: &mut Self::Stream, bytes: &[u8]) -> io::Result<usize>;
}

/// Switches the client listeners from one configuration to another. Existing connections stay open.
pub(crate) trait Reconfigure {
    /// Checks whether `apply` would succeed now, without changing anything.
    fn check(&self, _before: &Config, _after: &Config) -> Result<(), ListenError> {
        Ok(())
    }
    /// Applies the change atomically.
    fn apply(&mut self, _before: &Config, _after: &Config) -> Result<(), ListenError> {
        Ok(())
    }
    /// Listens on the addresses in `scope`, and on no others. After a failure, the next call tries
    /// again.
    fn set_scope(&mut self, _config: &Config, _scope: ListenScope) {}
}

/// The configured TCP addresses on which a node listens for clients at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenScope {
    All,
    /// Only the loopback addresses, including those that a wildcard covers.
    Loopback,
}

/// A node without listeners.
impl Reconfigure for () {}

/// Why CONFIG SET cannot change the listeners.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(TlsError),
    /// The node cannot listen on the `address` that `setting` specifies.
    #[error("cannot listen for clients on {address}: {source}")]
    Bind {
        /// The name of the setting.
        setting: &'static str,
        /// The host and the port.
        address: String,
        /// The OS error.
        source: io::Error,
    },
}
