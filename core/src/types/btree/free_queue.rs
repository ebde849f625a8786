//! Frees deleted trees incrementally. Freeing a tree with a million entries takes a long time, so
//! it is done a few nodes at a time between event loop iterations. The queue is not part of the
//! replicated state.

use alloc::vec::Vec;

use super::{Node, Tree};

/// The capacity that an empty queue retains. This avoids reallocating for the few nodes that a
/// typical tree edit frees.
const RETAINED_CAPACITY: usize = 64;

/// Tree nodes that are waiting to be freed.
#[derive(Debug, Default)]
pub(crate) struct FreeQueue(Vec<Node>);

impl FreeQueue {
    /// Queues a tree to be freed.
    pub(crate) fn defer_free(&mut self, tree: Tree) {
        self.defer_free_node(tree.into_root());
    }

    /// Queues a subtree to be freed, unless it is shared.
    pub(super) fn defer_free_node(&mut self, node: Node) {
        if !node.is_shared() {
            self.0.push(node);
        }
    }

    /// Moves all nodes of `other` into this queue.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of queued nodes, not counting their descendants.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Frees up to `nodes` nodes. Returns true if the queue is now empty.
    pub(crate) fn step(&mut self, nodes: usize) -> bool {
        for _ in 0..nodes {
            let Some(node) = self.0.pop() else { break };
            if let Node::Inner(children) = node {
                self.0.extend(
                    children
                        .iter()
                        .map(|child| &child.node)
                        .filter(|node| !node.is_shared())
                        .cloned(),
                );
            }
        }
        if self.0.is_empty() {
            self.0.shrink_to(RETAINED_CAPACITY);
        }
        self.0.is_empty()
    }
}
