//! The replicated state of each node's gateway, which ensures that its proposals are applied
//! exactly once.
//!
//! The state permanently keeps each node's highest incarnation and the sequence number of its last
//! applied proposal. A proposal is applied only if it has the next sequence number. A gateway
//! resends a proposal until it is applied, so a leader change only causes a delay.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::base::budget::grow;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::base::stamp::UnixMillis;
use crate::entry::{BatchPart, Proposal};

/// The maximum size of a multi-part batch. A larger batch is discarded entirely. Gateways reject
/// larger requests before assigning sequence numbers.
const JOINED_BYTES_MAX: usize = 1 << 30;

/// The number of copies of a multi-part request while it arrives: one in the state, and one in its
/// gateway or in a snapshot. Only the first is left when the request runs.
pub(crate) const PART_COPIES: u64 = 2;

/// A node may lack `1 / CAPACITY_TOLERANCE_DIVISOR` of the capacity that the data needs. A cache is
/// always full, and the memory of equal machines differs slightly.
const CAPACITY_TOLERANCE_DIVISOR: u64 = 32;

/// A gateway's incarnation and its last applied proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GatewayState {
    /// The highest incarnation that has registered.
    pub incarnation: u64,
    /// The sequence number of the last applied proposal, or 0 if there is none.
    pub last_applied: u64,
}

/// The reason why a proposal is not applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutOfSequence {
    /// Its incarnation is not the registered one.
    Fenced,
    /// The proposal has already been applied.
    Duplicate,
    /// An earlier proposal is missing.
    Gap,
}

/// Why the parts of a request were discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum DropReason {
    /// The gateway's session expired.
    Expired = 1,
    /// The request did not fit into memory.
    TooLarge = 2,
}

/// A gateway and its partially received batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gateway {
    pub(crate) state: GatewayState,
    /// The client address that the gateway last announced.
    pub(crate) announced: String,
    /// The data capacity in bytes that the node last announced, or 0 if it never did.
    pub(crate) capacity_bytes: u64,
    /// Set if the data did not fit into `capacity_bytes`, which then does not limit the cluster.
    pub(crate) is_too_small: bool,
    /// Whether the node can place memory in a file when it exceeds its limit.
    pub(crate) can_spill: bool,
    /// The memory that the leader keeps free for the gateway's large requests and replies, in bytes.
    pub(crate) room_bytes: u64,
    /// The configuration that the node last started with (`machine/start_config.rs`), or empty if
    /// it was not reported.
    pub(crate) start_record: Vec<u8>,
    pub(crate) joined: Vec<u8>,
    /// Set if `joined` is the start of a command that only deletes keys.
    pub(crate) is_deleting: bool,
    /// Set if parts of the current batch were dropped, in which case the whole batch is skipped.
    pub(crate) dropped: Option<DropReason>,
    /// When the node became unreachable from the leader. Its waiters are skipped while this is set.
    pub(crate) unreachable_since: Option<UnixMillis>,
}

impl Gateway {
    /// Returns the batch that this proposal completes, or an empty batch if more parts follow.
    /// `fits` is true if there is enough memory for the proposal.
    ///
    /// # Errors
    /// Fails on the last part of a batch if any of its parts was discarded.
    fn join<'p>(
        &mut self,
        proposal: &Proposal<'p>,
        fits: bool,
    ) -> Result<Cow<'p, [u8]>, DropReason> {
        if proposal.part == BatchPart::Whole {
            (self.joined, self.dropped) = (Vec::new(), None);
            return Ok(Cow::Borrowed(proposal.bytes));
        }
        if !fits || self.joined.len() + proposal.bytes.len() > JOINED_BYTES_MAX {
            (self.joined, self.dropped) = (Vec::new(), self.dropped.or(Some(DropReason::TooLarge)));
        }
        if self.dropped.is_none() {
            grow(&mut self.joined, proposal.bytes.len());
            self.joined.extend_from_slice(proposal.bytes);
        }
        if proposal.part == BatchPart::More {
            return Ok(Cow::Borrowed(&[]));
        }
        coverage::reached(Mark::PartsJoined);
        // The request takes the room now, so the leader must not make it a second time.
        self.room_bytes = 0;
        if let Some(dropped) = self.dropped.take() {
            return Err(dropped);
        }
        let joined = if is_injected(Canary::PartsKept) {
            self.joined.clone()
        } else {
            core::mem::take(&mut self.joined)
        };
        Ok(Cow::Owned(joined))
    }

    /// Encodes the drop reason, the reachability and the other flags as bits, for the digest.
    pub(crate) fn flags(&self) -> u8 {
        self.dropped.map_or(0, |reason| reason as u8)
            | u8::from(self.unreachable_since.is_some()) << 2
            | u8::from(self.is_too_small) << 3
            | u8::from(self.is_deleting) << 4
            | u8::from(self.can_spill) << 5
    }

    /// Discards the partially received batch.
    fn drop_parts(&mut self) {
        if !self.joined.is_empty() {
            self.dropped = Some(DropReason::Expired);
        }
        (self.joined, self.is_deleting, self.room_bytes) = (Vec::new(), false, 0);
    }
}

