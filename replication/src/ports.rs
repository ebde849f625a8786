//! The traits through which replication uses the clock, the network and the disk. `server`
//! implements them with tokio and real files, and `sim` with turmoil and injected faults. This
//! crate has no simulation switch, so the simulator runs the production code.
//!
//! The traits are used as trait objects, so that this crate is compiled once and not for each
//! implementation. The cost is one indirect call per system call, and one allocation per sync.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// A boxed future that stays on its thread.
///
/// The body of an `async fn` is compiled again in every codegen unit that awaits it, with that
/// unit's optimization level. Large functions that other crates call return this type instead.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Like [`LocalBoxFuture`], for the driver and its links, which another thread can take over.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A source of time. The monotonic clock drives leases, log time and timeouts, and must keep
/// counting while the machine is suspended.
pub trait Clock: Send + Sync {
    /// Time since an arbitrary origin. It never goes backwards.
    fn monotonic(&self) -> Duration;
    /// Wall-clock microseconds since the Unix epoch. May jump.
    fn wall_us(&self) -> u64;
    /// Wall-clock milliseconds since the Unix epoch. May jump.
    fn wall_ms(&self) -> u64 {
        self.wall_us() / 1000
    }
}

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A task that is aborted when this handle is dropped.
#[must_use]
pub struct Task(pub JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The network between nodes: TCP, optionally with TLS. With TLS, a `PermissionDenied` error from
/// any operation, including a read, means that the remote end is not trusted.
pub trait Net: Send + Sync {
    /// Starts a task of the transport. No two of them may run at the same time.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> Task;
    /// Looks up the addresses of a host name or an IP address. This may take any time.
    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
    /// Listens on `address`.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
    /// Connects to an address of `host`. With TLS, the certificate must match `host`. Callers apply
    /// a timeout.
    fn connect<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;
}

/// Listens on the first of `addresses` that can be bound, and returns that address too.
///
/// # Errors
/// The error for the last address.
pub async fn bind_first(
    net: &dyn Net,
    addresses: Vec<SocketAddr>,
) -> io::Result<(Box<dyn Listener>, SocketAddr)> {
    let mut last_error = io::Error::other("the host name resolves to no address");
    for address in addresses {
        match net.bind(address).await {
            Ok(listener) => return Ok((listener, address)),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// The most connections of a peer port or an HTTP port, if there are enough file descriptors.
pub const LISTENER_CONNECTIONS_MAX: usize = 128;

/// A port that [`Net::bind`] has bound.
pub trait Listener: Send {
    /// Accepts one connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;
    /// Returns how many accepted connections may be open at once.
    fn connections_max(&self) -> usize {
        LISTENER_CONNECTIONS_MAX
    }
}

/// An accepted connection and its remote address.
pub type Accepted = (Box<dyn Stream>, SocketAddr);

/// The data directory: a flat set of named files, locked by this process and shared by two of its
/// threads.
pub trait Disk: Send + Sync + 'static {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Creates a file that must not exist. Its name is durable only after `sync_directory`.
    ///
    /// # Errors
    /// `AlreadyExists` if the file exists, or `StorageFull` if the disk has no space.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Returns the names of all files, in no particular order.
    ///
    /// # Errors
    /// The error of the operating system.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Renames, replacing `to`. Durable only after `sync_directory`.
    ///
    /// # Errors
    /// `NotFound` if `from` does not exist.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Renames without replacing. Durable only after `sync_directory`.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists, and otherwise the errors of `rename`.
    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        if self.list()?.iter().any(|name| name == to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.rename(from, to)
    }
    /// Removes a file. Durable only after `sync_directory`.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all earlier creations, renames and removals durable.
    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>>;
    /// Returns the free space in bytes. Used to maintain the reserve that lets a node recover from
    /// a full disk.
    ///
    /// # Errors
    /// The error of the operating system.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Returns a value that distinguishes a file from all of its copies, even those on other
    /// machines. Returns `None` if the system provides no such value.
    ///
    /// The value is derived from the creation time, but may be compared only for equality. File
    /// headers store its low 64 bits.
    ///
    /// # Errors
    /// The same errors as `open`.
    fn creation_id(&self, _name: &str) -> io::Result<Option<u128>> {
        Ok(None)
    }
    /// Returns how long another process, such as a backup tool, has been reading the directory's
    /// files one after another. With several readers, returns the longest duration. Returns `None`
    /// if there is no reader or the system cannot detect one.
    fn external_read_duration(&self) -> Option<Duration> {
        None
    }
    /// Returns whether another process may be making a copy that is yet to read the file `end-of-log`.
    /// Only copies that begin after the first call count, which leaves out the reads at startup.
    fn copying(&self) -> Copying {
        Copying::Unknown
    }
    /// Returns 128 bits of system entropy, for the storage id, the cluster secret and nonces.
    /// Returns `None` if all randomness must come from the seed, as in a simulation.
    fn random_id(&self) -> Option<u128> {
        None
    }
    /// Returns the file's path for error messages.
    fn describe(&self, name: &str) -> String;
}

/// The result of [`Disk::copying`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copying {
    /// The system cannot tell.
    Unknown,
    /// No copy is being made.
    No,
    /// The oldest copy began at most this long ago.
    For(Duration),
}

/// An open file with positional reads and writes. A write is durable once a `sync` that began after
/// it has succeeded.
#[allow(clippy::len_without_is_empty)] // a file is not a collection
pub trait File: Send + 'static {
    /// Returns a second handle, so that the file can be synced in the background while it is
    /// written. No reply depends on such a sync.
    ///
    /// # Errors
    /// Fails if too many files are open.
    fn try_clone(&self) -> io::Result<Box<dyn File>>;
    /// Length in bytes.
    ///
    /// # Errors
    /// The error of the operating system.
    fn len(&self) -> io::Result<u64>;
    /// Evicts the file's clean pages from the page cache, so that the next read comes from the
    /// disk.
    fn drop_cache(&self) {}
    /// Truncates the file, or extends it with zeroes.
    ///
    /// # Errors
    /// `StorageFull` if the disk has no space, or another error of the operating system.
    fn set_len(&mut self, bytes: u64) -> io::Result<()>;
    /// Extends the file with zeroes by reserving space without writing it. Later writes to that
    /// space take longer to sync than writes over explicitly written zeroes.
    ///
    /// # Errors
    /// `Unsupported` if the OS or the file system cannot preallocate.
    fn allocate(&mut self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Reads up to `buffer.len()` bytes; 0 means end of file.
    ///
    /// # Errors
    /// The error of the operating system.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// `StorageFull` if the disk has no space. After any error, some bytes may have been written.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Writes `bytes` zeroes, which small writes will replace.
    ///
    /// # Errors
    /// See [`Self::write_at`].
    fn write_zeroes(&mut self, bytes: u64, offset: u64) -> io::Result<()> {
        self.write_at(&vec![0; bytes as usize], offset)
    }
    /// Makes the file's contents durable. A failure may drop dirty pages, so it is never retried
    /// and the node stops.
    fn sync(&mut self) -> LocalBoxFuture<'_, io::Result<()>>;
}
