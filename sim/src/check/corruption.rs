//! Injected divergence: one node applies one entry differently from the others.
//!
//! On every node, the altered entry additionally registers a fake gateway. The diverging node
//! registers that gateway with a different incarnation. This changes the node's digest permanently,
//! and the difference is carried over into its snapshots. Clients cannot observe the difference, so
//! all other checks still hold until the node detects it.
//!
//! All nodes must register the gateway, because a registration also advances the revision, which
//! clients can observe.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry;
use steadfast_core::machine::StateMachine;

/// The id of the first fake gateway.
const FIRST_FAKE_GATEWAY: u64 = 1000;
/// The diverging node registers a fake gateway with `WRONG_INCARNATION`. All other nodes use
/// `RIGHT_INCARNATION`.
const WRONG_INCARNATION: u64 = 2;
const RIGHT_INCARNATION: u64 = 1;

/// An entry that is altered on one node.
#[derive(Debug, Clone)]
pub struct Corruption {
    /// The node that diverges.
    pub node: u64,
    /// The index of the altered entry. Until `is_chosen` is set, this is the lowest index that may
    /// be altered.
    index: u64,
    is_chosen: bool,
    /// When the node first applied the altered entry.
    pub applied_at: Option<Duration>,
    /// When the node first reported afterwards that it has diverged, and in which incarnation.
    pub detected: Option<(Duration, u64)>,
    /// When the node first loaded a later snapshot that does not contain this corruption.
    pub replaced_at: Option<Duration>,
}

/// All corruptions of a run.
#[derive(Debug, Default)]
pub struct Corruptions {
    all: Vec<Corruption>,
    /// Maps each index to the fake gateways that were present on the first node to apply that
    /// index. Indexes without fake gateways are omitted.
    first_seen: BTreeMap<u64, Vec<u64>>,
}

/// Returns the fake gateways that have the wrong incarnation in `machine`. They identify which
/// corruptions the state contains.
pub fn fake_gateways(machine: &StateMachine) -> Vec<u64> {
    let injected = machine.gateways().states().filter(|(id, _)| *id >= FIRST_FAKE_GATEWAY);
    injected.filter(|(_, it)| it.incarnation == WRONG_INCARNATION).map(|(id, _)| id).collect()
}

impl Corruptions {
    /// Returns the corruptions in the order in which they were added.
    pub fn all(&self) -> &[Corruption] {
        &self.all
    }

    /// Makes `node` diverge at the first non-empty entry at or after `index`. No node may have
    /// applied `index` yet.
    pub fn add(&mut self, node: u64, index: u64) {
        self.all.push(Corruption {
            node,
            index,
            is_chosen: false,
            applied_at: None,
            detected: None,
            replaced_at: None,
        });
    }

    /// If this entry is altered, returns the payload that `node` must apply instead. When the log
    /// is replayed after a restart, the same entry is altered again.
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

    /// Records that `node` reports that it has diverged.
    pub fn record_detection(&mut self, node: u64, incarnation: u64, now: Duration) {
        for it in self.all.iter_mut().filter(|it| it.node == node && it.applied_at.is_some()) {
            it.detected.get_or_insert((now, incarnation));
        }
    }

    /// Records that `node` has loaded a snapshot at `index` with these fake gateways.
    pub fn record_restore(&mut self, node: u64, index: u64, fakes: &[u64], now: Duration) {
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
    pub fn record_first(&mut self, index: u64, fakes: &[u64]) {
        if !fakes.is_empty() {
            self.first_seen.insert(index, fakes.to_vec());
        }
    }

    /// Returns whether a state with these fake gateways must have the same digest as the first
    /// state that was seen at `index`.
    pub fn is_comparable(&self, index: u64, fakes: &[u64]) -> bool {
        self.first_seen.get(&index).map_or(&[][..], Vec::as_slice) == fakes
    }
}
