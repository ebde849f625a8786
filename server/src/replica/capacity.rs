//! Reports how much data this node can hold, and how much room it needs (`room.rs`). The smallest node
//! limits the data on all nodes.
//!
//! A node that is too small for the existing data would make all nodes evict. The state machine
//! ignores its capacity instead, unless a majority of the voters is that small. The node keeps
//! replicating and voting, but serves no clients. If it is elected, it transfers its leadership.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::machine::RequestMemory;
use steadfast_core::machine::control::{Capacity, Control};
use steadfast_replication::api::DriverRequest;
use steadfast_replication::types::Role;

use super::Replica;
use super::room::{Room, request_memory};
use crate::env::Env;
use crate::frontend::Frontend;

/// How often a leader that is too small tries to transfer its leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps this node's capacity in the replicated state up to date.
#[derive(Debug, Default)]
pub(crate) struct CapacityReporter {
    /// The sequence number of the last report.
    sequence: u64,
    /// Whether the log says that this node is too small.
    has_warned: bool,
    next_transfer: Duration,
}

impl Replica {
    /// Returns whether this process has registered, and must not serve because the data does not
    /// fit.
    pub(crate) fn is_too_small(&self) -> bool {
        self.machine.gateways().is_too_small(self.node_id()) && self.local_gateway().is_some()
    }

    /// Returns whether the cluster has accepted this node's capacity.
    pub(super) fn has_accepted_capacity(&self, front: &Frontend) -> bool {
        let node = self.node_id();
        self.machine.gateways().capacity_of(node) == front.env.config().data_limit_bytes()
            && !self.machine.gateways().is_too_small(node)
    }

    fn voters(&self) -> Vec<u64> {
        self.status().members().iter().filter(|it| it.is_voter).map(|it| it.id).collect()
    }

    /// Returns the capacity in bytes that a node needs in order to serve clients.
    pub(crate) fn required_capacity(&self) -> u64 {
        self.machine.required_capacity(&self.voters())
    }

    /// Returns the memory of the next waiting request, if it is large and eviction can make it fit.
    pub(super) fn memory_of_next_request(&mut self) -> RequestMemory {
        self.proposals.memory_of_first(|bytes| request_memory(&self.machine, bytes))
    }

    /// Returns whether the next waiting request, or one in flight, needs room.
    pub(crate) fn has_large_request(&mut self) -> bool {
        self.memory_of_next_request().room_bytes + self.proposals.memory_inflight().room_bytes > 0
    }

    /// Returns whether the next waiting request must wait until the leader has made room for it.
    pub(super) fn next_request_awaits_room(&mut self, env: &Env) -> bool {
        let bytes = self.memory_of_next_request().room_bytes;
        if bytes == 0 || bytes > self.machine.free_bytes_max() || self.status().lacks_disk_space() {
            return false;
        }
        let room = self.room();
        if !room.can_provide(bytes) {
            // A slow client of another node must not stop all writes of this one.
            let latest = env.now() + env.config().request_timeout() / 2;
            return self.proposals.first_deadline() > Some(latest);
        }
        let is_reserved = room.is_reserved(bytes)
            && self.proposals.is_applied(self.room_sequence)
            && !self.proposals.has_parts_inflight();
        !is_reserved && !room.is_free_for_all(bytes)
    }

    /// Returns whether clients wait for memory that eviction or the end of a snapshot will provide.
    pub(crate) fn clients_await_room(&self, front: &Frontend) -> bool {
        let budget = front.clients.budget();
        let wanted = budget.demand().wanted;
        wanted > budget.usable()
            && self.room().can_provide(self.room().for_clients(budget, wanted))
            && (self.machine.candidate_bytes() > 0 || self.machine.frozen_bytes() > 0)
            && self.may_ask_for_room(front)
            && !self.has_timed_out(&front.env)
    }

    /// Proposes [`Control::MakeRoom`] if the room that this node needs has changed.
    pub(crate) fn update_room(&mut self, front: &Frontend) {
        // A request in flight is about to take its room, which ends the reservation.
        if !self.proposals.is_applied(self.room_sequence)
            || self.proposals.memory_inflight().room_bytes > 0
        {
            return;
        }
        let request = self.memory_of_next_request().room_bytes;
        if let Some(bytes) = self.room().change(front.clients.budget(), request)
            && self.may_ask_for_room(front)
        {
            coverage::reached(Mark::RoomRequested);
            self.report_reads(front);
            self.room_sequence = self.propose_control(&front.env, &Control::MakeRoom(bytes));
        }
    }

