//! The work that log time makes due. It runs at the start of each entry, before any request.

use alloc::vec::Vec;

use super::jobs::return_overdue_jobs;
use super::pops::end_overdue_pops;
use super::reports::{report_changes, report_touched};
use super::waiters::{time_out_waiters, wake_waiters};
use super::{Executor, Sink};
use crate::base::canary::{Canary, is_injected};
use crate::base::stamp::Stamp;
use crate::state::State;
use crate::state::expire::expire_due;
use crate::state::load::deadlines::restore_deadlines;
use crate::state::tables::{TableId, delete_row};

/// The maximum number of expired rows of one table that an entry deletes.
const DUE_ROWS_MAX: usize = 1000;

impl Executor<'_> {
    /// Runs the work that is due at `stamp`, as far as one entry may.
    #[inline]
    pub(super) fn run_due_work(&mut self, stamp: Stamp) {
        expire_keys(self.state, stamp, self.sink);
        time_out_waiters(self.state, self.sink);
        wake_waiters(self.state);
        // The other features keep their deadlines in the system tables, which are usually empty.
        if self.state.tables.used_bytes() > 0 {
            expire_rows(self.state, TableId::Sessions);
            expire_rows(self.state, TableId::Deliveries);
            self.continue_backfills();
            self.set_center();
            restore_deadlines(self.state);
            report_touched(self.state, None, self.sink); // or the next request would get these keys
            return_overdue_jobs(self.state, self.sink);
            end_overdue_pops(self.state, self.sink);
        }
        self.serve_and_deliver(); // an expired key unblocks some waiters
    }
}

/// Deletes the keys and hash fields that have expired as of the start of an entry.
fn expire_keys(state: &mut State, stamp: Stamp, sink: &mut dyn Sink) {
    let now = state.stamp.time.0;
    let due = if is_injected(Canary::KeysExpireByWallTime) { stamp.wall_ms() } else { now };
    let (keys, fields) = expire_due(state, due);
    state.local.counters.expired_keys += keys as u64;
    state.local.counters.expired_fields += fields as u64;
    if state.mark() > 0 {
        state.commit(); // notifications and feed entries
    }
    report_changes(state, sink);
}

/// Deletes the rows of `table` whose deadline has passed.
#[inline(never)]
fn expire_rows(state: &mut State, table: TableId) {
    let due = state.tables.get(table).due(state.stamp.time.0);
    for key in due.take(DUE_ROWS_MAX).cloned().collect::<Vec<_>>() {
        delete_row(state, table, &key);
    }
    state.commit();
}
