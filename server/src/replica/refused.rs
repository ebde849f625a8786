//! A request that this shard has refused because of its slot, while it waits for its redirect.

use steadfast_core::entry;
use steadfast_core::shard::Layout;

use super::Replica;
use crate::client::ReplyTo;
use crate::env::Env;

/// A request that was not applied, because this shard did not serve its slot.
pub(crate) struct RefusedRequest {
    pub(crate) to: ReplyTo,
    pub(crate) slot: u16,
    /// The encoded request, or nothing if this node has no copy of it.
    encoded: Vec<u8>,
    flags: RequestFlags,
    /// The number of the batch that was frozen after the request's entry, or 0 if there was none.
    batch: Option<u64>,
}

/// What a connection records about a request in flight.
#[derive(Clone, Copy)]
pub(super) struct RequestFlags {
    pub(super) may_block: bool,
    /// Whether its reads are tracked for client-side caching.
    pub(super) is_tracked: bool,
}

impl RefusedRequest {
    /// Charges the request to its connection, which runs no command until all its replies are ready.
    pub(super) fn hold(to: ReplyTo, slot: u16, encoded: Vec<u8>, flags: RequestFlags) -> Self {
        if flags.may_block {
            to.client.block_state.propose(to.ticket); // the connection must notice that its client has left
        }
        to.client.replies.borrow_mut().stall();
        to.client.replies.borrow_mut().charge_request(encoded.len());
        Self { to, slot, encoded, flags, batch: None }
    }

    /// Must be called with the layout after the request's entry. Later calls change nothing.
    pub(super) fn record_batch(&mut self, layout: Option<&Layout>) {
        self.batch.get_or_insert_with(|| layout.and_then(Layout::frozen_batch).unwrap_or(0));
    }

    /// Returns whether the request was refused because of the batch with this number.
    pub(crate) fn is_refused_by(&self, batch: u64) -> bool {
        self.batch == Some(batch)
    }

    /// Ends the wait, and returns where to send the reply.
    pub(crate) fn release(self) -> ReplyTo {
        if self.flags.may_block {
            self.to.client.block_state.unblock_from_keys();
        }
        self.to.client.replies.borrow_mut().release_request(self.encoded.len());
        self.to
    }
}

impl Replica {
    /// Queues a request for the log again, after the move of its slot was aborted. No later write of
    /// its connection may be in flight.
    pub(crate) fn propose_again(&mut self, env: &Env, request: RefusedRequest) {
        let client = &request.to.client;
        // The cleanup of a muted connection may be in the log already. A pop would lose its element.
        let has_left = client.is_closed()
            || client.replies.borrow().is_muted()
            || request.flags.may_block && client.has_input_ended();
        if has_left || request.encoded.is_empty() {
            return request.release().close_without_reply();
        }
        let RefusedRequest { to, encoded, flags, .. } = request;
        to.client.replies.borrow_mut().release_request(encoded.len());
        if flags.is_tracked {
            to.client.replies.borrow_mut().mark_tracked(to.ticket);
        }
        self.proposals.push(env.deadline(), to, |open| open.extend_from_slice(&encoded));
        let requests = entry::decode_batch(&encoded).flatten();
        let expanded: usize = requests.map(|it| it.expansion_bytes()).sum();
        self.proposals.record_compression(expanded.saturating_sub(encoded.len()));
        env.wake();
    }
}
