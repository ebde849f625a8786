//! `steadfast backup`: downloads an RDB file as `redis-cli --rdb` does, and verifies it on the way.
//! It can do so on a schedule.

mod folder;
mod shards;

use std::error::Error;
use std::io::{self, IsTerminal, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Args;
use steadfast_ops::import::report::counted;
use steadfast_replication::ports::Clock;
use steadfast_server::os::{SystemClock, TempFile};

use folder::Folder;

use crate::bucket::{BucketPath, IfExists};
use crate::client::args::NodeArgs;
use crate::offline::check::{RdbSummary, verify_rdb};
use crate::paths::{PathKind, split_bucket_url};
use crate::progress::{Progress, Unit, print_notice, print_result};
use crate::redis_cli::{CliError, Download, is_stream, save};
use crate::schedule::{MetricsArgs, Schedule, parse_duration, parse_interval};
use crate::signals::on_stop_signal;

/// The end of an RDB file: an opcode and the checksum.
const END_BYTES: usize = 9;

/// Flags of `steadfast backup`.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("metrics_port", |arg| arg.requires("every")))]
pub(crate) struct BackupArgs {
    /// The file to write, `s3://BUCKET/FILE`, or - for standard output. An existing file is replaced
    /// only when the new one is complete. With --every, --keep or a final slash, this is a folder,
    /// in which each backup is named after its time. The backup of a sharded cluster is a new
    /// folder, with one file for each shard.
    #[arg(value_parser = PathKind::LocalOrBucket)]
    file: PathBuf,
    /// Keep running, and take a backup at this interval, such as 6h.
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    every: Option<Duration>,
    /// After each good backup, delete this cluster's backups that are not needed to go back this far, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    /// In a sharded cluster, write one file with only the keys of this node's shard.
    #[arg(long)]
    one_shard: bool,
    #[command(flatten)]
    metrics: MetricsArgs,
    /// The node to back up.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Runs `steadfast backup` and returns its exit code.
pub(crate) fn run(args: &BackupArgs) -> ExitCode {
    let Err(error) = run_as_requested(args) else { return ExitCode::SUCCESS };
    print_notice(format!("steadfast: {}.", error.to_string().trim_end_matches('.')));
    ExitCode::FAILURE
}

fn run_as_requested(args: &BackupArgs) -> Result<(), Box<dyn Error>> {
    let is_folder = args.file.to_string_lossy().ends_with('/')
        || split_bucket_url(&args.file).is_some_and(|(_, key)| key.is_empty());
    if !is_folder && args.every.is_none() && args.keep.is_none() {
        return back_up(args, &args.file);
    }
    if args.file.as_os_str() == "-" {
        return Err("--every and --keep need a folder, not standard output".into());
    }
    let folder = Folder::open(&args.file)?;
    if let Some(interval) = args.every {
        return repeat(args, &folder, Schedule::start("backup", interval, &args.metrics)?);
    }
    let now_ms = SystemClock.wall_ms();
    back_up(args, &folder.file_at(now_ms))?;
    Ok(args.keep.map_or(Ok(()), |keep| folder.trim(now_ms, keep))?)
}

/// Takes backups until a signal arrives. Fails if the last attempt has failed.
fn repeat(
    args: &BackupArgs,
    folder: &Folder<'_>,
    mut schedule: Schedule,
) -> Result<(), Box<dyn Error>> {
    // A restart continues the schedule, and keeps the age of the last backup.
    let cluster = Download::connect(&args.node).and_then(|mut it| it.cluster_id(&args.node));
    match cluster.ok().flatten().map_or(Ok(None), |id| folder.newest(SystemClock.wall_ms(), id)) {
        Ok(Some(newest_ms)) => {
            print_result(format!("the last backup is {}", folder.file_at(newest_ms).display()));
            schedule.record_success(newest_ms);
        }
        Ok(None) => {}
        Err(error) => schedule.warn(error),
    }
    let (mut count, mut last_result) = (0, Ok(()));
    while schedule.wait() {
        let now_ms = SystemClock.wall_ms();
        last_result = back_up(args, &folder.file_at(now_ms));
        if let Err(error) = &last_result {
            schedule.record_failure(error);
            continue;
        }
        count += 1;
        schedule.record_success(now_ms);
        if let Some(Err(error)) = args.keep.map(|keep| folder.trim(now_ms, keep)) {
            schedule.warn(error);
        }
    }
    print_result(format!("stopped after {count} backups"));
    last_result
}

fn back_up(args: &BackupArgs, file: &Path) -> Result<(), Box<dyn Error>> {
    if file.as_os_str() == "-" && io::stdout().is_terminal() {
        return Err(
            "standard output is a terminal, which would damage the data. No backup was made. \
                    Name a file, or redirect the output and run `docker exec` without -t"
                .into(),
        );
    }
    BucketPath::parse(file)?; // reports missing credentials before the node is asked
    let _guard = on_stop_signal(|signal| {
        print_notice("steadfast: stopped before the backup was complete.");
        signal.exit();
    })?;
    let node = &args.node;
    let mut download = Download::connect(node)?;
    if !args.one_shard && download.shard_name(node)?.is_some() {
        drop(download);
        return shards::back_up(node, file);
    }
    let (summary, bytes) = write_file(download, node, file, args.one_shard)?;
    let name = if file.as_os_str() == "-" { Path::new("standard output") } else { file };
    let print = if is_stream(file) { print_notice } else { print_result };
    let (keys, note) = (counted(summary.keys, "key"), summary.shard_note());
    print(format!("wrote {keys} to {}, {bytes} bytes{note}", name.display()));
    let _ = Download::report_stored(node); // the backup is good even if the node has stopped
    Ok(())
}

/// Downloads the data of one node to `file`. Returns its summary and its size in bytes.
fn write_file(
    mut download: Download,
    node: &NodeArgs,
    file: &Path,
    accepts_shard: bool,
) -> Result<(RdbSummary, u64), Box<dyn Error>> {
    let (total, mut summary) = (download.count_keys(node)?, RdbSummary::default());
    let mut write = |out: &mut dyn Write| {
        let progress = Progress::start("backing up", Unit::Items("keys"), total);
        let copied =
            copy_verified(out, &progress, accepts_shard, |out| download.copy_to(out, file));
        let bytes;
        (summary, bytes) = copied?;
        Ok(bytes)
    };
    let bytes = if let Some(object) = BucketPath::parse(file)? {
        // A slow upload must not make the node keep its snapshot and the connection.
        let mut copy = TempFile::new()?;
        let bytes = write(&mut copy)?;
        drop(download);
        let uploaded = object.upload(&copy, IfExists::Replace);
        uploaded.map(|()| bytes).map_err(|error| format!("cannot upload {object}: {error}"))?
    } else {
        save(file, write)?
    };
    Ok((summary, bytes))
}

/// Passes an RDB file to its destination and to the thread that verifies it. The end of the file is
/// held back, so that the destination is visibly truncated unless the file is valid.
struct Tee<'a> {
    out: &'a mut dyn Write,
    verifier: PipeWriter,
    held: Vec<u8>,
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The verifier closes its pipe only after an error, which it reports itself.
        let _ = self.verifier.write_all(bytes);
        self.held.extend_from_slice(bytes);
        let ready = self.held.len().saturating_sub(END_BYTES);
        self.out.write_all(&self.held[..ready])?;
        self.held.drain(..ready);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Verifies the RDB file that `copy` writes, and passes it on to `out`. Returns its summary and
/// its size in bytes.
fn copy_verified(
    out: &mut dyn Write,
    progress: &Progress,
    accepts_shard: bool,
    copy: impl FnOnce(&mut dyn Write) -> Result<u64, CliError>,
) -> Result<(RdbSummary, u64), CliError> {
    let failed =
        |error: io::Error| CliError::failed(format!("cannot complete the backup: {error}"));
    let (input, verifier) = io::pipe().map_err(failed)?;
    thread::scope(|scope| {
        let verify = || verify_rdb(input, &|keys, _| progress.set_done(keys));
        let thread = thread::Builder::new().spawn_scoped(scope, verify).map_err(failed)?;
        let mut tee = Tee { out, verifier, held: Vec::new() };
        let bytes = copy(&mut tee)?;
        drop(tee.verifier);
        let verified = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let summary = verified.map_err(|error| {
            CliError::failed(format!(
                "the data from the node failed verification: {error}. No backup was made. Check the \
                 node's log, or back up another node"
            ))
        })?;
        if !accepts_shard && summary.shard.is_some() {
            return Err(CliError::failed(
                "the node has only the keys of its shard. No backup was made. Allow the user INFO and \
                 CLUSTER SLOTS, so that all shards can be found, or add --one-shard",
            ));
        }
        tee.out.write_all(&tee.held).and_then(|()| tee.out.flush()).map_err(failed)?;
        Ok((summary, bytes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_file_is_written_to_its_end() {
        let body = b"REDIS0011\x00\x01k\x01v\xff";
        let checksum = steadfast_core::rdb::crc64(0, body);
        for stored in [checksum, checksum ^ 1] {
            let (file, mut out) = ([&body[..], &stored.to_le_bytes()].concat(), Vec::new());
            let progress = Progress::start("backing up", Unit::Bytes, None);
            let result = copy_verified(&mut out, &progress, false, |out| {
                file.chunks(5).for_each(|chunk| out.write_all(chunk).expect("a Vec has room"));
                Ok(0)
            });
            let counts = result.ok().map(|(summary, bytes)| (summary.keys, bytes));
            assert_eq!(counts, (stored == checksum).then_some((1, 0)));
            assert_eq!(out, file[..file.len() - if stored == checksum { 0 } else { END_BYTES }]);
        }
    }
}
