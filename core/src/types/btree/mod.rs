//! A sequence of entries in a counted B+ tree: what a large collection is made of. Its leaves are packed, its nodes shared: a clone costs
//! nothing, and a change of a shared tree copies the nodes on its way, and no others. So a snapshot keeps a tree as it was for the price
//! of what changes (Bayer 1972; Comer, "The ubiquitous B-tree", 1979; path copying: Driscoll and others, 1989).
//!
//! Most changes stay within a leaf (`edit.rs`), and are taken back by their inverses (`journal.rs`); the rest are in `rebalance.rs`.
//! `check.rs` states the invariants.
//!
//! Entries are found by rank, and, in a tree whose owner keeps them in the order of their bytes, by bound. Which entries share a leaf is
//! not part of the state: only their order is.

mod check;
mod consume;
mod edit;
mod ends;
mod finger;
pub(super) mod free_queue;
mod iter;
mod journal;
mod leaf;
mod rebalance;

#[cfg(test)]
mod tests;

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Cell;

pub(crate) use iter::{Iter, IterBack};
pub(crate) use journal::Journal;

use finger::{Finger, Path};
use journal::Loan;
use leaf::Leaf;

use crate::base::prefetch::{prefetch, prefetch_front};

/// Bytes of a leaf of several entries.
const LEAF_BYTES_MAX: usize = 1024;
/// A smaller leaf joins its neighbour.
const LEAF_BYTES_MIN: usize = LEAF_BYTES_MAX / 4;
/// What two nodes may hold that are made one.
const LEAF_BYTES_JOINED_MAX: usize = LEAF_BYTES_MAX * 3 / 4;
const CHILDREN_MAX: usize = 16;
const CHILDREN_MIN: usize = CHILDREN_MAX / 4;
const CHILDREN_JOINED_MAX: usize = CHILDREN_MAX * 3 / 4;
/// Bytes of a leaf that full ones are made into (`ends.rs`). A longer one is a single entry.
const SEALED_BYTES_MAX: usize = LEAF_BYTES_MAX * 4;
/// Up to so many entries are removed one by one.
const SINGLE_REMOVALS_MAX: usize = 4;

/// Gets to see an entry before it goes.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8]);

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    root: Node,
    count: usize,
    bytes: usize,
    /// How often it was changed, from an empty one on.
    edits: u64,
    /// Who may want it back as it was.
    loan: Option<Loan>,
    /// Where the last search has ended: a change mostly follows there.
    finger: Cell<Option<Finger>>,
}

/// One allocation each: a search waits for memory once on each level.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Rc<[Child]>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) node: Node,
    /// Entries below.
    count: usize,
    /// The first bytes of its first entry.
    head: u64,
}

/// A clone owes nothing.
impl Clone for Tree {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), loan: None, finger: Cell::new(None), ..*self }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::of(&[]))
    }
}

/// The first bytes of an entry, in the order of bytes.
#[inline]
pub(super) fn head_of(entry: &[u8]) -> u64 {
    if let Some(head) = entry.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    entry.iter().enumerate().fold(0, |head, (at, byte)| head | u64::from(*byte) << (56 - 8 * at))
}

/// Whether an entry is below `key`, whose first bytes these are: they alone tell most entries apart.
fn is_below(entry: &[u8], key: &[u8], head: u64) -> bool {
    let own = head_of(entry);
    own < head || (own == head && entry < key)
}

impl Child {
    fn of(node: Node, count: usize) -> Self {
        let head = node.head();
        Self { node, count, head }
    }

    fn leaf(leaf: Leaf) -> Self {
        let count = leaf.iter().count();
        Self::of(Node::Leaf(leaf), count)
    }

    fn inner(children: &[Self]) -> Self {
        Self::of(Node::Inner(children.into()), children.iter().map(|child| child.count).sum())
    }
}

impl Node {
    /// The first bytes of the first entry of a node that is not empty.
    fn head(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => head_of(leaf.iter().next().expect("only the root can be empty")),
            Self::Inner(children) => children[0].head,
        }
    }

    fn first_entry(&self) -> Option<&[u8]> {
        match self {
            Self::Leaf(leaf) => leaf.iter().next(),
            Self::Inner(children) => children.first()?.node.first_entry(),
        }
    }

    /// Whether somebody else has it as well.
    pub(super) fn is_shared(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_shared(),
            Self::Inner(children) => Rc::strong_count(children) > 1,
        }
    }

    fn walk(&self, visit: Visit<'_>) {
        match self {
            Self::Leaf(leaf) => leaf.iter().for_each(visit),
            Self::Inner(children) => children.iter().for_each(|child| child.node.walk(visit)),
        }
    }
}

/// The child that an entry goes into which is to stand at `rank`, and how many entries are in front of it.
fn child_of(children: &[Child], rank: usize) -> (usize, usize) {
    let mut before = 0;
    for (at, child) in children.iter().enumerate() {
        if rank <= before + child.count || at + 1 == children.len() {
            return (at, before);
        }
        before += child.count;
    }
    unreachable!("an inner node has children")
}

