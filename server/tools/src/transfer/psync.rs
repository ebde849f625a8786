//! A replication client for a running Redis server (`PSYNC`). It receives a full RDB transfer, then
//! the stream of write commands.
//!
//! The client tracks the replication offset, so it can resume after a disconnect without applying
//! any command twice. It acknowledges only offsets that are durable on the target node, so `WAIT`
//! on the source can count the target as a replica.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_console::Info;
use steadfast_server::import::ImportError;
use steadfast_server::import::feed::{Feed, FeedError, ImportStep};
use steadfast_server::redis_format::{InputReader, RdbReader, ReadError, next_command};
use steadfast_server::resp::encode_command;
use tokio::sync::watch;

use crate::client::{self, ConnectError, Endpoint, Stream};

/// The interval between offset polls. It is also the socket read timeout, so that the reader can
/// periodically check for other work.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the source may be silent before the connection is considered dead. A primary sends a
/// ping every ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The length of the marker that ends an RDB transfer of unknown length.
const END_MARK_BYTES: usize = 40;

/// The address and credentials of the source server, and the progress of copying it.
#[derive(Clone)]
pub(super) struct Source {
    /// The endpoint's reply timeout must not exceed `POLL_INTERVAL`.
    pub(super) endpoint: Endpoint,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) progress: Arc<SyncProgress>,
}

/// State that the reader thread and the writer task share.
#[derive(Default)]
pub(super) struct SyncProgress {
    /// The replication offset up to which all writes are durable on the target node.
    pub(super) confirmed: AtomicU64,
    /// Set to stop the threads that read from the source.
    pub(super) stopped: AtomicBool,
}

/// A connection to the source. While commands are streaming, it acknowledges the confirmed offset
/// once per second.
struct ReplicationLink {
    stream: Stream,
    progress: Arc<SyncProgress>,
    sends_acks: bool,
    last_ack: Instant,
    last_received: Instant,
}

impl ReplicationLink {
    fn write(&mut self, args: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(args, &mut request);
        self.stream.write_all(&request)?;
        self.stream.flush()
    }

    fn acknowledge(&mut self) -> io::Result<()> {
        self.last_ack = Instant::now();
        let confirmed = self.progress.confirmed.load(Ordering::Acquire);
        self.write(&["REPLCONF", "ACK", &confirmed.to_string()])
    }
}

impl Read for ReplicationLink {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.progress.stopped.load(Ordering::Relaxed) {
                return Ok(0);
            }
            if self.sends_acks && self.last_ack.elapsed() >= ACK_INTERVAL {
                self.acknowledge()?;
            }
            match self.stream.read(buffer) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) =>
                {
                    if self.last_received.elapsed() > IDLE_TIMEOUT {
                        return Err(io::Error::new(
                            io::ErrorKind::TimedOut,
                            "timed out waiting for data",
                        ));
                    }
                }
                read => {
                    self.last_received = Instant::now();
                    return read;
                }
            }
        }
    }
}

/// An error on the connection to the source.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    /// A network failure or an unavailable source. Reconnecting may succeed.
    #[error("{0}")]
    Transient(String),
    /// An error that reconnecting cannot fix.
    #[error("{0}")]
    Fatal(String),
    /// The feed accepts no more steps.
    #[error("the import has ended")]
    Feed(FeedError),
}

impl From<FeedError> for SyncError {
    fn from(error: FeedError) -> Self {
        Self::Feed(error)
    }
}

impl From<io::Error> for SyncError {
    fn from(error: io::Error) -> Self {
        Self::Transient(error.to_string())
    }
}

impl From<ConnectError> for SyncError {
    fn from(error: ConnectError) -> Self {
        match error {
            // An untrusted certificate will still be untrusted on a retry.
            ConnectError::Socket(error) if error.kind() == io::ErrorKind::InvalidData => {
                Self::Fatal(format!("TLS handshake failed: {error}"))
            }
            ConnectError::Socket(error) => error.into(),
            ConnectError::Tls(error) => Self::Fatal(error.to_string()),
        }
    }
}

impl From<ReadError> for SyncError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Truncated { .. } => {
                Self::Transient("the source closed the connection".to_owned())
            }
            ReadError::Io(error) => error.into(),
            ReadError::Unsupported(_) => Self::Fatal(error.to_string()),
            ReadError::Damaged { .. } => Self::Fatal(format!("received corrupted data: {error}")),
        }
    }
}

