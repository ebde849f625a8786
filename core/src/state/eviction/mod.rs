//! Eviction: which keys go when memory is full. The node that leads chooses them, by what it knows of their use (`state/local/lru.rs`), and
//! says so in the log; every replica takes out the same ones, unless a key was written meanwhile, or may not go any more. Queues without a
//! TTL, a limited amount of lock-like keys (`locks.rs`) and the keys of `evict-protect-keys` are protected.

mod locks;
mod patterns;
mod victims;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

pub(crate) use locks::{LockLike, LockUsage};
pub(crate) use patterns::KeyPatterns;

use victims::Search;

use super::notify::Class;
use super::{Database, Keyspace, Place};
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::UnixMillis;
use crate::commands::resolve;
use crate::entry::{Body, Call};
use crate::machine::{Sink, StateMachine};
use crate::spec::Flags;

use crate::types::value::{KEY_OVERHEAD_BYTES, NEVER};

/// Under a policy that evicts, commands are let in while it makes room: so much above the limit, as a part of it, and within these bytes.
const SLACK_PART: u64 = 16;
const SLACK_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;

/// Exhaustion is forgotten once data are below their limit by this fraction of it.
const RECOVERY_DIVISOR: u64 = 64;

/// Keys that are compared for each key that is evicted for a large request.
const COMPARED_FOR_REQUEST: usize = 5;
/// Eviction for a large request stops after this many samples in a row without a key that may be evicted.
const MISSES_MAX: usize = 256;
/// Keys that are evicted for a small request at once, which takes about a second.
const EVICTED_KEYS_MAX: u64 = 250_000;
/// One more key may be evicted for so many bytes that are charged for the parts of large requests.
const REQUEST_BYTES_PER_EVICTED_KEY: u64 = 512;
/// Values above this size are evicted last for a large request.
const LARGE_VALUE_BYTES: u64 = 1 << 20;
/// Arguments of a request that are examined before it is charged. Keys among them are not evicted for it.
const LEADING_ARGUMENTS: usize = 1024;
/// Copies of a request that arrives in parts: the state's own, and that of its gateway or of a snapshot.
pub(crate) const PART_COPIES: u64 = 2;

/// `maxmemory-policy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Policy {
    candidates: Candidates,
    pub(crate) order: Order,
}

/// Which keys may go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Candidates {
    Nobody,
    All,
    /// Those that have a deadline.
    Volatile,
}

/// Which of them goes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    LeastRecentlyUsed,
    LeastFrequentlyUsed,
    Random,
    SoonestDeadline,
}

const fn policy(candidates: Candidates, order: Order) -> Policy {
    Policy { candidates, order }
}

/// In the order in which Redis lists them; settings are numbers into it.
const POLICIES: [(&str, Policy); 8] = [
    ("volatile-lru", policy(Candidates::Volatile, Order::LeastRecentlyUsed)),
    ("volatile-lfu", policy(Candidates::Volatile, Order::LeastFrequentlyUsed)),
    ("volatile-random", policy(Candidates::Volatile, Order::Random)),
    ("volatile-ttl", policy(Candidates::Volatile, Order::SoonestDeadline)),
    ("allkeys-lru", policy(Candidates::All, Order::LeastRecentlyUsed)),
    ("allkeys-lfu", policy(Candidates::All, Order::LeastFrequentlyUsed)),
    ("allkeys-random", policy(Candidates::All, Order::Random)),
    ("noeviction", policy(Candidates::Nobody, Order::Random)),
];

impl Policy {
    /// The number of `noeviction`.
    pub(crate) const DEFAULT: u64 = 7;

    pub(crate) fn numbered(number: u64) -> Self {
        let found = usize::try_from(number).ok().and_then(|number| POLICIES.get(number));
        found.map_or(policy(Candidates::Nobody, Order::Random), |(_, policy)| *policy)
    }

