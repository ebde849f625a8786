//! Decides which arguments of a write are compressed before it enters the log (docs/compression.md).
//! These decisions are no part of the replicated state, and may differ between nodes and releases.

use steadfast_core::base::compression::{LENGTHS, compress};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::xxh3::xxh3_128_with_seed;
use steadfast_core::commands::lookup;
use steadfast_core::entry::{self, Call};
use steadfast_core::level_1;
use steadfast_core::spec::Categories;
use steadfast_core::state::Replicated;
use steadfast_core::state::settings::Compression;
use steadfast_core::txn::Handler;

/// The number of groups of similar values whose failures are counted.
const GROUPS: usize = 256;
/// After this many failures in a row, each further one doubles the number of values that are skipped.
const FAILURES_TOLERATED: u8 = 4;
const DOUBLINGS_MAX: u8 = 7;

/// What has happened to the last values of a group.
#[derive(Debug, Clone, Copy, Default)]
struct Group {
    failures: u8,
    /// How many of the next values are not tried.
    skips: u8,
}

impl Group {
    fn attempt(&mut self, compress: impl FnOnce() -> Option<Vec<u8>>) -> Option<Vec<u8>> {
        if self.skips > 0 {
            self.skips -= 1;
            return None;
        }
        let frame = compress();
        self.failures = if frame.is_some() { 0 } else { self.failures.saturating_add(1) };
        self.skips = (1 << self.failures.saturating_sub(FAILURES_TOLERATED).min(DOUBLINGS_MAX)) - 1;
        frame
    }
}

/// Compresses the requests of this node's clients.
#[derive(Debug)]
pub(super) struct Compressor(Box<[Group; GROUPS]>);

impl Default for Compressor {
    fn default() -> Self {
        Self(Box::new([Group::default(); GROUPS]))
    }
}

impl Compressor {
    /// Appends the request that `encode` writes, compressed at the Zstandard `level` if that pays. Returns
    /// the bytes that this has saved.
    #[inline]
    pub(super) fn push(
        &mut self,
        (state, level): (&Replicated, i32),
        batch: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> usize {
        let start = batch.len();
        encode(batch);
        if batch.len() - start > *LENGTHS.start() && is_on(state) {
            self.replace(state.settings().compression(), level, batch, start)
        } else {
            0
        }
    }

    #[inline(never)]
    fn replace(
        &mut self,
        mode: Compression,
        level: i32,
        batch: &mut Vec<u8>,
        start: usize,
    ) -> usize {
        let compressed = entry::compress_request(&batch[start..], |call, text| match mode {
            _ if !may_store_string(call) => None,
            Compression::Yes => compress(text, level),
            _ => self.0[group_of(call, text)].attempt(|| compress(text, level)),
        });
        let Some(compressed) = compressed else { return 0 };
        coverage::reached(Mark::RequestCompressed);
        let saved = batch.len() - start - compressed.len();
        batch.truncate(start);
        batch.extend_from_slice(&compressed);
        saved
    }
}

fn is_on(state: &Replicated) -> bool {
    let is_half_full = || state.memory_limit().is_some_and(|it| state.used_bytes() >= it / 2);
    match state.settings().compression() {
        _ if level_1::lacks_compression(state.level()) => false,
        Compression::Auto => state.evicts() && is_half_full(),
        Compression::Yes => true,
        Compression::No => false,
    }
}

fn may_store_string(call: &Call<'_>) -> bool {
    call.arguments().next().and_then(lookup).is_some_and(|spec| {
        spec.categories.contains(Categories::STRING | Categories::WRITE)
            || matches!(spec.handler, Handler::Script { .. })
    })
}

/// Values are similar if their keys have the same prefix, and their lengths the same first three bits.
fn group_of(call: &Call<'_>, text: &[u8]) -> usize {
    let key = call.likely_key().unwrap_or_default();
    let prefix = &key[..key.iter().position(|byte| *byte == b':').unwrap_or(0)];
    let shift = text.len().ilog2() - 2;
    xxh3_128_with_seed(prefix, (text.len() >> shift << shift) as u64) as usize % GROUPS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 10,000 values are tried, and how many are compressed.
    fn attempts(group: &mut Group, shrinks: impl Fn(u32) -> bool) -> (usize, usize) {
        let mut tried = 0;
        let frames = (0..10_000).filter_map(|number| {
            group.attempt(|| {
                tried += 1;
                shrinks(number).then(Vec::new)
            })
        });
        let compressed = frames.count();
        (tried, compressed)
    }

    #[test]
    fn values_that_never_shrink_are_rarely_tried() {
        let mut group = Group::default();
        assert_eq!(attempts(&mut group, |it| it % 4 == 0), (10_000, 2500));
        assert!(attempts(&mut group, |_| false).0 < 100);
        assert!(attempts(&mut group, |_| true).1 > 9800);
    }
}
