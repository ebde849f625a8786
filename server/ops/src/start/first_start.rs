//! The initial import. When a node first starts in a directory that contains Redis files, it loads
//! their data before serving any clients. Until then, the files are not modified.
//!
//! A thread reads the files and sends commands to the node over an in-memory pipe, as a client
//! would. Meanwhile, all other clients get LOADING. A marker file is created before the node first
//! writes to the directory, and is removed once all data is on disk. If the marker exists at
//! startup, the import was interrupted, so the node deletes its data and starts over. Partial data
//! is therefore never served.
//!
//! An operator may unpack a backup over an interrupted import, or take a backup during an import.
//! To detect these cases, the marker records its own creation time. If the directory held a
//! restored copy, the marker also records the ID of that copy (`ImportMarker`). Data from a backup
//! is deleted only if the backup contains a marker, which shows that the data is incomplete.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use steadfast_core::state::load::LoadRoom;
use steadfast_replication::ports::Disk;
use steadfast_replication::shell::shell_word;
use steadfast_replication::storage::{Origin, origin};
use steadfast_server::config::{Config, ImportMode};
use steadfast_server::os::logging::format_date;
use steadfast_server::private_files::{private_file, rename_durably};
use steadfast_server::redis_format::{
    FileStatus, KnownFiles, RedisFileNames, RedisFiles, is_node_file,
};
use steadfast_server::replica::rdb_save::RdbDirectory;
use steadfast_server::run::InitialImport;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::oneshot;

use super::conflict;
use super::error::FirstStartError;
use crate::import::ImportError;
use crate::import::copier::{Copier, CopyOptions, ExistingData};
use crate::import::metadata::BackupUsers;
use crate::import::plan::{Everything, PlanDetail};
use crate::import::report::{ImportStats, counted};
use crate::import::source::OpenFiles;
use crate::import::status::TargetStatus;

/// The marker file that exists in the data directory during an import.
pub const MARKER_FILE: &str = "import-under-way";
/// The temporary name of the marker file while it is written.
const MARKER_TEMP_FILE: &str = "import-under-way.part";
/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Capacity of the pipe to the node.
const PIPE_BYTES: usize = 256 << 10;
/// Names or name prefixes of the files that a node creates in its data directory. Some of the files
/// may be missing, because they were lost or are still being unpacked.
const NODE_FILE_PREFIXES: [&str; 5] = ["meta", "origin", "end-of-log", "log-", "snapshot-"];

/// Looks for Redis files in the data directory and starts importing them. Call this after the
/// directory is locked and before the node writes to it.
///
/// # Errors
/// Fails if the Redis files cannot be used, or if an interrupted import cannot be repeated because
/// the files are missing.
pub(super) fn start_initial_import(
    config: &Config,
    disk: &dyn Disk,
    directory: &RdbDirectory,
) -> Result<Option<InitialImport>, FirstStartError> {
    let Some(files) = directory.with_known_files(|known| files_to_import(config, disk, known))?
    else {
        return Ok(None);
    };
    tracing::warn!(
        "importing {} before serving clients. The import keeps the files and is not \
         repeated on later startups",
        format_paths(&files)
    );
    if let Some((other, at)) = &files.ignored {
        tracing::warn!(
            "{} is ignored because it is not newer: it was written at {}, and the imported data at {}",
            other.display(),
            format_date(*at),
            format_date(files.written_at())
        );
    }
    let dir = config.dir.clone();
    let replaces_data = replaces_data(dir.as_ref());
    let marker = create_marker(dir.as_ref(), disk, replaces_data)
        .map_err(|source| FirstStartError::WriteMarker { dir: dir.clone(), source })?;
    let (directory, names) = (directory.clone(), config.file_names());
    let finish = move || {
        let recorded = directory.with_known_files(|known| record_import(known, &names, &marker));
        recorded.map_err(|source| FirstStartError::Finish { dir, source })
    };
    // A node that has served clients may have revoked the passwords in the files.
    spawn_import(config, files, !replaces_data, finish).map(Some)
}

