//! A harness for clusters of three node processes.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use steadfast_core::base::reply::Reply;

use crate::harness::{Node, TempDir, free_port, wait_for};

/// Three nodes and their data directories.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) dirs: Vec<TempDir>,
}

impl Cluster {
    /// Starts the nodes, passing `flags` to each.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_in(|_| Vec::new(), flags)
    }

    /// Starts the nodes. `environment` returns the environment variables for the node at each
    /// index.
    pub(crate) fn start_in(
        environment: impl Fn(usize) -> Vec<(&'static str, PathBuf)>,
        flags: &[&str],
    ) -> Self {
        let members: Vec<String> =
            (1..=3).map(|id| format!("{id}=127.0.0.1:{}", free_port())).collect();
        let members = members.join(",");
        let dirs: Vec<TempDir> = (0..3).map(|_| TempDir::new()).collect();
        let nodes = (0..3)
            .map(|at| {
                let id = (at + 1).to_string();
                let mut arguments = vec!["--node-id", &id, "--cluster", &members];
                arguments.extend(flags);
                Node::start_with_env(environment(at), dirs[at].path(), &arguments)
            })
            .collect();
        Self { nodes, dirs }
    }

    /// Waits for a leader and returns its index.
    pub(crate) fn leader(&self) -> usize {
        wait_for("a leader is elected", || {
            self.nodes.iter().position(|n| n.info("raft_role").as_deref() == Some("leader"))
        })
    }

    /// Waits until all nodes have the same applied index and the same state digest.
    pub(crate) fn assert_equal(&self) {
        wait_for("all nodes have the same state", || {
            let mut states = self.nodes.iter().map(|node| {
                Some((node.info("raft_applied_index")?, node.info("raft_state_digest")?))
            });
            let first = states.next()??;
            states.all(|state| state.as_ref() == Some(&first)).then_some(())
        });
    }
}

/// Increments `key` on one node until `stop` is set. Returns the number of increments whose outcome
/// is unknown because the connection broke. Panics on an error reply.
pub(crate) fn increment_until_stopped(
    node: &Node,
    key: &str,
    stop: &AtomicBool,
    acknowledged: &AtomicU64,
) -> u64 {
    let mut client = node.client();
    let mut unknown = 0;
    while !stop.load(Ordering::Relaxed) {
        match client.call(&["INCR", key]) {
            Ok(Reply::Int(_)) => {
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Ok(other) => panic!("{key}: INCR returned {other:?}"),
            Err(_) => {
                unknown += 1;
                client = node.client();
            }
        }
    }
    unknown
}
