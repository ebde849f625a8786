//! The first start in a directory that a Redis has left: its data come in before anybody is served. The import changes none of its files.
//!
//! A thread reads them and speaks to the node as a client does, over a pipe instead of a network; all others are told LOADING meanwhile.
//! A file stands in the directory from before the node writes anything there until all is on the disk. A node that finds it at its start
//! was stopped in the middle: it deletes what it has, and begins again. So half of the data are never served.
//!
//! People unpack backups over such a directory, and take some while it is filled. So the file says when it was made and over which copy, if
//! over one (`Mark`): what a backup has brought is deleted only if the backup itself says that it is a part.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use steadfast_replication::ports::Disk;
use steadfast_replication::storage::{Origin, origin};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::copier::{Before, Copier};
use super::metadata::Shared;
use super::report::Tally;
use super::{FirstStartError, ImportError, conflict, copy, read_through};
use crate::config::{Config, Import};
use crate::event_loop::SharedEventLoop;
use crate::event_loop::connection::serve_client;
use crate::os::logging::date;
use crate::private_files::private_file;
use crate::redis_format::{FileStatus, Files, KnownFiles, Names, is_reserved_name};
use crate::replica::rdb_save::RdbDirectory;

/// Stands in the data directory while it is being filled.
pub const UNDER_WAY: &str = "import-under-way";
/// The same before it has its name.
const PART: &str = "import-under-way.part";
/// Bytes on their way to the node.
const PIPE_BYTES: usize = 256 << 10;
/// What a directory of ours has from its first start on, or the beginnings of those names. Not each of them may be there: one may have been
/// lost, or is being unpacked.
const OWN: [&str; 5] = ["meta", "origin", "end-of-log", "log-", "snapshot-"];

/// A client that is served before all others, and alone.
pub struct Predecessor {
    stream: DuplexStream,
    /// Resolves once everything has come, or with what went wrong.
    done: oneshot::Receiver<Result<Tally, FirstStartError>>,
}

/// Looks for what a Redis has left, and begins to bring it in. To be called once the directory is held, and before the node writes to it.
///
/// # Errors
/// The files of Redis cannot be used, or they are gone and the node holds only a part of their data.
pub fn predecessor(
    config: &Config,
    disk: &impl Disk,
    directory: &RdbDirectory,
) -> Result<Option<Predecessor>, FirstStartError> {
    let Some(files) = directory.with_known_files(|known| files_to_import(config, disk, known))?
    else {
        return Ok(None);
    };
    tracing::warn!(
        "importing {} before anybody is served. The import changes no file, and a later start does not repeat it",
        shown(&files)
    );
    if let Some((other, at)) = &files.passed_over {
        tracing::warn!(
            "{} is there as well and not read, for it is older: of {}. What is read was written until {}",
            other.display(),
            date(*at),
            date(files.written_at())
        );
    }
    let dir = config.dir.clone();
    let mark = mark(dir.as_ref(), disk)
        .map_err(|source| FirstStartError::WriteMarker { dir: dir.clone(), source })?;
    let (directory, names) = (directory.clone(), config.file_names());
    let finish = move || {
        let recorded = directory.with_known_files(|known| record_import(known, &names, &mark));
        recorded.map_err(|source| FirstStartError::Finish { dir, source })
    };
    begin(config, files, finish).map(Some)
}

/// Begins to load the RDB file, if there is one, into a node without persistence. Writes nothing.
///
/// # Errors
/// A thread can't be started.
pub fn predecessor_in_memory(
    config: &Config,
    directory: &RdbDirectory,
) -> Result<Option<Predecessor>, FirstStartError> {
    let Some(files) =
        directory.with_known_files(|known| conflict::loaded_into_memory(config, known))
    else {
        return Ok(None);
    };
    tracing::warn!(
        "loading {} as Redis does. To start empty, remove the file or use --import-redis no",
        shown(&files)
    );
    begin(config, files, || Ok(())).map(Some)
}

