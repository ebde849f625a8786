//! Reads all of a data directory, and says of each file what it holds, and of all together what a node would begin with. Changes nothing.

use super::dir::{read_front, unused};
use super::recovery::{self, Scan};
use super::wal::log_end::{self, LogEnd};
use super::wal::record::{HEADER_BYTES, Place, SegmentHeader};
use super::wal::segment::segment_of;
use super::{Doing, LogConfig, NodeMeta, Recovered, StoreError, snapshot};
use crate::ports::Disk;

/// What was found in a directory.
#[derive(Debug)]
pub struct Examined {
    /// Of each file by name: what it holds, or what is wrong with it.
    pub files: Vec<(String, Result<String, StoreError>)>,
    /// What a node on its own that starts here would have, in sentences; or why it would not start.
    pub whole: Result<Vec<String>, StoreError>,
}

/// Reads it.
///
/// # Errors
/// The directory can't be listed.
pub fn examine(disk: &impl Disk) -> Result<Examined, StoreError> {
    let mut names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
    names.sort();
    let identity = NodeMeta::load(disk, &names);
    let storage_id =
        identity.as_ref().ok().and_then(Option::as_ref).map(|(meta, _)| meta.storage_id);
    let mut files = Vec::new();
    for name in &names {
        let told = if let Some(segment) = segment_of(name) {
            segment_holds(disk, name, segment)
        } else if let Some(index) = snapshot::index_of(name) {
            snapshot_holds(disk, storage_id, index)
        } else if name == log_end::NAME {
            end_holds(disk, storage_id, &names)
        } else {
            continue;
        };
        files.push((name.clone(), told));
    }
    let empty = || vec!["nothing was ever written here".to_owned()];
    let whole = identity.and_then(|identity| match identity {
        _ if unused::is_copy(disk, &names)? => Ok(empty()),
        Some((meta, group)) => begins_with(disk, &meta, group, &names),
        None => unused::check(disk, &names).map(|()| empty()),
    });
    Ok(Examined { files, whole })
}

/// What a node on its own that starts here would begin with; nothing of a directory that was never used.
///
/// # Errors
/// It would not start.
pub fn recovered(disk: &impl Disk) -> Result<Recovered, StoreError> {
    let mut names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
    names.sort();
    let Some((meta, group)) = NodeMeta::load(disk, &names)? else {
        return Ok(Recovered::default());
    };
    recovery::look(disk, &LogConfig::default(), &meta, group, &names).map(|found| found.recovered)
}

/// A segment by itself; whether it follows on the others is for `begins_with` to say.
fn segment_holds(disk: &impl Disk, name: &str, segment: u64) -> Result<String, StoreError> {
    let header = SegmentHeader::decode(&read_front(disk, name, HEADER_BYTES)?);
    let damaged = |offset, why: &str| StoreError::damaged(disk.describe(name), offset, why);
    let header = header.ok_or_else(|| damaged(0, "its header does not match its checksum"))?;
    let (_, bytes) = recovery::read_segment(disk, header.storage_id, segment)?;
    let place = Place { storage_id: header.storage_id, segment };
    let mut scan = Scan::from_group(header.first_group);
    let scanned = recovery::scan_segment(&mut scan, &bytes, place, &|_| false);
    scanned.map_err(|(offset, why)| damaged(offset, why))?;
    recovery::judge_tail(disk, &mut scan, &bytes, place, false)?;
    let entries = match (scan.entries.first(), scan.entries.last()) {
        (Some(first), Some(last)) => format!("entries {} to {}", first.index, last.index),
        _ => "no entry".to_owned(),
    };
    Ok(format!("{entries}, {} of {} bytes written", scan.end, header.bytes))
}

fn end_holds(
    disk: &impl Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<String, StoreError> {
    let damaged =
        || StoreError::damaged(disk.describe(log_end::NAME), 0, "it holds no valid record");
    LogEnd::read(disk, storage_id, names)?.map(|end| end.describe()).ok_or_else(damaged)
}

fn snapshot_holds(
    disk: &impl Disk,
    storage_id: Option<u128>,
    index: u64,
) -> Result<String, StoreError> {
    let written = snapshot::written_in(disk, &snapshot::name(index))?.map(|(id, _)| id);
    let (head, _) = snapshot::load(disk, storage_id.or(written).unwrap_or_default(), index, false)?;
    let (bytes, members) = (head.meta.bytes, head.meta.membership.ids());
    Ok(format!("the state at entry {index}, {bytes} bytes, of the nodes {members:?}"))
}

fn begins_with(
    disk: &impl Disk,
    meta: &NodeMeta,
    group: u64,
    names: &[String],
) -> Result<Vec<String>, StoreError> {
    let found = recovery::look(disk, &LogConfig::default(), meta, group, names)?;
    let recovered = found.recovered;
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let last = recovered.entries.last().map_or(snapshot, |entry| entry.index);
    let count = recovered.entries.len();
    let mut told = recovered.notes;
    told.push(format!(
        "the data of node {}, whole up to entry {last}: the state at entry {snapshot}, and {count} entries behind it",
        meta.node_id
    ));
    Ok(told)
}