/// Starts loading the RDB file, if there is one, into a node without persistence. Writes no files.
///
/// # Errors
/// Fails if the import thread cannot be started.
pub(super) fn start_in_memory_import(
    config: &Config,
    directory: &RdbDirectory,
) -> Result<Option<InitialImport>, FirstStartError> {
    let Some(files) =
        directory.with_known_files(|known| conflict::rdb_to_load_in_memory(config, known))
    else {
        return Ok(None);
    };
    tracing::warn!(
        "loading {} as Redis does. To start empty, remove the file or use --import-redis no",
        format_paths(&files)
    );
    // The file is loaded at every start, so the users come from the command line.
    spawn_import(config, files, false, || Ok(())).map(Some)
}

/// Returns the files to import during this startup, if any.
fn files_to_import(
    config: &Config,
    disk: &dyn Disk,
    known: &mut KnownFiles,
) -> Result<Option<RedisFiles>, FirstStartError> {
    let (data_dir, names) = (Path::new(&config.dir), config.file_names());
    let is_interrupted = is_interrupted(config, disk, known)?;
    let has_rdb = data_dir.join(&names.rdb).is_file();
    if !is_interrupted
        && (node_files(data_dir).next().is_some() || has_rdb && config.is_cluster_member())
    {
        let (origin, _) = origin(disk)?;
        // A new member has not written any files yet, so its directory cannot have come from a
        // backup.
        let origin = if node_files(data_dir).next().is_some() { origin } else { Origin::Original };
        let Some(files) = conflict::replacement_files(config, disk, origin, known)? else {
            return Ok(None);
        };
        check_append_only_setting(config, &files)?;
        // The import begins by deleting the node's data, so first verify that the files are
        // complete.
        OpenFiles::open(files.clone())
            .and_then(|files| {
                files.plan(
                    Box::new(Everything::default()),
                    PlanDetail::Sizes(&TargetStatus::default()),
                    &|_| (),
                )
            })
            .map_err(|error| ImportError::Verification(error.into()))?;
        return Ok(Some(files));
    }
    let found = if is_interrupted {
        conflict::unimported_files(&names, known)
    } else {
        RedisFiles::find_in(data_dir, &names)
    };
    let found = match found {
        Err(_) if config.import_redis == ImportMode::No && !is_interrupted => None,
        found => found?,
    };
    let Some(files) = found.filter(|files| should_import(config, files)) else {
        if is_interrupted {
            return Err(FirstStartError::CannotResume(config.dir.clone()));
        }
        conflict::record_skipped(config, known);
        return Ok(None);
    };
    check_append_only_setting(config, &files)?;
    if is_interrupted {
        tracing::warn!("an earlier import was interrupted; starting it again");
    }
    Ok(Some(files))
}

/// Records a completed import. If the node crashes in this function, then after a restart it either
/// repeats the import with the same files or recognizes them as already imported.
fn record_import(known: &mut KnownFiles, names: &RedisFileNames, marker: &File) -> io::Result<()> {
    known.record_present(names, |status| match status {
        Some(status @ (FileStatus::Saved | FileStatus::Imported)) => status,
        _ => FileStatus::Pending,
    })?;
    remove_marker(known.dir(), marker)?;
    conflict::guard_directory(names, known);
    known.record_present(names, |status| {
        status.filter(|it| *it == FileStatus::Saved).unwrap_or(FileStatus::Imported)
    })
}

/// The contents of the marker file, stored as two hexadecimal numbers and an optional word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ImportMarker {
    /// The marker file's creation time, according to the file system.
    creation_id: u128,
    /// The id of the restored copy that the directory held when the marker was created
    /// (`storage::origin`), or 0 if the directory was not a copy.
    copy_id: u64,
    replaces_data: bool,
}

impl ImportMarker {
    fn text(self) -> String {
        let word = if self.replaces_data { " replace" } else { "" };
        format!("{:032x} {:016x}{word}\n", self.creation_id, self.copy_id)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let marker = Self {
            creation_id: u128::from_str_radix(words.next()?, 16).ok()?,
            copy_id: u64::from_str_radix(words.next()?, 16).ok()?,
            replaces_data: words.next().is_some(),
        };
        (marker.text() == text).then_some(marker)
    }
}

/// The meaning of a marker file that is found at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MarkerStatus {
    /// The directory holds a partial import.
    Interrupted,
    /// A backup has replaced the partial import.
    Outdated,
    /// The marker comes from a backup whose other files were not unpacked.
    PartialBackup,
}

