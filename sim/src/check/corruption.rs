//! Injected divergence: one node applies one entry differently from the others.
//!
//! On every node, the altered entry also registers a gateway that does not exist, and on one node it does so with another incarnation. That
//! changes the digest for good and travels with snapshots, but no client can see it, so every other check still holds until the node
//! notices. All nodes register the gateway because a registration also moves the revision, which clients can see.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry;
use steadfast_core::machine::StateMachine;

/// Gateways from this id on are injected ones.
const FIRST_FAKE_GATEWAY: u64 = 1000;
/// The incarnation of an injected gateway on the node that diverges, and on the others.
const WRONG_INCARNATION: u64 = 2;
const RIGHT_INCARNATION: u64 = 1;

/// One altered entry of one node.
#[derive(Debug, Clone)]
pub struct Corruption {
    /// The node.
    pub node: u64,
    /// The entry; until `is_chosen`, the earliest one that may be altered.
    index: u64,
    is_chosen: bool,
    /// When the node first applied it.
    pub applied_at: Option<Duration>,
    /// When the node first loaded a snapshot of a later state without this corruption.
    pub replaced_at: Option<Duration>,
}

/// All corruptions of a run.
#[derive(Debug, Default)]
pub struct Corruptions {
    all: Vec<Corruption>,
    /// The fake gateways in the state of the node that applied an index first, where there were any.
    first_seen: BTreeMap<u64, Vec<u64>>,
}

/// The injected gateways that have the wrong incarnation in a state. They name the corruptions that it has.
pub fn fake_gateways(machine: &StateMachine) -> Vec<u64> {
    let injected = machine.gateways().filter(|(id, _)| *id >= FIRST_FAKE_GATEWAY);
    injected.filter(|(_, it)| it.incarnation == WRONG_INCARNATION).map(|(id, _)| id).collect()
}

impl Corruptions {
    /// The corruptions, in the order in which they were asked for.
    pub fn all(&self) -> &[Corruption] {
        &self.all
    }

    /// Makes `node` diverge at the first entry from `index` on that is not empty. No node may have applied `index` yet.
    pub fn add(&mut self, node: u64, index: u64) {
        self.all.push(Corruption {
            node,
            index,
            is_chosen: false,
            applied_at: None,
            replaced_at: None,
        });
    }

    /// The payload that `node` applies, if the entry is an altered one. A replay after a restart alters the same entry again.
    pub fn alter(
        &mut self,
        node: u64,
        index: u64,
        payload: &[u8],
        now: Duration,
    ) -> Option<Vec<u8>> {
        let mut altered = None;
        for (id, it) in (FIRST_FAKE_GATEWAY..).zip(&mut self.all) {
            if payload.is_empty() || index < it.index || it.is_chosen && index > it.index {
                continue;
            }
            (it.index, it.is_chosen) = (index, true);
            let incarnation = if it.node == node {
                it.applied_at.get_or_insert(now);
                WRONG_INCARNATION
            } else {
                RIGHT_INCARNATION
            };
            altered.get_or_insert_with(|| payload.to_vec()).extend(entry::encode_register(
                id,
                incarnation,
                "",
            ));
        }
        altered
    }

    /// `node` has loaded a snapshot of `index` with these fake gateways.
    pub fn note_restore(&mut self, node: u64, index: u64, fakes: &[u64], now: Duration) {
        for (id, it) in (FIRST_FAKE_GATEWAY..).zip(&mut self.all) {
            if it.node == node
                && it.applied_at.is_some()
                && it.index <= index
                && !fakes.contains(&id)
            {
                it.replaced_at.get_or_insert(now);
            }
        }
    }

    /// Records the fake gateways of the node that is the first to apply `index`.
    pub fn note_first(&mut self, index: u64, fakes: &[u64]) {
        if !fakes.is_empty() {
            self.first_seen.insert(index, fakes.to_vec());
        }
    }

    /// Whether a state with these fake gateways must have the digest that was first seen at `index`.
    pub fn is_comparable(&self, index: u64, fakes: &[u64]) -> bool {
        self.first_seen.get(&index).map_or(&[][..], Vec::as_slice) == fakes
    }
}
