//! The interface between command handlers and the state.
//!
//! A read gets a [`View`] and a write gets a [`Txn`]; handlers see nothing else. A `Txn` records
//! every change in the undo list, charges memory before it is allocated, and sends keyspace
//! notifications in Redis's order. It is also the host of a running script.

mod charges;
mod database_stats;
mod functions;
mod handler;
mod hyperloglog;
mod indexes;
pub(crate) mod load;
mod monitor;
mod prefetch;
mod pubsub;
mod queues;
mod run;
mod script_calls;
mod script_reads;
mod scripting;
mod streams;
mod strings;
pub(crate) mod written_keys;

pub(crate) use charges::{temporary_bytes, temporary_bytes_min};
pub use database_stats::DatabaseStats;
pub(crate) use handler::CallableCommands;
pub use handler::{
    BlockHandler, Blocking, EmptyReply, Handler, NoOpHandler, ReadHandler, Wait, WriteHandler,
};
pub(crate) use indexes::SearchUser;
pub use monitor::{RunningScript, Sandbox, ScriptMonitor};
pub use strings::Text;

use alloc::sync::Arc;

use charges::ArgumentCharges;
use scripting::ScriptContext;

use crate::acl::{DEFAULT, User, Users};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{NEVER, Now, UnixMillis, WallOffset};
use crate::entry::Principal;
use crate::keyspace::Location;
use crate::script::ScriptEngine;
use crate::shard::Layout;
use crate::spec::{CommandSpec, Flags, KeyFlags, Keys};
use crate::state::State;
use crate::state::databases::{flush_all, flush_database, swap_databases};
use crate::state::load::{LoadPhase, RecordedWrite, abort as abort_load};
use crate::state::local::lru::{KeyUsage, lru_word};
use crate::state::notify::{EventClass, notify, notify_new};
use crate::state::pubsub::{Subscriber, SubscriptionKind, reachable_subscribers, subscribed};
use crate::state::ready::signal;
use crate::state::settings::{DATABASES_MAX, Settings};
use crate::state::tables::batches::outgoing_key_count;
use crate::types::collection::Collection;
use crate::types::value::{CollectionRef, ItemRef, TypeName, Value, ValueRef};

/// The cost of visiting a key, as an equivalent number of collection elements. The value is 2
/// because a key is stored separately from its slot entry.
const KEY_VISITS: usize = 2;

const fn is_overwrite(flags: KeyFlags) -> bool {
    flags.contains(KeyFlags::OW)
}

/// What a write does to the expiry of the key it sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// Keeps the key's existing expiry (KEEPTTL).
    Keep,
    /// No expiry.
    Clear,
    /// Expires at this log time. A time at or before `now()` deletes the key immediately.
    At(UnixMillis),
}

/// The metadata of a live key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyInfo {
    /// Type of its value.
    pub type_name: TypeName,
    /// When it expires.
    pub expires_at: Option<UnixMillis>,
    /// The revision at which the value was last created or overwritten.
    pub fencing_token: u64,
}

/// Read-only access to the state at one applied index. A key is treated as absent once its deadline
/// is reached.
#[derive(Clone, Copy)]
pub struct View<'a> {
    state: &'a State,
    db: usize,
    now: UnixMillis,
    wall_offset: WallOffset,
    clock: UnixMillis,
    seed: u64,
    /// Set while an entry is being applied, when replica-local information must not be visible.
    is_applying: bool,
    /// Whether lookups count as keyspace hits and misses.
    counts_lookups: bool,
    /// The ACL user, whose key patterns limit what a search finds.
    user: &'a [u8],
}

impl<'a> View<'a> {
    pub(crate) const fn new(
        state: &'a State,
        db: usize,
        Now { time: now, wall_offset }: Now,
        clock: UnixMillis,
        seed: u64,
    ) -> Self {
        let user = Principal::INTERNAL.user;
        Self {
            state,
            db,
            now,
            wall_offset,
            clock,
            seed,
            is_applying: false,
            counts_lookups: false,
            user,
        }
    }

    /// Returns a view whose lookups count as keyspace hits and misses, or do not. Those of a new view
    /// do not.
    #[must_use]
    pub(crate) const fn counting_lookups(&self, counts_lookups: bool) -> Self {
        Self { counts_lookups, ..*self }
    }