impl Source {
    fn is_stopped(&self) -> bool {
        self.progress.stopped.load(Ordering::Relaxed)
    }

    fn to_import_error(&self, reason: SyncError) -> ImportError {
        ImportError::Primary { address: self.endpoint.display_address(), source: reason.into() }
    }

    fn connect(&self) -> Result<InputReader<ReplicationLink>, SyncError> {
        let stream = client::Connection::open(&self.endpoint)?.into_stream();
        let (progress, now) = (Arc::clone(&self.progress), Instant::now());
        let link = ReplicationLink {
            stream,
            progress,
            sends_acks: false,
            last_ack: now,
            last_received: now,
        };
        let mut input = InputReader::new(link, 0);
        if let Some(password) = &self.password {
            let args = match &*self.user {
                "" => vec!["AUTH", password],
                user => vec!["AUTH", user, password],
            };
            expect_ok(&mut input, &args)?;
        }
        expect_ok(&mut input, &["PING"])?;
        Ok(input)
    }

    /// Feeds the source's data and then its write commands to `feed`, until stopped. Reconnects
    /// after network errors.
    pub(super) fn follow(&self, feed: &mut Feed) -> Result<(), FeedError> {
        self.replicate(feed).map_err(|error| match error {
            SyncError::Feed(error) => error,
            error => FeedError::Failed(self.to_import_error(error)),
        })
    }

    fn replicate(&self, feed: &mut Feed) -> Result<(), SyncError> {
        let (mut input, mut id) = self.full_sync(feed)?;
        let mut offset = input.offset();
        loop {
            let sync_error = loop {
                if input.is_drained() {
                    feed.flush()?;
                }
                match next_command(&mut input) {
                    Ok(Some(args)) => {
                        offset = input.offset();
                        feed.push(ImportStep::Command(args, offset))?;
                    }
                    Ok(None) => {
                        break SyncError::Transient("the source closed the connection".to_owned());
                    }
                    Err(error) => break error.into(),
                }
            };
            if self.is_stopped() {
                return Ok(());
            }
            if let SyncError::Fatal(_) = sync_error {
                return Err(sync_error);
            }
            feed.push(ImportStep::Notice(format!(
                "{}; reconnecting",
                self.to_import_error(sync_error)
            )))?;
            feed.flush()?;
            input = loop {
                match self.resume(&mut id, offset) {
                    Ok(input) => break input,
                    Err(SyncError::Transient(_)) if self.is_stopped() => return Ok(()),
                    Err(SyncError::Transient(_)) => sleep(RECONNECT_DELAY),
                    Err(error) => return Err(error),
                }
            };
            feed.push(ImportStep::Notice(
                "reconnected to the source; nothing was missed".to_owned(),
            ))?;
        }
    }

    /// Performs a full resynchronization. Returns the replication ID and the connection, which is
    /// positioned at the start of the command stream.
    fn full_sync(
        &self,
        feed: &mut Feed,
    ) -> Result<(InputReader<ReplicationLink>, String), SyncError> {
        let mut input = self.handshake()?;
        let reply = query(&mut input, &["PSYNC", "?", "-1"])?;
        let args: Vec<&str> = reply.split(' ').collect();
        let unexpected = || SyncError::Fatal(format!("unexpected reply to PSYNC: `{reply}`"));
        let &["+FULLRESYNC", id, offset] = &args[..] else { return Err(unexpected()) };
        let offset = offset.parse().map_err(|_| unexpected())?;
        let id = id.to_owned();
        let header = next_nonempty_line(&mut input)?;
        let mark = header.strip_prefix("$EOF:").map(str::to_owned);
        let length: Option<u64> = header.strip_prefix('$').and_then(|text| text.parse().ok());
        if mark.is_none() && length.is_none() {
            return Err(SyncError::Fatal(format!(
                "expected an RDB transfer, but received `{header}`"
            )));
        }
        let start_offset = input.offset();
        let mut rdb = RdbReader::new(&mut input)?;
        while let Some(item) = rdb.next_item()? {
            feed.push(ImportStep::Item(item))?;
        }
        let is_at_end = match mark {
            Some(mark) => {
                let end: [u8; END_MARK_BYTES] = input.array()?;
                end == *mark.as_bytes()
            }
            None => Some(input.offset() - start_offset) == length,
        };
        if !is_at_end {
            let reason = "the RDB transfer does not end at the announced position";
            return Err(SyncError::Fatal(reason.to_owned()));
        }
        input.set_offset(offset);
        self.progress.confirmed.store(offset, Ordering::Release);
        feed.push(ImportStep::SnapshotEnd(offset)).and_then(|()| feed.flush())?;
        let link = input.source();
        link.sends_acks = true;
        // after a diskless transfer, the primary waits for an ACK
        link.acknowledge()?;
        Ok((input, id))
    }