/// The files that this start imports, if any.
fn files_to_import(
    config: &Config,
    disk: &impl Disk,
    known: &mut KnownFiles,
) -> Result<Option<Files>, FirstStartError> {
    let (folder, names) = (Path::new(&config.dir), config.file_names());
    let is_interrupted = is_interrupted(config, disk, known)?;
    let has_rdb = folder.join(&names.rdb).is_file();
    if !is_interrupted
        && (own_files(folder).next().is_some() || has_rdb && is_one_of_several(config))
    {
        let (origin, _) = origin(disk)?;
        // A new member has no files of its own that could have been archived.
        let origin = if own_files(folder).next().is_some() { origin } else { Origin::Original };
        let Some(files) = conflict::replacement(config, origin, known)? else { return Ok(None) };
        contradiction(config, &files)?;
        // The node's data are deleted first, so the files must be known to be complete.
        runtime()?.block_on(read_through(&files))?;
        return Ok(Some(files));
    }
    let found = if is_interrupted {
        conflict::not_imported(&names, known)
    } else {
        Files::within(folder, &names)
    };
    let found = match found {
        Err(_) if config.import_redis == Import::No && !is_interrupted => None,
        found => found?,
    };
    let Some(files) = found.filter(|files| is_wanted(config, files)) else {
        if is_interrupted {
            return Err(FirstStartError::CannotResume(config.dir.clone()));
        }
        conflict::record_skipped(config, known);
        return Ok(None);
    };
    contradiction(config, &files)?;
    if is_interrupted {
        tracing::warn!("an earlier import was stopped in the middle: it begins again");
    }
    Ok(Some(files))
}

/// Ends a complete import. A start after a crash in here either repeats the import with the same files, or knows them.
fn record_import(known: &mut KnownFiles, names: &Names, mark: &File) -> io::Result<()> {
    known.record_present(names, |status| match status {
        Some(status @ (FileStatus::Saved | FileStatus::Imported)) => status,
        _ => FileStatus::Pending,
    })?;
    unmark(known.dir(), mark)?;
    known.record_present(names, |status| {
        status.filter(|it| *it == FileStatus::Saved).unwrap_or(FileStatus::Imported)
    })
}

/// What the file says that stands in the directory meanwhile, as two numbers in hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mark {
    /// When the file was made, as its file system says.
    birth: u128,
    /// Which copy the directory was then (`storage::origin`); 0 if none.
    copy: u64,
}

impl Mark {
    fn text(self) -> String {
        format!("{:032x} {:016x}\n", self.birth, self.copy)
    }

    fn read(text: &str) -> Option<Self> {
        let (birth, copy) = text.trim_end().split_once(' ')?;
        let birth = u128::from_str_radix(birth, 16).ok()?;
        let mark = Self { birth, copy: u64::from_str_radix(copy, 16).ok()? };
        (mark.text() == text).then_some(mark)
    }
}

/// What a mark stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Meaning {
    /// The directory holds a part of what is to be imported.
    Interrupted,
    /// A backup has taken the place of that part.
    Outdated,
    /// It is of a backup of which the rest has not come.
    Alone,
}

/// What it says, when it was made, and in what it stands: a directory, whether or not a node of ours was there.
fn meaning(
    mark: Option<Mark>,
    birth: Option<u128>,
    origin: (Origin, u64),
    is_own: bool,
) -> Meaning {
    let is_made_here = birth.is_none_or(|birth| mark.is_some_and(|mark| mark.birth == birth));
    match origin {
        (Origin::Copy, which) if is_made_here && mark.is_some_and(|mark| mark.copy != which) => {
            Meaning::Outdated
        }
        (Origin::Original, _) if !is_made_here => Meaning::Alone,
        (Origin::Unmarked, _) if !is_made_here && is_own => Meaning::Alone,
        _ => Meaning::Interrupted,
    }
}

/// Whether this directory was being filled when its node ended.
fn is_interrupted(
    config: &Config,
    disk: &impl Disk,
    known: &mut KnownFiles,
) -> Result<bool, FirstStartError> {
    let folder = Path::new(&config.dir);
    let unreadable = |source| FirstStartError::ReadMarker { dir: config.dir.clone(), source };
    let text = match fs::read(folder.join(UNDER_WAY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        text => text.map_err(unreadable)?,
    };
    let mark = Mark::read(&String::from_utf8_lossy(&text));
    let birth = disk.birth(UNDER_WAY).map_err(unreadable)?;
    let origin = origin(disk)?;
    match meaning(mark, birth, origin, own_files(folder).next().is_some()) {
        Meaning::Interrupted => Ok(true),
        Meaning::Outdated => {
            tracing::warn!(
                "an import of what Redis had left in {} was stopped in the middle, and a backup was unpacked there since: the backup counts, and \
                 nothing is imported",
                folder.display()
            );
            conflict::record_skipped(config, known);
            fs::remove_file(folder.join(UNDER_WAY)).map_err(unreadable)?;
            File::open(folder).and_then(|folder| folder.sync_all()).map_err(unreadable)?;
            Ok(false)
        }
        Meaning::Alone => Err(FirstStartError::PartialBackup(config.dir.clone())),
    }
}

/// What a node of ours has written here.
pub(super) fn own_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_own = |name: &str| OWN.iter().any(|own| name.starts_with(own)) && is_reserved_name(name);
    files.filter(move |file| is_own(&file.file_name().to_string_lossy())).map(|file| file.path())
}

