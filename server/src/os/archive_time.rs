//! Tells a node up to which time `steadfast archive` has stored its log. The archiver locks the byte of
//! the data directory whose offset is that time. Such a lock needs no write access, works across
//! containers, and does not advance while its owner hangs.

use std::fs::File;

#[cfg(target_os = "linux")]
use nix::fcntl::FcntlArg::F_OFD_SETLK as SET_LOCK; // survives the closing of other handles
#[cfg(not(target_os = "linux"))]
use nix::fcntl::FcntlArg::F_SETLK as SET_LOCK;
use nix::fcntl::{FcntlArg, fcntl};

/// A length of 0 covers all later offsets.
fn range(kind: impl Into<i32>, start: u64, length: i64) -> libc::flock {
    let (l_type, l_whence) = (kind.into() as i16, libc::SEEK_SET as i16);
    libc::flock { l_type, l_whence, l_start: start as i64, l_len: length, l_pid: 0 }
}

/// Announces a Unix time in milliseconds, for as long as `directory` is open.
pub(super) fn announce(directory: &File, unix_ms: u64) {
    // After a failure, the node only shows an earlier time for its last backup.
    let _ = fcntl(directory, SET_LOCK(&range(libc::F_UNLCK, 0, 0)));
    let _ = fcntl(directory, SET_LOCK(&range(libc::F_RDLCK, unix_ms, 1)));
}

/// Returns the latest time that another process announces.
pub(super) fn latest(directory: &File) -> Option<u64> {
    let next = |from: u64| {
        let mut lock = range(libc::F_WRLCK, from, 0);
        fcntl(directory, FcntlArg::F_GETLK(&mut lock)).ok()?;
        (lock.l_len == 1).then_some(lock.l_start as u64)
    };
    std::iter::successors(next(0), |found| next(found + 1)).last()
}
