//! The undo journal, which allows trees to be changed in place and still be rolled back.
//!
//! Before a change, the tree is *attached* to the journal. The tree's clone in the undo list drops
//! its nodes and becomes a *placeholder* that holds only the entry and byte counts. The nodes are
//! then no longer shared, so edits avoid copy-on-write. The tree records the inverse of each
//! in-place edit in the journal.
//!
//! The tree detaches when it is rebalanced, edited too many times, attached again or dropped.
//! Before detaching, it stores a clone of itself in the journal, called the *checkpoint*. Applying
//! the inverses to the checkpoint in reverse order always yields the tree as it was when it was
//! attached. Attachments are restored in reverse order, like the entries of the undo list.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;

use super::free_queue::FreeQueue;
use super::{Node, Tree};

/// Approximate per-command limits on attachments, inverses and bytes of saved entries. Beyond these
/// limits, edits fall back to copy-on-write, which counts against a script's budget.
const ATTACHMENTS_MAX: usize = 256;
const INVERSES_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 10;

/// The undo information for the trees that the current command changes.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    state: Rc<RefCell<JournalState>>,
    /// The empty root that all placeholders share.
    placeholder_root: Node,
}

#[derive(Debug, Default)]
struct JournalState {
    /// The total number of attachments made by earlier commands. Attachments are numbered
    /// consecutively, so a tree can detect a stale attachment by comparing its attachment number
    /// with this count.
    committed: u64,
    /// The checkpoint of each attachment, once it exists.
    checkpoints: Vec<Option<Tree>>,
    inverses: Vec<InverseEdit>,
    /// The bytes of removed entries, in the order of `inverses`.
    entries: Vec<u8>,
}

#[derive(Debug)]
struct InverseEdit {
    /// The index of the attachment in `checkpoints`.
    attachment: usize,
    rank: usize,
    /// The length of the removed entry, if any.
    old: Option<usize>,
    /// Whether an entry was inserted.
    has_new: bool,
}

/// A tree's link to the journal.
#[derive(Debug)]
pub(super) struct Attachment {
    state: Rc<RefCell<JournalState>>,
    number: u64,
}

impl Attachment {
    /// Returns the index in `checkpoints`, or `None` if the command has ended.
    fn index(&self) -> Option<usize> {
        self.number.checked_sub(self.state.borrow().committed).map(|index| index as usize)
    }

    pub(super) fn can_record(&self) -> bool {
        let JournalState { inverses, entries, .. } = &*self.state.borrow();
        self.index().is_some() && inverses.len() < INVERSES_MAX && entries.len() < BYTES_MAX
    }

    /// Records that the entry at `rank` is about to be removed, inserted or replaced.
    pub(super) fn record(&self, rank: usize, old: Option<&[u8]>, has_new: bool) {
        let attachment =
            self.index().expect("inverses are recorded only while the attachment is active");
        let mut state = self.state.borrow_mut();
        if let Some(old) = old {
            state.entries.extend_from_slice(old);
        }
        state.inverses.push(InverseEdit { attachment, rank, old: old.map(<[u8]>::len), has_new });
    }
}

impl Tree {
    /// Returns the entry count and byte count, which a placeholder retains.
    const fn totals(&self) -> (usize, usize) {
        (self.count, self.bytes)
    }

    /// If the tree is attached, stores a clone of it in the journal and detaches it. Later edits
    /// use copy-on-write.
    #[inline]
    pub(crate) fn checkpoint(&mut self) {
        if let Some(attachment) = self.attachment.take()
            && let Some(index) = attachment.index()
        {
            attachment.state.borrow_mut().checkpoints[index] = Some(self.clone());
        }
    }
}

impl Drop for Tree {
    #[inline]
    fn drop(&mut self) {
        self.checkpoint();
    }
}

impl Journal {
    /// Returns whether more trees can be attached.
    pub(crate) fn has_capacity(&self) -> bool {
        self.state.borrow().checkpoints.len() < ATTACHMENTS_MAX
    }