    /// Counts the keys that a write reads as keyspace hits and misses.
    #[inline]
    pub(crate) fn count_read_keys(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
        // A plain SET only overwrites its key.
        if spec.flags.intersects(Flags::NOTIFIES_MISSES | Flags::COUNTS_HITS)
            && !matches!(spec.keys, Keys::Variable { for_call, .. } if is_overwrite(for_call(argv)))
        {
            self.count_keys(spec.keys, argv);
        }
    }

    #[inline(never)]
    fn count_keys(&self, keys: Keys, argv: &[&[u8]]) {
        // Redis looks a stream up for its ID, and again for its entries.
        let times = if matches!(keys, Keys::Streams { .. }) { 2 } else { 1 };
        let keys = keys.with_flags(argv).into_iter().flatten();
        for (at, _) in keys.filter(|(_, flags)| !is_overwrite(*flags)) {
            let is_hit = self.state.keyspace.live(self.db, argv[at], self.now.0).is_some();
            (0..times).for_each(|_| self.state.local.stats.count_lookup(self.db, argv[at], is_hit));
        }
    }

    /// Returns a view of the same state for an ACL user. A new view has all permissions.
    #[must_use]
    pub(crate) const fn with_user(&self, user: &'a [u8]) -> Self {
        Self { user, ..*self }
    }

    /// Log time: the stamp of the entry being applied, or of the last one applied.
    pub const fn now(&self) -> UnixMillis {
        self.now
    }

    /// [`Self::now`] with the offset that converts it to wall time.
    pub const fn now_with_offset(&self) -> Now {
        Now { time: self.now, wall_offset: self.wall_offset }
    }

    /// Wall time minus log time.
    pub const fn wall_offset(&self) -> WallOffset {
        self.wall_offset
    }

    /// Returns the node's estimate of log time, which may be ahead of the last entry. During apply,
    /// this is the entry's stamp time.
    pub const fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// Returns [`Self::clock`] in microseconds. No other request gets the same value.
    pub(crate) fn time_us(&self) -> u64 {
        self.state.read_time_us(self.clock)
    }

    /// The selected database.
    pub const fn db(&self) -> usize {
        self.db
    }

    /// The semantics level, which decides whether newer options exist.
    pub(crate) fn level(&self) -> u32 {
        self.state.level
    }

