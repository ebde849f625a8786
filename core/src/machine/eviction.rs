//! Evicts keys, and rejects requests when memory is full. `state/eviction` decides which keys may
//! be evicted.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::reports::{gather_deliveries, report_changes};
use super::request::{calls_of, reject_if_any};
use super::{Sink, StateMachine};
use crate::base::cost::EXCESS_MAX;
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::UnixMillis;
use crate::commands::resolve;
use crate::entry::{Call, RequestBody};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::spec::Flags;
use crate::state::State;
use crate::state::eviction::{
    EvictionOrder, Protection, USED, Victim, VictimSearch, confirm_victim, evict_key,
    sample_for_request,
};
use crate::state::local::lru::lru_word;

/// Eviction for a large request stops after this many consecutive samples find no evictable key.
const MISSES_MAX: usize = 256;
/// The maximum number of keys evicted for a small request. Evicting this many takes about a second.
const EVICTED_KEYS_MAX: u64 = 250_000;
/// A multipart request may evict one extra key for each multiple of this many bytes that it has
/// buffered.
const REQUEST_BYTES_PER_EVICTED_KEY: u64 = 512;
/// The most memory that a large request is expected to need, as a multiple of its size.
const REQUEST_COPIES_MAX: u64 = 8;
/// How many leading arguments may be inspected before a request is charged for its memory. Keys
/// among these arguments are never evicted to make room for the same request.
const LEADING_ARGUMENTS: usize = 1024;

impl StateMachine {
    /// Chooses at most `count` keys whose eviction would free about `bytes`. `clock` is the node's
    /// estimate of log time. Does not change the replicated state.
    pub fn choose_victims(
        &self,
        bytes: u64,
        count: usize,
        clock: UnixMillis,
        seed: u64,
    ) -> Vec<Victim> {
        self.state.local.lru.set_time(clock.0);
        VictimSearch::new(&self.state, bytes, count, seed).run()
    }

    /// Continues a search after [`Self::choose_victims`] has found nothing, because that examines only
    /// some of the keys. Call it with the parts 0, 1 and so on, which together cover about a million
    /// keys. Returns `None` after the last part.
    pub fn choose_victims_in_part(
        &self,
        bytes: u64,
        count: usize,
        part: u64,
    ) -> Option<Vec<Victim>> {
        VictimSearch::new(&self.state, bytes, count, part).run_part(part)
    }

    /// Sets whether subsequent reads leave LRU and LFU data unchanged (CLIENT NO-TOUCH).
    pub fn set_no_touch(&self, no_touch: bool) {
        self.state.local.lru.set_no_touch(no_touch);
    }

    /// Sets whether local reads are recorded for reporting. This is needed when another node
    /// chooses the keys to evict.
    pub fn set_read_reporting(&mut self, enabled: bool) {
        let order = self.settings().policy().order;
        let is_relevant =
            matches!(order, EvictionOrder::LeastRecentlyUsed | EvictionOrder::LeastFrequentlyUsed);
        self.state.local.lru.report_reads(enabled && is_relevant);
    }

    /// Returns one `USED` command per database. Each command lists keys that this node has read
    /// recently and that would soon be evicted if the reads went unreported.
    pub fn take_read_reports(&self) -> BTreeMap<u16, Vec<Vec<u8>>> {
        let mut calls = BTreeMap::new();
        for (db, key) in self.state.local.lru.take_unreported() {
            let Some(location) = self.state.keyspace.find(usize::from(db), &key) else { continue };
            let lru_word = lru_word(&self.state, location).to_le_bytes().to_vec();
            let call = calls.entry(db).or_insert_with(|| alloc::vec![USED.to_vec()]);
            call.extend([key.into_vec(), lru_word]);
        }
        calls
    }
}

/// Returns the total size of a request's arguments.
pub(super) fn argument_bytes(body: &RequestBody<'_>) -> u64 {
    calls_of(body).flat_map(|call| call.arguments()).map(|argument| argument.len() as u64).sum()
}

/// Returns whether keys may be evicted to make room for a request.
pub(super) fn may_evict_for(body: &RequestBody<'_>) -> bool {
    !calls_of(body).any(|call| has_flag(&call, Flags::NO_EVICT))
}

/// Memory for the full argument list has not been charged, and the first few arguments are enough
/// to identify the command.
fn has_flag(call: &Call<'_>, flag: Flags) -> bool {
    let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
    resolve(&argv).is_ok_and(|spec| spec.flags.contains(flag))
}

