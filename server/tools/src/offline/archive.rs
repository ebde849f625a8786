//! `steadfast archive`: runs beside a node and copies its committed log to another directory.
#![allow(clippy::print_stdout)] // command-line tool

use std::error::Error;
use std::fs::File;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use steadfast_replication::storage::{Archive, ArchiveError, HistoryReader};
use steadfast_server::history::HistoryError;
use steadfast_server::os::{FileDisk, LOCK_FILE};

use crate::offline::exit_code;
use crate::offline::past::{DirArgs, Throttle, is_data_directory};

/// Flags of `steadfast archive`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ArchiveArgs {
    /// The node's data directory.
    #[command(flatten)]
    dir: DirArgs,
    /// The archive's directory. It is created if necessary.
    #[arg(long, value_name = "DIR")]
    to: String,
    /// The pause between two updates.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Update the archive once and exit.
    #[arg(long, conflicts_with = "every")]
    once: bool,
}

/// Runs `steadfast archive` and returns its exit code. The process can be killed at any time.
pub(crate) fn run(args: &ArchiveArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(archive(args)));
    exit_code(result.map_err(|error| format!("{}.", error.to_string().trim_end_matches('.'))))
}

async fn archive(args: &ArchiveArgs) -> Result<(), Box<dyn Error>> {
    let source = args.dir.open()?;
    if is_data_directory(Path::new(&args.to)) {
        let text = "is a data directory. Nothing was changed. Choose another --to";
        return Err(format!("{} {text}", args.to).into());
    }
    let target = FileDisk::open(&args.to)?;
    let mut archive = Some(update(args, &source, Archive::open(&target)?).await?);
    if args.once {
        return Ok(());
    }
    loop {
        std::thread::sleep(Duration::from_secs(args.every));
        // This tells the node that the reads are not those of a backup, for which it would keep its
        // obsolete files. A directory without the file has no running node.
        let _lock = File::open(args.dir.path().join(LOCK_FILE));
        let opened = archive.take().map_or_else(|| Archive::open(&target), Ok)?;
        match update(args, &source, opened).await {
            Ok(updated) => archive = Some(updated),
            Err(error) if matches!(error.downcast_ref(), Some(ArchiveError::OtherNode)) => {
                return Err(error);
            }
            Err(error) => eprintln!("steadfast: {error}. Retrying in {} s.", args.every),
        }
    }
}

async fn update<'a>(
    args: &ArchiveArgs,
    source: &FileDisk,
    archive: Archive<'a>,
) -> Result<Archive<'a>, Box<dyn Error>> {
    let reader = HistoryReader::open(source).map_err(HistoryError::from)?;
    let reader =
        reader.ok_or_else(|| HistoryError::NoData(args.dir.path().display().to_string()))?;
    let messages = Throttle::for_progress();
    let on_progress = |index| {
        if messages.is_due() {
            eprintln!("archiving entry {index}");
        }
    };
    let (archive, report) = archive.update(&reader, &on_progress).await?;
    report.damage.iter().for_each(|damage| eprintln!("warning: {damage}"));
    for gap in &report.gaps {
        eprintln!(
            "warning: the archive has a gap, because the node no longer has entries {} to {}. Raise \
             history-max-bytes, or archive more often",
            gap.start(),
            gap.end()
        );
    }
    if args.once || report.entries > 0 || !report.snapshots.is_empty() {
        let (entries, snapshots) = (report.entries, report.snapshots.len());
        println!(
            "archived {entries} entries and {snapshots} snapshots, up to entry {}",
            archive.end()
        );
    }
    Ok(archive)
}
