//! Rereads and verifies the data directory while the node runs. Otherwise, silent corruption would
//! only be found when the data is needed.
//!
//! The node has all of the data in memory, and uses that copy to repair corruption: a new snapshot
//! makes old segments and snapshots obsolete, and `meta` is rewritten. The active segment is
//! skipped until it is closed.

use std::time::Duration;

use tokio::time::sleep;

use crate::ports::Disk;
use crate::storage::dir::meta::load_meta;
use crate::storage::error::StoreError;
use crate::storage::format::names::{META_NAME, segment_name, snapshot_name};
use crate::storage::format::record::{SECTOR_BYTES, SegmentId};
use crate::storage::read::file::OpenFile;
use crate::storage::read::segment::{Content, Region, SegmentCursor};
use crate::storage::read::snapshot::StateReader;

/// The scrub pauses for `CHUNK_INTERVAL` after each `CHUNK_BYTES`. About 1 MiB per second is a
/// negligible load for any disk.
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
        let chunks = self.bytes / CHUNK_BYTES;
        self.bytes %= CHUNK_BYTES;
        if chunks > 0 {
            sleep(CHUNK_INTERVAL * chunks as u32).await;
        }
    }
}

/// A file to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScrubTarget {
    /// A closed segment: its number and its last group.
    Segment(u64, u64),
    /// The snapshot at this index.
    Snapshot(u64),
    /// The file `meta`.
    Meta,
}

impl ScrubTarget {
    fn name(self) -> String {
        match self {
            Self::Segment(segment, ..) => segment_name(segment),
            Self::Snapshot(index) => snapshot_name(index),
            Self::Meta => META_NAME.to_owned(),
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
        let Ok(file) = OpenFile::open(disk, &name) else { return Ok(()) };
        file.file.drop_cache();
        match target {
            ScrubTarget::Segment(segment, last_group) => {
                let segment_id = SegmentId { storage_id: self.storage_id, segment };
                check_segment(file, segment_id, last_group, throttle).await
            }
            ScrubTarget::Snapshot(index) => {
                for chunk in StateReader::open(file, self.storage_id, index)?.1 {
                    let bytes = chunk?.len();
                    throttle.consume(bytes).await;
                }
                Ok(())
            }
            ScrubTarget::Meta => load_meta(disk, &[name]).map(drop),
        }
    }
}

/// Verifies that a closed segment holds its groups, followed only by zeroes.
async fn check_segment(
    file: OpenFile,
    segment_id: SegmentId,
    last_group: u64,
    throttle: &mut Throttle,
) -> Result<(), StoreError> {
    let (mut cursor, header) = SegmentCursor::at_start(file, segment_id)?;
    cursor.file().check_length(header.bytes)?;
    for _ in header.first_group..=last_group {
        let Some(bytes) = cursor.next_group()?.map(|(_, group)| group.bytes) else {
            let reason = "record is missing or has a checksum mismatch";
            return Err(cursor.file().damaged(cursor.offset(), reason));
        };
        throttle.consume(bytes).await;
    }
    while let Some(Region { range, content }) = cursor.next_region()? {
        if !matches!(content, Content::Zeroes) {
            return Err(cursor.file().damaged(range.start, "padding is not zero"));
        }
        throttle.consume((range.end - range.start) as usize).await;
    }
    Ok(())
}
