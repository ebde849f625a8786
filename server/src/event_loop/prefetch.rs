//! Prefetches the keys of reads that arrive on several connections in one iteration, so that their
//! CPU cache misses overlap as they would in a pipeline.
//!
//! A non-pipelined read is deferred until the other ready connections have run, and its key is
//! prefetched together with their keys. To the rest of the server, the request simply appears to
//! arrive slightly later. Its reply would have waited for the end of the iteration anyway.

use std::ops::Range;

use steadfast_core::base::prefetch::PREFETCHED_KEYS_MAX;
use steadfast_core::commands;
use steadfast_core::machine::StateMachine;

use super::EventLoop;
use crate::client::Client;
use crate::resp::take_name_and_key;

/// The minimum number of keys for prefetching. A smaller database fits in the CPU caches, so
/// prefetching would not help.
pub(super) const KEYS_MIN: usize = 4096;
/// The maximum size of a deferred request. Each connection has space for one such request.
const REQUEST_BYTES_MAX: usize = 160;

/// The keys of deferred reads that have not been prefetched yet.
#[derive(Debug, Default)]
pub(super) struct PrefetchBatch {
    bytes: Vec<u8>,
    /// The database of each key, and its range in `bytes`.
    keys: Vec<(usize, Range<usize>)>,
}

impl PrefetchBatch {
    /// Prefetches the collected keys and clears the batch.
    pub(super) fn prefetch(&mut self, machine: &StateMachine) {
        let Self { bytes, keys } = self;
        if keys.len() > 1 {
            machine.prefetch(keys.iter().map(|(db, key)| (*db, &bytes[key.clone()])));
        }
        keys.clear();
        bytes.clear();
    }
}

/// A deferred request. It is stored outside the input buffer, so that connections can keep sharing
/// one buffer.
pub(super) struct DeferredRead {
    bytes: [u8; REQUEST_BYTES_MAX],
    length: usize,
}

impl DeferredRead {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Whether a command looks up its key as soon as it arrives. A write looks up its key only when it
/// is applied.
pub(super) fn reads_key(argv: &[&[u8]]) -> bool {
    matches!(argv, [name, [_, ..], ..] if commands::lookup(name).is_some_and(|spec| !spec.handler.is_write()))
}

impl EventLoop {
    /// Returns a copy of a connection's input if it is a single read that is worth deferring, and
    /// queues its key for prefetching.
    #[inline]
    pub(super) fn try_defer_read(&mut self, client: &Client, input: &[u8]) -> Option<DeferredRead> {
        let db = client.session.borrow().db;
        if input.len() > REQUEST_BYTES_MAX
            || self.front.clients.count() < 2
            || self.machine().key_count(db) < KEYS_MIN
            || self.is_unauthenticated(client)
        {
            return None;
        }
        let mut rest = input;
        let [_, key] =
            take_name_and_key(&mut rest).filter(|args| rest.is_empty() && reads_key(args))?;
        let PrefetchBatch { bytes, keys } = self.buffers.lookahead();
        keys.push((db, bytes.len()..bytes.len() + key.len()));
        bytes.extend_from_slice(key);
        if keys.len() == PREFETCHED_KEYS_MAX {
            self.buffers.lookahead().prefetch(self.replica.machine());
        }
        let mut request = DeferredRead { bytes: [0; REQUEST_BYTES_MAX], length: input.len() };
        request.bytes[..input.len()].copy_from_slice(input);
        Some(request)
    }
}
