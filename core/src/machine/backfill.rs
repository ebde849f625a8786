//! Continues the backfills of search indexes at the start of an entry. Each key is indexed like a
//! request: within a memory budget, and with eviction if the policy allows it.

use alloc::vec::Vec;

use super::eviction::evict_for_request;
use super::{Executor, Sink};
use crate::search::index::backfill::{BACKFILL_INSTRUCTIONS, Backfill};
use crate::state::State;
use crate::state::tables::indexes::{due_backfills, paused_backfill, save_backfill, save_centers};

impl Executor<'_> {
    /// Gives a center to one vector field that has enough vectors. Many fields can become due
    /// together, and their searches stay exact until a later entry gets to them.
    pub(super) fn set_center(&mut self) {
        if let Some(name) = self.state.set_next_center() {
            save_centers(self.state, &name);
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
            evict_or_pause(self.state, name, self.sink);
            return None;
        };
        self.state.set_backfill(name, progress?);
        Some(spent)
    }
}

/// Makes room for the next entry to repeat a step that did not fit. The full need of the step
/// is unknown, so the free memory grows by at least half. If eviction frees less, the backfill
/// continues only if that has improved its conditions enough.
fn evict_or_pause(state: &mut State, name: &[u8], sink: &mut dyn Sink) {
    let Some(paused) = paused_backfill(state, name) else { return };
    let limits = state.limits();
    let shortfall = state.budget().needed().unwrap_or(0).saturating_sub(limits.total_max);
    let target = shortfall.max((limits.total_max - limits.stored) / 2);
    let freed = evict_for_request(state, 0, shortfall, target, None, sink);
    let shortage = paused.shortage.filter(|_| freed < target);
    state.set_backfill(name, Backfill { shortage, ..paused });
}
