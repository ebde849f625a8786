//! Takes the nodes that run on a release's data through an upgrade.
//!
//! Many checks write, so a test opens a new copy of the data for each [`Stage`].

use std::fs;
use std::path::Path;

use steadfast_core::entry::SEMANTICS_LEVEL;

use crate::harness::{Node, query, wait_for};
use crate::shard_tools::check;

/// How far an upgrade has got.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The nodes have replayed the old log, and still apply the old level.
    Opened,
    /// `steadfast cluster finalize-upgrade` has run.
    Finalized,
    /// The nodes have also restarted from a snapshot of the new level.
    Restarted,
}

impl Stage {
    pub(super) const ALL: [Self; 3] = [Self::Opened, Self::Finalized, Self::Restarted];

    /// Brings the members of one Raft group, just started on the data of `release`, to this stage.
    pub(super) fn reach(self, release: &Path, nodes: &mut [Node]) {
        eprintln!("stage {self:?} of {}", release.display()); // shown if the test fails
        let recorded = fs::read_to_string(release.join("level.txt")).expect("read file");
        assert_level(nodes, recorded.trim());
        if self >= Self::Finalized {
            check(Some(&nodes[0]), "cluster finalize-upgrade", 0, "");
            assert_level(nodes, &SEMANTICS_LEVEL.to_string());
        }
        if self >= Self::Restarted {
            nodes.iter().for_each(take_snapshot);
            nodes.iter_mut().for_each(Node::kill);
            nodes.iter_mut().for_each(Node::restart);
            assert_level(nodes, &SEMANTICS_LEVEL.to_string());
        }
    }
}

fn assert_level(nodes: &[Node], level: &str) {
    nodes.iter().for_each(|node| drop(node.client()));
    wait_until_in_sync(nodes);
    for node in nodes {
        assert_eq!(node.info("raft_semantics_level").as_deref(), Some(level));
    }
}

/// Waits until all nodes have applied the same entries.
pub(super) fn wait_until_in_sync(nodes: &[Node]) {
    wait_for("all nodes have the same applied index", || {
        let mut indexes = nodes.iter().map(|node| node.info("raft_applied_index"));
        let first = indexes.next()??;
        indexes.all(|index| index.as_ref() == Some(&first)).then_some(())
    });
}

/// Waits until the node has a snapshot of all entries that it has applied so far.
pub(super) fn take_snapshot(node: &Node) {
    let index = |field| node.info(field)?.parse::<u64>().ok();
    let applied = index("raft_applied_index").expect("the node is running");
    let reply = query(&mut node.client(), "BGSAVE");
    assert!(!reply.starts_with('-'), "{reply}");
    wait_for("the node has a snapshot", || (index("snapshot_index")? >= applied).then_some(()));
}
