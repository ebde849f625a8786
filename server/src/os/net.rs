//! TCP networking with tokio.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use super::limits::has_reserved_descriptor;
use crate::config::TCP_KEEPALIVE;

/// Length of the accept queue for peers and for HTTP.
pub(super) const BACKLOG: u32 = 1024;
/// The number of unanswered probes after which a connection is closed. As in Redis, the probe
/// interval is one third of the keepalive idle time.
const KEEPALIVE_PROBES: u32 = 3;
/// How long the event loop waits for a name lookup when `CONFIG SET` opens a listener.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);

/// Listens for peers or for HTTP requests. Only the accept queue of clients is configurable.
///
/// # Errors
/// No address of `host` can be bound.
pub async fn listen_tcp(host: &str, port: u16) -> io::Result<TcpListener> {
    bind(host, port, BACKLOG).await
}

/// Enables TCP keepalive after the given idle time. Zero disables it.
pub(super) fn keep_alive(stream: &TcpStream, idle: Duration) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, !idle.is_zero())?;
    if !idle.is_zero() {
        sockopt::set_tcp_keepidle(stream, idle)?;
        sockopt::set_tcp_keepintvl(stream, (idle / KEEPALIVE_PROBES).max(Duration::from_secs(1)))?;
        sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    }
    Ok(())
}

/// Accepts one connection and sets its socket options.
pub(crate) async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, address) = loop {
        let accepted = listener.accept().await?;
        if !has_reserved_descriptor(&accepted.0) {
            break accepted;
        }
    };
    // On macOS, this fails if the connection was already reset. The first read reports that, whereas
    // an error here would pause the listener.
    let _ = stream.set_nodelay(true).and_then(|()| keep_alive(&stream, TCP_KEEPALIVE));
    Ok((stream, address))
}

/// Connects from the address `source`. If it is `None`, the OS chooses the source address.
pub(super) async fn connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        if source.is_ipv4() != address.is_ipv4() {
            return Err(io::Error::other("the address is not in the family of --bind-source-addr"));
        }
        socket.bind((source, 0).into())?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Listens on the first address of `host` that can be bound. IPv6 sockets are IPv6-only, so an IPv4
/// socket can use the same port.
pub(super) async fn bind(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    remember(host, lookup_host((host, 0)).await?);
    listen_at_first(host, port, backlog)
}

/// Like `bind`, but blocks for at most [`LOOKUP_WAIT`]. If the lookup of a host name fails or takes
/// longer, uses the result of an earlier one.
pub(super) fn bind_now(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    if let Ok(ip) = host.parse() {
        return listen(SocketAddr::new(ip, port), backlog);
    }
    let (name, (sender, receiver)) = (host.to_owned(), mpsc::channel());
    std::thread::Builder::new().spawn(move || {
        drop(sender.send((&*name, 0).to_socket_addrs().map(|found| remember(&name, found))));
    })?;
    let too_slow = |_| Err(io::Error::other("its host name is still being resolved; try again"));
    match receiver.recv_timeout(LOOKUP_WAIT).unwrap_or_else(too_slow) {
        Err(error) if !resolved_hosts().contains_key(host) => Err(error),
        _ => listen_at_first(host, port, backlog),
    }
}

/// Returns the last known addresses of the hosts on which this process was asked to listen.
fn resolved_hosts() -> MutexGuard<'static, BTreeMap<String, Vec<SocketAddr>>> {
    static HOSTS: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());
    HOSTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn remember(host: &str, addresses: impl Iterator<Item = SocketAddr>) {
    resolved_hosts().insert(host.to_owned(), addresses.collect());
}

fn listen_at_first(host: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    let mut last_error = io::Error::other("the host name resolves to no address");
    let addresses = resolved_hosts().get(host).cloned().unwrap_or_default();
    for mut address in addresses {
        address.set_port(port);
        match listen(address, backlog) {
            Ok(listener) => return Ok(listener),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Checks that `address` is unused. Blocks for at most a second.
///
/// On macOS, a bind succeeds even if another server listens on all addresses, as Docker does. The
/// new listener would then receive that server's clients.
///
/// # Errors
/// `AddrInUse` if a server accepts connections at `address`.
pub fn check_no_listener(address: SocketAddr) -> io::Result<()> {
    match std::net::TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
        Ok(_) => Err(rustix::io::Errno::ADDRINUSE.into()),
        Err(_) => Ok(()),
    }
}

pub(super) fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    if cfg!(target_os = "macos") && address.ip().is_loopback() {
        check_no_listener(address)?;
    }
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

    /// Keepalive closes the connection of a client that disappears silently, for example after a
    /// power failure.
    #[test]
    fn accepted_connections_are_kept_alive() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("the runtime starts").block_on(async {
            let listener = listen_tcp("127.0.0.1", 0).await.expect("loopback has a free port");
            let address = listener.local_addr().expect("the listener is bound");
            let client = connect(address, None).await.expect("the listener is open");
            let (accepted, _) = accept(&listener).await.expect("a client has connected");
            assert_eq!(sockopt::socket_keepalive(&accepted), Ok(true));
            assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(TCP_KEEPALIVE));
            assert_eq!(sockopt::tcp_keepintvl(&accepted), Ok(TCP_KEEPALIVE / 3));
            assert_eq!(sockopt::tcp_keepcnt(&accepted), Ok(3));
            keep_alive(&accepted, Duration::from_secs(2)).expect("keepalive can be set");
            assert_eq!(sockopt::tcp_keepidle(&accepted), Ok(Duration::from_secs(2)));
            assert_eq!(sockopt::tcp_keepintvl(&accepted), Ok(Duration::from_secs(1)));
            keep_alive(&accepted, Duration::ZERO).expect("keepalive can be disabled");
            assert_eq!(sockopt::socket_keepalive(&accepted), Ok(false));
            drop(client);
        });
    }
}