    /// The name and the slots of this shard, or `None` if the group is not a shard.
    pub(crate) fn shard(&self) -> Option<&'a Layout> {
        self.state.shard()
    }

    /// Returns the indexes of the non-empty databases, in ascending order.
    pub(crate) fn databases_in_use(&self) -> impl Iterator<Item = usize> {
        self.state.keyspace.databases().in_use()
    }

    /// Returns a view of the same state with database `db` selected.
    #[must_use]
    pub const fn with_db(&self, db: usize) -> Self {
        Self { db, ..*self }
    }

    /// Returns whether an item is live. Outside apply, also records the item's deadline if it has
    /// passed according to the node's clock but not yet in log time.
    #[inline]
    fn is_live(&self, item: &ItemRef<'_>) -> bool {
        let never_expires =
            item.record.expires_at == NEVER && item.record.value.as_ttl_hash().is_none();
        never_expires || self.has_not_expired(item)
    }

    #[inline(never)] // keeps `is_live` small enough to be inlined
    fn has_not_expired(&self, item: &ItemRef<'_>) -> bool {
        let at = item.record.expires_at;
        if is_injected(Canary::ReadExpiresByClock) {
            return at > self.clock.0;
        }
        let checks_overdue = !is_injected(Canary::ReadPastDeadline);
        if checks_overdue && at > self.now.0 && at <= self.clock.0 && at != NEVER {
            self.state.local.record_overdue(at);
        }
        let hash = item.record.value.as_ttl_hash().filter(|_| checks_overdue);
        if let Some(at) = hash.and_then(|hash| hash.last_deadline_between(self.now.0, self.clock.0))
        {
            // must be an actual deadline, because ticks are proposed only for deadlines
            self.state.local.record_overdue(at);
        }
        item.record.is_live(self.now.0)
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // see `Keyspace::find_item`
    fn find(&self, key: &[u8]) -> Option<(Location, ItemRef<'a>)> {
        self.work().search(1);
        let found =
            self.state.keyspace.find_item(self.db, key).filter(|(_, item)| self.is_live(item));
        debug_assert!(
            found
                .as_ref()
                .is_none_or(|(_, item)| item.record.modified_revision <= self.state.revision()),
            "WATCH would miss the next change to a key from a future revision"
        );
        if self.counts_lookups {
            self.state.local.stats.count_lookup(self.db, key, found.is_some());
        }
        found
    }

    fn item(&self, key: &[u8]) -> Option<ItemRef<'a>> {
        self.find(key).map(|(_, item)| item)
    }

    /// Returns the value at `key`. Unlike [`Self::key_info`], this counts as an access for
    /// eviction.
    pub(crate) fn value(&self, key: &[u8]) -> Option<ValueRef<'a>> {
        self.locate_value(key).map(|(_, value)| value)
    }

    /// Records an access to `key`, even for a client with `CLIENT NO-TOUCH`. Returns whether it exists.
    pub(crate) fn touch(&self, key: &[u8]) -> bool {
        let lru = &self.state.local.lru;
        let found = self.find(key);
        found
            .inspect(|(location, _)| lru.record_read(&self.state.keyspace, *location, key))
            .is_some()
    }

    #[inline]
    fn locate_value(&self, key: &[u8]) -> Option<(Location, ValueRef<'a>)> {
        let (location, item) = self.find(key)?;
        if self.state.local.lru.is_on() {
            self.state.local.lru.record_read(&self.state.keyspace, location, key);
        }
        let value = item.record.value;
        if value.type_name() != TypeName::String {
            self.work().add_bytes(value.flat_bytes().len()); // flat encodings are searched linearly
        }
        Some((location, value))
    }

    /// Returns the counter for work that the size of the reply does not reflect. Scripts are
    /// charged for this work.
    pub(crate) const fn work(&self) -> &'a Work {
        self.state.work()
    }

    /// Returns the collection at `key`, of any type.
    ///
    /// # Errors
    /// WRONGTYPE if the key holds a string.
    pub(crate) fn collection(&self, key: &[u8]) -> Result<Option<CollectionRef<'a>>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let collection = value.as_collection().map(|found| found.at(self.now.0));
        collection.map(Some).ok_or(ReplyError::WRONG_TYPE)
    }

    /// Returns the collection of type `T` at `key`.
    ///
    /// # Errors
    /// WRONGTYPE if the key holds another type.
    pub(crate) fn get<T: Collection>(&self, key: &[u8]) -> Result<Option<T::Ref<'a>>> {
        self.collection(key)?.map(|found| T::of(found).ok_or(ReplyError::WRONG_TYPE)).transpose()
    }

    /// Returns the metadata of a live key.
    pub fn key_info(&self, key: &[u8]) -> Option<KeyInfo> {
        self.item(key).map(|item| KeyInfo {
            type_name: item.record.value.type_name(),
            expires_at: (item.record.expires_at != NEVER)
                .then_some(UnixMillis(item.record.expires_at)),
            fencing_token: item.record.fencing_token,
        })
    }

    /// Returns whether the command is being applied from the log, and so must behave identically on
    /// every node.
    pub(crate) const fn is_applying(&self) -> bool {
        self.is_applying
    }

    /// Returns the memory usage of a live key, in bytes.
    pub fn used_bytes(&self, key: &[u8]) -> Option<u64> {
        self.counting_lookups(false).item(key).map(|item| item.used_bytes())
    }

    /// Returns the encoding of a live key's value, as OBJECT ENCODING reports it.
    pub fn encoding(&self, key: &[u8]) -> Option<&'static str> {
        self.item(key).map(|item| item.record.value.encoding())
    }

    /// Returns whether the reply may depend on replica-local data, such as access times. This is
    /// not allowed in a script that runs on all replicas.
    const fn may_expose_local_state(&self) -> bool {
        !self.is_applying || self.state.local.lru.is_read_private()
    }

    /// Returns the seconds since a live key was last accessed, if access times are tracked and may
    /// be exposed.
    pub fn idle_seconds(&self, key: &[u8]) -> Option<u64> {
        let (location, _) = self.find(key).filter(|_| self.may_expose_local_state())?;
        self.state.local.lru.idle_seconds(lru_word(self.state, location))
    }

    /// Returns a live key's access frequency on Redis's scale from 0 to 255, or 0 if replica-local
    /// data must not be exposed.
    ///
    /// # Errors
    /// Access frequency is not tracked.
    pub fn frequency(&self, key: &[u8]) -> Result<Option<u32>> {
        let Some((location, _)) = self.find(key) else { return Ok(None) };
        let frequency = self.state.local.lru.frequency_of(lru_word(self.state, location));
        let frequency = frequency.ok_or(ReplyError::FREQUENCY_NOT_TRACKED)?;
        Ok(Some(if self.may_expose_local_state() { frequency } else { 0 }))
    }

    /// Returns the number of keys in this database. Like DBSIZE, this includes expired keys that
    /// have not been deleted yet.
    pub fn key_count(&self) -> usize {
        self.state.keyspace.db(self.db).key_count()
    }

    /// The number of keys of the selected database that are on their way to another shard.
    pub(crate) fn moving_key_count(&self) -> u64 {
        outgoing_key_count(self.state, self.db)
    }

    /// The statistics of this database, as INFO shows them.
    pub(crate) fn database_stats(&self) -> DatabaseStats {
        DatabaseStats::of(self.state.keyspace.db(self.db), self.now)
    }

    /// The estimated memory of all keys in this database, in bytes.
    pub(crate) fn database_bytes(&self) -> u64 {
        self.state.keyspace.db(self.db).used_bytes()
    }

    /// Calls `visit` for every live key, slot by slot, in storage order.
    pub fn for_each_key(&self, visit: &mut dyn FnMut(&'a [u8], TypeName)) {
        let database = self.state.keyspace.db(self.db);
        self.work().scan_slots(SLOTS);
        self.work().visit(KEY_VISITS * database.key_count());
        self.state.keyspace.for_each_item(self.db, |item| {
            if self.is_live(&item) {
                visit(item.key, item.record.value.type_name());
            }
        });
    }

    /// Runs one step of SCAN: visits about `count` keys from `cursor` and returns the next cursor,
    /// or 0 at the end.
    ///
    /// Each slot is traversed backwards. A removal moves the slot's last item into the gap, so a
    /// key that exists throughout a full iteration is visited at least once.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&ItemRef<'a>),
    ) -> u64 {
        // A cursor is `slot * 2^32 + remaining + 1`, where `remaining` counts the slot's unvisited
        // items.
        let mut slot = (cursor >> 32) as usize;
        let first = slot.min(SLOTS);
        let mut remaining =
            (cursor & 0xFFFF_FFFF).checked_sub(1).map(|unvisited| unvisited as usize);
        let (database, mut visited) = (self.state.keyspace.db(self.db), 0);
        while let Some(items) = database.slots().get(slot) {
            let mut at = remaining.take().unwrap_or(items.len()).min(items.len());
            while at > 0 {
                if visited >= count {
                    self.work().scan_slots(slot - first);
                    return ((slot as u64) << 32) | (at as u64 + 1);
                }
                at -= 1;
                visited += 1;
                self.work().visit(KEY_VISITS);
                let item = self.state.keyspace.item(Location {
                    db: self.db,
                    slot: slot as u16,
                    position: at,
                });
                if self.is_live(&item) {
                    visit(&item);
                }
            }
            slot = database.slots().next_occupied(slot + 1).unwrap_or(SLOTS);
        }
        self.work().scan_slots(SLOTS - first); // charged even if the slots are not allocated yet
        0
    }

    /// Returns a live key, chosen uniformly by `seed`. If the chosen key has expired, the next live
    /// key is returned.
    pub fn random_key(&self, seed: u64) -> Option<&'a [u8]> {
        let database = self.state.keyspace.db(self.db);
        let count = database.key_count();
        let mut rng = crate::base::rng::Rng::seeded(seed);
        let start = if count == 0 { return None } else { rng.below(count as u64) as usize };
        let ranks = (start..count).chain(0..start);
        ranks
            .map(|rank| {
                self.state.keyspace.nth(self.db, rank).expect("the rank is below the key count")
            })
            .map(|location| self.state.keyspace.item(location))
            .inspect(|_| self.work().visit(1))
            .find(|item| self.is_live(item))
            .map(|item| item.key)
    }

    /// Returns the seed for random choices. During apply, the seed comes from the entry. Otherwise
    /// the caller of `StateMachine::read` supplies it.
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the channels or patterns of one kind that have subscribers on any reachable node,
    /// sorted by name.
    pub fn subscribed(&self, kind: SubscriptionKind) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let state = self.state;
        let names = subscribed(state, kind).inspect(move |_| state.work().visit(1));
        names.filter(|(_, count)| *count > 0).map(|(name, _)| name)
    }

    /// Returns the number of subscribers to a channel or pattern on all reachable nodes.
    pub fn subscribers(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        reachable_subscribers(self.state, kind, name)
    }
}

