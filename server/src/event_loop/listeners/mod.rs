//! Client listeners: TCP ports, a TLS port and a Unix socket. They are created through the
//! `Listeners` trait, and all their connections are served the same way.
//!
//! A client tries the next address of a host name only if its connection is refused. With
//! `refuse-when-unavailable`, a member that cannot serve therefore listens only on loopback.

pub(super) mod kind;
mod set;

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use tokio::task::yield_now;
use tokio::time::sleep;

pub(crate) use self::set::spawn;

use self::kind::{DirectListener, ListenerKind};
use super::SharedEventLoop;
use super::connection::ConnectionSet;
use crate::config::{Config, address, is_loopback};
use crate::errors::RunError;
use crate::frontend::Frontend;
use crate::ports::{ListenScope, Listeners};
use crate::replica::Replica;

/// The pause after a failed `accept` (for example, when the process is out of file descriptors), so
/// that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A socket that listens for clients.
pub(crate) struct BoundListener<L> {
    listener: L,
    kind: ListenerKind,
    /// `None` for the Unix socket.
    endpoint: Option<Endpoint>,
}

/// A configured TCP address to listen on.
#[derive(Clone, PartialEq, Eq)]
struct Endpoint {
    host: String,
    port: u16,
    /// Whether to skip the address if it is not available on this machine.
    is_optional: bool,
    kind: ListenerKind,
}

impl Endpoint {
    fn all(config: &Config) -> Vec<Self> {
        // Without a plain-text port, the Sentinel port uses TLS too.
        let only_tls = config.port == 0 && config.tls.port > 0;
        let ports = [
            (config.port, false, false),
            (config.tls.port, false, true),
            (config.sentinel_port, true, only_tls),
        ];
        let at_each_host = |(port, at_sentinel, is_tls)| {
            config.hosts().map(move |(host, is_optional)| {
                let kind = ListenerKind { at_sentinel, is_tls, path: None };
                Self { host: host.to_owned(), port, is_optional, kind }
            })
        };
        ports.into_iter().filter(|(port, ..)| *port > 0).flat_map(at_each_host).collect()
    }

    fn in_scope(config: &Config, scope: ListenScope) -> Vec<Self> {
        match scope {
            ListenScope::All => Self::all(config),
            ListenScope::Loopback => {
                Self::all(config).into_iter().filter_map(Self::on_loopback).collect()
            }
        }
    }

    /// Returns the loopback address that this endpoint covers, if there is one.
    fn on_loopback(self) -> Option<Self> {
        let host = match self.host.parse() {
            Ok(IpAddr::V4(ip)) if ip.is_unspecified() => "127.0.0.1",
            Ok(IpAddr::V6(ip)) if ip.is_unspecified() => "::1",
            _ => return is_loopback(&self.host).then_some(self),
        };
        // A container can bind `::` even if it has no IPv6 address.
        Some(Self { host: host.to_owned(), is_optional: true, ..self })
    }

    fn with_listener<L>(&self, listener: L) -> BoundListener<L> {
        BoundListener { listener, kind: self.kind.clone(), endpoint: Some(self.clone()) }
    }
}

/// Returns where a node listens until it has finished starting.
const fn scope_at_startup(config: &Config) -> ListenScope {
    if config.refuse_when_unavailable && config.is_cluster_member() {
        ListenScope::Loopback
    } else {
        ListenScope::All
    }
}

/// Returns where a node with `refuse-when-unavailable` must listen now.
pub(super) fn current_scope(front: &Frontend, replica: &Replica) -> ListenScope {
    let cannot_serve = front.lifecycle.is_stopping()
        || replica.is_unavailable()
        || replica.is_restoring()
        || replica.check_health().is_err();
    if !front.lifecycle.is_serving() {
        scope_at_startup(front.env.config())
    } else if cannot_serve && !replica.is_sole_voter() {
        ListenScope::Loopback
    } else {
        ListenScope::All
    }
}