/// A Redis with `appendonly no` reads no append-only file. Where that one is the newest all the same, somebody has to say which is right.
fn contradiction(config: &Config, files: &Files) -> Result<(), FirstStartError> {
    if !files.has_commands || config.persistence.append_only() {
        return Ok(());
    }
    let other = files.passed_over.as_ref().map_or_else(
        || "there is no other file of its data".to_owned(),
        |(other, at)| format!("{} is older, of {}", other.display(), date(*at)),
    );
    let aof = files.place.display().to_string();
    Err(FirstStartError::AppendOnlyIsOff { aof, written_at: files.written_at(), other })
}

fn shown(files: &Files) -> String {
    let paths: Vec<String> = files.paths.iter().map(|path| path.display().to_string()).collect();
    paths.join(", ")
}

/// Whether this node is, or is to become, one of several members.
pub(super) fn is_one_of_several(config: &Config) -> bool {
    config.join || config.members.len() > 1
}

/// Whether this node brings in files by itself; says why not.
fn is_wanted(config: &Config, files: &Files) -> bool {
    let is_one_of_several = is_one_of_several(config);
    if config.import_redis == Import::No {
        tracing::warn!("Redis has left {}: not imported (--import-redis no)", shown(files));
    } else if is_one_of_several {
        tracing::warn!(
            "Redis has left {}: not imported, for this is one node of several. Once they serve, bring it in from where these files are: \
             steadfast import {} --host NODE",
            shown(files),
            config.dir
        );
    }
    config.import_redis != Import::No && !is_one_of_several
}

/// The mark is durable when this returns.
fn mark(folder: &Path, disk: &impl Disk) -> io::Result<File> {
    let (_, copy) = origin(disk).map_err(io::Error::other)?;
    let mut file = private_file().create(true).truncate(true).open(folder.join(PART))?;
    let birth = disk.birth(PART)?.unwrap_or(0);
    file.write_all(Mark { birth, copy }.text().as_bytes())?;
    file.sync_all()?;
    fs::rename(folder.join(PART), folder.join(UNDER_WAY))?;
    File::open(folder)?.sync_all()?;
    Ok(file)
}

/// Removes it, unless a backup has brought another that tells of itself. While the file is open no other has its number.
fn unmark(folder: &Path, mark: &File) -> io::Result<()> {
    let path = folder.join(UNDER_WAY);
    let there = match fs::metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        there => there?,
    };
    if there.ino() != mark.metadata()?.ino() {
        return Ok(());
    }
    fs::remove_file(&path)?;
    File::open(folder)?.sync_all()
}

fn runtime() -> Result<tokio::runtime::Runtime, ImportError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ImportError::Thread)
}

/// Starts the thread that imports `files`, and calls `finish` there when all has been imported.
fn begin(
    config: &Config,
    files: Files,
    finish: impl FnOnce() -> Result<(), FirstStartError> + Send + 'static,
) -> Result<Predecessor, FirstStartError> {
    let (stream, own) = duplex(PIPE_BYTES);
    let (tell, done) = oneshot::channel();
    // A node without persistence loads the file at every start, and its users and settings are those of its command line.
    let (import, takes_shared) = (config.import_redis, !config.persistence.is_off());
    let work = move || {
        let imported = runtime()
            .map_err(FirstStartError::from)
            .and_then(|runtime| runtime.block_on(bring_in(own, files, import, takes_shared)));
        let _ = tell.send(imported.and_then(|tally| finish().map(|()| tally))); // the node may have been stopped
    };
    let started = std::thread::Builder::new().name("steadfast-import".to_owned()).spawn(work);
    started.map_err(ImportError::Thread)?;
    Ok(Predecessor { stream, done })
}

