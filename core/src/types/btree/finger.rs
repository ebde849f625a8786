//! Locates a rank within a tree's nodes.
//!
//! A search caches its final position as a *finger*, so that a subsequent edit can skip the descent
//! (Guibas et al., "A new representation for linear lists", 1977). The finger affects only
//! performance.

use super::{CHILDREN_MAX, Child, Leaf, Node, Tree, child_for_insert};

const LEVEL_BITS: u32 = CHILDREN_MAX.ilog2();

/// The child indexes on the path from the root to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct TreePath {
    /// The child indexes packed into one integer. The lowest bits select the root's child.
    steps: u64,
    bits: u32,
}

impl TreePath {
    pub(super) const ROOT: Self = Self { steps: 0, bits: 0 };

    /// Returns the path extended by child `at`.
    #[inline]
    pub(super) fn to_child(self, at: usize) -> Self {
        let step = (at as u64).checked_shl(self.bits);
        let step = step.expect("the tree is never deep enough to overflow a path");
        Self { steps: self.steps | step, bits: self.bits + LEVEL_BITS }
    }

    /// Removes and returns the first step.
    #[inline]
    pub(super) const fn pop_step(&mut self) -> usize {
        let at = self.steps as usize % CHILDREN_MAX;
        self.steps >>= LEVEL_BITS;
        at
    }

    /// Returns whether every remaining step selects the first child.
    pub(super) const fn is_leftmost(self) -> bool {
        self.steps == 0
    }
}

/// The position where the last search ended. The fields are only 32 bits wide because every change
/// copies the `Tree` struct. A position that does not fit in them is not cached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finger {
    rank: u32,
    steps: u32,
    /// The byte offset in the leaf.
    start: u32,
    /// Set if the entry at `rank` begins at `start`. Otherwise, it begins in the next leaf.
    is_at_entry: bool,
}

impl Tree {
    /// Caches the leaf and byte offset at which an entry with `rank` would be inserted.
    #[inline]
    pub(super) fn set_finger(
        &self,
        rank: usize,
        (path, start): (TreePath, usize),
        is_at_entry: bool,
    ) {
        let fits = u32::try_from(rank as u64 | path.steps | start as u64).is_ok();
        let (rank, steps, start) = (rank as u32, path.steps as u32, start as u32);
        self.finger.set(fits.then_some(Finger { rank, steps, start, is_at_entry }));
    }

    /// Returns the rank and the byte offset of the finger, if it is in the leaf at `path`.
    #[inline]
    pub(super) fn finger_in(&self, path: TreePath) -> Option<(usize, usize)> {
        let finger = self.finger.get().filter(|it| u64::from(it.steps) == path.steps);
        finger.map(|it| (it.rank as usize, it.start as usize))
    }

    /// Increments the edit counter and invalidates the finger. Every mutation must call this.
    #[inline]
    pub(super) fn record_change(&mut self) {
        self.edits = self.edits.wrapping_add(1);
        self.finger.set(None);
    }

    /// Returns the path to a leaf and a byte offset within that leaf. If `entry_exists` is set, the
    /// offset is the start of the entry at `rank`. Otherwise, it is the insertion point for `rank`.
    #[inline]
    pub(super) fn locate(&self, rank: usize, entry_exists: bool) -> (TreePath, usize) {
        if let Some(finger) = self.finger.get()
            && finger.rank as usize == rank
            && (finger.is_at_entry || !entry_exists)
        {
            return (
                TreePath { steps: finger.steps.into(), ..TreePath::ROOT },
                finger.start as usize,
            );
        }
        let (mut node, mut count, mut rank, mut path) =
            (&self.root, self.count, rank, TreePath::ROOT);
        loop {
            let children = match node {
                Node::Leaf(leaf) if rank == count => return (path, leaf.size()),
                Node::Leaf(leaf) => return (path, leaf.offset_of(rank)),
                Node::Inner(children) => children,
            };
            let (last, reach) = (children.len() - 1, rank + usize::from(entry_exists));
            let before_last = count - children[last].count;
            // Check the last child first, because queues and streams append there.
            let (at, before) = if reach > before_last {
                (last, before_last)
            } else {
                child_for_insert(children, reach)
            };
            let child = &children[at];
            (node, count, rank, path) =
                (&child.node, child.count, rank - before, path.to_child(at));
        }
    }

    /// Returns the leaf at `path`. Unless the leaf is the root, also returns its parent's children
    /// and its index among them.
    #[inline]
    pub(super) fn leaf_at(&self, mut path: TreePath) -> (&Leaf, Option<(&[Child], usize)>) {
        let (mut node, mut parent) = (&self.root, None);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, parent),
                Node::Inner(children) => {
                    let at = path.pop_step();
                    (node, parent) = (&children[at].node, Some((&**children, at)));
                }
            }
        }
    }
}