    /// Attaches `tree` to the journal, and turns its `clone` into a placeholder.
    pub(crate) fn attach(&self, tree: &mut Tree, clone: &mut Tree) {
        assert_eq!(tree.totals(), clone.totals(), "a tree is attached together with its own clone");
        tree.checkpoint();
        clone.root = self.placeholder_root.clone();
        let mut state = self.state.borrow_mut();
        let number = state.committed + state.checkpoints.len() as u64;
        state.checkpoints.push(None);
        tree.attachment = Some(Attachment { state: Rc::clone(&self.state), number });
    }

    /// Replaces the placeholders of the most recent attachments with the original trees. The
    /// placeholders must belong to one change and be in attachment order. Each attached tree must
    /// have been dropped or have called [`Tree::checkpoint`].
    pub(crate) fn restore(&self, mut placeholders: [Option<&mut Tree>; 3]) {
        let JournalState { checkpoints, inverses, entries, .. } = &mut *self.state.borrow_mut();
        let expected =
            placeholders.each_ref().map(|placeholder| placeholder.as_deref().map(Tree::totals));
        for placeholder in placeholders.iter_mut().flatten().rev() {
            **placeholder =
                checkpoints.pop().flatten().expect("the attached tree has stored its checkpoint");
        }
        while let Some(inverse) = inverses.pop_if(|inverse| inverse.attachment >= checkpoints.len())
        {
            let tree =
                placeholders.iter_mut().flatten().nth(inverse.attachment - checkpoints.len());
            let tree = tree.expect("the inverses of later attachments were already removed");
            if inverse.has_new {
                tree.remove_range(inverse.rank, inverse.rank + 1, &mut |_| {});
            }
            if let Some(length) = inverse.old {
                tree.insert(inverse.rank, entries.drain(entries.len() - length..).as_slice());
            }
        }
        let restored = placeholders.map(|tree| tree.as_deref().map(Tree::totals));
        assert_eq!(restored, expected, "undo restores the tree's original size");
        assert!(
            !inverses.is_empty() || entries.is_empty(),
            "every saved entry belongs to an inverse"
        );
    }

    /// Discards the last `attachments` attachments without restoring them. Each attached tree must
    /// have been dropped or have called [`Tree::checkpoint`].
    pub(crate) fn discard(&self, attachments: usize, free_queue: &mut FreeQueue) {
        let JournalState { checkpoints, inverses, entries, .. } = &mut *self.state.borrow_mut();
        for checkpoint in checkpoints.drain(checkpoints.len() - attachments..) {
            // Without a checkpoint, the tree would keep an attachment number that is about to be
            // reused.
            free_queue.defer_free(checkpoint.expect("the attached tree has stored its checkpoint"));
        }
        while let Some(inverse) = inverses.pop_if(|inverse| inverse.attachment >= checkpoints.len())
        {
            entries.truncate(entries.len() - inverse.old.unwrap_or(0));
        }
        assert!(
            !inverses.is_empty() || entries.is_empty(),
            "every saved entry belongs to an inverse"
        );
    }

    /// Ends the current command and discards all of its undo information.
    #[inline]
    pub(crate) fn commit(&self, free_queue: &mut FreeQueue) {
        let JournalState { committed, checkpoints, inverses, entries } =
            &mut *self.state.borrow_mut();
        *committed += checkpoints.len() as u64;
        while let Some(checkpoint) = checkpoints.pop() {
            checkpoint.into_iter().for_each(|tree| free_queue.defer_free(tree));
        }
        inverses.clear();
        entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The journal is not charged to any budget. It must therefore stay small no matter how many
    /// times an entry is replaced, and still be able to restore the tree.
    #[test]
    fn journal_size_is_bounded() {
        for length in [1, 4000, 100_000] {
            let (mut tree, journal, first) =
                (Tree::default(), Journal::default(), [1].repeat(length));
            tree.insert(0, &first);
            let mut placeholder = tree.clone();
            journal.attach(&mut tree, &mut placeholder);
            (0..2000).for_each(|_| tree.replace(0, &[2].repeat(length), &mut |_| {}));
            assert!(journal.state.borrow().inverses.len() <= INVERSES_MAX);
            assert!(journal.state.borrow().entries.len() < 2 * BYTES_MAX);
            drop(tree);
            journal.restore([Some(&mut placeholder), None, None]);
            assert!(placeholder.iter().eq([&*first]));
        }
    }
}
