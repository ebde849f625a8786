//! Connects the web console to this node. Each connection is an in-process stream that the event
//! loop admits and serves like a Redis client at the browser's address, so the console needs no
//! permissions of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use steadfast_console::{Browser, ConnectError, Connected, Connecting, Connector};
use tokio::io::duplex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use crate::client::session::Endpoints;
use crate::config::{Config, ConsoleAccess};
use crate::event_loop::SharedEventLoop;
use crate::event_loop::connection::serve_client;

/// The buffer of an in-process stream, in each direction.
const STREAM_BYTES: usize = 64 << 10;

/// A request from the HTTP thread for a client connection.
pub(super) struct ConnectionRequest {
    browser: Browser,
    user: String,
    response: oneshot::Sender<Result<Connected, ConnectError>>,
}

/// Opens connections to the event loop of this process.
pub(super) struct LocalConnector {
    pub(super) access: ConsoleAccess,
    pub(super) token: Option<String>,
    pub(super) shard: Option<String>,
    pub(super) requests: mpsc::Sender<ConnectionRequest>,
}

impl Connector for LocalConnector {
    fn connect(&self, _node: Option<u64>, browser: Browser, user: String) -> Connecting<'_> {
        Box::pin(async move {
            if self.access != ConsoleAccess::Yes && !browser.is_local() {
                return Err(Refusal::NotLocal.into());
            }
            let (response, receiver) = oneshot::channel();
            let sent = self.requests.try_send(ConnectionRequest { browser, user, response });
            sent.map_err(|_| not_serving())?;
            receiver.await.map_err(|_| not_serving())?
        })
    }

    fn shard(&self) -> Option<&str> {
        self.shard.as_deref()
    }

    fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }
}

fn not_serving() -> ConnectError {
    ConnectError::Unreachable("This node is starting, busy or shutting down.".to_owned())
}

/// Why a browser may not use the console.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error(
        "This node serves its console only to browsers on its own machine. Use a tunnel, or start \
         the node with --console yes."
    )]
    NotLocal,
    #[error("This node accepts only TLS clients. Open this address with https://.")]
    NeedsTls,
    #[error("This node has no port for this kind of connection. Check --port and --tls-port.")]
    NoPort,
    #[error(
        "This node does not accept Redis clients at this IP address, so it does not serve its \
         console here either. Check --bind."
    )]
    NotBound,
}

impl From<Refusal> for ConnectError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

/// Checks that a Redis client in the browser's position could connect to a port of this node.
fn check_listeners(config: &Config, browser: Browser) -> Result<(), Refusal> {
    let port = if browser.is_tls { config.tls.port } else { config.port };
    match port {
        0 if config.tls.port > 0 => Err(Refusal::NeedsTls),
        0 => Err(Refusal::NoPort),
        // A process on this machine can connect to any of its addresses.
        _ if browser.is_local() || config.binds(browser.server.ip()) => Ok(()),
        _ => Err(Refusal::NotBound),
    }
}

/// Responds to connection requests until the HTTP thread closes the channel.
pub(super) async fn serve_connections(
    event_loop: SharedEventLoop,
    mut requests: mpsc::Receiver<ConnectionRequest>,
) {
    while let Some(ConnectionRequest { browser, user, response }) = requests.recv().await {
        // Skip requests that timed out while a long command was running.
        if !response.is_closed() {
            let _ = response.send(admit(&event_loop, browser, &user));
        }
    }
}

fn admit(
    event_loop: &SharedEventLoop,
    browser: Browser,
    user: &str,
) -> Result<Connected, ConnectError> {
    check_listeners(event_loop.borrow().config(), browser)?;
    // Protected mode must not take a proxy on this machine for a local client.
    let hides_origin = browser.address.ip().to_canonical().is_loopback() && !browser.is_local();
    let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, browser.address.port()));
    let endpoints = Endpoints {
        client: if hides_origin { unknown } else { browser.address }.into(),
        local: Some(browser.server.into()),
        is_sentinel_port: false,
        is_tls: browser.is_tls,
    };
    let admitted = event_loop.borrow_mut().accept_client(endpoints);
    let client = admitted
        .map_err(|error| ConnectError::from_reply(String::from_utf8_lossy(error.text()).into()))?;
    let (console_end, node_end) = duplex(STREAM_BYTES);
    drop(spawn_local(serve_client(Rc::clone(event_loop), node_end, client)));
    // `AUTH` accepts any password for a `nopass` user, so a successful login proves nothing.
    let event_loop = event_loop.borrow();
    let user = event_loop.view().machine().users().get(user.as_bytes());
    let is_current = event_loop.view().front.lifecycle.is_serving();
    // Redis drops HTTP requests, so the console must not be open to every service that fetches URLs.
    if user.is_some_and(|user| user.needs_no_password())
        && !browser.is_local()
        && !browser.has_token
    {
        return Err(if is_current { ConnectError::NeedsToken } else { not_serving() });
    }
    let may_write = event_loop.config().console.writes_without_password
        || is_current && user.is_some_and(|user| !user.needs_no_password());
    Ok(Connected { stream: Box::new(console_end), may_write })
}
