//! The names of the files in a data directory and in an archive.

use steadfast_base::canary::{Canary, is_injected};

use super::envelope::Format;

pub(crate) const META_NAME: &str = "meta";
pub(crate) const ORIGIN_NAME: &str = "origin";
pub(crate) const LOG_END_NAME: &str = "end-of-log";
/// The preallocated file that becomes the next segment.
pub(crate) const SPARE_NAME: &str = "spare";
const ADOPTION_PREFIX: &str = "adopted-";
const HISTORY_PREFIX: &str = "history-";
const ARCHIVE_PREFIX: &str = "archive-";
const QUARANTINE_PREFIX: &str = "damaged-";
const REPLACED_PREFIX: &str = "replaced-";

pub(crate) fn segment_name(segment: u64) -> String {
    format!("log-{segment:016x}")
}

/// Parses the number from a segment's file name.
pub(crate) fn segment_of(name: &str) -> Option<u64> {
    let segment = u64::from_str_radix(name.strip_prefix("log-")?, 16).ok()?;
    (segment_name(segment) == name).then_some(segment)
}

pub(crate) fn snapshot_name(index: u64) -> String {
    format!("snapshot-{index:016x}")
}

/// Parses the index from a snapshot's file name.
pub fn snapshot_of(name: &str) -> Option<u64> {
    let index = u64::from_str_radix(name.strip_prefix("snapshot-")?, 16).ok()?;
    (snapshot_name(index) == name).then_some(index)
}

/// Returns whether this is the original name of a segment or a snapshot.
pub(crate) fn is_log_file(name: &str) -> bool {
    segment_of(name).is_some() || snapshot_of(name).is_some()
}

/// Returns whether the next startup removes a file with this name.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.as_bytes().ends_with(b".part")
}

/// Returns the temporary name of a local snapshot that is being written.
pub(crate) fn snapshot_temp_name(index: u64) -> String {
    if is_injected(Canary::PartialSnapshotLoaded) {
        return snapshot_name(index);
    }
    format!("snapshot-{index:016x}.own.part")
}

/// Returns the temporary name of a received snapshot that is not installed yet.
pub(crate) fn received_name(number: u64) -> String {
    format!("received-{number}.part")
}

/// Returns the temporary name of a file that is being deleted.
pub(crate) fn deletion_name(name: &str) -> String {
    format!("{name}.gone.part")
}

/// Returns the name of the adoption record that has this creation time.
pub(crate) fn adoption_name(created_at: u64) -> String {
    format!("{ADOPTION_PREFIX}{created_at:016x}")
}

pub(crate) fn is_adoption_record(name: &str) -> bool {
    name.starts_with(ADOPTION_PREFIX)
}

/// Returns the name that a segment or snapshot has once it is part of the history.
pub(crate) fn history_name(name: &str) -> String {
    format!("{HISTORY_PREFIX}{name}")
}

/// Returns the name that a history file had before, or `None` for any other file.
pub(crate) fn from_history_name(name: &str) -> Option<&str> {
    name.strip_prefix(HISTORY_PREFIX).filter(|name| is_log_file(name))
}

/// Returns the name that a segment or snapshot has in an archive.
pub(crate) fn archive_name(name: &str) -> String {
    format!("{ARCHIVE_PREFIX}{name}")
}

/// Returns the name that an archived file has in a data directory, or `None` for any other file.
pub(crate) fn from_archive_name(name: &str) -> Option<&str> {
    name.strip_prefix(ARCHIVE_PREFIX).filter(|name| is_log_file(name))
}

/// A file of an archive. The values have the same order as the names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ArchiveFile {
    /// The segment with this number.
    Segment(u64),
    /// The snapshot at this index.
    Snapshot(u64),
}

impl ArchiveFile {
    /// Parses a file name. Returns `None` if the file is not part of an archive.
    pub fn parse(name: &str) -> Option<Self> {
        let name = name.strip_prefix(ARCHIVE_PREFIX)?;
        segment_of(name).map(Self::Segment).or_else(|| snapshot_of(name).map(Self::Snapshot))
    }

    /// Returns the name of the file.
    pub fn name(self) -> String {
        archive_name(&match self {
            Self::Segment(segment) => segment_name(segment),
            Self::Snapshot(index) => snapshot_name(index),
        })
    }
}

pub(crate) fn quarantined_name(name: &str) -> String {
    format!("{QUARANTINE_PREFIX}{name}")
}

/// Returns the name that a quarantined file had before, or `None` for any other file.
pub(crate) fn from_quarantined_name(name: &str) -> Option<&str> {
    name.strip_prefix(QUARANTINE_PREFIX)
}

pub(crate) fn is_quarantined(name: &str) -> bool {
    from_quarantined_name(name).is_some()
}

/// Returns the name that an old file gets when a restored copy replaces it.
pub(crate) fn replaced_name(name: &str) -> String {
    format!("{REPLACED_PREFIX}{name}")
}

pub(crate) fn is_replaced(name: &str) -> bool {
    name.starts_with(REPLACED_PREFIX)
}

/// Returns the name without the prefix of a history file, an archived file or a quarantined file.
pub(crate) fn original_name(name: &str) -> &str {
    let stripped = from_history_name(name).or_else(|| from_archive_name(name));
    stripped.or_else(|| from_quarantined_name(name)).unwrap_or(name)
}

/// Returns the format of the envelope with which a file begins, or `None` if it has none.
pub(crate) fn format_of(name: &str) -> Option<Format> {
    match original_name(name) {
        META_NAME => Some(Format::META),
        ORIGIN_NAME => Some(Format::ORIGIN),
        LOG_END_NAME => Some(Format::LOG_END),
        name if is_adoption_record(name) => Some(Format::ADOPTION),
        name if segment_of(name).is_some() => Some(Format::SEGMENT),
        name => snapshot_of(name).map(|_| Format::SNAPSHOT),
    }
}
