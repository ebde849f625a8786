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
//! where the digits are its own creation time.
//! Creation times identify files permanently, so the record stays valid even if it is copied. A
//! record for the copy that is currently being opened is not trusted, because a crash may have
//! interrupted the adoption.

use std::collections::BTreeSet;

use prost::Message as _;

use crate::ports::Disk;
use crate::storage::dir::files::{create_file, remove_if_exists};
use crate::storage::dir::obsolete::is_local_placeholder;
use crate::storage::dir::origin::Origin;
use crate::storage::dir::reserve::rename_with_reserve;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::envelope::Format;
use crate::storage::format::headers::AdoptionRecord;
use crate::storage::format::names::{
    META_NAME, ORIGIN_NAME, adoption_name, from_history_name, is_adoption_record, is_log_file,
    replaced_name,
};
use crate::storage::read::file::{OpenFile, creation_time, list, read_provenance};

const TEMP_NAME: &str = "adopted.part";

/// The file names of a directory, split into current and replaced files.
#[derive(Debug, Default)]
pub(crate) struct FileSet {
    /// Files that belong to the restored copy.
    pub(crate) current: Vec<String>,
    /// Segments and snapshots that were in the directory before the copy was unpacked.
    pub(crate) replaced: Vec<String>,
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
        let has_origin = names.iter().any(|name| name == ORIGIN_NAME);
        let current_origin_time = if has_origin { creation_time(disk, ORIGIN_NAME)? } else { 0 };
        for name in names.iter().filter(|name| is_adoption_record(name)) {
            match OpenFile::open(disk, name)?.message(0, Format::ADOPTION)? {
                Some(AdoptionRecord { origin_time, .. }) if origin_time == current_origin_time => {
                    adopted.is_in_progress = true;
                }
                Some(record) => adopted.creation_times.extend(record.creation_times),
                // Only a locally written record counts as lost. A copied record may just be partly
                // unpacked.
                None if *name == adoption_name(creation_time(disk, name)?) => {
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
pub(crate) fn check_complete(
    disk: &dyn Disk,
    names: &[String],
    origin: Origin,
) -> Result<(), StoreError> {
    let adopted = AdoptedFiles::read(disk, names)?;
    for name in names.iter().filter(|name| is_log_file(name) || *name == META_NAME) {
        let provenance = match read_provenance(disk, name) {
            Err(StoreError::Damaged { .. }) => None, // the file may not be needed
            written => written?,
        };
        let Some((_, recorded_time)) = provenance else { continue };
        let (file_origin, is_meta) =
            (adopted.file_origin(disk, name, recorded_time)?, name == META_NAME);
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
pub(crate) fn classify_files(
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
        if from_history_name(name).is_some() {
            // Older history may come from a log that the copy never had.
            let provenance = read_provenance(disk, name).ok().flatten();
            let origin =
                provenance.and_then(|(_, time)| adopted.file_origin(disk, name, time).ok());
            let is_copied = origin.is_some_and(|origin| origin != FileOrigin::Local);
            if is_copied { &mut file_set.current } else { &mut file_set.replaced }
                .push(name.clone());
            continue;
        }
        let provenance = if is_log_file(name) { read_provenance(disk, name)? } else { None };
        let was_here = match provenance {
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
pub(crate) fn is_adopted(
    disk: &dyn Disk,
    name: &str,
    recorded_time: u64,
) -> Result<bool, StoreError> {
    creation_time(disk, name).map(|created_at| created_at != recorded_time)
}

/// Renames the replaced files so that the next startup removes them. Replaced history is removed
/// immediately, because nothing would free its space on a full disk.
pub(crate) async fn rename_replaced(
    disk: &dyn Disk,
    replaced: &[String],
) -> Result<(), StoreError> {
    for name in replaced {
        if from_history_name(name).is_some() {
            remove_if_exists(disk, name)?;
            continue;
        }
        rename_with_reserve(disk, name, &replaced_name(name)).await?;
    }
    Ok(())
}

/// Durably records that all current segments and snapshots belong to this directory. Returns the
/// name of the record.
pub(crate) async fn adopt_files(disk: &dyn Disk) -> Result<String, StoreError> {
    let names = list(disk)?;
    let is_data_file = |name: &&String| is_log_file(name) || from_history_name(name).is_some();
    let creation_times: Result<Vec<u64>, _> =
        names.iter().filter(is_data_file).map(|name| creation_time(disk, name)).collect();
    let origin_time = creation_time(disk, ORIGIN_NAME)?;
    let operation = || format!("write {}", disk.describe(TEMP_NAME));
    let record = AdoptionRecord { origin_time, creation_times: creation_times? };
    let mut file = create_file(disk, TEMP_NAME)?;
    let name = adoption_name(creation_time(disk, TEMP_NAME)?);
    file.write_at(&Format::ADOPTION.wrap(&record.encode_to_vec()), 0).context(operation)?;
    file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    disk.rename(TEMP_NAME, &name).context(operation)?;
    disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)?;
    Ok(name)
}

/// Removes all adoption records except `newest`, which supersedes them.
pub(crate) fn remove_old_records(
    disk: &dyn Disk,
    names: &[String],
    newest: &str,
) -> Result<(), StoreError> {
    let mut earlier = names.iter().filter(|name| is_adoption_record(name) && *name != newest);
    earlier.try_for_each(|name| remove_if_exists(disk, name))
}
