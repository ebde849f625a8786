//! The fast path for single-entry edits that stay within one leaf and are made in place. These
//! edits are atomic. Everything that can panic (the descent and the caller's visitor) runs before
//! the first modification, and the remaining steps only move bytes and update counts.

use alloc::rc::Rc;

use super::super::packed::size_of_entry;
use super::leaf::SpareCapacity;
use super::{EntryVisitor, Leaf, Node, SEALED_BYTES_MAX, Tree, TreePath, prefix_of, rebalance};

impl Tree {
    /// Removes the entry at `rank` if `removal` is given, then inserts `new` at `rank` if it is
    /// given. Returns false without changing anything if the tree would need rebalancing, for
    /// example because a leaf with several entries would grow beyond `size_max`.
    pub(super) fn edit(
        &mut self,
        rank: usize,
        removal: Option<EntryVisitor<'_>>,
        new: Option<&[u8]>,
        size_max: usize,
    ) -> bool {
        if self.attachment.as_ref().is_some_and(|attachment| !attachment.can_record()) {
            self.checkpoint();
        }
        let (path, start) = self.locate(rank, removal.is_some());
        let (leaf, parent) = self.leaf_at(path);
        let old = removal
            .as_ref()
            .map(|_| leaf.entry_at(start).expect("the subtree counts lead to an existing entry"));
        let size_of = |entry: Option<&[u8]>| entry.map_or(0, |entry| size_of_entry(entry.len()));
        let (end, other_bytes) = (start + size_of(old), leaf.size() - size_of(old));
        let size = other_bytes + size_of(new);
        let parent = parent.filter(|_| new.is_none());
        let size_min = parent.map_or(0, |(children, at)| rebalance::size_min(children, at));
        let fits = size >= size_min && (other_bytes == 0 || size <= size_max.max(leaf.size()));
        // Long entries take the slow path, so that they are not copied into the journal.
        if !fits || leaf.size() > SEALED_BYTES_MAX {
            return false;
        }
        if let (Some(visit), Some(old)) = (removal, old) {
            visit(old);
        }
        if let Some(attachment) = &self.attachment {
            attachment.record(rank, old, new.is_some());
        }
        let head = (start == 0).then(|| new.or_else(|| leaf.entry_at(end)).map_or(0, prefix_of));
        let count_delta = isize::from(new.is_some()) - isize::from(old.is_some());
        let is_end = rank == 0 || rank + 1 >= self.count;
        // Each end gets spare capacity of up to 1/16 of the tree's size, or 1/8 in total.
        let spare = SpareCapacity { bytes: if is_end { self.bytes / 16 } else { 0 }, size_max };
        let removed_bytes = old.map_or(0, <[u8]>::len);
        self.bytes = self.bytes + new.map_or(0, <[u8]>::len) - removed_bytes;
        self.removed_bytes = self.removed_bytes.saturating_add(removed_bytes as u32);
        self.record_change();
        self.update_path(path, count_delta, head).splice(start..end, new, spare);
        self.debug_check_path(rank);
        true
    }

    /// Descends along `path` and returns the leaf. On the way, adds `count_delta` to the counts,
    /// updates the cached prefixes if the leaf gets a new first entry, and copies shared nodes.
    #[inline]
    fn update_path(
        &mut self,
        mut path: TreePath,
        count_delta: isize,
        head: Option<u64>,
    ) -> &mut Leaf {
        self.count = self.count.wrapping_add_signed(count_delta);
        let mut node = &mut self.root;
        loop {
            let children = match node {
                Node::Leaf(leaf) => return leaf,
                Node::Inner(children) => children,
            };
            if Rc::strong_count(children) > 1 {
                // `make_mut` is not inlined (unlike `get_mut`), so call it only if the node is
                // shared
                Rc::make_mut(children);
            }
            let child =
                &mut Rc::get_mut(children).expect("the node is not shared")[path.pop_step()];
            child.count = child.count.wrapping_add_signed(count_delta);
            if let Some(head) = head.filter(|_| path.is_leftmost()) {
                child.prefix = head;
            }
            node = &mut child.node;
        }
    }
}
