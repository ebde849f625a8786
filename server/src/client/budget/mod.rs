//! The memory budget shared by all clients of this node.
//!
//! Clients get a guaranteed share of the memory limit, plus any memory that the data set does not
//! use. Memory is charged to a client's [`Account`] before it is allocated.
//!
//! When memory is short, a connection waits if it can: it stops reading from its socket, or delays
//! a read command. Replies to writes and push messages cannot wait. The former may briefly exceed the
//! budget. Otherwise the connection with the most output is closed.
//! The budget never changes the outcome of a logged write.

mod account;
mod demand;
mod unauthenticated;
mod uploads;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use steadfast_core::state::memory::deletion_bytes_max;

pub(crate) use account::{Account, MemoryDecision, MemoryRequest};
pub(crate) use demand::Demand;
pub(crate) use uploads::InputClass;

use unauthenticated::UnauthenticatedClients;

use super::Client;

/// Clients that use less than this are never disconnected to free memory.
const EVICTABLE_BYTES_MIN: usize = 64 << 10;
/// Maximum number of waiters that one pass may skip because they need more memory than is free.
const SKIPPED_MAX: usize = 16;
/// Divide the guaranteed share by this value to get the headroom for urgent allocations.
const HEADROOM_DIVISOR: usize = 16;
/// The guaranteed share of a node whose memory is not limited.
const UNLIMITED_BYTES: usize = usize::MAX / 4;

/// The total to which a charge is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pool {
    Budget,
    Unauthenticated,
}

/// The memory budget of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    guaranteed: usize,
    /// The memory reserved for the data set. Clients borrow the unused part.
    data_capacity: usize,
    /// Peak size of the data set since the allocator last returned free memory to the system.
    data_peak: Cell<usize>,
    /// The size to which eviction can reduce the data, if the policy evicts.
    data_min: Cell<Option<usize>>,
    demand: Cell<Demand>,
    /// Set while a request in the proposal queue needs the memory that was evicted for it.
    is_room_reserved: Cell<bool>,
    /// How far clients that make progress may exceed the budget instead of being disconnected.
    spill_bytes_max: usize,
    /// The output that is within that allowance. It does not count as used, or the other clients would
    /// wait for it, or have its client disconnected.
    reply_excess: Cell<usize>,
    /// The part of `limit` that was added for a large deletion.
    deletion_bytes: Cell<usize>,
    limit: Cell<usize>,
    /// The limit for allocations that can wait.
    usable: Cell<usize>,
    /// The sum of the charges in each [`Pool`].
    used: [Cell<usize>; 2],
    unauthenticated: UnauthenticatedClients,
    /// The parts of `used` that are not charged to a specific client.
    queue_bytes: Cell<usize>,
    tracking_bytes: Cell<usize>,
    link_bytes: Cell<usize>,
    search_bytes: Cell<usize>,
    /// The fixed cost of all connections.
    connection_bytes: Cell<usize>,
    /// The ID and input size of the only client whose input may grow into the second half of the
    /// budget. Without this rule, many partially received requests could fill the budget and none
    /// could finish.
    uploader: Cell<Option<(u64, usize)>>,
    clients: RefCell<BTreeMap<u64, Weak<Client>>>,
    /// IDs of the clients that are waiting for memory, oldest first.
    waiters: RefCell<VecDeque<u64>>,
    /// Time since a waiting client last got memory.
    waited: Cell<Duration>,
    /// The time by which stalled requests are measured.
    clock: Cell<Duration>,
    stall_timeout: Cell<Duration>,
    /// How often the stall timeout has been halved, and when a stalled request last expired.
    last_expiry: Cell<(u32, Duration)>,
}

impl Budget {
    /// Creates a budget of `guaranteed` bytes (unlimited if `None`), plus the unused part of
    /// `data_capacity`. If the node can place memory in a file, replies may exceed the budget.
    pub(crate) fn new(guaranteed: Option<u64>, data_capacity: u64, can_spill: bool) -> Rc<Self> {
        let guaranteed = guaranteed.map_or(UNLIMITED_BYTES, |bytes| bytes as usize);
        let spill_bytes_max =
            if can_spill { deletion_bytes_max(data_capacity) as usize } else { 0 };
        let data_capacity = data_capacity as usize;
        let budget = Self { guaranteed, data_capacity, spill_bytes_max, ..Self::default() };
        budget.set_data_peak(0);
        Rc::new(budget)
    }

