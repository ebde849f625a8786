//! A folder of backups that are named after their times, and the deletion of the old ones. Files
//! with other names are never touched.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use chrono::{DateTime, NaiveDateTime};

use crate::bucket::BucketPath;
use crate::progress::print_result;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ.rdb";

/// A local directory or a folder in a bucket.
pub(super) struct Folder<'a> {
    path: &'a Path,
    bucket: Option<BucketPath>,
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
    names.retain(|name| time_of(name.trim_end_matches(".part")).is_some_and(|it| Some(it) < base));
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

    /// Returns the time of the newest backup that was taken by `now_ms`.
    pub(super) fn newest(&self, now_ms: u64) -> io::Result<Option<u64>> {
        Ok(self.names()?.iter().filter_map(|name| time_of(name)).filter(|it| *it <= now_ms).max())
    }

    /// Deletes the backups that are not needed to go back by `keep` from `now_ms`.
    pub(super) fn trim(&self, now_ms: u64, keep: Duration) -> io::Result<()> {
        for name in expired(self.names()?, now_ms.saturating_sub(keep.as_millis() as u64)) {
            let path = self.path.join(&name);
            let deleted = match &self.bucket {
                Some(folder) => folder.join(&name).delete(),
                None => fs::remove_file(&path),
            };
            let shown = path.display();
            deleted.map_err(|error| io::Error::other(format!("cannot delete {shown}: {error}")))?;
            print_result(format!("deleted {shown}"));
        }
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        match &self.bucket {
            Some(folder) => Ok(folder.list()?.objects.into_keys().collect()),
            None => fs::read_dir(self.path)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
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
