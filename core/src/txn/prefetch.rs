//! Key prefetching for commands with many keys (see `keyspace/prefetch.rs`).

use super::View;
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::keyspace::prefetch::PrefetchIntent;

impl View<'_> {
    /// Prefetches the keys of the next items when `position` reaches the end of the previously
    /// prefetched batch. `key` returns an item's key.
    pub(crate) fn prefetch_ahead<T>(
        &self,
        items: &[T],
        position: usize,
        key: impl Fn(&T) -> &[u8],
    ) {
        if position.is_multiple_of(PREFETCHED_KEYS_MAX)
            && let Some(next @ [_, _, ..]) = items.get(position..)
        {
            let intent =
                if self.is_applying { PrefetchIntent::Write } else { PrefetchIntent::Read };
            self.state.keyspace.prefetch(intent, next.iter().map(|item| (self.db, key(item))));
        }
    }
}
