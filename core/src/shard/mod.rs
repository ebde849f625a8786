//! Sharding by hash slot, as in the [Redis Cluster specification]. A shard is one Raft group that
//! owns some of the slots. This module has the [`Layout`] of the shards, and the rules that keep a
//! request within one slot. `state/tables/shards.rs` stores the layout, and `machine/shard`
//! enforces it and moves slots.
//!
//! [Redis Cluster specification]: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/

mod layout;
mod map;
mod moves;
mod slot_set;
mod slots;
pub mod steps;

pub use crate::base::key_hash::tag_for_slot;
pub(crate) use layout::LayoutRecord;
pub use layout::{CONFIGURATION_SHARD, Layout, ShardState, UNCONFIRMED_VERSION};
pub use map::{SHARDS_MAX, Shard, is_valid_name};
pub use moves::{Batch, BatchPhase, MovePlan};
pub use slot_set::SlotSet;
pub use slots::{CROSS_SLOT, NO_SLOTS, Rejection, merge_slots, slot_of_command};
pub(crate) use slots::{is_pattern_in_slot, only_key};

/// A slot whose keys have more bytes does not move, because each step would take seconds.
pub const SLOT_BYTES_MAX: u64 = 64 << 20;

/// The revisions of one day. Each shard keeps its revision within half of this of the highest one, so
/// adding this gives a revision above all fencing tokens of a shard that can no longer be asked.
pub const REVISION_MARGIN: u64 = 86_400_000 << REVISION_BITS;
/// Each millisecond of log time provides 2^10 revisions, which is more than a cluster can use in
/// that time.
const REVISION_BITS: u32 = 10;
/// The epoch of revisions: the start of 2025, in Unix milliseconds.
const REVISION_EPOCH_MS: u64 = 1_735_689_600_000;

/// Returns the revision that a log time gives.
pub const fn revision_at(time: crate::base::stamp::UnixMillis) -> u64 {
    time.0.saturating_sub(REVISION_EPOCH_MS) << REVISION_BITS
}

/// The limit on the encoded size of the ACL users of a shard, in bytes. Every change sends a copy
/// of all users to each shard.
pub const USERS_BYTES_MAX: usize = 1 << 20;

/// The limit on the channel and the message of a `PUBLISH` on a shard, in bytes. The message waits
/// in memory until it has been sent to every node of the other shards.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The limit on the arguments that define the search indexes and aliases of a shard, in bytes. They
/// are copied together with the users.
pub(crate) const INDEXES_BYTES_MAX: usize = 256 << 10;
