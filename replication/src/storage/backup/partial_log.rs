//! What the log of a copied directory holds. `tar` and `cp` read one file after another, each from its beginning to its end, while the
//! log is written; some list the names first, some as they go. All files that were there when the copy began are in it, for none of them
//! goes while it is taken (`writer`); of those that came later, any may be.
//!
//! So all that was durable before the copy began stands in it without a gap, from a snapshot on. What came after may have gaps: a group
//! that was written where the reader had passed, a segment whose name came too late. Each gap ends what can be used of the entries before
//! it. Of all stretches that follow on the newest snapshot the latest is taken; with that snapshot it holds all that is needed. Any other
//! would be a state that this node had as well, and none is a mixture of two.
//!
//! A gap is zeroes. Where other bytes stand in the place of a group that others call durable, the copy is damaged, and refused.

use bytes::Bytes;

use crate::storage::recovery::Scan;
use crate::storage::wal::reader::EntryFacts;
use crate::storage::wal::record::{
    Place, RECORD_HEAD_BYTES, RECORD_MARK, SECTOR_BYTES, decode_group, decode_head,
};

/// Bytes in a row of which a record has some that are not zero.
const ZEROES: usize = 16;

/// Of several stretches of a log the latest that follows on a snapshot, best one that holds its entry. Not the one with the highest entry:
/// those may have been replaced later. The segments of the others are of no use.
pub(in crate::storage) fn latest(mut scans: Vec<Scan>, snapshot: (u64, u64)) -> Scan {
    let (index, term) = snapshot;
    let is_its = |entry: &EntryFacts| (entry.index, entry.term) == (index, term);
    let holds = |scan: &Scan| scan.base == Some(snapshot) || scan.entries.iter().any(is_its);
    // The very first segment may have been read before anything was written.
    let is_first = |scan: &Scan| scan.facts.first().is_some_and(|facts| facts.segment == 1);
    let follows = |scan: &Scan| (scan.begun || is_first(scan)) && scan.reaches_back(index);
    let at = scans.iter().rposition(holds).or_else(|| scans.iter().rposition(follows));
    let at = at.or_else(|| scans.iter().rposition(|scan| scan.begun)).unwrap_or(0);
    let others = scans.split_off((at + 1).min(scans.len()));
    let mut scan = scans.pop().expect("a log has at least one stretch");
    let others = scans.iter().chain(&others).flat_map(|other| &other.facts);
    scan.stale.extend(others.map(|facts| facts.segment));
    scan
}

/// Whether a group is missing because it was written after the reader had passed its place, which is where `bytes` begins, at `offset` of
/// the file, or the next sector.
pub(in crate::storage) fn is_gap(bytes: &Bytes, offset: usize, place: Place) -> bool {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let to_sector = offset.next_multiple_of(SECTOR_BYTES as usize) - offset;
    let at = if bytes.get(..to_sector).is_some_and(is_zero) { to_sector } else { 0 };
    let record = bytes.slice(at.min(bytes.len())..);
    if !record.starts_with(&RECORD_MARK.to_le_bytes()) {
        return at > 0 || record.get(..ZEROES).is_none_or(is_zero);
    }
    let body = decode_head(&record, place).map_or(0, |head| head.body);
    let whole = record.get(..RECORD_HEAD_BYTES + body).unwrap_or(&record);
    decode_group(&record, place).is_some() || whole.chunks_exact(ZEROES).any(is_zero)
}

/// What a person is told of a copy that was opened.
pub(in crate::storage) fn told(last: u64, replaced: &[String]) -> String {
    let aside = format!(
        "; {} files that were here before it are not part of it, and stand aside until the next start, under names that begin with \
         `replaced-`",
        replaced.len()
    );
    format!(
        "this data directory is a copy, as a restored backup is. It goes up to entry {last} of the log: if it was unpacked to its end, these \
         are all that were acknowledged before it was taken; if not, unpack it again and restart this node{}",
        if replaced.is_empty() { "" } else { &aside }
    )
}
