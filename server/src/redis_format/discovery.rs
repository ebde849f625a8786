//! Finds the files that hold a Redis server's data: `dump.rdb`, a single append-only file, or a
//! directory of append-only files with a manifest.
//!
//! If both kinds exist, the newer one is used. With `appendonly yes`, the append-only file is newer
//! unless nothing has changed since `dump.rdb` was saved, in which case both hold the same data.
//! With `appendonly no`, any append-only file is stale.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::guard::original;
use super::input::InputReader;
use super::rdb::read_aux_fields;
use crate::resp::{Decoded, Decoder, RequestLimits};

/// The maximum size of a manifest.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// An error while locating Redis's files.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum FilesError {
    #[error("found no dump.rdb, appendonlydir or AOF manifest in {}. Nothing was changed", .0.display())]
    NotFound(PathBuf),
    #[error("cannot use the manifest {}: {source}. Nothing was changed", .path.display())]
    Manifest { path: PathBuf, source: ManifestError },
}

/// An error in the manifest of an append-only file.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum ManifestError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is too large to be a manifest")]
    TooLong,
    #[error("line {0} is not a valid manifest entry")]
    Syntax(usize),
    #[error("it lists {}, which is missing", .0.display())]
    MissingFile(PathBuf),
    #[error("it lists no files")]
    Empty,
}

/// The file names from Redis's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisFileNames {
    /// `dbfilename`.
    pub rdb: String,
    /// `appenddirname`.
    pub aof_dir: String,
    /// `appendfilename`.
    pub aof: String,
}

impl RedisFileNames {
    /// Returns the name of the manifest in `appenddirname`.
    pub(super) fn manifest(&self) -> String {
        format!("{}.manifest", self.aof)
    }
}

impl Default for RedisFileNames {
    fn default() -> Self {
        let (rdb, aof_dir, aof) = ("dump.rdb", "appendonlydir", "appendonly.aof");
        Self { rdb: rdb.to_owned(), aof_dir: aof_dir.to_owned(), aof: aof.to_owned() }
    }
}

/// The Redis files to import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisFiles {
    /// The file or directory to name in messages.
    pub location: PathBuf,
    /// The files, in reading order. The last one may end in the middle of a command.
    pub paths: Vec<PathBuf>,
    /// Whether the files may contain commands, as append-only files do.
    pub has_commands: bool,
    /// The path and `written_at` time of the other kind of file, if it exists but was ignored
    /// because it is older.
    pub ignored: Option<(PathBuf, u64)>,
}

impl RedisFiles {
    /// Resolves a path given by the user: either a file, or a Redis data directory.
    ///
    /// # Errors
    /// The directory has no such files, or a manifest cannot be used.
    pub fn from_path(path: &Path) -> Result<Self, FilesError> {
        let has_extension = |end: &str| path.extension().is_some_and(|extension| extension == end);
        if path.is_dir() {
            return Self::find_in(path, &RedisFileNames::default())?
                .ok_or_else(|| FilesError::NotFound(path.into()));
        }
        if has_extension("manifest") {
            return manifest(&original(path));
        }
        Ok(if has_extension("rdb") {
            Self::rdb(path)
        } else {
            Self::commands(path, vec![original(path)])
        })
    }

    /// Treats `path` as an RDB file, regardless of its name.
    pub fn rdb(path: &Path) -> Self {
        let (location, paths) = (path.to_owned(), vec![path.to_owned()]);
        Self { location, paths, has_commands: false, ignored: None }
    }

    fn commands(location: &Path, paths: Vec<PathBuf>) -> Self {
        Self { location: location.to_owned(), paths, has_commands: true, ignored: None }
    }

    /// Returns the point in time that the data reflects, in Unix seconds. For an RDB file, this is
    /// when the save began.
    pub fn written_at(&self) -> u64 {
        let began = || {
            let metadata =
                read_aux_fields(&mut InputReader::new(File::open(&self.location).ok()?, 0));
            str::from_utf8(metadata.get(&b"ctime"[..])?).ok()?.parse().ok()
        };
        let began = if self.has_commands { None } else { began() };
        let ended = || self.paths.iter().map(|path| written_at(path)).max().unwrap_or(0);
        began.unwrap_or_else(ended)
    }

    /// Finds the Redis files in a directory. Returns `None` if there are none.
    ///
    /// # Errors
    /// A manifest cannot be read, or lists files that are missing.
    pub fn find_in(dir: &Path, names: &RedisFileNames) -> Result<Option<Self>, FilesError> {
        let rdb = Some(dir.join(&names.rdb)).filter(|path| path.is_file());
        let (rdb, aof) = (rdb.map(|path| Self::rdb(&path)), Self::append_only(dir, names)?);
        let (Some(rdb), Some(aof)) = (&rdb, &aof) else { return Ok(rdb.or(aof)) };
        let is_rdb_newer = rdb.written_at() > aof.written_at();
        let (newer, older) = if is_rdb_newer { (rdb, aof) } else { (aof, rdb) };
        let ignored = Some((older.location.clone(), older.written_at()));
        Ok(Some(Self { ignored, ..newer.clone() }))
    }

