//! `steadfast backup`: downloads an RDB file as `redis-cli --rdb` does, then verifies it.

use std::error::Error;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use steadfast_server::redis_format::{InputReader, RdbItem, RdbReader};

use crate::client::args::NodeArgs;
use crate::redis_cli::{CliError, can_read_back, download, exit_code, write_stdout};

/// Flags of `steadfast backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BackupArgs {
    /// The file to write, or - for standard output. An existing file is replaced only when the new
    /// one is complete.
    pub(crate) file: PathBuf,
    /// The node to back up.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Runs `steadfast backup` and returns its exit code.
pub(crate) fn run(args: &BackupArgs) -> ExitCode {
    exit_code(backup(args))
}

fn backup(BackupArgs { file, node }: &BackupArgs) -> Result<(), CliError> {
    let bytes = download(node, file)?;
    if !can_read_back(file) {
        return Ok(());
    }
    let shown = file.display();
    let keys = count_keys(file).map_err(|error| {
        CliError::failed(format!(
            "{shown} was written, but failed verification: {error}. Do not rely on it"
        ))
    })?;
    write_stdout(format!("wrote {keys} keys to {shown}, {bytes} bytes\n"))
}

/// Counts the keys in an RDB file and verifies its checksum.
fn count_keys(file: &Path) -> Result<u64, Box<dyn Error>> {
    let mut input = InputReader::new(File::open(file)?, 0);
    let mut reader = RdbReader::new(&mut input)?;
    let mut keys = 0;
    while let Some(item) = reader.next_item()? {
        keys += u64::from(matches!(item, RdbItem::Key(_) | RdbItem::Unsupported { .. }));
    }
    Ok(keys)
}
