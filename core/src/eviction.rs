//! Eviction: which keys go when memory is full. The node that leads chooses them, by what it knows of their use (`accesses.rs`), and says
//! so in the log; every replica takes out the same ones, unless a key was written meanwhile, or may not go any more. What takes part in
//! locking and queueing does not go at all (`evict-protect`): a cache may forget, a lock must not.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::access::TypeName;
use crate::canary::{Canary, is_planted};
use crate::commands::{Flags, resolve};
use crate::entry::{Body, Call};
use crate::error::ReplyError;
use crate::events::Class;
use crate::keyspace::{Database, Keyspace, Place};
use crate::machine::{Sink, StateMachine};
use crate::mark::{self, Mark};
use crate::number::parse_int;
use crate::record::{ItemRef, KEY_OVERHEAD_BYTES, NEVER};
use crate::reply::Reply;
use crate::rng::Rng;
use crate::stamp::UnixMillis;

/// Keys that are compared for each victim; Redis compares five.
const COMPARED: u64 = 24;
/// Times that others are compared when none of them may go.
const ATTEMPTS_MAX: usize = 16;
/// Keys that are looked at one by one when even that has found none.
const WALK_MAX: u64 = 16_384;
/// Under a policy that evicts, commands are let in while it makes room: so much above the limit, as a part of it, and within these bytes.
const SLACK_PART: u64 = 16;
const SLACK_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;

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

    /// Whether a key may go. Locks may not, under no policy that could tell them apart; nor may queues and rankings, unless the policy
    /// names keys that somebody has given a deadline.
    fn lets_go(self, item: ItemRef<'_>, protects: bool) -> bool {
        let record = item.record;
        let kind = record.value.type_name();
        let is_queue = || matches!(kind, TypeName::List | TypeName::Zset | TypeName::Stream);
        match self.candidates {
            Candidates::Nobody => false,
            _ if protects && record.is_lock && !is_planted(Canary::LocksEvicted) => false,
            Candidates::All => !(protects && is_queue()),
            Candidates::Volatile => record.expires_at != NEVER,
        }
    }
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
        let room = self.room.least.map(|room| room.saturating_sub(self.metadata_bytes()));
        own.into_iter().chain(room).min()
    }

    /// Whether commands that may need more memory are refused.
    pub(crate) fn is_full(&self) -> bool {
        let Some(limit) = self.memory_limit() else { return false };
        // A limit that no key fits under is reached without any: `maxmemory 1` is how applications try what they do then.
        let used = self.used_bytes().max(KEY_OVERHEAD_BYTES);
        used > limit + self.slack(limit) || used > limit && used >= self.room.exhausted_at
    }

    /// Whether it is not `maxmemory` that bounds data, but the memory of the node that has least.
    fn is_short_of_room(&self) -> bool {
        let own = self.settings().maxmemory();
        self.room.least.is_some_and(|room| own == 0 || room < own)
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

    fn may_go(&self, place: Place) -> bool {
        self.settings().policy().lets_go(self.item(place), self.settings().protects())
    }

    fn victim(&self, place: Place) -> Victim {
        let item = self.item(place);
        let (key, revision) = (item.key.to_vec(), item.record.changed);
        Victim { db: place.db as u16, key, revision, bytes: item.used_bytes() }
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

    /// Of some keys that stand beside each other, the one to go first; none if none of them may go.
    fn best_of_some(
        &self,
        first: u64,
        keys: u64,
        taken: &BTreeSet<(usize, u16, usize)>,
    ) -> Option<Place> {
        let ranks = (0..COMPARED.min(keys)).map(|step| (first + step) % keys);
        let is_free = |place: &Place| !taken.contains(&(place.db, place.slot, place.position));
        let places = ranks.filter_map(|rank| self.place(rank)).filter(is_free);
        let mut places: Vec<(u64, Place)> =
            places.map(|place| (self.accesses.disuse(self.access_word(place)), place)).collect();
        places.sort_by_key(|(disuse, _)| u64::MAX - disuse);
        places.into_iter().map(|(_, place)| place).find(|place| self.may_go(*place))
    }

    /// The keys with the soonest deadlines.
    fn soonest(&self, count: usize) -> Vec<Place> {
        let mut found = Vec::new();
        for (db, database) in self.databases.numbered() {
            let due = database.deadlines.iter().filter_map(|due| {
                let position =
                    database.slots.at(due.slot).find_deadline(self.hash_key, due.hash, due.at)?;
                Some((due.at, Place { db, slot: due.slot, position }))
            });
            found.extend(due.filter(|(_, place)| self.may_go(*place)).take(count));
        }
        found.sort_by_key(|(at, _)| *at);
        found.into_iter().map(|(_, place)| place).collect()
    }

    fn sampled(&self, bytes: u64, count: usize, seed: u64) -> Vec<Victim> {
        let keys: u64 = self.databases.iter().map(|database| database.key_count() as u64).sum();
        let (mut rng, mut taken) = (Rng::seeded(seed), BTreeSet::new());
        let (mut found, mut freed) = (Vec::new(), 0);
        while keys > 0 && found.len() < count && freed < bytes {
            let mut attempts = (0..ATTEMPTS_MAX).map(|_| rng.below(keys));
            let best = attempts.find_map(|first| self.best_of_some(first, keys, &taken));
            let Some(place) = best else { break };
            taken.insert((place.db, place.slot, place.position));
            let victim = self.victim(place);
            freed += victim.bytes;
            found.push(victim);
        }
        if found.is_empty() && keys > 0 {
            let first = rng.below(keys);
            let ranks = (0..WALK_MAX.min(keys)).map(|step| (first + step) % keys);
            let places = ranks.filter_map(|rank| self.place(rank));
            found.extend(
                places.filter(|place| self.may_go(*place)).map(|it| self.victim(it)).take(count),
            );
        }
        found
    }

    /// Samples keys and returns the one to evict for a large request: the one that was written longest ago, or that expires first. Every
    /// replica makes the same choice, so it cannot depend on reads.
    fn sample_for_request(&self, rng: &mut Rng, spared: &BTreeSet<&[u8]>) -> Option<Place> {
        let keys: u64 = self.databases.iter().map(|database| database.key_count() as u64).sum();
        let samples = (0..COMPARED_FOR_REQUEST).filter_map(|_| self.place(rng.below(keys.max(1))));
        let by_deadline = self.settings().policy().order == Order::SoonestDeadline;
        samples
            .filter(|place| self.may_go(*place) && !spared.contains(self.item(*place).key))
            .min_by_key(|place| {
                let item = self.item(*place);
                // A large value may be the one that the waiting client reads.
                let is_large = item.used_bytes() > LARGE_VALUE_BYTES;
                (is_large, if by_deadline { item.record.expires_at } else { item.record.changed })
            })
    }

    /// Takes out a key that was chosen, unless it has changed since; whether it did.
    fn evict(&mut self, db: usize, key: &[u8], revision: u64, now: u64) -> bool {
        let Some((place, item)) = self.live(db, key, now) else { return false };
        let has_changed = item.record.changed != revision && !is_planted(Canary::ChangedEvicted);
        if has_changed || !self.may_go(place) {
            mark::reached(Mark::VictimSpared);
            return false;
        }
        self.accesses.note_eviction(self.access_word(place));
        self.remove(place);
        self.notify(db, Class::Evicted, "evicted", key);
        true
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
        if keyspace.settings().policy().order != Order::SoonestDeadline {
            return keyspace.sampled(bytes, count, seed);
        }
        let mut freed = 0;
        let victims = keyspace.soonest(count).into_iter().map(|place| keyspace.victim(place));
        victims
            .take_while(|victim| {
                let goes = freed < bytes;
                freed += victim.bytes;
                goes
            })
            .take(count)
            .collect()
    }

    /// A call that a gateway has made with [`words`]. One without victims says that it has found none: until data takes less than now,
    /// nothing more is let in above the limit.
    pub(crate) fn evict(&mut self, db: usize, pairs: &[&[u8]], sink: &dyn Sink) -> Reply<'static> {
        let now = self.stamp.time.0;
        let (pairs, _) = pairs.as_chunks::<2>();
        let mut evicted = 0;
        for [key, revision] in pairs {
            let revision = revision.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            evicted += i64::from(self.keyspace.evict(db, key, revision, now));
        }
        self.statistics.evicted_keys += evicted as u64;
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
        self.stored_bytes().saturating_sub(room / 2).min(self.used_bytes())
    }

    /// Estimated bytes of the whole state: keys and values, scripts, functions, users, subscriptions and blocked requests.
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
        bytes <= self.evicted_keys_max().saturating_mul(self.used_bytes() / (keys as u64).max(1))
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
        let (before, evictable) = (self.keyspace.used_bytes(), self.evictable_bytes());
        let mut keys_left = self.evicted_keys_max();
        if shortfall > evictable {
            return 0;
        }
        let calls = body.into_iter().flat_map(calls_of);
        let spared = calls.flat_map(|call| call.arguments()).take(LEADING_ARGUMENTS).collect();
        let (mut rng, mut misses) = (Rng::seeded(self.stamp.seed ^ self.keyspace.revision), 0);
        while before - self.keyspace.used_bytes() < wanted.min(evictable)
            && misses < MISSES_MAX
            && keys_left > 0
        {
            let Some(place) = self.keyspace.sample_for_request(&mut rng, &spared) else {
                misses += 1;
                continue;
            };
            (misses, keys_left) = (0, keys_left - 1);
            let key = self.keyspace.item(place).key.to_vec();
            self.keyspace.remove(place);
            self.keyspace.notify(place.db, Class::Evicted, "evicted", &key);
            self.keyspace.commit();
            self.statistics.evicted_keys += 1;
            self.tell_touched(None, sink);
            if self.keyspace.pubsub.has_published() {
                self.gather_deliveries(sink);
            }
            self.deliver(sink);
        }

        before - self.keyspace.used_bytes()
    }

    /// Whether what is read from now on counts for no use (CLIENT NO-TOUCH).
    pub fn look_away(&self, is_blind: bool) {
        self.keyspace.accesses.is_blind.set(is_blind);
    }

    /// Whether another node chooses what goes: it has to hear of what is read here.
    pub const fn tell_uses(&mut self, tells: bool) {
        self.keyspace.accesses.tells = tells;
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
            resolve(&argv).is_ok_and(|spec| spec.flags.has(Flags::DENY_OOM))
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
