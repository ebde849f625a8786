//! Detects other processes that read the data directory. A backup can spend minutes copying files
//! one by one, so the log keeps the files that it has listed, within limits
//! (`replication/src/storage/dir/obsolete.rs`). inotify
//! reports every open and close of the directory, even from another container. This process opens
//! the directory once, before the watch starts.
//!
//! inotify coalesces consecutive identical events. With several concurrent readers, the watcher
//! therefore cannot tell which one has finished, so every reader eventually times out.
//!
//! `steadfast archive` reads files every few seconds, which would keep every reader active forever.
//! It therefore holds the file `lock` open while it reads, and reads in that time are ignored.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use steadfast_replication::ports::{Clock, Copying};

use super::SystemClock;
use super::disk::LOCK_FILE;

/// How long a reader is still considered active after it has closed the directory. Each file read
/// restarts the period. `cp` closes the directory as soon as it has listed the files.
pub(super) const GRACE: Duration = Duration::from_secs(60);
/// How long a reader is considered active if its close event may have been coalesced with another.
const UNCERTAIN_READER_TIMEOUT: Duration = Duration::from_secs(3600);
const BUFFER_BYTES: usize = 4096;

/// Tracks the external readers of a directory.
#[derive(Debug)]
pub(super) struct DirWatcher {
    inotify_fd: OwnedFd,
    grace: Duration,
    state: Mutex<WatchState>,
}

#[derive(Debug)]
struct WatchState {
    readers: Vec<DirReader>,
    /// When events were last polled. All unread events are newer.
    polled_at: Duration,
    /// Whether another process has the lock file open.
    is_archiving: bool,
    /// When [`DirWatcher::copying`] was first called.
    counts_from: Option<Duration>,
}

/// A process that has opened the directory.
#[derive(Clone, Copy, Debug)]
struct DirReader {
    /// An estimate of when the reader started: the time of the preceding poll.
    started: Duration,
    /// When the reader expires; `None` while it has the directory open.
    until: Option<Duration>,
    progress: Progress,
}

/// How far a reader has come with a copy. Events name no process, so a doubt keeps a reader copying.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    /// It has opened the directory since the last call of [`DirWatcher::copying`].
    New,
    /// It has read no file by that call, as is the case for `ls`.
    Listed,
    Copying,
    /// It has read the file `end-of-log`, or has made no copy.
    Done,
}

impl DirWatcher {
    /// Starts watching. Assumes one initial reader, because a backup may have started before this
    /// process.
    pub(super) fn new(directory: &Path, grace: Duration) -> io::Result<Self> {
        let inotify_fd = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let mask = WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::CLOSE | WatchFlags::ONLYDIR;
        // Ignore unlinked files, which are this process's temporary files.
        inotify::add_watch(&inotify_fd, directory, mask | WatchFlags::EXCL_UNLINK)?;
        let polled_at = SystemClock.monotonic();
        let initial = DirReader {
            started: polled_at,
            until: Some(polled_at + grace),
            progress: Progress::Done,
        };
        Ok(Self {
            inotify_fd,
            grace,
            state: Mutex::new(WatchState {
                readers: vec![initial],
                polled_at,
                is_archiving: false,
                counts_from: None,
            }),
        })
    }

    /// Returns how long the oldest active reader has been reading.
    pub(super) fn read_duration(&self) -> Option<Duration> {
        let state = self.poll();
        state.readers.iter().map(|reader| state.polled_at.saturating_sub(reader.started)).max()
    }

    /// Implements [`steadfast_replication::ports::Disk::copying`].
    pub(super) fn copying(&self) -> Copying {
        let mut state = self.poll();
        let now = state.polled_at;
        let from = *state.counts_from.get_or_insert(now);
        state
            .readers
            .iter_mut()
            .filter(|it| it.started < from)
            .for_each(|it| it.progress = Progress::Done);
        let copies = state
            .readers
            .iter()
            .filter(|it| matches!(it.progress, Progress::New | Progress::Copying));
        let age = copies.map(|it| now.saturating_sub(it.started)).max();
        state.advance(&[Progress::New], Progress::Listed);
        age.map_or(Copying::No, Copying::For)
    }

    fn poll(&self) -> MutexGuard<'_, WatchState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, started) = (SystemClock.monotonic(), state.polled_at);
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut events = inotify::Reader::new(self.inotify_fd.as_fd(), &mut buffer);
        // An error means that there are no more events.
        while let Ok(event) = events.next() {
            let flags = event.events();
            if let Some(name) = event.file_name() {
                state.record_progress(name.to_bytes(), flags);
            }
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                state.readers.push(DirReader {
                    started,
                    until: Some(now + self.grace),
                    progress: Progress::Copying,
                });
                state.is_archiving = false;
            } else if event.file_name().is_some_and(|name| name.to_bytes() == LOCK_FILE.as_bytes())
            {
                state.is_archiving = flags.contains(ReadFlags::OPEN);
            } else if flags.contains(ReadFlags::CLOSE_WRITE) {
                // This process has closed one of its files.
            } else if state.is_archiving
                && (event.file_name().is_some() || flags.contains(ReadFlags::ACCESS))
            {
                // The archiver keeps the directory open, so another process opens and closes it.
            } else if flags.contains(ReadFlags::ISDIR) && event.file_name().is_none() {
                if flags.contains(ReadFlags::OPEN) {
                    state.advance(&[Progress::Listed], Progress::Done);
                    state.readers.push(DirReader { started, until: None, progress: Progress::New });
                } else {
                    handle_close(&mut state.readers, now, self.grace);
                }
            } else if event.file_name().is_some() && !flags.contains(ReadFlags::OPEN) {
                // A file is being read, possibly by a reader that has already closed the directory.
                // Reads by this process also extend the grace period, but that only keeps files
                // around longer. Opening a file does not extend it. A busy node creates files
                // constantly, so it would otherwise never delete any.
                let deadline = now + self.grace;
                let closed = state.readers.iter_mut().filter_map(|reader| reader.until.as_mut());
                closed.for_each(|until| *until = (*until).max(deadline));
            }
        }
        state.polled_at = now;
        state.readers.retain(|reader| reader.until.is_none_or(|until| until > now));
        state
    }
}

