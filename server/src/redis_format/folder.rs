//! Which files hold what a Redis had: `dump.rdb`, an append-only file, or a folder of those with its manifest. Where there are both, the
//! newer one is taken. A Redis that runs with `appendonly yes` writes to the append-only file last, or has nothing to write after it has
//! saved a `dump.rdb`, which holds the same then; one that runs without leaves an append-only file behind that gets old.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::input::Input;
use super::rdb::head;
use crate::resp::{Decoded, Decoder, Limits};

/// Bytes of a manifest at the most.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Why the files of Redis cannot be listed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum FilesError {
    #[error("there is no dump.rdb, no appendonlydir and no manifest of one in {}. Nothing was changed", .0.display())]
    NotFound(PathBuf),
    #[error("cannot use the manifest {}: {source}. Nothing was changed", .path.display())]
    Manifest { path: PathBuf, source: ManifestError },
}

/// Why the manifest of an append-only file cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum ManifestError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is too long to be one")]
    TooLong,
    #[error("line {0} is none of a manifest")]
    Syntax(usize),
    #[error("it names {}, which is missing", .0.display())]
    MissingFile(PathBuf),
    #[error("it names no file")]
    Empty,
}

/// What Redis's settings call its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// `dbfilename`.
    pub rdb: String,
    /// `appenddirname`.
    pub folder: String,
    /// `appendfilename`.
    pub aof: String,
}

impl Default for Names {
    fn default() -> Self {
        let (rdb, folder, aof) = ("dump.rdb", "appendonlydir", "appendonly.aof");
        Self { rdb: rdb.to_owned(), folder: folder.to_owned(), aof: aof.to_owned() }
    }
}

/// What is to be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// What a person knows it by: a file, or a folder.
    pub place: PathBuf,
    /// The files, in this order. The last one may end in the middle of a command.
    pub paths: Vec<PathBuf>,
    /// Whether commands may stand in them.
    pub has_commands: bool,
    /// What is there as well, older, and not read; and its time, as `written_at` has it.
    pub passed_over: Option<(PathBuf, u64)>,
}

impl Files {
    /// What a person has named: a file, or a folder in which Redis kept its files.
    ///
    /// # Errors
    /// The directory has no such files, or a manifest cannot be used.
    pub fn named(path: &Path) -> Result<Self, FilesError> {
        let is_named = |end: &str| path.extension().is_some_and(|own| own == end);
        if path.is_dir() {
            return Self::within(path, &Names::default())?
                .ok_or_else(|| FilesError::NotFound(path.into()));
        }
        if is_named("manifest") {
            return manifest(path);
        }
        Ok(if is_named("rdb") { Self::rdb(path) } else { Self::commands(path, vec![path.into()]) })
    }

    /// An RDB file, whatever it is called.
    pub fn rdb(path: &Path) -> Self {
        let (place, paths) = (path.to_owned(), vec![path.to_owned()]);
        Self { place, paths, has_commands: false, passed_over: None }
    }

    fn commands(place: &Path, paths: Vec<PathBuf>) -> Self {
        Self { place: place.to_owned(), paths, has_commands: true, passed_over: None }
    }

    /// Nothing that came later is in the files, in seconds of Unix time. Saving a dump.rdb takes a while: its beginning counts.
    pub(crate) fn written_at(&self) -> u64 {
        let began = || {
            let facts = head(&mut Input::new(File::open(&self.place).ok()?, 0));
            str::from_utf8(facts.get(&b"ctime"[..])?).ok()?.parse().ok()
        };
        let began = if self.has_commands { None } else { began() };
        let ended = || self.paths.iter().map(|path| written_at(path)).max().unwrap_or(0);
        began.unwrap_or_else(ended)
    }

    /// What Redis has left in a folder; none if that is nothing.
    ///
    /// # Errors
    /// A manifest cannot be read, or names files that are missing.
    pub(crate) fn within(folder: &Path, names: &Names) -> Result<Option<Self>, FilesError> {
        let rdb = Some(folder.join(&names.rdb)).filter(|path| path.is_file());
        let (rdb, aof) = (rdb.map(|path| Self::rdb(&path)), Self::append_only(folder, names)?);
        let (Some(rdb), Some(aof)) = (&rdb, &aof) else { return Ok(rdb.or(aof)) };
        let is_rdb_newer = rdb.written_at() > aof.written_at();
        let (newer, older) = if is_rdb_newer { (rdb, aof) } else { (aof, rdb) };
        let passed_over = Some((older.place.clone(), older.written_at()));
        Ok(Some(Self { passed_over, ..newer.clone() }))
    }

    /// The append-only file in a folder, if there is one.
    ///
    /// # Errors
    /// Its manifest cannot be read, or names files that are missing.
    pub(crate) fn append_only(folder: &Path, names: &Names) -> Result<Option<Self>, FilesError> {
        let manifest_name = format!("{}.manifest", names.aof);
        let (inner, alone) = (folder.join(&names.folder), folder.join(&manifest_name));
        let path = inner.join(manifest_name);
        if path.is_file() {
            return Ok(Some(Self { place: inner, ..manifest(&path)? }));
        }
        if alone.is_file() {
            return manifest(&alone).map(Some);
        }
        // Before Redis 7 it was one file.
        let path = Some(folder.join(&names.aof)).filter(|path| path.is_file());
        Ok(path.map(|path| Self::commands(&path, vec![path.clone()])))
    }

    /// Bytes of all files.
    pub(crate) fn bytes(&self) -> u64 {
        let size = |path: &PathBuf| fs::metadata(path).map_or(0, |facts| facts.len());
        self.paths.iter().map(size).sum()
    }
}

