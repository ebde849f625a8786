//! Opens the history of a data directory or an archive for a tool. Shows progress, and keeps the
//! tool from taking memory that a running node needs.

use std::cell::Cell;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::{HistoryReader, LogRecord, StoreError};
use steadfast_server::config::Config;
use steadfast_server::history::{History, HistoryError, PastState, Point, Progress};
use steadfast_server::import::copier::PROGRESS_INTERVAL;
use steadfast_server::os::{FileDisk, LOCK_FILE, SharedMemoryLimit, SystemClock};

/// How long to wait for a running node to record that its newest entries are committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The flag that names a data directory or an archive.
#[derive(Debug, Clone, Args)]
pub(crate) struct DirArgs {
    /// The data directory or the archive. Defaults to the working directory if it is a data
    /// directory, as in the container image, and otherwise to ./data.
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl DirArgs {
    pub(crate) fn path(&self) -> PathBuf {
        let is_here = || is_data_directory(Path::new("."));
        let default = || if is_here() { ".".to_owned() } else { Config::default().dir }.into();
        self.dir.clone().unwrap_or_else(default)
    }

    /// Opens the directory for reading, even if a node is running on it.
    pub(crate) fn open(&self) -> Result<FileDisk, HistoryError> {
        let path = self.path();
        let name = path.to_str().ok_or_else(|| format!("{} is not valid UTF-8", path.display()));
        let disk = name.and_then(|name| FileDisk::unlocked(name).map_err(|it| it.to_string()));
        disk.map_err(|text| HistoryError::Stopped(format!("{text} Check --dir")))
    }
}

/// Returns whether a node has ever been started in `path`.
pub(crate) fn is_data_directory(path: &Path) -> bool {
    path.join("meta").is_file() && path.join("end-of-log").is_file()
}

/// Allows one action per interval, starting after the first interval.
pub(crate) struct Throttle {
    interval: Duration,
    last: Cell<Instant>,
}

impl Throttle {
    fn new(interval: Duration) -> Self {
        Self { interval, last: Cell::new(Instant::now()) }
    }

    /// Creates a throttle for progress messages.
    pub(crate) fn for_progress() -> Self {
        Self::new(PROGRESS_INTERVAL)
    }

    pub(crate) fn is_due(&self) -> bool {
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
    work: impl FnOnce(&History<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let (disk, lock) = (dir.open()?, dir.path().join(LOCK_FILE));
    // An archiver locks its archive in the same way.
    let is_running = is_data_directory(&dir.path())
        && File::open(&lock)
            .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)));
    let shared = is_running.then(|| SharedMemoryLimit::find(&lock)).flatten();
    let check_memory = || shared.as_ref().map_or(Ok(()), SharedMemoryLimit::check);
    check_memory().map_err(HistoryError::Stopped)?;
    if is_running {
        wait_for_commit(&disk).map_err(HistoryError::from)?;
    }
    let (messages, checks) = (Throttle::for_progress(), Throttle::new(MEMORY_CHECK_INTERVAL));
    let on_progress = |progress| {
        if messages.is_due() {
            match progress {
                Progress::Reading(index) => eprintln!("reading entry {index}"),
                Progress::Replaying(index) => eprintln!("replaying entry {index}"),
                Progress::Loading { index, percent } => {
                    eprintln!("loading the snapshot at entry {index}, {percent} %");
                }
            }
        }
        if checks.is_due() { check_memory() } else { Ok(()) }
    };
    let mut history = History::open(&disk, &on_progress)?;
    if is_running {
        history = history.with_running_node(SystemClock.wall_ms());
    }
    history.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
    work(&history)
}

/// Rebuilds the state at `point`, and tells the operator which state that is.
pub(crate) fn load(dir: &DirArgs, point: Point) -> Result<PastState, HistoryError> {
    let state = with_history(dir, |history| {
        let position = history.resolve(point)?;
        if let Some(index) = history.earlier_flush(position).filter(|_| point == Point::BeforeFlush)
        {
            eprintln!("note: an earlier flush is not undone. Its point is before-flush:{index}");
        }
        history.state_at(position)
    })?;
    eprintln!("{}", state.describe());
    Ok(state)
}

/// Waits until the entries that the log has now are known to be committed. A member records that a
/// moment after it has replied, and until then `before-flush` would find an older flush.
fn wait_for_commit(disk: &FileDisk) -> Result<(), StoreError> {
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
        if last.min(*awaited.get_or_insert(last)) <= committed || started.elapsed() > COMMIT_TIMEOUT
        {
            break;
        }
        std::thread::sleep(COMMIT_POLL_INTERVAL);
    }
    Ok(())
}