impl WatchState {
    fn advance(&mut self, from: &[Progress], to: Progress) {
        let readers = self.readers.iter_mut().filter(|it| from.contains(&it.progress));
        readers.for_each(|it| it.progress = to);
    }

    fn record_progress(&mut self, file: &[u8], flags: ReadFlags) {
        if flags.intersects(ReadFlags::ACCESS | ReadFlags::CLOSE_NOWRITE) {
            self.advance(&[Progress::New, Progress::Listed], Progress::Copying);
        }
        if file == b"end-of-log" && flags.contains(ReadFlags::CLOSE_NOWRITE) && !self.is_archiving {
            let newest = self.readers.iter_mut().rev().find(|it| it.progress == Progress::Copying);
            newest.into_iter().for_each(|it| it.progress = Progress::Done);
        }
    }
}

/// Handles a close event for the directory, and attributes it to the most recent reader.
fn handle_close(readers: &mut [DirReader], now: Duration, grace: Duration) {
    let (deadline, uncertain_deadline) = (now + grace, now + UNCERTAIN_READER_TIMEOUT.max(grace));
    let may_be_open = |reader: &&mut DirReader| reader.until.is_none_or(|until| until > deadline);
    let mut open = readers.iter_mut().filter(may_be_open).rev();
    if let Some(last) = open.next() {
        last.until = Some(deadline);
    }
    open.for_each(|other| other.until = other.until.or(Some(uncertain_deadline)));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_copy_counts_until_it_has_read_the_end_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let [segment, end] = ["log-1", "end-of-log"].map(|name| directory.path().join(name));
        for file in [&segment, &end] {
            fs::write(file, "data").unwrap();
        }
        let watcher = DirWatcher::new(directory.path(), GRACE).unwrap();
        let is_copying = || [(); 2].map(|()| watcher.copying() != Copying::No);
        let list = || assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        assert_eq!(is_copying(), [false, false]);
        list();
        assert_eq!(is_copying(), [true, false], "a listing alone is no copy");
        list();
        fs::read(segment).unwrap();
        assert_eq!(is_copying(), [true, true]);
        fs::read(end).unwrap();
        assert_eq!(is_copying(), [false, false]);
    }

    /// Creating files does not postpone the deletion of old files, but reading files, as a backup
    /// does, postpones it.
    #[test]
    fn only_reading_a_file_extends_the_grace_period() {
        let directory = tempfile::tempdir().unwrap();
        let watcher = DirWatcher::new(directory.path(), GRACE).unwrap();
        let deadline = || {
            watcher.read_duration();
            watcher.state.lock().unwrap().readers[0].until
        };
        let first = deadline();
        fs::write(directory.path().join("segment"), b"content").unwrap();
        drop(tempfile::tempfile_in(&directory).unwrap());
        assert_eq!(deadline(), first);
        fs::read(directory.path().join("segment")).unwrap();
        assert!(deadline() > first);
    }

    #[test]
    fn reads_of_the_archiver_do_not_extend_the_grace_period() {
        let directory = tempfile::tempdir().unwrap();
        for name in [LOCK_FILE, "segment"] {
            fs::write(directory.path().join(name), b"content").unwrap();
        }
        let watcher = DirWatcher::new(directory.path(), GRACE).unwrap();
        let deadline_after_read = || {
            fs::read(directory.path().join("segment")).unwrap();
            watcher.read_duration();
            watcher.state.lock().unwrap().readers[0].until
        };
        let first = deadline_after_read();
        let lock = fs::File::open(directory.path().join(LOCK_FILE)).unwrap();
        assert_eq!(deadline_after_read(), first);
        drop(lock);
        assert!(deadline_after_read() > first);
    }

    /// A second node opens the lock file for writing, and the archiver for reading.
    #[test]
    fn reader_ends_while_or_after_another_process_has_the_lock_file_open() {
        let directory = tempfile::tempdir().unwrap();
        let watcher = DirWatcher::new(directory.path(), Duration::ZERO).unwrap();
        drop(fs::File::create(directory.path().join(LOCK_FILE)).unwrap());
        assert_eq!(watcher.read_duration(), None);
        assert!(!watcher.state.lock().unwrap().is_archiving);
        let _lock = fs::File::open(directory.path().join(LOCK_FILE)).unwrap();
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        assert_eq!(watcher.read_duration(), None);
    }

    /// Reading a single file does not count.
    #[test]
    fn open_directory_counts_as_a_reader() {
        let directory =
            std::env::temp_dir().join(format!("steadfast-readers-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("the directory can be created");
        let watcher = DirWatcher::new(&directory, Duration::ZERO).expect("inotify is available");
        fs::write(directory.join("file"), b"content").expect("the file can be written");
        assert_eq!(watcher.read_duration(), None);
        let listing = fs::read_dir(&directory).expect("the directory exists");
        assert!(watcher.read_duration().is_some());
        let second = fs::read_dir(&directory).expect("the directory exists");
        drop((fs::read(directory.join("file")).expect("the file exists"), second));
        assert!(watcher.read_duration().is_some(), "the first reader is still active");
        drop(listing);
        assert_eq!(watcher.read_duration(), None);
        fs::remove_dir_all(&directory).expect("the directory exists");
    }
}
