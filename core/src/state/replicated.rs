//! The part of the state that all replicas share, and its digest.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::gateways::Gateways;
use super::local::lru::Lru;
use super::pubsub::Subscriptions;
use super::settings::Settings;
use super::tables::SystemTables;
use super::tables::batches::{Side, parts};
use super::tables::feeds::all_feeds;
use super::tables::indexes::{alias_definitions, index_definitions};
use super::tables::queue_rules::all_queue_rules;
use super::tables::shards::Definitions;
use super::waiters::Waiters;
use crate::acl::Users;
use crate::base::canary::{Canary, is_injected};
use crate::base::key_hash::slot_of;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::base::xxh3::xxh3_128;
use crate::entry::FIRST_LEVEL;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::tombstones::Tombstones;
use crate::keyspace::{Keyspace, is_charged};
use crate::level_1;
use crate::script::cache::ScriptCache;
use crate::script::functions::Libraries;
use crate::search::indexes::Indexes;
use crate::shard::{Layout, only_key};
use crate::spec::Keys;

/// The state that is identical on all replicas at the same log index. Methods of this type have no
/// access to node-local data.
///
/// The snapshot decoder builds one directly. Once a [`super::State`] owns it, other modules get
/// only shared references. A new field needs a term in `digest` and a section in the snapshot. If
/// commands change the field, it also needs an inverse in the undo list.
#[derive(Debug)]
pub struct Replicated {
    /// The index of the last entry that was applied.
    pub(crate) applied: u64,
    /// The stamp of the entry that is being applied, or of the last one.
    pub(crate) stamp: Stamp,
    /// The last value of `TIME` that a request in the log has used (`time.rs`), or 0.
    pub(crate) last_time_us: u64,
    /// By how much a floor has raised the revision above the one that log time gives. It never falls.
    pub(crate) revision_lead: u64,
    /// The cluster id, or 0 before bootstrap.
    pub(crate) cluster_id: u128,
    /// The semantics level, which determines how entries are interpreted.
    pub(crate) level: u32,

    pub(crate) keyspace: Keyspace,
    pub(crate) revision: u64,
    pub(crate) tombstones: Tombstones,

    pub(crate) gateways: Gateways,
    pub(crate) waiters: Waiters,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) tables: SystemTables,
    /// Derived from `tables` and `keyspace`, so the digest and snapshots leave it out.
    pub(crate) indexes: Indexes,

    pub(crate) settings: Settings,
    pub(crate) users: Users,
    pub(crate) scripts: ScriptCache,
    pub(crate) libraries: Libraries,
}

impl Default for Replicated {
    fn default() -> Self {
        Self {
            applied: 0,
            stamp: Stamp::default(),
            last_time_us: 0,
            revision_lead: 0,
            cluster_id: 0,
            level: FIRST_LEVEL,
            keyspace: Keyspace::default(),
            revision: 0,
            tombstones: Tombstones::default(),
            gateways: Gateways::default(),
            waiters: Waiters::default(),
            subscriptions: Subscriptions::default(),
            tables: SystemTables::default(),
            indexes: Indexes::default(),
            settings: Settings::default(),
            users: Users::default(),
            scripts: ScriptCache::default(),
            libraries: Libraries::default(),
        }
    }
}

impl Replicated {
    /// The stamp of the last entry that was applied.
    pub const fn last_stamp(&self) -> Stamp {
        self.stamp
    }

    /// The revision of the last change.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// By how much fencing tokens may exceed [`crate::shard::revision_at`] the time of their grant.
    pub fn revision_lead(&self) -> u64 {
        self.revision_lead.max(self.shard().map_or(0, |layout| layout.record().revision_lead))
    }

    /// The settings that all nodes share.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The ACL users.
    pub const fn users(&self) -> &Users {
        &self.users
    }

    /// The name and the slots of this shard, or `None` if the group is not a shard.
    #[inline]
    pub fn shard(&self) -> Option<&Layout> {
        self.tables.layout()
    }

    /// Returns whether a command's first argument is its only key, and this shard serves it. That is
    /// true of most commands, which then need no further check. `argv` must satisfy the arity.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs for every command on a shard
    pub fn serves_only_key(&self, keys: &Keys, argv: &[&[u8]]) -> bool {
        let (Some(layout), Some(key)) = (self.shard(), only_key(keys, argv)) else { return false };
        layout.serves(self.keyspace.slot_of(key))
    }

    /// Returns the data of the batch that this shard is sending, until it is aborted or finished.
    pub fn outgoing_batch(&self) -> Option<Arc<Vec<u8>>> {
        parts(self, Side::Outgoing).pop()
    }

    /// Returns a copy of the users, settings, queue rules and indexes, for the other shards.
    pub fn shared_definitions(&self) -> Definitions {
        Definitions::of(self)
    }

    /// Returns the source code of all function libraries, sorted by name.
    pub fn libraries(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries.iter().map(|library| library.text())
    }

