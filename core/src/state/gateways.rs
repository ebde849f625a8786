//! The replicated record of each node's gateway, through which its proposals apply exactly once.
//!
//! The state keeps the highest incarnation of each node for ever, and the number of the last proposal that was applied of it. Only the
//! next number applies. A gateway sends a proposal again until it has been applied, so a change of leader costs only a pause.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::base::budget::grow;
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::stamp::UnixMillis;
use crate::entry::{Parcel, Part};

/// Bytes of a batch that comes in parts; nothing of a longer one is executed. The gateways refuse larger requests
/// before they number them.
const JOINED_BYTES_MAX: usize = 1 << 30;

/// Copies of a request that arrives in parts: the state's own, and that of its gateway or of a snapshot.
pub(crate) const PART_COPIES: u64 = 2;

/// How far the proposals of a gateway are applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GatewayState {
    /// The highest incarnation that has registered.
    pub incarnation: u64,
    /// The number of its last proposal that was applied; 0 if none.
    pub passed: u64,
}

/// Why a proposal does not apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutOfSequence {
    /// Its incarnation is not the registered one.
    Fenced,
    /// It was applied before.
    Duplicate,
    /// An earlier proposal is missing.
    Gap,
}

/// Why the parts of a request were discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dropped {
    /// The gateway's session expired.
    Expired,
    /// The request did not fit into memory.
    TooLarge,
}

impl Dropped {
    /// Reads the reason from [`Gateway::flags`].
    pub(crate) const fn of_flags(flags: u8) -> Option<Self> {
        match flags & 0b101 {
            0 => None,
            1 => Some(Self::Expired),
            _ => Some(Self::TooLarge),
        }
    }
}

/// A gateway, and the batch of it that has come in part.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    pub(crate) state: GatewayState,
    /// Where its clients find it, as it last said.
    pub(crate) announced: String,
    /// Bytes of data that its node can hold, as it last said; 0 if it never said.
    pub(crate) room_bytes: u64,
    /// What its node was last started with (`machine/start_config.rs`); empty if it has not said.
    pub(crate) start_record: Vec<u8>,
    pub(crate) joined: Vec<u8>,
    /// Parts of that batch were dropped: nothing of it is executed.
    pub(crate) dropped: Option<Dropped>,
    /// Since when the leader cannot reach it. Meanwhile its waiters are passed over.
    pub(crate) away_since: Option<UnixMillis>,
}

impl Gateway {
    pub(crate) fn new(state: GatewayState, announced: String) -> Self {
        let (start_record, joined) = (Vec::new(), Vec::new());
        Self {
            state,
            announced,
            room_bytes: 0,
            start_record,
            joined,
            dropped: None,
            away_since: None,
        }
    }

    /// The batch that ends with this parcel, empty while parts are missing. `fits` says whether there is memory for the parcel.
    ///
    /// # Errors
    /// This is the last part of a batch of which some part was discarded.
    fn join<'p>(&mut self, parcel: &Parcel<'p>, fits: bool) -> Result<Cow<'p, [u8]>, Dropped> {
        if parcel.part == Part::Whole {
            (self.joined, self.dropped) = (Vec::new(), None);
            return Ok(Cow::Borrowed(parcel.bytes));
        }
        if !fits || self.joined.len() + parcel.bytes.len() > JOINED_BYTES_MAX {
            (self.joined, self.dropped) = (Vec::new(), self.dropped.or(Some(Dropped::TooLarge)));
        }
        if self.dropped.is_none() {
            grow(&mut self.joined, parcel.bytes.len());
            self.joined.extend_from_slice(parcel.bytes);
        }
        if parcel.part == Part::More {
            return Ok(Cow::Borrowed(&[]));
        }
        coverage::reached(Mark::PartsJoined);
        if let Some(dropped) = self.dropped.take() {
            return Err(dropped);
        }
        let joined = if is_planted(Canary::PartsKept) {
            self.joined.clone()
        } else {
            core::mem::take(&mut self.joined)
        };
        Ok(Cow::Owned(joined))
    }

    /// What is so or not, as digest and snapshots have it.
    pub(crate) fn flags(&self) -> u8 {
        let dropped = match self.dropped {
            None => 0,
            Some(Dropped::Expired) => 1,
            Some(Dropped::TooLarge) => 0b100,
        };
        dropped | u8::from(self.away_since.is_some()) << 1
    }

    /// Forgets what has come of a batch in parts.
    fn drop_parts(&mut self) {
        if !self.joined.is_empty() {
            self.dropped = Some(Dropped::Expired);
        }
        self.joined = Vec::new();
    }
}

/// All gateways, by node id.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    all: BTreeMap<u64, Gateway>,
    room_min: Option<u64>,
    partial_bytes: u64,
}