/// Write access to the state while one command is applied. Every change is recorded in an undo
/// list, so that it can be rolled back.
pub struct Txn<'a> {
    state: &'a mut State,
    commands: &'static CallableCommands,
    db: usize,
    now: UnixMillis,
    wall_offset: WallOffset,
    seed: u64,
    caller: Subscriber,
    /// The identity under which scripts call commands.
    principal: Option<Principal<'a>>,
    /// The script engine. It is `None` while a script is using it.
    engine: Option<&'a mut dyn ScriptEngine>,
    monitor: &'a mut dyn ScriptMonitor,
    /// The command as the client sent it, for the monitor.
    command: &'a [&'a [u8]],
    script: ScriptContext,
    arguments: ArgumentCharges,
    /// The node's estimate of log time. Set only for a read-only script that runs on this node
    /// alone.
    local_clock: Option<UnixMillis>,
    /// Set while a command runs outside a transaction or a script.
    is_top_level: bool,
}

impl<'a> Txn<'a> {
    /// The script cache is full and no script can be evicted. Scripts added by SCRIPT LOAD are
    /// never evicted, because EVALSHA may need them.
    pub const SCRIPT_CACHE_FULL: ReplyError =
        ReplyError::from_static("ERR the script cache is full: run SCRIPT FLUSH");
    /// The subscription limit has been reached. The limit exists because every node keeps all
    /// subscriptions in memory.
    pub const SUBSCRIPTIONS_FULL: ReplyError =
        ReplyError::from_static("ERR the subscription limit is reached; no subscription was added");
    /// A script has published too much data. The limit exists because a script's messages are
    /// buffered until it ends.
    pub const PUBLISH_LIMIT_EXCEEDED: ReplyError = ReplyError::from_static(
        "ERR the script has published too much data; this message was not sent",
    );
    pub(crate) fn new(
        state: &'a mut State,
        commands: &'static CallableCommands,
        db: usize,
        Now { time: now, wall_offset }: Now,
        (seed, caller, principal): (u64, Subscriber, Option<Principal<'a>>),
        engine: &'a mut dyn ScriptEngine,
        (monitor, command): (&'a mut dyn ScriptMonitor, &'a [&'a [u8]]),
    ) -> Self {
        state.local.last_expansion.begin_command();
        debug_assert!(now >= state.last_stamp().time, "log time never goes back");
        let script = ScriptContext::default();
        Self {
            state,
            commands,
            db,
            now,
            wall_offset,
            seed,
            caller,
            principal,
            engine: Some(engine),
            monitor,
            command,
            script,
            arguments: ArgumentCharges::default(),
            local_clock: None,
            is_top_level: false,
        }
    }

    /// Returns a read-only view of the same state.
    pub const fn view(&self) -> View<'_> {
        let seed = self.seed.wrapping_add(self.script.calls);
        let view = View::new(self.state, self.db, self.now_with_offset(), self.now, seed)
            .with_user(match self.principal {
                Some(principal) => principal.user,
                None => DEFAULT,
            });
        match self.local_clock {
            None => View { is_applying: true, ..view },
            Some(clock) => View { clock, ..view },
        }
    }

    /// [`Self::now`] with the offset that converts it to wall time.
    pub const fn now_with_offset(&self) -> Now {
        Now { time: self.now, wall_offset: self.wall_offset }
    }

    /// Stamp time of the entry being applied.
    pub const fn now(&self) -> UnixMillis {
        self.now
    }

    /// The selected database.
    pub const fn db(&self) -> usize {
        self.db
    }

    fn live(&self, key: &[u8]) -> Option<(Location, ItemRef<'_>)> {
        self.state.keyspace.live(self.db, key, self.now.0)
    }

    // ---- keyspace notifications ----

    /// Publishes a keyspace notification for a key in the selected database.
    pub(crate) fn notify(&mut self, class: EventClass, event: &str, key: &[u8]) {
        notify(self.state, self.db, class, event, key);
    }

    /// Publishes a generic keyspace notification for a key in database `db`.
    pub(crate) fn notify_in_db(&mut self, db: usize, event: &str, key: &[u8]) {
        notify(self.state, db, EventClass::Generic, event, key);
    }

    /// Publishes the notifications that must be sent before a value is stored at `key` in the
    /// selected database.
    fn notify_new(&mut self, key: &[u8]) {
        notify_new(self.state, self.db, key, self.now.0, false);
    }

    // ---- keys ----

    /// Returns the collection of type `T` at `key`. See [`View::get`].
    pub(crate) fn get<T: Collection>(&self, key: &[u8]) -> Result<Option<T::Ref<'_>>> {
        self.view().get::<T>(key)
    }

    /// Retries the waiters on a key. Call this when a change to an existing key may unblock a
    /// waiter.
    pub(crate) fn wake(&mut self, key: &[u8]) {
        if self.state.waiters.is_blocked_on(self.db, key) {
            signal(self.state, self.db, key);
        }
    }

    /// Modifies the collection of type `T` at `key`, starting from an empty collection if the key
    /// does not exist. `apply` returns its result and whether it changed the collection. If the
    /// collection changed, `event` is published. A collection that ends up empty is deleted. A
    /// newly created key has no expiry.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE), or the budget is exceeded. In both cases `apply` is
    /// not called.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        key: &[u8],
        event: &str,
        apply: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R> {
        self.edit_or_create(key, event, T::default, apply)
    }

    /// Like [`Self::edit`], but calls `create` to build the collection if the key does not exist.
    ///
    /// # Errors
    /// See [`Self::edit`].
    pub(crate) fn edit_or_create<T: Collection, R>(
        &mut self,
        key: &[u8],
        event: &str,
        create: impl FnOnce() -> T,
        apply: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R> {
        let Some((location, item)) = self.live(key) else {
            self.reserve_arguments(T::TREES)?;
            let mut value = create();
            let (outcome, _) = apply(&mut value);
            if !value.is_empty() {
                self.notify_new(key);
                self.state.set(self.db, key, value.into(), NEVER);
                self.notify(EventClass::of(T::TYPE), event, key);
            }
            return Ok(outcome);
        };
        if item.record.value.as_collection().and_then(T::of).is_none() {
            return Err(ReplyError::WRONG_TYPE);
        }
        self.reserve_arguments(T::TREES)?;
        let copied = self.reserve_edits(location, T::EDITS)?;
        let (mut has_changed, mut is_empty) = (false, false);
        let now = self.now.0;
        let outcome = self.state.change(location, |value| {
            value.set_now(now);
            let value = T::of_mut(value).expect("the type was checked above");
            let count = if cfg!(debug_assertions) { value.count() } else { 0 };
            let outcome = apply(value);
            debug_assert!(outcome.1 || value.count() == count, "an unreported change has no undo");
            (has_changed, is_empty) = (outcome.1, value.is_empty());
            outcome
        });
        if has_changed {
            self.state.record_copied_bytes(copied);
            self.notify(EventClass::of(T::TYPE), event, key);
        }
        if is_empty {
            self.state.remove(location);
            self.count_two_changes_as_one();
            self.notify(EventClass::Generic, "del", key);
        }
        Ok(outcome)
    }

    /// Stores a collection at `key` without an expiry, replacing any existing value, and publishes
    /// `event`. An empty collection deletes the key. Returns the collection's length.
    pub(crate) fn store<T: Collection>(&mut self, key: &[u8], event: &str, value: T) -> usize {
        let count = value.count();
        if count == 0 {
            self.delete(key);
        } else {
            self.notify_new(key);
            self.state.set(self.db, key, value.into(), NEVER);
            self.notify(EventClass::of(T::TYPE), event, key);
        }
        count
    }

    /// Stores a value for RESTORE, replacing any existing value at `key`.
    pub(crate) fn restore(
        &mut self,
        key: &[u8],
        value: Value,
        expires_at: Option<UnixMillis>,
        usage: Option<KeyUsage>,
    ) {
        let expires_at = expires_at.map_or(NEVER, |at| at.0.min(NEVER - 1));
        notify_new(self.state, self.db, key, self.now.0, true);
        self.state.set(self.db, key, value, expires_at);
        if let Some(restored_usage) = usage {
            self.state.set_restored_usage(self.db, key, restored_usage);
        }
        self.notify(EventClass::Generic, "restore", key);
    }

    /// Deletes a key and publishes a `del` notification. Returns false if there was no live key.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let existed = self.remove(key);
        if existed {
            self.notify(EventClass::Generic, "del", key);
        }
        existed
    }

    /// Deletes a key without publishing a notification. Returns false if there was no live key.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let location = self.live(key).map(|(found, _)| found);
        if let Some(found) = location {
            self.state.remove(found);
        }
        location.is_some()
    }

