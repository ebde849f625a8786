//! The place of an archive, and the deletion of its old files.

use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::ports::{Clock, Disk};
use steadfast_replication::storage::{Archive, ArchiveFile, HistoryReader};
use steadfast_server::os::{FileDisk, SystemClock};

use super::Failure;
use crate::bucket::BucketDisk;

/// The directory or the folder that holds the archive of one data directory.
#[derive(Clone)]
pub(super) enum Target {
    Local(Arc<FileDisk>),
    /// The disk shows only the newest files, so that its memory does not grow with the archive.
    Bucket(Arc<BucketDisk>),
}

impl Target {
    pub(super) fn disk(&self) -> &dyn Disk {
        match self {
            Self::Local(disk) => &**disk,
            Self::Bucket(disk) => &**disk,
        }
    }

    /// Returns whether another process has deleted a file of a local archive.
    pub(super) fn has_lost_files(&self) -> bool {
        matches!(self, Self::Local(disk) if disk.missing_file().is_some())
    }

    /// Opens the archive and finds its end. An upload that seemed to fail may have moved that end.
    pub(super) fn open(&self) -> Result<Archive<'_>, Failure> {
        let Self::Bucket(disk) = self else { return Ok(Archive::open(self.disk())?) };
        disk.find_newest()?;
        let archive = Archive::open(&**disk);
        disk.check_reads()?;
        Ok(archive?)
    }

    /// Deletes the files that no state of the last `keep` needs. Returns their number.
    pub(super) fn trim(&self, keep: Duration) -> Result<usize, Failure> {
        let expired = match self {
            Self::Local(disk) => expired_files(&**disk, keep)?,
            Self::Bucket(newest) => {
                let disk = BucketDisk::new(newest.folder().clone(), &newest.folder().list()?);
                let expired = expired_files(&disk, keep);
                disk.check_reads()?;
                expired?
            }
        };
        for name in expired.iter().map(|file| file.name()) {
            let removed = self.disk().remove(&name);
            removed.map_err(|it| format!("cannot delete {}: {it}", self.disk().describe(&name)))?;
        }
        Ok(expired.len())
    }
}

/// Returns the files before the last snapshot that is older than `keep`. They are in an order in
/// which an interrupted deletion leaves no gap: first the snapshots, then the segments, oldest first.
fn expired_files(disk: &dyn Disk, keep: Duration) -> Result<Vec<ArchiveFile>, Failure> {
    let Some(reader) = HistoryReader::open(disk)? else { return Ok(Vec::new()) };
    let oldest_ms = SystemClock.wall_ms().saturating_sub(keep.as_millis() as u64);
    let base = reader.snapshots().iter().take_while(|it| it.saved_ms <= oldest_ms).last();
    let Some(base) = base else { return Ok(Vec::new()) };
    let first_segment = reader.segment_of(base.index);
    let mut files: Vec<_> = disk.list()?.iter().filter_map(|it| ArchiveFile::parse(it)).collect();
    files.retain(|file| match *file {
        ArchiveFile::Segment(segment) => segment < first_segment,
        ArchiveFile::Snapshot(index) => index < base.index,
    });
    files.sort_by_key(|file| (matches!(file, ArchiveFile::Segment(_)), *file));
    Ok(files)
}
