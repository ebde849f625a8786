//! Determines which files of a data directory belong together.
//!
//! When a backup is unpacked into a non-empty directory, it overwrites files with the same names
//! and leaves the other old files in place. Old and restored files may come from the same log, so
//! they cannot be told apart by their contents. Each segment, each snapshot and `meta` therefore
//! records its own creation time (`Disk::creation_id`), which copying does not preserve. If a
//! file's actual creation time equals the recorded one, the file was written in this directory
//! before the backup was unpacked.
//!
//! Every copy includes `origin` and `meta`. If either one is missing from a copy, the backup was
//! only partly unpacked and the node refuses to start.
//!
//! Once a copy is adopted, its files belong to the directory even though their creation times do
//! not match. They are listed in an *adoption record*: a file named `adopted-<16 hex digits>`,
//! where the digits are its own creation time. Its format is `magic "SFADOP\0\1" · creation time of
//! the copy's origin u64 · (creation time of a file u64)* · crc32 u32 (of all preceding bytes)`.
//! Creation times identify files permanently, so the record stays valid even if it is copied. A
//! record for the copy that is currently being opened is not trusted, because a crash may have
//! interrupted the adoption.

use std::collections::BTreeSet;

use super::Origin;
use crate::codec::ByteCursor;
use crate::ports::Disk;
use crate::storage::dir::meta::{self, NodeMeta};
use crate::storage::dir::obsolete::is_local_placeholder;
use crate::storage::dir::{creation_time, read_file, read_prefix, remove_if_exists};
use crate::storage::wal::record::{HEADER_BYTES, SegmentHeader};
use crate::storage::wal::segment::segment_of;
use crate::storage::{IoContext, StoreError, backup, history, snapshot};

const MAGIC: &[u8; 8] = b"SFADOP\0\x01";
const PREFIX: &str = "adopted-";
const TEMP_NAME: &str = "adopted.part";
const REPLACED_PREFIX: &str = "replaced-";
const BYTES_MAX: u64 = 8 << 20;

/// The file names of a directory, split into current and replaced files.
#[derive(Debug, Default)]
pub(in crate::storage) struct FileSet {
    /// Files that belong to the restored copy.
    pub(in crate::storage) current: Vec<String>,
    /// Segments and snapshots that were in the directory before the copy was unpacked.
    pub(in crate::storage) replaced: Vec<String>,
}

/// Returns whether `name` belongs to an old file that was replaced by a restored copy.
pub(in crate::storage) fn is_replaced(name: &str) -> bool {
    name.starts_with(REPLACED_PREFIX)
}

/// Whether a file was created in this directory or copied into it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FileOrigin {
    Local,
    Copied,
    /// The file records no creation time, or the file system reports none.
    Unknown,
}

/// The combined contents of the adoption records.
#[derive(Default)]
struct AdoptedFiles {
    /// Creation times of the files that belonged to this directory before the current copy was
    /// unpacked.
    creation_times: BTreeSet<u64>,
    /// Whether an interrupted startup had begun to adopt the current copy.
    is_in_progress: bool,
    /// The name of an adoption record that was written in this directory and is now unreadable.
    unreadable_file: Option<String>,
}

impl AdoptedFiles {
    fn read(disk: &dyn Disk, names: &[String]) -> Result<Self, StoreError> {
        let mut adopted = Self::default();
        let has_origin = names.iter().any(|name| name == backup::NAME);
        let current_origin_time = if has_origin { creation_time(disk, backup::NAME)? } else { 0 };
        for name in names.iter().filter(|name| name.starts_with(PREFIX)) {
            match decode(&read_file(disk, name, BYTES_MAX)?) {
                Some((origin_time, _)) if origin_time == current_origin_time => {
                    adopted.is_in_progress = true;
                }
                Some((_, creation_times)) => adopted.creation_times.extend(creation_times),
                // Only a locally written record counts as lost. A copied record may just be partly
                // unpacked.
                None if *name == name_of(creation_time(disk, name)?) => {
                    adopted.unreadable_file = Some(name.clone());
                }
                None => {}
            }
        }
        Ok(adopted)
    }

    /// Classifies a file by comparing its actual creation time with the one recorded in it.
    fn file_origin(
        &self,
        disk: &dyn Disk,
        name: &str,
        recorded_time: u64,
    ) -> Result<FileOrigin, StoreError> {
        let created_at = creation_time(disk, name)?;
        Ok(if created_at == 0 || recorded_time == 0 {
            FileOrigin::Unknown
        } else if created_at == recorded_time || self.creation_times.contains(&created_at) {
            FileOrigin::Local
        } else {
            FileOrigin::Copied
        })
    }
}

/// Returns an error if the directory holds a partly unpacked copy.
pub(in crate::storage) fn check_complete(
    disk: &dyn Disk,
    names: &[String],
    origin: Origin,
) -> Result<(), StoreError> {
    let adopted = AdoptedFiles::read(disk, names)?;
    for name in names {
        let provenance = match read_provenance(disk, name) {
            Err(StoreError::Damaged { .. }) => None, // the file may not be needed
            written => written?,
        };
        let Some((_, recorded_time)) = provenance else { continue };
        let (file_origin, is_meta) =
            (adopted.file_origin(disk, name, recorded_time)?, name == meta::NAME);
        let is_mismatched = if origin == Origin::Copy {
            is_meta && file_origin == FileOrigin::Local && !adopted.is_in_progress
        } else {
            file_origin == FileOrigin::Copied && (is_meta || adopted.unreadable_file.is_none())
        };
        if is_mismatched {
            return Err(StoreError::PartialRestore { file: disk.describe(name) });
        }
    }
    Ok(())
}

