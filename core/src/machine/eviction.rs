//! Evicts keys, and refuses requests when memory is full. `state/eviction` decides which keys may be evicted.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::UnixMillis;
use crate::commands::resolve;
use crate::entry::{Body, Call};
use crate::keyspace::{Database, Place};
use crate::spec::Flags;
use crate::state::eviction::{Order, Protection, Search, USED, Victim};
use crate::state::notify::Class;

/// Eviction for a large request stops after this many samples in a row without a key that may be evicted.
const MISSES_MAX: usize = 256;
/// Keys that are evicted for a small request at once, which takes about a second.
const EVICTED_KEYS_MAX: u64 = 250_000;
/// One more key may be evicted for so many bytes that are charged for the parts of large requests.
const REQUEST_BYTES_PER_EVICTED_KEY: u64 = 512;
/// Arguments of a request that are examined before it is charged. Keys among them are not evicted for it.
const LEADING_ARGUMENTS: usize = 1024;

impl StateMachine {
    /// Bytes that all data may take: the lower one of `maxmemory` and of what the node with the least memory can hold. None if unlimited.
    pub fn memory_limit(&self) -> Option<u64> {
        self.state.memory_limit()
    }

    /// Bytes by which data may go above that while keys are being evicted.
    pub fn memory_slack(&self) -> u64 {
        self.memory_limit().map_or(0, |limit| self.state.slack(limit))
    }

    /// Whether commands that may need more memory are refused.
    pub fn is_full(&self) -> bool {
        self.state.is_full()
    }

    /// Whether data exceed their limit, and the leader has not reported that nothing is left to evict.
    pub fn awaits_eviction(&self) -> bool {
        self.state.exhausted_at == u64::MAX && self.exceeds_limit()
    }

    /// Whether keys are to be evicted because data exceed their limit.
    pub fn exceeds_limit(&self) -> bool {
        self.evicts() && self.memory_limit().is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Whether the leader has found nothing to evict, and data have not shrunk since.
    pub fn is_exhausted(&self) -> bool {
        self.used_bytes() >= self.state.exhausted_at
    }

    /// Whether writes are refused although keys are left that the policy would evict if they were not protected.
    pub fn is_full_of_protected_keys(&self) -> bool {
        let is_volatile = self.settings().policy().is_volatile();
        let has_ttl = |database: &Database| database.deadlines().count() > 0;
        self.is_exhausted()
            && self.exceeds_limit()
            && (!is_volatile || self.state.keyspace.databases().iter().any(has_ttl))
    }

    /// Estimated bytes of all lock-like keys: strings that one command created with `NX` and a TTL.
    pub fn lock_like_bytes(&self) -> u64 {
        self.state.keyspace.locks().bytes()
    }

    /// The bytes up to which all lock-like keys are protected. `None` if no limit, policy or `evict-protect` makes that matter.
    pub fn lock_like_bytes_protected(&self) -> Option<u64> {
        let matters = self.evicts() && self.settings().protects();
        self.memory_limit().filter(|_| matters).map(|_| self.state.lock_share())
    }

    /// What a command is refused with that may need more memory, when that is full.
    pub fn out_of_memory(&self) -> ReplyError {
        self.state.out_of_memory()
    }

    /// Whether it is not `maxmemory` that bounds data, but the memory of the node that has least.
    pub fn is_short_of_room(&self) -> bool {
        self.state.is_short_of_room()
    }

    /// Whether keys are evicted when memory is full.
    pub fn evicts(&self) -> bool {
        self.settings().policy().evicts()
    }

    /// Keys to evict, so that about so many bytes come free, `count` at the most. `clock` is log time by the node's estimate; nothing of
    /// the state changes.
    pub fn choose_victims(
        &self,
        bytes: u64,
        count: usize,
        clock: UnixMillis,
        seed: u64,
    ) -> Vec<Victim> {
        self.state.local.lru.tell_time(clock.0);
        Search::new(&self.state, bytes, count, seed).run()
    }

    /// Removes a key and counts it as evicted.
    fn evict_key(&mut self, place: Place, key: &[u8]) {
        let is_lock_like = self.state.keyspace.item(place).record.lock_ttl.is_some();
        if is_lock_like && self.settings().protects() {
            coverage::reached(Mark::LockLikeEvicted);
            self.statistics.evicted_lock_like_keys += 1;
        }
        self.statistics.evicted_keys += 1;
        self.state.remove(place);
        self.state.notify(place.db, Class::Evicted, "evicted", key);
    }

    /// Applies `EVICT`. A call without victims says that it has found none: until data takes less than now,
    /// nothing more is let in above the limit.
    pub(super) fn evict(&mut self, db: usize, pairs: &[&[u8]], sink: &dyn Sink) -> Reply<'static> {
        let now = self.state.stamp.time.0;
        let (pairs, _) = pairs.as_chunks::<2>();
        let mut evicted = 0;
        for [key, revision] in pairs {
            let revision = revision.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            if let Some(place) = self.state.confirm_victim(db, key, revision, now) {
                self.state.local.lru.note_eviction(self.state.lru_word(place));
                self.evict_key(place, key);
                evicted += 1;
            }
        }
        self.state.finish_eviction(pairs.len(), evicted);
        self.state.commit();
        self.gather_deliveries(sink);
        Reply::Int(evicted as i64)
    }

