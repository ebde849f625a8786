//! Reads the files that configure this process: config files, the ACL file, secrets and certificates.
//!
//! The paths are recorded, so that the checks of startup can be repeated when a file changes. So are
//! the contents that may not be readable again: those of a pipe, and whatever root has read before the
//! process dropped its rights.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use encoding_rs_io::DecodeReaderBytesBuilder;
use rustix::fs::{Access, access};
use rustix::process::geteuid;

use crate::private_files::parent_of;

/// The files that this process has tried to read, with any contents that it keeps.
type Files = BTreeMap<PathBuf, Option<(FileVersion, Vec<u8>)>>;

fn files() -> MutexGuard<'static, Files> {
    static FILES: Mutex<Files> = Mutex::new(BTreeMap::new());
    FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// File metadata that changes when the file is modified or replaced, or gets other permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    file: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
}

impl FileVersion {
    /// Returns `None` if the file is missing or cannot be reached.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().as_ref().map(Self::new)
    }

    fn new(metadata: &Metadata) -> Self {
        Self {
            file: (metadata.dev(), metadata.ino()),
            bytes: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// Reads text as editors save it: drops a byte-order mark, and converts from UTF-16 if the mark says so.
/// All other bytes pass unchanged, because a password need not be UTF-8.
pub fn decode(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Returns all of [`decode`].
///
/// # Errors
/// `input` fails.
pub fn decode_all(input: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode(input).read_to_end(&mut text).map(|_| text)
}

/// Returns the decoded contents of a file.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (metadata, kept) =
        (fs::metadata(path).ok(), files().entry(path.into()).or_default().clone());
    let (version, is_pipe) =
        (metadata.as_ref().map(FileVersion::new), metadata.is_some_and(|it| !it.is_file()));
    if is_pipe && let Some((_, bytes)) = kept {
        return Ok(bytes);
    }
    match (File::open(path).and_then(decode_all), kept) {
        (Ok(bytes), _) if is_pipe || geteuid().is_root() => {
            files().insert(path.into(), version.map(|version| (version, bytes.clone())));
            Ok(bytes)
        }
        (Err(error), Some((kept_version, bytes)))
            if error.kind() == ErrorKind::PermissionDenied
                && version.is_none_or(|it| it == kept_version) =>
        {
            Ok(bytes)
        }
        (result, _) => result,
    }
}

/// Returns the contents of a file that must be UTF-8.
pub(super) fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?)
        .map_err(|_| io::Error::other("it is not UTF-8. Save it in that encoding"))
}

/// Returns a path for use in a message. Hides a key or a secret that was given in place of its path.
pub fn redact_path(path: &str) -> &str {
    const ENCODED_SECRET_BYTES_MIN: usize = 32;
    let is_encoded = path.len() >= ENCODED_SECRET_BYTES_MIN
        && (!path.starts_with('/')
            || Path::new(path).ancestors().all(|it| it == "/" || !it.exists()))
        && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    let is_contents = is_encoded || ["-----BEGIN", "\n", " >"].iter().any(|it| path.contains(it));
    if is_contents && !Path::new(path).exists() {
        "(hidden, because it looks like the contents of a file and not like its path)"
    } else {
        path
    }
}

/// Adds a directory to [`versions`], because a new file in it may be included.
pub(super) fn watch_directory(path: &Path) {
    files().entry(path.into()).or_default();
}

/// Returns the current versions of all files that this process has tried to read.
pub fn versions() -> Vec<Option<FileVersion>> {
    let paths: Vec<PathBuf> = files().keys().cloned().collect();
    paths.iter().map(|path| FileVersion::of(path)).collect()
}

/// Returns whether a file that this process read as root has changed, and only root can read it.
pub fn needs_root() -> bool {
    kept_paths().iter().any(|path| is_denied(read(path)))
}

/// Returns the files that this process read as root from directories that only root can list, sorted by path.
pub(crate) fn unlisted_files() -> impl Iterator<Item = PathBuf> {
    kept_paths()
        .into_iter()
        .filter(|path| is_denied(access(parent_of(path), Access::READ_OK).map_err(io::Error::from)))
}

/// Returns whether a new process with the rights of this one could read all files again.
pub fn can_be_read_again() -> bool {
    let is_readable = |path: &PathBuf| path.is_file() && access(path, Access::READ_OK).is_ok();
    kept_paths().iter().all(is_readable) && unlisted_files().next().is_none()
}

fn kept_paths() -> Vec<PathBuf> {
    files().iter().filter(|(_, kept)| kept.is_some()).map(|(path, _)| path.clone()).collect()
}

fn is_denied<T>(result: io::Result<T>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}
