//! Limits the input of a client's TLS handshake. The TLS library would buffer up to 64 KiB of an
//! unfinished message, which is four times the charge for a connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, Take};
use tokio::net::TcpStream;

/// The most that a client may send during its handshake, including its certificates.
const HANDSHAKE_BYTES_MAX: u64 = 16 << 10;

/// The socket of a client's TLS session.
#[derive(Debug)]
pub(in crate::os) struct TlsSocket(Take<TcpStream>);

impl TlsSocket {
    /// Creates a socket whose reads fail with `QuotaExceeded` if the handshake is too large.
    pub(super) fn for_handshake(stream: TcpStream) -> Self {
        Self(stream.take(HANDSHAKE_BYTES_MAX))
    }

    pub(in crate::os) fn unlimited(stream: TcpStream) -> Self {
        Self(stream.take(u64::MAX))
    }

    pub(in crate::os) fn tcp(&self) -> &TcpStream {
        self.0.get_ref()
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut TcpStream> {
        Pin::new(self.get_mut().0.get_mut())
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.limit() == 0 {
            return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
        }
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(context, parts)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
    }
}
