//! Client connections over TCP, TLS and Unix sockets. One enum covers all three, at the cost of one
//! branch per system call.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio_rustls::server::TlsStream;

use super::direct::{self, RawSocket};
use super::limits::has_reserved_descriptor;
use super::net;
use super::tls::acceptor::{HANDSHAKE_TIMEOUT, HandshakeJob};
use super::tls::certificates::Credentials;
use super::tls::socket::TlsSocket;
use super::unix_socket::SocketFile;
use crate::config::{TlsError, TlsSettings};
use crate::ports::{Acceptor, Listeners, TlsActivation};

/// The placeholder address of a Unix socket client.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The network implementation for client connections.
#[derive(Clone)]
pub struct ClientNet {
    credentials: Credentials,
    backlog: u32,
}

impl ClientNet {
    /// `backlog` is the length of each listener's accept queue.
    pub const fn new(credentials: Credentials, backlog: u32) -> Self {
        Self { credentials, backlog }
    }

    fn wrap_tls(&self, stream: TcpStream, address: SocketAddr) -> ClientStream {
        let state = TlsState::New(Box::new((stream, address, self.credentials.clone())));
        ClientStream::Tls(ClientTlsStream { state, buffered: 0 })
    }
}

/// A listener for clients.
pub enum ClientListener {
    /// Plain TCP.
    Tcp(Rc<TcpListener>),
    /// TLS over TCP.
    Tls(Rc<TcpListener>),
    /// A Unix socket.
    Unix(Rc<SocketFile>),
}

impl Listeners for ClientNet {
    type Stream = ClientStream;
    type Listener = ClientListener;

    async fn bind(&self, host: &str, port: u16) -> io::Result<ClientListener> {
        Ok(ClientListener::Tcp(net::bind(host, port, self.backlog).await?.into()))
    }

    async fn accept(
        &self,
        listener: &mut ClientListener,
    ) -> io::Result<(ClientStream, SocketAddr)> {
        match listener {
            ClientListener::Tcp(listener) => {
                let (stream, address) = net::accept(listener).await?;
                Ok((ClientStream::Tcp(stream), address))
            }
            ClientListener::Tls(listener) => {
                let (stream, address) = net::accept(listener).await?;
                Ok((self.wrap_tls(stream, address), address))
            }
            ClientListener::Unix(socket) => loop {
                let (stream, _) = socket.listener.accept().await?;
                if !has_reserved_descriptor(&stream) {
                    return Ok((ClientStream::Unix(stream), NO_ADDRESS));
                }
            },
        }
    }

    fn local_address(&self, stream: &ClientStream) -> Option<SocketAddr> {
        stream.tcp()?.local_addr().ok()
    }

    fn keep_alive(&self, stream: &ClientStream, idle: Duration) -> io::Result<()> {
        let Some(stream) = stream.tcp() else { return Ok(()) };
        match net::keep_alive(stream, idle) {
            // macOS rejects options for a connection that was reset. The first read reports the reset.
            Err(_) if stream.peer_addr().is_err() => Ok(()),
            result => result,
        }
    }

    async fn bind_tls(&self, host: &str, port: u16) -> io::Result<ClientListener> {
        Ok(ClientListener::Tls(net::bind(host, port, self.backlog).await?.into()))
    }

    fn bind_now(&self, host: &str, port: u16, is_tls: bool) -> io::Result<ClientListener> {
        let listener = net::bind_now(host, port, self.backlog)?.into();
        Ok(if is_tls { ClientListener::Tls(listener) } else { ClientListener::Tcp(listener) })
    }

    async fn bind_unix(&self, path: &str, permissions: u32) -> io::Result<ClientListener> {
        Ok(ClientListener::Unix(SocketFile::bind(path, permissions, self.backlog).await?.into()))
    }

    fn read_tls(&self, settings: &TlsSettings) -> Result<TlsActivation, TlsError> {
        self.credentials.read(settings)
    }