/// Classifies a marker from its contents, its actual creation time, the origin of the directory,
/// and whether the directory has node files.
fn classify_marker(
    marker: Option<ImportMarker>,
    creation_id: Option<u128>,
    origin: (Origin, u64),
    has_node_files: bool,
) -> MarkerStatus {
    let was_created_here = creation_id
        .is_none_or(|creation_id| marker.is_some_and(|mark| mark.creation_id == creation_id));
    match origin {
        (Origin::Copy, copy_id)
            if was_created_here && marker.is_some_and(|marker| marker.copy_id != copy_id) =>
        {
            MarkerStatus::Outdated
        }
        (Origin::Original, _) if !was_created_here => MarkerStatus::PartialBackup,
        (Origin::Unmarked, _) if !was_created_here && has_node_files => MarkerStatus::PartialBackup,
        _ => MarkerStatus::Interrupted,
    }
}

/// Returns whether the node was stopped during an import into this directory.
fn is_interrupted(
    config: &Config,
    disk: &dyn Disk,
    known: &mut KnownFiles,
) -> Result<bool, FirstStartError> {
    let data_dir = Path::new(&config.dir);
    let unreadable = |source| FirstStartError::ReadMarker { dir: config.dir.clone(), source };
    let text = match fs::read(data_dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        text => text.map_err(unreadable)?,
    };
    let marker = ImportMarker::parse(&String::from_utf8_lossy(&text));
    let creation_id = disk.creation_id(MARKER_FILE).map_err(unreadable)?;
    let origin = origin(disk)?;
    match classify_marker(marker, creation_id, origin, node_files(data_dir).next().is_some()) {
        MarkerStatus::Interrupted => Ok(true),
        MarkerStatus::Outdated => {
            tracing::warn!(
                "an import of the Redis files in {} was interrupted, and a backup has been \
                 unpacked there since. Using the backup and importing nothing",
                data_dir.display()
            );
            conflict::record_skipped(config, known);
            fs::remove_file(data_dir.join(MARKER_FILE)).map_err(unreadable)?;
            File::open(data_dir).and_then(|data_dir| data_dir.sync_all()).map_err(unreadable)?;
            Ok(false)
        }
        MarkerStatus::PartialBackup => Err(FirstStartError::PartialBackup(config.dir.clone())),
    }
}

/// Returns the files that a Steadfast node has written in the directory.
pub(super) fn node_files(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let is_data_file = |name: &str| {
        NODE_FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && is_node_file(name)
    };
    files
        .filter(move |file| is_data_file(&file.file_name().to_string_lossy()))
        .map(|file| file.path())
}

/// Fails if the append-only file is the newest data file but `appendonly` is `no`. Redis would
/// ignore the file with that setting, so the operator must decide which data is current.
fn check_append_only_setting(config: &Config, files: &RedisFiles) -> Result<(), FirstStartError> {
    if !files.has_commands || config.persistence.append_only() {
        return Ok(());
    }
    let other = files.ignored.as_ref().map_or_else(
        || "there is no other data file".to_owned(),
        |(other, at)| format!("{} is older (written at {})", other.display(), format_date(*at)),
    );
    let aof = files.location.display().to_string();
    Err(FirstStartError::AppendOnlyIsOff { aof, written_at: files.written_at(), other })
}

fn format_paths(files: &RedisFiles) -> String {
    let paths: Vec<String> = files.paths.iter().map(|path| path.display().to_string()).collect();
    paths.join(", ")
}

/// Returns whether this node imports the files automatically. If not, logs the reason.
fn should_import(config: &Config, files: &RedisFiles) -> bool {
    let in_cluster = config.is_cluster_member();
    if config.import_redis == ImportMode::No {
        tracing::warn!(
            "found Redis files {}: not imported (--import-redis no)",
            format_paths(files)
        );
    } else if in_cluster {
        tracing::warn!(
            "found Redis files {}: not imported, because this node is a cluster member. Once the \
             cluster is serving, run this on the machine that has the files: steadfast import {} \
             --host NODE",
            format_paths(files),
            shell_word(&config.dir)
        );
    }
    config.import_redis != ImportMode::No && !in_cluster
}

