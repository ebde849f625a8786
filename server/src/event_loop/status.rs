//! Upkeep of the statistics and the saves, and of what the node tells its peers and its log.

use std::time::Duration;

use steadfast_replication::histogram::LatencyHistogram;

use super::EventLoop;
use crate::info::{health, status};
use crate::stats::Counter;
use crate::stats::timeline::Sample;

/// How often the node sends its status to its peers.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);

/// When the node last sent its status, whether it was serving then, and its leader.
pub(super) type Announced = Option<(Duration, (bool, u64))>;

impl EventLoop {
    /// Checks the state for damage, and starts the snapshots and saves that are due.
    pub(super) fn advance_saves(&mut self) {
        let now = self.front.env.now();
        self.scrubber.step(&mut self.replica, &mut self.front, now);
        if self.rdb_saves.advance(&mut self.replica, &mut self.front, now) {
            self.poll_deferred_commands(false);
        }
        self.replica.limit_replay_work(&self.front);
    }

    pub(super) fn update_status(&mut self) {
        let now = self.front.env.now();
        self.sample_stats(now);
        self.replica.advance_key_activity(&self.front);
        self.announce_status(now);
        self.announce_leader();
        if self.health_log.is_due(now) {
            self.health_log.record(health::problems(self.view()));
        }
        self.loading_log.tick(&self.replica, &self.front, now);
    }

    /// Sends this node's status to its peers, if it is due or has an important change.
    fn announce_status(&mut self, now: Duration) {
        let current = (self.front.lifecycle.is_serving(), self.replica.status().leader_id());
        if self.announced.is_some_and(|(at, last)| last == current && now < at + ANNOUNCE_EVERY) {
            return;
        }
        self.announced = Some((now, current));
        if let Some(at_ms) = self.front.env.process().file_report().archived_ms {
            self.replica.status().record_backup(at_ms, self.front.env.wall_ms());
        }
        if !self.config().members.is_empty() {
            self.replica.status().announce_summary(status::node_status(self.view()).to_json());
        }
    }

    fn sample_stats(&mut self, now: Duration) {
        let (stats, status) = (&mut self.front.stats, self.replica.status());
        stats.sample(&self.front.env, self.replica.machine().used_bytes(), now);
        let is_saving = self.replica.snapshots().log_output().is_some() || status.is_saving();
        stats.activity.saves.update(is_saving, status.last_save_ms(), now);
        let events = &mut stats.activity.events;
        events.observe_leader(status.leader_id(), status.term(), || self.front.env.wall_ms());
        events.observe_snapshot(status.last_save_ms(), status.snapshot_index());
        // The replay at startup would appear as a burst of hits and evictions.
        if stats.timeline.is_due(now) && self.front.lifecycle.has_started() {
            let machine = self.replica.machine();
            let (lookups, evicted) = (machine.stats().lookups(), machine.statistics().evicted_keys);
            let commands = stats.counters.get(Counter::CommandsReceived);
            stats.timeline.record(&Sample {
                at: now,
                term: status.term(),
                used_bytes: machine.used_bytes(),
                counters: [commands, lookups.hits, lookups.misses, evicted],
                commits: status.commit_latency().counts(),
                syncs: status.sync_latency().map_or_default(LatencyHistogram::counts),
            });
        }
    }
}