    fn acceptor(&self, listener: &ClientListener) -> Acceptor<ClientStream> {
        match listener {
            ClientListener::Tcp(listener) => acceptor(listener, |listener| {
                let (stream, address) = direct::accept_tcp(listener)?;
                Ok((ClientStream::Tcp(stream), address))
            }),
            ClientListener::Tls(listener) => {
                let net = self.clone();
                acceptor(listener, move |listener| {
                    let (stream, address) = direct::accept_tcp(listener)?;
                    Ok((net.wrap_tls(stream, address), address))
                })
            }
            ClientListener::Unix(socket) => acceptor(socket, |socket| {
                Ok((ClientStream::Unix(direct::accept_unix(&socket.listener)?), NO_ADDRESS))
            }),
        }
    }

    fn has_peer_closed(stream: &ClientStream, is_watched: &Cell<bool>) -> bool {
        let socket = match stream {
            ClientStream::Unix(stream) => Some(stream.as_fd()),
            _ => stream.tcp().map(AsFd::as_fd),
        };
        socket.is_some_and(|socket| super::peer_closed::has_peer_closed(socket, is_watched))
    }

    fn unreported_bytes(stream: &ClientStream) -> usize {
        if let ClientStream::Tls(stream) = stream { stream.buffered } else { 0 }
    }

    fn read_now(&self, stream: &mut ClientStream, buffer: &mut [u8]) -> io::Result<usize> {
        match stream {
            ClientStream::Tcp(stream) => RawSocket(stream.as_fd()).read(buffer),
            ClientStream::Unix(stream) => RawSocket(stream.as_fd()).read(buffer),
            ClientStream::Tls(stream) => direct::read_tls(stream.ready_now()?, buffer),
        }
    }

    fn write_now(&self, stream: &mut ClientStream, bytes: &[u8]) -> io::Result<usize> {
        match stream {
            ClientStream::Tcp(stream) => RawSocket(stream.as_fd()).write(bytes),
            ClientStream::Unix(stream) => RawSocket(stream.as_fd()).write(bytes),
            ClientStream::Tls(stream) => stream.write_now(bytes),
        }
    }
}

/// Returns an acceptor that holds only a weak reference, so that `listener` closes when its task
/// ends.
fn acceptor<L: 'static>(
    listener: &Rc<L>,
    accept: impl Fn(&L) -> io::Result<(ClientStream, SocketAddr)> + 'static,
) -> Acceptor<ClientStream> {
    let listener = Rc::downgrade(listener);
    Box::new(move || accept(&*listener.upgrade().ok_or(io::ErrorKind::NotConnected)?))
}

/// A client's stream.
pub enum ClientStream {
    /// Over TCP.
    Tcp(TcpStream),
    /// Over a Unix socket.
    Unix(UnixStream),
    /// Over TLS.
    Tls(ClientTlsStream),
}

impl ClientStream {
    /// Returns the underlying TCP stream. There is none for a Unix socket, or while the handshake
    /// thread owns it.
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Unix(_) => None,
            Self::Tls(stream) => match &stream.state {
                TlsState::New(new) => Some(&new.0),
                TlsState::Handshaking(_) | TlsState::Failed => None,
                TlsState::Open(stream) => Some(stream.get_ref().0.tcp()),
            },
        }
    }
}

impl AsyncRead for ClientStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => stream.read(context, buffer),
        }
    }
}

impl AsyncWrite for ClientStream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => stream.write(context, bytes),
        }
    }

    /// A no-op, because a completed write has already reached the kernel.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => match &mut stream.state {
                TlsState::Open(stream) => Pin::new(&mut **stream).poll_shutdown(context),
                TlsState::New(_) | TlsState::Handshaking(_) | TlsState::Failed => {
                    Poll::Ready(Ok(()))
                }
            },
        }
    }
}

/// A TLS stream that performs its handshake on first use.
pub struct ClientTlsStream {
    state: TlsState,
    /// Bytes of the current write that the TLS session has accepted but not yet passed to the
    /// kernel.
    buffered: usize,
}

enum TlsState {
    New(Box<(TcpStream, SocketAddr, Credentials)>),
    Handshaking(oneshot::Receiver<io::Result<TlsStream<TlsSocket>>>),
    Open(Box<TlsStream<TlsSocket>>),
    Failed,
}

