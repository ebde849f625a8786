//! Eviction: which keys go when memory is full. The node that leads chooses them, by what it knows of their use (`state/local/lru.rs`), and
//! says so in the log; every replica takes out the same ones, unless a key was written meanwhile, or may not go any more. Queues without a
//! TTL, a limited amount of lock-like keys (`keyspace/locks.rs`) and the keys of `evict-protect-keys` are protected.

mod patterns;
mod victims;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

pub(crate) use patterns::KeyPatterns;
pub(crate) use victims::Search;

use super::settings::InvalidValue;
use super::{Replicated, State};
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::rng::Rng;
use crate::base::stamp::NEVER;
use crate::keyspace::Place;
use crate::keyspace::locks::{self, LockLike};
use crate::types::value::KEY_OVERHEAD_BYTES;

/// Under a policy that evicts, commands are let in while it makes room: so much above the limit, as a part of it, and within these bytes.
const SLACK_PART: u64 = 16;
const SLACK_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;

/// Exhaustion is forgotten once data are below their limit by this fraction of it.
const RECOVERY_DIVISOR: u64 = 64;

/// Keys that are compared for each key that is evicted for a large request.
const COMPARED_FOR_REQUEST: usize = 5;
/// Values above this size are evicted last for a large request.
const LARGE_VALUE_BYTES: u64 = 1 << 20;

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
    pub(crate) fn parse(name: &[u8]) -> Result<u64, InvalidValue> {
        let found = POLICIES.iter().position(|(own, _)| own.as_bytes().eq_ignore_ascii_case(name));
        let names = || POLICIES.iter().map(|(name, _)| *name).collect();
        found.map(|number| number as u64).ok_or_else(|| InvalidValue::NotOneOf(names()))
    }

    pub(crate) fn name(number: u64) -> String {
        let found = usize::try_from(number).ok().and_then(|number| POLICIES.get(number));
        found.map_or_else(String::new, |(name, _)| String::from(*name))
    }

    /// Whether it evicts only keys with a TTL.
    pub(crate) fn is_volatile(self) -> bool {
        self.candidates == Candidates::Volatile
    }

    /// Whether it evicts anything.
    pub(crate) fn evicts(self) -> bool {
        self.candidates != Candidates::Nobody
    }
}

/// Whether a key may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Protection {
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

impl State {
    /// Forgets that nothing could be evicted once there is free memory again, because the keys that fill it next may be evictable.
    #[inline]
    pub(super) fn forget_exhaustion(&mut self) {
        let is_free = |limit: u64| self.keyspace.used_bytes() <= limit - limit / RECOVERY_DIVISOR;
        if self.exhausted_at != u64::MAX && self.memory_limit().is_none_or(is_free) {
            self.replicated.exhausted_at = u64::MAX;
        }
    }

    /// Records the result of an EVICT. If the leader has `proposed` no key, writes are refused until the data shrink.
    pub(crate) const fn finish_eviction(&mut self, proposed: usize, evicted: usize) {
        if proposed == 0 {
            self.replicated.exhausted_at = self.replicated.keyspace.used_bytes();
        } else if evicted > 0 {
            self.replicated.exhausted_at = u64::MAX;
        }
    }
}

