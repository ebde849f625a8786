//! Works out how much room the leader must make for this node's large requests and replies.
//!
//! A large request needs room twice: for the buffers that receive it, and to run on all replicas. The
//! node logs the amount with `Control::MakeRoom`, and the leader's ordinary eviction keeps that
//! much free.
//! Meanwhile the request waits, first in its socket and then at the head of the proposal queue.

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::entry::{self, RequestBody};
use steadfast_core::machine::RequestMemory;
use steadfast_core::state::Replicated;

use crate::client::budget::{Budget, Demand};

/// Returns the memory of an encoded request, if it is a client's and eviction can make it fit.
pub(super) fn request_memory(state: &Replicated, bytes: &[u8]) -> Option<RequestMemory> {
    let request = entry::decode_whole_batch(bytes).ok().filter(|_| state.evicts())?.pop()?;
    // The import at the first start sends its commands as the internal client.
    let is_from_client = request.client != entry::INTERNAL_CLIENT
        || !matches!(request.body, RequestBody::Control(_));
    let expanded = request.expand();
    let body = expanded.as_ref().map_or(request.body, |it| it.request(&request).body);
    RequestMemory::of(state, &body, (bytes.len() + request.expansion_bytes()) as u64)
        .filter(|_| is_from_client && !is_injected(Canary::RoomIgnored))
}

/// The free memory as one node sees it. All amounts are in bytes.
pub(super) struct Room<'a> {
    state: &'a Replicated,
    /// The room that this node has asked for.
    own: u64,
    /// The room that all other nodes have asked for.
    others: u64,
    /// The room of this node's requests in flight.
    inflight: u64,
    members: u64,
}

impl<'a> Room<'a> {
    pub(super) fn new(state: &'a Replicated, node: u64, members: usize, inflight: u64) -> Self {
        let (own, others) =
            (state.gateways().room_of(node), state.gateways().room_bytes(Some(node)));
        Self { state, own, others, inflight, members: members.max(1) as u64 }
    }

    /// Returns whether eviction can provide `bytes` beside the room of the other nodes.
    pub(super) fn can_provide(&self, bytes: u64) -> bool {
        bytes <= self.state.free_bytes_max().saturating_sub(self.others)
    }

    /// Returns whether this node has asked for `bytes`, and the leader has freed them.
    pub(super) fn is_reserved(&self, bytes: u64) -> bool {
        bytes <= self.own.min(self.available())
    }

    /// Returns whether all nodes could use `bytes` at the same time, so that none has to ask.
    pub(super) fn is_free_for_all(&self, bytes: u64) -> bool {
        self.members * bytes + self.state.room_margin() <= self.available()
    }

    /// Returns the room that gives `bytes` to the buffers of the clients.
    pub(super) fn for_clients(&self, budget: &Budget, bytes: usize) -> u64 {
        // The headroom is always free, but clients cannot use it.
        match self.borrowed(budget, bytes) {
            0 => 0,
            borrowed => borrowed + self.state.headroom(),
        }
    }

    /// Returns the argument of the next `Control::MakeRoom`, if the node needs more room than it
    /// has asked for, or much less. `request` is the room of the next waiting request.
    pub(super) fn change(&self, budget: &Budget, request: u64) -> Option<u64> {
        let (own, bytes) = (self.own, self.needed(budget, request));
        let is_outdated = bytes > own || bytes < own / 2 || bytes < own && !self.can_provide(own);
        (is_outdated && (own > 0 || !self.is_free_for_all(bytes))).then_some(bytes)
    }

    /// Returns the largest need that can be met. Asking for more would evict keys in vain, and make two
    /// nodes wait for each other.
    fn needed(&self, budget: &Budget, request: u64) -> u64 {
        let Demand { wanted, held } = budget.demand();
        if request == 0 && wanted == 0 && held == 0 || !self.state.evicts() {
            return 0;
        }
        let with_buffers = if request > 0 { request + self.borrowed(budget, held) } else { 0 };
        // A client keeps the memory that it has, but nothing more is evicted for it.
        let free = self.available().saturating_sub(self.state.room_margin());
        let kept = self.for_clients(budget, held).min(free.max(self.own));
        let needs = [request, with_buffers, self.for_clients(budget, wanted), kept];
        needs.into_iter().filter(|bytes| self.can_provide(*bytes)).max().unwrap_or(0)
    }

    /// Returns the part of the data limit that the clients use if their buffers have `bytes`.
    fn borrowed(&self, budget: &Budget, bytes: usize) -> u64 {
        let total = self.state.total_bytes_max().unwrap_or(0);
        total.saturating_sub(self.state.headroom() + budget.data_max(bytes))
    }

    /// Returns the free memory that is not meant for other requests.
    fn available(&self) -> u64 {
        self.state.free_bytes().saturating_sub(self.others + self.inflight)
    }
}
