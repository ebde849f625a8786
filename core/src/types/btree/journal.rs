//! How trees are changed in place and still taken back (`docs/decisions/2026-12-25-trees-change-in-place.md`).
//!
//! A tree is *lent* to a change: the clone that is kept for the undo list gives up its nodes and is a *husk*, with nothing but numbers. The
//! tree then records the inverse of each edit here. Before anything else happens to it (another shape, too many edits, another loan, its
//! end) it leaves a clone of itself here, the *checkpoint*, and owes nothing more. So whatever a command does with it: the checkpoint, with
//! the inverses applied from the last to the first, is the tree as it was lent. Loans are restored in reverse order, as the undo list is.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;

use super::free_queue::Grave;
use super::{Node, Tree};

/// Loans, inverses and bytes of entries of one command, about. Who changes more copies nodes, which a script's budget counts.
const LOANS_MAX: usize = 256;
const INVERSES_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 10;

/// The loans of the command being applied.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    records: Rc<RefCell<Records>>,
    /// What husks have for a root.
    hollow: Node,
}

#[derive(Debug, Default)]
struct Records {
    /// Loans of earlier commands, which come first in the numbering: a tree finds out by itself that its own has ended.
    committed: u64,
    /// For each loan, its checkpoint once there is one.
    lent: Vec<Option<Tree>>,
    inverses: Vec<Inverse>,
    /// Entries that have gone, in the order of the inverses.
    entries: Vec<u8>,
}

#[derive(Debug)]
struct Inverse {
    /// Of which loan, by its place in `lent`.
    lent: usize,
    rank: usize,
    /// The length of the entry that stood there.
    old: Option<usize>,
    /// Whether one was put there.
    has_new: bool,
}

/// What a tree knows of its loan.
#[derive(Debug)]
pub(super) struct Loan {
    records: Rc<RefCell<Records>>,
    number: u64,
}

impl Loan {
    /// Its place in `lent`, unless its command has ended.
    fn place(&self) -> Option<usize> {
        self.number.checked_sub(self.records.borrow().committed).map(|place| place as usize)
    }

    pub(super) fn takes_inverses(&self) -> bool {
        let Records { inverses, entries, .. } = &*self.records.borrow();
        self.place().is_some() && inverses.len() < INVERSES_MAX && entries.len() < BYTES_MAX
    }

    /// At `rank` an entry is about to go, to come, or both.
    pub(super) fn record(&self, rank: usize, old: Option<&[u8]>, has_new: bool) {
        let lent = self.place().expect("a loan that has ended takes no inverses");
        let mut records = self.records.borrow_mut();
        if let Some(old) = old {
            records.entries.extend_from_slice(old);
        }
        records.inverses.push(Inverse { lent, rank, old: old.map(<[u8]>::len), has_new });
    }
}

impl Tree {
    /// The entries and their bytes, which a husk still knows.
    const fn totals(&self) -> (usize, usize) {
        (self.count, self.bytes)
    }

    /// If it is lent, leaves itself in the journal as it is now: further changes copy what they touch.
    #[inline]
    pub(crate) fn checkpoint(&mut self) {
        if let Some(loan) = self.loan.take()
            && let Some(lent) = loan.place()
        {
            loan.records.borrow_mut().lent[lent] = Some(self.clone());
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
    /// Whether further trees are to be lent.
    pub(crate) fn has_room(&self) -> bool {
        self.records.borrow().lent.len() < LOANS_MAX
    }

    /// Lends a tree, and makes a husk of its clone.
    pub(crate) fn lend(&self, tree: &mut Tree, clone: &mut Tree) {
        assert_eq!(tree.totals(), clone.totals(), "a tree is lent together with its own clone");
        tree.checkpoint();
        clone.root = self.hollow.clone();
        let mut records = self.records.borrow_mut();
        let number = records.committed + records.lent.len() as u64;
        records.lent.push(None);
        tree.loan = Some(Loan { records: Rc::clone(&self.records), number });
    }

    /// Makes the husks of the last loans, which were made in this order for one change, the trees that they were. What was lent must be
    /// dropped by now, or have left its [`Tree::checkpoint`].
    pub(crate) fn restore(&self, mut husks: [Option<&mut Tree>; 3]) {
        let Records { lent, inverses, entries, .. } = &mut *self.records.borrow_mut();
        let expected = husks.each_ref().map(|husk| husk.as_deref().map(Tree::totals));
        for husk in husks.iter_mut().flatten().rev() {
            **husk = lent.pop().flatten().expect("what was lent has left its checkpoint");
        }
        while let Some(inverse) = inverses.pop_if(|inverse| inverse.lent >= lent.len()) {
            let tree = husks.iter_mut().flatten().nth(inverse.lent - lent.len());
            let tree = tree.expect("the inverses of later loans went with them");
            if inverse.has_new {
                tree.remove_range(inverse.rank, inverse.rank + 1, &mut |_| {});
            }
            if let Some(length) = inverse.old {
                tree.insert(inverse.rank, entries.drain(entries.len() - length..).as_slice());
            }
        }
        let restored = husks.map(|tree| tree.as_deref().map(Tree::totals));
        assert_eq!(restored, expected, "undo restores the size that a tree had");
        assert!(
            !inverses.is_empty() || entries.is_empty(),
            "every saved entry belongs to an inverse"
        );
    }

    /// Ends the last `loans`, which nobody wants back. Of what was lent the same must hold as for [`Self::restore`].
    pub(crate) fn forgive(&self, loans: usize, grave: &mut Grave) {
        let Records { lent, inverses, entries, .. } = &mut *self.records.borrow_mut();
        for checkpoint in lent.drain(lent.len() - loans..) {
            // Otherwise a tree would keep a loan number that is about to be reused.
            grave.bury(checkpoint.expect("what was lent has left its checkpoint"));
        }
        while let Some(inverse) = inverses.pop_if(|inverse| inverse.lent >= lent.len()) {
            entries.truncate(entries.len() - inverse.old.unwrap_or(0));
        }
        assert!(
            !inverses.is_empty() || entries.is_empty(),
            "every saved entry belongs to an inverse"
        );
    }

    /// The command has ended: nothing that it was lent is wanted back.
    #[inline]
    pub(crate) fn commit(&self, grave: &mut Grave) {
        let Records { committed, lent, inverses, entries } = &mut *self.records.borrow_mut();
        *committed += lent.len() as u64;
        while let Some(checkpoint) = lent.pop() {
            checkpoint.into_iter().for_each(|tree| grave.bury(tree));
        }
        inverses.clear();
        entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No budget counts what is in here: so it is little, however often an entry is replaced, and enough all the same.
    #[test]
    fn the_journal_stays_small() {
        for length in [1, 4000, 100_000] {
            let (mut tree, journal, first) =
                (Tree::default(), Journal::default(), [1].repeat(length));
            tree.insert(0, &first);
            let mut husk = tree.clone();
            journal.lend(&mut tree, &mut husk);
            (0..2000).for_each(|_| tree.replace(0, &[2].repeat(length), &mut |_| {}));
            assert!(journal.records.borrow().inverses.len() <= INVERSES_MAX);
            assert!(journal.records.borrow().entries.len() < 2 * BYTES_MAX);
            drop(tree);
            journal.restore([Some(&mut husk), None, None]);
            assert!(husk.iter().eq([&*first]));
        }
    }
}
