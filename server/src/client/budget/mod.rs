//! The memory that this node may allocate for its own clients, all of them together (`docs/decisions/2026-12-26-client-memory-budget.md`).
//!
//! Clients get a guaranteed share of the memory limit, plus the memory that data do not use. Memory is charged to a client's [`Account`]
//! before it is allocated. A connection that can wait for memory does so: it stops reading, or delays a read. A reply to a write and a
//! message cannot wait, so they close the connection with the most output. The budget never changes the outcome of a logged write.

mod account;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

pub(crate) use account::{Account, Need, Verdict};

use super::Client;

/// A client that holds less is not disconnected to free memory.
const EVICTABLE_BYTES_MIN: usize = 64 << 10;
/// Waiting connections that one pass may skip because they need more than is free.
const SKIPPED_MAX: usize = 16;
/// The fraction of the guaranteed share that is kept for allocations that cannot wait.
const HEADROOM_DIVISOR: usize = 16;
/// The guaranteed share of a node whose memory is not limited.
const UNLIMITED_BYTES: usize = usize::MAX / 4;

/// The memory budget of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    guaranteed: usize,
    /// The memory set aside for data. Clients borrow the part that data do not use.
    data_room: usize,
    /// The most that data have used since the allocator last returned free memory to the system.
    data_peak: Cell<usize>,
    /// Bytes of data that may be evicted for one large request or reply.
    evictable: Cell<usize>,
    limit: Cell<usize>,
    /// The limit for allocations that can wait.
    usable: Cell<usize>,
    used: Cell<usize>,
    /// The parts of `used` that belong to no single client.
    queue_bytes: Cell<usize>,
    tracking_bytes: Cell<usize>,
    /// The fixed cost of all connections.
    connection_bytes: Cell<usize>,
    /// The one client whose input may grow into the second half of the budget, and the size of that input. Without this rule, many
    /// half-read requests could fill the budget and none could finish.
    uploader: Cell<Option<(u64, usize)>>,
    clients: RefCell<BTreeMap<u64, Weak<Client>>>,
    /// IDs of the clients that wait for memory, oldest first.
    waiters: RefCell<VecDeque<u64>>,
    /// Time since a waiting client last got memory.
    waited: Cell<Duration>,
}

impl Budget {
    /// A budget of `guaranteed` bytes, or an unlimited one, plus the unused part of `data_room`.
    pub(crate) fn new(guaranteed: Option<u64>, data_room: u64) -> Rc<Self> {
        let guaranteed = guaranteed.map_or(UNLIMITED_BYTES, |bytes| bytes as usize);
        let budget = Self { guaranteed, data_room: data_room as usize, ..Self::default() };
        budget.set_data_peak(0);
        Rc::new(budget)
    }

    /// The bytes that clients may use at present.
    pub(crate) fn limit(&self) -> usize {
        self.limit.get()
    }

    /// The most that one request or one read reply may need, if keys are evicted for it.
    #[inline]
    pub(crate) fn attainable(&self) -> usize {
        self.usable() + self.evictable.get()
    }

    /// Sets the bytes of data that may be evicted for one large request or reply.
    pub(crate) fn set_evictable(&self, bytes: u64) {
        self.evictable.set(bytes as usize);
    }

    /// Bytes of data to evict for the first waiting client whose need exceeds the whole budget; `None` if there is no such client.
    pub(crate) fn bytes_to_evict(&self) -> Option<u64> {
        let waiters = self.waiters.borrow();
        let needs = waiters.iter().take(SKIPPED_MAX).filter_map(|id| self.waiter(*id));
        let total = needs.map(|(_, need)| need.total()).find(|total| *total > self.usable())?;
        // The margin lets `shrink_data` take effect, and absorbs writes that arrive meanwhile.
        Some((total - self.usable() + self.guaranteed / 2) as u64)
    }

    /// The bytes that clients have borrowed from the memory for data. Requests on their way into the log are charged by the state machine.
    pub(crate) fn borrowed(&self) -> u64 {
        (self.used.get() - self.queue_bytes.get()).saturating_sub(self.guaranteed) as u64
    }

    /// The most that one request or one read reply may need without an eviction.
    #[inline]
    pub(crate) fn usable(&self) -> usize {
        self.usable.get()
    }

    /// The bytes that are not charged yet.
    pub(crate) fn available(&self) -> usize {
        self.limit().saturating_sub(self.used.get())
    }

    /// The bytes that a read or a node-local command may allocate while it runs, if it frees them before the next command. No entry is
    /// applied meanwhile, so it can also use part of the memory that is set aside for applying.
    #[inline]
    pub(crate) fn read_bytes(&self) -> u64 {
        (self.available() + self.guaranteed) as u64
    }

