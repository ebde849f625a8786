//! A client that sends each write with `ONCE`, and repeats it on the next node until it gets a
//! reply. No write therefore has an unknown outcome, and the workloads can expect exact results.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use steadfast_core::base::error::Code;
use steadfast_server::os::random_seed;
use steadfast_server::resp::Frame;

use crate::client::Connection;
use crate::dev::probe::connect;

/// The pause before a write is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The codes of the errors after which a write is repeated (docs/errors.md).
const TEMPORARY_ERRORS: [Code; 4] = [Code::Busy, Code::Loading, Code::TryAgain, Code::Unknown];

/// A `ONCE` session with a connection to one node at a time. All of its writes must have the same
/// key, because each shard has its own table of sessions.
#[derive(Debug)]
pub(super) struct Session {
    /// The nodes of each Raft group. There is one group, unless the cluster has shards.
    groups: Vec<Vec<SocketAddr>>,
    /// The position in `groups` of the group in use.
    group: usize,
    /// The position in its group of the node in use, modulo the number of nodes.
    current: usize,
    connection: Option<Connection>,
    name: String,
    last_number: u64,
}

impl Session {
    /// Creates a session that begins with the node at the position `first`, modulo the number of
    /// nodes.
    pub(super) fn new(groups: &[Vec<SocketAddr>], first: usize) -> Self {
        Self {
            groups: groups.to_vec(),
            group: 0,
            current: first,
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
            self.current += 1;
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Sends the request to the current node. Keeps the connection only if the reply is final.
    fn attempt(&mut self, request: &[&str]) -> Option<Frame> {
        let nodes = &self.groups[self.group];
        let open = || connect(nodes[self.current % nodes.len()]).ok();
        let mut connection = self.connection.take().or_else(open)?;
        let reply = connection.call(request).ok().filter(|reply| !is_temporary_error(reply))?;
        if let Some(owner) = self.redirected_group(&reply) {
            self.group = owner;
            return None;
        }
        self.connection = Some(connection);
        Some(reply)
    }

    /// Returns the group to which a `MOVED` error points. Every node of that group serves the key.
    fn redirected_group(&self, reply: &Frame) -> Option<usize> {
        let Frame::Error(text) = reply else { return None };
        Code::of(text).filter(|code| *code == Code::Moved)?;
        let address = str::from_utf8(text).ok()?.split(' ').nth(2)?.parse().ok()?;
        self.groups.iter().position(|nodes| nodes.contains(&address))
    }
}

fn is_temporary_error(reply: &Frame) -> bool {
    let Frame::Error(text) = reply else { return false };
    Code::of(text).is_some_and(|code| TEMPORARY_ERRORS.contains(&code))
}