    /// The number of a policy, by its name in any case.
    pub(crate) fn parse(name: &[u8]) -> Result<u64, String> {
        let found = POLICIES.iter().position(|(own, _)| own.as_bytes().eq_ignore_ascii_case(name));
        found.map(|number| number as u64).ok_or_else(|| {
            let names: Vec<&str> = POLICIES.iter().map(|(name, _)| *name).collect();
            ["argument(s) must be one of the following: ", &names.join(", ")].concat()
        })
    }

    pub(crate) fn name(number: u64) -> String {
        let found = usize::try_from(number).ok().and_then(|number| POLICIES.get(number));
        found.map_or_else(String::new, |(name, _)| String::from(*name))
    }

    /// Whether it evicts anything.
    pub(crate) fn evicts(self) -> bool {
        self.candidates != Candidates::Nobody
    }
}

/// Whether a key may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Protection {
    Evictable,
    /// Evicted only if a write would otherwise be refused.
    LastResort,
    /// Never evicted.
    Protected,
}

/// A key that is to go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victim {
    /// Its database.
    pub db: u16,
    /// The key.
    pub key: Vec<u8>,
    /// Revision of its last change: if it is written meanwhile, it stays.
    pub revision: u64,
    /// What that makes free, by the memory estimate.
    pub bytes: u64,
}

/// The words of the call that takes out `victims`, which are all of one database; or, without any, says that none was found.
pub fn words(victims: &[Victim]) -> Vec<Vec<u8>> {
    let pairs =
        victims.iter().flat_map(|own| [own.key.clone(), own.revision.to_le_bytes().to_vec()]);
    core::iter::once(EVICT.to_vec()).chain(pairs).collect()
}

/// No client can say it: its gateway knows no such command.
pub(crate) const EVICT: &[u8] = b"EVICT";
/// Nor this, by which nodes tell each other what was read.
pub(crate) const USED: &[u8] = b"USED";
/// The call by which the leader reports that a node, given by its id in digits, has left the cluster. Its room no longer limits the
/// others. A node that is merely down keeps its limit, because it must be able to hold the state when it returns.
pub const REMOVED: &[u8] = b"REMOVED";
/// The call by which a node evicts a number of bytes, given in digits, because it has no memory for a large request or reply of a client.
pub const MAKE_ROOM: &[u8] = b"MAKEROOM";

/// What bounds data beside `maxmemory`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Bytes of data that the node with the least memory can hold, if any has said so.
    pub(crate) least: Option<u64>,
    /// Bytes that all data took when nothing was found that could be evicted.
    pub(crate) exhausted_at: u64,
    /// Bytes that are charged for requests that arrive in parts.
    pub(crate) partial_bytes: u64,
}

impl Default for Room {
    fn default() -> Self {
        Self { least: None, exhausted_at: u64::MAX, partial_bytes: 0 }
    }
}