    /// Finds the append-only files in a directory. Returns `None` if there are none.
    ///
    /// # Errors
    /// The manifest cannot be read, or lists files that are missing.
    pub fn append_only(dir: &Path, names: &RedisFileNames) -> Result<Option<Self>, FilesError> {
        let (inner, top_level) = (dir.join(&names.aof_dir), original(&dir.join(names.manifest())));
        let path = original(&inner.join(names.manifest()));
        if path.is_file() {
            return Ok(Some(Self { location: inner, ..manifest(&path)? }));
        }
        if top_level.is_file() {
            return manifest(&top_level).map(Some);
        }
        // Before Redis 7, there was a single append-only file.
        let path = Some(original(&dir.join(&names.aof))).filter(|path| path.is_file());
        Ok(path.map(|path| Self::commands(&path, vec![path.clone()])))
    }
}

/// Returns a file's modification time in Unix seconds. Archives do not preserve a finer resolution.
pub fn written_at(path: &Path) -> u64 {
    let time = fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_secs())
}

fn manifest(path: &Path) -> Result<RedisFiles, FilesError> {
    read_manifest(path).map_err(|source| FilesError::Manifest { path: path.into(), source })
}

/// Reads a manifest, which has one line per file: `file appendonly.aof.1.base.rdb seq 1 type
/// b`. History files (type `h`) are skipped.
fn read_manifest(path: &Path) -> Result<RedisFiles, ManifestError> {
    if fs::metadata(path)?.len() > MANIFEST_BYTES_MAX {
        return Err(ManifestError::TooLong);
    }
    let text = fs::read(path)?;
    let dir = path.parent().unwrap_or_else(|| Path::new("."));
    let (mut base, mut increments) = (None, Vec::new());
    for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let (name, sequence, kind) = manifest_entry(line).ok_or(ManifestError::Syntax(at + 1))?;
        let file = dir.join(&name);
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
    Ok(RedisFiles::commands(path, paths))
}

/// Parses a manifest line into the file's name, sequence number and type. The name must not contain
/// a directory.
fn manifest_entry(line: &[u8]) -> Option<(String, u64, u8)> {
    let fields = split(line)?;
    let mut found = (None, None, None);
    for pair in fields.chunks(2) {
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

/// Splits a line into fields, which may be quoted.
fn split(line: &[u8]) -> Option<Vec<String>> {
    let limits = RequestLimits { bulk_bytes_max: 64 << 10, request_bytes_max: 64 << 10 };
    let mut decoder = Decoder::new(limits);
    let line = [line, b"\n"].concat();
    let Decoded::Command { .. } = decoder.decode(&line) else { return None };
    let source = decoder.unquoted().unwrap_or(&line);
    let field = |range: &std::ops::Range<usize>| {
        String::from_utf8(source.get(range.clone())?.to_vec()).ok()
    };
    decoder.argv().iter().map(field).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    fn write_file(path: &Path, text: &[u8], written_at: u64) {
        fs::write(path, text).expect("the file is written");
        let time = UNIX_EPOCH + Duration::from_secs(written_at);
        let file = File::options().append(true).open(path).expect("the file exists");
        file.set_modified(time).expect("the time is set");
    }

    fn folder(check: impl FnOnce(&Path)) {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("steadfast-files-{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        fs::create_dir_all(folder.join("appendonlydir")).expect("the directory is created");
        check(&folder);
        fs::remove_dir_all(&folder).expect("the directory is removed");
    }

    /// History files are skipped, and a missing file is an error.
    #[test]
    fn manifest_selects_and_orders_files() {
        folder(|dir| {
            let inner = dir.join("appendonlydir");
            let find_in = || RedisFiles::find_in(dir, &RedisFileNames::default());
            assert!(matches!(find_in(), Ok(None)));
            for (name, at) in [("base", 1), ("1", 2), ("2", 7), ("old", 9)] {
                write_file(&inner.join(name), b"", at);
            }
            let manifest = inner.join("appendonly.aof.manifest");
            let text = b"file 2 seq 2 type i\nfile \"base\" seq 3 type b\nfile old seq 1 type h\nfile 1 seq 1 type i\n";
            write_file(&manifest, text, 9);
            let found = find_in().expect("the manifest is valid").expect("the files exist");
            assert_eq!(found.paths, ["base", "1", "2"].map(|name| inner.join(name)));
            assert_eq!((found.has_commands, found.written_at(), found.location), (true, 7, inner));
            for invalid in
                ["file gone seq 1 type b\n", "file ../1 seq 1 type b\n", "nonsense\n", ""]
            {
                write_file(&manifest, invalid.as_bytes(), 9);
                assert!(find_in().is_err(), "{invalid}");
            }
        });
    }

    /// An RDB file lacks the writes made during the save, so the comparison uses the time at which
    /// the save began.
    #[test]
    fn newer_file_is_chosen() {
        folder(|dir| {
            let (rdb, aof) = (dir.join("dump.rdb"), dir.join("appendonly.aof"));
            let saved_at_50 = b"REDIS0011\xfa\x05ctime\xc0\x32\xff";
            for (text, ended_at, appended_at, is_rdb) in [
                (&saved_at_50[..], 60, 40, true),
                (saved_at_50, 60, 50, false),
                (saved_at_50, 60, 55, false),
                (b"REDIS0006\xff", 60, 55, true),
                (b"REDIS0006\xff", 60, 60, false),
            ] {
                write_file(&rdb, text, ended_at);
                write_file(&aof, b"", appended_at);
                let found = RedisFiles::find_in(dir, &RedisFileNames::default())
                    .expect("the files are valid");
                let found = found.expect("the files exist");
                let (read, other) = if is_rdb { (&rdb, &aof) } else { (&aof, &rdb) };
                assert_eq!((&found.location, found.has_commands), (read, !is_rdb), "{appended_at}");
                assert_eq!(found.ignored.as_ref().map(|(path, _)| path), Some(other));
            }
        });
    }
}
