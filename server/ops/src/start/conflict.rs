//! Handles Redis files in the directory of a node that already has data.
//!
//! A foreign `dump.rdb` may be a restored backup. A modified append-only file means that
//! Redis has used the directory since this node last ran. In either case there are two conflicting
//! histories, so the node refuses to start until the operator chooses one. A backup of this cluster
//! may just as well have been stored there, so the node renames it and starts.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use steadfast_replication::ports::Disk;
use steadfast_replication::shell::shell_word;
use steadfast_replication::storage::{HistoryReader, Origin};
use steadfast_server::config::{Config, ImportMode};
use steadfast_server::os::logging::format_date;
use steadfast_server::private_files::{rename_durably, with_suffix};
use steadfast_server::redis_format::{
    FileStatus, FilesError, KnownFiles, RedisFileNames, RedisFiles, cluster_of, is_from_save,
    written_at,
};

use super::error::FirstStartError;
use super::first_start::node_files;
use crate::history::cluster_id;

/// A backup that was found under the name `dbfilename` gets this suffix and a number.
const SET_ASIDE_SUFFIX: &str = ".not-loaded-";

/// If the operator asked to replace this node's data, returns the Redis files to import. Otherwise,
/// records the existing Redis files as known.
///
/// # Errors
/// Fails if a Redis file may hold conflicting data and the operator has not chosen which data to
/// keep.
pub(super) fn replacement_files(
    config: &Config,
    disk: &dyn Disk,
    origin: Origin,
    known: &mut KnownFiles,
) -> Result<Option<RedisFiles>, FirstStartError> {
    let names = config.file_names();
    let rdb = Some(known.dir().join(&names.rdb)).filter(|path| path.is_file());
    let status = known.rdb_status(&names.rdb);
    let is_unknown = matches!(status, None | Some(FileStatus::Replaced));
    // In a copied directory, the RDB file may not match the list of known files. `tar` reads the
    // two at different times, and a save may happen in between.
    let may_be_archived = |path: &PathBuf| {
        origin != Origin::Original && (status.is_some() || File::open(path).is_ok_and(is_from_save))
    };
    let foreign =
        rdb.as_ref().filter(|path| is_unknown && has_content(path) && !may_be_archived(path));
    let append_only = newer_append_only(config, known);
    if let Some(path) =
        foreign.filter(|path| append_only.is_none() && will_set_aside(config, disk, path))
    {
        set_aside(path).map_err(|source| FirstStartError::SetAside {
            path: path.display().to_string(),
            source,
        })?;
        record_skipped(config, known);
        return Ok(None);
    }
    let conflict = foreign.map(|path| describe_foreign_rdb(path)).or(append_only);
    if replaces_data(config) && conflict.is_some() {
        return Ok(unimported_files(&names, known)?);
    }
    match (&conflict, &rdb) {
        (Some(conflict), _) if config.import_redis == ImportMode::No => {
            tracing::warn!("this node keeps its own data (--import-redis no), although {conflict}");
        }
        (Some(conflict), _) => return Err(conflict_error(config, conflict)),
        (None, Some(path))
            if is_unknown
                || status == Some(FileStatus::Skipped)
                || config.import_redis == ImportMode::Newer =>
        {
            tracing::warn!("{}", not_loaded_message(path));
        }
        (None, Some(path)) => tracing::info!("{}", not_loaded_message(path)),
        (None, None) => {}
    }
    record_skipped(config, known);
    Ok(None)
}

/// A shell creates an empty file before the backup that is redirected to it has begun.
fn has_content(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0)
}

fn replaces_data(config: &Config) -> bool {
    config.import_redis == ImportMode::Newer && !config.is_cluster_member()
}

/// Returns whether the unknown file `path` is a backup of this cluster, and the operator has not said
/// what to do with it.
fn will_set_aside(config: &Config, disk: &dyn Disk, path: &Path) -> bool {
    let own = || cluster_id(&HistoryReader::open(disk).ok()??);
    config.import_redis != ImportMode::No
        && !replaces_data(config)
        && File::open(path).ok().and_then(cluster_of).is_some_and(|id| Some(id) == own())
}

