//! Blocking connections to a server that `import --from` reads, and their errors.

use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use steadfast_console::Info;
use steadfast_core::base::error::Code;
use steadfast_ops::import::ImportError;
use steadfast_ops::import::feed::FeedError;
use steadfast_server::redis_format::ReadError;
use steadfast_server::resp::{Frame, FrameReader, encode_command};

use crate::client::args::{NodeArgs, password};
use crate::client::tls::TlsArgs;
use crate::client::{ConnectError, Connection, Endpoint, Stream, is_no_password_error};

/// The interval between polls of the source. It is also the socket read timeout, so that a reader
/// can periodically check for other work.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the source may be silent before the connection is considered dead. A primary sends a
/// ping every ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The codes of errors that say nothing about whether a command is allowed.
const TRANSIENT_ERRORS: [&str; 6] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "NOMASTERLINK", "TRYAGAIN"];

/// An error while reading from a source.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    /// A network failure or an unavailable source.
    #[error("{0}")]
    Transient(String),
    #[error("the source closed the connection")]
    Closed,
    /// The source does not know the command, or does not allow it.
    #[error("{command} failed: `{reply}`")]
    Refused { command: String, reply: String },
    /// Any other error that reconnecting cannot fix.
    #[error("{0}")]
    Fatal(String),
    /// The feed accepts no more steps.
    #[error("the import has ended")]
    Feed(FeedError),
}

impl SourceError {
    /// Classifies the error with which the source has replied to `command`.
    pub(super) fn from_reply(command: &str, reply: &str) -> Self {
        let is_transient = TRANSIENT_ERRORS.contains(&reply.split(' ').next().unwrap_or_default());
        let reply = reply.split(", with args beginning").next().unwrap_or_default().to_owned();
        let refused = Self::Refused { command: command.to_owned(), reply };
        if is_transient { Self::Transient(refused.to_string()) } else { refused }
    }

    pub(super) fn unexpected_reply(command: &str) -> Self {
        Self::Fatal(format!("unexpected reply to {command}"))
    }

    /// Returns whether reconnecting may succeed.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(self, Self::Transient(_) | Self::Closed)
    }

    /// Returns whether the ACL rules of the source deny the command to this user.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Refused { reply, .. } if Code::of(reply.as_bytes()) == Some(Code::NoPermission))
    }
}

impl From<FeedError> for SourceError {
    fn from(error: FeedError) -> Self {
        Self::Feed(error)
    }
}

impl From<io::Error> for SourceError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Self::Closed,
            _ => Self::Transient(error.to_string()),
        }
    }
}

impl From<ConnectError> for SourceError {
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

impl From<ReadError> for SourceError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Truncated { .. } => Self::Closed,
            ReadError::Io(error) => error.into(),
            ReadError::Unsupported(_) | ReadError::Stopped => Self::Fatal(error.to_string()),
            ReadError::Damaged { .. } => Self::Fatal(format!("received corrupted data: {error}")),
        }
    }
}

/// The address and credentials of a server.
#[derive(Clone)]
pub(super) struct Source {
    endpoint: Endpoint,
    user: Option<String>,
    password: Option<String>,
    is_stopped: Arc<AtomicBool>,
}

impl Source {
    pub(super) fn new(
        (host, port): (String, u16),
        tls: TlsArgs,
        user: Option<String>,
        password: Option<String>,
    ) -> Self {
        let endpoint = Endpoint::tcp(host, port, tls, Some(CONNECT_TIMEOUT));
        let user = user.filter(|user| !user.is_empty());
        Self { endpoint, user, password, is_stopped: Arc::default() }
    }

    /// Returns the node that the connection options name.
    pub(super) fn of_node(node: &NodeArgs) -> Self {
        let password = password(node.password.as_ref());
        Self::new((node.host.clone(), node.port), node.tls.clone(), node.user.clone(), password)
    }

    /// Returns another node of the same cluster. Without `host`, the node is on the same host.
    pub(super) fn other_node(&self, host: Option<String>, port: u16) -> Self {
        let host = host.unwrap_or_else(|| self.endpoint.host.clone());
        Self { endpoint: Endpoint { host, port, ..self.endpoint.clone() }, ..self.clone() }
    }

    pub(super) fn address(&self) -> String {
        self.endpoint.display_address()
    }

    /// Ends the input of all connections to this server and to the other nodes of its cluster.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Adds the server's address to an error.
    pub(super) fn import_error(&self, error: SourceError) -> ImportError {
        ImportError::Primary { address: self.address(), source: error.into() }
    }

    /// Converts an error into the reason why a feed ends.
    pub(super) fn feed_error(&self, error: SourceError) -> FeedError {
        match error {
            SourceError::Feed(error) => error,
            error => FeedError::Failed(self.import_error(error)),
        }
    }