impl Gateways {
    pub(crate) fn get(&self, node: u64) -> Option<&Gateway> {
        self.all.get(&node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Gateway)> {
        self.all.iter().map(|(node, gateway)| (*node, gateway))
    }

    /// Bytes of data that the node with the least memory can hold, if any node has announced that.
    pub(crate) const fn room_min(&self) -> Option<u64> {
        self.room_min
    }

    /// Bytes that are charged for requests that arrive in parts.
    pub(crate) const fn partial_bytes(&self) -> u64 {
        self.partial_bytes
    }

    /// Whether an incarnation is the registered one, and its proposal `sequence` is applied or being applied.
    pub(crate) fn has_applied(&self, node: u64, incarnation: u64, sequence: u64) -> bool {
        let state = self.get(node).map(|gateway| gateway.state);
        state.is_some_and(|state| state.incarnation == incarnation && state.passed >= sequence)
    }

    fn current(&mut self, node: u64, incarnation: u64) -> Option<&mut Gateway> {
        self.all.get_mut(&node).filter(|gateway| gateway.state.incarnation == incarnation)
    }

    /// Registers a new incarnation of a node. Returns false if that one or a higher one is registered.
    pub(crate) fn register(&mut self, node: u64, incarnation: u64, announced: &str) -> bool {
        if incarnation <= self.get(node).map_or(0, |gateway| gateway.state.incarnation) {
            return false;
        }
        let mut gateway = Gateway::new(GatewayState { incarnation, passed: 0 }, announced.into());
        if let Some(old) = self.all.remove(&node) {
            (gateway.room_bytes, gateway.start_record) = (old.room_bytes, old.start_record);
        }
        self.insert(node, gateway);
        true
    }

    /// Adds a gateway, for example from a snapshot.
    pub(crate) fn insert(&mut self, node: u64, gateway: Gateway) {
        self.all.insert(node, gateway);
        self.update_totals();
    }

    /// Counts a proposal as applied if it is the next one of its gateway. Returns the gateway.
    pub(crate) fn advance(&mut self, parcel: &Parcel<'_>) -> Result<&Gateway, OutOfSequence> {
        let gateway = self.current(parcel.node, parcel.incarnation).ok_or(OutOfSequence::Fenced)?;
        let passed = gateway.state.passed;
        if parcel.sequence <= passed && !is_planted(Canary::ResendApplied) {
            return Err(OutOfSequence::Duplicate);
        }
        if parcel.sequence > passed + 1 {
            return Err(OutOfSequence::Gap);
        }
        gateway.state.passed = parcel.sequence.max(passed);
        Ok(gateway)
    }

    /// Returns the batch that ends with a proposal, which is empty while parts are missing. `fits` says whether there is memory for the
    /// proposal. A batch that was joined from parts stays charged until [`Self::update_totals`].
    ///
    /// # Errors
    /// This is the last part of a batch of which some part was discarded.
    pub(crate) fn join<'p>(
        &mut self,
        parcel: &Parcel<'p>,
        fits: bool,
    ) -> Result<Cow<'p, [u8]>, Dropped> {
        let gateway = self.current(parcel.node, parcel.incarnation);
        let gateway = gateway.filter(|gateway| gateway.state.passed >= parcel.sequence);
        let batch = gateway
            .expect("a proposal runs only after `advance` has counted it")
            .join(parcel, fits);
        match &batch {
            Ok(Cow::Borrowed(_)) => {}
            Ok(Cow::Owned(joined)) => {
                self.update_totals();
                self.partial_bytes += PART_COPIES * joined.len() as u64;
            }
            Err(_) => self.update_totals(),
        }
        batch
    }

    /// Computes [`Self::room_min`] and [`Self::partial_bytes`] again.
    pub(crate) fn update_totals(&mut self) {
        let rooms = self.all.values().map(|gateway| gateway.room_bytes);
        self.room_min = rooms.filter(|bytes| *bytes > 0).min();
        let parts = self.all.values().map(|gateway| gateway.joined.len() as u64);
        self.partial_bytes = PART_COPIES * parts.sum::<u64>();
    }

    /// Discards the partly received request of an incarnation whose session has expired. Returns false if it is not the registered one.
    pub(crate) fn expire_session(&mut self, node: u64, incarnation: u64) -> bool {
        let Some(gateway) = self.current(node, incarnation) else { return false };
        gateway.drop_parts();
        self.update_totals();
        true
    }

    /// Records since when the leader cannot reach an incarnation, or that it can. Returns whether that is a change.
    pub(crate) fn set_away(
        &mut self,
        node: u64,
        incarnation: u64,
        since: Option<UnixMillis>,
    ) -> bool {
        let gateway = self.current(node, incarnation);
        let changed = gateway.filter(|gateway| gateway.away_since.is_some() != since.is_some());
        changed.map(|gateway| gateway.away_since = since).is_some()
    }

    /// Sets the client address of a node that has registered.
    pub(crate) fn announce(&mut self, node: u64, address: String) {
        self.all.get_mut(&node).expect("only a registered node makes requests").announced = address;
    }

    /// Sets the bytes of data that a node can hold; 0 for unknown. A node that never registered is ignored.
    pub(crate) fn set_room(&mut self, node: u64, bytes: u64) {
        if let Some(gateway) = self.all.get_mut(&node) {
            gateway.room_bytes = bytes;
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
}
