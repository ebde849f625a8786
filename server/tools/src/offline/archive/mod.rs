//! `steadfast archive`: runs beside a node and copies its committed log to another directory or to
//! a bucket. A second thread adds snapshots and deletes old files, so that the log never waits for
//! either.

mod target;

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::File;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clap::Args;
use steadfast_ops::history::HistoryError;
use steadfast_replication::ports::{Clock, Disk};
use steadfast_replication::storage::{
    Archive, ArchiveError, ArchiveReport, HistoryReader, archive_snapshot,
};
use steadfast_server::os::{FileDisk, LOCK_FILE, SystemClock};

use target::Target;

use crate::bucket::archives::folder_name;
use crate::bucket::{BucketDisk, BucketPath, Listing};
use crate::offline::past::{DirArgs, is_data_directory, is_running, wait_for_commit};
use crate::paths::PathKind;
use crate::progress::{Progress, Unit, exit_code, print_notice, print_result};
use crate::schedule::{MetricsArgs, Schedule, parse_duration, parse_interval};
use crate::signals::{StopSignal, on_stop_signal};

/// How often snapshots are added and old files are deleted, unless `--keep` is shorter.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);

type Failure = Box<dyn Error + Send + Sync>;

/// Flags of `steadfast archive`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ArchiveArgs {
    /// The node's data directory.
    #[command(flatten)]
    dir: DirArgs,
    /// The archive: a directory, which is created if necessary, or `s3://BUCKET/PATH`.
    #[arg(long, value_name = "DIR|URL", value_parser = PathKind::LocalOrBucket)]
    to: PathBuf,
    /// The time between two updates.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_interval)]
    every: Duration,
    /// Update the archive once and exit.
    #[arg(long, conflicts_with_all = ["every", "metrics_port"])]
    once: bool,
    /// Delete the files that are not needed to go back this far, such as 7d. By default, nothing is
    /// deleted.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    metrics: MetricsArgs,
}

/// Runs `steadfast archive` and returns its exit code. The process can be killed at any time.
pub(crate) fn run(args: &ArchiveArgs) -> ExitCode {
    exit_code(
        archive(args).map_err(|error| format!("{}.", error.to_string().trim_end_matches('.'))),
    )
}

fn archive(args: &ArchiveArgs) -> Result<(), Failure> {
    let mut archiver = Archiver {
        args,
        source: Arc::new(args.dir.open()?),
        schedule: Schedule::start("archive", args.every, &args.metrics)?,
        is_last_update: args.once,
        maintenance: None,
        trimmed_at: None,
        totals: Totals::default(),
    };
    // With --once, a signal has no later update to wait for.
    let interrupt = |signal: StopSignal| {
        print_notice("steadfast: stopped before the archive was up to date.");
        signal.exit();
    };
    let _guard = args.once.then(|| on_stop_signal(interrupt)).transpose()?;
    let result = match BucketPath::parse(&args.to)? {
        Some(url) => archiver.follow_to_bucket(&url),
        None if is_data_directory(&args.to) => {
            let text = "is a data directory. Nothing was changed. Choose another --to";
            return Err(format!("{} {text}", args.to.display()).into());
        }
        None => {
            let disk = FileDisk::open(args.to.to_str().ok_or("--to is not valid UTF-8")?)?;
            archiver.follow(&Target::Local(Arc::new(disk)))
        }
    };
    let result = result.and_then(|()| archiver.finish_maintenance());
    let Totals { entries, snapshots, end, problems } = archiver.totals;
    if end > 0 {
        print_result(format!(
            "archived {entries} entries and {snapshots} snapshots, up to entry {end}"
        ));
    }
    result?;
    if problems.is_empty() {
        return Ok(());
    }
    Err("the archive may be incomplete, for the reasons above. `steadfast check` shows what it can restore".into())
}

/// What this process has archived, and the damage and the gaps that it has found.
#[derive(Default)]
struct Totals {
    entries: u64,
    snapshots: usize,
    end: u64,
    problems: BTreeSet<String>,
}

struct Archiver<'a> {
    args: &'a ArchiveArgs,
    source: Arc<FileDisk>,
    schedule: Schedule,
    is_last_update: bool,
    /// The thread that adds a snapshot and deletes old files. It returns whether it has added one.
    maintenance: Option<JoinHandle<Result<bool, Failure>>>,
    trimmed_at: Option<Instant>,
    totals: Totals,
}