/// Returns whether the node had data of its own before the first attempt of this import.
fn replaces_data(data_dir: &Path) -> bool {
    match fs::read_to_string(data_dir.join(MARKER_FILE)) {
        Ok(text) => ImportMarker::parse(&text).is_some_and(|marker| marker.replaces_data),
        Err(_) => node_files(data_dir).next().is_some(),
    }
}

/// Creates the marker file and syncs it to disk.
fn create_marker(data_dir: &Path, disk: &dyn Disk, replaces_data: bool) -> io::Result<File> {
    let (_, copy_id) = origin(disk).map_err(io::Error::other)?;
    let mut file =
        private_file().create(true).truncate(true).open(data_dir.join(MARKER_TEMP_FILE))?;
    let creation_id = disk.creation_id(MARKER_TEMP_FILE)?.unwrap_or(0);
    file.write_all(ImportMarker { creation_id, copy_id, replaces_data }.text().as_bytes())?;
    file.sync_all()?;
    rename_durably(&data_dir.join(MARKER_TEMP_FILE), &data_dir.join(MARKER_FILE))?;
    Ok(file)
}

/// Removes the marker file, unless it has been replaced by a marker from a backup. Comparing inode
/// numbers is safe, because an inode cannot be reused while its file is open.
fn remove_marker(data_dir: &Path, marker: &File) -> io::Result<()> {
    let path = data_dir.join(MARKER_FILE);
    let current = match fs::metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if current.ino() != marker.metadata()?.ino() {
        return Ok(());
    }
    fs::remove_file(&path)?;
    File::open(data_dir)?.sync_all()
}

fn runtime() -> Result<tokio::runtime::Runtime, ImportError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ImportError::Thread)
}

/// Starts the thread that imports `files`. The thread calls `finish` after a successful import.
fn spawn_import(
    config: &Config,
    files: RedisFiles,
    restores_users: bool,
    finish: impl FnOnce() -> Result<(), FirstStartError> + Send + 'static,
) -> Result<InitialImport, FirstStartError> {
    let (stream, client_stream) = duplex(PIPE_BYTES);
    let (sender, done) = oneshot::channel();
    let import = config.import_redis;
    let work = move || {
        let imported = runtime().map_err(FirstStartError::from).and_then(|runtime| {
            runtime.block_on(run_import(client_stream, files, import, restores_users))
        });
        // the node may have been stopped
        let _ = sender.send(
            imported
                .and_then(|stats| finish().map(|()| (stats.keys, stats.expired_keys)))
                .map_err(Into::into),
        );
    };
    let started = std::thread::Builder::new().name("steadfast-import".to_owned()).spawn(work);
    started.map_err(ImportError::Thread)?;
    Ok(InitialImport { stream, done })
}

async fn run_import(
    stream: DuplexStream,
    files: RedisFiles,
    import: ImportMode,
    restores_users: bool,
) -> Result<ImportStats, FirstStartError> {
    let mut copier = Copier::new(Box::new(stream), None);
    copier.wait_until_serving().await?;
    copy_files(&mut copier, &files, restores_users).await.map_err(FirstStartError::Copy)?;
    let stats = copier.stats;
    if stats.left_out_count() > 0 {
        tracing::warn!(
            "the Redis files hold more data than this node can, so the import evicted {} keys \
             under `maxmemory-policy`, some of which may since have expired or been emptied. The \
             files still have them. The node now holds {} keys",
            stats.left_out_count(),
            stats.keys
        );
        stats.name_keys().for_each(|line| tracing::info!("import: {line}"));
    }
    if stats.ignored_users > 0 {
        let users = counted(stats.ignored_users, "ACL user");
        tracing::warn!("this node keeps its own users, and has ignored {users} in the file");
    }
    if stats.lacks_password {
        tracing::warn!(
            "the node that wrote the file had a password, which the file does not contain. This \
             node has one only if its configuration sets it"
        );
    }
    if !stats.other_settings.is_empty() {
        tracing::warn!(
            "this node keeps its own settings. The file has: {}",
            stats.other_settings.join(", ")
        );
    }
    stats.skipped.iter().for_each(|description| tracing::warn!("the import skipped {description}"));
    if stats.is_complete() {
        tracing::info!("imported {stats} from the Redis files in the data directory");
        return Ok(stats);
    }
    let missing = stats.describe_omitted();
    if import == ImportMode::Supported {
        tracing::warn!("imported {stats}, and omitted unsupported data: {missing}");
        return Ok(stats);
    }
    Err(FirstStartError::Unsupported(missing))
}