/// Opens the client listeners of a node that is starting.
///
/// # Errors
/// `RunError::Bind` for the first address that cannot be bound.
pub(crate) async fn open<N: Listeners>(
    net: &N,
    config: &Config,
) -> Result<Vec<BoundListener<N::Listener>>, RunError> {
    let scope = scope_at_startup(config);
    if scope != ListenScope::All {
        // An address that cannot be bound must prevent the start.
        drop(open_tcp(net, config, ListenScope::All).await?);
    }
    let mut bound_listeners = open_tcp(net, config, scope).await?;
    if !config.unixsocket.is_empty() {
        let path: Rc<str> = config.unixsocket.as_str().into();
        let bound = net.bind_unix(&path, config.unixsocketperm).await;
        let listener = bound.map_err(|source| RunError::Bind {
            address: path.to_string(),
            settings: "--unixsocket",
            source,
        })?;
        let kind = ListenerKind { at_sentinel: false, is_tls: false, path: Some(path) };
        bound_listeners.push(BoundListener { listener, kind, endpoint: None });
    }
    Ok(bound_listeners)
}

async fn open_tcp<N: Listeners>(
    net: &N,
    config: &Config,
    scope: ListenScope,
) -> Result<Vec<BoundListener<N::Listener>>, RunError> {
    let mut bound_listeners = Vec::new();
    for endpoint in Endpoint::in_scope(config, scope) {
        let (port, is_tls) = (endpoint.port, endpoint.kind.is_tls);
        let hosts = std::iter::once((endpoint.host.as_str(), endpoint.is_optional));
        let bound = bind(hosts, port, "--port, --tls-port or --bind", async |host: &str| {
            if is_tls { net.bind_tls(host, port).await } else { net.bind(host, port).await }
        });
        bound_listeners
            .extend(bound.await?.into_iter().map(|listener| endpoint.with_listener(listener)));
    }
    Ok(bound_listeners)
}

/// Listens on each host, and skips optional hosts that are not available on this machine.
/// `settings` names the options to mention in an error.
///
/// # Errors
/// `RunError::Bind` for the first address that cannot be bound.
pub async fn bind<'a, L>(
    hosts: impl Iterator<Item = (&'a str, bool)>,
    port: u16,
    settings: &'static str,
    listen: impl AsyncFn(&str) -> io::Result<L>,
) -> Result<Vec<L>, RunError> {
    let mut listeners = Vec::new();
    for (host, is_optional) in hosts {
        match listen(host).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if is_optional && is_address_unavailable(&error) => {}
            Err(source) => {
                return Err(RunError::Bind { address: address(host, port), settings, source });
            }
        }
    }
    Ok(listeners)
}

/// Whether the error means that this machine lacks the address or its address family.
fn is_address_unavailable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported)
        || error.raw_os_error() == Some(libc::EAFNOSUPPORT) // the system has no IPv6
}

/// Accepts connections from a listener until the node shuts down.
async fn accept<N: Listeners>(
    event_loop: SharedEventLoop,
    net: N,
    connections: Rc<ConnectionSet<N>>,
    mut bound_listener: BoundListener<N::Listener>,
    _direct: Rc<DirectListener<N::Stream>>,
) {
    loop {
        match net.accept(&mut bound_listener.listener).await {
            // A client tries its next address only if the connection is refused.
            Ok(_) if event_loop.borrow().front.lifecycle.is_stopping() => return,
            Ok((stream, address)) => {
                if is_injected(Canary::ListenerClosed)
                    && event_loop.borrow().front.clients.count() > 100
                {
                    return;
                }
                let endpoints = bound_listener.kind.prepare(
                    &net,
                    &stream,
                    address,
                    event_loop.borrow().config(),
                );
                let is_admitted = connections.add(&event_loop, stream, endpoints);
                let count = event_loop.borrow().front.clients.count();
                if !is_admitted || count > event_loop.borrow().config().maxclients {
                    // A rejected or displaced connection keeps its descriptor until its task runs.
                    yield_now().await;
                }
            }
            Err(error) => {
                tracing::warn!("failed to accept a connection, retrying: {error}");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
