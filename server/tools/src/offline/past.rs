//! Opens the history of a data directory or an archive for a tool. Shows progress, and keeps the
//! tool from taking disk space that a running node needs.

use std::cell::Cell;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use steadfast_core::machine::StateMachine;
use steadfast_core::shard::Layout;
use steadfast_ops::history::{History, HistoryError, PastState, Point, cluster_id};
use steadfast_ops::import::later_writes::LaterReplay;
use steadfast_replication::ports::{Clock, Disk};
use steadfast_replication::storage::{
    ArchiveFile, HistoryReader, LogConfig, LogRecord, StoreError,
};
use steadfast_server::config::Config;
use steadfast_server::os::{
    FileDisk, LOCK_FILE, SystemClock, SystemProcess, temporary_dir, temporary_dir_on_disk,
};
use steadfast_server::ports::Process;
use steadfast_server::redis_format::ShardSlots;

use super::steps::StepDisplay;
use crate::bucket::{self, BucketPath};
use crate::paths::{PathKind, split_bucket_url};
use crate::progress::print_notice;
use crate::schedule::parse_duration;
use crate::signals::StopSignals;

/// How long to wait for a running node to record that its newest entries are committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const CACHE_DROP_INTERVAL: Duration = Duration::from_millis(250);
const MEMORY_NOTE_INTERVAL: Duration = Duration::from_secs(60);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The temporary file may grow by this much between two checks of the free space.
const SPACE_MARGIN_BYTES: u64 = 16 << 20;

/// Parses a point of the history. A duration such as `10m` is counted back from now.
pub(crate) fn parse_point(text: &str) -> Result<Point, &'static str> {
    let ago =
        |it: Duration| Point::Time(SystemClock.wall_ms().saturating_sub(it.as_millis() as u64));
    text.parse().or_else(|error| parse_duration(text).map(ago).map_err(|_| error))
}

/// The flag that names a data directory or an archive.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct DirArgs {
    /// The data directory or the archive. Defaults to the working directory if it is a data
    /// directory, as in the container image, and otherwise to ./data. An archive can be
    /// `s3://BUCKET/PATH`.
    #[arg(long, value_parser = PathKind::LocalOrBucket)]
    dir: Option<PathBuf>,
    /// The point that the tool needs, which limits the download from a bucket.
    #[arg(skip)]
    point: Option<Point>,
    #[arg(skip)]
    target_clusters: Vec<u128>,
}

impl DirArgs {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: Some(dir.to_owned()), ..Self::default() }
    }

    /// Names the cluster or the shards into which the state will be restored, for choosing an archive
    /// in a bucket.
    pub(crate) fn with_target_clusters(&self, ids: &[u128]) -> Self {
        Self { target_clusters: ids.to_vec(), ..self.clone() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        let is_here = || is_data_directory(Path::new("."));
        let default = || if is_here() { ".".to_owned() } else { Config::default().dir }.into();
        self.dir.clone().unwrap_or_else(default)
    }

    /// Returns a writable directory on a disk. It may be the data directory, so create only files
    /// without a name in it.
    pub(crate) fn temporary_dir(&self) -> PathBuf {
        if split_bucket_url(&self.path()).is_some() {
            return temporary_dir().to_owned();
        }
        temporary_dir_on_disk(&self.path())
    }

    /// Returns the ID of the cluster, if the directory is local and readable.
    pub(crate) fn cluster_id(&self) -> Option<u128> {
        cluster_id(&HistoryReader::open(&self.open().ok()?).ok()??)
    }

    fn open_or_download(&self) -> Result<Box<dyn Disk>, HistoryError> {
        let url =
            BucketPath::parse(&self.path()).map_err(|it| HistoryError::Stopped(it.to_string()))?;
        let Some(url) = url else { return Ok(Box::new(self.open()?)) };
        let disk = bucket::archives::download(&url, self.point, &self.target_clusters);
        Ok(Box::new(disk.map_err(|error| HistoryError::Stopped(error.to_string()))?))
    }

    /// Opens the directory for reading, even if a node is running on it.
    pub(crate) fn open(&self) -> Result<FileDisk, HistoryError> {
        let path = self.path();
        PathKind::Local
            .check(&path)
            .map_err(|text| HistoryError::Stopped(format!("--dir: {text}")))?;
        let name = path.to_str().ok_or_else(|| format!("{} is not valid UTF-8", path.display()));
        let disk = name.and_then(|name| FileDisk::unlocked(name).map_err(|it| it.to_string()));
        disk.map_err(|text| HistoryError::Stopped(format!("{text} Check --dir")))
    }
}

/// Returns whether a node is running in `path`.
pub(crate) fn is_running(path: &Path) -> bool {
    is_data_directory(path) && is_locked(path)
}

