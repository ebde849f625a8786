//! A counted B+ tree that stores a sequence of byte-string entries. All large collections are built
//! on it (Bayer 1972; Comer, "The ubiquitous B-tree", 1979).
//!
//! Leaves are packed and nodes are reference-counted. Cloning takes constant time, and changing a
//! shared tree copies only the nodes on the path to the change (Driscoll et al., 1989). A snapshot
//! therefore costs memory in proportion to the changes made while it exists.
//!
//! Most changes stay within a leaf (`edit.rs`) and are rolled back by applying the inverse edit
//! (`journal.rs`). Changes that split or merge nodes are in `rebalance.rs`. `check.rs` checks the
//! invariants.
//!
//! Entries are looked up by rank, or by key if the caller keeps them in byte order. The order of
//! the entries is part of the replicated state, but the way they are divided among leaves is not.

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
use core::ops::Range;

pub(crate) use iter::{Iter, IterBack};
pub(crate) use journal::Journal;

use finger::{Finger, TreePath};
use journal::Attachment;
use leaf::Leaf;

use super::packed::PackedIter;
use crate::base::prefetch::{prefetch, prefetch_prefix};

/// The maximum size of an ordinary leaf with more than one entry.
const LEAF_BYTES_MAX: usize = 1024;
/// A leaf below this size is merged with its neighbor.
const LEAF_BYTES_MIN: usize = LEAF_BYTES_MAX / 4;
/// Two leaves are merged only if the result is within this limit.
const MERGED_LEAF_BYTES_MAX: usize = LEAF_BYTES_MAX * 3 / 4;
const CHILDREN_MAX: usize = 16;
const CHILDREN_MIN: usize = CHILDREN_MAX / 4;
const MERGED_CHILDREN_MAX: usize = CHILDREN_MAX * 3 / 4;
/// The maximum size of a sealed leaf (`ends.rs`). Any larger leaf holds a single entry.
const SEALED_BYTES_MAX: usize = LEAF_BYTES_MAX * 4;
/// Ranges of up to this many entries are removed one entry at a time.
const SINGLE_REMOVALS_MAX: usize = 4;

/// A callback that receives each entry before it is removed.
pub(crate) type EntryVisitor<'a> = &'a mut dyn FnMut(&[u8]);

/// A sequence of byte strings with access by rank and constant-time cloning.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    root: Node,
    count: usize,
    bytes: usize,
    /// The number of changes since the tree was created. It wraps around.
    edits: u32,
    /// The size of the entries that were removed or replaced since [`Self::take_removed_bytes`].
    /// Both counters are short, because every large collection has them.
    removed_bytes: u32,
    /// The link to the undo journal, if the tree is attached.
    attachment: Option<Attachment>,
    /// Where the last search ended. The next change is usually at that position.
    finger: Cell<Option<Finger>>,
}

/// Each node is a single allocation, so a search incurs one cache miss per level.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Rc<[Child]>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) node: Node,
    /// The number of entries in the subtree.
    count: usize,
    /// The first eight bytes of the subtree's first entry.
    prefix: u64,
}

/// A clone is not attached to the journal.
impl Clone for Tree {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), attachment: None, finger: Cell::new(None), ..*self }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::from_bytes(&[]))
    }
}

/// Returns the first eight bytes of an entry, zero-padded, as an integer that preserves byte order.
#[inline]
pub(super) fn prefix_of(entry: &[u8]) -> u64 {
    if let Some(prefix) = entry.first_chunk() {
        return u64::from_be_bytes(*prefix);
    }
    entry
        .iter()
        .enumerate()
        .fold(0, |prefix, (at, byte)| prefix | u64::from(*byte) << (56 - 8 * at))
}

/// Returns whether `entry` sorts before `key`. `prefix` is the prefix of `key`. Most comparisons
/// only need to look at the prefixes.
fn is_below(entry: &[u8], key: &[u8], prefix: u64) -> bool {
    let entry_prefix = prefix_of(entry);
    entry_prefix < prefix || (entry_prefix == prefix && entry < key)
}

impl Child {
    fn new(node: Node, count: usize) -> Self {
        let prefix = node.prefix();
        Self { node, count, prefix }
    }

    fn leaf(leaf: Leaf) -> Self {
        let count = leaf.iter().count();
        Self::new(Node::Leaf(leaf), count)
    }

    fn inner(children: &[Self]) -> Self {
        Self::new(Node::Inner(children.into()), children.iter().map(|child| child.count).sum())
    }
}

impl Node {
    fn deep_copy(&self) -> Self {
        match self {
            Self::Leaf(leaf) => Self::Leaf(leaf.deep_copy()),
            Self::Inner(children) if Rc::strong_count(children) > 1 => self.clone(),
            Self::Inner(children) => {
                let copy = |child: &Child| Child { node: child.node.deep_copy(), ..*child };
                Self::Inner(children.iter().map(copy).collect())
            }
        }
    }

