//! Forward and backward iterators over the entries of a tree.

use alloc::vec::Vec;
use core::slice;

use super::super::packed::PackedIter;
use super::{Child, Node, Tree, child_containing, child_for_insert};

impl Tree {
    /// Returns an iterator that starts at `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> Iter<'_> {
        let mut iter = Iter { ancestors: Vec::new(), leaf: PackedIter::EMPTY };
        if rank < self.count {
            iter.descend(&self.root, rank);
        }
        iter
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        self.iter_from(0)
    }

    /// Returns an iterator over the entries before `rank`, in reverse order.
    pub(crate) fn iter_back_from(&self, rank: usize) -> IterBack<'_> {
        let mut iter = IterBack { ancestors: Vec::new(), leaf: Vec::new() };
        let rank = rank.min(self.count);
        if rank > 0 {
            iter.descend(&self.root, rank);
        }
        iter
    }
}

/// A forward iterator over a tree's entries.
#[derive(Clone, Debug)]
pub(crate) struct Iter<'a> {
    ancestors: Vec<slice::Iter<'a, Child>>,
    leaf: PackedIter<'a>,
}

impl<'a> Iter<'a> {
    fn descend(&mut self, mut node: &'a Node, mut rank: usize) {
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf = leaf.iter_from(rank);
                    return;
                }
                Node::Inner(children) => {
                    let (at, before) = child_containing(children, rank);
                    self.ancestors.push(children[at + 1..].iter());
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
            match self.ancestors.last_mut()?.next() {
                Some(child) => self.descend(&child.node, 0),
                None => {
                    self.ancestors.pop();
                }
            }
        }
    }
}

/// A backward iterator over a tree's entries.
#[derive(Clone, Debug)]
pub(crate) struct IterBack<'a> {
    ancestors: Vec<slice::Iter<'a, Child>>,
    /// The remaining entries of the current leaf.
    leaf: Vec<&'a [u8]>,
}

impl<'a> IterBack<'a> {
    /// Positions the iterator before `rank` within `node`. `rank` must not be 0.
    fn descend(&mut self, mut node: &'a Node, mut rank: usize) {
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf.clear();
                    self.leaf.extend(leaf.iter().take(rank));
                    return;
                }
                Node::Inner(children) => {
                    let (at, before) = child_for_insert(children, rank);
                    self.ancestors.push(children[..at].iter());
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
            match self.ancestors.last_mut()?.next_back() {
                Some(child) => self.descend(&child.node, usize::MAX),
                None => {
                    self.ancestors.pop();
                }
            }
        }
    }
}