    /// Connects and performs the replica handshake.
    fn handshake(&self) -> Result<InputReader<ReplicationLink>, SyncError> {
        let mut input = self.connect()?;
        // The port is only informational, so ignore an error from an old server.
        query(&mut input, &["REPLCONF", "listening-port", "0"])?;
        // Valkey 9 sends hashes with field TTLs only to a replica that reports a recent version.
        // Redis replies with an error.
        query(&mut input, &["REPLCONF", "version", "9.1.0"])?;
        expect_ok(&mut input, &["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        Ok(input)
    }

    /// Requests a partial resynchronization to resume the stream after `offset`.
    fn resume(
        &self,
        id: &mut String,
        offset: u64,
    ) -> Result<InputReader<ReplicationLink>, SyncError> {
        let mut input = self.handshake()?;
        let reply = query(&mut input, &["PSYNC", id, &(offset + 1).to_string()])?;
        let mut args = reply.split(' ');
        match args.next() {
            Some("+CONTINUE") => {
                if let Some(new) = args.next() {
                    new.clone_into(id); // a failover changed the replication ID
                }
                input.set_offset(offset);
                input.source().sends_acks = true;
                Ok(input)
            }
            Some("+FULLRESYNC") => Err(SyncError::Fatal(
                "cannot resume without a full resynchronization: the source was restarted, or its \
                 backlog (repl-backlog-size) is too small"
                    .to_owned(),
            )),
            _ if reply.starts_with("-LOADING") || reply.starts_with("-NOMASTERLINK") => {
                Err(SyncError::Transient(reply))
            }
            _ => Err(SyncError::Fatal(format!("unexpected reply to PSYNC: `{reply}`"))),
        }
    }

    /// Polls the source's replication offset and publishes each result, until stopped.
    pub(super) fn poll_offset(&self, sender: &watch::Sender<PolledOffset>) {
        let mut connected: Option<InputReader<ReplicationLink>> = None;
        while !self.is_stopped() {
            let connection = connected.take().map_or_else(|| self.connect(), Ok);
            let offset = connection.and_then(|mut input| {
                let offset = query_offset(&mut input)?;
                connected = Some(input);
                Ok(offset)
            });
            sender.send_modify(|polled| {
                *polled = PolledOffset { polls: polled.polls + 1, offset: offset.ok() };
            });
            sleep(POLL_INTERVAL);
        }
    }
}

/// The number of polls so far, and the source's replication offset as of the latest poll (`None` if
/// that poll failed).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PolledOffset {
    pub(super) polls: u64,
    pub(super) offset: Option<u64>,
}

fn query_offset(input: &mut InputReader<ReplicationLink>) -> Result<u64, SyncError> {
    let header = query(input, &["INFO", "replication"])?;
    let length = header.strip_prefix('$').and_then(|text| text.parse().ok());
    let length: u64 = length.ok_or_else(|| SyncError::Fatal(header.clone()))?;
    let text = input.bytes(length + 2)?;
    let info = Info::parse(&String::from_utf8_lossy(&text));
    info.text("master_repl_offset").parse().map_err(|_| {
        SyncError::Fatal("INFO replication has no valid master_repl_offset".to_owned())
    })
}

/// Sends a command and returns the first line of the reply.
fn query(input: &mut InputReader<ReplicationLink>, args: &[&str]) -> Result<String, SyncError> {
    input.source().write(args)?;
    next_nonempty_line(input)
}

/// Returns the next non-empty line. A primary sends empty lines as keepalives while it prepares the
/// RDB data.
fn next_nonempty_line(input: &mut InputReader<ReplicationLink>) -> Result<String, SyncError> {
    loop {
        let line = input.line()?;
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
    }
}

fn expect_ok(input: &mut InputReader<ReplicationLink>, args: &[&str]) -> Result<(), SyncError> {
    let reply = query(input, args)?;
    if reply.starts_with('+') {
        return Ok(());
    }
    let name = args[0];
    let text = format!("{name} failed: `{}`", reply.trim_start_matches('-'));
    let is_transient = reply.starts_with("-LOADING");
    Err(if is_transient { SyncError::Transient(text) } else { SyncError::Fatal(text) })
}
