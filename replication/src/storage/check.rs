//! Verifies a data directory without modifying it. Reports the contents of each file, and the state
//! that a node would recover.

use super::dir::obsolete::is_placeholder;
use super::dir::{read_prefix, unused};
use super::recovery_scan::{self, RecoveryScan};
use super::wal::log_end::{self, LogEnd};
use super::wal::record::{HEADER_BYTES, SegmentHeader, SegmentId};
use super::wal::segment::segment_of;
use super::{IoContext, LogConfig, NodeMeta, Recovered, StoreError, snapshot};
use super::{history, recovery};
use crate::ports::Disk;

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
}

/// Reads and verifies all files of a data directory.
///
/// # Errors
/// Returns an error if the directory cannot be listed.
pub fn check_directory(disk: &dyn Disk) -> Result<CheckReport, StoreError> {
    let mut names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    names.sort();
    let loaded_meta = NodeMeta::load(disk, &names);
    let storage_id =
        loaded_meta.as_ref().ok().and_then(Option::as_ref).map(|(meta, _)| meta.storage_id);
    let mut files = Vec::new();
    for name in &names {
        let description = if is_placeholder(disk, name) {
            Ok("no data; the node removed this segment while the directory was being read"
                .to_owned())
        } else if let Some(segment) = segment_of(name) {
            describe_segment(disk, name, segment)
        } else if let Some(index) = snapshot::index_of(name) {
            describe_snapshot(disk, storage_id, index)
        } else if name == log_end::NAME {
            describe_log_end(disk, storage_id, &names)
        } else {
            continue;
        };
        files.push((name.clone(), description));
    }
    let mut is_empty = false;
    let mut empty = || {
        is_empty = true;
        Vec::new()
    };
    let summary = loaded_meta.and_then(|loaded_meta| match loaded_meta {
        _ if unused::is_copy(disk, &names)? => Ok(empty()),
        Some((meta, group)) => describe_recovery(disk, &meta, group, &names),
        None if history::is_archive(&names) => {
            Ok(vec!["an archive, which was not checked: use `steadfast history list`".to_owned()])
        }
        None => unused::check(disk, &names).map(|()| empty()),
    });
    Ok(CheckReport { files, summary, is_empty })
}

/// Returns what a standalone node would recover from the directory, without modifying it. The
/// result is empty for an unused directory.
///
/// # Errors
/// Returns the error that would prevent the node from starting.
pub fn dry_run_recovery(disk: &dyn Disk) -> Result<Recovered, StoreError> {
    let mut names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    names.sort();
    let Some((meta, group)) = NodeMeta::load(disk, &names)? else {
        return Ok(Recovered::default());
    };
    recovery::plan_recovery(disk, &LogConfig::default(), &meta, group, &names)
        .map(|plan| plan.recovered)
}

/// Verifies a single segment. `describe_recovery` checks that it continues from the previous one.
fn describe_segment(disk: &dyn Disk, name: &str, segment: u64) -> Result<String, StoreError> {
    let header = SegmentHeader::decode(&read_prefix(disk, name, HEADER_BYTES)?);
    let damaged = |offset, reason: &str| StoreError::damaged(disk.describe(name), offset, reason);
    let header = header.ok_or_else(|| damaged(0, "header checksum mismatch"))?;
    let (_, bytes) = recovery_scan::read_segment(disk, header.storage_id, segment)?;
    let segment_id = SegmentId { storage_id: header.storage_id, segment };
    let mut scan = RecoveryScan::from_group(header.first_group);
    let scanned = recovery_scan::scan_segment(&mut scan, &bytes, segment_id, &|_| false);
    scanned.map_err(|(offset, reason)| damaged(offset, reason))?;
    recovery_scan::check_tail(disk, &mut scan, &bytes, segment_id, false)?;
    let entries = match (scan.entries.first(), scan.entries.last()) {
        (Some(first), Some(last)) => format!("entries {} to {}", first.index, last.index),
        _ => "no entries".to_owned(),
    };
    Ok(format!("{entries}, {} of {} bytes written", scan.end, header.bytes))
}

fn describe_log_end(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<String, StoreError> {
    let damaged = || StoreError::damaged(disk.describe(log_end::NAME), 0, "no valid record");
    LogEnd::read(disk, storage_id, names)?.map(|end| end.describe()).ok_or_else(damaged)
}

fn describe_snapshot(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    index: u64,
) -> Result<String, StoreError> {
    let recorded_id = snapshot::read_provenance(disk, &snapshot::name(index))?.map(|(id, _)| id);
    let (header, _) =
        snapshot::load(disk, storage_id.or(recorded_id).unwrap_or_default(), index, false)?;
    let (bytes, members) = (header.meta.bytes, header.meta.membership.ids());
    Ok(format!("state at entry {index}, {bytes} bytes, members {members:?}"))
}

fn describe_recovery(
    disk: &dyn Disk,
    meta: &NodeMeta,
    group: u64,
    names: &[String],
) -> Result<Vec<String>, StoreError> {
    let plan = recovery::plan_recovery(disk, &LogConfig::default(), meta, group, names)?;
    let recovered = plan.recovered;
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let last = recovered.entries.last().map_or(snapshot, |entry| entry.index);
    let count = recovered.entries.len();
    let mut lines = recovered.notes;
    lines.push(format!(
        "data of node {}, intact up to entry {last}: the state at entry {snapshot} and {count} \
         later entries",
        meta.node_id
    ));
    let retained = names.iter().filter_map(|name| history::original_name(name)).count();
    if retained > 0 {
        lines.push(format!(
            "{retained} history files were not checked, because a node does not need them. \
             `steadfast history list` checks them"
        ));
    }
    Ok(lines)
}