/// Returns whether a node or an archiver is running in `path`.
fn is_locked(path: &Path) -> bool {
    File::open(path.join(LOCK_FILE))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns whether `path` is a directory with an archive, or is in a bucket.
pub(super) fn is_archive(path: &Path) -> bool {
    let mut files = fs::read_dir(path).into_iter().flatten().flatten();
    split_bucket_url(path).is_some()
        || !path.join("meta").exists()
            && files.any(|file| ArchiveFile::parse(&file.file_name().to_string_lossy()).is_some())
}

/// Returns whether a node has ever been started in `path`.
pub(crate) fn is_data_directory(path: &Path) -> bool {
    path.join("meta").is_file() && path.join("end-of-log").is_file()
}

/// Allows one action per interval, starting after the first interval.
struct Throttle {
    interval: Duration,
    last: Cell<Instant>,
}

impl Throttle {
    fn new(interval: Duration) -> Self {
        Self { interval, last: Cell::new(Instant::now()) }
    }

    fn is_due(&self) -> bool {
        let is_due = self.last.get().elapsed() >= self.interval;
        if is_due {
            self.last.set(Instant::now());
        }
        is_due
    }
}

/// Opens the history, prints its warnings, and runs `work` on it.
pub(crate) fn with_history<T, E: From<HistoryError>>(
    dir: &DirArgs,
    work: impl FnOnce(&History<'_>, &StepDisplay) -> Result<T, E>,
) -> Result<T, E> {
    let (disk, is_running) = (dir.open_or_download()?, is_running(&dir.path()));
    let last_index = is_running.then(|| wait_for_commit(&*disk, 0)).transpose();
    let last_index = last_index.map_err(HistoryError::from)?;
    let temporary_dir = dir.temporary_dir();
    let reserved_bytes = if is_running { bytes_for_node(&dir.path(), &temporary_dir) } else { 0 };
    let (display, checks) = (StepDisplay::default(), Throttle::new(SPACE_CHECK_INTERVAL));
    // Without a listener, a signal ends the process, which has changed nothing yet.
    let signals = StopSignals::listen().ok();
    let check_signals = || match &signals {
        Some(signals) if signals.has_arrived() => {
            Err("interrupted while reading the history".to_owned())
        }
        _ => Ok(()),
    };
    let cache_drops = Throttle::new(CACHE_DROP_INTERVAL);
    let memory_notes = Throttle::new(MEMORY_NOTE_INTERVAL);
    let on_progress = |progress| {
        display.show(progress);
        check_signals()?;
        if spilled_bytes() > 0 && cache_drops.is_due() {
            drop_cached_files(&*disk);
        }
        if spilled_bytes() > 0 && memory_notes.is_due() {
            let text = "note: this is slow, because the past state does not fit into the tool's \
                        memory. You can stop the tool, and run it in a container with more \
                        (docs/guides/undo.md)";
            display.suspend(|| print_notice(text));
        }
        if checks.is_due() { check_space(&temporary_dir, reserved_bytes) } else { Ok(()) }
    };
    let mut history = History::open(&*disk, &on_progress)?;
    if let Some(last_index) = last_index {
        history = history.with_running_node(SystemClock.wall_ms(), last_index);
    }
    for warning in history.warnings() {
        display.suspend(|| print_notice(format!("warning: {warning}")));
    }
    let result = work(&history, &display)?;
    check_signals().map_err(HistoryError::Stopped)?;
    Ok(result)
}

/// Continues a replay with the newest entries of a local directory, up to entry `until` if it gets that far.
///
/// # Errors
/// The directory cannot be read, or its node lags behind.
pub(crate) fn catch_up(
    dir: &DirArgs,
    replay: &mut LaterReplay,
    until: u64,
) -> Result<(), HistoryError> {
    let path = dir.path();
    if split_bucket_url(&path).is_some() || !is_locked(&path) {
        return Ok(());
    }
    let disk = dir.open()?;
    let last = wait_for_commit(&disk, until)?.min(until);
    if last < until && is_running(&path) {
        return Err(HistoryError::Stopped(format!(
            "the node of --dir lags behind the target, which is at entry {until}. Try again, or use \
             the directory of another node"
        )));
    }
    let Some(reader) = HistoryReader::open(&disk)? else { return Ok(()) };
    replay.catch_up(Box::new(reader.entries_after(replay.index())), last)
}

/// Returns how much of the tool's heap is in its temporary file.
fn spilled_bytes() -> u64 {
    SystemProcess::default().spilled_bytes().0
}

/// Removes a node's snapshots and older segments from the page cache, where they would displace the
/// tool's temporary file. The node may be writing to the last two segments.
fn drop_cached_files(disk: &dyn Disk) {
    let mut names = disk.list().unwrap_or_default();
    names.sort_unstable();
    let named = |prefix: &'static str| names.iter().filter(move |name| name.starts_with(prefix));
    let older = named("log-").rev().skip(2).chain(named("snapshot-")).chain(named("history-"));
    older.filter_map(|name| disk.open(name).ok()).for_each(|file| file.drop_cache());
}

/// Estimates the space that must stay free in `temporary_dir` for the node of `data_dir`. With
/// less, that node would refuse writes, or remove the history that the tool is reading.
fn bytes_for_node(data_dir: &Path, temporary_dir: &Path) -> u64 {
    // The root of a container is another device than its volume, but usually on the same disk.
    let size = |dir| rustix::fs::statvfs(dir).ok().map(|disk| disk.f_blocks);
    if size(data_dir) != size(temporary_dir) {
        return 0;
    }
    let sizes = |prefix: &'static str| {
        let files = fs::read_dir(data_dir).into_iter().flatten().flatten();
        let files = files.filter(move |it| it.file_name().to_string_lossy().starts_with(prefix));
        files.filter_map(|file| Some(file.metadata().ok()?.size()))
    };
    let (config, snapshot) = (LogConfig::default(), sizes("snapshot-").max().unwrap_or(0));
    let log = config.reserve_bytes + 2 * config.segment_bytes;
    match sizes("history-").sum::<u64>() {
        0 => log + snapshot,
        history => history.max(log + 3 * snapshot),
    }
}

/// Fails if the tool keeps memory in a file in `dir`, and that file leaves too little space.
fn check_space(dir: &Path, reserved_bytes: u64) -> Result<(), String> {
    let free =
        rustix::fs::statvfs(dir).map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize));
    let (spilled, needed) = (spilled_bytes(), reserved_bytes + SPACE_MARGIN_BYTES);
    if spilled == 0 || free >= needed {
        return Ok(());
    }
    Err(format!(
        "the past state does not fit into a temporary file in {}, where {} MiB must stay free. Set \
         TMPDIR to a directory on another disk, or run the same command in its own container: \
         docker run --rm --volumes-from NODE:ro --network container:NODE -e REDIS_PASSWORD IMAGE \
         steadfast ...",
        dir.display(),
        needed >> 20
    ))
}

