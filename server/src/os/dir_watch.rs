//! Who reads the data directory besides this process. A backup takes one file after another, for minutes; what it found in the list
//! must stay until it is through. The system tells when a directory is opened and closed, whoever does it, also from another container that
//! has the volume. This process itself opens it once, before it begins to listen.
//!
//! The system puts equal news that follow on each other together. So with several readers at a time it is a guess who of them has ended,
//! and nobody counts for ever.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use steadfast_replication::ports::Clock;

use super::SystemClock;

/// How long files stay after a reader has closed the directory, and nobody has read a file: `cp` closes it when it has the names.
pub(super) const GRACE: Duration = Duration::from_secs(60);
/// How long one counts who may have ended, unheard among others.
const UNSURE: Duration = Duration::from_secs(3600);
const BUFFER_BYTES: usize = 4096;

/// See the file's head.
#[derive(Debug)]
pub(super) struct Readers {
    news: OwnedFd,
    grace: Duration,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    reading: Vec<Reading>,
    /// When the system was asked last: what it tells next came after that.
    asked: Duration,
}

/// Somebody who has opened the directory.
#[derive(Clone, Copy, Debug)]
struct Reading {
    /// Not later than that.
    began: Duration,
    /// When it counts no more; none while it is open.
    until: Option<Duration>,
}

impl Readers {
    /// Listens from now on. Somebody may have begun while a process before this one held the directory.
    pub(super) fn of(directory: &Path, grace: Duration) -> io::Result<Self> {
        let news = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let wanted =
            WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::CLOSE_NOWRITE | WatchFlags::ONLYDIR;
        // Files without a name are this process's temporary ones.
        inotify::add_watch(&news, directory, wanted | WatchFlags::EXCL_UNLINK)?;
        let asked = SystemClock.monotonic();
        let before = Reading { began: asked, until: Some(asked + grace) };
        Ok(Self { news, grace, known: Mutex::new(Known { reading: vec![before], asked }) })
    }

    /// Since when the first of them has been reading.
    pub(super) fn read_for(&self) -> Option<Duration> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, began) = (SystemClock.monotonic(), known.asked);
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut news = inotify::Reader::new(self.news.as_fd(), &mut buffer);
        // An error says that there is nothing more.
        while let Ok(told) = news.next() {
            let what = told.events();
            if what.contains(ReadFlags::QUEUE_OVERFLOW) {
                known.reading.push(Reading { began, until: Some(now + self.grace) });
            } else if what.contains(ReadFlags::ISDIR) && told.file_name().is_none() {
                if what.contains(ReadFlags::OPEN) {
                    known.reading.push(Reading { began, until: None });
                } else {
                    one_ended(&mut known.reading, now, self.grace);
                }
            } else if told.file_name().is_some() && !what.contains(ReadFlags::OPEN) {
                // A file is being read, and whoever does it may have closed the directory. It may be this process: files stay longer then.
                // Opening a file does not count: a busy node creates files all the time, and would never delete any.
                let ends = now + self.grace;
                let closed = known.reading.iter_mut().filter_map(|reading| reading.until.as_mut());
                closed.for_each(|until| *until = (*until).max(ends));
            }
        }
        known.asked = now;
        known.reading.retain(|reading| reading.until.is_none_or(|until| until > now));
        known.reading.iter().map(|reading| now.saturating_sub(reading.began)).max()
    }
}

/// The directory was closed by one of those who have it open: the one who came last, as far as anybody can tell.
fn one_ended(reading: &mut [Reading], now: Duration, grace: Duration) {
    let (ends, unsure) = (now + grace, now + UNSURE.max(grace));
    let may_be_open = |one: &&mut Reading| one.until.is_none_or(|until| until > ends);
    let mut open = reading.iter_mut().filter(may_be_open).rev();
    if let Some(last) = open.next() {
        last.until = Some(ends);
    }
    open.for_each(|other| other.until = other.until.or(Some(unsure)));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Files that the node creates do not postpone the deletion of old ones. Files that a backup reads do.
    #[test]
    fn only_reading_a_file_extends_the_grace_period() {
        let directory = tempfile::tempdir().unwrap();
        let readers = Readers::of(directory.path(), GRACE).unwrap();
        let deadline = || {
            readers.read_for();
            readers.known.lock().unwrap().reading[0].until
        };
        let first = deadline();
        fs::write(directory.path().join("segment"), b"content").unwrap();
        drop(tempfile::tempfile_in(&directory).unwrap());
        assert_eq!(deadline(), first);
        fs::read(directory.path().join("segment")).unwrap();
        assert!(deadline() > first);
    }

    /// Who has the directory open is seen, and that it was closed; who reads a file of it is not meant.
    #[test]
    fn readers_are_seen() {
        let directory =
            std::env::temp_dir().join(format!("steadfast-readers-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("there is room");
        let readers = Readers::of(&directory, Duration::ZERO).expect("this system tells");
        fs::write(directory.join("file"), b"content").expect("there is room");
        assert_eq!(readers.read_for(), None);
        let listing = fs::read_dir(&directory).expect("it is there");
        assert!(readers.read_for().is_some());
        let second = fs::read_dir(&directory).expect("it is there");
        drop((fs::read(directory.join("file")).expect("it is there"), second));
        assert!(readers.read_for().is_some(), "the first has not ended");
        drop(listing);
        assert_eq!(readers.read_for(), None);
        fs::remove_dir_all(&directory).expect("it is there");
    }
}
