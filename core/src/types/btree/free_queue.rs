//! What has been deleted and is not freed yet. A tree of a million entries takes long to free: it is taken apart here, piece by piece,
//! between turns. Nothing in here is part of the state.

use alloc::vec::Vec;

use super::{Node, Tree};

/// Room for so many stays: every change of a tree brings a few.
const NODES_KEPT: usize = 64;

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Grave(Vec<Node>);

impl Grave {
    /// Takes a tree that nobody needs any more.
    pub(crate) fn bury(&mut self, tree: Tree) {
        self.bury_node(tree.into_root());
    }

    /// The same for a part of one.
    pub(super) fn bury_node(&mut self, node: Node) {
        if !node.is_shared() {
            self.0.push(node);
        }
    }

    /// Takes what another one has left to free.
    pub(crate) fn take_over(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Nodes that are not freed yet, as far as they have been come to.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Frees some `nodes`; whether nothing is left.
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
            self.0.shrink_to(NODES_KEPT);
        }
        self.0.is_empty()
    }
}