    /// See [`Tree::copy_range`]. `first` is the rank of this node's first entry.
    fn copy_range(&self, mut first: usize, ranks: &Range<usize>) -> Self {
        match self {
            Self::Leaf(leaf) if first < ranks.start => Self::Leaf(leaf.clone()),
            Self::Leaf(leaf) => Self::Leaf(Leaf::from_bytes(leaf.bytes())),
            Self::Inner(children) => {
                let copy = |child: &Child| {
                    let start = first;
                    first += child.count;
                    if start < ranks.end && ranks.start < first {
                        Child { node: child.node.copy_range(start, ranks), ..*child }
                    } else {
                        child.clone()
                    }
                };
                Self::Inner(children.iter().map(copy).collect())
            }
        }
    }

    /// Returns the prefix of the first entry. The node must not be empty.
    fn prefix(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => prefix_of(leaf.iter().next().expect("only the root can be empty")),
            Self::Inner(children) => children[0].prefix,
        }
    }

    fn first_entry(&self) -> Option<&[u8]> {
        match self {
            Self::Leaf(leaf) => leaf.iter().next(),
            Self::Inner(children) => children.first()?.node.first_entry(),
        }
    }

    /// Returns whether there is another reference to this node.
    pub(super) fn is_shared(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_shared(),
            Self::Inner(children) => Rc::strong_count(children) > 1,
        }
    }

    fn walk(&self, visit: EntryVisitor<'_>) {
        match self {
            Self::Leaf(leaf) => leaf.iter().for_each(visit),
            Self::Inner(children) => children.iter().for_each(|child| child.node.walk(visit)),
        }
    }
}

/// Returns the index of the child that receives an insertion at `rank`, and the number of entries
/// before that child.
fn child_for_insert(children: &[Child], rank: usize) -> (usize, usize) {
    let mut before = 0;
    for (at, child) in children.iter().enumerate() {
        if rank <= before + child.count || at + 1 == children.len() {
            return (at, before);
        }
        before += child.count;
    }
    unreachable!("an inner node has children")
}

/// Returns the index of the child that contains the entry at `rank`, and the number of entries
/// before that child.
fn child_containing(children: &[Child], rank: usize) -> (usize, usize) {
    child_for_insert(children, rank + 1)
}

/// Returns the index of the last child whose first entry sorts before `key`, and the number of
/// entries before that child. Falls back to the first child if there is no such child.
fn child_for_key(children: &[Child], key: &[u8], prefix: u64) -> (usize, usize) {
    let (mut at, mut before) = (0, 0);
    while children.get(at + 1).is_some_and(|next| next.prefix < prefix) {
        before += children[at].count;
        at += 1;
    }
    // Comparing children with equal prefixes requires descending to a leaf each time, so use a
    // binary search.
    let same_prefix = children[at + 1..].iter().take_while(|next| next.prefix == prefix).count();
    let begins_below = |next: &Child| next.node.first_entry().is_some_and(|first| first < key);
    let skipped =
        &children[at..][..children[at + 1..][..same_prefix].partition_point(begins_below)];
    (at + skipped.len(), before + skipped.iter().map(|child| child.count).sum::<usize>())
}

impl Tree {
    /// Returns the estimated memory of entries of this size, to which the nodes add a fifth.
    pub(crate) const fn estimated_bytes(entry_bytes: usize) -> usize {
        entry_bytes * 6 / 5
    }

    /// Estimates the size of a leaf, within a factor of two.
    #[inline]
    pub(crate) fn typical_leaf_bytes(&self) -> usize {
        (self.bytes >> self.count.max(1).ilog2()).max(LEAF_BYTES_MAX)
    }

    /// Like `clone`, but copies every node that is not shared with another tree already.
    pub(crate) fn deep_copy(&self) -> Self {
        let root = self.root.deep_copy();
        Self { root, attachment: None, finger: Cell::new(None), ..*self }
    }

