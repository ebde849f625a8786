//! Whether a Redis has run in the directory since this node did: the old image was started again on its volume, say, and clients wrote
//! there. Then there are two histories, and only a person knows which one counts; the node does not start until it is told.
//!
//! The signs are files of Redis's that are newer than everything that this node has written, and that it does not know. Those that it knows
//! stand in a file, by length and content: a copy of the directory that keeps no times is no reason to stop, nor is a dump.rdb that
//! somebody has put here while the node ran, or had a node write.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use steadfast_core::rdb::crc64;

use super::first_start::{Import, own_files};
use crate::adapters::private_file;
use crate::config::Config;
use crate::logs::date;
use crate::redis_files::{Input, Names, head, written_at};

/// Where the files stand that are known: a line each.
const KNOWN: &str = "redis-files";
/// Bytes that are looked at on either side of a file. Redis writes the time at the beginning, and a checksum at the end.
const SIDE_BYTES: usize = 4096;

/// What Redis has, or had, in a folder.
fn files(folder: &Path, names: &Names) -> Vec<PathBuf> {
    let inner = fs::read_dir(folder.join(&names.folder)).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = inner.map(|entry| entry.path()).collect();
    files.sort();
    files.extend([&names.rdb, &names.aof].map(|name| folder.join(name)));
    files.retain(|path| path.is_file());
    files
}

/// A line that a file has as long as nobody writes to it.
fn line_of(folder: &Path, path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let (mut sum, mut side) = (0, [0; SIDE_BYTES]);
    for at in [0, length.saturating_sub(SIDE_BYTES as u64)] {
        let read = file.read_at(&mut side, at)?;
        sum = crc64(sum, side.get(..read).unwrap_or_default());
    }
    let name = path.strip_prefix(folder).unwrap_or(path);
    Ok(format!("{length} {sum:016x} {}\n", name.display()))
}

fn lines(folder: &Path, files: &[PathBuf]) -> Vec<String> {
    files.iter().map(|path| line_of(folder, path).unwrap_or_default()).collect()
}

/// Writes down that this node knows what Redis has left; durable when this returns.
pub(super) fn remember(folder: &Path, names: &Names) -> io::Result<()> {
    let new = folder.join(format!("{KNOWN}.new"));
    let mut file = private_file().create(true).truncate(true).open(&new)?;
    file.write_all(lines(folder, &files(folder, names)).concat().as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, folder.join(KNOWN))?;
    File::open(folder)?.sync_all()
}

/// Whether a Redis has written this: it says how much memory it took, which this program does not.
fn is_of_redis(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut input = Input::new(file, 0);
    !matches!(input.peek(), Ok(Some(b'R'))) || head(&mut input).contains_key(&b"used-mem"[..])
}

/// Whether Redis's files are to take the place of what this node holds.
///
/// # Errors
/// Nobody has said which of them counts.
pub(super) fn takes_over(config: &Config, names: &Names) -> Result<bool, String> {
    let folder = Path::new(&config.dir);
    let files = files(folder, names);
    let (lines, known) = (lines(folder, &files), fs::read_to_string(folder.join(KNOWN)));
    let known = known.unwrap_or_default();
    if lines.concat() == known {
        return Ok(false);
    }
    let own = own_files(folder).map(|path| written_at(&path)).max().unwrap_or(0);
    let is_unknown = |line: &String| !known.split_inclusive('\n').any(|own| own == line);
    let newer = files
        .iter()
        .zip(&lines)
        .filter(|(path, line)| is_unknown(line) && written_at(path) > own && is_of_redis(path));
    let newest = newer.map(|(path, _)| (written_at(path), path)).max();
    let is_alone = !config.join && config.members.len() < 2; // the others have what is newest
    if let Some((at, path)) = newest.filter(|_| is_alone) {
        let (path, at, own) = (path.display(), date(at), date(own));
        let signs = format!(
            "a Redis has run in {} after it: {path} was written at {at}, and this node wrote last at {own}",
            config.dir
        );
        match config.import_redis {
            Import::Newer => return Ok(true),
            Import::No => tracing::warn!("this node goes on with its own data, though {signs}"),
            Import::Yes | Import::Supported => {
                return Err(format!(
                    "this node does not start, because {signs}. What clients wrote to that Redis is not in this node's data, and what they \
                 wrote to this node is not in Redis's. Nothing was changed. Say once which data are to count: with --import-redis newer \
                 Redis's take the place of this node's, which are deleted; with --import-redis no this node goes on with its own"
                ));
            }
        }
    }
    if let Err(error) = remember(folder, names) {
        tracing::warn!(
            "cannot write {KNOWN} in {}: {error}. The next start tries again",
            config.dir
        );
    }
    Ok(false)
}