impl Keyspace {
    /// Bytes that all data may take; none if there is no limit.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        let own = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        own.into_iter().chain(self.room_for_keys()).min()
    }

    fn room_for_keys(&self) -> Option<u64> {
        self.room.least.map(|room| room.saturating_sub(self.metadata_bytes() + self.table_bytes()))
    }

    /// About how many bytes of the excess over [`Self::memory_limit`] the eviction of a key removes. Freed slot tables raise the room for
    /// keys, but not `maxmemory`.
    fn eviction_gain(&self, place: Place) -> u64 {
        let tables = self.db(place.db).table_bytes_per_key();
        let tables_count = tables > 0 && self.memory_limit() == self.room_for_keys();
        self.item(place).used_bytes() + if tables_count { tables } else { 0 }
    }

    /// Whether commands that may need more memory are refused. Under an evicting policy that is so only if nothing is left to evict, or
    /// if eviction has fallen so far behind that a node would run out of memory.
    pub(crate) fn is_full(&self) -> bool {
        let Some(limit) = self.memory_limit() else { return false };
        // A limit that no key fits under is reached without any: `maxmemory 1` is how applications try what they do then.
        let used = self.used_bytes().max(KEY_OVERHEAD_BYTES);
        used > limit
            && (!self.settings().policy().evicts()
                || used >= self.room.exhausted_at
                || self.room_for_keys().is_some_and(|room| used > room + self.slack(room)))
    }

    /// Forgets that nothing could be evicted once there is free memory again, because the keys that fill it next may be evictable.
    #[inline]
    pub(crate) fn forget_exhaustion(&mut self) {
        let is_free = |limit: u64| self.used_bytes() <= limit - limit / RECOVERY_DIVISOR;
        if self.room.exhausted_at != u64::MAX && self.memory_limit().is_none_or(is_free) {
            self.room.exhausted_at = u64::MAX;
        }
    }

    /// Whether it is not `maxmemory` that bounds data, but the memory of the node that has least.
    fn is_short_of_room(&self) -> bool {
        let own = self.settings().maxmemory();
        self.room
            .least
            .is_some_and(|room| own == 0 || room.saturating_sub(self.table_bytes()) < own)
    }

    /// What is told of full memory: clients look for Redis's words, and people need to know what to raise.
    pub(crate) fn out_of_memory(&self) -> ReplyError {
        let of_redis = ReplyError::OUT_OF_MEMORY;
        if !self.is_short_of_room() {
            return of_redis;
        }
        let more = format!(
            " Here it is not that setting which bounds data, but the memory of the node that has least: it can hold {} bytes. Give its \
             container more (or `memory-limit`), delete keys, or have keys evicted (`maxmemory-policy`)",
            self.room.least.unwrap_or(0)
        );
        ReplyError::made([of_redis.text(), more.as_bytes()].concat())
    }

    fn slack(&self, limit: u64) -> u64 {
        let slack = (limit / SLACK_PART).clamp(*SLACK_BYTES.start(), *SLACK_BYTES.end());
        if self.settings().policy().evicts() { slack } else { 0 }
    }

    /// Follows from replicated state alone, so that every replica can check the leader's choice.
    fn protection(&self, place: Place) -> Protection {
        let (item, settings) = (self.item(place), self.settings());
        let has_ttl = item.record.expires_at != NEVER;
        let is_candidate = match settings.policy().candidates {
            Candidates::Nobody => false,
            Candidates::All => true,
            Candidates::Volatile => has_ttl,
        };
        let is_named = || settings.protected_keys().matches(item.key);
        if !is_candidate || is_named() && !is_planted(Canary::ProtectedKeysEvicted) {
            return Protection::Protected;
        }
        if !settings.protects() {
            return Protection::Evictable;
        }
        if let Some(lock) = LockLike::of(&item)
            && self.locks.protects(lock, self.lock_share())
            && !is_planted(Canary::LocksEvicted)
        {
            return if lock.is_token() { Protection::Protected } else { Protection::LastResort };
        }
        let may_be_queue = item.record.value.type_name().is_queue();
        if may_be_queue && (!has_ttl || is_planted(Canary::ExpiringListsKept)) {
            Protection::Protected
        } else if may_be_queue && self.waiters.await_key(place.db, item.key) {
            Protection::LastResort // it is in use, although its blocked readers do not touch it
        } else {
            Protection::Evictable
        }
    }

    /// Slot tables do not lower the share: they can take nearly all of the room, and no lock would then be protected.
    fn lock_share(&self) -> u64 {
        let own = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        let room = self.room.least.map(|room| room.saturating_sub(self.metadata_bytes()));
        own.into_iter().chain(room).min().map_or(u64::MAX, locks::share_of)
    }

    /// The `rank`-th key of all databases.
    fn place(&self, mut rank: u64) -> Option<Place> {
        for (db, database) in self.databases.numbered() {
            let keys = database.key_count() as u64;
            if rank < keys {
                let (slot, position) = database.place(rank as usize)?;
                return Some(Place { db, slot, position });
            }
            rank -= keys;
        }
        None
    }

    /// Samples keys and returns the one to evict for a large request: the one that was written longest ago, or that expires first. Every
    /// replica makes the same choice, so it cannot depend on reads. Among lock-like keys it is the heaviest.
    fn sample_for_request(
        &self,
        rng: &mut Rng,
        spared: &BTreeSet<&[u8]>,
        protection_max: Protection,
    ) -> Option<Place> {
        let keys: u64 = self.databases.iter().map(|database| database.key_count() as u64).sum();
        let samples = (0..COMPARED_FOR_REQUEST).filter_map(|_| self.place(rng.below(keys.max(1))));
        let samples: Vec<Place> = samples
            .filter(|place| self.protection(*place) <= protection_max)
            .filter(|place| !spared.contains(self.item(*place).key))
            .collect();
        let by_deadline = self.settings().policy().order == Order::SoonestDeadline;
        let oldest = samples.iter().copied().min_by_key(|place| {
            let item = self.item(*place);
            // A large value may be the one that the waiting client reads.
            let is_large = item.used_bytes() > LARGE_VALUE_BYTES;
            (is_large, if by_deadline { item.record.expires_at } else { item.record.changed })
        })?;
        let lock = |place: Place| LockLike::of(&self.item(place));
        let Some(own) = lock(oldest).filter(|_| self.settings().protects()) else {
            return Some(oldest);
        };
        let weights = samples.into_iter().filter_map(|place| Some((lock(place)?.weight(), place)));
        let heaviest = weights.filter(|(weight, _)| *weight >= own.heavier_weight()).max();
        Some(heaviest.map_or(oldest, |(_, place)| place))
    }

    /// Where a key that the leader has chosen is, unless it has changed or become protected since.
    fn confirm_victim(&self, db: usize, key: &[u8], revision: u64, now: u64) -> Option<Place> {
        let (place, item) = self.live(db, key, now)?;
        let has_changed = item.record.changed != revision && !is_planted(Canary::ChangedEvicted);
        if has_changed || self.protection(place) == Protection::Protected {
            coverage::reached(Mark::VictimSpared);
            return None;
        }
        Some(place)
    }
}