impl ClientTlsStream {
    /// Drives the handshake, and returns the stream once it is complete.
    fn ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut TlsStream<TlsSocket>>> {
        if let TlsState::New(_) = &self.state
            && let TlsState::New(new) = std::mem::replace(&mut self.state, TlsState::Failed)
        {
            let (stream, address, credentials) = *new;
            let (result, receiver) = oneshot::channel();
            if let Some(acceptor) = credentials.current().clients {
                let time_limit = HANDSHAKE_TIMEOUT;
                let handshake =
                    HandshakeJob { acceptor, stream, address, time_limit, result_sender: result };
                // If the thread has stopped, the sender is dropped and `receiver` fails.
                let _ = credentials.handshakes.send(handshake);
            }
            self.state = TlsState::Handshaking(receiver);
        }
        if let TlsState::Handshaking(receiver) = &mut self.state {
            let result = ready!(Pin::new(receiver).poll(context));
            self.state = TlsState::Failed;
            let mut stream = result.map_err(|_| io::ErrorKind::NotConnected)??;
            // The socket is registered with the handshake thread's runtime. It cannot be moved out
            // of the TLS stream, so replace it with a duplicate that is registered with this
            // runtime.
            let socket = stream.get_mut().0;
            let duplicate = socket.tcp().as_fd().try_clone_to_owned()?;
            *socket = TlsSocket::unlimited(TcpStream::from_std(duplicate.into())?);
            self.state = TlsState::Open(Box::new(stream));
        }
        Poll::Ready(match &mut self.state {
            TlsState::Open(stream) => Ok(&mut **stream),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// Returns the stream, or `WouldBlock` during the handshake. This polls with a no-op waker, so
    /// the stream's task will not be woken when the handshake completes.
    fn ready_now(&mut self) -> io::Result<&mut TlsStream<TlsSocket>> {
        let context = &mut Context::from_waker(Waker::noop());
        // The task that runs the script may have exhausted tokio's cooperative budget, and it never
        // yields to reset the budget.
        let handshake = unconstrained(poll_fn(|context| self.ready(context).map_ok(drop)));
        let polled = pin!(handshake).poll(context)?;
        match &mut self.state {
            TlsState::Open(stream) if polled.is_ready() => Ok(stream),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Encrypts and sends `bytes` with a non-blocking system call, while a script occupies the
    /// event loop.
    fn write_now(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffered == 0 {
            self.buffered = self.ready_now()?.get_mut().1.writer().write(bytes)?;
        }
        direct::flush_tls(self.ready_now()?)?;
        Ok(std::mem::take(&mut self.buffered).min(bytes.len()))
    }

    fn read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        match ready!(Pin::new(stream).poll_read(context, buffer)) {
            // Treat a close without `close_notify` as a normal end. RESP requests are
            // self-delimiting, so truncation is detected anyway.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }

    /// Completes only when the kernel has accepted the bytes, like a plain socket, so data in the
    /// TLS buffer never counts as sent. After `Pending`, a retry must start with the same bytes.
    fn write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let buffered = self.buffered;
        let stream = ready!(self.ready(context))?;
        let taken = match buffered {
            0 => ready!(Pin::new(&mut *stream).poll_write(context, bytes)),
            buffered => Ok(buffered),
        };
        let flushed = Pin::new(stream).poll_flush(context);
        // An error does not say how much has left before it.
        self.buffered = *taken.as_ref().unwrap_or(&bytes.len());
        let taken = taken?;
        ready!(flushed)?;
        self.buffered = 0;
        Poll::Ready(Ok(taken.min(bytes.len())))
    }
}

impl Drop for ClientTlsStream {
    /// Sends `close_notify`. Some clients report an error without it.
    fn drop(&mut self) {
        let TlsState::Open(stream) = &mut self.state else { return };
        let (socket, session) = stream.get_mut();
        session.send_close_notify();
        let mut records = Vec::new();
        while session.wants_write() {
            if session.write_tls(&mut records).is_err() {
                return;
            }
        }
        let _ = socket.tcp().try_write(&records); // the client may have disconnected
    }
}