    fn may_ask_for_room(&self, front: &Frontend) -> bool {
        self.may_send_proposals(front)
            && (!front.lifecycle.is_closing() || self.proposals.has_waiting())
            && !self.status().lacks_disk_space()
            && self.check_health().is_ok()
    }

    fn room(&self) -> Room<'_> {
        let inflight = self.proposals.memory_inflight().room_bytes;
        Room::new(&self.machine, self.node_id(), self.status().members().len(), inflight)
    }
}

impl CapacityReporter {
    /// Proposes this node's capacity if the state has another value, or if the node is no longer
    /// too small. Does nothing while an earlier report is in flight.
    pub(crate) fn advance(&mut self, replica: &mut Replica, front: &Frontend) {
        if replica.local_gateway().is_none_or(|gateway| gateway.last_applied < self.sequence)
            || front.lifecycle.is_closing()
        {
            return;
        }
        let capacity = front.env.config().data_limit_bytes();
        let (gateways, can_spill) = (replica.machine.gateways(), front.env.process().can_spill());
        let is_recorded = gateways.capacity_of(replica.node_id()) == capacity
            && gateways.can_spill(replica.node_id()) == can_spill;
        if !is_recorded || replica.is_too_small() && capacity >= replica.required_capacity() {
            let report = Capacity { bytes: capacity, voters: replica.voters(), can_spill };
            self.sequence = replica.propose_control(&front.env, &Control::SetCapacity(report));
            warn_if_limiting(replica, front, capacity);
        } else if replica.is_too_small() {
            self.stay_out_of_service(replica, front, capacity);
        } else if replica.status().role() == Role::Leader {
            self.drop_capacity_of_removed_node(replica, front, capacity);
        }
    }

    fn stay_out_of_service(&mut self, replica: &mut Replica, front: &Frontend, capacity: u64) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::error!(
                "this node is too small and serves no clients: it has {} bytes of memory, of which \
                 {capacity} are available for data, but the cluster needs {}. No key was evicted. \
                 Restart it with more memory. To shrink the cluster instead, delete keys, or lower \
                 `maxmemory` below {capacity} under a policy that evicts. This node serves once the \
                 data fits",
                front.env.config().memory_bytes(),
                replica.required_capacity()
            );
        }
        replica.update_availability(front);
        let now = front.env.now();
        if replica.status().role() == Role::Leader && now >= self.next_transfer {
            self.next_transfer = now + TRANSFER_INTERVAL;
            replica.raft.send(DriverRequest::TransferLeadership { to: None });
        }
    }

    /// If a removed node had less capacity than this node, proposes deleting its recorded capacity
    /// so that it no longer limits the cluster.
    fn drop_capacity_of_removed_node(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        capacity: u64,
    ) {
        let nodes = replica.machine.gateways().states().map(|(node, _)| node);
        let mut smaller = nodes
            .filter(|node| (1..capacity).contains(&replica.machine.gateways().capacity_of(*node)));
        let removed = smaller.find(|node| replica.status().is_former_member(*node));
        drop(smaller);
        if let Some(node) = removed.filter(|_| front.lifecycle.has_started()) {
            self.sequence = replica.propose_control(&front.env, &Control::ClearCapacity(node));
        }
    }
}

/// Warns if this node's capacity is below `maxmemory` or the current data size.
fn warn_if_limiting(replica: &Replica, front: &Frontend, capacity: u64) {
    let (used, maxmemory) = (replica.machine.used_bytes(), replica.machine.settings().maxmemory());
    let is_rejected = capacity < replica.required_capacity() && !replica.is_sole_voter();
    if capacity == 0 || capacity >= used.max(maxmemory) || is_rejected {
        return;
    }
    let memory = front.env.config().memory_bytes();
    tracing::warn!(
        "this node has {memory} bytes of memory, of which {capacity} are available for data. This \
         limits the size of the data set on all nodes (`maxmemory` is {maxmemory}, {used} bytes are \
         in use). Above the limit, keys are evicted or writes are rejected according to \
         `maxmemory-policy`. Give this node more memory to raise the limit"
    );
}
