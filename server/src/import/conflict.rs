//! What a node that already has data does about Redis's files in its directory. A `dump.rdb` that it does not know may be a backup that
//! somebody has put back, and a changed append-only file shows that a Redis has run there since. Then there are two histories, and only the
//! operator knows which one counts, so the node does not start until it is told.

use std::fs::File;
use std::path::{Path, PathBuf};

use steadfast_replication::storage::Origin;

use super::FirstStartError;
use super::first_start::{is_one_of_several, own_files};
use crate::config::{Config, Import};
use crate::os::logging::date;
use crate::redis_format::{
    FileStatus, Files, FilesError, KnownFiles, Names, is_from_save, written_at,
};

/// The files that are to replace this node's data, if the operator has asked for that. Otherwise records the present files as known.
///
/// # Errors
/// There is a file that may hold other data, and the operator has not said which data count.
pub(super) fn replacement(
    config: &Config,
    origin: Origin,
    known: &mut KnownFiles,
) -> Result<Option<Files>, FirstStartError> {
    let names = config.file_names();
    let rdb = Some(known.dir().join(&names.rdb)).filter(|path| path.is_file());
    let status = known.rdb_status(&names.rdb);
    let is_unknown = matches!(status, None | Some(FileStatus::Replaced));
    // `tar` reads the file and the list at different times, and saves may come between them.
    let may_be_archived = |path: &PathBuf| {
        origin != Origin::Original && (status.is_some() || File::open(path).is_ok_and(is_from_save))
    };
    let foreign = rdb.as_ref().filter(|path| is_unknown && !may_be_archived(path));
    let conflict =
        foreign.map(|path| foreign_rdb(path)).or_else(|| newer_append_only(config, known));
    if config.import_redis == Import::Newer && !is_one_of_several(config) && conflict.is_some() {
        return Ok(not_imported(&names, known)?);
    }
    match (&conflict, &rdb) {
        (Some(conflict), _) if config.import_redis == Import::No => {
            tracing::warn!(
                "this node goes on with its own data (--import-redis no), although {conflict}"
            );
        }
        (Some(conflict), _) => return Err(refusal(config, conflict)),
        (None, Some(path))
            if is_unknown
                || status == Some(FileStatus::Skipped)
                || config.import_redis == Import::Newer =>
        {
            tracing::warn!("{}", not_loaded(path));
        }
        (None, Some(path)) => tracing::info!("{}", not_loaded(path)),
        (None, None) => {}
    }
    record_skipped(config, known);
    Ok(None)
}

fn foreign_rdb(path: &Path) -> String {
    format!(
        "{} (of {}) is not the last RDB file that this node wrote or imported. It may be a backup that was put there, or a Redis may have \
         run in this directory",
        path.display(),
        date(Files::rdb(path).written_at())
    )
}

/// Describes an unknown append-only file that was written after this node's files, if there is one. Other members have the newest data.
fn newer_append_only(config: &Config, known: &KnownFiles) -> Option<String> {
    let files = known.append_only_files(&config.file_names());
    let unknown =
        files.into_iter().filter(|(_, status)| status.is_none() && !is_one_of_several(config));
    let (at, path) = unknown.map(|(path, _)| (written_at(&path), path)).max()?;
    let own = own_files(known.dir()).map(|path| written_at(&path)).max().unwrap_or(0);
    (at > own).then(|| {
        format!(
            "a Redis has run in this directory: {} was written at {}, and this node wrote last at {}",
            path.display(),
            date(at),
            date(own)
        )
    })
}

fn refusal(config: &Config, conflict: &str) -> FirstStartError {
    let advice = if is_one_of_several(config) {
        "A member of a cluster can't load the file by itself. Move the file out of the directory and start the node. To bring the file's \
         data into the cluster, then run `steadfast restore FILE --empty-first --host NODE`. Or start once with --import-redis no to leave \
         the file where it is"
    } else {
        "Say once which data count: with --import-redis newer the file's data replace this node's, which are deleted; with --import-redis \
         no this node goes on with its own"
    };
    FirstStartError::Conflict { conflict: conflict.to_owned(), advice }
}

fn not_loaded(path: &Path) -> String {
    let path = path.display();
    format!(
        "{path} is not loaded, because this node's data come from its log. To replace them with that file's, run `steadfast restore {path} \
         --empty-first`"
    )
}

/// The files to import: the RDB file or the append-only file, whichever this node has not imported yet, or else the newer one.
pub(super) fn not_imported(names: &Names, known: &KnownFiles) -> Result<Option<Files>, FilesError> {
    let rdb = known.dir().join(&names.rdb);
    let is_imported =
        matches!(known.rdb_status(&names.rdb), Some(FileStatus::Saved | FileStatus::Imported));
    let is_new = |(_, status): &(PathBuf, Option<FileStatus>)| {
        matches!(status, None | Some(FileStatus::Pending))
    };
    match (rdb.is_file() && !is_imported, known.append_only_files(names).iter().any(is_new)) {
        (true, false) => Ok(Some(Files::rdb(&rdb))),
        (false, true) => Files::append_only(known.dir(), names),
        _ => Files::within(known.dir(), names),
    }
}

/// Records that the node goes on without the files that it does not know. If that fails, the next start only asks again.
pub(super) fn record_skipped(config: &Config, known: &mut KnownFiles) {
    let recorded = known.record_present(&config.file_names(), |status| match status {
        Some(FileStatus::Pending) => FileStatus::Imported,
        None | Some(FileStatus::Replaced) => FileStatus::Skipped,
        Some(status) => status,
    });
    if let Err(error) = recorded {
        tracing::warn!(
            "cannot record which RDB files {} holds: {error}. The next start tries again",
            config.dir
        );
    }
}

/// The RDB file that a node without persistence loads, as Redis would. Logs which files it does not read.
pub(super) fn loaded_into_memory(config: &Config, known: &KnownFiles) -> Option<Files> {
    let names = config.file_names();
    let has_log = own_files(known.dir()).next().is_some();
    if has_log {
        tracing::warn!(
            "{} holds the log of a durable node. It is neither read nor changed; a start with --appendonly yes uses it again",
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
    if config.import_redis == Import::No {
        tracing::warn!("{} is not loaded (--import-redis no)", path.display());
        return None;
    }
    if has_log {
        tracing::warn!(
            "{} is loaded, and may be older than the durable node's log. To start empty, use --import-redis no",
            path.display()
        );
    }
    Some(Files::rdb(&path))
}

/// Warns if Redis, whose default `dir` is the working directory, would load an RDB file that this node does not look at.
pub fn warn_of_dump_in_working_directory(config: &Config) {
    let name = config.persistence.rdb_name();
    let default_dir = std::path::absolute(Config::default().dir);
    if default_dir.is_ok_and(|dir| dir == Path::new(&config.dir)) && Path::new(name).is_file() {
        tracing::warn!(
            "./{name} is not loaded, because the data directory is {}. To load it, start with --dir .",
            config.dir
        );
    }
}
