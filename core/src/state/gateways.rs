//! What the state keeps of a gateway: its numbers, the batch of it that has come in part, and whether the leader hears it.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use crate::base::budget::grow;
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::stamp::UnixMillis;
use crate::entry::{Parcel, Part};
use crate::machine::GatewayState;

/// Bytes of a batch that comes in parts; nothing of a longer one is executed. The gateways refuse larger requests
/// before they number them.
const JOINED_BYTES_MAX: usize = 1 << 30;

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
    pub(crate) fn join<'p>(
        &mut self,
        parcel: &Parcel<'p>,
        fits: bool,
    ) -> Result<Cow<'p, [u8]>, Dropped> {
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
    pub(crate) fn drop_parts(&mut self) {
        if !self.joined.is_empty() {
            self.dropped = Some(Dropped::Expired);
        }
        self.joined = Vec::new();
    }
}
