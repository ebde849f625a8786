//! Leaves of trees where everything comes and goes at the ends: nothing changes behind them, and each leaf costs a hundred bytes. So full
//! ones are made into a long one, several at once: what is freed has the size of what comes next, and leaves no holes.

use alloc::rc::Rc;
use core::ops::Range;

use super::rebalance::{Edge, splice};
use super::{
    CHILDREN_MAX, Child, LEAF_BYTES_JOINED_MAX, LEAF_BYTES_MAX, Leaf, Node, SEALED_BYTES_MAX,
};

/// So few entries are soon walked over, however long they are.
const FEW_ENTRIES: usize = 64;

/// Bytes up to which a leaf at an end grows, by the mean length of entries. With long ones it is a sealed one at once: each new leaf
/// copies nodes.
pub(super) const fn size_max(length: usize) -> usize {
    if length >= SEALED_BYTES_MAX / FEW_ENTRIES { SEALED_BYTES_MAX } else { LEAF_BYTES_MAX }
}

/// The entries of a leaf that is full, and has no more bytes than these.
fn full(child: &Child, bytes_max: usize) -> Option<&Leaf> {
    let Node::Leaf(leaf) = &child.node else { return None };
    (LEAF_BYTES_JOINED_MAX + 1..=bytes_max).contains(&leaf.size()).then_some(leaf)
}

/// The child `at` was split at an end: makes one leaf of the full ones behind that end, if there are enough, or no room for more.
pub(super) fn seal(children: &mut Rc<[Child]>, at: usize, edge: Edge) {
    let has_room = children.len() <= CHILDREN_MAX;
    let bytes_max = if has_room { LEAF_BYTES_MAX } else { SEALED_BYTES_MAX };
    let (mut bytes, mut count) = (0, 0);
    let mut fits = |child: &&Child| {
        let size = full(child, bytes_max).map_or(usize::MAX, Leaf::size);
        let fits = size <= SEALED_BYTES_MAX - bytes;
        if fits {
            (bytes, count) = (bytes + size, count + 1);
        }
        fits
    };
    let run = if edge.last {
        children[..=at].iter().rev().take_while(&mut fits).for_each(drop);
        at + 1 - count..at + 1
    } else if edge.first {
        children[at + 1..].iter().take_while(&mut fits).for_each(drop);
        at + 1..at + 1 + count
    } else {
        return;
    };
    let is_long = bytes > SEALED_BYTES_MAX - LEAF_BYTES_JOINED_MAX;
    if count > 1 && (is_long || !has_room) {
        join(children, run);
    }
}

fn join(children: &mut Rc<[Child]>, run: Range<usize>) {
    let own = &children[run.clone()];
    let leaves = own.iter().filter_map(|child| full(child, SEALED_BYTES_MAX));
    let joined =
        Child::of(Node::Leaf(Leaf::joined(leaves)), own.iter().map(|child| child.count).sum());
    splice(children, run, &[joined]);
}

/// The child `at`, if it is a sealed leaf of many entries and there is room for its halves.
pub(super) fn to_unseal(children: &[Child], at: usize) -> Option<&Leaf> {
    let Child { node: Node::Leaf(leaf), count: FEW_ENTRIES.., .. } = &children[at] else {
        return None;
    };
    (children.len() < CHILDREN_MAX && leaf.size() > LEAF_BYTES_MAX).then_some(leaf)
}

/// An end has come to a sealed leaf, or a removal to one between: it is halved, so that what follows walks and moves less.
pub(super) fn unseal(children: &mut Rc<[Child]>, at: usize) {
    if let Some(halves) = to_unseal(children, at).map(Leaf::halves) {
        splice(children, at..at + 1, &halves.map(Child::leaf));
    }
}
