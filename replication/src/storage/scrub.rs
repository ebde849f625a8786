//! Rereads and verifies the data directory while the node runs. Otherwise, silent corruption would
//! only be found when the data is needed.
//!
//! The node has all of the data in memory, and uses that copy to repair corruption: a new snapshot
//! makes old segments and snapshots obsolete, and `meta` is rewritten. The active segment is
//! skipped until it is closed.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use tokio::time::sleep;

use super::dir::{read_exact_at, read_up_to};
use super::wal::record::{
    ALIGNMENT, HEADER_BYTES, RECORD_HEADER_BYTES, SECTOR_BYTES, SegmentHeader, SegmentId,
    decode_record_header,
};
use super::wal::segment::segment_name;
use super::{NodeMeta, StoreError, snapshot};
use crate::ports::{Disk, File};

/// The size and interval of reads. About 1 MiB per second is a negligible load for any disk.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNK_INTERVAL: Duration = Duration::from_millis(60);

/// Limits the read rate across all files.
#[derive(Default)]
struct Throttle {
    bytes: usize,
}

impl Throttle {
    async fn consume(&mut self, bytes: usize) {
        self.bytes += bytes.max(SECTOR_BYTES as usize);
        if self.bytes >= CHUNK_BYTES {
            self.bytes = 0;
            sleep(CHUNK_INTERVAL).await;
        }
    }
}

/// A file to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScrubTarget {
    /// A closed segment: its number, first group and last group.
    Segment(u64, u64, u64),
    /// The snapshot at this index.
    Snapshot(u64),
    /// The file `meta`.
    Meta,
}

impl ScrubTarget {
    fn name(self) -> String {
        match self {
            Self::Segment(segment, ..) => segment_name(segment),
            Self::Snapshot(index) => snapshot::name(index),
            Self::Meta => super::dir::meta::NAME.to_owned(),
        }
    }
}

/// One scrub pass.
pub(super) struct Scrub {
    pub(super) storage_id: u128,
    pub(super) targets: Vec<ScrubTarget>,
}

impl Scrub {
    /// Returns the first file that fails verification. A failed check is retried once, because a
    /// read error may be transient. Skips files that cannot be opened or are removed during the
    /// pass.
    pub(super) async fn run(&self, disk: &dyn Disk) -> Option<(ScrubTarget, StoreError)> {
        let mut throttle = Throttle::default();
        for target in &self.targets {
            if self.check(disk, *target, &mut throttle).await.is_ok() {
                continue;
            }
            let Err(error) = self.check(disk, *target, &mut throttle).await else { continue };
            // Ignore the error if the file is being deleted. Such a file is renamed before it is
            // truncated, so it can no longer be opened under its old name.
            if disk.open(&target.name()).is_ok() {
                return Some((*target, error));
            }
        }
        None
    }

    async fn check(
        &self,
        disk: &dyn Disk,
        target: ScrubTarget,
        throttle: &mut Throttle,
    ) -> Result<(), StoreError> {
        let name = target.name();
        let Ok(file) = disk.open(&name) else { return Ok(()) };
        file.drop_cache();
        let path = disk.describe(&name);
        let damaged = |offset, reason: &str| StoreError::damaged(path.clone(), offset, reason);
        match target {
            ScrubTarget::Segment(segment, first, last) => {
                let segment_id = SegmentId { storage_id: self.storage_id, segment };
                let checked = check_segment(&*file, segment_id, first..=last, throttle).await;
                checked.map_err(|(offset, reason)| damaged(offset, reason))
            }
            ScrubTarget::Snapshot(index) => {
                let header = snapshot::load_header(disk, self.storage_id, index)?;
                let (meta, from) = (&header.meta, snapshot::header_len(&header.meta));
                let read = checksum_of(&*file, from, meta.bytes, throttle).await;
                let reason = "state checksum mismatch";
                let is_valid = read.is_some_and(|checksum| checksum == meta.checksum);
                if is_valid { Ok(()) } else { Err(damaged(from, reason)) }
            }
            ScrubTarget::Meta => NodeMeta::load(disk, &[name]).map(drop),
        }
    }
}

/// Verifies the records of a closed segment, as recovery does. On error, returns the offset and a
/// description of the damage.
async fn check_segment(
    file: &dyn File,
    segment_id: SegmentId,
    groups: RangeInclusive<u64>,
    throttle: &mut Throttle,
) -> Result<(), (u64, &'static str)> {
    let prefix =
        read_up_to(file, 0, HEADER_BYTES as usize).map_err(|_| (0, "failed to read the header"))?;
    let header =
        SegmentHeader::decode(&prefix).filter(|header| header.segment == segment_id.segment);
    let header = header.ok_or((0, "header checksum mismatch"))?;
    let mut at = HEADER_BYTES;
    for group in groups {
        let header_at = |at| {
            let record_header = read_exact_at(file, at, RECORD_HEADER_BYTES)?;
            decode_record_header(&record_header, segment_id)
                .filter(|record_header| record_header.number == group)
        };
        // A seal starts at the next sector boundary.
        let sector = at.next_multiple_of(SECTOR_BYTES);
        let found = [at, sector]
            .into_iter()
            .find_map(|at| header_at(at).map(|record_header| (at, record_header)));
        let Some((from, record_header)) = found else {
            return Err((at, "record is missing or has a header checksum mismatch"));
        };
        check_zeroes(file, at..from, throttle).await?;
        let (body, bytes) = (from + RECORD_HEADER_BYTES as u64, record_header.body_len as u64);
        if checksum_of(file, body, bytes, throttle).await != Some(record_header.body_crc) {
            return Err((from, "record checksum mismatch"));
        }
        at = (body + bytes).next_multiple_of(ALIGNMENT as u64);
    }
    check_zeroes(file, at..header.bytes, throttle).await
}

/// Verifies that the padding in `range` is readable and contains only zeroes.
async fn check_zeroes(
    file: &dyn File,
    range: Range<u64>,
    throttle: &mut Throttle,
) -> Result<(), (u64, &'static str)> {
    let mut at = range.start;
    while at < range.end {
        let len = CHUNK_BYTES.min((range.end - at) as usize);
        let chunk = read_exact_at(file, at, len);
        if chunk.is_none_or(|chunk| chunk.iter().any(|byte| *byte != 0)) {
            return Err((at, "padding is unreadable or not zero"));
        }
        at += len as u64;
        throttle.consume(len).await;
    }
    Ok(())
}

/// Computes the CRC-32 of a byte range at the throttled rate. Returns `None` if the range cannot be
/// read.
async fn checksum_of(
    file: &dyn File,
    mut at: u64,
    mut bytes: u64,
    throttle: &mut Throttle,
) -> Option<u32> {
    let mut hasher = crc32fast::Hasher::new();
    while bytes > 0 {
        let chunk = read_exact_at(file, at, CHUNK_BYTES.min(bytes as usize))?;
        hasher.update(&chunk);
        at += chunk.len() as u64;
        bytes -= chunk.len() as u64;
        throttle.consume(chunk.len()).await;
    }
    Some(hasher.finalize())
}