    /// Returns the current limit for all clients, in bytes.
    pub(crate) fn limit(&self) -> usize {
        self.limit.get()
    }

    /// Returns a size that no request can exceed, even with evictions or as a large deletion.
    #[inline]
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.guaranteed
            + self.data_capacity
            + deletion_bytes_max(self.data_capacity as u64) as usize
    }

    /// Like [`Self::usable`], but without the part that only a large deletion may use.
    pub(crate) fn own_usable(&self) -> usize {
        self.usable() - self.deletion_bytes.get()
    }

    /// Like [`Self::limit`], but without the part that only a large deletion may use.
    fn own_limit(&self) -> usize {
        self.limit() - self.deletion_bytes.get()
    }

    /// Raises the limit so that a deletion can get `extra` more bytes. The limit also covers the
    /// buffers of the requests that wait for this one. Returns false if earlier requests must
    /// finish first.
    fn raise_for_deletion(&self, extra: usize, excess_max: usize) -> bool {
        let needed = (self.used() + extra).saturating_sub(self.own_usable());
        let fits = needed <= excess_max + self.guaranteed / 4 * 3;
        if fits && needed > 0 {
            self.set_deletion_bytes(self.deletion_bytes.get().max(needed + self.guaranteed / 4));
        }
        fits
    }

    /// Lowers the limit again as the memory of a large deletion is released.
    #[inline]
    pub(crate) fn lower_after_deletion(&self) {
        let raised_by = self.deletion_bytes.get();
        if raised_by > 0 {
            let needed = self.used().saturating_sub(self.own_usable());
            let for_others = if needed > 0 { self.guaranteed / 4 } else { 0 };
            self.set_deletion_bytes(raised_by.min(needed + for_others));
        }
    }

    fn set_deletion_bytes(&self, bytes: usize) {
        self.deletion_bytes.set(bytes);
        self.set_data_peak(self.data_peak.get());
    }

    /// Returns the bytes that clients have borrowed from the data set's share. Excludes in-flight
    /// proposals, because the state machine accounts for them.
    pub(crate) fn borrowed(&self) -> u64 {
        let own = self.guaranteed + self.deletion_bytes.get();
        (self.charged() - self.queue_bytes.get()).saturating_sub(own) as u64
    }

    /// Returns the maximum size of one request or read reply without evicting keys.
    #[inline]
    pub(crate) fn usable(&self) -> usize {
        self.usable.get()
    }

    /// Returns the sum of the charges of all connections.
    pub(crate) fn held_by_connections(&self) -> usize {
        let shared =
            [&self.queue_bytes, &self.tracking_bytes, &self.link_bytes, &self.search_bytes];
        self.used.iter().map(Cell::get).sum::<usize>() - shared.map(Cell::get).iter().sum::<usize>()
    }

    /// Returns the bytes that are not yet charged.
    pub(crate) fn available(&self) -> usize {
        self.limit().saturating_sub(self.used())
    }

    /// Returns how many bytes a read or node-local command may allocate temporarily. The command
    /// must free them before the next command runs. No entry is applied during that time, so the
    /// command may also use part of the memory reserved for applying entries.
    #[inline]
    pub(crate) fn read_bytes(&self) -> u64 {
        (self.available() + self.guaranteed) as u64
    }

    /// Returns how many bytes one more search may hold between its steps. All searches together leave
    /// a quarter of the guaranteed share to other commands.
    pub(crate) fn search_bytes_max(&self) -> u64 {
        let kept = (self.available() / 4).max(self.guaranteed / 4);
        self.available().saturating_sub(kept) as u64
    }

    /// Returns how many bytes the reads in one logged request may allocate. These reads cannot wait
    /// for memory, so they always get at least a quarter of the guaranteed share.
    pub(crate) fn logged_read_bytes(&self) -> u64 {
        self.available().max(self.guaranteed / 4) as u64
    }

    /// Returns true if at least half of the budget is free. Connections may then keep spare
    /// buffers.
    #[inline]
    pub(crate) fn is_half_free(&self) -> bool {
        self.used() <= self.limit() / 2
    }

    /// Returns true if the budget is used up, except for the headroom reserved for allocations that
    /// cannot wait.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() > self.usable()
    }

    /// Returns true if there is space for another connection with a fixed cost of `bytes`. The
    /// fixed costs of all connections may use at most half of the budget. To make space, this may
    /// close unauthenticated connections.
    pub(crate) fn claim_connection(&self, bytes: usize) -> bool {
        while self.connection_bytes.get() + bytes > self.limit() / 2 {
            if !self.displace_unauthenticated() {
                return false;
            }
        }
        true
    }

    /// Returns true if a client is queued for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.borrow().is_empty()
    }

    /// Registers a client so that it can be woken or disconnected.
    pub(super) fn register(&self, client: &Rc<Client>) {
        self.clients.borrow_mut().insert(client.id, Rc::downgrade(client));
    }

    /// Sets the charge for in-flight proposals.
    #[inline]
    pub(crate) fn set_queue_bytes(&self, bytes: usize) {
        self.recharge(Pool::Budget, &self.queue_bytes, bytes);
    }

    /// Sets whether a request in the proposal queue needs the memory that was evicted for it.
    pub(crate) fn set_room_reserved(&self, is_reserved: bool) {
        self.is_room_reserved.set(is_reserved);
    }

    /// Sets the charge for the tracking table.
    pub(crate) fn set_tracking_bytes(&self, bytes: usize) {
        self.recharge(Pool::Budget, &self.tracking_bytes, bytes);
    }

    /// Sets the charge for the links to other shards.
    pub(crate) fn set_link_bytes(&self, bytes: usize) {
        self.recharge(Pool::Budget, &self.link_bytes, bytes);
    }

    /// Sets the charge for paused searches and for cursors.
    pub(crate) fn set_search_bytes(&self, bytes: usize) {
        self.recharge(Pool::Budget, &self.search_bytes, bytes);
    }

    /// Records that the data set uses `bytes`. If it has grown into memory that clients borrowed,
    /// disconnects the clients that use the most memory.
    #[inline]
    pub(crate) fn grow_data(&self, bytes: u64) {
        if bytes as usize > self.data_peak.get() {
            self.set_data_peak(bytes as usize);
            let mut excess = (self.used() - self.queue_bytes.get()).saturating_sub(self.limit());
            // The replies to writes may exceed the limit. The leader also needs some time to react when
            // the data refills the room of a large request.
            if excess > 0 && self.held_bytes() > 0 {
                let refilled = self.data_min.get().map_or(0, |_| self.guaranteed);
                excess = excess.saturating_sub(refilled.max(self.spill_bytes_max));
            }
            if excess > 0 {
                evict(self.largest(|client| client.account.total()), excess);
            }
        }
    }

    /// Raises the clients' limit if the data set has shrunk substantially, or enough for a waiting client. If this returns true,
    /// the caller must make the allocator return free memory to the system, because large buffers
    /// cannot reuse the gaps between small values.
    pub(crate) fn shrink_data(&self, bytes: u64) -> bool {
        let wanted = self.demand().wanted;
        let is_awaited = wanted > 0 && bytes <= self.data_max(wanted);
        let step = match (is_awaited, wanted > self.usable()) {
            (true, true) => 0,
            (true, false) => self.guaranteed / 32,
            (false, _) if self.used() > self.limit() => self.guaranteed / 32,
            (false, _) => self.guaranteed / 2,
        };
        let has_shrunk = bytes as usize + step < self.data_peak.get();
        if has_shrunk {
            self.set_data_peak(bytes as usize);
        }
        has_shrunk
    }

    /// Gives free memory to waiting clients, oldest first, and wakes them.
    #[inline]
    pub(crate) fn serve_waiters(&self) {
        self.serve_waiters_skipping(SKIPPED_MAX);
    }

    #[inline]
    fn serve_waiters_skipping(&self, skipped_max: usize) {
        let mut skipped = 0;
        while skipped < skipped_max {
            let Some(id) = self.waiters.borrow().get(skipped).copied() else { return };
            if let Some((client, need)) = self.waiter(id) {
                if !self.allows(id, need, true) {
                    skipped += 1;
                    continue;
                }
                self.waited.set(Duration::ZERO);
                decide(&client, MemoryDecision::Granted);
            }
            self.dequeue(skipped);
        }
    }

    /// Adds `elapsed` to the waiting time. If no waiter has received memory within `timeout`,
    /// disconnects the clients that are holding the memory.
    ///
    /// If disconnecting them would not free enough memory, the waiters' requests are refused,
    /// unless `is_draining` is set. That flag means that in-flight proposals are about to release
    /// memory.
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
        let waiters = self.waiting_clients();
        let (backlogged, waiters): (Vec<_>, Vec<_>) =
            waiters.into_iter().partition(|(client, _)| {
                client.replies.borrow().unsent() > 0 && !client.account.awaits_queue()
            });
        for (client, _) in
            backlogged.iter().filter(|(client, _)| client.account.output_stall() >= timeout / 2)
        {
            // the client is not reading its replies, and no more input can be buffered
            client.replies.borrow_mut().evict();
            is_draining = true;
        }
        let is_stalled =
            |client: &Client| client.account.is_stalled() || client.replies.borrow().is_parked();
        let largest_users = self.largest(|client| {
            if is_stalled(client) || client.is_dumping() { 0 } else { client.account.total() }
        });
        let evictable: usize = largest_users.iter().map(|(bytes, _)| bytes).sum();
        let mut missing = 0;
        for (client, need) in waiters {
            let with_this = missing + (self.used() + need.extra()).saturating_sub(self.usable());
            if with_this == 0 {
                decide(&client, MemoryDecision::Granted);
            } else if with_this <= evictable {
                missing = with_this;
            } else if !is_draining {
                decide(&client, MemoryDecision::Refused);
            }
            is_draining |= with_this <= evictable;
        }
        evict(largest_users, missing);
    }

    /// Returns true if the used memory equals the sum of all charges. Visits every client, so use
    /// it only in debug assertions.
    pub(crate) fn is_balanced(&self) -> bool {
        self.charged() + self.unauthenticated_bytes()
            == self.sum_of(Account::charged)
                + self.queue_bytes.get()
                + self.tracking_bytes.get()
                + self.link_bytes.get()
                + self.search_bytes.get()
    }

    /// Returns true if a request that can wait may be granted now. `is_next` is true if no other
    /// client is queued ahead of it.
    fn allows(&self, id: u64, need: MemoryRequest, is_next: bool) -> bool {
        if let MemoryRequest::Input { class: InputClass::Deletion { excess_max }, .. } = need
            && !(self.uploader.get().map_or(is_next, |(uploader, _)| uploader == id)
                && self.raise_for_deletion(need.extra(), excess_max))
        {
            return false;
        }
        let used = self.used() + need.extra();
        if used > self.usable() {
            return false;
        }
        let (total, class) = match need {
            MemoryRequest::Input { total, class, .. } => (total, class),
            MemoryRequest::Output(_) => return true,
            MemoryRequest::Queue(_) => {
                return !self.is_room_reserved.get()
                    || used - self.queue_bytes.get() <= self.guaranteed / 2;
            }
        };
        let uploader = || self.client(self.uploader.get()?.0);
        let shared = match class {
            InputClass::Small => {
                self.own_limit() / 4 * 3 + uploader().map_or(0, |it| it.account.queued())
            }
            InputClass::Ordinary => self.own_limit() / 2,
            InputClass::Oversized | InputClass::Deletion { .. } => 0,
            InputClass::Optional => return used <= self.own_limit() / 2,
        };
        // A large write that is in flight is about to take back the memory that was evicted for it.
        let is_next = is_next
            && (class != InputClass::Oversized || self.queue_bytes.get() < self.guaranteed / 3);
        match self.uploader.get() {
            Some((uploader, bytes)) => uploader == id || used - bytes <= shared,
            None if used <= shared => true,
            None if is_next => {
                self.uploader.set(Some((id, total - need.extra())));
                true
            }
            None => false,
        }
    }

    /// Returns true if there is space for `extra` more bytes. If necessary, first rejects stalled
    /// requests, or disconnects clients whose output is larger than `size`.
    fn try_reclaim(&self, extra: usize, size: usize) -> bool {
        let missing = (self.used() + extra).saturating_sub(self.limit());
        if missing > 0 {
            if self.reclaim_stalled(missing) {
                return true;
            }
            let larger =
                |client: &Client| Some(client.account.output()).filter(|bytes| *bytes > size);
            evict(self.largest(|client| larger(client).unwrap_or(0)), missing);
        }
        self.used() + extra <= self.limit()
    }

    /// Returns true if a client may allocate `extra` more bytes when it has a message backlog and
    /// `size` bytes of output. All backlogs combined are limited to half of the budget, so that
    /// slow receivers do not stall other clients. Clients with a larger backlog are disconnected
    /// first.
    fn try_reclaim_for_backlog(&self, extra: usize, size: usize) -> bool {
        let total = || self.sum_of(Account::backlog_bytes);
        let missing = |total: usize| (total + extra).saturating_sub(self.limit() / 2);
        if missing(self.used()) == 0 {
            return true;
        }
        let larger =
            |client: &Client| Some(client.account.backlog_bytes()).filter(|bytes| *bytes > size);
        evict(self.largest(|client| larger(client).unwrap_or(0)), missing(total()));
        missing(total()) == 0
    }

    /// Returns the sum of `size` over the accounts of all clients.
    fn sum_of(&self, size: impl Fn(&Account) -> usize) -> usize {
        self.clients.borrow().values().filter_map(Weak::upgrade).map(|it| size(&it.account)).sum()
    }

    /// Returns the evictable clients with their sizes, largest first.
    fn largest(&self, size: impl Fn(&Client) -> usize) -> Vec<(usize, Rc<Client>)> {
        let clients = self.clients.borrow();
        let sized =
            clients.values().filter_map(Weak::upgrade).map(|client| (size(&client), client));
        let mut all: Vec<_> = sized
            .filter(|(_, client)| !client.account.is_unauthenticated())
            .filter(|(bytes, client)| *bytes >= EVICTABLE_BYTES_MIN && client.is_evictable())
            .collect();
        all.sort_by_key(|(bytes, _)| Reverse(*bytes));
        all
    }

    fn client(&self, id: u64) -> Option<Rc<Client>> {
        self.clients.borrow().get(&id)?.upgrade()
    }

    /// Returns the client and its memory request, if it is still waiting.
    fn waiter(&self, id: u64) -> Option<(Rc<Client>, MemoryRequest)> {
        let client = self.client(id)?;
        let need = client.account.need()?;
        Some((client, need))
    }

    fn waiting_clients(&self) -> Vec<(Rc<Client>, MemoryRequest)> {
        self.waiters.borrow().iter().filter_map(|id| self.waiter(*id)).collect()
    }

    fn dequeue(&self, position: usize) {
        let id = self.waiters.borrow_mut().remove(position);
        if let Some(client) = id.and_then(|id| self.client(id)) {
            client.account.mark_dequeued();
        }
    }

    fn set_data_peak(&self, bytes: usize) {
        self.data_peak.set(bytes);
        let unused = self.data_capacity.saturating_sub(bytes);
        self.limit.set(self.guaranteed + unused + self.deletion_bytes.get());
        self.usable.set(self.limit() - self.guaranteed / HEADROOM_DIVISOR);
    }

    #[inline]
    fn pool(&self, pool: Pool) -> &Cell<usize> {
        &self.used[pool as usize]
    }

    #[inline]
    fn charged(&self) -> usize {
        self.pool(Pool::Budget).get()
    }

    #[inline]
    fn used(&self) -> usize {
        self.charged() - self.reply_excess.get()
    }

    /// Sets one charge in `pool` to a new size.
    #[inline]
    fn recharge(&self, pool: Pool, part: &Cell<usize>, bytes: usize) {
        let used = self.pool(pool);
        debug_assert!(part.get() <= used.get(), "each charge is part of the used memory");
        used.set(used.get() - part.replace(bytes) + bytes);
    }
}

/// Ends a client's wait for memory.
fn decide(client: &Client, decision: MemoryDecision) {
    client.account.decide(decision);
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