impl StateMachine {
    /// Bytes that all data may take: the lower one of `maxmemory` and of what the node with the least memory can hold. None if unlimited.
    pub fn memory_limit(&self) -> Option<u64> {
        self.keyspace.memory_limit()
    }

    /// Bytes by which data may go above that while keys are being evicted.
    pub fn memory_slack(&self) -> u64 {
        self.memory_limit().map_or(0, |limit| self.keyspace.slack(limit))
    }

    /// Whether commands that may need more memory are refused.
    pub fn is_full(&self) -> bool {
        self.keyspace.is_full()
    }

    /// Whether data exceed their limit, and the leader has not reported that nothing is left to evict.
    pub fn awaits_eviction(&self) -> bool {
        self.keyspace.room.exhausted_at == u64::MAX && self.exceeds_limit()
    }

    /// Whether keys are to be evicted because data exceed their limit.
    pub fn exceeds_limit(&self) -> bool {
        self.evicts() && self.memory_limit().is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Whether the leader has found nothing to evict, and data have not shrunk since.
    pub fn is_exhausted(&self) -> bool {
        self.used_bytes() >= self.keyspace.room.exhausted_at
    }

    /// Whether writes are refused although keys are left that the policy would evict if they were not protected.
    pub fn is_full_of_protected_keys(&self) -> bool {
        let is_volatile = self.settings().policy().candidates == Candidates::Volatile;
        let has_ttl = |database: &Database| database.deadlines.count() > 0;
        self.is_exhausted()
            && self.exceeds_limit()
            && (!is_volatile || self.keyspace.databases.iter().any(has_ttl))
    }

    /// Estimated bytes of all lock-like keys: strings that one command created with `NX` and a TTL.
    pub fn lock_like_bytes(&self) -> u64 {
        self.keyspace.locks.bytes()
    }

    /// The bytes up to which all lock-like keys are protected. `None` if no limit, policy or `evict-protect` makes that matter.
    pub fn lock_like_bytes_protected(&self) -> Option<u64> {
        let matters = self.evicts() && self.settings().protects();
        self.memory_limit().filter(|_| matters).map(|_| self.keyspace.lock_share())
    }

    /// What a command is refused with that may need more memory, when that is full.
    pub fn out_of_memory(&self) -> ReplyError {
        self.keyspace.out_of_memory()
    }

    /// Whether it is not `maxmemory` that bounds data, but the memory of the node that has least.
    pub fn is_short_of_room(&self) -> bool {
        self.keyspace.is_short_of_room()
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
        let keyspace = &self.keyspace;
        keyspace.accesses.tell_time(clock.0);
        Search::new(keyspace, bytes, count, seed).run()
    }

    /// Removes a key and counts it as evicted.
    fn evict_key(&mut self, place: Place, key: &[u8]) {
        let is_lock_like = self.keyspace.item(place).record.lock_ttl.is_some();
        if is_lock_like && self.settings().protects() {
            coverage::reached(Mark::LockLikeEvicted);
            self.statistics.evicted_lock_like_keys += 1;
        }
        self.statistics.evicted_keys += 1;
        self.keyspace.remove(place);
        self.keyspace.notify(place.db, Class::Evicted, "evicted", key);
    }

    /// A call that a gateway has made with [`words`]. One without victims says that it has found none: until data takes less than now,
    /// nothing more is let in above the limit.
    pub(crate) fn evict(&mut self, db: usize, pairs: &[&[u8]], sink: &dyn Sink) -> Reply<'static> {
        let now = self.stamp.time.0;
        let (pairs, _) = pairs.as_chunks::<2>();
        let mut evicted = 0;
        for [key, revision] in pairs {
            let revision = revision.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            if let Some(place) = self.keyspace.confirm_victim(db, key, revision, now) {
                self.keyspace.accesses.note_eviction(self.keyspace.access_word(place));
                self.evict_key(place, key);
                evicted += 1;
            }
        }
        self.keyspace.room.exhausted_at = match (pairs.is_empty(), evicted) {
            (true, _) => self.keyspace.used_bytes(),
            (false, 0) => self.keyspace.room.exhausted_at,
            (false, _) => u64::MAX,
        };
        self.keyspace.commit();
        if self.keyspace.pubsub.has_published() {
            self.gather_deliveries(sink);
        }
        Reply::Int(evicted)
    }

