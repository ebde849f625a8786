//! Asks the kernel whether a client has closed its socket, because tokio may learn of that only after the
//! next write.

use std::cell::Cell;
use std::os::fd::BorrowedFd;

use rustix::event::{PollFd, Timespec, poll};

use super::platform::PEER_CLOSED;

/// `is_watched` belongs to the socket, and is false at first.
pub(super) fn has_peer_closed(socket: BorrowedFd<'_>, is_watched: &Cell<bool>) -> bool {
    if !is_watched.get() {
        is_watched.set(watch::add(socket));
    } else if watch::are_all_open() {
        return false;
    }
    let mut sockets = [PollFd::new(&socket, PEER_CLOSED)];
    poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// One system call covers the sockets of all workers. A call for each reply would make a queue 7% slower.
#[cfg(target_os = "linux")]
mod watch {
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

    use super::{BorrowedFd, Cell, Timespec};
    use crate::os::platform::time_since_boot;

    /// How long an answer holds. The end of a connection takes about as long to cross a local network.
    const VALID_FOR: Duration = Duration::from_micros(50);

    thread_local! {
        static EPOLL: Option<OwnedFd> = epoll::create(CreateFlags::CLOEXEC).ok();
        static OPEN_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    /// Watches a socket until this process closes it. Returns false if that is not possible.
    pub(super) fn add(socket: BorrowedFd<'_>) -> bool {
        let add = |epoll: &OwnedFd| {
            epoll::add(epoll, socket, EventData::new_u64(0), EventFlags::RDHUP).is_ok()
        };
        OPEN_UNTIL.set(Duration::ZERO);
        EPOLL.with(|epoll| epoll.as_ref().is_some_and(add))
    }

    pub(super) fn are_all_open() -> bool {
        let now = time_since_boot();
        let is_quiet = |epoll: &OwnedFd| {
            let mut events = [MaybeUninit::uninit()];
            let found = epoll::wait(epoll, &mut events, Some(&Timespec::default()));
            found.is_ok_and(|(events, _)| events.is_empty())
        };
        if now >= OPEN_UNTIL.get() && EPOLL.with(|epoll| epoll.as_ref().is_some_and(is_quiet)) {
            OPEN_UNTIL.set(now + VALID_FOR);
        }
        now < OPEN_UNTIL.get()
    }
}

#[cfg(not(target_os = "linux"))]
mod watch {
    pub(super) const fn add(_socket: super::BorrowedFd<'_>) -> bool {
        false
    }

    pub(super) const fn are_all_open() -> bool {
        false
    }
}
