//! Where in its nodes a tree has a rank. A search leaves a finger at its end, so that the change which follows need not count its way down
//! again (Guibas and others, "A new representation for linear lists", 1977). Nothing but time depends on whether there is one.

use super::{CHILDREN_MAX, Child, Leaf, Node, Tree, child_of};

const LEVEL_BITS: u32 = CHILDREN_MAX.ilog2();

/// The children that lead from the root to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The number of each, the root's lowest.
    steps: u64,
    bits: u32,
}

impl Path {
    pub(super) const ROOT: Self = Self { steps: 0, bits: 0 };

    /// One level further down.
    #[inline]
    pub(super) fn to_child(self, at: usize) -> Self {
        let step = (at as u64).checked_shl(self.bits);
        let step = step.expect("a level takes several times the splits of the one below");
        Self { steps: self.steps | step, bits: self.bits + LEVEL_BITS }
    }

    /// Takes the first step off.
    #[inline]
    pub(super) const fn take_step(&mut self) -> usize {
        let at = self.steps as usize % CHILDREN_MAX;
        self.steps >>= LEVEL_BITS;
        at
    }

    /// Whether all further steps lead to first children.
    pub(super) const fn keeps_left(self) -> bool {
        self.steps == 0
    }
}

/// See the file's head. It is short, for each change copies its tree's head: what does not fit into it is counted again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finger {
    rank: u32,
    steps: u32,
    /// The byte of the leaf.
    start: u32,
    /// Whether the entry of that rank begins there, and not in the next leaf.
    is_at_entry: bool,
}

impl Tree {
    /// An entry that is to stand at `rank` goes in at this byte of this leaf.
    #[inline]
    pub(super) fn put_finger(&self, rank: usize, (path, start): (Path, usize), is_at_entry: bool) {
        let fits = u32::try_from(rank as u64 | path.steps | start as u64).is_ok();
        let (rank, steps, start) = (rank as u32, path.steps as u32, start as u32);
        self.finger.set(fits.then_some(Finger { rank, steps, start, is_at_entry }));
    }

    /// Every change comes by here: the finger holds until then.
    #[inline]
    pub(super) fn note_change(&mut self) {
        self.edits += 1;
        self.finger.set(None);
    }

    /// The leaf and its byte where the entry at `rank` begins, if that `is_there`; or else where one goes in that is to stand there.
    #[inline]
    pub(super) fn locate(&self, rank: usize, is_there: bool) -> (Path, usize) {
        if let Some(finger) = self.finger.get()
            && finger.rank as usize == rank
            && (finger.is_at_entry || !is_there)
        {
            return (Path { steps: finger.steps.into(), ..Path::ROOT }, finger.start as usize);
        }
        let (mut node, mut count, mut rank, mut path) = (&self.root, self.count, rank, Path::ROOT);
        loop {
            let children = match node {
                Node::Leaf(leaf) if rank == count => return (path, leaf.size()),
                Node::Leaf(leaf) => return (path, leaf.start_of(rank)),
                Node::Inner(children) => children,
            };
            let (last, reach) = (children.len() - 1, rank + usize::from(is_there));
            let before_last = count - children[last].count;
            // Queues and streams come to the last one, which a search would find last.
            let (at, before) =
                if reach > before_last { (last, before_last) } else { child_of(children, reach) };
            let child = &children[at];
            (node, count, rank, path) =
                (&child.node, child.count, rank - before, path.to_child(at));
        }
    }

    /// The leaf that a path leads to; its parent's children and its place among them, unless it is the root.
    #[inline]
    pub(super) fn leaf_at(&self, mut path: Path) -> (&Leaf, Option<(&[Child], usize)>) {
        let (mut node, mut parent) = (&self.root, None);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, parent),
                Node::Inner(children) => {
                    let at = path.take_step();
                    (node, parent) = (&children[at].node, Some((&**children, at)));
                }
            }
        }
    }
}