    /// The most that may be evicted for one request. Half of the room always stays: the request may turn out not to fit anyway, and must
    /// not empty the cache first.
    pub fn evictable_bytes(&self) -> u64 {
        let Some(room) = self.keyspace.room.least.filter(|_| self.evicts()) else { return 0 };
        self.stored_bytes().saturating_sub(room / 2).min(self.keyspace.charged_bytes())
    }

    /// Estimated bytes of the whole state: keys and values, slot tables, scripts, functions, users, subscriptions and blocked requests.
    pub fn stored_bytes(&self) -> u64 {
        self.keyspace.stored_bytes()
    }

    /// Applies [`MAKE_ROOM`].
    pub(crate) fn make_room(&mut self, bytes: &[u8], sink: &mut dyn Sink) -> Reply<'static> {
        let bytes = parse_int(bytes).map_or(0, i64::unsigned_abs);
        self.evict_for_request(0, bytes, None, sink);
        Reply::Ok
    }

    fn evicted_keys_max(&self) -> u64 {
        EVICTED_KEYS_MAX + self.keyspace.room.partial_bytes / REQUEST_BYTES_PER_EVICTED_KEY
    }

    /// Whether evicting `bytes` for one request is quick enough, judging by the average size of a key.
    pub(crate) fn can_evict_in_time(&self, bytes: u64) -> bool {
        let keys: usize = self.keyspace.databases.iter().map(Database::key_count).sum();
        let average = self.keyspace.charged_bytes() / (keys as u64).max(1);
        bytes <= self.evicted_keys_max().saturating_mul(average)
    }

    /// Evicts about `wanted` bytes for a request that lacks at least `shortfall`, and returns the bytes that were freed. Evicts
    /// nothing if that would not help.
    pub(crate) fn evict_for_request(
        &mut self,
        shortfall: u64,
        wanted: u64,
        body: Option<&Body<'_>>,
        sink: &mut dyn Sink,
    ) -> u64 {
        let (before, evictable) = (self.keyspace.charged_bytes(), self.evictable_bytes());
        let mut keys_left = self.evicted_keys_max();
        if shortfall > evictable {
            return 0;
        }
        let calls = body.into_iter().flat_map(calls_of);
        let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
        let (mut rng, mut misses) = (Rng::seeded(self.stamp.seed ^ self.keyspace.revision), 0);
        let mut protection_max = Protection::Evictable;
        while before - self.keyspace.charged_bytes() < wanted.min(evictable)
            && misses < MISSES_MAX
            && keys_left > 0
        {
            let Some(place) = self.keyspace.sample_for_request(&mut rng, &spared, protection_max)
            else {
                misses += 1;
                if misses == MISSES_MAX / 2 {
                    protection_max = Protection::LastResort;
                }
                continue;
            };
            (misses, keys_left) = (0, keys_left - 1);
            let key = self.keyspace.item(place).key.to_vec();
            self.evict_key(place, &key);
            self.keyspace.commit();
            self.tell_touched(None, sink);
            if self.keyspace.pubsub.has_published() {
                self.gather_deliveries(sink);
            }
            self.deliver(sink);
        }

        before - self.keyspace.charged_bytes()
    }

    /// Whether what is read from now on counts for no use (CLIENT NO-TOUCH).
    pub fn look_away(&self, is_blind: bool) {
        self.keyspace.accesses.is_blind.set(is_blind);
    }

    /// Whether another node chooses what goes: it has to hear of what is read here.
    pub fn tell_uses(&mut self, tells: bool) {
        let order = self.settings().policy().order;
        let matters = matches!(order, Order::LeastRecentlyUsed | Order::LeastFrequentlyUsed);
        self.keyspace.accesses.tells = tells && matters;
    }

    /// The words of calls, with their databases, that tell the others of keys which would be evicted soon, and were read here.
    pub fn uses_to_tell(&self) -> BTreeMap<u16, Vec<Vec<u8>>> {
        let mut calls = BTreeMap::new();
        for (db, key) in self.keyspace.accesses.take_untold() {
            let Some(place) = self.keyspace.find(usize::from(db), &key) else { continue };
            let word = self.keyspace.access_word(place).to_le_bytes().to_vec();
            let call = calls.entry(db).or_insert_with(|| alloc::vec![USED.to_vec()]);
            call.extend([key.into_vec(), word]);
        }
        calls
    }

    /// A call that a gateway has made of that. The state does not change.
    pub(crate) fn hear_of_uses(&self, db: usize, pairs: &[&[u8]]) -> Reply<'static> {
        let (pairs, _) = pairs.as_chunks::<2>();
        for [key, word] in pairs {
            let word = word.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
            self.keyspace.hear_of_use(db, key, word);
        }
        Reply::Ok
    }

    /// Updates the room of the smallest node, and the charge for requests that arrive in parts.
    pub(crate) fn weigh_gateways(&mut self) {
        let rooms = self.gateways.values().map(|gateway| gateway.room_bytes);
        self.keyspace.room.least = rooms.filter(|bytes| *bytes > 0).min();
        let parts = self.gateways.values().map(|gateway| gateway.joined.len() as u64);
        self.keyspace.room.partial_bytes = PART_COPIES * parts.sum::<u64>();
    }

    /// Applies [`REMOVED`].
    pub(crate) fn forget_room(&mut self, node: &[u8]) -> Reply<'static> {
        let node = parse_int(node).map(i64::unsigned_abs);
        if let Some(gateway) = node.and_then(|node| self.gateways.get_mut(&node)) {
            gateway.room_bytes = 0;
            self.weigh_gateways();
        }
        Reply::Ok
    }

    /// Bytes of data that a node has said that it can hold; 0 if it has not.
    pub fn room_of(&self, node: u64) -> u64 {
        self.gateways.get(&node).map_or(0, |gateway| gateway.room_bytes)
    }

    /// Why a request is not executed that may need more memory, when that is full: a transaction as a whole.
    pub(crate) fn refusal_when_full(&self, body: &Body<'_>) -> Option<ReplyError> {
        if !self.keyspace.is_full() {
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
