//! The slow path for changes that split, merge or drop nodes. Each change stores a checkpoint
//! first, so any node that undo needs is copied instead of modified. A panic partway through is
//! therefore safe.

use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use super::super::packed::size_of_entry;
use super::leaf::SpareCapacity;
use super::{
    CHILDREN_MAX, CHILDREN_MIN, Child, EntryVisitor, LEAF_BYTES_MAX, LEAF_BYTES_MIN, Leaf,
    MERGED_CHILDREN_MAX, MERGED_LEAF_BYTES_MAX, Node, Tree, child_containing, child_for_insert,
    ends,
};

/// Which ends of the tree a node touches. When a node at an end overflows, it is left full and a
/// new node is added next to it, because the next insertion is likely to be at the same end.
#[derive(Clone, Copy)]
pub(super) struct Edge {
    pub(super) first: bool,
    pub(super) last: bool,
    /// Whether to seal the full leaves next to the ends.
    seals: bool,
}

impl Tree {
    /// Inserts an entry that does not fit in its leaf.
    pub(super) fn insert_and_split(&mut self, rank: usize, entry: &[u8], seals: bool) {
        self.checkpoint();
        let edge = Edge { first: true, last: true, seals };
        if let Some(parts) = insert(&mut self.root, rank, entry, edge) {
            self.root = Node::Inner(parts.into());
        }
        self.count += 1;
        self.record_change();
        self.bytes += entry.len();
        self.debug_check_path(rank.saturating_sub(1));
        self.debug_check_path(rank);
        self.debug_check_path(rank + 1);
    }

    /// Removes the entries `from..to`. The range must be non-empty and in bounds.
    pub(super) fn remove_and_merge(&mut self, from: usize, to: usize, visit: EntryVisitor<'_>) {
        assert!(from < to && to <= self.count, "the entries to remove exist");
        self.checkpoint();
        let mut removed = 0;
        remove(&mut self.root, from, to, &mut |entry| {
            removed += 1;
            self.bytes -= entry.len();
            self.removed_bytes = self.removed_bytes.saturating_add(entry.len() as u32);
            visit(entry);
        });
        assert_eq!(removed, to - from, "the leaves hold as many entries as their parents count");
        self.count -= removed;
        assert!(self.count > 0 || self.bytes == 0, "an empty tree has no bytes");
        self.record_change();
        while let Node::Inner(children) = &self.root
            && children.len() < 2
        {
            self.root = children.first().map_or_else(Node::default, |only| only.node.clone());
        }
        self.debug_check_path(from.saturating_sub(1));
        self.debug_check_path(from);
    }
}

/// Replaces the children in `old` with `new`.
pub(super) fn splice(children: &mut Rc<[Child]>, old: Range<usize>, new: &[Child]) {
    *children =
        children[..old.start].iter().chain(new).chain(&children[old.end..]).cloned().collect();
}

/// Inserts an entry below `node`. If the node is split, returns the nodes that replace it.
fn insert(node: &mut Node, rank: usize, entry: &[u8], edge: Edge) -> Option<Vec<Child>> {
    let children = match node {
        Node::Leaf(leaf) => {
            return Some(
                split_leaf(leaf, rank, entry, edge).into_iter().map(Child::leaf).collect(),
            );
        }
        Node::Inner(children) => children,
    };
    let (at, before) = child_for_insert(children, rank);
    let edge =
        Edge { first: edge.first && at == 0, last: edge.last && at + 1 == children.len(), ..edge };
    let child = &mut Rc::make_mut(children)[at];
    let Some(parts) = insert(&mut child.node, rank - before, entry, edge) else {
        (child.count, child.prefix) = (child.count + 1, child.node.prefix());
        return None;
    };
    splice(children, at..at + 1, &parts);
    if edge.seals {
        ends::seal(children, at, edge);
    }
    let middle = if edge.last { CHILDREN_MAX } else { children.len() / 2 };
    (children.len() > CHILDREN_MAX)
        .then(|| vec![Child::inner(&children[..middle]), Child::inner(&children[middle..])])
}

