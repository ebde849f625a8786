//! Connects to the nodes of a local cluster, with timeouts that suit a node that may be paused.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use steadfast_core::base::error::Code;
use steadfast_server::resp::Frame;

use super::ports::NodeAddresses;
use crate::client::tls::TlsArgs;
use crate::client::{Connection, Endpoint};

/// How long to wait for a connection or a reply.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Connects to the client port of a node.
pub(super) fn connect(address: SocketAddr) -> io::Result<Connection> {
    let host = address.ip().to_string();
    Ok(Connection::open(&Endpoint::tcp(host, address.port(), TlsArgs::default(), Some(TIMEOUT)))?)
}

/// Returns a page of a node's HTTP port, which needs no password, unless its status is an error.
fn fetch(node: NodeAddresses, path: &str) -> Option<String> {
    let agent =
        ureq::Agent::config_builder().proxy(None).timeout_global(Some(TIMEOUT)).build().new_agent();
    agent.get(format!("http://{}{path}", node.http)).call().ok()?.into_body().read_to_string().ok()
}

/// Returns whether the node answers a read, which needs a leader and a majority.
pub(super) fn is_serving(node: NodeAddresses) -> bool {
    // A node can answer a read that has waited for a leader, and count as unavailable a little longer.
    let read = |mut node: Connection| node.call(&["DBSIZE"]).and_then(|_| node.call(&["PING"]));
    match connect(node.client).and_then(read) {
        // Readiness can follow a second later.
        Ok(Frame::Error(_)) => fetch(node, "/readyz").is_some(),
        reply => reply.is_ok(),
    }
}

/// Returns whether the node asks for a password.
pub(super) fn needs_password(address: SocketAddr) -> bool {
    let reply = connect(address).and_then(|mut node| node.call(&["PING"]));
    matches!(reply, Ok(Frame::Error(text)) if Code::of(&text) == Some(Code::NoAuth))
}

/// Returns whether the node reports that it is the leader.
pub(super) fn is_leader(node: NodeAddresses) -> bool {
    let is_role = |line: &str| {
        line.starts_with("steadfast_raft_role{") && line.ends_with("role=\"leader\"} 1")
    };
    fetch(node, "/metrics").is_some_and(|metrics| metrics.lines().any(is_role))
}

/// Returns whether the node has applied a flush of database 0 since a Unix time in milliseconds.
pub(super) fn has_seen_flush(address: SocketAddr, since_ms: i64) -> bool {
    let Ok(events) = connect(address).and_then(|mut node| node.call(&["INSPECT", "EVENTS"])) else {
        return false;
    };
    events.into_elements().into_iter().any(|event| {
        let fields = event.into_elements();
        let field = |name: &str| {
            fields
                .as_chunks()
                .0
                .iter()
                .find(|[it, _]| it.lossy_text() == name)
                .map(|[_, value]| value)
        };
        field("event").is_some_and(|it| it.lossy_text().starts_with("flush"))
            && matches!(field("time"), Some(Frame::Int(time)) if *time >= since_ms)
            && matches!(field("db"), None | Some(Frame::Int(0)))
    })
}