/// All gateways, by node id.
#[derive(Debug, Default)]
pub struct Gateways {
    all: BTreeMap<u64, Gateway>,
    min_capacity: Option<u64>,
    partial_bytes: u64,
    deletion_bytes: u64,
}

impl Gateways {
    pub(crate) fn get(&self, node: u64) -> Option<&Gateway> {
        self.all.get(&node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Gateway)> {
        self.all.iter().map(|(node, gateway)| (*node, gateway))
    }

    /// Returns the ids of the nodes that the leader cannot reach.
    pub(crate) fn unreachable(&self) -> impl Iterator<Item = u64> {
        self.iter().filter(|(_, it)| it.unreachable_since.is_some()).map(|(node, _)| node)
    }

    /// Returns the smallest data capacity in bytes that any node has announced, except for the
    /// nodes that are too small.
    pub const fn min_capacity(&self) -> Option<u64> {
        self.min_capacity
    }

    /// Returns the bytes charged for multi-part requests.
    pub(crate) const fn partial_bytes(&self) -> u64 {
        self.partial_bytes
    }

    /// Returns the share of [`Self::partial_bytes`] that belongs to incomplete deletions. Their
    /// memory is not taken from other requests.
    pub(crate) const fn deletion_bytes(&self) -> u64 {
        self.deletion_bytes
    }

    /// Returns whether `incarnation` is the registered incarnation and its proposal `sequence` has
    /// been applied or is being applied.
    pub(crate) fn has_applied(&self, node: u64, incarnation: u64, sequence: u64) -> bool {
        let state = self.get(node).map(|gateway| gateway.state);
        state
            .is_some_and(|state| state.incarnation == incarnation && state.last_applied >= sequence)
    }

    fn current(&mut self, node: u64, incarnation: u64) -> Option<&mut Gateway> {
        self.all.get_mut(&node).filter(|gateway| gateway.state.incarnation == incarnation)
    }

    /// Registers a new incarnation of a node. Returns false if the same or a higher incarnation is
    /// already registered.
    pub(crate) fn register(&mut self, node: u64, incarnation: u64, announced: &str) -> bool {
        if incarnation <= self.get(node).map_or(0, |gateway| gateway.state.incarnation) {
            return false;
        }
        let state = GatewayState { incarnation, last_applied: 0 };
        let mut gateway = Gateway { state, announced: announced.into(), ..Gateway::default() };
        if let Some(old) = self.all.remove(&node) {
            (gateway.capacity_bytes, gateway.start_record) = (old.capacity_bytes, old.start_record);
            (gateway.is_too_small, gateway.can_spill) = (old.is_too_small, old.can_spill);
        }
        self.insert(node, gateway);
        true
    }

    /// Adds a gateway, for example from a snapshot.
    pub(crate) fn insert(&mut self, node: u64, gateway: Gateway) {
        self.all.insert(node, gateway);
        self.update_totals();
    }

    /// Marks a proposal as applied if it has its gateway's next sequence number. Returns the
    /// gateway.
    pub(crate) fn advance(&mut self, proposal: &Proposal<'_>) -> Result<&Gateway, OutOfSequence> {
        let gateway =
            self.current(proposal.node, proposal.incarnation).ok_or(OutOfSequence::Fenced)?;
        let last_applied = gateway.state.last_applied;
        if proposal.sequence <= last_applied && !is_injected(Canary::ResendApplied) {
            return Err(OutOfSequence::Duplicate);
        }
        if proposal.sequence > last_applied + 1 {
            return Err(OutOfSequence::Gap);
        }
        gateway.state.last_applied = proposal.sequence.max(last_applied);
        Ok(gateway)
    }

    /// Returns the batch that `proposal` completes, or an empty batch if more parts follow. `fits`
    /// is true if there is enough memory for the proposal. A batch that was joined from parts still
    /// counts as used memory until [`Self::update_totals`] is called.
    ///
    /// # Errors
    /// Fails on the last part of a batch if any of its parts was discarded.
    pub(crate) fn join<'p>(
        &mut self,
        proposal: &Proposal<'p>,
        fits: bool,
        is_deletion: bool,
    ) -> Result<Cow<'p, [u8]>, DropReason> {
        let gateway = self.current(proposal.node, proposal.incarnation);
        let gateway = gateway.filter(|gateway| gateway.state.last_applied >= proposal.sequence);
        let gateway = gateway.expect("a proposal runs only after `advance` has counted it");
        let batch = gateway.join(proposal, fits);
        gateway.is_deleting = is_deletion && !gateway.joined.is_empty();
        match &batch {
            Ok(Cow::Borrowed(_)) => {}
            Ok(Cow::Owned(joined)) => {
                self.update_totals();
                self.partial_bytes += joined.len() as u64;
            }
            Err(_) => self.update_totals(),
        }
        batch
    }

    /// Recomputes [`Self::min_capacity`] and the bytes of multi-part requests.
    pub(crate) fn update_totals(&mut self) {
        let serving = self.all.values().filter(|gateway| !gateway.is_too_small);
        let capacities = serving.map(|gateway| gateway.capacity_bytes);
        self.min_capacity = capacities.filter(|bytes| *bytes > 0).min();
        let parts = self.all.values().map(|gateway| gateway.joined.len() as u64);
        self.partial_bytes = PART_COPIES * parts.sum::<u64>();
        let deleting = self.all.values().filter(|gateway| gateway.is_deleting);
        self.deletion_bytes = PART_COPIES * deleting.map(|it| it.joined.len() as u64).sum::<u64>();
    }

    /// Discards the partially received request of an incarnation whose session has expired. Returns
    /// false if that incarnation is not the registered one.
    pub(crate) fn expire_session(&mut self, node: u64, incarnation: u64) -> bool {
        let Some(gateway) = self.current(node, incarnation) else { return false };
        gateway.drop_parts();
        self.update_totals();
        true
    }

    /// Marks an incarnation as unreachable, or as reachable if `since` is `None`. Returns whether
    /// its reachability changed.
    pub(crate) fn set_unreachable(
        &mut self,
        node: u64,
        incarnation: u64,
        since: Option<UnixMillis>,
    ) -> bool {
        let gateway = self.current(node, incarnation);
        let changed =
            gateway.filter(|gateway| gateway.unreachable_since.is_some() != since.is_some());
        changed.map(|gateway| gateway.unreachable_since = since).is_some()
    }

    /// Sets the client address of a node that has registered.
    pub(crate) fn announce(&mut self, node: u64, address: String) {
        self.all.get_mut(&node).expect("only a registered node makes requests").announced = address;
    }

    /// Returns the capacity that a node needs in order to serve: enough for the `stored` bytes or
    /// for the current limit. It is never more than half of the `voters` have, so the cluster
    /// shrinks if a majority has shrunk.
    pub(crate) fn required_capacity(&self, stored: u64, voters: &[u64]) -> u64 {
        let announced = |id: &u64| self.get(*id).map(|it| it.capacity_bytes).filter(|it| *it > 0);
        let mut capacities: Vec<_> =
            voters.iter().map(|id| announced(id).unwrap_or(u64::MAX)).collect();
        capacities.sort_unstable();
        let median = capacities.get(capacities.len() / 2).copied().unwrap_or(0);
        let required = stored.min(self.min_capacity.unwrap_or(u64::MAX)).min(median);
        required - required / CAPACITY_TOLERANCE_DIVISOR
    }

    /// Sets a node's data capacity in bytes, or 0 for no limit. If that is less than
    /// [`Self::required_capacity`], marks the node as too small. Does nothing if the node never
    /// registered.
    pub(crate) fn set_capacity(&mut self, node: u64, bytes: u64, stored: u64, voters: &[u64]) {
        let Some(gateway) = self.all.get_mut(&node) else { return };
        gateway.capacity_bytes = bytes;
        gateway.is_too_small = bytes > 0 && !is_injected(Canary::SmallNodeShrinksCluster);
        // This node may complete a majority of small nodes, which admits the earlier ones too.
        let required = self.required_capacity(stored, voters);
        self.all.values_mut().for_each(|it| it.is_too_small &= it.capacity_bytes < required);
        self.update_totals();
    }

    /// Records whether a node can place memory in a file.
    pub(crate) fn set_can_spill(&mut self, node: u64, can_spill: bool) {
        self.all.entry(node).and_modify(|gateway| gateway.can_spill = can_spill);
    }

    /// Returns whether a node has announced that it can place memory in a file.
    pub fn can_spill(&self, node: u64) -> bool {
        self.get(node).is_some_and(|gateway| gateway.can_spill)
    }

    /// Returns whether every node survives a request that exceeds the cluster's capacity by half.
    pub(crate) fn can_exceed_capacity(&self) -> bool {
        let too_small = 1..self.min_capacity.map_or(0, |bytes| bytes + bytes / 2);
        self.all.values().all(|it| it.can_spill || !too_small.contains(&it.capacity_bytes))
    }

    /// Sets the bytes that the leader keeps free for a node.
    pub(crate) fn set_room(&mut self, node: u64, bytes: u64) {
        self.all.entry(node).and_modify(|gateway| gateway.room_bytes = bytes);
    }

    /// Returns the bytes that a node has asked the leader to keep free.
    pub fn room_of(&self, node: u64) -> u64 {
        self.get(node).map_or(0, |gateway| gateway.room_bytes)
    }

    /// Returns the bytes that the leader keeps free for all reachable nodes, apart from `except`.
    pub fn room_bytes(&self, except: Option<u64>) -> u64 {
        let others = self.iter().filter(|(node, _)| Some(*node) != except).map(|(_, it)| it);
        others.filter(|it| it.unreachable_since.is_none()).map(|it| it.room_bytes).sum()
    }

    /// Forgets the capacity of a node that has left the cluster.
    pub(crate) fn clear_capacity(&mut self, node: u64) {
        if let Some(gateway) = self.all.get_mut(&node) {
            (gateway.capacity_bytes, gateway.is_too_small, gateway.room_bytes) = (0, false, 0);
            self.update_totals();
        }
    }

    /// Stores the start record of a node. Returns false if the node never registered.
    pub(crate) fn set_start_record(&mut self, node: u64, record: Vec<u8>) -> bool {
        self.all.get_mut(&node).map(|gateway| gateway.start_record = record).is_some()
    }

    /// Removes all gateways, and returns their node ids.
    pub(crate) fn clear(&mut self) -> Vec<u64> {
        core::mem::take(self).all.into_keys().collect()
    }

    /// Returns the replicated state of a gateway.
    pub fn state_of(&self, node: u64) -> Option<GatewayState> {
        self.get(node).map(|gateway| gateway.state)
    }

    /// All gateways, by node id.
    pub fn states(&self) -> impl Iterator<Item = (u64, GatewayState)> {
        self.iter().map(|(node, gateway)| (node, gateway.state))
    }

    /// Returns the client address (`host:port`) that a node last announced, if any.
    pub fn announced(&self, node: u64) -> Option<&str> {
        let gateway = self.get(node)?;
        Some(&*gateway.announced).filter(|address| !address.is_empty())
    }

    /// Returns the data capacity that a node has announced, in bytes, or 0 if it has announced
    /// none.
    pub fn capacity_of(&self, node: u64) -> u64 {
        self.get(node).map_or(0, |gateway| gateway.capacity_bytes)
    }

    /// Returns whether a node was too small for the data when it announced its capacity. Its
    /// capacity does not limit the cluster, and it must not serve clients.
    pub fn is_too_small(&self, node: u64) -> bool {
        self.get(node).is_some_and(|gateway| gateway.is_too_small)
    }

    /// Returns the last start record that a node stored, or an empty slice if there is none. The
    /// bytes are opaque to the core; only the server interprets them.
    pub fn start_record(&self, node: u64) -> &[u8] {
        self.get(node).map_or(&[], |gateway| &gateway.start_record)
    }
}