/// Applies `EVICT`. An empty list means that the leader found nothing to evict. Writes above
/// the limit are then rejected until the data shrinks. If the work of one command does not
/// suffice for all keys, the leader has to propose the rest again.
pub(super) fn evict(
    state: &mut State,
    db: usize,
    pairs: &[&[u8]],
    sink: &dyn Sink,
) -> Reply<'static> {
    let now = state.stamp.time.0;
    let (pairs, _) = pairs.as_chunks::<2>();
    let (mut evicted, start) = (0, state.work().mark());
    for (index, [key, revision]) in pairs.iter().enumerate() {
        if !state.work().is_below(start, EXCESS_MAX) {
            break;
        }
        if index % PREFETCHED_KEYS_MAX == 0 {
            let next = pairs[index..].iter().map(|[key, _]| (db, *key));
            state.keyspace.prefetch(PrefetchIntent::Write, next);
        }
        let revision = revision.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        if let Some(location) = confirm_victim(state, db, key, revision, now) {
            state.local.lru.record_eviction(lru_word(state, location));
            evict_key(state, location, key);
            evicted += 1;
        }
    }
    state.finish_eviction(pairs.len(), evicted);
    state.commit();
    gather_deliveries(state, sink);
    Reply::Int(evicted as i64)
}

/// Applies `MAKEROOM`.
pub(super) fn apply_make_room(
    state: &mut State,
    bytes: &[u8],
    sink: &mut dyn Sink,
) -> Reply<'static> {
    let bytes = parse_int(bytes).map_or(0, i64::unsigned_abs);
    evict_bytes(state, bytes.min(state.evictable_for(u64::MAX)), None, sink);
    Reply::Ok
}

fn evicted_keys_max(state: &State) -> u64 {
    EVICTED_KEYS_MAX + state.gateways.partial_bytes() / REQUEST_BYTES_PER_EVICTED_KEY
}

/// Returns whether `bytes` bytes can be evicted quickly enough for one request, based on the
/// average key size.
pub(super) fn can_evict_in_time(state: &State, bytes: u64) -> bool {
    let keys = state.keyspace.key_count();
    let average = state.charged_bytes() / (keys as u64).max(1);
    bytes <= evicted_keys_max(state).saturating_mul(average)
}

/// Evicts about `target` bytes for a request of `request_bytes` that needs `shortfall` more
/// bytes, and returns the number of bytes freed. Evicts nothing if the shortfall exceeds the
/// evictable bytes.
pub(super) fn evict_for_request(
    state: &mut State,
    request_bytes: u64,
    shortfall: u64,
    target: u64,
    body: Option<&RequestBody<'_>>,
    sink: &mut dyn Sink,
) -> u64 {
    let evictable = state.evictable_for(request_bytes * REQUEST_COPIES_MAX);
    if shortfall > evictable {
        return 0;
    }
    evict_bytes(state, target.min(evictable), body, sink)
}

/// Evicts about `target` bytes, except for the keys in `body`. Returns the number of bytes
/// freed.
fn evict_bytes(
    state: &mut State,
    target: u64,
    body: Option<&RequestBody<'_>>,
    sink: &mut dyn Sink,
) -> u64 {
    let (mut keys_left, mut freed) = (evicted_keys_max(state), 0);
    let calls = body.into_iter().flat_map(calls_of);
    let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
    let (mut rng, mut misses) = (Rng::seeded(state.stamp.seed ^ state.revision), 0);
    let mut protection_max = Protection::Evictable;
    let (start, work_max) = (state.work().mark(), keys_left / EVICTED_KEYS_MAX * EXCESS_MAX);
    while freed < target
        && misses < MISSES_MAX
        && keys_left > 0
        && state.work().is_below(start, work_max)
    {
        let Some(location) =
            sample_for_request(state, &mut rng, &spared, protection_max, state.work())
        else {
            misses += 1;
            if misses == MISSES_MAX / 2 {
                protection_max = Protection::LastResort;
            }
            continue;
        };
        (misses, keys_left) = (0, keys_left - 1);
        let key = state.keyspace.item(location).key.to_vec();
        let before = state.charged_bytes();
        evict_key(state, location, &key);
        // Measured before the commit, which may append the event to a feed.
        freed += before - state.charged_bytes();
        state.commit();
        report_changes(state, sink);
    }
    freed
}

/// Applies `USED` by merging a gateway's reported reads into the local LRU data. The replicated
/// state does not change.
pub(super) fn merge_read_reports(state: &State, db: usize, pairs: &[&[u8]]) -> Reply<'static> {
    let (pairs, _) = pairs.as_chunks::<2>();
    for [key, lru_word] in pairs {
        let encoded = lru_word.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        state.local.lru.merge_reported(&state.keyspace, db, key, encoded);
    }
    Reply::Ok
}

/// Applies `REMOVED`.
pub(super) fn clear_capacity(state: &mut State, node: &[u8]) -> Reply<'static> {
    if let Some(node) = parse_int(node) {
        state.gateways_mut().clear_capacity(node.unsigned_abs());
    }
    Reply::Ok
}

/// Returns an error if memory is full and the request may allocate. A transaction is rejected
/// as a whole.
pub(super) fn check_memory_limit(state: &State, body: &RequestBody<'_>) -> Option<ReplyError> {
    if !state.is_full() {
        return None;
    }
    reject_if_any(body, ReplyError::OUT_OF_MEMORY, |call| has_flag(&call, Flags::DENY_OOM))
}
