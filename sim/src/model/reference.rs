//! Where the model can't follow: a state machine of the product's own that has seen nothing but the log. What it answers is what clients
//! must have been told, and its state is that of every node. Whether its commands do what they should is judged by Redis (`core/tests`).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use steadfast_core::entry::EntryError;
use steadfast_core::machine::{Outcome, Sink, StateMachine};
use steadfast_server::replica::sandbox::LuaSurroundings;
use steadfast_server::resp::{Protocol, encode};

use crate::history::value::{Parsed, Value, parse};

/// See the file's head.
#[derive(Default)]
pub(super) struct Reference {
    machine: StateMachine,
    surroundings: LuaSurroundings,
    replies: Replies,
}

/// By node, last parcel of the batch, and place in it.
type Place = (u64, u64, u32);

#[derive(Debug, Default)]
struct Replies {
    /// Whose batch is applied.
    node: Cell<u64>,
    of_entry: BTreeMap<Place, Value>,
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reference at {}", self.machine.applied_index())
    }
}

impl Reference {
    /// Replays the next entry; answers the digest of the state after it.
    pub(super) fn apply(&mut self, index: u64, payload: &[u8]) -> Result<u128, EntryError> {
        self.replies.of_entry.clear();
        self.machine.apply(index, payload, &mut self.surroundings, &mut self.replies)?;
        Ok(self.machine.digest())
    }

    /// What a request of that entry was answered; none if it came too late.
    pub(super) fn reply(&self, place: Place) -> Option<Value> {
        self.replies.of_entry.get(&place).cloned()
    }
}

impl Sink for Replies {
    fn wants(&self, node: u64, _incarnation: u64) -> bool {
        self.node.set(node);
        true
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let Outcome::Reply(reply) = outcome else { return };
        let mut bytes = Vec::new();
        encode(&reply, Protocol::Resp2, &mut bytes);
        if let Parsed::Value(value, _) = parse(&bytes) {
            self.of_entry.insert((self.node.get(), sequence, position), value);
        }
    }

    fn passed(&mut self, _sequence: u64) {}
}