impl Replicated {
    /// Bytes that all data may take; none if there is no limit.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        let own = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        own.into_iter().chain(self.room_for_keys()).min()
    }

    fn room_for_keys(&self) -> Option<u64> {
        self.gateways
            .room_min()
            .map(|room| room.saturating_sub(self.metadata_bytes() + self.keyspace.table_bytes()))
    }

    /// About how many bytes of the excess over [`Self::memory_limit`] the eviction of a key removes. Freed slot tables raise the room for
    /// keys, but not `maxmemory`.
    fn eviction_gain(&self, place: Place) -> u64 {
        let tables = self.keyspace.db(place.db).table_bytes_per_key();
        let tables_count = tables > 0 && self.memory_limit() == self.room_for_keys();
        self.keyspace.item(place).used_bytes() + if tables_count { tables } else { 0 }
    }

    /// Whether commands that may need more memory are refused. Under an evicting policy that is so only if nothing is left to evict, or
    /// if eviction has fallen so far behind that a node would run out of memory.
    pub(crate) fn is_full(&self) -> bool {
        let Some(limit) = self.memory_limit() else { return false };
        // A limit that no key fits under is reached without any: `maxmemory 1` is how applications try what they do then.
        let used = self.keyspace.used_bytes().max(KEY_OVERHEAD_BYTES);
        used > limit
            && (!self.settings().policy().evicts()
                || used >= self.exhausted_at
                || self.room_for_keys().is_some_and(|room| used > room + self.slack(room)))
    }

    /// Whether it is not `maxmemory` that bounds data, but the memory of the node that has least.
    pub(crate) fn is_short_of_room(&self) -> bool {
        let own = self.settings().maxmemory();
        self.gateways
            .room_min()
            .is_some_and(|room| own == 0 || room.saturating_sub(self.keyspace.table_bytes()) < own)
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
            self.gateways.room_min().unwrap_or(0)
        );
        ReplyError::made([of_redis.text(), more.as_bytes()].concat())
    }

    pub(crate) fn slack(&self, limit: u64) -> u64 {
        let slack = (limit / SLACK_PART).clamp(*SLACK_BYTES.start(), *SLACK_BYTES.end());
        if self.settings().policy().evicts() { slack } else { 0 }
    }

    /// Follows from replicated state alone, so that every replica can check the leader's choice.
    fn protection(&self, place: Place) -> Protection {
        let (item, settings) = (self.keyspace.item(place), self.settings());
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
            && self.keyspace.locks().protects(lock, self.lock_share())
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
    pub(crate) fn lock_share(&self) -> u64 {
        let own = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        let room = self.gateways.room_min().map(|room| room.saturating_sub(self.metadata_bytes()));
        own.into_iter().chain(room).min().map_or(u64::MAX, locks::share_of)
    }

    /// The `rank`-th key of all databases.
    fn place(&self, mut rank: u64) -> Option<Place> {
        for (db, database) in self.keyspace.databases().numbered() {
            let keys = database.key_count() as u64;
            if rank < keys {
                return self.keyspace.nth(db, rank as usize);
            }
            rank -= keys;
        }
        None
    }

    /// Samples keys and returns the one to evict for a large request: the one that was written longest ago, or that expires first. Every
    /// replica makes the same choice, so it cannot depend on reads. Among lock-like keys it is the heaviest.
    pub(crate) fn sample_for_request(
        &self,
        rng: &mut Rng,
        spared: &BTreeSet<&[u8]>,
        protection_max: Protection,
    ) -> Option<Place> {
        let keys = self.keyspace.key_count() as u64;
        let samples = (0..COMPARED_FOR_REQUEST).filter_map(|_| self.place(rng.below(keys.max(1))));
        let samples: Vec<Place> = samples
            .filter(|place| self.protection(*place) <= protection_max)
            .filter(|place| !spared.contains(self.keyspace.item(*place).key))
            .collect();
        let by_deadline = self.settings().policy().order == Order::SoonestDeadline;
        let oldest = samples.iter().copied().min_by_key(|place| {
            let item = self.keyspace.item(*place);
            // A large value may be the one that the waiting client reads.
            let is_large = item.used_bytes() > LARGE_VALUE_BYTES;
            (is_large, if by_deadline { item.record.expires_at } else { item.record.changed })
        })?;
        let lock = |place: Place| LockLike::of(&self.keyspace.item(place));
        let Some(own) = lock(oldest).filter(|_| self.settings().protects()) else {
            return Some(oldest);
        };
        let weights = samples.into_iter().filter_map(|place| Some((lock(place)?.weight(), place)));
        let heaviest = weights.filter(|(weight, _)| *weight >= own.heavier_weight()).max();
        Some(heaviest.map_or(oldest, |(_, place)| place))
    }

    /// Where a key that the leader has chosen is, unless it has changed or become protected since.
    pub(crate) fn confirm_victim(
        &self,
        db: usize,
        key: &[u8],
        revision: u64,
        now: u64,
    ) -> Option<Place> {
        let (place, item) = self.keyspace.live(db, key, now)?;
        let has_changed = item.record.changed != revision && !is_planted(Canary::ChangedEvicted);
        if has_changed || self.protection(place) == Protection::Protected {
            coverage::reached(Mark::VictimSpared);
            return None;
        }
        Some(place)
    }
}
