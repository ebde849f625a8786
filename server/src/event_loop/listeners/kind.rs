//! What a connection needs to know about the listener that has accepted it.

use std::net::SocketAddr;
use std::rc::Rc;

use crate::client::session::{Address, Endpoints};
use crate::config::Config;
use crate::ports::{Acceptor, Listeners};

/// A handle for accepting from a listener while a script blocks the event loop.
pub(crate) type DirectListener<S> = (ListenerKind, Acceptor<S>);

/// The properties shared by all connections of one listener.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ListenerKind {
    pub(super) at_sentinel: bool,
    pub(super) is_tls: bool,
    /// The path, for a Unix socket.
    pub(super) path: Option<Rc<str>>,
}

impl ListenerKind {
    /// Sets the socket options of an accepted stream, and returns its endpoints.
    pub(crate) fn prepare<N: Listeners>(
        &self,
        net: &N,
        stream: &N::Stream,
        address: SocketAddr,
        config: &Config,
    ) -> Endpoints {
        if let Err(error) = net.keep_alive(stream, config.tcp_keepalive) {
            tracing::warn!("failed to set tcp-keepalive on a connection: {error}");
        }
        let (client, local) = match &self.path {
            Some(path) => {
                let socket = Address::Unix(Rc::clone(path));
                (socket.clone(), Some(socket))
            }
            None => (address.into(), net.local_address(stream).map(Address::from)),
        };
        Endpoints { client, local, is_sentinel_port: self.at_sentinel, is_tls: self.is_tls }
    }
}
