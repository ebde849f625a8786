//! A node's two times. Log time never steps: TTLs and locks count in it. Wall time is log time plus an offset that every stamp carries,
//! and the leader steps that offset when the clocks of a majority agree (`docs/decisions/2026-12-26-wall-time-is-an-offset.md`).

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::stamp::WallOffset;

use super::dedup::Sessions;
use super::log_clock::LogClock;
use super::wall_clocks::OwnClock;
use super::{Node, NodeStart};
use crate::types::stamp_of;

impl Node {
    /// Log time as far as this node can tell, in microseconds.
    pub fn log_time_us(&self, now: Duration) -> u64 {
        self.clock.now_us(now)
    }

    /// Wall time minus log time, by the committed log.
    pub fn wall_offset(&self) -> WallOffset {
        self.committed.as_ref().map(|sessions| sessions.wall_offset).unwrap_or_default()
    }

    /// Anchors log time for a term as leader. `sessions` has the offset at the end of the log.
    pub(super) fn begin_leading_time(
        &mut self,
        now: Duration,
        wall_us: u64,
        sessions: &mut Sessions,
    ) {
        let (own, offset) = (self.own_clock(now, wall_us), sessions.wall_offset);
        let were_all_down = self.clock.word(now).is_none();
        let reached_us = self.wall_clocks.reached_by_majority(own, |ids| self.is_quorum(ids));
        self.clock.lead(now, to_log_us(wall_us, offset), to_log_us(reached_us, offset));
        // The clocks were set back while no node ran. The first command must not see the old wall time, so this step does not wait.
        if were_all_down && let Some(error_us) = self.agreed_error_us(own, offset) {
            sessions.wall_offset = self.step_wall_time(offset, error_us);
        }
    }

    /// A leader's part at each tick: slews log time to remove a small error of wall time, and steps the offset to remove a large one.
    pub(super) fn follow_wall_clocks(&mut self, now: Duration, wall_us: u64) {
        let Some(&Sessions { wall_offset: offset, .. }) = self.admitted.as_ref() else {
            return self.wall_clocks.forget_agreement();
        };
        self.clock.slew(now, to_log_us(wall_us, offset));
        let error_us = self.agreed_error_us(self.own_clock(now, wall_us), offset);
        if let Some(error_us) = self.wall_clocks.confirm(now, error_us) {
            let stepped = self.step_wall_time(offset, error_us);
            self.admitted.iter_mut().for_each(|sessions| sessions.wall_offset = stepped);
        }
    }

    fn own_clock(&self, now: Duration, wall_us: u64) -> OwnClock {
        OwnClock { node_id: self.config.node_id, now, wall_us }
    }

    fn agreed_error_us(&self, own: OwnClock, offset: WallOffset) -> Option<i64> {
        let log_us = self.clock.now_us(own.now);
        let cluster_us = log_us.saturating_add_signed(offset.0.saturating_mul(1000));
        let age_max = self.config.tick * self.config.election_ticks as u32;
        self.wall_clocks.agreed_error_us(own, cluster_us, age_max, |ids| self.is_quorum(ids))
    }

    /// Returns the offset that removes an error of wall time, and asks for an entry to carry it.
    fn step_wall_time(&mut self, offset: WallOffset, error_us: i64) -> WallOffset {
        // Rounded up: while wall time is behind a client's clock, PTTL exceeds what the client asked for with PXAT.
        let step_ms = error_us.saturating_add(999).div_euclid(1000);
        coverage::reached(Mark::WallTimeStepped);
        tracing::warn!(
            "the clocks of a majority differ from the cluster's wall time, which steps by {:+.3} s. Keys keep their remaining TTLs",
            step_ms as f64 / 1e3
        );
        self.tick_wanted = true;
        WallOffset(offset.0.saturating_add(step_ms))
    }
}

/// The log clock of a node that starts: it knows only the stamps in its log.
pub(super) fn log_clock_of(start: &NodeStart) -> LogClock {
    let mut clock = LogClock::default();
    start.replayed.iter().for_each(|replayed| clock.saw_stamp(replayed.stamp_ms));
    let stamps = start.entries.iter().filter_map(|entry| stamp_of(&entry.payload));
    stamps.for_each(|stamp| clock.saw_stamp(stamp.time.0));
    clock
}

/// The log time that corresponds to a reading of a wall clock, in microseconds.
fn to_log_us(wall_us: u64, offset: WallOffset) -> u64 {
    wall_us.saturating_add_signed(offset.0.saturating_mul(-1000))
}
