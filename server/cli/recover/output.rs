//! The directory that `steadfast recover` writes. It is filled in place and not renamed, because it is often a mounted volume.

use std::path::{Path, PathBuf};
use std::{fs, io};

use steadfast_core::machine::StateMachine;
use steadfast_replication::storage::{LogConfig, create};
use steadfast_server::os::FileDisk;

const CHUNK_BYTES: usize = 256 << 10;
/// Names that an empty volume or an unused data directory may contain.
const IGNORED: [&str; 2] = ["lost+found", "lock"];

/// Refuses an output directory that has files in it, or that is inside an input directory.
pub(super) fn check(output: &Path, inputs: &[PathBuf]) -> Result<(), String> {
    let shown = output.display();
    let unusable = |error: io::Error| format!("cannot use --output {shown}: {error}.");
    let absolute = std::path::absolute(output).map_err(unusable)?;
    let existing =
        absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
    let contains = |input: &&PathBuf| input.canonicalize().is_ok_and(|it| existing.starts_with(it));
    if let Some(input) = inputs.iter().find(contains) {
        let input = input.display();
        return Err(format!(
            "--output {shown} is inside --dir {input}. Choose a directory outside of it."
        ));
    }
    if files_in(output).map_err(unusable)?.is_empty() {
        Ok(())
    } else {
        Err(format!("--output {shown} is not empty. Choose a new or empty directory."))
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

/// Writes the state as the data directory of a new node.
pub(super) fn write(
    dir: &Path,
    storage_id: u128,
    machine: &mut StateMachine,
) -> Result<(), String> {
    let name = dir.to_str().ok_or_else(|| format!("{} is not valid UTF-8.", dir.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("cannot start: {error}."))?;
    let disk = FileDisk::open(name)?;
    check(dir, &[])?; // a node may have used the directory during the replay
    let index = machine.begin_snapshot();
    let state = std::iter::from_fn(|| machine.step_snapshot(CHUNK_BYTES)).map(|step| {
        let (chunk, _) = step.map_err(|_| io::Error::other("the state in memory is corrupted"))?;
        Ok(chunk)
    });
    let created = runtime.block_on(create(disk, LogConfig::default(), storage_id, index, state));
    created.map_err(|error| {
        format!("cannot write {name}, which is now incomplete. Empty it before you try again. The cause: {error}")
    })
}