/// Rebuilds the state at `point`, and tells the operator which state that is. With `db`, only the
/// flushes of that database count.
pub(crate) fn load(
    dir: &DirArgs,
    point: Point,
    db: Option<usize>,
) -> Result<PastState, HistoryError> {
    let state = load_with(dir, point, db, |history, _| history.state_at(point, db))?;
    note_shard(state.machine.shard());
    Ok(state)
}

/// Like [`load`], but `read` rebuilds the state.
pub(crate) fn load_with<T>(
    dir: &DirArgs,
    point: Point,
    db: Option<usize>,
    read: impl FnOnce(&History<'_>, &StepDisplay) -> Result<PastState<T>, HistoryError>,
) -> Result<PastState<T>, HistoryError> {
    let dir = &DirArgs { point: Some(point), ..dir.clone() };
    let (earlier, state) = with_history(dir, |history, display| {
        read(history, display).map(|state| (history.earlier_flush(state.position, db), state))
    })?;
    if let Some(index) = earlier.filter(|_| point == Point::BeforeFlush) {
        print_notice(format!(
            "note: this is the last flush. The previous one is before-flush:{index} (for `undo`, \
             --flush {index})"
        ));
    }
    for other in state.also_flushed.iter().filter(|_| db.is_none()) {
        print_notice(format!(
            "note: another flush in the same entry is not undone. Select it with --db {other}"
        ));
    }
    print_notice(state.describe());
    Ok(state)
}

/// If a state has a layout, tells the operator that it has only a part of the keys.
pub(crate) fn note_shard(layout: Option<&Layout>) {
    if let Some(layout) = layout {
        print_notice(format!("note: this state covers only {}", ShardSlots::of(layout)));
    }
}

/// Gives up the memory of the tool's last state. A state that is mostly in the temporary file is
/// left there: the kernel reclaims those pages by itself, and freeing the values would read and
/// write each page several times.
pub(crate) fn discard(machine: StateMachine) {
    if spilled_bytes() > machine.stored_bytes() / 2 {
        std::mem::forget(machine);
    }
}

/// Waits until entry `until` and the entries that the log has now are known to be committed, or
/// until [`COMMIT_TIMEOUT`]. A member records a commit a moment after it has replied, and until then
/// `before-flush` would find an older flush. Returns the index of the last committed entry.
pub(super) fn wait_for_commit(disk: &dyn Disk, until: u64) -> Result<u64, StoreError> {
    let (started, mut awaited) = (Instant::now(), None);
    while let Some(reader) = HistoryReader::open(disk)? {
        let (mut committed, mut last) = (0, 0);
        for record in reader.records_after(reader.recorded_end().saturating_sub(1)) {
            match record? {
                LogRecord::Entry(entry) => committed = entry.index,
                LogRecord::Uncommitted(index) => last = index,
                LogRecord::Digests(_) | LogRecord::Damage(_) => {}
            }
        }
        let wanted = last.min(*awaited.get_or_insert(last)).max(until);
        if wanted <= committed || started.elapsed() > COMMIT_TIMEOUT {
            return Ok(committed);
        }
        std::thread::sleep(COMMIT_POLL_INTERVAL);
    }
    Ok(0)
}