fn set_aside(path: &Path) -> io::Result<()> {
    let mut names =
        (1..=u32::MAX).map(|number| with_suffix(path, &format!("{SET_ASIDE_SUFFIX}{number}")));
    rename_durably(path, &names.find(|name| !name.exists()).ok_or(io::ErrorKind::AlreadyExists)?)
}

/// Returns the backups that this or an earlier startup has set aside.
pub(super) fn set_aside_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let set_aside =
        files.filter(|file| file.file_name().to_string_lossy().contains(SET_ASIDE_SUFFIX));
    set_aside.map(|file| file.path()).collect()
}

/// Describes the RDB file of a running node, if it would stop the next startup or replace the data.
pub(super) fn next_conflict(
    config: &Config,
    disk: &dyn Disk,
    known: &KnownFiles,
) -> Option<String> {
    let name = config.persistence.rdb_name();
    let path = known.dir().join(name);
    let is_conflict = has_content(&path)
        && matches!(known.rdb_status(name), None | Some(FileStatus::Replaced))
        && config.import_redis != ImportMode::No
        && !will_set_aside(config, disk, &path);
    let effect = if replaces_data(config) {
        ". With --import-redis newer, it replaces all data"
    } else {
        ""
    };
    is_conflict.then(|| {
        format!("{}{effect}. Move the file out of the directory", describe_foreign_rdb(&path))
    })
}

fn describe_foreign_rdb(path: &Path) -> String {
    format!(
        "{} (written at {}) is not the last RDB file that this node wrote or imported. It may be \
         a restored backup, or Redis may have run in this directory",
        path.display(),
        format_date(RedisFiles::rdb(path).written_at())
    )
}

/// Describes an unknown append-only file that is newer than this node's files, if there is one. A
/// cluster member skips this check, because the other members have the latest data.
fn newer_append_only(config: &Config, known: &KnownFiles) -> Option<String> {
    let files = known.append_only_files(&config.file_names());
    let unknown =
        files.into_iter().filter(|(_, status)| status.is_none() && !config.is_cluster_member());
    let (at, path) = unknown.map(|(path, _)| (written_at(&path), path)).max()?;
    let node_written_at = node_files(known.dir()).map(|path| written_at(&path)).max().unwrap_or(0);
    (at > node_written_at).then(|| {
        format!(
            "Redis has run in this directory: {} was written at {}, and this node last wrote at {}",
            path.display(),
            format_date(at),
            format_date(node_written_at)
        )
    })
}

fn conflict_error(config: &Config, conflict: &str) -> FirstStartError {
    let advice = if config.is_cluster_member() {
        "A cluster member cannot load the file by itself. Move the file out of the directory and \
         start the node. Afterwards, to load the file's data into the cluster, run `steadfast \
         restore FILE --empty-first --host NODE`. Alternatively, start once with --import-redis \
         no to ignore the file"
    } else {
        "Choose which data to keep: start once with --import-redis newer to delete this node's \
         data and load the file, or with --import-redis no to keep this node's data"
    };
    FirstStartError::Conflict { conflict: conflict.to_owned(), advice }
}

fn not_loaded_message(path: &Path) -> String {
    let (path, word) = (path.display(), shell_word(path));
    format!(
        "{path} is not loaded, because this node loads its data from its log. To replace the data \
         with that file, run `steadfast restore {word} --empty-first`"
    )
}

