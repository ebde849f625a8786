//! TCP by tokio.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use rustix::net::sockopt;
use steadfast_replication::ports::Net;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use crate::config::TCP_KEEPALIVE;

/// Connections of other nodes that wait to be accepted, at the most.
const BACKLOG: u32 = 1024;
/// Unanswered probes after which a connection is over, a third of `TCP_KEEPALIVE` apart, as in Redis.
const PROBES: u32 = 3;

/// TCP without Nagle's delay, that notices when the other end has vanished; names are resolved at each connect.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TokioNet;

impl Net for TokioNet {
    type Stream = TcpStream;
    type Listener = TcpListener;

    async fn bind(&self, host: &str, port: u16) -> io::Result<TcpListener> {
        bind(host, port, BACKLOG).await
    }

    async fn accept(&self, listener: &mut TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        accept(listener).await
    }

    fn keep_alive(&self, stream: &TcpStream, silence: Duration) -> io::Result<()> {
        sockopt::set_socket_keepalive(stream, !silence.is_zero())?;
        if !silence.is_zero() {
            sockopt::set_tcp_keepidle(stream, silence)?;
            sockopt::set_tcp_keepintvl(stream, (silence / PROBES).max(Duration::from_secs(1)))?;
            sockopt::set_tcp_keepcnt(stream, PROBES)?;
        }
        Ok(())
    }

    fn own_address(&self, stream: &TcpStream) -> Option<SocketAddr> {
        stream.local_addr().ok()
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        connect(host, port, None).await
    }
}

/// Accepts one connection and sets its socket options.
pub(super) async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, address) = listener.accept().await?;
    stream.set_nodelay(true)?;
    TokioNet.keep_alive(&stream, TCP_KEEPALIVE)?;
    Ok((stream, address))
}

/// Connects from this address, or from whichever the system takes.
pub(super) async fn connect(
    host: &str,
    port: u16,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let Some(source) = source else {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        return Ok(stream);
    };
    let mut failed = io::Error::other("the name has no address of the kind of --bind-source-addr");
    let all = lookup_host((host, port)).await?;
    for address in all.filter(|address| address.is_ipv4() == source.is_ipv4()) {
        let socket = if source.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind((source, 0).into())?;
        match socket.connect(address).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Listens at the first address of a name that can be had. One of IPv6 is that alone, so that there can be one of IPv4 with the same port.
/// So many connections may wait to be accepted.
pub(super) async fn bind(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    listen_at_first(lookup_host((host, port)).await?, backlog)
}

/// Like `bind`, but blocks while it resolves a host name.
pub(super) fn bind_now(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    listen_at_first((host, port).to_socket_addrs()?, backlog)
}

fn listen_at_first(
    addresses: impl Iterator<Item = SocketAddr>,
    backlog: u32,
) -> io::Result<TcpListener> {
    let mut failed = io::Error::other("the name has no address");
    for address in addresses {
        match listen(address, backlog) {
            Ok(listener) => return Ok(listener),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that vanishes without a word (a host that lost power) does not hold its connection for ever.
    #[test]
    fn accepted_connections_are_kept_alive() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("the system has room").block_on(async {
            let mut listener = TokioNet.bind("127.0.0.1", 0).await.expect("loopback has a port");
            let port = listener.local_addr().expect("it is bound").port();
            let client = TokioNet.connect("127.0.0.1", port).await.expect("it listens");
            let (accepted, _) = TokioNet.accept(&mut listener).await.expect("one has connected");
            assert_eq!(sockopt::socket_keepalive(&accepted), Ok(true));
            assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(TCP_KEEPALIVE));
            assert_eq!(sockopt::tcp_keepintvl(&accepted), Ok(TCP_KEEPALIVE / 3));
            assert_eq!(sockopt::tcp_keepcnt(&accepted), Ok(3));
            TokioNet.keep_alive(&accepted, Duration::from_secs(2)).expect("it is possible");
            assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(Duration::from_secs(2)));
            assert_eq!(sockopt::tcp_keepintvl(&accepted), Ok(Duration::from_secs(1)));
            TokioNet.keep_alive(&accepted, Duration::ZERO).expect("it is possible");
            assert_eq!(sockopt::socket_keepalive(&accepted), Ok(false));
            drop(client);
        });
    }
}