    /// Returns the commands that define the queue rules, feeds and search indexes, each with the
    /// database to run it in.
    pub fn definitions(&self) -> impl Iterator<Item = (usize, Vec<Vec<u8>>)> {
        let rules = all_queue_rules(self).map(|rule| (rule.db, rule.command()));
        let feeds = all_feeds(self).map(|feed| (feed.db, feed.command(self.shard().is_some())));
        rules.chain(feeds).chain(
            index_definitions(self)
                .chain(alias_definitions(self))
                .map(|command| (INDEXED_DB, command)),
        )
    }

    /// The LRU clock of a replica that starts from this state.
    pub(crate) fn initial_lru(&self) -> Lru {
        Lru::new(self.settings.lru_mode(), self.stamp.time.0)
    }

    /// Returns the number of other nodes that the leader has been in contact with within
    /// `min-replicas-max-lag`, or `None` if writes do not require any replicas.
    #[inline]
    pub fn good_replicas(&self) -> Option<u64> {
        let (_, lag_seconds) = self.settings.min_replicas()?;
        let lag_ms = |since: UnixMillis| self.stamp.time.0.saturating_sub(since.0);
        let unreachable_since = self.gateways.iter().map(|(_, gateway)| gateway.unreachable_since);
        let good = unreachable_since
            .filter(|since| since.is_none_or(|since| lag_ms(since) <= lag_seconds * 1000));
        Some((good.count() as u64).saturating_sub(1))
    }

    /// Returns whether there are fewer good replicas than `min-replicas-to-write` requires.
    #[inline]
    pub fn has_too_few_replicas(&self) -> bool {
        self.settings.min_replicas().is_some_and(|(count, _)| self.good_replicas() < Some(count))
    }

    /// Whether a missing key may have existed at some time after `revision`.
    pub(crate) fn may_have_existed_since(&self, db: usize, key: &[u8], revision: u64) -> bool {
        if self.shard().is_some_and(|layout| layout.record().watch_revision_min > revision)
            && !is_injected(Canary::WatchIgnoresMove)
        {
            return true;
        }
        let database = self.keyspace.db(db);
        let in_slot = is_charged(db) || database.slots().at(slot_of(key)).deleted_at > revision;
        database.flushed_at() > revision
            || (in_slot
                && self.tombstones.was_deleted_since(db, self.keyspace.hash(key), revision)
                    != Some(false))
    }

    /// Returns a hash of the whole state. Replicas that have applied the same entries have the same
    /// digest. Snapshots and logs record it, so a term may be added only for a level that is open.
    pub fn digest(&self) -> u128 {
        xxh3_128(&self.digest_terms())
    }

    /// Returns the 128-bit terms whose hash is the digest.
    pub(crate) fn digest_terms(&self) -> Vec<u8> {
        let mut terms = Vec::new();
        let mut put = |number: u128| terms.extend_from_slice(&number.to_le_bytes());
        put(u128::from(self.stamp.time.0));
        put(u128::from(self.stamp.seed));
        put(u128::from(self.stamp.wall_offset.0 as u64));
        put(self.cluster_id);
        put(u128::from(self.level));
        put(u128::from(self.revision));
        self.keyspace.hash_key().iter().for_each(|word| put(u128::from(*word)));
        for (db, database) in self.keyspace.databases().replicated() {
            put(db as u128);
            put(database.digest());
            put(u128::from(database.swapped_at()));
            put(u128::from(database.flushed_at()));
        }
        for (node, gateway) in self.gateways.iter() {
            put(u128::from(node));
            put(u128::from(gateway.state.incarnation));
            put(u128::from(gateway.state.last_applied));
            put(xxh3_128(gateway.announced.as_bytes()));
            put(xxh3_128(&gateway.joined));
            put(u128::from(gateway.flags()));
            put(u128::from(gateway.capacity_bytes));
            put(u128::from(gateway.room_bytes));
            gateway.unreachable_since.inspect(|since| put(u128::from(since.0)));
            if !gateway.start_record.is_empty() {
                put(xxh3_128(&gateway.start_record));
            }
        }
        put(self.waiters.digest());
        put(u128::from(self.waiters.next_number()));
        let (loaded, evaled) = self.scripts.names();
        loaded.for_each(|sha| put(xxh3_128(sha)));
        evaled.for_each(|sha| put(!xxh3_128(sha)));
        put(self.subscriptions.digest());
        put(self.tables.digest());
        self.settings.values(self.level).iter().for_each(|value| put(u128::from(*value)));
        put(xxh3_128(self.settings.protected_keys().text().as_bytes()));
        Some(self.users.digest()).filter(|term| *term != 0).into_iter().for_each(&mut put);
        self.libraries.digests().for_each(&mut put);
        if !level_1::shares_time(self.level) {
            put(u128::from(self.last_time_us));
        }
        Some(u128::from(self.revision_lead)).filter(|term| *term != 0).into_iter().for_each(put);
        terms
    }
}
