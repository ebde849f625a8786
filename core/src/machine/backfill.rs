//! Continues the backfills of search indexes at the start of an entry. Each key is indexed like a
//! request: within a memory budget. If that is too small, the backfill waits for the leader to make room.

use alloc::vec::Vec;

use super::Executor;
use crate::search::index::backfill::BACKFILL_INSTRUCTIONS;
use crate::state::tables::indexes::{due_backfills, paused_backfill, save_backfill, save_center};

impl Executor<'_> {
    /// Gives a center to one vector field that has enough vectors. Many fields can become due
    /// together, and their searches stay exact until a later entry gets to them.
    pub(super) fn set_center(&mut self) {
        if let Some(center) = self.state.set_next_center() {
            save_center(self.state, center);
            self.state.commit();
        }
    }

    /// Continues the backfills that are due, for about two milliseconds.
    pub(super) fn continue_backfills(&mut self) {
        let mut due: Vec<_> = due_backfills(self.state).cloned().collect();
        // Another index comes first in each entry, so that a small one does not wait for a large
        // one.
        let first = self.state.applied as usize % due.len().max(1);
        due.rotate_left(first);
        let mut left = BACKFILL_INSTRUCTIONS;
        for name in due {
            while self.state.seek_backfill(&name, &mut left) {
                left = self.step_backfill(&name).map_or(0, |spent| left.saturating_sub(spent));
            }
            let start = self.state.work().mark();
            save_backfill(self.state, &name);
            left = left.saturating_sub(self.state.work().instructions_since(start));
            self.state.commit();
            if left == 0 {
                break;
            }
        }
    }

    /// Indexes one key, or some of its fields. Returns the instructions that this took, or `None`
    /// if memory was short. Only the last attempt counts, because replicas may need different
    /// numbers of attempts.
    fn step_backfill(&mut self, name: &[u8]) -> Option<u64> {
        let rejected_oom = self.state.local.counters.rejected_oom;
        self.memory.save_charge(self.state);
        let outcome = self.atomically(None, |executor| {
            let start = executor.state.work().mark();
            let progress = executor.state.step_backfill(name);
            Ok((progress, executor.state.work().instructions_since(start)))
        });
        let Ok((progress, spent)) = outcome else {
            self.state.local.counters.rejected_oom = rejected_oom; // no client was refused
            self.state.set_backfill(name, paused_backfill(self.state, name)?);
            return None;
        };
        self.state.set_backfill(name, progress?);
        Some(spent)
    }
}
