//! Finds the usable part of the log in a copied directory.
//!
//! `tar` and `cp` read files one at a time, front to back, while the log is being written. Some
//! tools list the names first and others list them as they go. The copy contains every file that
//! existed when copying began, or else a placeholder that makes recovery reject the copy if the
//! file was needed (`dir/obsolete.rs`). It may contain any subset of the files created later.
//!
//! Everything that was durable before copying began is therefore present without gaps, starting
//! from a snapshot. Later data may have gaps, caused by a group written at an offset that the tool
//! had already passed, or by a segment created after the listing. Gaps split the log into
//! contiguous ranges. Recovery uses the latest range that continues from the newest snapshot.
//! Together, that range and the snapshot hold all required data. Every range yields a state that
//! this node actually had at some point, never a mixture of two states.
//!
//! A gap consists of zeroes, and lies above the segment's high-water mark. If any other durable group
//! is unreadable, the copy is damaged and is rejected.

use super::scan::RecoveryScan;
use crate::storage::read::span::EntryInfo;

/// Selects the latest contiguous range that continues from the snapshot, preferring one that
/// contains the snapshot's last entry. Selecting the range with the highest index would be wrong,
/// because its entries may have been overwritten later. The segments of the other ranges are marked
/// stale.
pub(super) fn select_scan(mut scans: Vec<RecoveryScan>, snapshot: (u64, u64)) -> RecoveryScan {
    let (index, term) = snapshot;
    let is_snapshot_entry = |entry: &EntryInfo| (entry.index, entry.term) == (index, term);
    let contains_snapshot = |scan: &RecoveryScan| {
        scan.base == Some(snapshot) || scan.entries.iter().any(is_snapshot_entry)
    };
    // The first segment may have been copied while it was still empty.
    let is_first =
        |scan: &RecoveryScan| scan.segments.first().is_some_and(|info| info.segment == 1);
    let follows =
        |scan: &RecoveryScan| (scan.has_records || is_first(scan)) && scan.continues_from(index);
    let at = scans.iter().rposition(contains_snapshot).or_else(|| scans.iter().rposition(follows));
    let at = at.or_else(|| scans.iter().rposition(|scan| scan.has_records)).unwrap_or(0);
    let others = scans.split_off((at + 1).min(scans.len()));
    let mut scan = scans.pop().expect("a log has at least one range");
    for other in scans.into_iter().chain(others) {
        scan.stale.extend(other.segments.iter().map(|info| info.segment).chain(other.stale));
    }
    scan
}

/// Returns the message for the operator when a copy is opened.
pub(super) fn copy_notice(last: u64, replaced: &[String]) -> String {
    let replaced_note = format!(
        "; {} older files that are not part of the copy get the prefix `replaced-` and will be \
         removed at the next startup",
        replaced.len()
    );
    format!(
        "this data directory is a copy, such as a restored backup. Its log ends at entry {last}. \
         If the backup was fully unpacked, it contains every write that was acknowledged before \
         it was taken; otherwise, unpack it again and restart this node{}",
        if replaced.is_empty() { "" } else { &replaced_note }
    )
}
