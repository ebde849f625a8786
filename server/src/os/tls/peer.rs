//! Peer connections over TCP or TLS. With TLS, both sides present a certificate from the cluster's
//! CA, and the listener's certificate must also match the dialled host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use steadfast_replication::ports::{Accepted, BoxFuture, Listener, Net, Stream, Task};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, CertificateError, ClientConnection, ServerConnection};
use tokio_rustls::{Accept, TlsAcceptor, TlsConnector, TlsStream};

use super::certificates::Credentials;
use crate::os::limits::listener_connections_max;
use crate::os::net;

/// The TLS send buffer limit. It is small because a snapshot transfer's timeout applies to flushing
/// the whole buffer.
const SESSION_BYTES_MAX: usize = 16 << 10;

/// The network implementation for peer connections.
#[derive(Clone, Default)]
pub struct PeerNet {
    credentials: Option<Credentials>,
    /// The source address of outgoing connections, or `None` to let the OS choose.
    source: Option<IpAddr>,
}

impl PeerNet {
    /// Creates the network. It uses TLS if the credentials enable it for peers.
    pub const fn new(credentials: Credentials, source: Option<IpAddr>) -> Self {
        Self { credentials: Some(credentials), source }
    }

    /// Returns the TLS contexts for a new stream, if TLS is enabled.
    fn tls(&self) -> Option<(TlsAcceptor, TlsConnector)> {
        self.credentials.as_ref()?.current().peers
    }
}

/// A TLS stream between nodes. An accepted stream performs its handshake on first use, so that it
/// does not block the accept loop.
enum PeerTlsStream {
    Accepting(Box<Accept<TcpStream>>),
    Open(Box<TlsStream<TcpStream>>),
    Failed,
}

/// Returns a `PermissionDenied` error, which distinguishes an untrusted peer from a network
/// failure.
fn untrusted(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("TLS failed: {reason}"))
}

/// Maps TLS errors to `untrusted`. The texts omit timestamps, so that repeated warnings can be
/// suppressed.
fn classify_error(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let tls_error = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    match tls_error {
        Some(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
            untrusted("its certificate has expired")
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            ..
        })) => untrusted("its certificate is not valid yet: check the clocks on both machines"),
        _ => untrusted(error),
    }
}

impl Net for PeerNet {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> Task {
        Task(tokio::spawn(task))
    }

    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(lookup_host((host, port)).await?.collect()) })
    }

    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = net::listen(address, net::BACKLOG)?;
            Ok(Box::new(PeerListener { listener, net: self.clone() }) as _)
        })
    }

    fn connect<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = net::connect(address, self.source).await?;
            let Some((_, connector)) = self.tls() else {
                return Ok(Box::new(stream) as _);
            };
            let name = ServerName::try_from(host.to_owned()).map_err(untrusted)?;
            let limit_buffer =
                |session: &mut ClientConnection| session.set_buffer_limit(Some(SESSION_BYTES_MAX));
            match connector.connect_with(name, stream, limit_buffer).await {
                Ok(stream) => Ok(Box::new(PeerTlsStream::Open(Box::new(stream.into()))) as _),
                Err(error) => Err(match error.kind() {
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                        untrusted("it closed the connection; does it run with --tls-cluster yes?")
                    }
                    _ => classify_error(error),
                }),
            }
        })
    }
}

struct PeerListener {
    listener: TcpListener,
    net: PeerNet,
}

impl Listener for PeerListener {
    fn connections_max(&self) -> usize {
        listener_connections_max()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, address) = net::accept(&self.listener).await?;
            let Some((acceptor, _)) = self.net.tls() else {
                return Ok((Box::new(stream) as _, address));
            };
            let limit_buffer =
                |session: &mut ServerConnection| session.set_buffer_limit(Some(SESSION_BYTES_MAX));
            let handshake = Box::new(acceptor.accept_with(stream, limit_buffer));
            Ok((Box::new(PeerTlsStream::Accepting(handshake)) as _, address))
        })
    }
}

impl PeerTlsStream {
    /// Drives the handshake, and returns the stream once it is complete.
    fn ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut TlsStream<TcpStream>>> {
        if let Self::Accepting(accept) = self {
            let result = ready!(Pin::new(&mut **accept).poll(context));
            *self = Self::Failed;
            let stream = result.map_err(classify_error)?;
            *self = Self::Open(Box::new(stream.into()));
        }
        Poll::Ready(match self {
            Self::Open(stream) => Ok(&mut **stream),
            Self::Accepting(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl AsyncRead for PeerTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = ready!(self.ready(context))?;
        // A dialer does not learn that its certificate was rejected until its first read.
        Pin::new(stream).poll_read(context, buffer).map_err(classify_error)
    }
}

impl AsyncWrite for PeerTlsStream {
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
