//! What nodes speak to each other over: TCP, or TLS if they are told so. With TLS each side proves by a certificate of the cluster's
//! own authority that it belongs to it; the one that is called, besides, that it is the host that was meant.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use steadfast_replication::ports::Net;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, CertificateError, ClientConnection, ServerConnection};
use tokio_rustls::{Accept, TlsAcceptor, TlsConnector, TlsStream};

use super::certificates::Credentials;
use crate::os::net::{self, TokioNet};

/// Bytes that a session takes before they are written: links are patient for a step, and this is one.
const SESSION_BYTES_MAX: usize = 16 << 10;

/// See the file's head.
#[derive(Clone, Default)]
pub struct PeerNet {
    credentials: Option<Credentials>,
    /// Where it calls from; wherever the system likes if nothing is said.
    source: Option<IpAddr>,
}

impl PeerNet {
    /// Speaks TLS if the credentials are for that.
    pub const fn new(credentials: Credentials, source: Option<IpAddr>) -> Self {
        Self { credentials: Some(credentials), source }
    }

    /// What a new stream goes by.
    fn tls(&self) -> Option<(TlsAcceptor, TlsConnector)> {
        self.credentials.as_ref()?.now().nodes
    }
}

/// A stream between nodes. One that was accepted shakes hands when it is first used, so that nobody else waits for it.
pub struct PeerStream(State);

enum State {
    Plain(TcpStream),
    Accepting(Box<Accept<TcpStream>>),
    Secure(Box<TlsStream<TcpStream>>),
    Refused,
}

/// What every peer that can't be trusted is told apart by: it is no failure of the network.
fn untrusted(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("no TLS with it: {why}"))
}

/// An error of the stream; what TLS finds wrong with the other end becomes `untrusted`, in words that are the same each time.
fn told_apart(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let found = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    match found {
        Some(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
            untrusted("its certificate has ended")
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            ..
        })) => untrusted("its certificate does not count yet: compare the clocks"),
        _ => untrusted(error),
    }
}

impl Net for PeerNet {
    type Stream = PeerStream;
    type Listener = TcpListener;

    async fn bind(&self, host: &str, port: u16) -> io::Result<TcpListener> {
        TokioNet.bind(host, port).await
    }

    async fn accept(&self, listener: &mut TcpListener) -> io::Result<(PeerStream, SocketAddr)> {
        let (stream, address) = TokioNet.accept(listener).await?;
        let state = match self.tls() {
            None => State::Plain(stream),
            Some((accepts, _)) => {
                let bounded = |session: &mut ServerConnection| {
                    session.set_buffer_limit(Some(SESSION_BYTES_MAX));
                };
                State::Accepting(Box::new(accepts.accept_with(stream, bounded)))
            }
        };
        Ok((PeerStream(state), address))
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<PeerStream> {
        let stream = net::connect(host, port, self.source).await?;
        let Some((_, connects)) = self.tls() else { return Ok(PeerStream(State::Plain(stream))) };
        let name = ServerName::try_from(host.to_owned()).map_err(untrusted)?;
        let bounded =
            |session: &mut ClientConnection| session.set_buffer_limit(Some(SESSION_BYTES_MAX));
        match connects.connect_with(name, stream, bounded).await {
            Ok(stream) => Ok(PeerStream(State::Secure(Box::new(stream.into())))),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                    untrusted("it ended the stream; does it run with --tls-cluster yes?")
                }
                _ => told_apart(error),
            }),
        }
    }
}

/// What can be read and written.
trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Duplex for S {}

impl PeerStream {
    /// The stream to use, once hands have been shaken.
    fn ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut dyn Duplex>> {
        if let State::Accepting(accept) = &mut self.0 {
            let shaken = ready!(Pin::new(&mut **accept).poll(context));
            self.0 = State::Refused;
            let stream = shaken.map_err(told_apart)?;
            self.0 = State::Secure(Box::new(stream.into()));
        }
        Poll::Ready(match &mut self.0 {
            State::Plain(stream) => Ok(stream),
            State::Secure(stream) => Ok(&mut **stream),
            State::Accepting(_) | State::Refused => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        // Whether the other end takes a caller's certificate shows only here.
        Pin::new(stream).poll_read(context, buffer).map_err(told_apart)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let stream = ready!(self.ready(context))?;
        Pin::new(stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        Pin::new(stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        Pin::new(stream).poll_shutdown(context)
    }
}
