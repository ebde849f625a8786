//! Checks that a node's disk usage is bounded by the size of its state and its settings, not by its
//! uptime.
//!
//! Obsolete log segments and snapshots must be removed, or fit in the limit of the history. Disk
//! failures and unreachable followers let the log grow for a while, so `service.rs` applies these
//! limits to the runs that have faults.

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

/// Checks a node's files, given as `(name, length in bytes)`.
pub fn check(header: &PlanHeader, node: u64, files: &[(String, u64)]) -> Option<Violation> {
    let of = |kind: &'static str| files.iter().filter(move |(name, _)| name.starts_with(kind));
    let snapshots = of("snapshot-").count();
    let log_bytes: u64 = of("log-").map(|(_, bytes)| bytes).sum();
    // Each member's threshold is an eighth higher than that of the member before it.
    let threshold = header.snapshot_log_bytes * (7 + node) / 8;
    let log_max = header.snapshot_log_bytes * TAIL_SPANS_MAX
        + threshold * SPANS_MAX
        + header.segment_bytes * SEGMENTS_MAX;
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
    fn unbounded_growth_is_detected() {
        let mut header = crate::scenario::find("calm").expect("the scenario exists").plan(0).header;
        (header.segment_bytes, header.snapshot_log_bytes) = (4096, 8192);
        (header.mix.large_values, header.mix.big_percent) = (false, 0);
        let found = |files: &[(&str, u64)]| {
            let files: Vec<(String, u64)> =
                files.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect();
            check(&header, 1, &files).is_some()
        };
        let snapshot = |at| ["snapshot-1", "snapshot-2", "snapshot-3.part", "snapshot-4"][at];
        assert!(!found(&[("log-1", 60_000), (snapshot(0), 1 << 30), (snapshot(1), 1 << 30)]));
        assert!(found(&[("log-1", 60_000), ("log-2", 60_000)]));
        assert!(!found(&[("history-log-1", 20_000)]) && found(&[("history-log-1", 21_000)]));
        assert!(found(&[0, 1, 2, 3].map(|at| (snapshot(at), 10))));
    }
}
