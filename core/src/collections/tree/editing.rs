//! Changes of one entry that stay within its leaf. They are made in place, and whole or not at all: whatever can panic (the way down, the
//! caller's visit) comes before the first byte changes, and nothing follows but bytes that are moved and counted.

use alloc::rc::Rc;

use super::super::packed::size_of_entry;
use super::leaf::Room;
use super::{Leaf, Loan, Node, SEALED_BYTES_MAX, Tree, Visit, child_of, reshaping};

/// An entry goes, comes, or both.
struct Edit<'a, 'v> {
    /// Where, in the whole tree.
    rank: usize,
    room: Room,
    removal: Option<Visit<'v>>,
    new: Option<&'a [u8]>,
    loan: Option<&'a Loan>,
}

impl Tree {
    /// At `rank`, removes an entry if somebody visits it, and puts in a `new` one. False, and nothing has happened, if the tree would need
    /// another shape: no leaf of several entries grows beyond `size_max`.
    pub(super) fn edit(
        &mut self,
        rank: usize,
        removal: Option<Visit<'_>>,
        new: Option<&[u8]>,
        size_max: usize,
    ) -> bool {
        if self.loan.as_ref().is_some_and(|loan| !loan.takes_inverses()) {
            self.checkpoint();
        }
        let is_end = rank == 0 || rank + 1 >= self.count;
        // There are two ends: together they have an eighth of the tree as room, at the most.
        let room = Room { bytes: if is_end { self.bytes / 16 } else { 0 }, size_max };
        let mut edit = Edit { rank, room, removal, new, loan: self.loan.as_ref() };
        let Some(removed_bytes) = edit.below(&mut self.root, &mut self.count, rank, 0) else {
            return false;
        };
        self.bytes = self.bytes + new.map_or(0, <[u8]>::len) - removed_bytes;
        self.edits += 1;
        true
    }
}

impl Edit<'_, '_> {
    /// Makes it in a node of `count` entries, which must keep `size_min` bytes if it is a leaf; answers the length of what has gone.
    fn below(
        &mut self,
        node: &mut Node,
        count: &mut usize,
        rank: usize,
        size_min: usize,
    ) -> Option<usize> {
        let (gone, come) = (usize::from(self.removal.is_some()), usize::from(self.new.is_some()));
        let removed_bytes = match node {
            Node::Leaf(leaf) => {
                let start = if rank == *count { leaf.size() } else { leaf.start_of(rank) };
                self.in_leaf(leaf, start, size_min)?
            }
            Node::Inner(children) => {
                let before_last = *count - children.last()?.count;
                // Queues and streams come to the last one, which a search would find last.
                let (at, before) = if rank + gone > before_last {
                    (children.len() - 1, before_last)
                } else {
                    child_of(children, rank + gone)
                };
                let size_min = if come == 0 { reshaping::size_min(children, at) } else { 0 };
                if Rc::strong_count(children) > 1 {
                    Rc::make_mut(children); // a call, which `get_mut` is not
                }
                let child = &mut Rc::get_mut(children)?[at];
                let removed_bytes =
                    self.below(&mut child.node, &mut child.count, rank - before, size_min)?;
                if rank == before {
                    child.head = child.node.head();
                }
                removed_bytes
            }
        };
        *count = *count + come - gone;
        Some(removed_bytes)
    }

    fn in_leaf(&mut self, leaf: &mut Leaf, start: usize, size_min: usize) -> Option<usize> {
        let old = if self.removal.is_some() { Some(leaf.entry_at(start)?) } else { None };
        let size_of = |entry: Option<&[u8]>| entry.map_or(0, |entry| size_of_entry(entry.len()));
        let (end, others) = (start + size_of(old), leaf.size() - size_of(old));
        let size = others + size_of(self.new);
        let fits = size >= size_min && (others == 0 || size <= self.room.size_max.max(leaf.size()));
        // A long entry is not copied into the journal.
        if !fits || leaf.size() > SEALED_BYTES_MAX {
            return None;
        }
        if let (Some(visit), Some(old)) = (&mut self.removal, old) {
            visit(old);
        }
        if let Some(loan) = self.loan {
            loan.record(self.rank, old, self.new.is_some());
        }
        let removed_bytes = old.map_or(0, <[u8]>::len);
        leaf.splice(start..end, self.new, self.room);
        Some(removed_bytes)
    }
}
