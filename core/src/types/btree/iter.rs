//! Walks over the entries of a tree, in either direction.

use alloc::vec::Vec;
use core::slice;

use super::super::packed::Entries;
use super::{Child, Node, Tree, child_holding, child_of};

impl Tree {
    /// From the entry at `rank` on.
    pub(crate) fn iter_from(&self, rank: usize) -> Iter<'_> {
        let mut iter = Iter { above: Vec::new(), leaf: Entries::NONE };
        if rank < self.count {
            iter.enter(&self.root, rank);
        }
        iter
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        self.iter_from(0)
    }

    /// The entries in front of `rank`, from the last to the first.
    pub(crate) fn iter_back_from(&self, rank: usize) -> IterBack<'_> {
        let mut iter = IterBack { above: Vec::new(), leaf: Vec::new() };
        let rank = rank.min(self.count);
        if rank > 0 {
            iter.enter(&self.root, rank);
        }
        iter
    }
}

/// Entries, forwards.
#[derive(Clone, Debug)]
pub(crate) struct Iter<'a> {
    above: Vec<slice::Iter<'a, Child>>,
    leaf: Entries<'a>,
}

impl<'a> Iter<'a> {
    fn enter(&mut self, node: &'a Node, rank: usize) {
        let (mut node, mut rank) = (node, rank);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf = leaf.iter_from(rank);
                    return;
                }
                Node::Inner(children) => {
                    let (at, before) = child_holding(children, rank);
                    self.above.push(children[at + 1..].iter());
                    (node, rank) = (&children[at].node, rank - before);
                }
            }
        }
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            match self.above.last_mut()?.next() {
                Some(child) => self.enter(&child.node, 0),
                None => {
                    self.above.pop();
                }
            }
        }
    }
}

/// Entries, backwards.
#[derive(Clone, Debug)]
pub(crate) struct IterBack<'a> {
    above: Vec<slice::Iter<'a, Child>>,
    /// Those of the leaf that are still to come.
    leaf: Vec<&'a [u8]>,
}

impl<'a> IterBack<'a> {
    /// The entries below `node` in front of `rank`, which is not 0.
    fn enter(&mut self, node: &'a Node, rank: usize) {
        let (mut node, mut rank) = (node, rank);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf.clear();
                    self.leaf.extend(leaf.iter().take(rank));
                    return;
                }
                Node::Inner(children) => {
                    let (at, before) = child_of(children, rank);
                    self.above.push(children[..at].iter());
                    (node, rank) = (&children[at].node, rank - before);
                }
            }
        }
    }
}

impl<'a> Iterator for IterBack<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            if let Some(entry) = self.leaf.pop() {
                return Some(entry);
            }
            match self.above.last_mut()?.next_back() {
                Some(child) => self.enter(&child.node, usize::MAX),
                None => {
                    self.above.pop();
                }
            }
        }
    }
}
