//! Verifies a data directory without modifying it. Reports the contents of each file, and the state
//! that a node would recover.

use crate::ports::Disk;
use crate::storage::config::LogConfig;
use crate::storage::dir::log_end::LogEnd;
use crate::storage::dir::meta::load_meta;
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::dir::origin::{Origin, read_origin};
use crate::storage::error::StoreError;
use crate::storage::format::meta::NodeMeta;
use crate::storage::format::names::{
    LOG_END_NAME, ORIGIN_NAME, from_history_name, segment_name, segment_of, snapshot_name,
    snapshot_of,
};
use crate::storage::read::file::{check_formats, list, read_provenance};
use crate::storage::read::snapshot::load_snapshot;
use crate::storage::recovery::open::{Recovered, RecoveryPlan, plan_recovery};
use crate::storage::recovery::scan::describe_segment;
use crate::storage::recovery::unused::{check_unused, is_unused_copy};

/// The result of checking a data directory.
#[derive(Debug)]
pub struct CheckReport {
    /// `(file name, description of its contents or the error found)` for each file.
    pub files: Vec<(String, Result<String, StoreError>)>,
    /// Lines that describe what a standalone node would recover, or the error that would prevent it
    /// from starting.
    pub summary: Result<Vec<String>, StoreError>,
    /// Whether a node would start without any data.
    pub is_empty: bool,
    /// Whether the directory holds data, and nothing is damaged or missing.
    pub is_intact: bool,
}

/// Reads and verifies all files of a data directory.
///
/// # Errors
/// The directory cannot be listed, or one of its files has another format.
pub fn check_directory(disk: &dyn Disk) -> Result<CheckReport, StoreError> {
    let names = list(disk)?;
    check_formats(disk, &names)?;
    let loaded_meta = load_meta(disk, &names);
    let storage_id =
        loaded_meta.as_ref().ok().and_then(Option::as_ref).map(|(meta, _)| meta.storage_id);
    let mut files = Vec::new();
    for name in &names {
        let description = if is_placeholder(disk, name) {
            Ok("no data; the node removed this segment while the directory was being read"
                .to_owned())
        } else if let Some(segment) = segment_of(name) {
            describe_segment(disk, segment)
        } else if let Some(index) = snapshot_of(name) {
            describe_snapshot(disk, storage_id, index)
        } else if name == LOG_END_NAME {
            describe_log_end(disk, storage_id, &names)
        } else if name == ORIGIN_NAME {
            describe_origin(disk, storage_id, &names)
        } else {
            continue;
        };
        files.push((name.clone(), description));
    }
    let mut is_empty = false;
    let mut is_intact = files.iter().all(|(_, description)| description.is_ok());
    let mut empty = || {
        is_empty = true;
        Vec::new()
    };
    let summary = loaded_meta.and_then(|loaded_meta| match loaded_meta {
        _ if is_unused_copy(disk, &names)? => Ok(empty()),
        Some((meta, group)) => describe_recovery(disk, &meta, group, &names, &mut is_intact),
        None => check_unused(disk, &names).map(|()| empty()),
    });
    is_intact &= summary.is_ok() && !is_empty;
    Ok(CheckReport { files, summary, is_empty, is_intact })
}

/// Returns what a standalone node would recover from the directory, without modifying it. The
/// result is empty for an unused directory.
///
/// # Errors
/// Returns the error that would prevent the node from starting.
pub fn dry_run_recovery(disk: &dyn Disk) -> Result<Recovered, StoreError> {
    let names = list(disk)?;
    check_formats(disk, &names)?;
    let Some((meta, group)) = load_meta(disk, &names)? else {
        return Ok(Recovered::default());
    };
    plan_recovery(disk, &LogConfig::default(), &meta, group, &names).map(|plan| plan.recovered)
}

fn describe_log_end(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<String, StoreError> {
    let damaged = || StoreError::damaged(disk.describe(LOG_END_NAME), 0, "no valid record");
    LogEnd::read(disk, storage_id, names)?.map(|end| end.describe()).ok_or_else(damaged)
}

fn describe_origin(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<String, StoreError> {
    match read_origin(disk, storage_id, names)? {
        Origin::Original => Ok("the node wrote this directory".to_owned()),
        Origin::Copy => Ok("this directory is a copy".to_owned()),
        Origin::Unmarked => {
            Err(StoreError::damaged(disk.describe(ORIGIN_NAME), 0, "no valid record"))
        }
    }
}

/// Returns what is missing from a directory whose log is readable up to entry `last`, although a
/// node would start from it.
fn find_missing(
    end: Option<LogEnd>,
    last: u64,
    plan: &RecoveryPlan,
    names: &[String],
) -> Option<String> {
    let Some(end) = end else { return Some(format!("there is no valid {LOG_END_NAME}")) };
    if let Some(lost) = plan.missing_segment(names, end.position().segment) {
        return Some(format!("{} is missing", segment_name(lost)));
    }
    // In a copy of a running node, the last segment may have been read before the recorded end.
    (last < end.index() && end.is_clean_stop()).then(|| end.missing_after(last))
}

fn describe_snapshot(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    index: u64,
) -> Result<String, StoreError> {
    let recorded_id = read_provenance(disk, &snapshot_name(index))?.map(|(id, _)| id);
    let (header, _) =
        load_snapshot(disk, storage_id.or(recorded_id).unwrap_or_default(), index, false)?;
    let (bytes, members) = (header.meta.bytes, header.meta.membership.ids());
    Ok(format!("state at entry {index}, {bytes} bytes, members {members:?}"))
}

/// Describes what a node would recover. Clears `is_intact` if anything is missing.
fn describe_recovery(
    disk: &dyn Disk,
    meta: &NodeMeta,
    group: u64,
    names: &[String],
    is_intact: &mut bool,
) -> Result<Vec<String>, StoreError> {
    let plan = plan_recovery(disk, &LogConfig::default(), meta, group, names)?;
    let recovered = &plan.recovered;
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let last = recovered.entries.last().map_or(snapshot, |entry| entry.index);
    let count = recovered.entries.len();
    let mut lines = recovered.notes.clone();
    if let Some(missing) =
        find_missing(LogEnd::read(disk, Some(meta.storage_id), names)?, last, &plan, names)
    {
        *is_intact = false;
        lines.push(format!("INCOMPLETE: {missing}. If this is a copy, make a new one"));
    }
    let condition = if *is_intact { "intact" } else { "damaged or incomplete, but readable" };
    lines.push(format!(
        "data of node {}, {condition} up to entry {last}: the state at entry {snapshot} and \
         {count} later entries",
        meta.node_id
    ));
    let retained = names.iter().filter_map(|name| from_history_name(name)).count();
    if retained > 0 {
        lines.push(format!(
            "{retained} history files were not checked, because a node does not need them. \
             `steadfast history list` checks them"
        ));
    }
    Ok(lines)
}
