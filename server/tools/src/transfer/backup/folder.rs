//! A folder of backups that are named after their times, and the deletion of the old ones. Files
//! with other names are never touched, nor are the backups of other clusters. The backup of a sharded cluster is itself a folder.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use chrono::{DateTime, NaiveDateTime};
use steadfast_ops::import::report::counted;
use steadfast_server::os::TempFile;
use steadfast_server::redis_format::cluster_of;

use crate::bucket::{BucketPath, IfExists};
use crate::offline::check::is_shard_file;
use crate::progress::print_result;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ.rdb";
/// An empty file that is in the backup of a sharded cluster until all other files are.
const INCOMPLETE: &str = "incomplete";
/// An empty file that cancels [`INCOMPLETE`], for credentials that may not delete it.
const COMPLETE: &str = "complete";
/// The end of the name of an incomplete file.
const PARTIAL: &str = ".part";
/// The start of an RDB file that has the ID of its cluster.
const HEADER_BYTES: u64 = 4096;

/// A local directory or a folder in a bucket.
pub(super) struct Folder<'a> {
    path: &'a Path,
    bucket: Option<BucketPath>,
}

/// What a backup is a backup of.
struct Source {
    has_all_shards: bool,
    /// The ID of each Raft group that has written a file.
    clusters: Vec<u128>,
}

impl Source {
    /// Shards come and go, so one common group is enough.
    fn is_same(&self, other: &Self) -> bool {
        self.has_all_shards == other.has_all_shards
            && self.clusters.iter().any(|id| other.clusters.contains(id))
    }
}

fn is_incomplete(files: &[String]) -> bool {
    files.iter().any(|name| name == INCOMPLETE) && !files.iter().any(|name| name == COMPLETE)
}

fn name_at(unix_ms: u64) -> String {
    DateTime::from_timestamp_millis(unix_ms as i64)
        .unwrap_or_default()
        .format(NAME_FORMAT)
        .to_string()
}

fn time_of(name: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(name, NAME_FORMAT).ok()?;
    u64::try_from(time.and_utc().timestamp_millis()).ok().filter(|time| name_at(*time) == name)
}

/// Returns the backups before the last one that was taken by `oldest_ms`, and the partial files that
/// killed processes left before it. That backup stays, so that the operator can go back that far.
fn expired(mut names: Vec<String>, oldest_ms: u64) -> Vec<String> {
    let base = names.iter().filter_map(|name| time_of(name)).filter(|it| *it <= oldest_ms).max();
    names.retain(|name| time_of(name.trim_end_matches(PARTIAL)).is_some_and(|it| Some(it) < base));
    names
}

impl<'a> Folder<'a> {
    /// Creates the folder if it is a local directory that does not exist.
    pub(super) fn open(path: &'a Path) -> io::Result<Self> {
        let bucket = BucketPath::parse(path)?;
        if bucket.is_none() {
            fs::create_dir_all(path).map_err(|error| {
                io::Error::other(format!("cannot create the directory {}: {error}", path.display()))
            })?;
        }
        Ok(Self { path, bucket })
    }

    /// Returns the path for a backup that begins at this Unix time.
    pub(super) fn file_at(&self, unix_ms: u64) -> PathBuf {
        self.path.join(name_at(unix_ms))
    }

    /// Returns the time of the newest backup that was taken by `now_ms`, and has the data of `cluster`.
    pub(super) fn newest(&self, now_ms: u64, cluster: u128) -> io::Result<Option<u64>> {
        let (names, (_, folders)) = (self.backups()?, self.list()?);
        let times: BTreeSet<_> = names.iter().filter_map(|name| time_of(name)).collect();
        let is_own = |time: &u64| {
            self.source_of(*time, &folders).is_ok_and(|it| it.clusters.contains(&cluster))
        };
        Ok(times.range(..=now_ms).rev().copied().find(is_own))
    }

    /// Reads the source from the files of a backup. `folders` has the names of the backups of shards.
    fn source_of(&self, unix_ms: u64, folders: &[String]) -> io::Result<Source> {
        let name = name_at(unix_ms);
        if !folders.contains(&name) {
            return Ok(Source {
                has_all_shards: false,
                clusters: self.cluster_of(&name)?.into_iter().collect(),
            });
        }
        let path = self.path.join(name);
        let shards = Folder::open(&path)?;
        let files = shards.list()?.0.into_iter().filter(|name| is_shard_file(name));
        let clusters = files.filter_map(|name| shards.cluster_of(&name).transpose());
        Ok(Source { has_all_shards: true, clusters: clusters.collect::<io::Result<_>>()? })
    }

    fn cluster_of(&self, name: &str) -> io::Result<Option<u128>> {
        let Some(folder) = &self.bucket else {
            return Ok(cluster_of(fs::File::open(self.path.join(name))?));
        };
        let (object, mut header) = (folder.join(name), Vec::new());
        let length = object.size()?.unwrap_or(0).min(HEADER_BYTES);
        object.read(0..length, &mut |chunk, _| header.write_all(chunk))?;
        Ok(cluster_of(&header[..]))
    }