    /// Sets or clears the expiry of a live key and publishes a notification. A time at or before
    /// now deletes the key. Updates the key's modified revision but not its fencing token. Returns
    /// false if there is no live key.
    pub fn set_expiry(&mut self, key: &[u8], expires_at: Option<UnixMillis>) -> bool {
        let Some((location, _)) = self.live(key) else { return false };
        let event = match expires_at {
            Some(at) if at <= self.now => {
                self.state.remove(location);
                "del"
            }
            Some(at) => {
                let old = self.state.keyspace.item(location).record.expires_at;
                let latest = if is_injected(Canary::DeadlineOnlySooner) { old } else { NEVER };
                let late = is_injected(Canary::ScriptDeadlineLate) && self.script.calls > 0;
                let at = at.0 + u64::from(late);
                self.state.set_deadline(location, at.min(latest).min(NEVER - 1));
                "expire"
            }
            None => {
                self.state.set_deadline(location, NEVER);
                "persist"
            }
        };
        self.notify(EventClass::Generic, event, key);
        true
    }

    /// Copies the value and expiry of a live key to key `to` in database `to_db`, replacing any
    /// existing value. Returns false if the source does not exist or the copy exceeds the budget.
    pub fn copy(&mut self, from: &[u8], to_db: usize, to: &[u8]) -> bool {
        assert!(to_db < DATABASES_MAX, "the caller validates the database");
        let Some((_, item)) = self.live(from) else { return false };
        if !self.state.budget().try_reserve(item.record.value.used_bytes() + to.len()) {
            return false;
        }
        let (value, expires_at) = (item.record.value.to_value(), item.record.expires_at);
        notify_new(self.state, to_db, to, self.now.0, true);
        self.state.put(to_db, to, value, expires_at);
        true
    }

