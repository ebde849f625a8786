//! Reserves disk space on a majority before a large request is proposed. An entry that no majority
//! can store would block the log, and be committed whenever space returns.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RunningDriver;
use crate::api::{DriverEvent, FatalError};
use crate::storage::LogRequest;
use crate::wire::{PeerFrame, SpaceReply, SpaceRequest};

const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// How long the space for one node's request is not promised to another node.
const GRANT_DURATION: Duration = Duration::from_secs(5);

/// The reservations of this node's gateway, and those in this node's log.
#[derive(Default)]
pub(super) struct Reservations {
    pending: Option<PendingRequest>,
    /// For each node, the request that the log writer is working on.
    allocating: BTreeMap<u64, SpaceRequest>,
    /// For each node, the bytes and the time of its last successful request.
    granted: BTreeMap<u64, (u64, Duration)>,
}

struct PendingRequest {
    request: SpaceRequest,
    /// For each node that has answered, whether it has the space.
    replies: BTreeMap<u64, bool>,
    send_at: Duration,
}

impl RunningDriver {
    /// Handles a request from the event loop, which replaces its previous one.
    pub(super) fn request_space(&mut self, request: SpaceRequest) -> Result<(), FatalError> {
        let (replies, send_at) = (BTreeMap::new(), Duration::ZERO);
        self.reservations.pending = Some(PendingRequest { request, replies, send_at });
        self.send_space_request()
    }

    /// Sends the pending request to the nodes that have not answered, if that is due.
    pub(super) fn send_space_request(&mut self) -> Result<(), FatalError> {
        self.decide_reservation();
        let (now, raft) = (self.clock.monotonic(), self.node.raft());
        let Some(pending) = self.reservations.pending.as_mut().filter(|it| it.send_at <= now)
        else {
            return Ok(());
        };
        pending.send_at = now + RESEND_INTERVAL;
        let request = pending.request;
        for peer in raft.peer_ids().into_iter().filter(|id| !pending.replies.contains_key(id)) {
            self.links
                .send(peer, &PeerFrame { space_request: Some(request), ..PeerFrame::default() });
        }
        if pending.replies.contains_key(&raft.id()) {
            Ok(())
        } else {
            self.allocate_space(raft.id(), request)
        }
    }

    /// Asks the log writer for the space that `node` needs, in addition to that of the other nodes.
    pub(super) fn allocate_space(
        &mut self,
        node: u64,
        request: SpaceRequest,
    ) -> Result<(), FatalError> {
        let Reservations { allocating, granted, .. } = &mut self.reservations;
        if allocating.contains_key(&node) {
            return Ok(()); // the node will ask again
        }
        allocating.insert(node, request);
        // A request includes the bytes that its node has in flight.
        let now = self.clock.monotonic();
        granted.retain(|id, (_, at)| *id != node && now < *at + GRANT_DURATION);
        let sizes = allocating.values().map(|it| it.bytes).chain(granted.values().map(|it| it.0));
        self.log.submit(LogRequest::ReserveSpace { ticket: node, bytes: sizes.sum() })
    }

    /// Passes the log writer's result to the node that has asked for it.
    pub(super) fn on_space_allocated(&mut self, node: u64, fits: bool) {
        let request = self.reservations.allocating.remove(&node).expect("the space was requested");
        if fits {
            self.reservations.granted.insert(node, (request.bytes, self.clock.monotonic()));
        }
        let reply = SpaceReply { ticket: request.ticket, fits };
        if node == self.node.raft().id() {
            self.on_space_reply(node, reply);
        } else {
            self.links.send(node, &PeerFrame { space_reply: Some(reply), ..PeerFrame::default() });
        }
    }

    pub(super) fn on_space_reply(&mut self, from: u64, reply: SpaceReply) {
        let pending = self.reservations.pending.as_mut();
        if let Some(pending) = pending.filter(|it| it.request.ticket == reply.ticket) {
            pending.replies.insert(from, reply.fits);
            self.decide_reservation();
        }
    }

    /// Reports the result, if it is known. This node needs the space too, because it sends the reply.
    fn decide_reservation(&mut self) {
        let Some(PendingRequest { request, replies, .. }) = &self.reservations.pending else {
            return;
        };
        let (raft, ticket) = (self.node.raft(), request.ticket);
        let Some(&fits_here) = replies.get(&raft.id()) else { return };
        let with_space: Vec<u64> = replies.iter().filter(|it| *it.1).map(|it| *it.0).collect();
        let fits = fits_here && raft.is_quorum(&with_space);
        let (mut awaited, silent) = (raft.peer_ids(), self.status.progress().silent_peers);
        awaited.retain(|id| !replies.contains_key(id) && !silent.contains(id));
        let is_refused = !fits_here
            || with_space.len() < replies.len() && !raft.is_quorum(&[with_space, awaited].concat());
        if fits || is_refused {
            self.reservations.pending = None;
            self.emit(DriverEvent::SpaceReserved { ticket, fits });
        }
    }
}
