//! When the log is synced if no answer waits for it (`Fsync::EverySecond`, `Fsync::No`): beside it, so that neither an append nor the event
//! loop is held up. Twice a second, so that nothing stays unsynced for more than one; and after some megabytes, ever fewer towards the end
//! of a segment: appends do wait for what is left to be synced when it is full.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::syncer::Synced;
use crate::storage::Fsync;

const EVERY: Duration = Duration::from_millis(500);
/// For how long anything may be unsynced: who writes more then waits.
const WAITED_FOR: Duration = Duration::from_secs(1);
/// Bytes after which a sync begins: as many as the segment has room for, within these.
const BYTES: RangeInclusive<u64> = 128 << 10..=4 << 20;

/// What was written and is not known to be durable.
#[derive(Debug)]
pub(super) struct Unsynced {
    fsync: Fsync,
    /// When the first of it was written that no sync has begun for, and how many bytes that is.
    since: Option<Instant>,
    bytes: u64,
    /// A sync is to begin for it as soon as one can.
    is_urgent: bool,
    flight: Option<Flight>,
}

/// A sync under way.
#[derive(Debug)]
pub(super) struct Flight {
    /// The last group that it is for.
    pub(in crate::storage) group: u64,
    /// When the first of them was written.
    since: Instant,
    pub(in crate::storage) synced: oneshot::Receiver<Synced>,
}

impl Unsynced {
    pub(in crate::storage) const fn new(fsync: Fsync) -> Self {
        Self { fsync, since: None, bytes: 0, is_urgent: false, flight: None }
    }

    /// So many bytes were written, and the segment has `room` for so many more.
    pub(super) fn wrote(&mut self, bytes: u64, room: u64) {
        if self.fsync != Fsync::Always {
            self.since.get_or_insert_with(Instant::now);
            self.bytes += bytes;
            self.is_urgent |= self.bytes >= room.clamp(*BYTES.start(), *BYTES.end());
        }
    }

    /// Somebody will soon need all that was written to be durable.
    pub(super) const fn hurry(&mut self) {
        self.is_urgent = self.since.is_some();
    }

    /// When a sync is to begin. One at a time.
    pub(super) fn due(&self) -> Option<Instant> {
        let since = self.since.filter(|_| self.flight.is_none())?;
        if self.is_urgent {
            return Some(since);
        }
        (self.fsync == Fsync::EverySecond).then(|| since + EVERY)
    }

    /// Whether a sync has to end before more is written.
    pub(super) fn is_overdue(&self) -> bool {
        let oldest = self.flight.as_ref().map(|flight| flight.since).or(self.since);
        self.fsync == Fsync::EverySecond
            && oldest.is_some_and(|since| since.elapsed() >= WAITED_FOR)
    }

    /// One begins, for all groups up to this one. Whoever carries it out tells how it ended.
    pub(super) fn begin(&mut self, group: u64) -> oneshot::Sender<Synced> {
        let (told, synced) = oneshot::channel();
        let since = self.since.take().unwrap_or_else(Instant::now);
        (self.bytes, self.is_urgent) = (0, false);
        self.flight = Some(Flight { group, since, synced });
        told
    }

    /// The one under way.
    pub(super) const fn flight(&mut self) -> &mut Option<Flight> {
        &mut self.flight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Little is left unsynced when a segment is full, for few syncs more.
    #[tokio::test]
    async fn syncs_come_sooner_towards_the_end_of_a_segment() {
        let (mut unsynced, mut syncs) = (Unsynced::new(Fsync::No), 0);
        for groups_left in (1..3950).rev() {
            unsynced.wrote(4096, groups_left * 4096);
            if unsynced.due().is_some() {
                drop(unsynced.begin(0));
                *unsynced.flight() = None;
                syncs += 1;
            }
        }
        assert!(unsynced.bytes < *BYTES.start() && syncs < 10, "{} {syncs}", unsynced.bytes);
    }
}
