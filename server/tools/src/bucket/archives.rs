//! The archives under one URL. Each data directory has a folder of its own there, so all nodes of
//! a cluster, their replacements and a rebuilt cluster can share the URL.

use std::error::Error;
use std::io;

use steadfast_ops::history::{HistoryError, Point, cluster_id, format_time};
use steadfast_replication::storage::{ArchiveFile, HistoryReader, LogRecord};

use super::disk::BucketDisk;
use super::path::{BucketPath, Listing};
use crate::progress::{Progress, Unit, print_notice};

const CLUSTER_PREFIX: &str = "cluster-";
const DISK_PREFIX: &str = "-disk-";

/// One archive in a bucket.
pub(crate) struct StoredArchive {
    pub(crate) disk: BucketDisk,
    /// The low half of the cluster's ID. `None` if the URL names the archive's own folder.
    cluster: Option<u64>,
}

/// The last state in an archive.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    index: u64,
    unix_ms: u64,
}

/// Returns the name of the folder for a data directory, or `None` until its cluster has formed.
pub(crate) fn folder_name(source: &HistoryReader<'_>) -> Option<String> {
    let cluster = cluster_id(source)? as u64;
    Some(format!("{CLUSTER_PREFIX}{cluster:016x}{DISK_PREFIX}{:016x}", source.storage_id() as u64))
}

fn cluster_of(folder: &str) -> Option<u64> {
    u64::from_str_radix(folder.strip_prefix(CLUSTER_PREFIX)?.split_once(DISK_PREFIX)?.0, 16).ok()
}

/// Returns the archives in the folder `url`, whose contents are `listing`.
pub(crate) fn find(url: &BucketPath, listing: &Listing) -> io::Result<Vec<StoredArchive>> {
    let mut found =
        vec![StoredArchive { disk: BucketDisk::new(url.clone(), listing), cluster: None }];
    for name in listing.folders.iter().filter(|name| cluster_of(name).is_some()) {
        let disk = BucketDisk::new(url.join(name), &url.join(name).list()?);
        found.push(StoredArchive { disk, cluster: cluster_of(name) });
    }
    found.retain(|archive| !archive.disk.newest().is_empty());
    Ok(found)
}

/// Downloads the files that are needed for `point`, or all files, of the newest archive under `url`.
///
/// `target_clusters` has the IDs of the Raft groups into which the state will be restored. A rebuilt cluster
/// may already have archived its empty state, so `latest` prefers the archives of other clusters.
/// Without a target, `latest` fails if there are several clusters.
pub(crate) fn download(
    url: &BucketPath,
    point: Option<Point>,
    target_clusters: &[u128],
) -> Result<BucketDisk, Box<dyn Error>> {
    let archive = choose(url, point == Some(Point::Latest), target_clusters)?;
    let files = files_for(&archive, point);
    archive.check_reads()?;
    let selected = archive.select(&files?);
    let progress =
        Progress::start("downloading", Unit::Bytes, Some(selected.files().values().sum()));
    Ok(selected.download(&|bytes| progress.set_done(bytes))?)
}

