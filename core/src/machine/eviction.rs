//! Evicts keys, and rejects requests when memory is full. `state/eviction` decides which keys may
//! be evicted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::calls::reject_if_any;
use super::control::{Control, KeyList};
use super::reports::{gather_deliveries, report_changes};
use super::request_memory::LEADING_ARGUMENTS;
use super::{Sink, StateMachine};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::EXCESS_MAX;
use crate::base::error::ReplyError;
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
    Chooser, EvictionOrder, Surveys, Victim, Wanted, confirm_victim, evict_key, find_victims,
};
use crate::state::local::lru::lru_word;
use crate::state::pubsub::Subscriber;
use crate::state::tables::load::{LoadPhase, release_excess};

/// The number of victims that one search chooses while a request is applied.
const FALLBACK_VICTIMS_MAX: usize = 64;
/// The maximum number of keys evicted for a small request. Evicting this many takes about a second.
const EVICTED_KEYS_MAX: u64 = 250_000;
/// A multipart request may evict one extra key for each multiple of this many bytes that it has
/// buffered.
const REQUEST_BYTES_PER_EVICTED_KEY: u64 = 512;
/// The most memory that a large request is expected to need, as a multiple of its size.
const REQUEST_COPIES_MAX: u64 = 8;
/// A request with a larger value always has several parts.
const LARGE_VALUE_BYTES: usize = 256 << 10;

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
        let (mut surveys, wanted) =
            (self.state.local.surveys.borrow_mut(), Wanted { bytes, victims_max: count });
        surveys.expire(clock);
        find_victims(&self.state, Chooser::Leader, &mut surveys, wanted, seed)
    }

    /// Records that this node now chooses the victims, at about the log time `clock`.
    pub fn start_choosing_victims(&mut self, clock: UnixMillis) {
        let revision = self.state.revision;
        self.state.local.lru.start_leading(revision, clock.0);
    }

    /// Returns the prefixes of the keys without a TTL that were evicted since the last call. The empty
    /// prefix stands for the keys that share none with many others.
    pub fn take_evicted_prefixes(&mut self) -> BTreeSet<Vec<u8>> {
        core::mem::take(&mut self.state.local.evicted_names).into_prefixes(&self.state.keyspace)
    }

    /// Sets whether local reads are recorded for reporting. This is needed when another node
    /// chooses the keys to evict.
    pub fn set_read_reporting(&mut self, enabled: bool) {
        let order = self.settings().policy().order;
        let is_relevant =
            matches!(order, EvictionOrder::LeastRecentlyUsed | EvictionOrder::LeastFrequentlyUsed);
        self.state.local.lru.report_reads(enabled && is_relevant);
    }

    /// Returns one [`Control::ReportReads`] per database. Each lists keys that this node has read
    /// recently and that would soon be evicted if the reads went unreported.
    pub fn take_read_reports(&self) -> Vec<Control> {
        let mut by_db: BTreeMap<u16, Vec<_>> = BTreeMap::new();
        for (db, key) in self.state.local.lru.take_unreported() {
            let Some(location) = self.state.keyspace.find(usize::from(db), &key) else { continue };
            by_db.entry(db).or_default().push((key, u64::from(lru_word(&self.state, location))));
        }
        let lists = by_db.iter().map(|(db, keys)| {
            KeyList::new(*db, keys.iter().map(|(key, lru_word)| (&key[..], *lru_word)))
        });
        lists.map(Control::ReportReads).collect()
    }
}

/// Returns the total size of a request's arguments.
pub(super) fn argument_bytes(body: &RequestBody<'_>) -> u64 {
    if let RequestBody::Control(bytes) = body {
        return bytes.len() as u64;
    }
    body.calls().flat_map(|call| call.arguments()).map(|argument| argument.len() as u64).sum()
}

/// Returns whether a request adds data only through scripts, so that it may free memory.
pub(super) fn may_free_memory(body: &RequestBody<'_>) -> bool {
    !body.calls().any(|call| has_flag(&call, Flags::DENY_OOM))
}

/// Memory for the full argument list has not been charged, and the first few arguments are enough
/// to identify the command.
fn has_flag(call: &Call<'_>, flag: Flags) -> bool {
    let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
    resolve(&argv).is_ok_and(|spec| spec.flags.intersects(flag))
}