/// Returns the RDB file or the append-only files, whichever this node has not imported yet. If both
/// or neither have been imported, returns the newer of the two.
pub(super) fn unimported_files(
    names: &RedisFileNames,
    known: &KnownFiles,
) -> Result<Option<RedisFiles>, FilesError> {
    let rdb = known.dir().join(&names.rdb);
    let is_imported =
        matches!(known.rdb_status(&names.rdb), Some(FileStatus::Saved | FileStatus::Imported));
    let is_new = |(_, status): &(PathBuf, Option<FileStatus>)| {
        matches!(status, None | Some(FileStatus::Pending))
    };
    match (has_content(&rdb) && !is_imported, known.append_only_files(names).iter().any(is_new)) {
        (true, false) => Ok(Some(RedisFiles::rdb(&rdb))),
        (false, true) => RedisFiles::append_only(known.dir(), names),
        _ => RedisFiles::find_in(known.dir(), names),
    }
}

/// Records all unknown Redis files as skipped. A failure is harmless, because the check is repeated
/// at the next startup.
pub(super) fn record_skipped(config: &Config, known: &mut KnownFiles) {
    let recorded = known.record_present(&config.file_names(), |status| match status {
        Some(FileStatus::Pending) => FileStatus::Imported,
        None | Some(FileStatus::Replaced) => FileStatus::Skipped,
        Some(status) => status,
    });
    if let Err(error) = recorded {
        tracing::warn!(
            "failed to record the RDB files in {}: {error}. This is retried at the next start",
            config.dir
        );
    }
}

/// Makes Redis refuse to start in the directory, where it would not find this node's writes. The
/// node does not depend on that, so a failure is only logged.
pub(super) fn guard_directory(names: &RedisFileNames, known: &KnownFiles) {
    let dir = known.dir().display();
    match known.write_guards(names) {
        Ok(false) => {}
        Ok(true) => tracing::info!(
            "Redis now refuses to start in {dir}, because it would serve outdated data. To go back \
             to Redis, see docs/migrating-from-redis.md"
        ),
        Err(error) => tracing::warn!(
            "cannot write to {dir}/{}: {error}. If Redis is started in {dir}, it serves outdated \
             data. To go back to Redis, see docs/migrating-from-redis.md",
            names.aof_dir
        ),
    }
}

/// Guards the directory if it has files that Redis could load. Any other directory is guarded when
/// the node stops.
pub(super) fn guard_redis_files(names: &RedisFileNames, known: &KnownFiles) {
    if known.dir().join(&names.rdb).is_file() || !known.append_only_files(names).is_empty() {
        guard_directory(names, known);
    }
}

/// Returns the RDB file that a node without persistence loads, as Redis would. Logs the files that
/// are ignored.
pub(super) fn rdb_to_load_in_memory(config: &Config, known: &KnownFiles) -> Option<RedisFiles> {
    let names = config.file_names();
    let has_log = node_files(known.dir()).next().is_some();
    if has_log {
        tracing::warn!(
            "{} holds the log of a durable node. It is neither read nor changed; restart with \
             --appendonly yes to use it again",
            config.dir
        );
    }
    if let Some((path, _)) = known.append_only_files(&names).first() {
        tracing::warn!(
            "{} is neither read nor changed, because of --appendonly no",
            path.display()
        );
    }
    let path = Some(known.dir().join(&names.rdb)).filter(|path| path.is_file())?;
    if config.import_redis == ImportMode::No {
        tracing::warn!("{} is not loaded (--import-redis no)", path.display());
        return None;
    }
    if has_log {
        tracing::warn!(
            "{} is loaded, and may be older than the durable node's log. To start empty, use --import-redis no",
            path.display()
        );
    }
    Some(RedisFiles::rdb(&path))
}

/// Warns if the working directory contains an RDB file that this node ignores. Redis would load the
/// file, because its `dir` defaults to the working directory.
pub(super) fn warn_about_dump_in_working_directory(config: &Config) {
    let name = config.persistence.rdb_name();
    let default_dir = std::path::absolute(Config::default().dir);
    if default_dir.is_ok_and(|dir| dir == Path::new(&config.dir)) && Path::new(name).is_file() {
        tracing::warn!(
            "./{name} is not loaded, because the data directory is {}. To load it, start with --dir .",
            config.dir
        );
    }
}
