//! Changes of one entry that stay within its leaf. They are made in place, and whole or not at all: whatever can panic (the way down, the
//! caller's visit) comes before the first byte changes, and nothing follows but bytes that are moved and counted.

use alloc::rc::Rc;

use super::super::packed::size_of_entry;
use super::leaf::Room;
use super::{Leaf, Node, Path, SEALED_BYTES_MAX, Tree, Visit, head_of, rebalance};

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
        let (path, start) = self.locate(rank, removal.is_some());
        let (leaf, parent) = self.leaf_at(path);
        let old =
            removal.as_ref().map(|_| leaf.entry_at(start).expect("the counts lead to an entry"));
        let size_of = |entry: Option<&[u8]>| entry.map_or(0, |entry| size_of_entry(entry.len()));
        let (end, others) = (start + size_of(old), leaf.size() - size_of(old));
        let size = others + size_of(new);
        let parent = parent.filter(|_| new.is_none());
        let size_min = parent.map_or(0, |(children, at)| rebalance::size_min(children, at));
        let fits = size >= size_min && (others == 0 || size <= size_max.max(leaf.size()));
        // A long entry is not copied into the journal.
        if !fits || leaf.size() > SEALED_BYTES_MAX {
            return false;
        }
        if let (Some(visit), Some(old)) = (removal, old) {
            visit(old);
        }
        if let Some(loan) = &self.loan {
            loan.record(rank, old, new.is_some());
        }
        let head = (start == 0).then(|| new.or_else(|| leaf.entry_at(end)).map_or(0, head_of));
        let more = isize::from(new.is_some()) - isize::from(old.is_some());
        let is_end = rank == 0 || rank + 1 >= self.count;
        // There are two ends: together they have an eighth of the tree as room, at the most.
        let room = Room { bytes: if is_end { self.bytes / 16 } else { 0 }, size_max };
        self.bytes = self.bytes + new.map_or(0, <[u8]>::len) - old.map_or(0, <[u8]>::len);
        self.note_change();
        self.count_down(path, more, head).splice(start..end, new, room);
        self.debug_check_path(rank);
        true
    }

    /// Goes down to a leaf that is about to have so many entries `more`, and to begin with this `head` if there is one. Nodes on the way
    /// that somebody else has as well are copied.
    #[inline]
    fn count_down(&mut self, mut path: Path, more: isize, head: Option<u64>) -> &mut Leaf {
        self.count = self.count.wrapping_add_signed(more);
        let mut node = &mut self.root;
        loop {
            let children = match node {
                Node::Leaf(leaf) => return leaf,
                Node::Inner(children) => children,
            };
            if Rc::strong_count(children) > 1 {
                Rc::make_mut(children); // a call, which `get_mut` is not
            }
            let child = &mut Rc::get_mut(children).expect("it was just copied")[path.take_step()];
            child.count = child.count.wrapping_add_signed(more);
            if let Some(head) = head.filter(|_| path.keeps_left()) {
                child.head = head;
            }
            node = &mut child.node;
        }
    }
}
