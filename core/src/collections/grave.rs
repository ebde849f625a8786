//! What has been deleted and is not freed yet. A tree of a million entries takes long to free: it is taken apart here, piece by piece,
//! between turns. Nothing in here is part of the state.

use alloc::rc::Rc;
use alloc::vec::Vec;

use super::tree::{Node, Tree};

/// Room for so many stays: every change of a tree brings a few.
const NODES_KEPT: usize = 64;

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Grave(Vec<Rc<Node>>);

impl Grave {
    /// Takes a tree that nobody needs any more.
    pub(crate) fn bury(&mut self, tree: Tree) {
        self.bury_node(tree.into_root());
    }

    /// The same for a part of one.
    pub(super) fn bury_node(&mut self, node: Rc<Node>) {
        if Rc::strong_count(&node) == 1 {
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
            if let Some(Node::Inner(children)) = Rc::into_inner(node) {
                children.into_iter().for_each(|child| self.bury_node(child.node));
            }
        }
        if self.0.is_empty() {
            self.0.shrink_to(NODES_KEPT);
        }
        self.0.is_empty()
    }
}
