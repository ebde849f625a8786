//! The blocking Redis client that the tools share. It connects over TCP, a Unix socket or TLS.

pub(crate) mod args;
pub(crate) mod tls;

use std::io::{self, BufRead, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::net::sockopt;
use steadfast_server::config::address;
use steadfast_server::resp::{Frame, FrameReader, encode_command};

use tls::{Secure, TlsArgs, shake};

/// After this long without a word the connection is tried: long commands are no reason to believe in a server that is gone.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How long the other end may take for its part of a TLS handshake.
const SHAKEN_WITHIN: Duration = Duration::from_secs(10);

/// Where a server is, and how to reach it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// A Unix socket, which goes first.
    pub(crate) socket: Option<PathBuf>,
    pub(crate) tls: TlsArgs,
    /// How long connecting may take.
    pub(crate) patience: Option<Duration>,
    /// How long an answer may take: commands wait for ever, if they are told to.
    pub(crate) answers_within: Option<Duration>,
    /// Of a host's addresses, those of IPv4 (or of IPv6) first.
    pub(crate) prefers_ipv4: Option<bool>,
}

impl Place {
    /// As people are told of it.
    pub(crate) fn shown(&self) -> String {
        match &self.socket {
            Some(path) => path.display().to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    /// As the prompt has it.
    pub(super) fn prompt(&self) -> String {
        match &self.socket {
            Some(path) => format!("redis {}", path.display()),
            None => address(&self.host, self.port),
        }
    }

    fn dial(&self) -> io::Result<Socket> {
        if let Some(path) = &self.socket {
            return UnixStream::connect(path).map(Socket::Unix);
        }
        let mut found: Vec<_> = (self.host.as_str(), self.port).to_socket_addrs()?.collect();
        if let Some(prefers_ipv4) = self.prefers_ipv4 {
            found.sort_by_key(|place| place.is_ipv4() != prefers_ipv4);
        }
        let mut failed = io::Error::other("the name has no address");
        for place in found {
            let stream = match self.patience {
                Some(patience) => TcpStream::connect_timeout(&place, patience),
                None => TcpStream::connect(place),
            };
            match stream {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    sockopt::set_socket_keepalive(&stream, true)?;
                    sockopt::set_tcp_keepidle(&stream, KEEPALIVE)?;
                    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE / 3)?;
                    sockopt::set_tcp_keepcnt(&stream, 3)?;
                    return Ok(Socket::Tcp(stream));
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

/// What an operating system says went wrong, without its numbers and without whom it asked.
pub(crate) fn plain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => return "Server closed the connection".to_owned(),
        io::ErrorKind::WouldBlock => return "it does not answer in time".to_owned(),
        _ => {}
    }
    let text = error.to_string();
    let text = text.split_once(" (os error").map_or(&*text, |(text, _)| text);
    let text = text.strip_prefix("failed to lookup address information: ").unwrap_or(text);
    text.to_owned()
}

/// The socket below.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    /// The same socket, for another thread.
    pub(super) fn same(&self) -> io::Result<Self> {
        match self {
            Self::Tcp(stream) => stream.try_clone().map(Self::Tcp),
            Self::Unix(stream) => stream.try_clone().map(Self::Unix),
        }
    }

    /// Ends it: whoever reads from it is told so.
    pub(super) fn end(&self) {
        let _ = match self {
            Self::Tcp(stream) => stream.shutdown(Shutdown::Both),
            Self::Unix(stream) => stream.shutdown(Shutdown::Both),
        }; // one that has ended already is as good
    }

    pub(crate) fn set_patience(&self, patience: Option<Duration>) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => {
                stream.set_read_timeout(patience)?;
                stream.set_write_timeout(patience)
            }
            Self::Unix(stream) => {
                stream.set_read_timeout(patience)?;
                stream.set_write_timeout(patience)
            }
        }
    }

    pub(super) fn set_nonblocking(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_nonblocking(true),
            Self::Unix(stream) => stream.set_nonblocking(true),
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Unix(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A socket, or TLS on one.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(Socket),
    Secure(Box<Secure>),
}

impl Stream {
    pub(crate) fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Secure(session) => &session.sock,
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Secure(session) => session.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Secure(session) => session.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(_) => Ok(()),
            Self::Secure(session) => session.flush(),
        }
    }
}

/// See the file's head.
#[derive(Debug)]
pub(crate) struct Link(FrameReader<Stream>);

impl Link {
    /// Connects, and shakes hands if there is TLS.
    pub(crate) fn open(place: &Place) -> Result<Self, Unreached> {
        let socket = place.dial().map_err(Unreached::Socket)?;
        let stream = if place.tls.tls {
            // A server without TLS waits for more of what it takes for a command.
            socket.set_patience(Some(SHAKEN_WITHIN)).map_err(Unreached::Socket)?;
            let session = place.tls.session(&place.host).map_err(Unreached::Tls)?;
            Stream::Secure(Box::new(shake(session, socket).map_err(Unreached::Socket)?))
        } else {
            Stream::Plain(socket)
        };
        stream.socket().set_patience(place.answers_within).map_err(Unreached::Socket)?;
        Ok(Self(FrameReader::new(stream)))
    }

    /// Sends a command.
    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(words, &mut request);
        self.write(&request)
    }

    /// Sends what `encode_command` has made.
    pub(super) fn write(&mut self, request: &[u8]) -> io::Result<()> {
        let stream = self.0.stream();
        stream.write_all(request).and_then(|()| stream.flush())
    }

    pub(crate) fn receive(&mut self) -> io::Result<Frame> {
        self.0.read()
    }

    /// Sends a command, and reads one answer. A server that ends the connection may have said why before.
    pub(crate) fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<Frame> {
        match self.send(words) {
            Ok(()) => self.receive(),
            Err(why) => self.receive().map_err(|_| why),
        }
    }

    /// Its bytes as they come.
    pub(super) fn raw(&mut self) -> &mut impl BufRead {
        self.0.raw()
    }

    /// The socket, to end it from elsewhere.
    pub(super) fn socket(&mut self) -> &Socket {
        self.0.stream().socket()
    }

    /// The stream. Nothing may be on its way.
    pub(crate) fn into_stream(self) -> Stream {
        self.0.into_stream()
    }
}

/// Why there is no connection.
#[derive(Debug)]
pub(crate) enum Unreached {
    /// Nobody is there, or not whom one trusts.
    Socket(io::Error),
    /// What was said about TLS can't be used.
    Tls(io::Error),
}

impl From<Unreached> for io::Error {
    fn from(why: Unreached) -> Self {
        match why {
            Unreached::Socket(why) | Unreached::Tls(why) => why,
        }
    }
}
