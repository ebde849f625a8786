//! The first start in a directory that a Redis has left: its data come in before anybody is served, and its files stay as they are.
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

use steadfast_replication::ports::{Clock, Disk};
use steadfast_replication::storage::{Origin, origin};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::copier::{Before, Copier};
use super::newer;
use super::shared::Shared;
use super::tool::copy;
use crate::adapters::private_file;
use crate::config::Config;
use crate::connection::serve_client;
use crate::logs::date;
use crate::redis_files::{Files, Names};
use crate::secret::Secret;
use crate::shell::SharedShell;

/// Stands in the data directory while it is being filled.
pub(crate) const UNDER_WAY: &str = "import-under-way";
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
    done: oneshot::Receiver<Result<(), String>>,
}

/// Looks for what a Redis has left, and begins to bring it in. To be called once the directory is held, and before the node writes to it.
///
/// # Errors
/// A sentence: its files are there, and can't be used; or they are gone, and the node holds only a part of what was in them.
pub fn predecessor(config: &Config, disk: &impl Disk) -> Result<Option<Predecessor>, String> {
    let folder = Path::new(&config.dir);
    let is_interrupted = is_interrupted(folder, disk)?;
    let names = names(config);
    let is_own = own_files(folder).next().is_some();
    if !is_interrupted && is_own && !newer::takes_over(config, &names)? {
        return Ok(None);
    }
    let found = match Files::within(folder, &names) {
        Err(_) if config.import_redis == Import::No && !is_interrupted => None,
        found => found?,
    };
    let Some(files) = found.filter(|files| is_wanted(config, files)) else {
        if is_interrupted {
            return Err(format!(
                "this node was stopped while it imported what Redis had left in {}, and holds only a part of it. It does not start without \
                 the rest: start it as it was started then, with Redis's files in their place. For a node without data, empty the directory",
                config.dir
            ));
        }
        return Ok(None);
    };
    contradiction(config, &files)?;
    tracing::warn!(
        "Redis has left {}: importing it before anybody is served. Those files stay as they are; this node does not write to them, nor read \
         them again",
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
    if is_interrupted {
        tracing::warn!("an earlier import was stopped in the middle: it begins again");
    }
    let marked = mark(folder, disk);
    let mark = marked
        .map_err(|error| format!("cannot write to {}: {error}. Nothing was changed", config.dir))?;
    begin(config, files, names, mark).map(Some)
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
fn is_interrupted(folder: &Path, disk: &impl Disk) -> Result<bool, String> {
    let unreadable = |error: io::Error| {
        format!("cannot read {UNDER_WAY} in {}: {error}. Nothing was changed", folder.display())
    };
    let text = match fs::read(folder.join(UNDER_WAY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        text => text.map_err(unreadable)?,
    };
    let mark = Mark::read(&String::from_utf8_lossy(&text));
    let birth = disk.birth(UNDER_WAY).map_err(unreadable)?;
    let origin = origin(disk).map_err(|error| error.to_string())?;
    match meaning(mark, birth, origin, own_files(folder).next().is_some()) {
        Meaning::Interrupted => Ok(true),
        Meaning::Outdated => {
            tracing::warn!(
                "an import of what Redis had left in {} was stopped in the middle, and a backup was unpacked there since: the backup counts, and \
                 nothing is imported",
                folder.display()
            );
            fs::remove_file(folder.join(UNDER_WAY)).map_err(unreadable)?;
            File::open(folder).and_then(|folder| folder.sync_all()).map_err(unreadable)?;
            Ok(false)
        }
        Meaning::Alone => Err(format!(
            "a backup was unpacked into {}, and not to its end: {UNDER_WAY} is of it, the data are not. Nothing was changed. Unpack the \
             backup again, wait until `tar` has ended, and start this node then",
            folder.display()
        )),
    }
}

/// What a node of ours has written here.
pub(super) fn own_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_own = |name: &str| OWN.iter().any(|own| name.starts_with(own));
    files.filter(move |file| is_own(&file.file_name().to_string_lossy())).map(|file| file.path())
}

/// A Redis with `appendonly no` reads no append-only file. Where that one is the newest all the same, somebody has to say which is right.
fn contradiction(config: &Config, files: &Files) -> Result<(), String> {
    let said = config.idle.get("appendonly").map(Secret::reveal);
    if !files.has_commands || said != Some("no") {
        return Ok(());
    }
    let other = files.passed_over.as_ref().map_or_else(
        || "there is no other file of its data".to_owned(),
        |(other, at)| format!("{} is older, of {}", other.display(), date(*at)),
    );
    let place = files.place.display();
    Err(format!(
        "this node does not start, because it can't tell which data count that Redis has left: it is told `appendonly no`, and a Redis with \
         that does not read {place}, which was last written at {}; but {other}. Nothing was changed. If Redis ran with `appendonly yes` \
         lately, start this node so, too. If not, move {place} away",
        date(files.written_at())
    ))
}

/// What Redis's files are called here, if its settings were kept.
fn names(config: &Config) -> Names {
    let named = |name: &str, default: String| {
        config.idle.get(name).map_or(default, |kept| kept.reveal().to_owned())
    };
    let Names { rdb, folder, aof } = Names::default();
    Names {
        rdb: named("dbfilename", rdb),
        folder: named("appenddirname", folder),
        aof: named("appendfilename", aof),
    }
}

fn shown(files: &Files) -> String {
    let paths: Vec<String> = files.paths.iter().map(|path| path.display().to_string()).collect();
    paths.join(", ")
}

/// Whether this node brings in files by itself; says why not.
fn is_wanted(config: &Config, files: &Files) -> bool {
    let is_one_of_several = config.join || config.members.len() > 1;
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

/// What a node does with the files of a Redis at its first start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Import {
    /// It imports them, and does not start if anything would be missing.
    Yes,
    /// It imports them, but for what there is not here.
    Supported,
    /// It imports them, also in the place of its own data, if a Redis has run in its directory after it.
    Newer,
    /// It leaves them alone.
    No,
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

fn begin(config: &Config, files: Files, names: Names, mark: File) -> Result<Predecessor, String> {
    let (stream, own) = duplex(PIPE_BYTES);
    let (tell, done) = oneshot::channel();
    let (folder, import) = (config.dir.clone(), config.import_redis);
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let ended = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
            runtime.block_on(bring_in(own, files, import))?;
            let folder = Path::new(&folder);
            let ended = newer::remember(folder, &names).and_then(|()| unmark(folder, &mark));
            ended.map_err(|error| format!("cannot write to {}: {error}", folder.display()))
        });
        let _ = tell.send(ended); // the node may have been stopped
    };
    let started = std::thread::Builder::new().name("steadfast-import".to_owned()).spawn(work);
    started.map_err(|error| format!("cannot start a thread: {error}. Nothing was changed"))?;
    Ok(Predecessor { stream, done })
}