/// Returns the client that must learn of each eviction, because it is running a load.
fn loader(state: &State) -> Option<Subscriber> {
    let LoadPhase::Running(loader) = state.load_phase()? else { return None };
    (!is_injected(Canary::LoadMissesEvictions)).then_some(loader)
}

/// Applies [`Control::Evict`]. If the work of one command does not suffice for all keys, the leader
/// has to propose the rest again.
pub(super) fn evict(state: &mut State, victims: &KeyList, sink: &mut dyn Sink) -> Reply<'static> {
    release_excess(state);
    let loader = loader(state);
    let (db, mut upcoming) = (victims.db as usize, victims.keys());
    let (mut evicted, start) = (0, state.work().mark());
    for (index, (key, revision)) in victims.keys().enumerate() {
        if !state.work().is_below(start, EXCESS_MAX) {
            break;
        }
        if index % PREFETCHED_KEYS_MAX == 0 {
            let next = upcoming.by_ref().take(PREFETCHED_KEYS_MAX).map(|(key, _)| (db, key));
            state.keyspace.prefetch(PrefetchIntent::Write, next);
        }
        // An expired key must get its `expired` event.
        if let Some(location) = confirm_victim(state, db, key, revision)
            && state.keyspace.item(location).record.is_live(state.stamp.time.0)
        {
            state.local.lru.record_eviction(lru_word(state, location));
            evict_key(state, location, key);
            if let Some(loader) = loader {
                sink.evicted_during_load(loader, db, key);
            }
            evicted += 1;
        } else {
            sink.victim_spared(key);
        }
    }
    state.commit();
    gather_deliveries(state, sink);
    Reply::Int(evicted)
}

/// Applies [`Control::MakeRoom`].
pub(super) fn make_room(state: &mut State, node: u64, bytes: u64) {
    // Another node may have asked first.
    let available = state.free_bytes_max().saturating_sub(state.gateways.room_bytes(Some(node)));
    let is_granted = bytes <= available && state.total_bytes_max().is_some();
    state.gateways_mut().set_room(node, if is_granted { bytes } else { 0 });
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

/// The fallback for a request whose memory was not known in advance. It cannot consider reads.
///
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
    let calls = body.into_iter().flat_map(RequestBody::calls);
    let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
    let (chooser, mut surveys) = (Chooser::AllReplicas { spared: &spared }, Surveys::default());
    let mut rng = Rng::seeded(state.stamp.seed ^ state.revision);
    let (start, work_max) = (state.work().mark(), keys_left / EVICTED_KEYS_MAX * EXCESS_MAX);
    while freed < target && keys_left > 0 && state.work().is_below(start, work_max) {
        let wanted = Wanted { bytes: target - freed, victims_max: FALLBACK_VICTIMS_MAX };
        let victims = find_victims(state, chooser, &mut surveys, wanted, rng.next());
        if victims.is_empty() {
            break;
        }
        keys_left = keys_left.saturating_sub(victims.len() as u64);
        for victim in victims {
            let Some(location) = victim.confirm(state) else { continue };
            let before = state.charged_bytes();
            evict_key(state, location, &victim.key);
            if let Some(loader) = loader(state) {
                sink.evicted_during_load(loader, location.db, &victim.key);
            }
            state.local.counters.evicted_keys_fallback += 1;
            // Measured before the commit, which may append the event to a feed.
            freed += before - state.charged_bytes();
            state.commit();
            report_changes(state, sink);
        }
    }
    freed
}

/// Applies [`Control::ReportReads`] by merging the reads into the local LRU data. The replicated
/// state does not change.
pub(super) fn merge_read_reports(state: &State, reads: &KeyList) {
    for (key, lru_word) in reads.keys() {
        state.local.lru.merge_reported(&state.keyspace, reads.db as usize, key, lru_word as u32);
    }
}

/// Returns an error if the request may allocate, and either memory is full or eviction could not make
/// room for one of its values. A transaction is rejected as a whole.
pub(super) fn check_memory_limit(state: &State, body: &RequestBody<'_>) -> Option<ReplyError> {
    let is_full = state.is_full();
    if !is_full && state.gateways.partial_bytes() == 0 {
        return None;
    }
    let is_too_large =
        |value: &[u8]| value.len() > LARGE_VALUE_BYTES && !state.can_hold(value.len() as u64);
    reject_if_any(body, ReplyError::OUT_OF_MEMORY, |call| {
        (is_full || call.arguments().any(is_too_large)) && has_flag(&call, Flags::DENY_OOM)
    })
}
