//! Reads of several connections that come in one turn wait for memory together, as those of a pipeline do. A read that comes alone is put
//! off until the other connections have had their turn, and its key is prefetched with theirs. To all else it is a request that has come a
//! little later; its reply would have waited for the end of the turn anyway.

use std::ops::Range;

use steadfast_core::base::prefetch::PREFETCHED_KEYS_MAX;
use steadfast_core::commands;
use steadfast_core::machine::StateMachine;

use super::EventLoop;
use crate::client::Client;
use crate::resp::take_name_and_key;

/// Fewer keys stay in the processor's caches by themselves.
pub(super) const KEYS_MIN: usize = 4096;
/// Bytes of a request that is put off: each connection has room for one.
const REQUEST_BYTES_MAX: usize = 160;

/// Keys of reads that were put off, and that are not prefetched yet.
#[derive(Debug, Default)]
pub(super) struct Lookahead {
    bytes: Vec<u8>,
    /// The database of each, and where it stands.
    keys: Vec<(usize, Range<usize>)>,
}

impl Lookahead {
    /// Prefetches the keys that have gathered.
    pub(super) fn prefetch(&mut self, machine: &StateMachine) {
        let Self { bytes, keys } = self;
        if keys.len() > 1 {
            machine.prefetch(keys.iter().map(|(db, key)| (*db, &bytes[key.clone()])));
        }
        keys.clear();
        bytes.clear();
    }
}

/// A request that was put off, outside of the input buffer: all connections go on sharing one.
pub(super) struct PutOff {
    bytes: [u8; REQUEST_BYTES_MAX],
    length: usize,
}

impl PutOff {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Whether a command looks its key up where it arrives. Writes do where they are applied.
pub(super) fn reads_key(argv: &[&[u8]]) -> bool {
    matches!(argv, [name, [_, ..], ..] if commands::lookup(name).is_some_and(|spec| !spec.handler.is_write()))
}

impl EventLoop {
    /// Takes all the input of a connection, if it is a single read that is worth putting off.
    #[inline]
    pub(super) fn put_off(&mut self, client: &Client, input: &[u8]) -> Option<PutOff> {
        let db = client.session.borrow().db;
        if input.len() > REQUEST_BYTES_MAX
            || self.front.clients.count() < 2
            || self.machine().key_count(db) < KEYS_MIN
            || self.is_stranger(client)
        {
            return None;
        }
        let mut rest = input;
        let [_, key] =
            take_name_and_key(&mut rest).filter(|words| rest.is_empty() && reads_key(words))?;
        let Lookahead { bytes, keys } = self.buffers.lookahead();
        keys.push((db, bytes.len()..bytes.len() + key.len()));
        bytes.extend_from_slice(key);
        if keys.len() == PREFETCHED_KEYS_MAX {
            self.buffers.lookahead().prefetch(self.replica.machine());
        }
        let mut request = PutOff { bytes: [0; REQUEST_BYTES_MAX], length: input.len() };
        request.bytes[..input.len()].copy_from_slice(input);
        Some(request)
    }
}
