//! Log time and wall time. TTLs and locks use log time, which never steps. Wall time is log time
//! plus an offset that every stamp carries. The leader steps that offset when the clocks of a
//! majority agree on a different time.

use std::time::Duration;

use steadfast_base::coverage::{self, Mark};
use steadfast_base::stamp::WallOffset;

use super::dedup::GatewaySessions;
use super::log_clock::LogClock;
use super::wall_clocks::LocalClock;
use super::{InitialState, Node};
use crate::types::stamp_of;

impl Node {
    /// Returns this node's estimate of log time, in microseconds.
    pub fn log_time_us(&self, now: Duration) -> u64 {
        self.clock.now_us(now)
    }

    /// Returns wall time minus log time, according to the committed log.
    pub fn wall_offset(&self) -> WallOffset {
        self.committed.as_ref().map(|sessions| sessions.wall_offset).unwrap_or_default()
    }

    /// Anchors log time when this node becomes leader. `sessions` holds the wall offset as of the
    /// end of the log.
    pub(super) fn anchor_log_time(
        &mut self,
        now: Duration,
        wall_us: u64,
        sessions: &mut GatewaySessions,
    ) {
        let (local, offset) = (self.local_clock(now, wall_us), sessions.wall_offset);
        let were_all_down = self.clock.sample(now).is_none();
        let reached_us = self.wall_clocks.reached_by_majority(local, |ids| self.is_quorum(ids));
        self.clock.become_leader(now, to_log_us(wall_us, offset), to_log_us(reached_us, offset));
        // The clocks were set back while the whole cluster was down. Step immediately, so that the
        // first command does not see the old wall time.
        if were_all_down && let Some(error_us) = self.agreed_error_us(local, offset) {
            sessions.wall_offset = self.step_wall_time(offset, error_us);
        }
    }

    /// Slews log time to correct a small error in wall time, and steps the offset to correct a
    /// large one. Runs on the leader at each tick.
    pub(super) fn follow_wall_clocks(&mut self, now: Duration, wall_us: u64) {
        let Some(&GatewaySessions { wall_offset: offset, .. }) = self.admitted.as_ref() else {
            return self.wall_clocks.forget_agreement();
        };
        self.clock.slew(now, to_log_us(wall_us, offset));
        let error_us = self.agreed_error_us(self.local_clock(now, wall_us), offset);
        if let Some(error_us) = self.wall_clocks.confirm(now, error_us) {
            let stepped = self.step_wall_time(offset, error_us);
            self.admitted.iter_mut().for_each(|sessions| sessions.wall_offset = stepped);
        }
    }

    fn local_clock(&self, now: Duration, wall_us: u64) -> LocalClock {
        LocalClock { node_id: self.config.node_id, now, wall_us }
    }

    fn agreed_error_us(&self, local: LocalClock, offset: WallOffset) -> Option<i64> {
        let log_us = self.clock.now_us(local.now);
        let cluster_us = log_us.saturating_add_signed(offset.0.saturating_mul(1000));
        let age_max = self.config.tick * self.config.election_ticks as u32;
        self.wall_clocks.agreed_error_us(local, cluster_us, age_max, |ids| self.is_quorum(ids))
    }

    /// Returns the offset that corrects an error in wall time, and requests a log entry to
    /// replicate that offset.
    fn step_wall_time(&mut self, offset: WallOffset, error_us: i64) -> WallOffset {
        // Round up. If wall time lagged behind a client's clock, PTTL would exceed the TTL that the
        // client intended with PXAT.
        let step_ms = error_us.saturating_add(999).div_euclid(1000);
        coverage::reached(Mark::WallTimeStepped);
        tracing::warn!(
            "the clocks of a majority differ from the cluster's wall time, which is being stepped \
             by {:+.3} s. Keys keep their remaining TTLs",
            step_ms as f64 / 1e3
        );
        self.tick_requested = true;
        WallOffset(offset.0.saturating_add(step_ms))
    }
}

/// Creates the log clock at startup from the stamps in the recovered log.
pub(super) fn initial_log_clock(start: &InitialState) -> LogClock {
    let mut clock = LogClock::default();
    start.replayed.iter().for_each(|replayed| clock.observe_stamp(replayed.stamp_ms));
    let stamps = start.entries.iter().filter_map(|entry| stamp_of(&entry.payload));
    stamps.for_each(|stamp| clock.observe_stamp(stamp.time.0));
    clock
}

/// Converts a wall clock reading to log time, in microseconds.
fn to_log_us(wall_us: u64, offset: WallOffset) -> u64 {
    wall_us.saturating_add_signed(offset.0.saturating_mul(-1000))
}
