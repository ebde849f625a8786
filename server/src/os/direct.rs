//! Socket calls that bypass tokio. While a script blocks the event loop, tokio receives no
//! readiness events, so its own I/O methods would not attempt a system call. All sockets are
//! non-blocking, so these calls fail with `WouldBlock` instead of waiting.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::server::TlsStream;

use super::limits::has_reserved_descriptor;
use super::tls::socket::TlsSocket;

/// A socket that is read and written with plain system calls.
pub(super) struct RawSocket<'a>(pub(super) BorrowedFd<'a>);

impl Read for RawSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(self.0, buffer)?)
    }
}

impl Write for RawSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(self.0, bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn accept(listener: impl AsFd) -> io::Result<OwnedFd> {
    let (socket, _) = SockRef::from(&listener).accept()?;
    if has_reserved_descriptor(&socket) {
        return Err(ErrorKind::QuotaExceeded.into());
    }
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

pub(super) fn accept_tcp(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let stream = TcpStream::from_std(accept(listener)?.into())?;
    stream.set_nodelay(true)?;
    let address = stream.peer_addr()?;
    Ok((stream, address))
}

pub(super) fn accept_unix(listener: &UnixListener) -> io::Result<UnixStream> {
    UnixStream::from_std(accept(listener)?.into())
}

/// Reads decrypted bytes. Returns 0 at the end of the stream.
pub(super) fn read_tls(stream: &mut TlsStream<TlsSocket>, buffer: &mut [u8]) -> io::Result<usize> {
    let (socket, session) = stream.get_mut();
    if session.wants_read() {
        session.read_tls(&mut RawSocket(socket.tcp().as_fd()))?;
        session.process_new_packets().map_err(io::Error::other)?;
    }
    match session.reader().read(buffer) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
        read => read,
    }
}

/// Sends all records that the TLS session has buffered.
pub(super) fn flush_tls(stream: &mut TlsStream<TlsSocket>) -> io::Result<()> {
    let (socket, session) = stream.get_mut();
    while session.wants_write() {
        session.write_tls(&mut RawSocket(socket.tcp().as_fd()))?;
    }
    Ok(())
}
