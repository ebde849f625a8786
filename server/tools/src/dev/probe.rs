//! Connects to the nodes of a local cluster, with timeouts that suit a node that may be paused.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use steadfast_console::Info;
use steadfast_core::base::error::Code;
use steadfast_server::resp::Frame;

use crate::client::tls::TlsArgs;
use crate::client::{Connection, Endpoint};

/// How long to wait for a connection or a reply.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Connects to the client port of a node.
pub(super) fn connect(address: SocketAddr) -> io::Result<Connection> {
    let host = address.ip().to_string();
    Ok(Connection::open(&Endpoint::tcp(host, address.port(), TlsArgs::default(), Some(TIMEOUT)))?)
}

/// Returns whether the node answers a read, which needs a leader and a majority. A node that asks
/// for a password, which a user has set in an earlier run, also counts.
pub(super) fn is_serving(address: SocketAddr) -> bool {
    match connect(address).and_then(|mut node| node.call(&["DBSIZE"])) {
        Ok(Frame::Error(text)) => Code::of(&text) == Some(Code::NoAuth),
        reply => reply.is_ok(),
    }
}

/// Returns whether the node asks for a password.
pub(super) fn needs_password(address: SocketAddr) -> bool {
    let reply = connect(address).and_then(|mut node| node.call(&["PING"]));
    matches!(reply, Ok(Frame::Error(text)) if Code::of(&text) == Some(Code::NoAuth))
}

/// Returns whether the node reports that it is the leader.
pub(super) fn is_leader(address: SocketAddr) -> bool {
    let info = connect(address).and_then(|mut node| node.call(&["INFO", "raft"]));
    info.is_ok_and(|reply| Info::parse(&reply.lossy_text()).text("raft_role") == "leader")
}
