//! Follows the reply to each blocking pop until it has been written to its socket, or never can be.
//! `replica/pops.rs` reports the outcomes to the state machine, which keeps the jobs until then.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use steadfast_core::machine::PopId;

use crate::ports::{Observer, PopProgress};

/// The outcomes that have not been reported yet.
#[derive(Debug, Default)]
pub(crate) struct PopOutcomes {
    pub(crate) sent: Vec<PopId>,
    pub(crate) unsent: Vec<PopId>,
    pub(crate) unknown: Vec<PopId>,
}

/// The pops of this process. Connections share it, because they also write during a script.
pub(crate) struct PopLedger {
    observer: Rc<dyn Observer>,
    state: RefCell<LedgerState>,
}

#[derive(Default)]
struct LedgerState {
    /// The pops whose jobs the next process would have to find: those that are being sent, and those whose
    /// failure is not in the log yet.
    open: BTreeSet<PopId>,
    last_index: u64,
    /// Set while the entry at `last_index` can have more pops.
    is_applying: bool,
    outcomes: PopOutcomes,
}

impl PopLedger {
    pub(crate) fn new(observer: Rc<dyn Observer>) -> Rc<Self> {
        Rc::new(Self { observer, state: RefCell::default() })
    }

    /// Begins to follow a pop. Returns `None` if it is open already, as when a repair replays its entry.
    pub(crate) fn open(self: &Rc<Self>, id: PopId) -> Option<OpenPop> {
        let is_new = self.change(|state| {
            state.last_index = state.last_index.max(id.index);
            state.is_applying = true;
            state.open.insert(id)
        });
        is_new.then(|| OpenPop { id, outcome: Outcome::Unsent, ledger: Rc::clone(self) })
    }

    /// Records that an entry has been applied in full.
    #[inline]
    pub(crate) fn finish_entry(&self) {
        if self.state.borrow().is_applying {
            self.change(|state| state.is_applying = false);
        }
    }

    /// Ends pops whose failure is in the log.
    pub(crate) fn close(&self, pops: &[PopId]) {
        self.change(|state| pops.iter().for_each(|id| _ = state.open.remove(id)));
    }

    pub(crate) fn has_open(&self) -> bool {
        !self.state.borrow().open.is_empty()
    }

    /// Returns whether any reply was sent, and whether any has failed, since [`Self::take_outcomes`].
    #[inline]
    pub(crate) fn has_outcomes(&self) -> (bool, bool) {
        let PopOutcomes { sent, unsent, unknown } = &self.state.borrow().outcomes;
        (!sent.is_empty(), !unsent.is_empty() || !unknown.is_empty())
    }

    pub(crate) fn take_outcomes(&self) -> PopOutcomes {
        std::mem::take(&mut self.state.borrow_mut().outcomes)
    }

    fn change<T>(&self, change: impl FnOnce(&mut LedgerState) -> T) -> T {
        let state = &mut *self.state.borrow_mut();
        let result = change(state);
        let applied = state.last_index - u64::from(state.is_applying);
        let sent_through = state.open.first().map_or(applied, |first| first.index - 1);
        self.observer.pops_changed(PopProgress { sent_through, popped_through: state.last_index });
        result
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Sent,
    Unsent,
    Unknown,
}

/// A pop whose reply is on its way. Dropping it means that the reply will never be complete.
pub(crate) struct OpenPop {
    id: PopId,
    outcome: Outcome,
    ledger: Rc<PopLedger>,
}

impl OpenPop {
    /// Records that the socket has taken the whole reply.
    pub(super) fn confirm(mut self) {
        self.outcome = Outcome::Sent;
    }

    /// Records that the socket may have taken the whole reply.
    pub(super) fn leave_in_doubt(mut self) {
        self.outcome = Outcome::Unknown;
    }
}

impl Drop for OpenPop {
    fn drop(&mut self) {
        self.ledger.change(|LedgerState { open, outcomes, .. }| match self.outcome {
            Outcome::Sent => {
                open.remove(&self.id);
                outcomes.sent.push(self.id);
            }
            Outcome::Unsent => outcomes.unsent.push(self.id),
            Outcome::Unknown => outcomes.unknown.push(self.id),
        });
    }
}

impl std::fmt::Debug for OpenPop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}
