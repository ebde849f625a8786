//! What the console needs from the process that serves it: connections to nodes and, in a
//! development cluster, control over their processes.

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::text::error_code;

/// The HTTP connection on which a request arrived.
#[derive(Clone, Copy, Debug)]
pub struct Browser {
    /// The address of the browser, or of a proxy in front of it.
    pub address: SocketAddr,
    /// The address that the browser connected to.
    pub server: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// Whether the request's headers show that a proxy forwarded it. The console sets this field.
    pub is_proxied: bool,
    /// Whether the browser has presented [`Connector::token`]. The console sets this field.
    pub has_token: bool,
}

impl Browser {
    /// Whether the browser runs on this machine, or reaches it through a tunnel.
    pub const fn is_local(&self) -> bool {
        self.address.ip().to_canonical().is_loopback() && !self.is_proxied
    }
}

/// A byte stream in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Why there is no connection to a node. A text is a message for the user.
#[derive(Debug)]
pub enum ConnectError {
    /// The node does not allow this browser to connect.
    Refused(String),
    /// The user has no password, and the browser has not presented the token.
    NeedsToken,
    /// The node cannot serve a connection now.
    Unreachable(String),
}

impl ConnectError {
    /// Classifies the error reply with which a node has rejected a connection.
    pub fn from_reply(text: String) -> Self {
        if error_code(&text) == "DENIED" { Self::Refused(text) } else { Self::Unreachable(text) }
    }
}

/// A connection to a node, on which no user has logged in yet.
pub struct Connected {
    /// Carries RESP in both directions.
    pub stream: Box<dyn Stream>,
    /// Whether the console may change data for the user. The user's ACL rules apply as well.
    pub may_write: bool,
}

/// A connection attempt in progress.
pub type Connecting<'a> =
    Pin<Box<dyn Future<Output = Result<Connected, ConnectError>> + Send + 'a>>;

/// Opens Redis connections for the console.
pub trait Connector: Send + Sync + 'static {
    /// Connects to a node on behalf of `browser`, which is about to log in as `user`. `node` is one
    /// of the supervisor's nodes, or `None` if there is no supervisor.
    fn connect(&self, node: Option<u64>, browser: Browser, user: String) -> Connecting<'_>;

    /// Returns the name of the shard to which the nodes belong, or `None` without shards.
    fn shard(&self) -> Option<&str>;

    /// Returns the secret that stands in for a password, if the user has none.
    fn token(&self) -> Option<&str> {
        None
    }

    /// Returns the supervisor of a development cluster. Without one, the console reaches one node.
    fn supervisor(&self) -> Option<&dyn Supervisor> {
        None
    }
}

/// Controls the processes of a development cluster.
pub trait Supervisor: Sync {
    /// Returns the ID and the state of each node, in the order of the IDs.
    fn nodes(&self) -> Vec<(u64, NodeState)>;

    /// Applies `action` to a node.
    ///
    /// # Errors
    /// A message for the user that says why nothing was done.
    fn control(&self, node: u64, action: NodeAction) -> Result<(), String>;

    /// Returns the results of the demo, if it is running.
    fn demo(&self) -> Option<DemoReport>;
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The process runs. It may not serve clients yet.
    Running,
    /// The supervisor has paused the process.
    Paused,
    /// The process was killed, or has exited.
    Stopped,
}

impl fmt::Display for NodeState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
        })
    }
}

/// A change to a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeAction {
    /// Ends the process with SIGKILL.
    Kill,
    /// Pauses the process with SIGSTOP. Its connections stay open.
    Pause,
    /// Continues a paused process.
    Resume,
    /// Starts a new process on the node's data, after killing the old process if there is one.
    Restart,
}

impl NodeAction {
    /// Parses `kill`, `pause`, `resume` or `restart`.
    pub fn parse(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<serde::de::value::Error>::new(name)).ok()
    }
}

/// The results of a demo workload that checks its own writes.
#[derive(Clone, Debug)]
pub struct DemoReport {
    /// The writes that the cluster has acknowledged.
    pub acknowledged: u64,
    /// The acknowledged writes whose effect was missing later.
    pub lost: u64,
    /// A description of the latest loss or unexpected reply.
    pub last_problem: Option<String>,
    /// Why the demo has stopped, if it has.
    pub stopped: Option<&'static str>,
}
