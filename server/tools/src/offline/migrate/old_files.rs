//! What `steadfast migrate` knows about the files of the versions before 0.2.0.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use steadfast_core::base::format::FORMAT;
use steadfast_core::snapshot::SnapshotDecoder;
use steadfast_core::state::State;
use steadfast_server::os::FileDisk;

use super::MigrateError;
use crate::offline::replay::ReplayError;
use crate::paths::split_bucket_url;

/// How the segments and the snapshots of version 0.1.0 begin. The last byte is the format number.
const SEGMENT_MAGIC: [u8; 8] = *b"SFSEG\0\0\x03";
const SNAPSHOT_MAGIC: [u8; 8] = *b"SFSNAP\0\x05";
/// The size of the checksum that follows the header of a snapshot file.
const CHECKSUM_BYTES: u64 = 4;
const CHUNK_BYTES: usize = 256 << 10;

/// The kind of build that has written the files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Writer {
    Version0_1,
    DevelopmentBuild,
}

fn files_in(dir: &Path) -> Result<Vec<PathBuf>, MigrateError> {
    let list = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = list().map_err(MigrateError::io("list", dir))?;
    paths.sort();
    Ok(paths)
}

/// Returns the first bytes of each segment and snapshot in a directory or an archive.
fn magics_in(dir: &Path) -> Result<Vec<[u8; 8]>, MigrateError> {
    let magics = files_in(dir)?.into_iter().filter_map(|path| {
        let mut magic = [0; 8];
        File::open(path).and_then(|mut file| file.read_exact(&mut magic)).ok().map(|()| magic)
    });
    Ok(magics
        .filter(|it| [SEGMENT_MAGIC, SNAPSHOT_MAGIC].iter().any(|of| it[..7] == of[..7]))
        .collect())
}

/// Tells the writer from the files. An archive in a bucket counts as one of version 0.1.0.
pub(super) fn writer_of(dirs: &[PathBuf]) -> Result<Writer, MigrateError> {
    let mut writer = Writer::Version0_1;
    for dir in dirs.iter().filter(|dir| split_bucket_url(dir).is_none()) {
        let magics = magics_in(dir)?;
        if magics.is_empty() {
            return Err(ReplayError::NoData(dir.clone()).into());
        } else if magics.iter().all(|[.., format]| *format >= FORMAT) {
            return Err(MigrateError::AlreadyCurrent(dir.clone()));
        } else if !magics.iter().any(|magic| [SEGMENT_MAGIC, SNAPSHOT_MAGIC].contains(magic)) {
            writer = Writer::DevelopmentBuild;
        }
    }
    Ok(writer)
}

/// Copies the inputs into `work`, and returns the copies. A bucket stands for itself, because the old
/// program only downloads from it.
///
/// # Errors
/// A node is running on one of the directories, or a file cannot be copied.
pub(super) fn copy_all(dirs: &[PathBuf], work: &Path) -> Result<Vec<PathBuf>, MigrateError> {
    let (mut copies, mut locks) = (Vec::new(), Vec::new());
    for (number, dir) in dirs.iter().enumerate() {
        if split_bucket_url(dir).is_some() {
            copies.push(dir.clone());
            continue;
        }
        // A node that ran between two copies would leave them with logs of different times.
        locks.push(FileDisk::existing(
            dir.to_str().ok_or_else(|| ReplayError::NotUtf8(dir.clone()))?,
        )?);
        let copy = work.join(format!("input-{number}-copy"));
        fs::create_dir(&copy).map_err(MigrateError::io("create", &copy))?;
        for from in files_in(dir)?.into_iter().filter(|path| path.is_file()) {
            let to = copy.join(from.file_name().expect("a listed file has a name"));
            fs::copy(&from, &to).map_err(|source| MigrateError::Copy { from, to, source })?;
        }
        copies.push(copy);
    }
    Ok(copies)
}

/// Opens the snapshot in the output of the old `recover`, or that of each shard with its name.
pub(super) fn open_snapshots(dir: &Path) -> Result<Vec<(Option<PathBuf>, File)>, MigrateError> {
    let open = |dir: &Path| {
        let is_snapshot = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snapshot-"))
        };
        let path = files_in(dir)?.into_iter().find(is_snapshot).ok_or(MigrateError::NoSnapshot)?;
        File::open(&path).map_err(MigrateError::io("read", &path))
    };
    if !dir.is_dir() {
        return Err(MigrateError::NoSnapshot);
    }
    let shards: Vec<_> = files_in(dir)?.into_iter().filter(|path| path.is_dir()).collect();
    if shards.is_empty() {
        return Ok(vec![(None, open(dir)?)]);
    }
    shards.iter().map(|shard| Ok((shard.file_name().map(PathBuf::from), open(shard)?))).collect()
}

/// Converts the state in a snapshot file, and compares it with the digest that the file records.
pub(super) fn read_state(file: File) -> Result<State, MigrateError> {
    let to_error = MigrateError::io("read", "the snapshot of the old program".as_ref());
    let (mut file, mut magic, mut length) =
        (BufReader::with_capacity(CHUNK_BYTES, file), [0; 8], [0; 4]);
    file.read_exact(&mut magic).and_then(|()| file.read_exact(&mut length)).map_err(&to_error)?;
    if magic != SNAPSHOT_MAGIC {
        return Err(MigrateError::NoSnapshot);
    }
    let header_bytes = u64::from(u32::from_le_bytes(length)) + CHECKSUM_BYTES;
    file.seek_relative(header_bytes as i64).map_err(&to_error)?;
    let mut decoder = SnapshotDecoder::for_version_0_1();
    while let chunk @ [_, ..] = file.fill_buf().map_err(&to_error)? {
        let bytes = chunk.len();
        decoder.feed(chunk)?;
        file.consume(bytes);
    }
    Ok(decoder.finish()?)
}