async fn copy_files(
    copier: &mut Copier,
    files: &RedisFiles,
    restores_users: bool,
) -> Result<(), ImportError> {
    let files = OpenFiles::open(files.clone())?;
    let plan = files.plan(Box::new(Everything::default()), PlanDetail::Order, &|_| ())?;
    let options = CopyOptions {
        existing: ExistingData::Flush,
        room: LoadRoom::UNLIMITED, // as in Redis, `maxmemory` does not keep a node from starting
        has_commands: files.has_commands(),
        is_only_client: true,
        users: restores_users.then(|| BackupUsers::new("")),
        ..CopyOptions::default()
    };
    copier.begin(options).await?;
    let (total, last_report) = (files.bytes(Some(&plan)).unwrap_or(0), Cell::new(Instant::now()));
    let on_batch = |bytes: u64, stats: &ImportStats| {
        if last_report.get().elapsed() >= PROGRESS_INTERVAL {
            last_report.set(Instant::now());
            tracing::info!("import: {stats} so far, {} % of the input", bytes * 100 / total.max(1));
        }
    };
    copier.copy(files.read(Some(plan))?, &|text| tracing::info!("import: {text}"), &on_batch).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_marker_is_rejected() {
        let marker = ImportMarker { creation_id: 77, copy_id: 5, replaces_data: true };
        let text = marker.text();
        assert_eq!(ImportMarker::parse(&text), Some(marker));
        (0..text.len()).for_each(|end| assert_eq!(ImportMarker::parse(&text[..end]), None));
    }

    /// Restored data is deleted only if the backup was taken during an import. A marker from a
    /// backup never causes pre-existing data to be deleted.
    #[test]
    fn marker_applies_only_to_its_own_directory() {
        use MarkerStatus::{Interrupted, Outdated, PartialBackup};
        let (here, over_copy) = (
            ImportMarker { creation_id: 7, copy_id: 0, replaces_data: false },
            ImportMarker { creation_id: 7, copy_id: 5, replaces_data: false },
        );
        let (new, original, copy) =
            ((Origin::Unmarked, 0), (Origin::Original, 0), (Origin::Copy, 5));
        let other = (Origin::Copy, 6);
        for (marker, creation_id, origin, has_node_files, expected) in [
            // The node was stopped before it wrote anything, before it recorded the directory's
            // origin, or after it recorded the origin.
            (Some(here), Some(7), new, false, Interrupted),
            (Some(here), Some(7), new, true, Interrupted),
            (Some(here), Some(7), original, true, Interrupted),
            // A backup was unpacked afterwards.
            (Some(here), Some(7), copy, true, Outdated),
            // A backup taken during an import, in four states: just unpacked, after the import has
            // restarted, after the directory is marked as an original, and after another backup has
            // overwritten it.
            (Some(here), Some(9), copy, true, Interrupted),
            (Some(over_copy), Some(7), copy, true, Interrupted),
            (Some(over_copy), Some(7), original, true, Interrupted),
            (Some(over_copy), Some(7), other, true, Outdated),
            // A backup taken during an import, before the node had written anything.
            (Some(here), Some(9), new, false, Interrupted),
            // Only the backup's marker file (complete or truncated) was unpacked over unrelated
            // data.
            (Some(here), Some(9), original, true, PartialBackup),
            (Some(here), Some(9), new, true, PartialBackup),
            (None, Some(9), original, true, PartialBackup),
            (None, Some(9), copy, true, Interrupted),
            // The file system does not report creation times.
            (Some(here), None, original, true, Interrupted),
            (Some(here), None, new, false, Interrupted),
        ] {
            let found = classify_marker(marker, creation_id, origin, has_node_files);
            assert_eq!(found, expected, "{marker:?} {creation_id:?} {origin:?} {has_node_files}");
        }
    }
}
