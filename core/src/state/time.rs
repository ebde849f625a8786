//! The microseconds that `TIME` returns. Applications use them as unique names, as in a sliding
//! window, so no two requests of a cluster may see the same value.
//!
//! Requests in the log get even values, starting from the entry's stamp. The members divide the odd
//! values among themselves for their reads, which therefore need no coordination. A request uses up
//! a value only if it has read the time, so other traffic cannot push the values ahead of the clock.

use core::cell::Cell;

use super::{Replicated, State};
use crate::base::stamp::UnixMillis;
use crate::level_1;

/// What the running request or read has done with the time. All values are log time.
#[derive(Debug, Default)]
pub(crate) struct TimeUse {
    /// Whether the reply or the effects may depend on the time. In the log, it is the same on all
    /// replicas.
    is_read: Cell<bool>,
    /// The value for the running read outside the log, or 0 within an entry.
    offered_us: Cell<u64>,
    /// The last value that such a read has used.
    last_read_us: Cell<u64>,
}

impl TimeUse {
    pub(in crate::state) fn begin_entry(&self) {
        self.offered_us.set(0);
    }

    pub(crate) fn begin_attempt(&self) {
        self.is_read.set(false);
    }

    /// Counts the time as read if `condition` holds.
    #[inline]
    pub(crate) fn assume_read(&self, condition: bool) {
        if condition {
            self.is_read.set(true);
        }
    }

    pub(crate) const fn is_read(&self) -> bool {
        self.is_read.get()
    }
}

/// A member's share of the odd microseconds.
#[derive(Clone, Copy, Debug)]
pub struct TimeShare {
    /// The member's position among all members.
    pub rank: u64,
    /// The number of members. It must exceed `rank`.
    pub members: u64,
}

impl TimeShare {
    /// The distance between two values of one member, in microseconds.
    pub const fn period_us(self) -> u64 {
        2 * self.members
    }

    /// Returns the member's first value at or after `time_us`.
    const fn first_from(self, time_us: u64) -> u64 {
        let period = self.period_us();
        time_us.saturating_add((period + 2 * self.rank + 1 - time_us % period) % period)
    }
}

impl Replicated {
    /// Returns the value for the next request in the log.
    pub(in crate::state) fn next_time_us(&self) -> u64 {
        self.stamp.time_us().max(self.last_time_us.saturating_add(2)) & !1
    }
}

impl State {
    /// Returns the log time of the running request or read, in microseconds. It is not before `clock`.
    pub(crate) fn read_time_us(&self, clock: UnixMillis) -> u64 {
        let clock_us = clock.0.saturating_mul(1000);
        if level_1::shares_time(self.level) {
            return clock_us; // with finer values for reads, the next write would go back in time
        }
        let TimeUse { is_read, offered_us, last_read_us } = &self.request.time;
        is_read.set(true);
        last_read_us.set(last_read_us.get().max(offered_us.get()));
        self.next_time_us().max(offered_us.get()).max(clock_us)
    }

    /// Chooses the time for the next read outside the log. `clock_us` is the node's estimate of log
    /// time.
    pub fn offer_read_time(&self, clock_us: u64, share: TimeShare) {
        let TimeUse { offered_us, last_read_us, .. } = &self.request.time;
        let earliest = clock_us.max(self.next_time_us()).max(last_read_us.get().saturating_add(1));
        offered_us.set(share.first_from(earliest));
    }

    /// Returns whether a read has used the time that [`Self::offer_read_time`] chose last.
    pub const fn has_used_read_time(&self) -> bool {
        self.request.time.last_read_us.get() >= self.request.time.offered_us.get()
    }
}
