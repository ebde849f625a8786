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
    LOG_END_NAME, ORIGIN_NAME, from_history_name, is_log_file, segment_of, snapshot_name,
    snapshot_of,
};
use crate::storage::read::file::{check_formats, list, read_provenance};
use crate::storage::read::snapshot::load_snapshot;
use crate::storage::recovery::open::{Recovered, plan_recovery};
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
    /// Whether a node would start with all data. Segments and snapshots that it does not need may be
    /// damaged.
    pub is_complete: bool,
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
    let is_copy = matches!(read_origin(disk, storage_id, &names), Ok(Origin::Copy));
    let mut files = Vec::new();
    for name in &names {
        let description = if is_placeholder(disk, name) {
            Ok("no data; the node removed this segment while the directory was being read"
                .to_owned())
        } else if let Some(segment) = segment_of(name) {
            describe_segment(disk, segment, is_copy)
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
    let mut is_complete = false;
    let damaged: Vec<_> =
        files.iter().filter(|(_, it)| it.is_err()).map(|(name, _)| name).collect();
    let mut empty = || {
        is_empty = true;
        Vec::new()
    };
    let summary = loaded_meta.and_then(|loaded_meta| match loaded_meta {
        _ if is_unused_copy(disk, &names)? => Ok(empty()),
        Some((meta, group)) => {
            let verdict = Verdict::read(disk, &meta, group, &names)?;
            is_complete = damaged.iter().all(|name| is_log_file(name));
            Ok(verdict.describe(meta.node_id, !damaged.is_empty(), &names))
        }
        None => check_unused(disk, &names).map(|()| empty()),
    });
    Ok(CheckReport { files, summary, is_empty, is_complete })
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

/// What a node would recover from a directory that it accepts.
#[derive(Clone)]
pub(super) struct Verdict {
    snapshot_index: u64,
    last_index: u64,
    notes: Vec<String>,
}

impl Verdict {
    /// Fails with the error that would keep a node from starting. `group` is the one in `meta`.
    pub(super) fn read(
        disk: &dyn Disk,
        meta: &NodeMeta,
        group: u64,
        names: &[String],
    ) -> Result<Self, StoreError> {
        let config = LogConfig {
            cached_entry_bytes: 0,
            keep_snapshot_in_memory: false,
            ..LogConfig::default()
        };
        let plan = plan_recovery(disk, &config, meta, group, names)?;
        let Recovered { snapshot, span, entries, .. } = &plan.recovered;
        let snapshot_index = snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
        let on_disk = span.last().map_or(snapshot_index, |(index, _)| index);
        let last_index = entries.last().map_or(on_disk, |entry| entry.index);
        Ok(Self { snapshot_index, last_index, notes: plan.recovered.notes })
    }

    /// Returns whether the entries up to `index` are all that the node needs.
    pub(super) const fn is_complete_at(&self, index: u64) -> bool {
        self.last_index == index
    }

    fn describe(self, node_id: u64, is_damaged: bool, names: &[String]) -> Vec<String> {
        let Self { snapshot_index, last_index, notes: mut lines } = self;
        let condition = if is_damaged { "damaged, but complete" } else { "intact" };
        lines.push(format!(
            "data of node {node_id}, {condition} up to entry {last_index}: the state at entry \
             {snapshot_index} and {} later entries",
            last_index - snapshot_index
        ));
        let retained = names.iter().filter_map(|name| from_history_name(name)).count();
        if retained > 0 {
            lines.push(format!(
                "{retained} history files were not checked, because a node does not need them. \
                 `steadfast history list` checks them"
            ));
        }
        lines
    }
}
