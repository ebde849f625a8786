//! What clients come by: TCP, TLS, a Unix socket. All their streams are of one type, which knows at each call what it is: that costs a
//! branch beside a system call.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use steadfast_replication::ports::Net;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio_rustls::server::TlsStream;

use super::direct::{self, Direct};
use super::net::{self, TokioNet};
use super::tls::acceptor::{HANDSHAKE_MAX, Handshake};
use super::tls::certificates::Credentials;
use super::unix_socket::SocketFile;
use crate::config::{TlsError, TlsSettings};
use crate::ports::{Acceptor, Listeners, Renewal};

/// The address of a client of the Unix socket.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// See the file's head.
#[derive(Clone)]
pub struct ClientNet {
    credentials: Credentials,
    backlog: u32,
}

impl ClientNet {
    /// `backlog` connections may wait to be accepted at each listener.
    pub const fn new(credentials: Credentials, backlog: u32) -> Self {
        Self { credentials, backlog }
    }

    fn secure(&self, stream: TcpStream, address: SocketAddr) -> ClientStream {
        let state = State::New(Box::new((stream, address, self.credentials.clone())));
        ClientStream::Tls(SecureStream { state, taken: 0 })
    }
}

/// A place at which clients are waited for.
pub enum ClientListener {
    /// For plain TCP.
    Tcp(Rc<TcpListener>),
    /// For TLS.
    Tls(Rc<TcpListener>),
    /// For clients of this machine.
    Unix(Rc<SocketFile>),
}

impl Net for ClientNet {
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
                Ok((self.secure(stream, address), address))
            }
            ClientListener::Unix(socket) => {
                let (stream, _) = socket.listener.accept().await?;
                Ok((ClientStream::Unix(stream), NO_ADDRESS))
            }
        }
    }

    fn own_address(&self, stream: &ClientStream) -> Option<SocketAddr> {
        stream.tcp()?.local_addr().ok()
    }

    fn keep_alive(&self, stream: &ClientStream, silence: Duration) -> io::Result<()> {
        stream.tcp().map_or(Ok(()), |stream| TokioNet.keep_alive(stream, silence))
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<ClientStream> {
        Ok(ClientStream::Tcp(TokioNet.connect(host, port).await?))
    }
}

impl Listeners for ClientNet {
    async fn bind_tls(&self, host: &str, port: u16) -> io::Result<ClientListener> {
        Ok(ClientListener::Tls(net::bind(host, port, self.backlog).await?.into()))
    }

    fn bind_now(&self, host: &str, port: u16, speaks_tls: bool) -> io::Result<ClientListener> {
        let listener = net::bind_now(host, port, self.backlog)?.into();
        Ok(if speaks_tls { ClientListener::Tls(listener) } else { ClientListener::Tcp(listener) })
    }

    async fn bind_unix(&self, path: &str, permissions: u32) -> io::Result<ClientListener> {
        Ok(ClientListener::Unix(SocketFile::bind(path, permissions, self.backlog).await?.into()))
    }

    fn read_tls(&self, settings: &TlsSettings) -> Result<Renewal, TlsError> {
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
                    Ok((net.secure(stream, address), address))
                })
            }
            ClientListener::Unix(socket) => acceptor(socket, |socket| {
                Ok((ClientStream::Unix(direct::accept_unix(&socket.listener)?), NO_ADDRESS))
            }),
        }
    }

    fn read_now(&self, stream: &mut ClientStream, buffer: &mut [u8]) -> io::Result<usize> {
        match stream {
            ClientStream::Tcp(stream) => Direct(stream.as_fd()).read(buffer),
            ClientStream::Unix(stream) => Direct(stream.as_fd()).read(buffer),
            ClientStream::Tls(stream) => direct::read_tls(stream.ready_now()?, buffer),
        }
    }

    fn write_now(&self, stream: &mut ClientStream, bytes: &[u8]) -> io::Result<usize> {
        match stream {
            ClientStream::Tcp(stream) => Direct(stream.as_fd()).write(bytes),
            ClientStream::Unix(stream) => Direct(stream.as_fd()).write(bytes),
            ClientStream::Tls(stream) => stream.write_now(bytes),
        }
    }
}

/// An acceptor that does not keep `listener` open after its task has ended.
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
    Tls(SecureStream),
}

