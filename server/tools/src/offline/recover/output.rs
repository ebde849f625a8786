//! The output directory of `steadfast recover` and `migrate`. It is written in place instead of being
//! renamed into place, because it is often a mounted volume.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use steadfast_core::machine::StateMachine;
use steadfast_replication::storage::{LogConfig, create};
use steadfast_server::os::{FileDisk, temporary_dir_on_disk};

use super::RecoverError;
use crate::offline::replay::ReplayError;
use crate::progress::{Progress, Unit};
use crate::signals::StopSignals;

const CHUNK_BYTES: usize = 256 << 10;
/// File names that are ignored when checking that the directory is empty. A fresh volume or an
/// unused data directory may contain them.
const IGNORED: [&str; 2] = ["lost+found", "lock"];

/// Returns a writable directory on a disk, other than the input directories.
pub(crate) fn temporary_dir(output: &Path) -> PathBuf {
    let existing = output.ancestors().find(|dir| dir.is_dir());
    temporary_dir_on_disk(existing.unwrap_or_else(|| ".".as_ref()))
}

/// Rejects an output directory that is not empty or is inside an input directory.
pub(in crate::offline) fn check(output: &Path, inputs: &[PathBuf]) -> Result<(), RecoverError> {
    let unusable = |source| RecoverError::OutputUnusable { output: output.into(), source };
    let absolute = std::path::absolute(output).map_err(unusable)?;
    let existing =
        absolute.ancestors().find_map(|path| path.canonicalize().ok()).expect("the root exists");
    let contains = |input: &&PathBuf| input.canonicalize().is_ok_and(|it| existing.starts_with(it));
    if let Some(input) = inputs.iter().find(contains) {
        return Err(RecoverError::OutputInsideInput {
            output: output.into(),
            input: input.clone(),
        });
    }
    if files_in(output).map_err(unusable)?.is_empty() {
        Ok(())
    } else {
        Err(RecoverError::OutputNotEmpty(output.into()))
    }
}

fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !IGNORED.iter().any(|name| path.ends_with(name)));
    Ok(paths)
}

/// Creates and locks an output directory, which must still be empty. A node or another run may have
/// used it during the replay.
pub(in crate::offline) fn open(dir: &Path) -> Result<FileDisk, RecoverError> {
    let disk = FileDisk::open(dir.to_str().ok_or_else(|| ReplayError::NotUtf8(dir.into()))?)?;
    check(dir, &[]).map(|()| disk)
}

/// Writes the state as the data directory of a new node. After an error, it removes what it has written.
/// No node starts on what a crash leaves.
pub(in crate::offline) fn write(
    dir: &Path,
    storage_id: u128,
    machine: &mut StateMachine,
    signals: &StopSignals,
) -> Result<(), RecoverError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(RecoverError::Runtime)?;
    let disk = Arc::new(open(dir)?);
    let end = (machine.begin_snapshot(), machine.last_stamp().wall_ms());
    // The size in memory is an estimate of the snapshot's size.
    let progress = Progress::start("writing the snapshot", Unit::Bytes, Some(machine.used_bytes()));
    let mut written = 0;
    let mut state = std::iter::from_fn(|| machine.step_snapshot(CHUNK_BYTES)).map(|step| {
        let (chunk, _) = step.map_err(|_| io::Error::other("the state in memory is corrupted"))?;
        if signals.has_arrived() {
            return Err(io::Error::other("interrupted"));
        }
        written += chunk.len() as u64;
        progress.set_done(written);
        Ok(chunk)
    });
    let created =
        create(Arc::<FileDisk>::clone(&disk), LogConfig::default(), storage_id, end, &mut state);
    let Err(source) = runtime.block_on(created) else { return Ok(()) };
    // The directory was empty, and `disk` still locks it. The next run reports a file that remains.
    for file in files_in(dir).unwrap_or_default() {
        let _ = fs::remove_file(file);
    }
    if signals.has_arrived() {
        return Err(RecoverError::Interrupted);
    }
    Err(RecoverError::Write { output: dir.display().to_string(), source })
}