    /// The bytes that the reads of one logged request may allocate. They cannot wait for memory, so they always get some.
    pub(crate) fn logged_read_bytes(&self) -> u64 {
        self.available().max(self.guaranteed / 4) as u64
    }

    /// Whether at least half of the budget is free, so that connections may keep spare buffers.
    #[inline]
    pub(crate) fn is_plentiful(&self) -> bool {
        self.used.get() <= self.limit() / 2
    }

    /// Whether only allocations that cannot wait may still be made.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used.get() > self.usable()
    }

    /// Whether another connection with this fixed cost can be accepted. Connections may use half of the budget.
    pub(crate) fn admits_connection(&self, bytes: usize) -> bool {
        self.connection_bytes.get() + bytes <= self.limit() / 2
    }

    /// Makes a client known, so that it can be woken or disconnected.
    pub(super) fn register(&self, client: &Rc<Client>) {
        self.clients.borrow_mut().insert(client.id, Rc::downgrade(client));
    }

    /// Charges the requests that are on their way into the log.
    #[inline]
    pub(crate) fn set_queue_bytes(&self, bytes: usize) {
        self.recharge(&self.queue_bytes, bytes);
    }

    /// Charges the table of client-side caching.
    pub(crate) fn set_tracking_bytes(&self, bytes: usize) {
        self.recharge(&self.tracking_bytes, bytes);
    }

    /// Records that data use `bytes`. If they have grown into memory that clients borrowed, the largest clients are disconnected.
    #[inline]
    pub(crate) fn grow_data(&self, bytes: u64) {
        if bytes as usize > self.data_peak.get() {
            self.set_data_peak(bytes as usize);
            let excess = (self.used.get() - self.queue_bytes.get()).saturating_sub(self.limit());
            if excess > 0 {
                evict(self.largest(|client| client.account.total()), excess);
            }
        }
    }

    /// Lends clients the memory that data no longer use, if that is a lot. Returns whether it did: the caller must then make the
    /// allocator return its free memory to the system, because large buffers cannot reuse the gaps between small values.
    pub(crate) fn shrink_data(&self, bytes: u64) -> bool {
        let has_shrunk = bytes as usize + self.guaranteed / 2 < self.data_peak.get();
        if has_shrunk {
            self.set_data_peak(bytes as usize);
        }
        has_shrunk
    }

    /// Gives free memory to waiting clients, oldest first, and wakes them.
    #[inline]
    pub(crate) fn serve_waiters(&self) {
        let mut skipped = 0;
        while skipped < SKIPPED_MAX {
            let Some(id) = self.waiters.borrow().get(skipped).copied() else { return };
            if let Some((client, need)) = self.waiter(id) {
                if !self.allows(id, need, true) {
                    skipped += 1;
                    continue;
                }
                self.waited.set(Duration::ZERO);
                decide(&client, Verdict::Granted);
            }
            self.unlist(skipped);
        }
    }

    /// Counts `elapsed` as waiting time. When no waiting client got memory for `timeout`, disconnects the clients that hold it. If that
    /// would not be enough, refuses the waiting clients, unless the log `is_draining` and will release memory.
    pub(crate) fn expire_waiters(
        &self,
        elapsed: Duration,
        timeout: Duration,
        mut is_draining: bool,
    ) {
        let waited = if self.waiters.borrow().is_empty() {
            Duration::ZERO
        } else {
            self.waited.get() + elapsed
        };
        self.waited.set(if waited < timeout { waited } else { Duration::ZERO });
        if waited < timeout || waited.is_zero() {
            return;
        }
        let waiters: Vec<_> =
            self.waiters.borrow().iter().filter_map(|id| self.waiter(*id)).collect();
        let (behind, waiters): (Vec<_>, Vec<_>) =
            waiters.into_iter().partition(|(client, _)| client.replies.borrow().unsent() > 0);
        for (client, _) in
            behind.iter().filter(|(client, _)| !client.account.has_sent_since_asked())
        {
            client.replies.borrow_mut().evict(); // it does not read its replies, and the node cannot accept more from it
            is_draining = true;
        }
        let is_held_up =
            |client: &Client| client.account.is_held_up() || client.replies.borrow().is_parked();
        let holders =
            self.largest(|client| if is_held_up(client) { 0 } else { client.account.total() });
        let evictable: usize = holders.iter().map(|(bytes, _)| bytes).sum();
        let mut missing = 0;
        for (client, need) in waiters {
            let with_this =
                missing + (self.used.get() + need.extra()).saturating_sub(self.usable());
            if with_this == 0 {
                decide(&client, Verdict::Granted);
            } else if with_this <= evictable {
                missing = with_this;
            } else if !is_draining {
                decide(&client, Verdict::Refused);
            }
            is_draining |= with_this <= evictable;
        }
        evict(holders, missing);
    }

    /// Whether the used memory equals the sum of all charges. It visits every client, so it is for debug assertions.
    pub(crate) fn is_balanced(&self) -> bool {
        let clients = self.clients.borrow();
        let charged: usize =
            clients.values().filter_map(Weak::upgrade).map(|client| client.account.charged()).sum();
        self.used.get() == charged + self.queue_bytes.get() + self.tracking_bytes.get()
    }

    /// Whether a client whose request can wait gets memory now. `is_next` is set when no other client is ahead of it.
    fn allows(&self, id: u64, need: Need, is_next: bool) -> bool {
        let used = self.used.get() + need.extra();
        if used > self.usable() {
            return false;
        }
        let Need::Input { total, .. } = need else { return true };
        match self.uploader.get() {
            Some((uploader, bytes)) => uploader == id || used - bytes <= self.limit() / 2,
            None if used <= self.limit() / 2 => true,
            None if is_next => {
                self.uploader.set(Some((id, total - need.extra())));
                true
            }
            None => false,
        }
    }

    /// Whether `extra` more bytes fit. If not, first disconnects clients whose output is larger than `size`.
    fn make_room(&self, extra: usize, size: usize) -> bool {
        let missing = (self.used.get() + extra).saturating_sub(self.limit());
        if missing > 0 {
            let larger =
                |client: &Client| Some(client.account.output()).filter(|bytes| *bytes > size);
            evict(self.largest(|client| larger(client).unwrap_or(0)), missing);
        }
        self.used.get() + extra <= self.limit()
    }

    /// Whether a receiver of messages with `size` bytes of output may get `extra` more. All receivers together may use half of the budget,
    /// so that slow ones do not hold up other clients. Receivers with more output are disconnected first.
    fn make_room_for_backlog(&self, extra: usize, size: usize) -> bool {
        let total = || {
            self.clients
                .borrow()
                .values()
                .filter_map(Weak::upgrade)
                .map(|client| client.account.messages())
                .sum()
        };
        let missing = |total: usize| (total + extra).saturating_sub(self.limit() / 2);
        if missing(self.used.get()) == 0 {
            return true;
        }
        let larger =
            |client: &Client| Some(client.account.messages()).filter(|bytes| *bytes > size);
        evict(self.largest(|client| larger(client).unwrap_or(0)), missing(total()));
        missing(total()) == 0
    }

    /// The clients that may be disconnected, with their sizes, largest first.
    fn largest(&self, size: impl Fn(&Client) -> usize) -> Vec<(usize, Rc<Client>)> {
        let clients = self.clients.borrow();
        let sized =
            clients.values().filter_map(Weak::upgrade).map(|client| (size(&client), client));
        let mut all: Vec<_> = sized
            .filter(|(bytes, client)| *bytes >= EVICTABLE_BYTES_MIN && client.is_evictable())
            .collect();
        all.sort_by_key(|(bytes, _)| Reverse(*bytes));
        all
    }

    fn client(&self, id: u64) -> Option<Rc<Client>> {
        self.clients.borrow().get(&id)?.upgrade()
    }

    /// The client with this ID and its need, if it still waits.
    fn waiter(&self, id: u64) -> Option<(Rc<Client>, Need)> {
        let client = self.client(id)?;
        let need = client.account.need()?;
        Some((client, need))
    }

    fn unlist(&self, position: usize) {
        let id = self.waiters.borrow_mut().remove(position);
        if let Some(client) = id.and_then(|id| self.client(id)) {
            client.account.unlist();
        }
    }

    fn set_data_peak(&self, bytes: usize) {
        self.data_peak.set(bytes);
        self.limit.set(self.guaranteed + self.data_room.saturating_sub(bytes));
        self.usable.set(self.limit() - self.guaranteed / HEADROOM_DIVISOR);
    }

    /// Sets one part of `used` to a new size.
    #[inline]
    fn recharge(&self, part: &Cell<usize>, bytes: usize) {
        debug_assert!(part.get() <= self.used.get(), "each charge is part of the used memory");
        self.used.set(self.used.get() - part.replace(bytes) + bytes);
    }
}

/// Ends a client's wait for memory.
fn decide(client: &Client, verdict: Verdict) {
    client.account.decide(verdict);
    client.replies.borrow_mut().wake();
}

/// Disconnects clients, in the given order, until their sizes add up to `bytes`.
fn evict(clients: Vec<(usize, Rc<Client>)>, mut bytes: usize) {
    for (size, client) in clients {
        if bytes == 0 {
            return;
        }
        client.replies.borrow_mut().evict();
        bytes = bytes.saturating_sub(size);
    }
}

#[cfg(test)]
mod tests;
