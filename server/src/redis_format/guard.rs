//! Keeps Redis from starting with outdated data in the directory of a node.
//!
//! Redis 7 and Valkey read the manifest of the append-only file at every start, even with
//! `appendonly no`. If a line is invalid, they print it and exit. The node therefore replaces the
//! manifest with a *guard file*, whose only line says what to do. It does the same with the single
//! append-only file of an older Redis. The original is kept under another name.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::private_files::{
    DIRECTORY_MODE, create_private_file, preserve_file, rename_durably, with_suffix,
};

/// The suffix of the name under which a node keeps a Redis file that it has replaced.
pub(crate) const REPLACED_SUFFIX: &str = ".replaced";
const TEMPORARY_SUFFIX: &str = ".part";
/// The text by which every release recognizes a guard file.
const PREFIX: &str = "Steadfast has the current data of this directory.";
const ADVICE: &str = "Redis would serve outdated data or none. Start Steadfast again, or run \
     `steadfast export` as described in docs/migrating-from-redis.md.";

fn is_guard(path: &Path) -> bool {
    let mut start = [0; PREFIX.len()];
    // Reading from a pipe would consume its data.
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == PREFIX.as_bytes()
}

/// Returns the current location of the file that Redis wrote as `path`. The file may not exist.
pub(super) fn original(path: &Path) -> PathBuf {
    if is_guard(path) { with_suffix(path, REPLACED_SUFFIX) } else { path.to_owned() }
}

/// Returns whether [`write`] has given a file this name.
pub(super) fn is_own_name(name: &str) -> bool {
    name.ends_with(REPLACED_SUFFIX) || name.ends_with(TEMPORARY_SUFFIX)
}

/// Atomically puts a guard file at `path`, and creates its directory if necessary. Returns false if
/// the guard file was already there.
pub(super) fn write(path: &Path) -> io::Result<bool> {
    if is_guard(path) {
        return Ok(false);
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) {
        DirBuilder::new().mode(DIRECTORY_MODE).create(parent)?;
    }
    let temporary = with_suffix(path, TEMPORARY_SUFFIX);
    let mut file = create_private_file(&temporary)?;
    file.write_all(format!("{PREFIX} {ADVICE}\n").as_bytes())?;
    file.sync_all()?;
    if fs::exists(path)? {
        preserve_file(path, REPLACED_SUFFIX)?;
    }
    rename_durably(&temporary, path)?;
    Ok(true)
}