    /// Like `clone`, but copies the leaves that begin within `ranks`, and their ancestors.
    pub(crate) fn copy_range(&self, ranks: &Range<usize>) -> Self {
        let root = self.root.copy_range(0, ranks);
        Self { root, attachment: None, finger: Cell::new(None), ..*self }
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the total size of the entries, excluding their length prefixes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the bytes that the leaves need besides their entries, if they were split in half
    /// as the tree grew. The estimate does not depend on the tree's layout.
    pub(crate) fn split_overhead_bytes(&self) -> usize {
        self.bytes.min(self.count * LEAF_BYTES_MAX).saturating_sub(LEAF_BYTES_MAX) / 10
    }

    /// Returns the number of changes since the tree was created. This is not part of the replicated
    /// state.
    pub(crate) const fn edits(&self) -> u64 {
        self.edits as u64
    }

    /// Returns the total size of the entries that were removed or replaced since the last call.
    pub(crate) const fn take_removed_bytes(&mut self) -> usize {
        core::mem::replace(&mut self.removed_bytes, 0) as usize
    }

    /// Returns an estimated upper bound on the number of nodes.
    pub(crate) const fn nodes_max(&self) -> usize {
        self.bytes / LEAF_BYTES_MIN + 1
    }

    /// Inserts an entry at `rank`.
    pub(crate) fn insert(&mut self, rank: usize, entry: &[u8]) {
        self.insert_at(rank, entry, false);
    }

    /// Inserts an entry at `rank` and seals full leaves. Use this for trees that mostly grow at
    /// their ends.
    pub(crate) fn insert_and_seal(&mut self, rank: usize, entry: &[u8]) {
        self.insert_at(rank, entry, true);
    }

    fn insert_at(&mut self, rank: usize, entry: &[u8], seals: bool) {
        assert!(rank <= self.count, "the insertion rank is in bounds");
        let is_end = seals && (rank == 0 || rank == self.count);
        let mean_length = || (self.bytes + entry.len()) / (self.count + 1);
        let size_max = if is_end { ends::size_max(mean_length()) } else { LEAF_BYTES_MAX };
        if !self.edit(rank, None, Some(entry), size_max) {
            self.insert_and_split(rank, entry, seals);
        }
    }

    /// Removes and returns the entry at `rank`, which must exist.
    pub(crate) fn remove(&mut self, rank: usize) -> Vec<u8> {
        assert!(rank < self.count, "the entry to remove exists");
        let mut removed = Vec::new();
        self.remove_range(rank, rank + 1, &mut |entry| removed = entry.to_vec());
        removed
    }

    /// Replaces the entry at `rank`, which must exist, and passes the old entry to `visit`.
    pub(crate) fn replace(&mut self, rank: usize, entry: &[u8], visit: EntryVisitor<'_>) {
        assert!(rank < self.count, "the entry to replace exists");
        if !self.edit(rank, Some(visit), Some(entry), LEAF_BYTES_MAX) {
            self.remove_range(rank, rank + 1, visit);
            self.insert(rank, entry);
        }
    }

    /// Removes the entries `from..to`, and passes each one to `visit`.
    pub(crate) fn remove_range(&mut self, from: usize, to: usize, visit: EntryVisitor<'_>) {
        let mut left = to.min(self.count).saturating_sub(from);
        while (1..=SINGLE_REMOVALS_MAX).contains(&left)
            && self.edit(from, Some(visit), None, LEAF_BYTES_MAX)
        {
            left -= 1;
        }
        if left > 0 {
            self.remove_and_merge(from, from + left, visit);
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
                    let (at, before) = child_containing(children, rank);
                    (node, rank) = (&children[at].node, rank - before);
                }
            }
        }
    }

    /// Finds the lower bound of `key`. Returns the rank of the first entry that is greater than or
    /// equal to `key`, along with that entry if there is one. The entries must be in byte order.
    pub(crate) fn seek(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        let (mut node, mut rank, mut path, prefix) =
            (&self.root, 0, TreePath::ROOT, prefix_of(key));
        let leaf = loop {
            match node {
                Node::Leaf(leaf) => break leaf,
                Node::Inner(children) => {
                    prefetch(&**children);
                    let (at, before) = child_for_key(children, key, prefix);
                    (node, rank, path) = (&children[at].node, rank + before, path.to_child(at));
                }
            }
        };
        // otherwise the scan stalls on each cache line in turn
        prefetch_prefix(leaf.bytes(), LEAF_BYTES_MAX);
        // Set operations search in ascending order, so the last search has often ended just before.
        let is_before = |start| leaf.entry_at(start).is_some_and(|it| is_below(it, key, prefix));
        let last = self.finger_in(path).filter(|(_, start)| is_before(*start));
        let (mut rank, start) = last.unwrap_or((rank, 0));
        let mut entries = PackedIter::from_rank(&leaf.bytes()[start..], 0);
        let (left, found) = loop {
            let left = entries.bytes_left();
            match entries.next() {
                Some(entry) if is_below(entry, key, prefix) => rank += 1,
                found => break (left, found),
            }
        };
        self.set_finger(rank, (path, leaf.size() - left), found.is_some());
        (rank, found.or_else(|| self.get(rank)))
    }

    /// Consumes the tree and returns its root, so that it can be freed incrementally.
    pub(super) fn into_root(self) -> Node {
        self.root.clone()
    }
}