impl Archiver<'_> {
    /// Archives each data directory that appears at `--dir` to a folder of its own.
    fn follow_to_bucket(&mut self, url: &BucketPath) -> Result<(), Failure> {
        loop {
            let name = read(&self.source).and_then(|reader| {
                folder_name(&reader).ok_or_else(|| "the node has not joined a cluster yet".into())
            });
            match name {
                Ok(name) => {
                    print_result(format!("archiving to {}", url.join(&name)));
                    let disk = BucketDisk::new(url.join(&name), &Listing::default());
                    match self.follow(&Target::Bucket(Arc::new(disk))) {
                        Ok(()) => return Ok(()),
                        Err(error)
                            if matches!(error.downcast_ref(), Some(ArchiveError::OtherNode)) =>
                        {
                            self.retry_after(
                                "the data directory was replaced, and gets a new folder".into(),
                            )?;
                        }
                        Err(error) => self.retry_after(error)?,
                    }
                }
                Err(error) => self.retry_after(error)?,
            }
        }
    }

    /// Updates the archive until the tool is stopped, or the data directory has been replaced.
    fn follow(&mut self, target: &Target) -> Result<(), Failure> {
        let mut archive = None;
        loop {
            let started_ms = SystemClock.wall_ms();
            let opened = archive.take().map_or_else(|| target.open(), Ok);
            match opened.and_then(|opened| self.update(target, opened)) {
                Ok(_) if self.is_last_update => return Ok(()),
                Ok(updated) => {
                    archive = Some(updated);
                    self.schedule.record_success(started_ms);
                    if !target.has_lost_files() {
                        self.source.announce_archived(started_ms);
                    }
                    self.is_last_update = !self.schedule.wait();
                }
                Err(error) if matches!(error.downcast_ref(), Some(ArchiveError::OtherNode)) => {
                    return Err(error);
                }
                Err(error) => self.retry_after(error)?,
            }
        }
    }

    /// Waits for the next attempt, or returns the error if there will be none.
    fn retry_after(&mut self, error: Failure) -> Result<(), Failure> {
        if self.is_last_update {
            return Err(error);
        }
        self.schedule.record_failure(&error);
        self.is_last_update = !self.schedule.wait();
        // The directory may have been deleted and created again.
        if error.is::<HistoryError>()
            && let Ok(source) = self.args.dir.open()
        {
            self.source = Arc::new(source);
        }
        Ok(())
    }

    fn update<'a>(
        &mut self,
        target: &Target,
        archive: Archive<'a>,
    ) -> Result<Archive<'a>, Failure> {
        let (source, dir) = (Arc::clone(&self.source), self.args.dir.path());
        if self.is_last_update && is_running(&dir) {
            wait_for_commit(&*source, 0).map_err(HistoryError::from)?;
        }
        // This tells the node that the reads are not those of a backup, for which it would keep its
        // obsolete files. A directory without the file has no running node.
        let _lock = (self.totals.end > 0).then(|| File::open(dir.join(LOCK_FILE)));
        let (reader, start) = (read(&source)?, archive.end());
        // An empty archive does not know yet which directory its folder was named after.
        if let Target::Bucket(disk) = target
            && start == 0
            && !folder_name(&reader).is_some_and(|name| disk.folder().to_string().ends_with(&name))
        {
            return Err(ArchiveError::OtherNode.into());
        }
        let total = reader.recorded_end().saturating_sub(start);
        let progress = Progress::start("archiving", Unit::Items("entries"), Some(total));
        let on_progress = |index: u64| progress.set_done(index.saturating_sub(start));
        let (mut archive, report) = block_on(archive.update(&reader, &on_progress))??;
        drop(progress);
        if let Target::Bucket(disk) = target {
            disk.hide_older();
        }
        let is_stuck = archive.end() == start
            && archive.end() < reader.recorded_end()
            && !report.damage.is_empty();
        self.record(report, archive.end());
        if is_stuck {
            return Err(
                format!("the log is damaged after entry {start}. Archive another node").into()
            );
        }
        if self.args.once || !self.is_last_update {
            self.maintain(target, &mut archive, &reader)?;
        }
        Ok(archive)
    }

    fn record(&mut self, report: ArchiveReport, end: u64) {
        let gaps = report.gaps.iter().map(|gap| {
            format!(
                "the archive has a gap, because the node no longer has entries {} to {}. Raise \
                 history-max-bytes, or archive more often",
                gap.start(),
                gap.end()
            )
        });
        for problem in report.damage.into_iter().chain(gaps) {
            if self.totals.problems.insert(problem.clone()) {
                self.schedule.warn(problem);
            }
        }
        self.totals.entries += report.entries;
        self.totals.snapshots += report.snapshots.len();
        self.totals.end = end;
    }

    /// Starts the thread for snapshots and old files, if it has work and is not running.
    fn maintain(
        &mut self,
        target: &Target,
        archive: &mut Archive<'_>,
        reader: &HistoryReader<'_>,
    ) -> Result<(), Failure> {
        if self.maintenance.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(());
        }
        if let Err(error) = self.finish_maintenance() {
            self.schedule.warn(error);
        }
        let interval = self.args.keep.unwrap_or(Duration::MAX).min(MAINTENANCE_INTERVAL);
        let snapshot = archive.take_due_snapshot(reader, interval);
        let keep =
            self.args.keep.filter(|_| self.trimmed_at.is_none_or(|at| at.elapsed() >= interval));
        if keep.is_some() {
            self.trimmed_at = Some(Instant::now());
        } else if snapshot.is_none() {
            return Ok(());
        }
        let (source, storage_id, target) =
            (Arc::clone(&self.source), reader.storage_id(), target.clone());
        self.maintenance = Some(thread::Builder::new().spawn(move || {
            if let Some(index) = snapshot {
                block_on(archive_snapshot(&*source, storage_id, index, target.disk()))??;
                print_result(format!("archived the snapshot at entry {index}"));
            }
            if let Some(count @ 1..) = keep.map(|keep| target.trim(keep)).transpose()? {
                print_result(format!("deleted {count} old files"));
            }
            Ok(snapshot.is_some())
        })?);
        Ok(())
    }

    fn finish_maintenance(&mut self) -> Result<(), Failure> {
        if let Some(thread) = self.maintenance.take() {
            let has_added =
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            self.totals.snapshots += usize::from(has_added);
        }
        Ok(())
    }
}

fn read(source: &FileDisk) -> Result<HistoryReader<'_>, Failure> {
    let reader = HistoryReader::open(source).map_err(HistoryError::from)?;
    Ok(reader.ok_or_else(|| HistoryError::NoData(source.describe("")))?)
}

fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    Ok(tokio::runtime::Builder::new_current_thread().build()?.block_on(future))
}
