//! Sealed leaves, for trees that are modified only at their ends, such as lists and streams.
//!
//! The interior of such a tree does not change, and each leaf has about 100 bytes of overhead. Full
//! leaves are therefore merged into larger, *sealed* leaves. Several leaves are merged in one step.
//! The freed allocations are the right size for new leaves to reuse, which avoids heap
//! fragmentation.

use alloc::rc::Rc;
use core::ops::Range;

use super::rebalance::{Edge, splice};
use super::{
    CHILDREN_MAX, Child, LEAF_BYTES_MAX, Leaf, MERGED_LEAF_BYTES_MAX, Node, SEALED_BYTES_MAX,
};

/// Scanning this many entries is cheap regardless of their length.
const CHEAP_SCAN_ENTRIES: usize = 64;

/// Returns the size limit for the first or last leaf, given the mean entry length. If entries are
/// long, the leaf grows directly to the sealed size, because adding a leaf requires copying inner
/// nodes.
pub(super) const fn size_max(length: usize) -> usize {
    if length >= SEALED_BYTES_MAX / CHEAP_SCAN_ENTRIES { SEALED_BYTES_MAX } else { LEAF_BYTES_MAX }
}

/// Returns the child's leaf if it is full and no larger than `bytes_max`.
fn full_leaf(child: &Child, bytes_max: usize) -> Option<&Leaf> {
    let Node::Leaf(leaf) = &child.node else { return None };
    (MERGED_LEAF_BYTES_MAX + 1..=bytes_max).contains(&leaf.size()).then_some(leaf)
}

/// Called after child `at` was split at either end of the tree. Merges the adjacent full leaves,
/// but only if they would nearly fill a sealed leaf or the parent has too many children.
pub(super) fn seal(children: &mut Rc<[Child]>, at: usize, edge: Edge) {
    let has_capacity = children.len() <= CHILDREN_MAX;
    let bytes_max = if has_capacity { LEAF_BYTES_MAX } else { SEALED_BYTES_MAX };
    let (mut bytes, mut count) = (0, 0);
    let mut fits = |child: &&Child| {
        let size = full_leaf(child, bytes_max).map_or(usize::MAX, Leaf::size);
        let fits = size <= SEALED_BYTES_MAX - bytes;
        if fits {
            (bytes, count) = (bytes + size, count + 1);
        }
        fits
    };
    let range = if edge.last {
        children[..=at].iter().rev().take_while(&mut fits).for_each(drop);
        at + 1 - count..at + 1
    } else if edge.first {
        children[at + 1..].iter().take_while(&mut fits).for_each(drop);
        at + 1..at + 1 + count
    } else {
        return;
    };
    let is_long = bytes > SEALED_BYTES_MAX - MERGED_LEAF_BYTES_MAX;
    if count > 1 && (is_long || !has_capacity) {
        merge_leaves(children, range);
    }
}

fn merge_leaves(children: &mut Rc<[Child]>, range: Range<usize>) {
    let merged = &children[range.clone()];
    let leaves = merged.iter().filter_map(|child| full_leaf(child, SEALED_BYTES_MAX));
    let joined =
        Child::new(Node::Leaf(Leaf::concat(leaves)), merged.iter().map(|child| child.count).sum());
    splice(children, range, &[joined]);
}

/// Returns child `at` if it is a sealed leaf with many entries and the parent has room for one more
/// child.
pub(super) fn leaf_to_unseal(children: &[Child], at: usize) -> Option<&Leaf> {
    let Child { node: Node::Leaf(leaf), count: CHEAP_SCAN_ENTRIES.., .. } = &children[at] else {
        return None;
    };
    (children.len() < CHILDREN_MAX && leaf.size() > LEAF_BYTES_MAX).then_some(leaf)
}

/// Splits a sealed leaf in half after an entry was removed from it, so that later edits scan and
/// move fewer bytes.
pub(super) fn unseal(children: &mut Rc<[Child]>, at: usize) {
    if let Some(halves) = leaf_to_unseal(children, at).map(Leaf::split_in_half) {
        splice(children, at..at + 1, &halves.map(Child::leaf));
    }
}
