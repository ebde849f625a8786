//! Opens the history of a data directory or an archive for a tool. Shows progress, and keeps the
//! tool from taking memory that a running node needs.

use std::cell::Cell;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::{HistoryReader, LogRecord, StoreError};
use steadfast_server::config::Config;
use steadfast_server::history::{History, HistoryError, PastState, Point, Progress};
use steadfast_server::import::PROGRESS_INTERVAL;
use steadfast_server::os::{FileDisk, LOCK_FILE, SystemClock, detect_memory_limit};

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

/// A memory limit that applies to this process and a running node together.
struct SharedMemoryLimit {
    node_pid: String,
    bytes: u64,
}

impl SharedMemoryLimit {
    /// Returns the limit if the process that holds `lock` is in this process's cgroup. A node in
    /// another container is not listed in /proc/locks.
    fn find(lock: &Path) -> Option<Self> {
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let cgroup = |pid: &str| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
        let inode = fs::metadata(lock).ok()?.ino();
        let node_pid = lock_holders(&locks, inode).find(|pid| cgroup(pid) == cgroup("self"))?;
        let mut config = Config::default();
        detect_memory_limit(&mut config);
        let bytes = Some(config.memory_limit).filter(|bytes| *bytes > 0)?;
        // One entry can allocate a lot between two checks. The kernel must then kill this process,
        // not the node. The checks still apply if this fails.
        let _ = fs::write("/proc/self/oom_score_adj", "1000");
        Some(Self { node_pid: node_pid.to_owned(), bytes })
    }

    fn check(&self) -> Result<(), String> {
        let (node, tool) = (anonymous_bytes(&self.node_pid), anonymous_bytes("self"));
        if fits(self.bytes, node, tool) {
            return Ok(());
        }
        Err(format!(
            "this tool shares a memory limit of {} MiB with the running node, which uses {} MiB, and \
             the replay would take memory that the node needs. Nothing was changed. Run the same \
             command in its own container: docker run --rm --volumes-from NODE:ro --network \
             container:NODE -e REDIS_PASSWORD IMAGE steadfast ...",
            self.bytes >> 20,
            node >> 20
        ))
    }
}

/// The tool's memory counts twice, because the node needs as much again for the restored keys. An
/// eighth of the limit stays free for the node's clients.
const fn fits(limit: u64, node: u64, tool: u64) -> bool {
    node + 2 * tool <= limit - limit / 8
}

/// Returns the ids of the processes in /proc/locks that have locked a file with this inode number.
fn lock_holders(locks: &str, inode: u64) -> impl Iterator<Item = &str> {
    locks.lines().filter_map(move |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, "WRITE", pid, file, ..] if file.ends_with(&format!(":{inode}")) => {
            Some(pid)
        }
        _ => None,
    })
}

/// Returns the resident memory of a process that the kernel cannot reclaim, or 0 if it has exited.
fn anonymous_bytes(pid: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        .map_or(0, |kib: u64| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_leaves_memory_for_the_node_and_the_restored_keys() {
        assert!(fits(256, 24, 100) && !fits(256, 24, 101) && !fits(256, 225, 0));
    }

    #[test]
    fn lock_holder_and_its_memory_are_found() {
        let locks = "1: POSIX  ADVISORY  WRITE 5 fe:01:77 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 6 fe:01:177 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 7 fe:01:77 0 EOF\n";
        assert_eq!(lock_holders(locks, 77).collect::<Vec<_>>(), ["7"]);
        assert!(anonymous_bytes("self") > 0);
    }
}