    /// Moves the value and expiry of `from` to key `to` in database `to_db`, replacing any existing
    /// value. Does nothing if `from` is not live.
    pub fn rename(&mut self, from: &[u8], to_db: usize, to: &[u8]) {
        assert!(to_db < DATABASES_MAX, "the caller validates the database");
        if let Some((location, _)) = self.live(from) {
            notify_new(self.state, to_db, to, self.now.0, true);
            self.state.rename(location, to_db, to);
        }
    }

    /// Validates a database index.
    ///
    /// # Errors
    /// The index is negative, or is not less than the `databases` setting.
    pub(crate) fn database(&self, index: i32) -> Result<usize> {
        let index =
            usize::try_from(index).ok().filter(|index| *index < self.settings().databases());
        index.ok_or(ReplyError::from_static("ERR DB index is out of range"))
    }

    /// Empties one database.
    pub fn flush_db(&mut self, db: usize) {
        load::interrupt_in(self, db);
        self.state.local.writes.push_for_replay(|| RecordedWrite::Emptied(Some(db)));
        flush_database(self.state, db);
    }

    /// Empties every database. A load of another connection fails, because its keys are gone.
    pub fn flush_all(&mut self) {
        if self.state.load_phase() != Some(LoadPhase::Running(self.caller)) {
            abort_load(self.state);
        }
        self.state.local.writes.push_for_replay(|| RecordedWrite::Emptied(None));
        flush_all(self.state);
    }

    /// Swaps two databases.
    pub fn swap_dbs(&mut self, one: usize, other: usize) {
        for db in [one, other] {
            load::interrupt_in(self, db);
            self.state.local.writes.push_for_replay(|| RecordedWrite::Emptied(Some(db)));
        }
        self.state.local.writes.push_for_replay(|| RecordedWrite::Swapped);
        swap_databases(self.state, one, other);
    }

    /// Returns the replicated settings.
    pub fn settings(&self) -> &Settings {
        self.state.settings()
    }

    /// Replaces the replicated settings.
    pub fn configure(&mut self, settings: Settings) {
        self.state.configure(settings);
    }

    /// Counts the last two writes as one in `rdb_changes_since_last_save`. Use this when Redis
    /// performs both writes as a single change.
    pub(crate) const fn count_two_changes_as_one(&mut self) {
        self.state.local.stats.merge_last_changes();
    }

    /// Returns the replicated ACL users.
    pub(crate) fn users(&self) -> &Users {
        &self.state.users
    }

    /// Creates or replaces a user, or deletes it if `user` is `None`.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        self.state.put_user(name, user);
    }
}