/// When a file was last written to, in seconds of Unix time: archives keep no more of it.
pub(crate) fn written_at(path: &Path) -> u64 {
    let time = fs::metadata(path).and_then(|facts| facts.modified()).ok();
    time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_secs())
}

fn manifest(path: &Path) -> Result<Files, FilesError> {
    read_manifest(path).map_err(|source| FilesError::Manifest { path: path.into(), source })
}

/// The files that a manifest names: `file appendonly.aof.1.base.rdb seq 1 type b`, a line each. Those of type `h` are history.
fn read_manifest(path: &Path) -> Result<Files, ManifestError> {
    if fs::metadata(path)?.len() > MANIFEST_BYTES_MAX {
        return Err(ManifestError::TooLong);
    }
    let text = fs::read(path)?;
    let folder = path.parent().unwrap_or_else(|| Path::new("."));
    let (mut base, mut increments) = (None, Vec::new());
    for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let (name, sequence, kind) = manifest_entry(line).ok_or(ManifestError::Syntax(at + 1))?;
        let file = folder.join(&name);
        match kind {
            b'b' => base = Some(file),
            b'i' => increments.push((sequence, file)),
            _ => {}
        }
    }
    increments.sort();
    let paths = base.into_iter().chain(increments.into_iter().map(|(_, file)| file));
    let paths: Vec<PathBuf> = paths.collect();
    if let Some(missing) = paths.iter().find(|path| !path.is_file()) {
        return Err(ManifestError::MissingFile(missing.clone()));
    }
    if paths.is_empty() {
        return Err(ManifestError::Empty);
    }
    Ok(Files::commands(path, paths))
}

/// Name, number and type of a file. A name is only a name: it leads to no other folder.
fn manifest_entry(line: &[u8]) -> Option<(String, u64, u8)> {
    let words = split(line)?;
    let mut found = (None, None, None);
    for pair in words.chunks(2) {
        let [name, value] = pair else { return None };
        match &**name {
            "file" => found.0 = Some(value.clone()).filter(|name| !name.contains('/')),
            "seq" => found.1 = value.parse().ok(),
            "type" => found.2 = value.bytes().next(),
            _ => {}
        }
    }
    Some((found.0?, found.1?, found.2?))
}

/// The words of a line, some of which may stand in quotes.
fn split(line: &[u8]) -> Option<Vec<String>> {
    let limits = Limits { bulk_bytes_max: 64 << 10, request_bytes_max: 64 << 10 };
    let mut decoder = Decoder::new(limits);
    let line = [line, b"\n"].concat();
    let Decoded::Command { .. } = decoder.decode(&line) else { return None };
    let source = decoder.unquoted().unwrap_or(&line);
    let word = |range: &std::ops::Range<usize>| {
        String::from_utf8(source.get(range.clone())?.to_vec()).ok()
    };
    decoder.argv().iter().map(word).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    fn put(path: &Path, text: &[u8], written_at: u64) {
        fs::write(path, text).expect("there is room");
        let time = UNIX_EPOCH + Duration::from_secs(written_at);
        let file = File::options().append(true).open(path).expect("it is there");
        file.set_modified(time).expect("it is ours");
    }

    fn folder(check: impl FnOnce(&Path)) {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("steadfast-files-{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        fs::create_dir_all(folder.join("appendonlydir")).expect("there is room");
        check(&folder);
        fs::remove_dir_all(&folder).expect("it is there");
    }

    /// An append-only file is read in the order of its parts; what is history, or is missing, is not taken for data.
    #[test]
    fn the_manifest_decides() {
        folder(|folder| {
            let inner = folder.join("appendonlydir");
            let within = || Files::within(folder, &Names::default());
            assert!(matches!(within(), Ok(None)));
            for (name, at) in [("base", 1), ("1", 2), ("2", 7), ("old", 9)] {
                put(&inner.join(name), b"", at);
            }
            let manifest = inner.join("appendonly.aof.manifest");
            let text = b"file 2 seq 2 type i\nfile \"base\" seq 3 type b\nfile old seq 1 type h\nfile 1 seq 1 type i\n";
            put(&manifest, text, 9);
            let found = within().expect("it is whole").expect("it is there");
            assert_eq!(found.paths, ["base", "1", "2"].map(|name| inner.join(name)));
            assert_eq!((found.has_commands, found.written_at(), found.place), (true, 7, inner));
            for wrong in ["file gone seq 1 type b\n", "file ../1 seq 1 type b\n", "nonsense\n", ""]
            {
                put(&manifest, wrong.as_bytes(), 9);
                assert!(within().is_err(), "{wrong}");
            }
        });
    }

    /// Of both kinds the newer is read. What was written while a dump.rdb was saved is not in it, so its beginning counts.
    #[test]
    fn the_newer_file_is_read() {
        folder(|folder| {
            let (rdb, aof) = (folder.join("dump.rdb"), folder.join("appendonly.aof"));
            let saved_at_50 = b"REDIS0011\xfa\x05ctime\xc0\x32\xff";
            for (text, ended_at, appended_at, is_rdb) in [
                (&saved_at_50[..], 60, 40, true),
                (saved_at_50, 60, 50, false),
                (saved_at_50, 60, 55, false),
                (b"REDIS0006\xff", 60, 55, true),
                (b"REDIS0006\xff", 60, 60, false),
            ] {
                put(&rdb, text, ended_at);
                put(&aof, b"", appended_at);
                let found = Files::within(folder, &Names::default()).expect("they are whole");
                let found = found.expect("they are there");
                let (read, left) = if is_rdb { (&rdb, &aof) } else { (&aof, &rdb) };
                assert_eq!((&found.place, found.has_commands), (read, !is_rdb), "{appended_at}");
                assert_eq!(found.passed_over.as_ref().map(|(path, _)| path), Some(left));
            }
        });
    }
}
