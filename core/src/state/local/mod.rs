//! Data that belongs to one node and is not replicated: LRU and LFU data, client-side caching, statistics and lazy freeing.
//! Nothing here may influence the replicated state.

pub(super) mod lazy_free;
pub(crate) mod lru;
mod lru_hooks;
pub(super) mod prefetch;
pub mod stats;
pub mod tracking;
mod tracking_hooks;