/// Splits a leaf to insert an entry, and returns the resulting leaves.
fn split_leaf(leaf: &Leaf, rank: usize, entry: &[u8], edge: Edge) -> Vec<Leaf> {
    // A large entry gets its own leaf, so that changes to its neighbors do not copy it.
    let needs_own_leaf =
        size_of_entry(entry.len()) > LEAF_BYTES_MAX / 2 || leaf.offset_of(1) == leaf.size();
    let start = leaf.offset_of(rank);
    if start == leaf.size() && (edge.last || needs_own_leaf) {
        return vec![leaf.trimmed(), Leaf::from_entry(entry)];
    }
    if start == 0 && (edge.first || needs_own_leaf) {
        return vec![Leaf::from_entry(entry), leaf.trimmed()];
    }
    // One entry may fill most of a sealed leaf, in which case halving the leaf would not free
    // enough space.
    if needs_own_leaf || leaf.iter().any(|existing| existing.len() > LEAF_BYTES_MAX) {
        let [front, back] = leaf.split_at(start);
        return [front, Leaf::from_entry(entry), back]
            .into_iter()
            .filter(|leaf| leaf.size() > 0)
            .collect();
    }
    let [mut front, mut back] = leaf.split_in_half();
    let middle = front.size();
    let (half, start) =
        if start <= middle { (&mut front, start) } else { (&mut back, start - middle) };
    half.splice(start..start, Some(entry), SpareCapacity::DEFAULT);
    vec![front, back]
}

fn remove(node: &mut Node, from: usize, to: usize, visit: EntryVisitor<'_>) {
    let children = match node {
        Node::Leaf(leaf) => {
            leaf.iter_from(from).take(to - from).for_each(visit);
            return leaf.splice(
                leaf.offset_of(from)..leaf.offset_of(to),
                None,
                SpareCapacity::DEFAULT,
            );
        }
        Node::Inner(children) => children,
    };
    let (first, mut before) = child_containing(children, from);
    for child in &mut Rc::make_mut(children)[first..] {
        if before >= to {
            break;
        }
        let (start, end) = (from.saturating_sub(before), child.count.min(to - before));
        before += child.count;
        child.count -= end - start;
        if child.count == 0 {
            child.node.walk(visit);
        } else {
            remove(&mut child.node, start, end, visit);
            child.prefix = child.node.prefix();
        }
    }
    let is_empty = |child: &Child| child.count == 0;
    if let Some((start, last)) =
        children.iter().position(is_empty).zip(children.iter().rposition(is_empty))
    {
        splice(children, start..last + 1, &[]);
    } else if to - from == 1 {
        ends::unseal(children, first);
    }
    merge_if_small(children, first);
}

/// Picks the neighbor that child `at` would be merged with, and returns the index of the left child
/// of that pair. Returns `None` if there are fewer than two children.
fn left_of_pair(children: &[Child], at: usize) -> Option<usize> {
    Some(at.min(children.len().checked_sub(2)?))
}

/// Returns the minimum size in bytes that leaf `at` can shrink to without triggering a rebalance.
#[inline]
pub(super) fn size_min(children: &[Child], at: usize) -> usize {
    if ends::leaf_to_unseal(children, at).is_some() {
        return usize::MAX;
    }
    let neighbor =
        left_of_pair(children, at).map(|left| &children[left + usize::from(left == at)].node);
    let Some(Node::Leaf(sibling)) = neighbor else { return 1 };
    (MERGED_LEAF_BYTES_MAX.saturating_sub(sibling.size()) + 1).min(LEAF_BYTES_MIN)
}

/// Merges child `at` with a neighbor if a removal has left either node too small.
fn merge_if_small(children: &mut Rc<[Child]>, at: usize) {
    let Some(left) = left_of_pair(children, at) else { return };
    let merged = match (&children[left].node, &children[left + 1].node) {
        (Node::Leaf(first), Node::Leaf(second))
            if first.size().min(second.size()) < LEAF_BYTES_MIN
                && first.size() + second.size() <= MERGED_LEAF_BYTES_MAX =>
        {
            Child::leaf(Leaf::concat([first, second].into_iter()))
        }
        (Node::Inner(first), Node::Inner(second))
            if first.len().min(second.len()) < CHILDREN_MIN
                && first.len() + second.len() <= MERGED_CHILDREN_MAX =>
        {
            Child::inner(&[&**first, second].concat())
        }
        _ => return,
    };
    splice(children, left..left + 2, &[merged]);
}