    /// Connects and logs in.
    pub(super) fn connect(&self) -> Result<SourceClient, SourceError> {
        let stream = Connection::open(&self.endpoint)?.into_stream();
        stream.socket().set_read_timeout(Some(POLL_INTERVAL))?;
        stream.socket().set_write_timeout(Some(IDLE_TIMEOUT))?;
        let is_stopped = Arc::clone(&self.is_stopped);
        let link = Link { stream, is_stopped, confirmed_offset: None, next_ack: Instant::now() };
        let mut client = SourceClient(FrameReader::new(link));
        let login = match (&self.user, &self.password) {
            (Some(user), Some(password)) => client.call(&["AUTH", user, password]),
            (None, Some(password)) => client.call(&["AUTH", password]),
            (_, None) => client.call(&["PING"]),
        };
        match login {
            Err(SourceError::Refused { reply, .. }) if is_no_password_error(reply.as_bytes()) => {}
            Err(error) if error.is_denied() => {}
            Err(error @ SourceError::Refused { .. }) => {
                return Err(SourceError::Fatal(error.to_string()));
            }
            other => drop(other?),
        }
        Ok(client)
    }
}

/// A connection to a source, for commands and their replies.
pub(super) struct SourceClient(FrameReader<Link>);

impl SourceClient {
    /// Sends a pipeline of commands.
    pub(super) fn send<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        commands: impl IntoIterator<Item = C>,
    ) -> io::Result<()> {
        self.0.stream().send(commands)
    }

    /// Reads the reply to `command`, and fails if it is an error.
    pub(super) fn receive(&mut self, command: &str) -> Result<Frame, SourceError> {
        match self.0.read()? {
            error @ Frame::Error(_) => Err(SourceError::from_reply(command, &error.lossy_text())),
            reply => Ok(reply),
        }
    }

    /// Runs a command, and fails if the reply is an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Frame, SourceError> {
        self.send([args])?;
        self.receive(&String::from_utf8_lossy(args[0].as_ref()))
    }

    /// Runs a command. Returns `None` if the source refuses it.
    pub(super) fn call_if_allowed(
        &mut self,
        args: &[impl AsRef<[u8]>],
    ) -> Result<Option<Frame>, SourceError> {
        match self.call(args) {
            Err(SourceError::Refused { .. }) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Returns a section of INFO, or `None` if the source refuses the command.
    pub(super) fn info(&mut self, section: &str) -> Result<Option<Info>, SourceError> {
        Ok(self.call_if_allowed(&["INFO", section])?.map(|text| Info::parse(&text.lossy_text())))
    }

    /// Returns a reader of the unparsed input.
    pub(super) fn raw(&mut self) -> &mut impl BufRead {
        self.0.raw()
    }

    /// Returns the byte stream. There must be no outstanding replies.
    pub(super) fn into_link(self) -> Link {
        self.0.into_stream()
    }
}

/// The byte stream of a connection to a source.
pub(super) struct Link {
    stream: Stream,
    is_stopped: Arc<AtomicBool>,
    confirmed_offset: Option<Box<dyn Fn() -> u64 + Send>>,
    next_ack: Instant,
}

impl Link {
    /// Sends a pipeline of commands.
    pub(super) fn send<A: AsRef<[u8]>, C: AsRef<[A]>>(
        &mut self,
        commands: impl IntoIterator<Item = C>,
    ) -> io::Result<()> {
        let mut request = Vec::new();
        commands.into_iter().for_each(|args| encode_command(args.as_ref(), &mut request));
        self.stream.write_all(&request)?;
        self.stream.flush()
    }

    /// Makes reads acknowledge this replication offset once per second, as a replica does.
    pub(super) fn start_acks(&mut self, confirmed_offset: impl Fn() -> u64 + Send + 'static) {
        self.confirmed_offset = Some(Box::new(confirmed_offset));
    }

    pub(super) fn acknowledge_if_due(&mut self) -> io::Result<()> {
        match &self.confirmed_offset {
            Some(offset) if self.next_ack <= Instant::now() => {
                self.next_ack = Instant::now() + ACK_INTERVAL;
                self.send([["REPLCONF", "ACK", &offset().to_string()]])
            }
            _ => Ok(()),
        }
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
        let started = Instant::now();
        while started.elapsed() < IDLE_TIMEOUT {
            if self.is_stopped.load(Ordering::Relaxed) {
                return Ok(0);
            }
            self.acknowledge_if_due()?;
            match self.stream.read(buffer) {
                Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {}
                read => return read,
            }
        }
        Err(io::Error::new(TimedOut, "timed out waiting for data"))
    }
}
