//! Continues the backfills of search indexes at the start of an entry. Each key is indexed like a
//! request: within a memory budget, and with eviction if the policy allows it.

use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::search::backfill::{BACKFILL_INSTRUCTIONS, Backfill};

impl StateMachine {
    /// Continues the backfills that are due, for about two milliseconds.
    pub(super) fn continue_backfills(&mut self, sink: &mut dyn Sink) {
        let mut due: Vec<_> = self.state.due_backfills().cloned().collect();
        // Another index comes first in each entry, so that a small one does not wait for a large
        // one.
        let first = self.state.applied as usize % due.len().max(1);
        due.rotate_left(first);
        let mut left = BACKFILL_INSTRUCTIONS;
        for name in due {
            while self.state.seek_backfill(&name, &mut left) {
                left =
                    self.step_backfill(&name, sink).map_or(0, |spent| left.saturating_sub(spent));
            }
            let start = self.state.work().mark();
            self.state.save_backfill(&name);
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
    fn step_backfill(&mut self, name: &[u8], sink: &mut dyn Sink) -> Option<u64> {
        let rejected_oom = self.statistics.rejected_oom;
        self.save_charge();
        let outcome = self.atomically(None, sink, |machine, _| {
            let start = machine.state.work().mark();
            let progress = machine.state.step_backfill(name);
            Ok((progress, machine.state.work().instructions_since(start)))
        });
        let Ok((progress, spent)) = outcome else {
            self.statistics.rejected_oom = rejected_oom; // no client was refused
            self.evict_or_pause(name, sink);
            return None;
        };
        self.state.set_backfill(name, progress?);
        Some(spent)
    }

    /// Makes room for the next entry to repeat a step that did not fit. The full need of the step
    /// is unknown, so the free memory grows by at least half. If eviction frees less, the backfill
    /// continues only if that has improved its conditions enough.
    fn evict_or_pause(&mut self, name: &[u8], sink: &mut dyn Sink) {
        let Some(paused) = self.state.paused_backfill(name) else { return };
        let limits = self.state.limits();
        let shortfall = self.state.budget().needed().unwrap_or(0).saturating_sub(limits.total_max);
        let target = shortfall.max((limits.total_max - limits.stored) / 2);
        let freed = self.evict_for_request(0, shortfall, target, None, sink);
        let shortage = paused.shortage.filter(|_| freed < target);
        self.state.set_backfill(name, Backfill { shortage, ..paused });
    }
}