async fn bring_in(
    stream: DuplexStream,
    files: Files,
    import: Import,
    takes_shared: bool,
) -> Result<Tally, FirstStartError> {
    let mut copier = Copier::new(stream, files.has_commands);
    copier.shared = takes_shared.then(|| Shared::new("")); // a backup of ours holds all that a node had
    copier.wait_for_service().await?;
    let tell = |text| tracing::info!("import: {text}");
    copier.begin(Before::Emptied).await?;
    let copied = copy(&mut copier, files, tell).await;
    copied.map_err(FirstStartError::Copy)?;
    let tally = copier.tally;
    tally.skipped.iter().for_each(|what| tracing::warn!("the import has skipped {what}"));
    if tally.is_whole() {
        tracing::info!("imported {tally} from the Redis files in the data directory");
        return Ok(tally);
    }
    let missing = tally.missing();
    if import == Import::Supported {
        tracing::warn!("imported {tally}, but not this, which there is not here: {missing}");
        return Ok(tally);
    }
    Err(FirstStartError::Unsupported(missing))
}

/// Serves that client, and then everybody else: from this call on, nobody but it.
pub(crate) fn serve_first(
    event_loop: SharedEventLoop,
    predecessor: Predecessor,
) -> impl Future<Output = ()> {
    let Predecessor { stream, done } = predecessor;
    let client = event_loop.borrow_mut().begin_import();
    async move {
        drop(spawn_local(serve_client(Rc::clone(&event_loop), stream, client)));
        let ended = done.await.unwrap_or(Err(FirstStartError::ThreadEnded));
        let mut event_loop = event_loop.borrow_mut();
        match ended {
            Ok(Tally { keys, expired_keys, .. }) => {
                event_loop.end_import(keys - expired_keys, expired_keys);
            }
            Err(why) => event_loop.fail_import(why.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mark is read as it was written, and no part of it is.
    #[test]
    fn a_mark_is_read_whole() {
        let mark = Mark { birth: 77, copy: 5 };
        let text = mark.text();
        assert_eq!(Mark::read(&text), Some(mark));
        (0..text.len()).for_each(|end| assert_eq!(Mark::read(&text[..end]), None));
    }

    /// What a backup has brought is deleted only where the backup was taken while a directory was filled; what was here before it, never
    /// because of a backup's mark.
    #[test]
    fn a_mark_tells_of_one_directory() {
        use Meaning::{Alone, Interrupted, Outdated};
        let (here, over_copy) = (Mark { birth: 7, copy: 0 }, Mark { birth: 7, copy: 5 });
        let (new, own, copy) = ((Origin::Unmarked, 0), (Origin::Original, 0), (Origin::Copy, 5));
        let other = (Origin::Copy, 6);
        for (mark, birth, origin, is_own, expected) in [
            // Its node was stopped before it wrote anything, before it had marked the directory, and later.
            (Some(here), Some(7), new, false, Interrupted),
            (Some(here), Some(7), new, true, Interrupted),
            (Some(here), Some(7), own, true, Interrupted),
            // A backup was unpacked since.
            (Some(here), Some(7), copy, true, Outdated),
            // A backup of a directory that was being filled: as it came, begun anew, marked as an original, and with another one over it.
            (Some(here), Some(9), copy, true, Interrupted),
            (Some(over_copy), Some(7), copy, true, Interrupted),
            (Some(over_copy), Some(7), own, true, Interrupted),
            (Some(over_copy), Some(7), other, true, Outdated),
            // The same of a node that had written nothing yet.
            (Some(here), Some(9), new, false, Interrupted),
            // Of such a backup only the mark has come, whole or not, to data that have nothing to do with it.
            (Some(here), Some(9), own, true, Alone),
            (Some(here), Some(9), new, true, Alone),
            (None, Some(9), own, true, Alone),
            (None, Some(9), copy, true, Interrupted),
            // The system does not tell.
            (Some(here), None, own, true, Interrupted),
            (Some(here), None, new, false, Interrupted),
        ] {
            let found = meaning(mark, birth, origin, is_own);
            assert_eq!(found, expected, "{mark:?} {birth:?} {origin:?} {is_own}");
        }
    }
}