/// Separates the files of a copy from the files that were in the directory before it was unpacked.
pub(in crate::storage) fn classify(
    disk: &dyn Disk,
    storage_id: u128,
    names: &[String],
) -> Result<FileSet, StoreError> {
    let adopted = AdoptedFiles::read(disk, names)?;
    if let Some(unreadable_file) = adopted.unreadable_file {
        let reason = "without it, the files of the backup cannot be distinguished from older ones. Empty \
             the directory and unpack the backup again";
        return Err(StoreError::damaged(disk.describe(&unreadable_file), 0, reason));
    }
    let mut file_set = FileSet::default();
    for name in names.iter().filter(|name| !is_local_placeholder(disk, name)) {
        if history::original_name(name).is_some() {
            // Older history may come from a log that the copy never had.
            let provenance = history::provenance(disk, name);
            let origin =
                provenance.and_then(|(_, time)| adopted.file_origin(disk, name, time).ok());
            let is_copied = origin.is_some_and(|origin| origin != FileOrigin::Local);
            if is_copied { &mut file_set.current } else { &mut file_set.replaced }
                .push(name.clone());
            continue;
        }
        let was_here = match read_provenance(disk, name)?.filter(|_| name != meta::NAME) {
            None => false,
            Some((id, _)) if id != storage_id => true,
            Some((_, recorded_time)) => {
                adopted.file_origin(disk, name, recorded_time)? == FileOrigin::Local
            }
        };
        if was_here { &mut file_set.replaced } else { &mut file_set.current }.push(name.clone());
    }
    Ok(file_set)
}

/// Returns whether a file was copied into this directory, meaning that its creation time differs
/// from the recorded one.
pub(in crate::storage) fn is_adopted(
    disk: &dyn Disk,
    name: &str,
    recorded_time: u64,
) -> Result<bool, StoreError> {
    creation_time(disk, name).map(|created_at| created_at != recorded_time)
}

/// Returns the storage id and creation time recorded in a segment, a snapshot or `meta`. Returns
/// `None` for other files, and if the header is unreadable or belongs to another file (a
/// misdirected write).
fn read_provenance(disk: &dyn Disk, name: &str) -> Result<Option<(u128, u64)>, StoreError> {
    if let Some(segment) = segment_of(name) {
        let header = SegmentHeader::decode(&read_prefix(disk, name, HEADER_BYTES)?);
        let header = header.filter(|header| header.segment == segment);
        return Ok(header.map(|header| (header.storage_id, header.created_at)));
    }
    match snapshot::index_of(name) {
        Some(_) => snapshot::read_provenance(disk, name),
        None if name == meta::NAME => NodeMeta::read_provenance(disk),
        None => Ok(None),
    }
}

fn name_of(created_at: u64) -> String {
    format!("{PREFIX}{created_at:016x}")
}

fn encode(origin: u64, creation_times: &[u64]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(origin.to_le_bytes());
    creation_times.iter().for_each(|created_at| bytes.extend(created_at.to_le_bytes()));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Returns `(creation time of the copy's origin file, creation times of the adopted files)`.
fn decode(bytes: &[u8]) -> Option<(u64, Vec<u64>)> {
    let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    let mut reader = ByteCursor(covered);
    let is_valid = ByteCursor(crc).u32()? == crc32fast::hash(covered) && reader.take(8)? == MAGIC;
    let origin = is_valid.then(|| reader.u64())??;
    Some((origin, std::iter::from_fn(|| reader.u64()).collect()))
}

/// Renames the replaced files so that the next startup removes them. Replaced history is removed
/// immediately, because nothing would free its space on a full disk.
pub(in crate::storage) fn rename_replaced(
    disk: &dyn Disk,
    replaced: &[String],
) -> Result<(), StoreError> {
    for name in replaced {
        if history::original_name(name).is_some() {
            remove_if_exists(disk, name)?;
            continue;
        }
        let renamed = disk.rename(name, &format!("{REPLACED_PREFIX}{name}"));
        renamed.context(|| format!("rename {}", disk.describe(name)))?;
    }
    Ok(())
}

/// Durably records that all current segments and snapshots belong to this directory. Returns the
/// name of the record.
pub(in crate::storage) async fn adopt(disk: &dyn Disk) -> Result<String, StoreError> {
    let names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    let is_data_file = |name: &&String| {
        let name = history::original_name(name).unwrap_or(name);
        segment_of(name).is_some() || snapshot::index_of(name).is_some()
    };
    let creation_times: Result<Vec<u64>, _> =
        names.iter().filter(is_data_file).map(|name| creation_time(disk, name)).collect();
    let origin_time = creation_time(disk, backup::NAME)?;
    let operation = || format!("write {}", disk.describe(TEMP_NAME));
    remove_if_exists(disk, TEMP_NAME)?;
    let mut file = disk.create(TEMP_NAME).context(operation)?;
    let name = name_of(creation_time(disk, TEMP_NAME)?);
    file.write_at(&encode(origin_time, &creation_times?), 0).context(operation)?;
    file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    disk.rename(TEMP_NAME, &name).context(operation)?;
    disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)?;
    Ok(name)
}

/// Removes all adoption records except `newest`, which supersedes them.
pub(in crate::storage) fn remove_old_records(
    disk: &dyn Disk,
    names: &[String],
    newest: &str,
) -> Result<(), StoreError> {
    let mut earlier = names.iter().filter(|name| name.starts_with(PREFIX) && *name != newest);
    earlier.try_for_each(|name| remove_if_exists(disk, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adoption_record_round_trips_and_detects_corruption() {
        let bytes = encode(5, &[7, 8]);
        assert_eq!(decode(&bytes), Some((5, vec![7, 8])));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert_eq!((decode(&changed), decode(&bytes[..at])), (None, None));
        }
    }
}
