//! Evicts keys, and rejects requests when memory is full. `state/eviction` decides which keys may
//! be evicted.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::budget::NAME_COPIES;
use crate::base::cost::EXCESS_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::UnixMillis;
use crate::commands::resolve;
use crate::entry::{Call, RequestBody};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::keyspace::{Database, Location};
use crate::spec::Flags;
use crate::state::eviction::{EvictionOrder, Protection, USED, Victim, VictimSearch};
use crate::state::notify::EventClass;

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
    /// Returns the data size limit in bytes: the lower of `maxmemory` and the capacity of the
    /// smallest node. `None` means unlimited.
    pub fn memory_limit(&self) -> Option<u64> {
        self.state.memory_limit()
    }

    /// Returns how far the data may exceed [`Self::memory_limit`], in bytes, while eviction catches
    /// up.
    pub fn memory_slack(&self) -> u64 {
        self.memory_limit().map_or(0, |limit| self.state.slack(limit))
    }

    /// Returns whether commands that may allocate memory are currently rejected.
    pub fn is_full(&self) -> bool {
        self.state.is_full()
    }

    /// Returns whether eviction is pending. This is false once the leader has reported that nothing
    /// is left to evict.
    pub fn awaits_eviction(&self) -> bool {
        self.state.exhausted_at == u64::MAX && self.exceeds_limit()
    }

    /// Returns whether the data exceeds its limit and the policy allows eviction.
    pub fn exceeds_limit(&self) -> bool {
        self.evicts() && self.memory_limit().is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Returns whether the leader found nothing to evict and the data has not shrunk since.
    pub fn is_eviction_exhausted(&self) -> bool {
        self.used_bytes() >= self.state.exhausted_at
    }

    /// Returns whether writes are being rejected solely because all eviction candidates are
    /// protected.
    pub fn is_full_of_protected_keys(&self) -> bool {
        let is_volatile = self.settings().policy().is_volatile();
        let has_ttl = |database: &Database| database.deadlines().count() > 0;
        self.is_eviction_exhausted()
            && self.exceeds_limit()
            && (!is_volatile || self.state.keyspace.databases().iter().any(has_ttl))
    }

    /// Estimated bytes of all lock-like keys: strings that one command created with `NX` and a TTL.
    pub fn lock_like_bytes(&self) -> u64 {
        self.state.keyspace.locks().bytes()
    }

    /// Returns how many bytes of lock-like keys are protected from eviction. Returns `None` if
    /// there is no memory limit, the policy does not allow eviction, or `evict-protect` does not
    /// cover locks.
    pub fn lock_like_protection_limit(&self) -> Option<u64> {
        let is_relevant = self.evicts() && self.settings().protects_locks_and_queues();
        self.memory_limit().filter(|_| is_relevant).map(|_| self.state.lock_share())
    }

    /// Returns whether the limit comes from the smallest node's capacity rather than from
    /// `maxmemory`.
    pub fn is_limited_by_capacity(&self) -> bool {
        self.state.is_limited_by_capacity()
    }

    /// Returns whether the policy evicts keys when memory is full.
    pub fn evicts(&self) -> bool {
        self.settings().policy().evicts()
    }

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

    /// Removes a key and counts it as evicted.
    fn evict_key(&mut self, location: Location, key: &[u8]) {
        let is_lock_like = self.state.keyspace.item(location).record.lock_ttl.is_some();
        if is_lock_like && self.settings().protects_locks_and_queues() {
            coverage::reached(Mark::LockLikeEvicted);
            self.statistics.evicted_lock_like_keys += 1;
        }
        self.statistics.evicted_keys += 1;
        self.state.charge_due_item(NAME_COPIES * key.len());
        self.state.remove(location);
        self.state.notify(location.db, EventClass::Evicted, "evicted", key);
    }

    /// Applies `EVICT`. An empty list means that the leader found nothing to evict. Writes above
    /// the limit are then rejected until the data shrinks. If the work of one command does not
    /// suffice for all keys, the leader has to propose the rest again.
    pub(super) fn evict(&mut self, db: usize, pairs: &[&[u8]], sink: &dyn Sink) -> Reply<'static> {
        let now = self.state.stamp.time.0;
        let (pairs, _) = pairs.as_chunks::<2>();
        let (mut evicted, start) = (0, self.state.work().mark());
        for (index, [key, revision]) in pairs.iter().enumerate() {
            if !self.state.work().is_below(start, EXCESS_MAX) {
                break;
            }
            if index % PREFETCHED_KEYS_MAX == 0 {
                let next = pairs[index..].iter().map(|[key, _]| (db, *key));
                self.state.keyspace.prefetch(PrefetchIntent::Write, next);
            }
            let revision = revision.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            if let Some(location) = self.state.confirm_victim(db, key, revision, now) {
                self.state.local.lru.record_eviction(self.state.lru_word(location));
                self.evict_key(location, key);
                evicted += 1;
            }
        }
        self.state.finish_eviction(pairs.len(), evicted);
        self.state.commit();
        self.gather_deliveries(sink);
        Reply::Int(evicted as i64)
    }

    /// Returns the maximum number of bytes that may be evicted for a request or reply of unknown
    /// size. Such eviction never takes the data below half of the capacity. Otherwise a request
    /// that turns out to be too large could empty the cache.
    pub fn evictable_bytes(&self) -> u64 {
        self.evictable_for(0)
    }

    /// Like [`Self::evictable_bytes`], but goes below half of the capacity as far as a request that
    /// needs `needed` bytes requires.
    fn evictable_for(&self, needed: u64) -> u64 {
        let (Some(capacity), Some(total)) =
            (self.state.gateways.min_capacity(), self.state.total_bytes_max())
        else {
            return 0;
        };
        let kept = (capacity / 2).min(total.saturating_sub(needed));
        self.stored_bytes().saturating_sub(kept).min(self.state.candidate_bytes())
    }

    /// Returns the most memory that a request can get if all keys that the policy allows are
    /// evicted. Returns 0 if there is no such key or no limit.
    pub fn request_bytes_after_eviction(&self) -> u64 {
        let candidates = self.state.candidate_bytes();
        let total = self.state.total_bytes_max().filter(|_| candidates > 0);
        total.map_or(0, |total| total.saturating_sub(self.stored_bytes() - candidates))
    }

    /// Estimated bytes of the whole state: keys and values, slot tables, scripts, functions, users,
    /// subscriptions and blocked requests.
    pub fn stored_bytes(&self) -> u64 {
        self.state.stored_bytes()
    }

    /// Applies `MAKEROOM`.
    pub(super) fn apply_make_room(&mut self, bytes: &[u8], sink: &mut dyn Sink) -> Reply<'static> {
        let bytes = parse_int(bytes).map_or(0, i64::unsigned_abs);
        self.evict_bytes(bytes.min(self.evictable_for(u64::MAX)), None, sink);
        Reply::Ok
    }

    fn evicted_keys_max(&self) -> u64 {
        EVICTED_KEYS_MAX + self.state.gateways.partial_bytes() / REQUEST_BYTES_PER_EVICTED_KEY
    }

    /// Returns whether `bytes` bytes can be evicted quickly enough for one request, based on the
    /// average key size.
    pub(super) fn can_evict_in_time(&self, bytes: u64) -> bool {
        let keys = self.state.keyspace.key_count();
        let average = self.state.charged_bytes() / (keys as u64).max(1);
        bytes <= self.evicted_keys_max().saturating_mul(average)
    }

    /// Evicts about `target` bytes for a request of `request_bytes` that needs `shortfall` more
    /// bytes, and returns the number of bytes freed. Evicts nothing if the shortfall exceeds the
    /// evictable bytes.
    pub(super) fn evict_for_request(
        &mut self,
        request_bytes: u64,
        shortfall: u64,
        target: u64,
        body: Option<&RequestBody<'_>>,
        sink: &mut dyn Sink,
    ) -> u64 {
        let evictable = self.evictable_for(request_bytes * REQUEST_COPIES_MAX);
        if shortfall > evictable {
            return 0;
        }
        self.evict_bytes(target.min(evictable), body, sink)
    }

    /// Evicts about `target` bytes, except for the keys in `body`. Returns the number of bytes
    /// freed.
    fn evict_bytes(
        &mut self,
        target: u64,
        body: Option<&RequestBody<'_>>,
        sink: &mut dyn Sink,
    ) -> u64 {
        let (mut keys_left, mut freed) = (self.evicted_keys_max(), 0);
        let calls = body.into_iter().flat_map(calls_of);
        let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
        let (mut rng, mut misses) = (Rng::seeded(self.state.stamp.seed ^ self.state.revision), 0);
        let mut protection_max = Protection::Evictable;
        let (start, work_max) =
            (self.state.work().mark(), keys_left / EVICTED_KEYS_MAX * EXCESS_MAX);
        while freed < target
            && misses < MISSES_MAX
            && keys_left > 0
            && self.state.work().is_below(start, work_max)
        {
            let Some(location) =
                self.state.sample_for_request(&mut rng, &spared, protection_max, self.state.work())
            else {
                misses += 1;
                if misses == MISSES_MAX / 2 {
                    protection_max = Protection::LastResort;
                }
                continue;
            };
            (misses, keys_left) = (0, keys_left - 1);
            let key = self.state.keyspace.item(location).key.to_vec();
            let before = self.state.charged_bytes();
            self.evict_key(location, &key);
            // Measured before the commit, which may append the event to a feed.
            freed += before - self.state.charged_bytes();
            self.state.commit();
            self.report_touched(None, sink);
            self.gather_deliveries(sink);
            self.deliver(sink);
        }
        freed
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
            let lru_word = self.state.lru_word(location).to_le_bytes().to_vec();
            let call = calls.entry(db).or_insert_with(|| alloc::vec![USED.to_vec()]);
            call.extend([key.into_vec(), lru_word]);
        }
        calls
    }

    /// Applies `USED` by merging a gateway's reported reads into the local LRU data. The replicated
    /// state does not change.
    pub(super) fn merge_read_reports(&self, db: usize, pairs: &[&[u8]]) -> Reply<'static> {
        let (pairs, _) = pairs.as_chunks::<2>();
        for [key, lru_word] in pairs {
            let encoded = lru_word.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
            self.state.merge_lru_word(db, key, encoded);
        }
        Reply::Ok
    }

    /// Applies `REMOVED`.
    pub(super) fn clear_capacity(&mut self, node: &[u8]) -> Reply<'static> {
        if let Some(node) = parse_int(node) {
            self.state.gateways_mut().clear_capacity(node.unsigned_abs());
        }
        Reply::Ok
    }

    /// Returns the data capacity that a node has announced, in bytes, or 0 if it has announced
    /// none.
    pub fn capacity_of(&self, node: u64) -> u64 {
        self.state.gateways.get(node).map_or(0, |gateway| gateway.capacity_bytes)
    }

    /// Returns whether a node was too small for the data when it announced its capacity. Its
    /// capacity does not limit the cluster, and it must not serve clients.
    pub fn is_too_small(&self, node: u64) -> bool {
        self.state.gateways.get(node).is_some_and(|gateway| gateway.is_too_small)
    }

    /// Returns the capacity in bytes that a node needs in order to serve clients, in a cluster with
    /// these voters.
    pub fn required_capacity(&self, voters: &[u64]) -> u64 {
        self.state.gateways.required_capacity(self.stored_bytes(), voters)
    }

    /// Returns an error if memory is full and the request may allocate. A transaction is rejected
    /// as a whole.
    pub(super) fn check_memory_limit(&self, body: &RequestBody<'_>) -> Option<ReplyError> {
        if !self.state.is_full() {
            return None;
        }
        let may_grow = |call: &Call<'_>| {
            // Memory for the full argument list has not been charged yet, and the first few
            // arguments are enough to identify the command.
            let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
            resolve(&argv).is_ok_and(|spec| spec.flags.contains(Flags::DENY_OOM))
        };
        match body {
            RequestBody::Command(call) => may_grow(call).then_some(ReplyError::OUT_OF_MEMORY),
            RequestBody::Transaction(transaction) => {
                let may_grow = transaction.calls().any(|call| may_grow(&call));
                may_grow.then(|| ReplyError::OUT_OF_MEMORY.to_exec_abort())
            }
            RequestBody::Unblock { .. } => None,
        }
    }
}

/// Returns the total size of a request's arguments.
pub(super) fn argument_bytes(body: &RequestBody<'_>) -> u64 {
    calls_of(body).flat_map(|call| call.arguments()).map(|argument| argument.len() as u64).sum()
}

fn calls_of<'e>(body: &RequestBody<'e>) -> impl Iterator<Item = Call<'e>> + use<'e> {
    let (single, several) = match body {
        RequestBody::Command(call) => (Some(*call), None),
        RequestBody::Transaction(transaction) => (None, Some(transaction.calls())),
        RequestBody::Unblock { .. } => (None, None),
    };
    single.into_iter().chain(several.into_iter().flatten())
}
