//! Where clients come in: TCP ports, one for TLS, a Unix socket. What they are the network knows (`Listeners`); the connections that come
//! by them are served alike.

mod set;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_replication::ports::Net;
use tokio::time::sleep;

pub(crate) use self::set::spawn;

use super::SharedEventLoop;
use super::connection::ConnectionSet;
use crate::client::session::{Address, Ends};
use crate::config::{Config, address};
use crate::errors::RunError;
use crate::ports::{Acceptor, Listeners};

/// Pause after `accept` failed (no file descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The system has no IPv6 (EAFNOSUPPORT).
const NO_SUCH_FAMILY: i32 = 97;

/// What a script that blocks the event loop needs in order to accept from a listener.
pub(crate) type DirectListener<S> = (ListenerKind, Acceptor<S>);

/// One place at which clients are waited for.
pub(crate) struct Entrance<L> {
    listener: L,
    kind: ListenerKind,
    /// `None` for the Unix socket.
    endpoint: Option<Endpoint>,
}

/// A TCP address at which the settings make a node listen.
#[derive(Clone, PartialEq, Eq)]
struct Endpoint {
    host: String,
    port: u16,
    /// Whether this machine may lack the host.
    is_optional: bool,
    kind: ListenerKind,
}

impl Endpoint {
    fn all(config: &Config) -> Vec<Self> {
        // Where there is no plain port the sentinel's is none either.
        let only_tls = config.port == 0 && config.tls.port > 0;
        let ports = [
            (config.port, false, false),
            (config.tls.port, false, true),
            (config.sentinel_port, true, only_tls),
        ];
        let at_each_host = |(port, at_sentinel, speaks_tls)| {
            config.hosts().map(move |(host, is_optional)| {
                let kind = ListenerKind { at_sentinel, speaks_tls, path: None };
                Self { host: host.to_owned(), port, is_optional, kind }
            })
        };
        ports.into_iter().filter(|(port, ..)| *port > 0).flat_map(at_each_host).collect()
    }

    fn with<L>(&self, listener: L) -> Entrance<L> {
        Entrance { listener, kind: self.kind.clone(), endpoint: Some(self.clone()) }
    }
}

/// What all connections of one listener have in common.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ListenerKind {
    at_sentinel: bool,
    speaks_tls: bool,
    /// Of a Unix socket.
    path: Option<Rc<str>>,
}

impl ListenerKind {
    /// Sets the socket options of an accepted stream, and returns its endpoints.
    pub(crate) fn prepare<N: Net>(
        &self,
        net: &N,
        stream: &N::Stream,
        address: SocketAddr,
        config: &Config,
    ) -> Ends {
        if let Err(error) = net.keep_alive(stream, config.tcp_keepalive) {
            tracing::warn!("cannot set tcp-keepalive of a connection: {error}");
        }
        let (client, own) = match &self.path {
            Some(path) => {
                let socket = Address::File(Rc::clone(path));
                (socket.clone(), Some(socket))
            }
            None => (address.into(), net.own_address(stream).map(Address::from)),
        };
        Ends { client, own, at_sentinel: self.at_sentinel, speaks_tls: self.speaks_tls }
    }
}

/// Listens wherever the settings say.
///
/// # Errors
/// `RunError::Bind`, for the first place that can't be had.
pub(crate) async fn open<N: Listeners>(
    net: &N,
    config: &Config,
) -> Result<Vec<Entrance<N::Listener>>, RunError> {
    let mut entrances = Vec::new();
    for endpoint in Endpoint::all(config) {
        let (port, speaks_tls) = (endpoint.port, endpoint.kind.speaks_tls);
        let hosts = std::iter::once((endpoint.host.as_str(), endpoint.is_optional));
        let bound = bind(hosts, port, "--port, --tls-port or --bind", async |host: &str| {
            if speaks_tls { net.bind_tls(host, port).await } else { net.bind(host, port).await }
        });
        entrances.extend(bound.await?.into_iter().map(|listener| endpoint.with(listener)));
    }
    if !config.unixsocket.is_empty() {
        let path: Rc<str> = config.unixsocket.as_str().into();
        let bound = net.bind_unix(&path, config.unixsocketperm).await;
        let listener = bound.map_err(|source| RunError::Bind {
            address: path.to_string(),
            settings: "--unixsocket",
            source,
        })?;
        let kind = ListenerKind { at_sentinel: false, speaks_tls: false, path: Some(path) };
        entrances.push(Entrance { listener, kind, endpoint: None });
    }
    Ok(entrances)
}

/// Listens at each of these hosts; but for those that may be missing, and are. `settings` are those that say where.
///
/// # Errors
/// `RunError::Bind`, for the first one that can't be had.
pub(crate) async fn bind<'a, L>(
    hosts: impl Iterator<Item = (&'a str, bool)>,
    port: u16,
    settings: &'static str,
    listen: impl AsyncFn(&str) -> io::Result<L>,
) -> Result<Vec<L>, RunError> {
    let mut listeners = Vec::new();
    for (host, may_lack) in hosts {
        match listen(host).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if may_lack && is_missing(&error) => {}
            Err(source) => {
                return Err(RunError::Bind { address: address(host, port), settings, source });
            }
        }
    }
    Ok(listeners)
}

/// Whether this machine does not have an address, or none of its kind.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported)
        || error.raw_os_error() == Some(NO_SUCH_FAMILY)
}

/// Serves whoever comes.
async fn accept<N: Listeners>(
    event_loop: SharedEventLoop,
    net: N,
    connections: Rc<ConnectionSet<N>>,
    mut entrance: Entrance<N::Listener>,
    _direct: Rc<DirectListener<N::Stream>>,
) {
    loop {
        match net.accept(&mut entrance.listener).await {
            Ok((stream, address)) => {
                if is_planted(Canary::AcceptEnds) && event_loop.borrow().front.clients.count() > 100
                {
                    return;
                }
                let ends =
                    entrance.kind.prepare(&net, &stream, address, event_loop.borrow().config());
                connections.add(&event_loop, stream, ends);
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
