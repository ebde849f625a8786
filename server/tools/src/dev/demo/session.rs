//! A client that sends each write with `ONCE`, and repeats it on the next node until it gets a
//! reply. No write therefore has an unknown outcome, and the workloads can expect exact results.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use steadfast_server::os::random_seed;
use steadfast_server::resp::Frame;

use crate::client::Connection;
use crate::dev::probe::connect;

/// The pause before a write is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The codes of the errors after which a write is repeated (docs/errors.md).
const TEMPORARY_ERRORS: [&str; 4] = ["BUSY ", "LOADING ", "TRYAGAIN ", "UNKNOWN "];

/// A `ONCE` session with a connection to one node at a time.
#[derive(Debug)]
pub(super) struct Session {
    nodes: Vec<SocketAddr>,
    /// The position in `nodes` of the node in use.
    current: usize,
    connection: Option<Connection>,
    name: String,
    last_number: u64,
}

impl Session {
    /// Creates a session that begins with the node at the position `first`, modulo the number of
    /// nodes.
    pub(super) fn new(nodes: &[SocketAddr], first: usize) -> Self {
        Self {
            nodes: nodes.to_vec(),
            current: first % nodes.len(),
            connection: None,
            name: format!("demo-{:016x}", random_seed()),
            last_number: 0,
        }
    }

    /// Runs a write exactly once and returns its reply. Waits for as long as the cluster is down.
    pub(super) fn write(&mut self, command: &[&str]) -> Frame {
        self.last_number += 1;
        let (name, number) = (self.name.clone(), self.last_number.to_string());
        let request = [&["ONCE", &name, &number], command].concat();
        loop {
            if let Some(reply) = self.attempt(&request) {
                return reply;
            }
            self.current = (self.current + 1) % self.nodes.len();
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Sends the request to the current node. Keeps the connection only if the reply is final.
    fn attempt(&mut self, request: &[&str]) -> Option<Frame> {
        let open = || connect(self.nodes[self.current]).ok();
        let mut connection = self.connection.take().or_else(open)?;
        let reply = connection.call(request).ok().filter(|reply| !is_temporary_error(reply))?;
        self.connection = Some(connection);
        Some(reply)
    }
}

fn is_temporary_error(reply: &Frame) -> bool {
    let Frame::Error(text) = reply else { return false };
    TEMPORARY_ERRORS.iter().any(|code| text.starts_with(code.as_bytes()))
}
