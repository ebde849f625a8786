//! The cursors of FT.AGGREGATE. A cursor holds the rows that its client has not read yet. It exists
//! only on this node, and uses the memory for clients.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::base::xxh3::xxh3_128_with_seed;
use steadfast_core::machine::{CursorOptions, SearchOrigin, SearchResults};

const CURSORS_MAX: usize = 1024;

/// The remaining rows of one aggregation.
pub(crate) struct Cursor {
    results: SearchResults,
    origin: SearchOrigin,
    options: CursorOptions,
    used_at: Duration,
    bytes: usize,
}

impl Cursor {
    pub(crate) fn new(
        results: SearchResults,
        origin: SearchOrigin,
        options: CursorOptions,
    ) -> Self {
        Self {
            bytes: results.stored_bytes(usize::MAX),
            results,
            origin,
            options,
            used_at: Duration::ZERO,
        }
    }

    pub(crate) const fn results(&self) -> &SearchResults {
        &self.results
    }

    pub(crate) const fn origin(&self) -> &SearchOrigin {
        &self.origin
    }

    /// Returns the number of rows in the last page.
    pub(crate) const fn page_rows(&self) -> usize {
        self.options.count
    }

    fn has_expired(&self, now: Duration) -> bool {
        now.saturating_sub(self.used_at) > Duration::from_millis(self.options.idle_ms)
    }
}

/// The open cursors of this node, by id.
#[derive(Default)]
pub(crate) struct Cursors {
    all: BTreeMap<u64, Cursor>,
    bytes: usize,
}

impl Cursors {
    pub(crate) const fn used_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an id for a new cursor, or `None` if it does not fit beside `available` free bytes.
    /// `unique` must differ between all requests to all nodes, so that a client that reaches another
    /// node does not get the rows of another search. The id fits in a double.
    pub(crate) fn new_id(
        &self,
        cursor: &Cursor,
        unique: [u64; 3],
        available: usize,
    ) -> Option<u64> {
        let fits = self.all.len() < CURSORS_MAX && self.bytes + 2 * cursor.bytes <= available;
        let hash = xxh3_128_with_seed(unique.map(u64::to_le_bytes).as_flattened(), 0);
        Some(1 + (hash as u64 >> 12)).filter(|id| fits && !self.all.contains_key(id))
    }

    pub(crate) fn get(&self, id: u64, now: Duration) -> Option<&Cursor> {
        self.all.get(&id).filter(|cursor| !cursor.has_expired(now))
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Cursor> {
        self.all.remove(&id).inspect(|cursor| self.bytes -= cursor.bytes)
    }

    /// Stores a cursor whose client has got a page of `count` rows, unless that page was the last.
    pub(crate) fn insert_after_page(
        &mut self,
        id: u64,
        mut cursor: Cursor,
        count: usize,
        now: Duration,
    ) {
        if cursor.results.continues_after(count) {
            cursor.bytes -= cursor.results.stored_bytes(count);
            cursor.results.remove_rows(count);
            (cursor.options.count, cursor.used_at) = (count, now);
            self.bytes += cursor.bytes;
            self.all.insert(id, cursor);
        }
    }

    /// Closes the cursors that have been idle for too long.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.all.retain(|_, cursor| !cursor.has_expired(now));
        self.bytes = self.all.values().map(|cursor| cursor.bytes).sum();
    }

    /// Closes the largest cursor if little memory is left, before any client is disconnected for it.
    pub(crate) fn shrink(&mut self, available: usize) {
        if self.bytes / 4 > available
            && let Some((&id, _)) = self.all.iter().max_by_key(|(_, cursor)| cursor.bytes)
        {
            self.remove(id);
        }
    }
}
