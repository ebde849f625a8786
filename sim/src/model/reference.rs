//! A reference state machine for commands that the model does not support.
//!
//! The replies that clients received must match the reference's replies, and every node must have
//! the same state as the reference. The commands themselves are tested against Redis in
//! `core/tests`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use steadfast_core::entry::EntryError;
use steadfast_core::machine::{Outcome, Sink, StateMachine};
use steadfast_server::replica::sandbox::LuaSandbox;
use steadfast_server::resp::{Protocol, encode};

use crate::history::value::{Parsed, Value, parse};

/// An instance of the server's state machine that sees only the committed log.
#[derive(Default)]
pub(super) struct Reference {
    machine: StateMachine,
    sandbox: LuaSandbox,
    replies: Replies,
}

/// `(node, sequence, position)`. `sequence` is the sequence number of the batch's last proposal,
/// and `position` is the request's index in the batch.
type RequestId = (u64, u64, u32);

#[derive(Debug, Default)]
struct Replies {
    /// The node whose batch is being applied.
    node: Cell<u64>,
    by_request: BTreeMap<RequestId, Value>,
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reference at {}", self.machine.applied_index())
    }
}

impl Reference {
    /// Replays the next entry and returns the digest of the resulting state.
    pub(super) fn apply(&mut self, index: u64, payload: &[u8]) -> Result<u128, EntryError> {
        self.replies.by_request.clear();
        self.machine.apply(index, payload, &mut self.sandbox, &mut self.replies)?;
        Ok(self.machine.digest())
    }

    /// Returns the reply to a request in the last entry, or `None` if the request missed its
    /// deadline.
    pub(super) fn reply(&self, id: RequestId) -> Option<Value> {
        self.replies.by_request.get(&id).cloned()
    }
}

impl Sink for Replies {
    fn is_local_gateway(&self, node: u64, _incarnation: u64) -> bool {
        self.node.set(node);
        true
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let Outcome::Reply(reply) = outcome else { return };
        let mut bytes = Vec::new();
        encode(&reply, Protocol::Resp2, &mut bytes);
        if let Parsed::Value(value, _) = parse(&bytes) {
            self.by_request.insert((self.node.get(), sequence, position), value);
        }
    }
}
