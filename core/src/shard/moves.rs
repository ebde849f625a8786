//! The records of a move of slots from a *source* shard to a *target* shard. The slots move in
//! *batches*, one at a time. `machine/shard/moves.rs` has the steps that change these records.

use alloc::string::String;
use core::ops::Range;

use super::SlotSet;

/// The slots that an operator has asked a shard to give away. It is kept after its end, for
/// `steadfast shard`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MovePlan {
    /// The target's position in the list of shards.
    #[prost(uint32, tag = "1")]
    pub target: u32,
    /// The slots to move, including those that have moved, as [`SlotSet`] displays them.
    #[prost(string, tag = "2")]
    pub slots: String,
    /// Whether the target may evict keys to make room.
    #[prost(bool, tag = "3")]
    pub may_evict: bool,
    /// False once no further batch will begin.
    #[prost(bool, tag = "4")]
    pub is_running: bool,
    /// The slots that were too large to move, as [`SlotSet`] displays them.
    #[prost(string, tag = "5")]
    pub skipped: String,
    /// Why the move has ended early, or nothing.
    #[prost(string, tag = "6")]
    pub error: String,
    /// The number of keys that have moved.
    #[prost(uint64, tag = "7")]
    pub moved_keys: u64,
    /// The memory that those keys had on the source, including their index entries, in bytes.
    #[prost(uint64, tag = "8")]
    pub moved_bytes: u64,
    /// The next batch gets further slots while its keys have at most this many bytes. With 0, it has
    /// only one slot.
    #[prost(uint64, tag = "9")]
    pub(crate) batch_bytes_max: u64,
    /// How many batches in a row the target has not accepted in time.
    #[prost(uint32, tag = "10")]
    pub(crate) timeouts: u32,
    /// Whether the move has ended because the keys do not fit into the target.
    #[prost(bool, tag = "11")]
    pub is_target_full: bool,
}

impl MovePlan {
    /// Returns the slots of the plan that were not skipped.
    pub(crate) fn wanted_slots(&self) -> SlotSet {
        let parse = |text| SlotSet::parse(text).unwrap_or_default();
        parse(&self.slots).difference(&parse(&self.skipped))
    }

    /// Leaves out a slot that cannot move.
    pub(crate) fn skip(&mut self, slots: Range<u16>) {
        let mut skipped = SlotSet::parse(&self.skipped).unwrap_or_default();
        skipped.set(slots, true);
        self.skipped = alloc::format!("{skipped}");
    }

    /// Drops slots that have come back. Two plans in opposite directions would otherwise never end.
    pub(crate) fn forget(&mut self, returned: Range<u16>) {
        let mut slots = SlotSet::parse(&self.slots).unwrap_or_default();
        slots.set(returned, false);
        self.slots = alloc::format!("{slots}");
    }

    /// Lets no further batch begin. `error` is empty if there is nothing left to move.
    pub(crate) fn stop(&mut self, error: &str) {
        (self.is_running, self.error) = (false, error.into());
    }
}

/// How far a batch has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum BatchPhase {
    /// On the source: no shard serves the slots, and nothing is decided.
    Frozen = 0,
    /// On the source: the target may serve the slots, and the source never will.
    Committed = 1,
    /// On the source: it serves the slots again, and the target must discard its copy.
    Aborted = 2,
    /// On the target: some parts have arrived.
    Receiving = 3,
    /// On the target: it has the whole batch, and the memory for its keys.
    Staged = 4,
}

/// A range of slots with one epoch that is on its way from one shard to another.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Batch {
    /// Rises with each batch of the source.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The source's position in the list of shards.
    #[prost(uint32, tag = "2")]
    pub source: u32,
    /// The target's position in the list of shards.
    #[prost(uint32, tag = "3")]
    pub target: u32,
    #[prost(uint32, tag = "4")]
    pub(crate) start: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) end: u32,
    /// The epoch in which the source owns the slots.
    #[prost(uint64, tag = "6")]
    pub(crate) epoch: u64,
    /// The length of the encoded keys, sessions and feeds, in bytes.
    #[prost(uint64, tag = "7")]
    pub length: u64,
    /// The source's log time when it froze the slots.
    #[prost(uint64, tag = "8")]
    pub frozen_at: u64,
    /// The target's log time when the first part arrived, or 0 on the source.
    #[prost(uint64, tag = "9")]
    pub received_at: u64,
    /// See [`BatchPhase`].
    #[prost(enumeration = "BatchPhase", tag = "10")]
    pub phase: i32,
    /// See [`MovePlan::may_evict`].
    #[prost(bool, tag = "11")]
    pub(crate) may_evict: bool,
    /// The number of keys.
    #[prost(uint64, tag = "12")]
    pub(crate) keys: u64,
    /// The memory that the keys had on the source, in bytes.
    #[prost(uint64, tag = "13")]
    pub memory_bytes: u64,
    /// The counted work of freezing the slots, in milliseconds.
    #[prost(uint64, tag = "14")]
    pub(crate) work_ms: u64,
}

impl Batch {
    /// The time that the target has to accept any batch, in milliseconds.
    const ACCEPT_MS_MIN: u64 = 2000;
    /// The target has another millisecond for this many bytes.
    const BYTES_PER_MS: u64 = 1 << 10;
    /// The target also has this multiple of [`Self::work_ms`]. It indexes the keys, which takes longer
    /// than removing them, and may have a fraction of a core.
    const WORK_FACTOR: u64 = 32;

    /// The slots that move.
    pub const fn slots(&self) -> Range<u16> {
        self.start as u16..self.end as u16
    }

    /// The source's log time after which it does not commit the batch. It limits the pause, and by
    /// how much the move can extend a TTL.
    pub const fn deadline(&self) -> u64 {
        let work_ms = self.work_ms.saturating_mul(Self::WORK_FACTOR);
        let ms = work_ms.saturating_add(Self::ACCEPT_MS_MIN + self.length / Self::BYTES_PER_MS);
        self.frozen_at.saturating_add(ms)
    }

    /// Returns whether a batch that another shard has named has slots, and can move.
    pub(crate) const fn is_valid(&self) -> bool {
        self.start < self.end
            && self.end as usize <= crate::base::key_hash::SLOTS
            && self.epoch < u64::MAX
    }
}
