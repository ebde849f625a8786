//! The allowance for connections that have never logged in. Their memory is counted apart from the
//! budget, so they neither wait for other clients nor make them wait. When there are too many, old
//! ones are closed, so that a new client can always try its password. They also share a limit on the
//! rate of their input.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::{Budget, Pool};
use crate::client::Client;

/// The memory that unauthenticated connections may use even if the budget is exhausted.
const ALLOWANCE_BYTES: usize = 2 << 20;
/// The buffers that a login needs. Only connections within this size may exceed the allowance, by
/// borrowing free memory from the budget.
const LOGIN_BYTES_MAX: usize = 4 << 10;
/// The lines of input that each connection may send at once, which is enough for a login. The time to
/// parse and answer input depends on its lines much more than on its bytes.
const LOGIN_LINES: usize = 100;
/// All connections together may send this many further lines per second.
const LINES_PER_SECOND: usize = 8000;
/// Each read counts as at least this many lines, because of its system calls.
const READ_LINES_MIN: usize = 4;

/// The clients that have never logged in.
#[derive(Debug, Default)]
pub(super) struct UnauthenticatedClients {
    by_ip: RefCell<BTreeMap<Option<IpAddr>, BTreeSet<u64>>>,
    /// The lines that each client has sent.
    received: RefCell<BTreeMap<u64, usize>>,
    /// The input that counts against the rate limit. It falls by `LINES_PER_SECOND`.
    recent_lines: Cell<usize>,
    /// The clients that wait to read, as `(received lines, ID)`.
    throttled: RefCell<BTreeSet<(usize, u64)>>,
}

impl UnauthenticatedClients {
    pub(super) fn insert(&self, ip: Option<IpAddr>, id: u64) {
        self.by_ip.borrow_mut().entry(ip).or_default().insert(id);
    }

    pub(super) fn remove(&self, ip: Option<IpAddr>, id: u64) {
        let mut by_ip = self.by_ip.borrow_mut();
        if by_ip.get_mut(&ip).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            by_ip.remove(&ip);
        }
        let received = self.received.borrow_mut().remove(&id).unwrap_or(0);
        self.throttled.borrow_mut().remove(&(received, id));
    }

    /// Returns whether a client may read from its socket now. If not, it is woken later.
    pub(super) fn admit_read(&self, id: u64) -> bool {
        let received = self.received.borrow().get(&id).copied().unwrap_or(0);
        let is_admitted = received < LOGIN_LINES || self.recent_lines.get() < LINES_PER_SECOND;
        if is_admitted {
            self.throttled.borrow_mut().remove(&(received, id));
        } else {
            self.throttled.borrow_mut().insert((received, id));
        }
        is_admitted
    }

    pub(super) fn record_read(&self, id: u64, input: &[u8]) {
        let lines = input.split_inclusive(|byte| *byte == b'\n').count().max(READ_LINES_MIN);
        let mut all = self.received.borrow_mut();
        let received = all.entry(id).or_default();
        if *received >= LOGIN_LINES {
            self.recent_lines.set(self.recent_lines.get() + lines);
        }
        *received += lines;
    }

    fn next_to_close(&self) -> Option<u64> {
        let by_ip = self.by_ip.borrow();
        by_ip.values().max_by_key(|ids| (ids.len(), Reverse(ids.first())))?.first().copied()
    }
}

impl Budget {
    /// Closes the oldest unauthenticated connection of the address that has the most. Returns false
    /// if there is none.
    pub(crate) fn displace_unauthenticated(&self) -> bool {
        let client = self.unauthenticated.next_to_close().and_then(|id| self.client(id));
        client.inspect(|client| displace(client)).is_some()
    }

    /// Enforces the allowance after the unauthenticated `client` was served.
    #[cold]
    pub(crate) fn check_unauthenticated(&self, client: &Client) {
        if client.account.total() > LOGIN_BYTES_MAX
            && self.unauthenticated_bytes() > ALLOWANCE_BYTES
        {
            displace(client);
        }
        self.limit_unauthenticated();
    }

    /// Closes unauthenticated connections until they borrow at most half of the free memory.
    pub(crate) fn limit_unauthenticated(&self) {
        while self.unauthenticated_bytes() > self.unauthenticated_bytes_max()
            && self.displace_unauthenticated()
        {}
    }

    /// Allows the input for `elapsed`, and wakes the throttled clients that have sent the least.
    pub(crate) fn resume_unauthenticated(&self, elapsed: Duration) {
        let UnauthenticatedClients { recent_lines, throttled, .. } = &self.unauthenticated;
        let allowed = elapsed.as_millis() as usize * LINES_PER_SECOND / 1000;
        recent_lines.set(recent_lines.get().saturating_sub(allowed));
        let reads = LINES_PER_SECOND.saturating_sub(recent_lines.get()) / READ_LINES_MIN;
        let ids = std::iter::from_fn(|| throttled.borrow_mut().pop_first()).take(reads);
        ids.filter_map(|(_, id)| self.client(id)).for_each(|it| it.replies.borrow_mut().wake());
    }

    pub(super) fn unauthenticated_bytes(&self) -> usize {
        self.pool(Pool::Unauthenticated).get()
    }

    pub(super) fn unauthenticated_bytes_max(&self) -> usize {
        // Apply may take the unused part of the data capacity at any time.
        ALLOWANCE_BYTES + self.available().min(self.guaranteed) / 2
    }
}

fn displace(client: &Client) {
    client.disconnect();
    client.account.displace();
}
