//! Log time and wall time. TTLs and locks use log time, which never steps. Wall time is log time
//! plus an offset that every stamp carries. The leader steps that offset when the clocks of a
//! majority agree on a different time.

use std::time::Duration;

use steadfast_base::coverage::{self, Mark};
use steadfast_base::stamp::WallOffset;

use super::config::InitialState;
use super::consensus::Consensus;
use super::log_clock::LogClock;
use super::wall_clocks::{LocalClock, WallClocks};
use crate::types::{ClockReading, stamp_of};

pub(super) struct ClusterTime {
    log_clock: LogClock,
    wall_clocks: WallClocks,
}

impl ClusterTime {
    /// Starts from the stamps in the recovered log.
    pub(super) fn new(start: &InitialState) -> Self {
        let mut log_clock = LogClock::new(start.earlier_log_time);
        start.replayed.iter().for_each(|replayed| log_clock.observe_stamp(replayed.stamp_ms));
        let stamps = start.entries.iter().filter_map(|entry| stamp_of(&entry.payload));
        stamps.for_each(|stamp| log_clock.observe_stamp(stamp.time.0));
        Self { log_clock, wall_clocks: WallClocks::default() }
    }

    pub(super) const fn log_clock(&self) -> &LogClock {
        &self.log_clock
    }

    pub(super) const fn log_clock_mut(&mut self) -> &mut LogClock {
        &mut self.log_clock
    }

    pub(super) fn record_wall_clock(&mut self, now: Duration, peer: u64, reading: ClockReading) {
        self.wall_clocks.record(now, peer, reading);
    }

    /// Anchors log time when this node becomes leader. `offset` is the wall offset as of the end of
    /// the log. Returns whether it was stepped, in which case an entry must replicate it.
    pub(super) fn anchor(
        &mut self,
        raft: &Consensus,
        now: Duration,
        wall_us: u64,
        offset: &mut WallOffset,
    ) -> bool {
        let local = LocalClock { node_id: raft.id(), now, wall_us };
        let were_all_down = self.log_clock.sample(now).is_none();
        let reached_us = self.wall_clocks.reached_by_majority(local, |ids| raft.is_quorum(ids));
        let (own_us, reached_us) = (to_log_us(wall_us, *offset), to_log_us(reached_us, *offset));
        self.log_clock.become_leader(now, own_us, reached_us);
        // The clocks may have been changed while the whole cluster was down. Step immediately, so
        // that the first command does not see the old wall time.
        were_all_down && step_wall_time(self.agreed_error_us(raft, local, *offset), offset)
    }

    /// Slews log time to correct a small error in wall time, and steps `offset` to correct a large
    /// one. Only a leader has an offset. Returns whether it was stepped.
    pub(super) fn follow_wall_clocks(
        &mut self,
        raft: &Consensus,
        now: Duration,
        wall_us: u64,
        offset: Option<&mut WallOffset>,
    ) -> bool {
        let Some(offset) = offset else {
            self.wall_clocks.forget_agreement();
            return false;
        };
        self.log_clock.slew(now, to_log_us(wall_us, *offset));
        let local = LocalClock { node_id: raft.id(), now, wall_us };
        let error_us = self.agreed_error_us(raft, local, *offset);
        step_wall_time(self.wall_clocks.confirm(now, error_us), offset)
    }

    fn agreed_error_us(
        &self,
        raft: &Consensus,
        local: LocalClock,
        offset: WallOffset,
    ) -> Option<i64> {
        let log_us = self.log_clock.now_us(local.now);
        let cluster_us = log_us.saturating_add_signed(offset.0.saturating_mul(1000));
        let age_max = raft.config().tick * raft.config().election_ticks as u32;
        self.wall_clocks.agreed_error_us(local, cluster_us, age_max, |ids| raft.is_quorum(ids))
    }
}

/// Changes `offset` to correct an error in wall time. Returns false if there is no error.
fn step_wall_time(error_us: Option<i64>, offset: &mut WallOffset) -> bool {
    let Some(error_us) = error_us else { return false };
    // Round up. If wall time lagged behind a client's clock, PTTL would exceed the TTL that the
    // client intended with PXAT.
    let step_ms = error_us.saturating_add(999).div_euclid(1000);
    coverage::reached(Mark::WallTimeStepped);
    tracing::warn!(
        "the clocks of a majority differ from the cluster's wall time, which is being stepped \
         by {:+.3} s. Keys keep their remaining TTLs",
        step_ms as f64 / 1e3
    );
    offset.0 = offset.0.saturating_add(step_ms);
    true
}

/// Converts a wall clock reading to log time, in microseconds.
fn to_log_us(wall_us: u64, offset: WallOffset) -> u64 {
    wall_us.saturating_add_signed(offset.0.saturating_mul(-1000))
}
