//! Changes that split nodes, join them or drop them. Whoever may want the tree back gets it first, so these work on copies of its nodes,
//! and may be left half done.

use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use super::super::packed::size_of_entry;
use super::leaf::Room;
use super::{
    CHILDREN_JOINED_MAX, CHILDREN_MAX, CHILDREN_MIN, Child, LEAF_BYTES_JOINED_MAX, LEAF_BYTES_MAX,
    LEAF_BYTES_MIN, Leaf, Node, Tree, Visit, child_holding, child_of, ends,
};

/// Which ends of the tree a node is at: there, a full node is left full, since what comes next comes there too.
#[derive(Clone, Copy)]
pub(super) struct Edge {
    pub(super) first: bool,
    pub(super) last: bool,
    /// Whether full leaves behind the ends are sealed.
    seals: bool,
}

impl Tree {
    /// Puts in an entry for which its leaf has no room.
    pub(super) fn insert_and_split(&mut self, rank: usize, entry: &[u8], seals: bool) {
        self.checkpoint();
        let edge = Edge { first: true, last: true, seals };
        if let Some(parts) = insert(&mut self.root, rank, entry, edge) {
            self.root = Node::Inner(parts.into());
        }
        self.count += 1;
        self.note_change();
        self.bytes += entry.len();
        self.debug_check_path(rank.saturating_sub(1));
        self.debug_check_path(rank);
        self.debug_check_path(rank + 1);
    }

    /// Removes the entries `from..to`, which there are, one at least.
    pub(super) fn remove_and_join(&mut self, from: usize, to: usize, visit: Visit<'_>) {
        assert!(from < to && to <= self.count, "the entries to remove exist");
        self.checkpoint();
        let mut removed = 0;
        remove(&mut self.root, from, to, &mut |entry| {
            removed += 1;
            self.bytes -= entry.len();
            visit(entry);
        });
        assert_eq!(removed, to - from, "the leaves hold as many entries as their parents count");
        self.count -= removed;
        assert!(self.count > 0 || self.bytes == 0, "an empty tree has no bytes");
        self.note_change();
        while let Node::Inner(children) = &self.root
            && children.len() < 2
        {
            self.root = children.first().map_or_else(Node::default, |only| only.node.clone());
        }
        self.debug_check_path(from.saturating_sub(1));
        self.debug_check_path(from);
    }
}

/// Puts other children in the place of some.
pub(super) fn splice(children: &mut Rc<[Child]>, old: Range<usize>, new: &[Child]) {
    *children =
        children[..old.start].iter().chain(new).chain(&children[old.end..]).cloned().collect();
}

/// Answers the nodes that are to stand in the place of this one, if it is split.
fn insert(node: &mut Node, rank: usize, entry: &[u8], edge: Edge) -> Option<Vec<Child>> {
    let children = match node {
        Node::Leaf(leaf) => {
            return Some(
                split_leaf(leaf, rank, entry, edge).into_iter().map(Child::leaf).collect(),
            );
        }
        Node::Inner(children) => children,
    };
    let (at, before) = child_of(children, rank);
    let edge =
        Edge { first: edge.first && at == 0, last: edge.last && at + 1 == children.len(), ..edge };
    let child = &mut Rc::make_mut(children)[at];
    let Some(parts) = insert(&mut child.node, rank - before, entry, edge) else {
        (child.count, child.head) = (child.count + 1, child.node.head());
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

/// The leaves that one becomes which has no room for an entry.
fn split_leaf(leaf: &Leaf, rank: usize, entry: &[u8], edge: Edge) -> Vec<Leaf> {
    // A large entry is never copied for the sake of its neighbours.
    let stands_alone =
        size_of_entry(entry.len()) > LEAF_BYTES_MAX / 2 || leaf.start_of(1) == leaf.size();
    let start = leaf.start_of(rank);
    if start == leaf.size() && (edge.last || stands_alone) {
        return vec![leaf.trimmed(), Leaf::of_entry(entry)];
    }
    if start == 0 && (edge.first || stands_alone) {
        return vec![Leaf::of_entry(entry), leaf.trimmed()];
    }
    // One entry may be nearly all of a sealed leaf: its half would have no room either.
    if stands_alone || leaf.iter().any(|own| own.len() > LEAF_BYTES_MAX) {
        let [front, back] = leaf.split_at(start);
        return [front, Leaf::of_entry(entry), back]
            .into_iter()
            .filter(|leaf| leaf.size() > 0)
            .collect();
    }
    let [mut front, mut back] = leaf.halves();
    let middle = front.size();
    let (half, start) =
        if start <= middle { (&mut front, start) } else { (&mut back, start - middle) };
    half.splice(start..start, Some(entry), Room::USUAL);
    vec![front, back]
}

fn remove(node: &mut Node, from: usize, to: usize, visit: Visit<'_>) {
    let children = match node {
        Node::Leaf(leaf) => {
            leaf.iter_from(from).take(to - from).for_each(visit);
            return leaf.splice(leaf.start_of(from)..leaf.start_of(to), None, Room::USUAL);
        }
        Node::Inner(children) => children,
    };
    let (first, mut before) = child_holding(children, from);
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
            child.head = child.node.head();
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
    join_if_small(children, first);
}

/// The left one of the two children that are made one if the child `at` is small; none if there are not two.
fn left_of_pair(children: &[Child], at: usize) -> Option<usize> {
    Some(at.min(children.len().checked_sub(2)?))
}

/// Bytes that the child `at` has to keep after a removal, if it is a leaf, for nothing here to be needed.
#[inline]
pub(super) fn size_min(children: &[Child], at: usize) -> usize {
    if ends::to_unseal(children, at).is_some() {
        return usize::MAX;
    }
    let neighbour =
        left_of_pair(children, at).map(|left| &children[left + usize::from(left == at)].node);
    let Some(Node::Leaf(neighbour)) = neighbour else { return 1 };
    (LEAF_BYTES_JOINED_MAX.saturating_sub(neighbour.size()) + 1).min(LEAF_BYTES_MIN)
}

/// A child has lost entries: it joins a neighbour if it is small.
fn join_if_small(children: &mut Rc<[Child]>, at: usize) {
    let Some(left) = left_of_pair(children, at) else { return };
    let joined = match (&children[left].node, &children[left + 1].node) {
        (Node::Leaf(one), Node::Leaf(other))
            if one.size().min(other.size()) < LEAF_BYTES_MIN
                && one.size() + other.size() <= LEAF_BYTES_JOINED_MAX =>
        {
            Child::leaf(Leaf::joined([one, other].into_iter()))
        }
        (Node::Inner(one), Node::Inner(other))
            if one.len().min(other.len()) < CHILDREN_MIN
                && one.len() + other.len() <= CHILDREN_JOINED_MAX =>
        {
            Child::inner(&[&**one, other].concat())
        }
        _ => return,
    };
    splice(children, left..left + 2, &[joined]);
}
