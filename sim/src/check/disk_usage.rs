//! Checks that a node's disk usage is bounded by the size of its state and its settings, not by its
//! uptime.
//!
//! Obsolete log segments and snapshots must be removed, or fit in the limit of the history. Disk
//! failures and unreachable followers let the log grow for a while, so `service.rs` applies these
//! limits to the runs that have faults.

use std::collections::BTreeMap;

use steadfast_replication::storage::snapshot_of;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::plan::PlanHeader;

/// The completed snapshots, plus one that is being written.
const SNAPSHOTS_MAX: usize = 3;
/// The log that a leader keeps for connected followers, in multiples of `snapshot_log_bytes`.
const TAIL_SPANS_MAX: u64 = 4;
/// The rest of the log, in multiples of the node's snapshot threshold: the entries written before the
/// next snapshot starts, those written while it is being saved, and those kept for the previous one.
const SPANS_MAX: u64 = 3;
/// The allowance for partly used segments: the active one, the spare one and the oldest one.
const SEGMENTS_MAX: u64 = 3;
/// The disk space of an entry besides its payload, if the entry is appended on its own.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// Returns the size of the log between a node's last two snapshots. The node keeps these entries in
/// case the last snapshot is damaged. If a snapshot has failed in between, no setting limits them.
pub fn bytes_between_snapshots(files: &[(String, u64)], log: &BTreeMap<u64, LogRecord>) -> u64 {
    let mut indexes: Vec<u64> = files.iter().filter_map(|(name, _)| snapshot_of(name)).collect();
    indexes.sort_unstable();
    let Some(last) = indexes.pop() else { return 0 };
    let entries = log.range(indexes.pop().unwrap_or(0)..=last);
    entries.map(|(_, record)| record.payload.len() as u64 + ENTRY_OVERHEAD_BYTES).sum()
}

/// Checks a node's files, given as `(name, length in bytes)`. The log may exceed the limit that
/// follows from the settings by `extra_log_bytes`.
pub fn check(
    header: &PlanHeader,
    node: u64,
    files: &[(String, u64)],
    extra_log_bytes: u64,
) -> Option<Violation> {
    let of = |kind: &'static str| files.iter().filter(move |(name, _)| name.starts_with(kind));
    let snapshots = of("snapshot-").count();
    let log_bytes: u64 = of("log-").map(|(_, bytes)| bytes).sum();
    // Each member's threshold is an eighth higher than that of the member before it.
    let threshold = header.snapshot_log_bytes * (7 + node) / 8;
    let log_max = header.snapshot_log_bytes * TAIL_SPANS_MAX
        + threshold * SPANS_MAX
        + header.segment_bytes * SEGMENTS_MAX
        + extra_log_bytes;
    // a single value may exceed the limit
    let has_large_values = header.mix.large_values || header.mix.big_percent > 0;
    // A file that is being deleted no longer belongs to the history.
    let history = of("history-").filter(|(name, _)| !name.contains(".gone"));
    let history_bytes: u64 = history.map(|(_, bytes)| bytes).sum();
    let history_max = header.history_limits(node).bytes_max;
    let text = if snapshots > SNAPSHOTS_MAX {
        format!("n{node} keeps {snapshots} snapshots")
    } else if log_bytes > log_max && !has_large_values {
        format!("n{node} keeps {log_bytes} bytes of log, above the limit of {log_max}")
    } else if history_bytes > history_max {
        format!("n{node} keeps {history_bytes} bytes of history, above the limit of {history_max}")
    } else {
        return None;
    };
    Some(Violation::new("disk-usage", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_log_between_the_last_two_complete_snapshots_is_allowed_for() {
        let (payload, applied_at) = (vec![0; 4], std::time::Duration::ZERO);
        let record = LogRecord {
            term: 1,
            payload,
            digest: 0,
            revision: 0,
            applied_at,
            ..LogRecord::default()
        };
        let log = (1..100).map(|index| (index, record.clone())).collect();
        let files = [(32, ".own.part"), (10, ""), (2, ""), (6, "")];
        let files = files.map(|(index, suffix)| (format!("snapshot-{index:016x}{suffix}"), 1));
        let bytes = [1, 2, 4].map(|count| bytes_between_snapshots(&files[..count], &log));
        assert_eq!(bytes, [0, 1000, 500]);
    }

    #[test]
    fn unbounded_growth_is_detected() {
        let mut header = crate::scenario::find("calm").expect("the scenario exists").plan(0).header;
        (header.segment_bytes, header.snapshot_log_bytes) = (4096, 8192);
        (header.mix.large_values, header.mix.big_percent) = (false, 0);
        let found = |files: &[(&str, u64)]| {
            let files: Vec<(String, u64)> =
                files.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect();
            check(&header, 1, &files, 0).is_some()
        };
        let snapshot = |at| ["snapshot-1", "snapshot-2", "snapshot-3.part", "snapshot-4"][at];
        assert!(!found(&[("log-1", 60_000), (snapshot(0), 1 << 30), (snapshot(1), 1 << 30)]));
        assert!(found(&[("log-1", 60_000), ("log-2", 60_000)]));
        assert!(!found(&[("history-log-1", 20_000)]) && found(&[("history-log-1", 21_000)]));
        assert!(found(&[0, 1, 2, 3].map(|at| (snapshot(at), 10))));
    }
}