/// The child with the entry at `rank`, which there is.
fn child_holding(children: &[Child], rank: usize) -> (usize, usize) {
    child_of(children, rank + 1)
}

/// The last child that begins below `key`, or else the first one, and how many entries are in front of it.
fn child_bounding(children: &[Child], key: &[u8], head: u64) -> (usize, usize) {
    let (mut at, mut before) = (0, 0);
    while children.get(at + 1).is_some_and(|next| next.head < head) {
        before += children[at].count;
        at += 1;
    }
    // Where the first bytes do not tell, each look goes down to a leaf: as few as can be.
    let alike = children[at + 1..].iter().take_while(|next| next.head == head).count();
    let begins_below = |next: &Child| next.node.first_entry().is_some_and(|first| first < key);
    let passed = &children[at..][..children[at + 1..][..alike].partition_point(begins_below)];
    (at + passed.len(), before + passed.iter().map(|child| child.count).sum::<usize>())
}

impl Tree {
    /// Entries.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Bytes of all entries, without what their lengths take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How often it was changed, from an empty one on. Not part of the state.
    pub(crate) const fn edits(&self) -> u64 {
        self.edits
    }

    /// Its nodes, at the most.
    pub(crate) const fn nodes_max(&self) -> usize {
        self.bytes / LEAF_BYTES_MIN + 1
    }

    /// Puts an entry in front of the one at `rank`.
    pub(crate) fn insert(&mut self, rank: usize, entry: &[u8]) {
        self.insert_at(rank, entry, false);
    }

    /// The same in a tree to whose ends most entries come.
    pub(crate) fn insert_and_seal(&mut self, rank: usize, entry: &[u8]) {
        self.insert_at(rank, entry, true);
    }

    fn insert_at(&mut self, rank: usize, entry: &[u8], seals: bool) {
        assert!(rank <= self.count, "an entry is inserted inside the tree or at its end");
        let is_end = seals && (rank == 0 || rank == self.count);
        let mean_length = || (self.bytes + entry.len()) / (self.count + 1);
        let size_max = if is_end { ends::size_max(mean_length()) } else { LEAF_BYTES_MAX };
        if !self.edit(rank, None, Some(entry), size_max) {
            self.insert_and_split(rank, entry, seals);
        }
    }

    /// Takes out the entry at `rank`, which there is.
    pub(crate) fn remove(&mut self, rank: usize) -> Vec<u8> {
        assert!(rank < self.count, "the entry to remove exists");
        let mut removed = Vec::new();
        self.remove_range(rank, rank + 1, &mut |entry| removed = entry.to_vec());
        removed
    }

    /// Replaces the entry at `rank`, which there is.
    pub(crate) fn replace(&mut self, rank: usize, entry: &[u8], visit: Visit<'_>) {
        assert!(rank < self.count, "the entry to replace exists");
        if !self.edit(rank, Some(visit), Some(entry), LEAF_BYTES_MAX) {
            self.remove_range(rank, rank + 1, visit);
            self.insert(rank, entry);
        }
    }

    /// Removes the entries `from..to`.
    pub(crate) fn remove_range(&mut self, from: usize, to: usize, visit: Visit<'_>) {
        let mut left = to.min(self.count).saturating_sub(from);
        while (1..=SINGLE_REMOVALS_MAX).contains(&left)
            && self.edit(from, Some(visit), None, LEAF_BYTES_MAX)
        {
            left -= 1;
        }
        if left > 0 {
            self.remove_and_join(from, from + left, visit);
        }
    }

    pub(crate) fn get(&self, rank: usize) -> Option<&[u8]> {
        if rank >= self.count {
            return None;
        }
        let (mut node, mut rank) = (&self.root, rank);
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.iter().nth(rank),
                Node::Inner(children) => {
                    let (at, before) = child_holding(children, rank);
                    (node, rank) = (&children[at].node, rank - before);
                }
            }
        }
    }

    /// In a tree in the order of its entries' bytes: how many entries are below `key`, and the first one that is not.
    pub(crate) fn seek(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        let (mut node, mut rank, mut path, head) = (&self.root, 0, Path::ROOT, head_of(key));
        let leaf = loop {
            match node {
                Node::Leaf(leaf) => break leaf,
                Node::Inner(children) => {
                    prefetch(&**children);
                    let (at, before) = child_bounding(children, key, head);
                    (node, rank, path) = (&children[at].node, rank + before, path.to_child(at));
                }
            }
        };
        prefetch_front(leaf.bytes(), LEAF_BYTES_MAX); // each length would wait for the one before
        let mut entries = leaf.iter();
        let (left, found) = loop {
            let left = entries.bytes_left();
            match entries.next() {
                Some(entry) if is_below(entry, key, head) => rank += 1,
                found => break (left, found),
            }
        };
        self.put_finger(rank, (path, leaf.size() - left), found.is_some());
        (rank, found.or_else(|| self.get(rank)))
    }

    /// Hands itself over to be freed piece by piece.
    pub(super) fn into_root(self) -> Node {
        self.root.clone()
    }
}
