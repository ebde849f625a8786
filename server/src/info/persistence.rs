//! The INFO section `persistence`. The log is reported as the append-only file, and snapshots as
//! its rewrites.

use std::time::Duration;

use steadfast_replication::types::StateHealth;

use super::{InfoValue, NodeView, SectionContext, SectionFields};
use crate::stats::Counter;

/// Returns whole seconds, or -1 for `None` as in Redis.
fn seconds(time: Option<Duration>) -> InfoValue {
    time.map_or(InfoValue::Int(-1), |time| time.as_secs().into())
}

pub(super) fn persistence(
    SectionContext { node, .. }: SectionContext<'_>,
    out: &mut SectionFields,
) {
    let (status, saves) = (node.status(), &node.front.stats.activity.saves);
    let is_loading =
        !node.front.lifecycle.is_serving() || status.state_health() != StateHealth::Healthy;
    let (rdb, is_durable) = (node.rdb_saves, !node.config().persistence.is_off());
    let since = |began: Option<Duration>| {
        seconds(began.map(|began| node.front.env.now().saturating_sub(began)))
    };
    let outcome = if saves.has_failed { "err" } else { "ok" };
    out.put("loading", is_loading);
    out.put("async_loading", 0);
    if is_loading {
        // Clients use these fields to decide when to retry.
        out.put("loading_start_time", node.wall_us() / 1_000_000 - node.uptime().as_secs());
        out.put("loading_eta_seconds", 1);
    }
    let (peak, last_peak) = saves.peak_frozen_bytes(node.replica.snapshots().is_encoding());
    // There is no fork. A snapshot copies only the data that changes while it is written.
    out.put("current_cow_peak", peak);
    out.put("current_cow_size", node.machine().frozen_bytes());
    out.put("current_cow_size_age", 0);
    out.put("current_fork_perc", InfoValue::Float(0.0, 2));
    out.put("current_save_keys_processed", 0);
    out.put("current_save_keys_total", 0);
    out.put("rdb_changes_since_last_save", rdb.unsaved_changes(node.machine()));
    out.put("rdb_bgsave_in_progress", rdb.started_at().is_some());
    out.put("rdb_last_save_time", rdb.last_save_seconds());
    out.put("rdb_last_bgsave_status", if rdb.last_error().is_some() { "err" } else { "ok" });
    out.put("rdb_last_bgsave_time_sec", seconds(rdb.last_duration()));
    out.put("rdb_current_bgsave_time_sec", since(rdb.started_at()));
    out.put("rdb_saves", rdb.count());
    out.put("rdb_last_cow_size", last_peak);
    let (loaded, expired) = rdb.loaded_keys();
    out.put("rdb_last_load_keys_expired", expired);
    out.put("rdb_last_load_keys_loaded", loaded);
    out.put("aof_enabled", is_durable);
    out.put("aof_rewrite_in_progress", is_durable && node.replica.is_saving());
    out.put("aof_rewrite_scheduled", 0);
    out.put("aof_last_rewrite_time_sec", seconds(saves.last_duration));
    out.put("aof_current_rewrite_time_sec", since(saves.began.filter(|_| is_durable)));
    out.put("aof_last_bgrewrite_status", outcome);
    out.put("aof_rewrites", saves.count);
    out.put("aof_rewrites_consecutive_failures", 0);
    out.put("aof_last_write_status", if status.disk_full() { "err" } else { "ok" });
    out.put("aof_last_cow_size", 0);
    out.put("module_fork_in_progress", 0);
    out.put("module_fork_last_cow_size", 0);
    out.put("aof_current_size", status.log_bytes());
    out.put("aof_base_size", 0);
    out.put("aof_pending_rewrite", 0);
    out.put("aof_buffer_length", 0);
    out.put("aof_pending_bio_fsync", 0);
    out.put("aof_delayed_fsync", node.front.stats.counters.get(Counter::DelayedSyncs));
    disk(node, out);
    history(node, out);
}

/// Adds the size of the data directory and the free space, unless the node has no persistence.
fn disk(node: NodeView<'_>, out: &mut SectionFields) {
    if !node.config().persistence.is_off() {
        out.put("disk_used_bytes", node.status().disk_used_bytes());
        out.put("disk_free_bytes", node.status().disk_free_bytes());
    }
}

fn history(node: NodeView<'_>, out: &mut SectionFields) {
    let status = node.status();
    out.put("backup_last_time", status.last_backup_ms() / 1000);
    out.put("log_bytes", status.log_bytes());
    out.put("snapshot_index", status.snapshot_index());
    out.put("history_bytes", status.history_bytes());
    out.put("history_max_bytes", node.front.env.config().history_limits().bytes_max);
    let oldest_ms = status.history_oldest_ms();
    out.put("history_oldest_time", oldest_ms.div_ceil(1000));
    let reach_ms =
        if oldest_ms == 0 { 0 } else { node.front.env.wall_ms().saturating_sub(oldest_ms) };
    out.put("history_seconds", reach_ms / 1000);
    let flushes: Vec<String> = status.history_flushes().iter().map(u64::to_string).collect();
    out.put("history_flushes", flushes.join(","));
    out.put("history_purged_ticket", status.purged_ticket());
    out.put(
        "snapshot_step_usec_max",
        node.front.stats.samples().snapshot_step_max.as_micros() as u64,
    );
}
