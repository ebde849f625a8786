//! The storage of one database: hash slots, the arena that holds their items, the expiry index, tombstones,
//! and the copy-on-write data of a snapshot in progress.

mod arena;
pub(crate) mod cow;
pub(crate) mod expiry_index;
pub(crate) mod slot;
pub(crate) mod slot_groups;
pub(crate) mod tombstones;