impl ClientStream {
    /// What it runs on, until hands are shaken elsewhere.
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Unix(_) => None,
            Self::Tls(stream) => match &stream.state {
                State::New(new) => Some(&new.0),
                State::Shaking(_) | State::Failed => None,
                State::Open(stream) => Some(stream.get_ref().0),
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

    /// What was written has left for the system, in each of them.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => match &mut stream.state {
                State::Open(stream) => Pin::new(&mut **stream).poll_shutdown(context),
                State::New(_) | State::Shaking(_) | State::Failed => Poll::Ready(Ok(())),
            },
        }
    }
}

/// One that shakes hands when it is first used.
pub struct SecureStream {
    state: State,
    /// Bytes that the session has taken and the system has not, of what is being written.
    taken: usize,
}

enum State {
    New(Box<(TcpStream, SocketAddr, Credentials)>),
    Shaking(oneshot::Receiver<io::Result<TlsStream<TcpStream>>>),
    Open(Box<TlsStream<TcpStream>>),
    Failed,
}

impl SecureStream {
    /// The stream, once hands have been shaken.
    fn ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut TlsStream<TcpStream>>> {
        if let State::New(_) = &self.state
            && let State::New(new) = std::mem::replace(&mut self.state, State::Failed)
        {
            let (stream, address, credentials) = *new;
            let (shaken, waits) = oneshot::channel();
            if let Some(acceptor) = credentials.now().clients {
                let patience = HANDSHAKE_MAX;
                let handshake = Handshake { acceptor, stream, address, patience, shaken };
                // If the thread is gone, so is the other end of `waits`.
                let _ = credentials.handshakes.send(handshake);
            }
            self.state = State::Shaking(waits);
        }
        if let State::Shaking(waits) = &mut self.state {
            let shaken = ready!(Pin::new(waits).poll(context));
            self.state = State::Failed;
            let mut stream = shaken.map_err(|_| io::ErrorKind::NotConnected)??;
            // The socket is registered with the handshake thread. A TLS stream cannot give it up, so a duplicate replaces it.
            let socket = stream.get_mut().0;
            *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
            self.state = State::Open(Box::new(stream));
        }
        Poll::Ready(match &mut self.state {
            State::Open(stream) => Ok(&mut **stream),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// The stream, or `WouldBlock` during the handshake. The stream's task is no longer woken at the end of the handshake.
    fn ready_now(&mut self) -> io::Result<&mut TlsStream<TcpStream>> {
        let context = &mut Context::from_waker(Waker::noop());
        // The task that runs the script may have used up tokio's budget, and does not yield to get a new one.
        let handshake = unconstrained(poll_fn(|context| self.ready(context).map_ok(drop)));
        let polled = pin!(handshake).poll(context)?;
        match &mut self.state {
            State::Open(stream) if polled.is_ready() => Ok(stream),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Encrypts and sends `bytes` with a non-blocking system call, while a script occupies the event loop.
    fn write_now(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.taken == 0 {
            self.taken = self.ready_now()?.get_mut().1.writer().write(bytes)?;
        }
        direct::flush_tls(self.ready_now()?)?;
        Ok(std::mem::take(&mut self.taken).min(bytes.len()))
    }

    fn read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        match ready!(Pin::new(stream).poll_read(context, buffer)) {
            // Who only closes its socket has ended as well: requests say themselves where they end.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }

    /// Answers only what the system has taken, as a socket does: what is left in the session would count as sent. Whoever gets `Pending`
    /// comes back with the same bytes, and more behind them, or not at all.
    fn write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let taken = self.taken;
        let stream = ready!(self.ready(context))?;
        let taken = match taken {
            0 => ready!(Pin::new(&mut *stream).poll_write(context, bytes))?,
            taken => taken,
        };
        let flushed = Pin::new(stream).poll_flush(context);
        self.taken = if flushed.is_pending() { taken } else { 0 };
        ready!(flushed)?;
        Poll::Ready(Ok(taken.min(bytes.len())))
    }
}

impl Drop for SecureStream {
    /// Says that nothing more comes: some clients take it for an error otherwise.
    fn drop(&mut self) {
        let State::Open(stream) = &mut self.state else { return };
        let (socket, session) = stream.get_mut();
        session.send_close_notify();
        let mut last = Vec::new();
        while session.wants_write() {
            if session.write_tls(&mut last).is_err() {
                return;
            }
        }
        let _ = socket.try_write(&last); // it may be gone
    }
}