fn choose(
    url: &BucketPath,
    is_latest: bool,
    target_clusters: &[u128],
) -> Result<BucketDisk, Box<dyn Error>> {
    let avoided: Vec<_> =
        target_clusters.iter().filter(|_| is_latest).map(|id| *id as u64).collect();
    let mut archives = Vec::new();
    for archive in find(url, &url.list()?)? {
        archives.push((end_of(&archive.disk)?, archive));
    }
    let is_avoided =
        |archive: &StoredArchive| archive.cluster.is_some_and(|id| avoided.contains(&id));
    let newest = archives.iter().max_by_key(|(end, archive)| (!is_avoided(archive), end.unix_ms));
    let cluster = newest.and_then(|(_, archive)| archive.cluster);
    archives.sort_by_key(|(end, archive)| (archive.cluster == cluster, *end));
    let (end, chosen) =
        archives.pop().ok_or_else(|| format!("{url} holds no archive. Check --dir"))?;
    let describe = |End { index, unix_ms }, archive: &StoredArchive| {
        format!("{}, which ends at entry {index} ({})", archive.disk.folder(), format_time(unix_ms))
    };
    if is_latest && avoided.is_empty() && archives.iter().any(|(_, it)| it.cluster != cluster) {
        let others = archives.iter().rev().map(|(end, other)| describe(*end, other));
        let all: Vec<_> = std::iter::once(describe(end, &chosen)).chain(others).collect();
        return Err(format!(
            "{url} holds archives of several clusters, and the newest may be an empty replacement. \
             Pass one of these folders as --dir:\n  {}",
            all.join("\n  ")
        )
        .into());
    }
    print_notice(format!("using the archive {}", describe(end, &chosen)));
    for (end, other) in archives.iter().rev() {
        let owner = if is_avoided(other) { "the target's own archive " } else { "" };
        print_notice(format!("note: --dir can also name {owner}{}", describe(*end, other)));
    }
    Ok(chosen.disk)
}

/// Reads the last intact snapshot header and the last segment that has an entry with a time.
fn end_of(archive: &BucketDisk) -> Result<End, Box<dyn Error>> {
    let mut end = End::default();
    let files: Vec<_> = archive.files().into_keys().rev().collect();
    for kind in files.chunk_by(|a, b| std::mem::discriminant(a) == std::mem::discriminant(b)) {
        for file in kind {
            let disk = archive.select(&[*file]);
            // Only the header of a snapshot is read.
            let is_segment = matches!(file, ArchiveFile::Segment(_));
            let disk = if is_segment { disk.download(&|_| ())? } else { disk };
            let found = last_state(&disk);
            disk.check_reads()?;
            if let Some(found) = found? {
                end = end.max(found);
                break;
            }
        }
    }
    Ok(end)
}

/// Returns the last state on `disk` whose time is known.
fn last_state(disk: &BucketDisk) -> Result<Option<End>, HistoryError> {
    let Some(reader) = HistoryReader::open(disk)? else { return Ok(None) };
    let mut end = reader.snapshots().last().map(|it| End { index: it.index, unix_ms: it.saved_ms });
    for record in reader.records_after(0) {
        if let LogRecord::Entry(entry) = record?
            && let Some(unix_ms) = entry.wall_ms()
        {
            end = Some(End { index: entry.index, unix_ms });
        }
    }
    Ok(end)
}

fn files_for(archive: &BucketDisk, point: Option<Point>) -> Result<Vec<ArchiveFile>, HistoryError> {
    let all = || Ok(archive.files().into_keys().collect());
    let (index, unix_ms) = match point {
        None | Some(Point::BeforeFlush) => return all(),
        Some(Point::Latest) => (u64::MAX, u64::MAX),
        Some(Point::Time(unix_ms)) => (u64::MAX, unix_ms),
        Some(Point::Index(index)) => (index, u64::MAX),
        Some(Point::BeforeFlushAt(index)) => (index.saturating_sub(1), u64::MAX),
    };
    let Some(reader) = HistoryReader::open(archive)? else { return all() };
    let snapshots = reader.snapshots();
    let count =
        snapshots.iter().take_while(|it| it.index <= index && it.saved_ms <= unix_ms).count();
    let first = snapshots[..count].last().map_or(0, |it| it.index);
    // The next snapshot was saved after the point, but its state may be from before it.
    let last = snapshots.get(count + 1).map_or(u64::MAX, |it| it.index);
    let last_segment = if last == u64::MAX { last } else { reader.segment_of(last) };
    let segments = reader.segment_of(first)..=last_segment;
    let is_needed = |file: &ArchiveFile| match file {
        ArchiveFile::Segment(segment) => segments.contains(segment),
        ArchiveFile::Snapshot(index) => (first..=last).contains(index),
    };
    Ok(archive.files().into_keys().filter(is_needed).collect())
}
