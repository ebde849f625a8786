//! How commands with many keys have them prefetched (`keyspace/prefetch.rs`).

use super::View;
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::keyspace::prefetch::Intent;

impl View<'_> {
    /// A command has come to `all[position]`, each of which has a key: prefetches the next ones where those before have run out.
    pub(crate) fn look_ahead<T>(&self, all: &[T], position: usize, key: impl Fn(&T) -> &[u8]) {
        if position.is_multiple_of(PREFETCHED_KEYS_MAX)
            && let Some(next @ [_, _, ..]) = all.get(position..)
        {
            let intent = if self.is_applying { Intent::Write } else { Intent::Read };
            self.state.keyspace.prefetch(intent, next.iter().map(|one| (self.db, key(one))));
        }
    }
}