async fn bring_in(stream: DuplexStream, files: Files, import: Import) -> Result<(), String> {
    let mut copier = Copier::new(stream, files.has_commands);
    copier.shared = Some(Shared::new("")); // a dump.rdb of ours holds all that a node had
    copier.wait_for_service().await?;
    let tell = |text| tracing::info!("import: {text}");
    copier.begin(Before::Emptied).await?;
    let copied = copy(&mut copier, files, tell).await;
    copied.map_err(|why| {
        format!(
            "this node does not start, because what Redis has left in its directory could not be imported: {why}. Redis's files are as they \
             were. Mend what is wrong and start this node again: it begins anew"
        )
    })?;
    let tally = &copier.tally;
    if tally.is_whole() {
        tracing::info!("imported {tally} of the Redis that was here before");
        return Ok(());
    }
    let missing = tally.missing();
    if import == Import::Supported {
        tracing::warn!("imported {tally}, but not this, which there is not here: {missing}");
        return Ok(());
    }
    Err(format!(
        "this node does not start, because something would be missing that Redis has left in its directory, and there is no such thing here: \
         {missing}. Redis's files are as they were, and the old image starts with them. To go on without what is missing, start this one \
         with --import-redis supported"
    ))
}

/// Serves that client, and then everybody else: from this call on, nobody but it.
pub(crate) fn serve_first<C: Clock>(
    shell: SharedShell<C>,
    predecessor: Predecessor,
) -> impl Future<Output = ()> {
    let Predecessor { stream, done } = predecessor;
    let client = shell.borrow_mut().admit_importer();
    async move {
        drop(spawn_local(serve_client(Rc::clone(&shell), stream, client)));
        let gone = || Err("the thread that imports has ended unexpectedly".to_owned());
        let ended = done.await.unwrap_or_else(|_| gone());
        let mut shell = shell.borrow_mut();
        match ended {
            Ok(()) => shell.end_import(),
            Err(_) if shell.closing => {} // it was stopped, and begins again at the next start
            Err(why) => shell.stop(Err(why)),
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