    /// Deletes the backups that are not needed to go back by `keep` from the one that was taken at `now_ms`,
    /// if they have the same source.
    pub(super) fn trim(&self, now_ms: u64, keep: Duration) -> io::Result<()> {
        let (mut names, (_, folders)) = (self.backups()?, self.list()?);
        let (own, oldest_ms) =
            (self.source_of(now_ms, &folders)?, now_ms.saturating_sub(keep.as_millis() as u64));
        let is_foreign = |name: &mut String| {
            let time = time_of(name).filter(|time| *time <= oldest_ms);
            time.is_some_and(|time| {
                !self.source_of(time, &folders).is_ok_and(|it| it.is_same(&own))
            })
        };
        let foreign: Vec<_> = names.extract_if(.., is_foreign).collect();
        if let Some(newest) = foreign.iter().max() {
            print_result(format!(
                "kept {} of other servers or of unknown origin, such as {}. Delete those that you no longer need",
                counted(foreign.len() as u64, "old backup"),
                self.path.join(newest).display()
            ));
        }
        for name in expired(names, oldest_ms) {
            let folder = folders.iter().find(|it| *it == name.trim_end_matches(PARTIAL));
            let path = self.path.join(folder.unwrap_or(&name));
            let deleted = match folder {
                Some(_) => Folder::open(&path).and_then(|folder| folder.delete_shards()),
                None => self.delete(&name),
            };
            let shown = path.display();
            deleted.map_err(|error| io::Error::other(format!("cannot delete {shown}: {error}")))?;
            print_result(format!("deleted {shown}"));
        }
        Ok(())
    }

    /// Marks this folder as an incomplete backup of shards. It must be empty, or be such a backup.
    pub(super) fn begin_shards(&self) -> io::Result<()> {
        let (files, _) = self.list()?;
        if !files.is_empty() && !is_incomplete(&files) {
            return Err(io::Error::other(format!(
                "{} is not empty. No backup was made. Name a new folder",
                self.path.display()
            )));
        }
        self.mark_and_clear()
    }

    /// Marks the backup of shards in this folder as complete.
    pub(super) fn end_shards(&self) -> io::Result<()> {
        match self.delete(INCOMPLETE) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => self.mark(COMPLETE),
            result => result,
        }
    }

    /// Deletes the backup of shards in this folder, and the directory if nothing else is in it.
    pub(super) fn delete_shards(&self) -> io::Result<()> {
        self.mark_and_clear()?;
        self.delete(INCOMPLETE)?;
        let _ = fs::remove_dir(self.path); // it may have other files, or be in a bucket
        Ok(())
    }

    fn mark_and_clear(&self) -> io::Result<()> {
        self.mark(INCOMPLETE)?;
        let mut files = self.list()?.0;
        files.retain(|name| name == COMPLETE || is_shard_file(name.trim_end_matches(PARTIAL)));
        files.sort_by_key(|name| name != COMPLETE);
        files.iter().try_for_each(|name| self.delete(name))
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        match &self.bucket {
            Some(folder) => folder.join(name).upload(&TempFile::new()?, IfExists::Replace),
            None => fs::write(self.path.join(name), ""),
        }
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match &self.bucket {
            Some(folder) => folder.join(name).delete(),
            None => fs::remove_file(self.path.join(name)),
        }
    }

    /// Returns the names of the files and of the backups of shards. An incomplete backup of shards is
    /// named like a partial file.
    fn backups(&self) -> io::Result<Vec<String>> {
        let (mut names, folders) = self.list()?;
        for name in folders.into_iter().filter(|name| time_of(name).is_some()) {
            let (files, _) = Folder::open(&self.path.join(&name))?.list()?;
            let suffix = if is_incomplete(&files) { PARTIAL } else { "" };
            names.extend((!files.is_empty()).then(|| name + suffix));
        }
        Ok(names)
    }

    /// Returns the names of the files, and those of the folders.
    fn list(&self) -> io::Result<(Vec<String>, Vec<String>)> {
        if let Some(folder) = &self.bucket {
            let listing = folder.list()?;
            return Ok((listing.objects.into_keys().collect(), listing.folders));
        }
        let names = fs::read_dir(self.path)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        Ok(names.into_iter().partition(|name| !self.path.join(name).is_dir()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_backup_before_the_limit_is_kept() {
        let partial = |time| name_at(time) + ".part";
        let names = vec![
            name_at(10),
            partial(15),
            name_at(20),
            partial(25),
            name_at(30),
            "backup-1.rdb".into(),
        ];
        assert_eq!(name_at(10), "backup-19700101T000000.010Z.rdb");
        assert!(expired(names.clone(), 5).is_empty() && expired(names.clone(), 19).is_empty());
        assert_eq!(expired(names.clone(), 29), names[..2]);
        assert_eq!(expired(names.clone(), 99), names[..4]);
    }
}