    /// The most that may be evicted for one request. Half of the room always stays: the request may turn out not to fit anyway, and must
    /// not empty the cache first.
    pub fn evictable_bytes(&self) -> u64 {
        let Some(room) = self.state.gateways.room_min().filter(|_| self.evicts()) else { return 0 };
        self.stored_bytes().saturating_sub(room / 2).min(self.state.keyspace.charged_bytes())
    }

    /// Estimated bytes of the whole state: keys and values, slot tables, scripts, functions, users, subscriptions and blocked requests.
    pub fn stored_bytes(&self) -> u64 {
        self.state.stored_bytes()
    }

    /// Applies `MAKEROOM`.
    pub(super) fn make_room(&mut self, bytes: &[u8], sink: &mut dyn Sink) -> Reply<'static> {
        let bytes = parse_int(bytes).map_or(0, i64::unsigned_abs);
        self.evict_for_request(0, bytes, None, sink);
        Reply::Ok
    }

    fn evicted_keys_max(&self) -> u64 {
        EVICTED_KEYS_MAX + self.state.gateways.partial_bytes() / REQUEST_BYTES_PER_EVICTED_KEY
    }

    /// Whether evicting `bytes` for one request is quick enough, judging by the average size of a key.
    pub(super) fn can_evict_in_time(&self, bytes: u64) -> bool {
        let keys = self.state.keyspace.key_count();
        let average = self.state.keyspace.charged_bytes() / (keys as u64).max(1);
        bytes <= self.evicted_keys_max().saturating_mul(average)
    }

    /// Evicts about `wanted` bytes for a request that lacks at least `shortfall`, and returns the bytes that were freed. Evicts
    /// nothing if that would not help.
    pub(super) fn evict_for_request(
        &mut self,
        shortfall: u64,
        wanted: u64,
        body: Option<&Body<'_>>,
        sink: &mut dyn Sink,
    ) -> u64 {
        let (before, evictable) = (self.state.keyspace.charged_bytes(), self.evictable_bytes());
        let mut keys_left = self.evicted_keys_max();
        if shortfall > evictable {
            return 0;
        }
        let calls = body.into_iter().flat_map(calls_of);
        let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
        let (mut rng, mut misses) = (Rng::seeded(self.state.stamp.seed ^ self.state.revision), 0);
        let mut protection_max = Protection::Evictable;
        while before - self.state.keyspace.charged_bytes() < wanted.min(evictable)
            && misses < MISSES_MAX
            && keys_left > 0
        {
            let Some(place) = self.state.sample_for_request(&mut rng, &spared, protection_max)
            else {
                misses += 1;
                if misses == MISSES_MAX / 2 {
                    protection_max = Protection::LastResort;
                }
                continue;
            };
            (misses, keys_left) = (0, keys_left - 1);
            let key = self.state.keyspace.item(place).key.to_vec();
            self.evict_key(place, &key);
            self.state.commit();
            self.report_touched(None, sink);
            self.gather_deliveries(sink);
            self.deliver(sink);
        }

        before - self.state.keyspace.charged_bytes()
    }

    /// Whether what is read from now on counts for no use (CLIENT NO-TOUCH).
    pub fn look_away(&self, is_blind: bool) {
        self.state.local.lru.set_no_touch(is_blind);
    }

    /// Whether another node chooses what goes: it has to hear of what is read here.
    pub fn tell_uses(&mut self, tells: bool) {
        let order = self.settings().policy().order;
        let matters = matches!(order, Order::LeastRecentlyUsed | Order::LeastFrequentlyUsed);
        self.state.local.lru.report_reads(tells && matters);
    }

    /// The words of calls, with their databases, that tell the others of keys which would be evicted soon, and were read here.
    pub fn uses_to_tell(&self) -> BTreeMap<u16, Vec<Vec<u8>>> {
        let mut calls = BTreeMap::new();
        for (db, key) in self.state.local.lru.take_untold() {
            let Some(place) = self.state.keyspace.find(usize::from(db), &key) else { continue };
            let word = self.state.lru_word(place).to_le_bytes().to_vec();
            let call = calls.entry(db).or_insert_with(|| alloc::vec![USED.to_vec()]);
            call.extend([key.into_vec(), word]);
        }
        calls
    }

    /// A call that a gateway has made of that. The state does not change.
    pub(super) fn hear_of_uses(&self, db: usize, pairs: &[&[u8]]) -> Reply<'static> {
        let (pairs, _) = pairs.as_chunks::<2>();
        for [key, word] in pairs {
            let word = word.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
            self.state.merge_lru_word(db, key, word);
        }
        Reply::Ok
    }

    /// Applies `REMOVED`.
    pub(super) fn forget_room(&mut self, node: &[u8]) -> Reply<'static> {
        if let Some(node) = parse_int(node) {
            self.state.gateways_mut().set_room(node.unsigned_abs(), 0);
        }
        Reply::Ok
    }

    /// Bytes of data that a node has said that it can hold; 0 if it has not.
    pub fn room_of(&self, node: u64) -> u64 {
        self.state.gateways.get(node).map_or(0, |gateway| gateway.room_bytes)
    }

    /// Why a request is not executed that may need more memory, when that is full: a transaction as a whole.
    pub(super) fn refusal_when_full(&self, body: &Body<'_>) -> Option<ReplyError> {
        if !self.state.is_full() {
            return None;
        }
        let may_grow = |call: &Call<'_>| {
            // The list of all arguments is not charged yet, and a prefix identifies the command.
            let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
            resolve(&argv).is_ok_and(|spec| spec.flags.contains(Flags::DENY_OOM))
        };
        match body {
            Body::Command(call) => may_grow(call).then(|| self.out_of_memory()),
            Body::Transaction(transaction) => {
                let may_grow = transaction.calls().any(|call| may_grow(&call));
                may_grow.then(|| {
                    let why = self.out_of_memory();
                    let text = b"EXECABORT Transaction discarded because of: ";
                    ReplyError::made([&text[..], why.text()].concat())
                })
            }
            Body::Unblock { .. } => None,
        }
    }
}

fn calls_of<'e>(body: &Body<'e>) -> impl Iterator<Item = Call<'e>> + use<'e> {
    let (single, several) = match body {
        Body::Command(call) => (Some(*call), None),
        Body::Transaction(transaction) => (None, Some(transaction.calls())),
        Body::Unblock { .. } => (None, None),
    };
    single.into_iter().chain(several.into_iter().flatten())
}
