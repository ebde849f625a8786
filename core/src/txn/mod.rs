//! The interface between command handlers and the state.
//!
//! A read gets a [`View`] and a write gets a [`Txn`]; handlers see nothing else. A `Txn` records every change in the undo list, charges
//! memory before it is allocated, and sends keyspace notifications in Redis's order. It is also the host of a running script.

mod charges;
mod database_stats;
mod functions;
mod handler;
mod hyperloglog;
mod monitor;
mod prefetch;
mod pubsub;
mod run;
mod script_calls;
mod script_reads;
mod scripting;
mod streams;
mod strings;

use alloc::borrow::Cow;
use alloc::sync::Arc;

pub(crate) use charges::temporary_bytes;
pub use database_stats::DatabaseStats;
pub(crate) use handler::Callable;
pub use handler::{
    BlockHandler, Blocking, Handler, NoOpHandler, NothingCame, ReadHandler, Wait, WriteHandler,
};
pub use monitor::{RunningScript, ScriptMonitor, Surroundings};

use charges::Arguments;
use scripting::ScriptRun;

use crate::acl::{User, Users};
use crate::base::canary::{Canary, is_planted};
use crate::base::cost::Work;
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{NEVER, Now, UnixMillis, WallOffset};
use crate::entry::By;
use crate::keyspace::Place;
use crate::script::ScriptEngine;
use crate::state::State;
use crate::state::local::lru::PastUse;
use crate::state::notify::Class;
use crate::state::pubsub::{Kind, Subscriber};
use crate::state::settings::Settings;
use crate::types::collection::Collection;
use crate::types::value::{CollectionRef, ItemRef, TypeName, Value, ValueRef};

/// What it costs to look at a key in terms of entries: it stands elsewhere than its place.
const KEY_VISITS: usize = 2;

/// What a write does to the expiry of the key it sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// The old key's expiry stays (KEEPTTL).
    Keep,
    /// No expiry.
    Clear,
    /// Expires at this log time; at or before `now()` means that the key is deleted at once.
    At(UnixMillis),
}

/// Facts of a live key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyFacts {
    /// Type of its value.
    pub type_name: TypeName,
    /// When it expires.
    pub expires_at: Option<UnixMillis>,
    /// Revision of the last change, TTL changes included (WATCH).
    pub changed: u64,
    /// Revision of the last creation or overwrite of the value (the later fencing token).
    pub granted: u64,
}

/// Read-only access at one applied index. Expired keys are logically absent from their deadline on.
#[derive(Clone, Copy)]
pub struct View<'a> {
    state: &'a State,
    db: usize,
    now: UnixMillis,
    wall_offset: WallOffset,
    clock: UnixMillis,
    seed: u64,
    /// Whether an entry is being applied: what this replica alone knows must not be seen then.
    is_applying: bool,
}

impl<'a> View<'a> {
    pub(crate) const fn new(
        state: &'a State,
        db: usize,
        Now { time: now, wall_offset }: Now,
        clock: UnixMillis,
        seed: u64,
    ) -> Self {
        Self { state, db, now, wall_offset, clock, seed, is_applying: false }
    }

    /// Log time: the stamp of the entry being applied, or of the last one applied.
    pub const fn now(&self) -> UnixMillis {
        self.now
    }

    /// [`Self::now`] with the offset that converts it to wall time.
    pub const fn present(&self) -> Now {
        Now { time: self.now, wall_offset: self.wall_offset }
    }

    /// Wall time minus log time.
    pub const fn wall_offset(&self) -> WallOffset {
        self.wall_offset
    }

    /// Log time as the node that reads knows it, which may be ahead of the log; the entry's stamp in apply.
    pub const fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// The selected database.
    pub const fn db(&self) -> usize {
        self.db
    }

    /// The numbers of the databases that contain keys, in order.
    pub(crate) fn databases_in_use(&self) -> impl Iterator<Item = usize> {
        self.state.keyspace.databases().in_use()
    }

    /// The same state seen from another database.
    #[must_use]
    pub const fn at_db(&self, db: usize) -> Self {
        Self { db, ..*self }
    }

    /// Whether an item is live; a read outside apply notes one that is due by the clock and not yet by the log.
    #[inline]
    fn is_live(&self, item: &ItemRef<'_>) -> bool {
        let never_ends = item.record.expires_at == NEVER && item.record.value.as_timed().is_none();
        never_ends || self.has_not_ended(item)
    }

    fn has_not_ended(&self, item: &ItemRef<'_>) -> bool {
        let at = item.record.expires_at;
        if is_planted(Canary::ReadEndsByClock) {
            return at > self.clock.0;
        }
        let awaits = !is_planted(Canary::ReadPastDeadline);
        if awaits && at > self.now.0 && at <= self.clock.0 && at != NEVER {
            self.state.local.note_overdue(at);
        }
        let timed = item.record.value.as_timed().filter(|_| awaits);
        if let Some(at) = timed.and_then(|timed| timed.last_due(self.now.0, self.clock.0)) {
            self.state.local.note_overdue(at); // a tick comes for a deadline, and for no other time
        }
        item.record.is_live(self.now.0)
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Keyspace::find_item`
    fn find(&self, key: &[u8]) -> Option<(Place, ItemRef<'a>)> {
        self.work().search(1);
        let found =
            self.state.keyspace.find_item(self.db, key).filter(|(_, item)| self.is_live(item));
        self.state.local.stats.count_lookup(found.is_some());
        found
    }

    fn item(&self, key: &[u8]) -> Option<ItemRef<'a>> {
        self.find(key).map(|(_, item)| item)
    }

    /// The value at `key`, which counts as used by that; its facts don't.
    pub(crate) fn value(&self, key: &[u8]) -> Option<ValueRef<'a>> {
        self.placed_value(key).map(|(_, value)| value)
    }

    #[inline]
    fn placed_value(&self, key: &[u8]) -> Option<(Place, ValueRef<'a>)> {
        let (place, item) = self.find(key)?;
        if self.state.local.lru.is_on() {
            self.state.note_read(place, key);
        }
        let value = item.record.value;
        if value.type_name() != TypeName::String {
            self.work().touch(value.flat().len()); // it is found by walking
        }
        Some((place, value))
    }

    /// Where a command counts what it walks over, if that does not show in its reply: a script pays for it.
    pub(crate) const fn work(&self) -> &'a Work {
        self.state.work()
    }

    /// The collection at `key`, whatever its type.
    ///
    /// # Errors
    /// WRONGTYPE if a string lives there.
    pub(crate) fn collection(&self, key: &[u8]) -> Result<Option<CollectionRef<'a>>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let collection = value.as_collection().map(|found| found.at(self.now.0));
        collection.map(Some).ok_or(ReplyError::WRONG_TYPE)
    }

    /// The string at `key`; WRONGTYPE if another type lives there.
    pub fn string(&self, key: &[u8]) -> Result<Option<Cow<'a, [u8]>>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        value.as_string().map(|bytes| Some(Cow::Borrowed(bytes))).ok_or(ReplyError::WRONG_TYPE)
    }

    /// The collection of type `T` at `key`.
    ///
    /// # Errors
    /// WRONGTYPE if another type lives there.
    pub(crate) fn get<T: Collection>(&self, key: &[u8]) -> Result<Option<T::Ref<'a>>> {
        self.collection(key)?.map(|found| T::of(found).ok_or(ReplyError::WRONG_TYPE)).transpose()
    }

    /// Facts of a live key.
    pub fn facts(&self, key: &[u8]) -> Option<KeyFacts> {
        self.item(key).map(|item| KeyFacts {
            type_name: item.record.value.type_name(),
            expires_at: (item.record.expires_at != NEVER)
                .then_some(UnixMillis(item.record.expires_at)),
            changed: item.record.changed,
            granted: item.record.granted,
        })
    }

    /// Whether this runs in the log, where every node does the same.
    pub(crate) const fn is_applying(&self) -> bool {
        self.is_applying
    }

    /// What the state counts for a live key, in bytes.
    pub fn used_bytes(&self, key: &[u8]) -> Option<u64> {
        self.item(key).map(|item| item.used_bytes())
    }

    /// What OBJECT calls the form of a live key's value.
    pub fn encoding(&self, key: &[u8]) -> Option<&'static str> {
        self.item(key).map(|item| item.record.value.encoding())
    }

    /// Whether the reply may depend on how this replica has seen keys used. That of a script that all replicas run must not.
    const fn shows_accesses(&self) -> bool {
        !self.is_applying || self.state.local.lru.is_read_private()
    }

    /// For how many seconds a live key was not used, if that is noted and may be shown.
    pub fn idle_seconds(&self, key: &[u8]) -> Option<u64> {
        let (place, _) = self.find(key).filter(|_| self.shows_accesses())?;
        self.state.local.lru.idle_seconds(self.state.lru_word(place))
    }

    /// How often a live key was used, on Redis's scale from 0 to 255; 0 where that must not be seen.
    ///
    /// # Errors
    /// Redis's text where it is not noted.
    pub fn frequency(&self, key: &[u8]) -> Result<Option<u32>> {
        let Some((place, _)) = self.find(key) else { return Ok(None) };
        let frequency = self.state.local.lru.frequency_of(self.state.lru_word(place));
        let frequency = frequency.ok_or(ReplyError::FREQUENCY_NOT_NOTED)?;
        Ok(Some(if self.shows_accesses() { frequency } else { 0 }))
    }

    /// Keys in this database, those counted too that are past their deadline and not yet deleted (as DBSIZE does).
    pub fn key_count(&self) -> usize {
        self.state.keyspace.db(self.db).key_count()
    }

    /// The statistics of this database, as INFO shows them.
    pub(crate) fn database_stats(&self) -> DatabaseStats {
        DatabaseStats::of(self.state.keyspace.db(self.db), self.now)
    }

    /// The estimated memory of all keys in this database, in bytes.
    pub(crate) fn database_bytes(&self) -> u64 {
        self.state.keyspace.db(self.db).used_bytes()
    }

    /// Calls `visit` for every live key, slot by slot, in the state's own order.
    pub fn for_each_key(&self, visit: &mut dyn FnMut(&'a [u8], TypeName)) {
        let database = self.state.keyspace.db(self.db);
        self.work().pass(SLOTS);
        self.work().visit(KEY_VISITS * database.key_count());
        let slots = if database.key_count() == 0 { 0 } else { SLOTS as u16 };
        let items = (0..slots).flat_map(|slot| self.state.keyspace.items(self.db, slot));
        for item in items.filter(|item| self.is_live(item)) {
            visit(item.key, item.record.value.type_name());
        }
    }

    /// One step of SCAN: visits about `count` keys from `cursor` and answers the next cursor, 0 at the end.
    /// Walks each slot from its end to its start; removal swaps with the last, so an element that stays
    /// from start to end of a full iteration is seen at least once.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], TypeName),
    ) -> u64 {
        // A cursor is slot · 2^32 + the number of items of it that are still to be seen, plus one.
        let mut slot = (cursor >> 32) as usize;
        let first = slot.min(SLOTS);
        let mut left = (cursor & 0xFFFF_FFFF).checked_sub(1).map(|left| left as usize);
        let (database, mut visited) = (self.state.keyspace.db(self.db), 0);
        while let Some(items) = database.slots().get(slot) {
            let mut at = left.take().unwrap_or(items.len()).min(items.len());
            while at > 0 {
                if visited >= count {
                    self.work().pass(slot - first);
                    return ((slot as u64) << 32) | (at as u64 + 1);
                }
                at -= 1;
                visited += 1;
                self.work().visit(KEY_VISITS);
                let item = self.state.keyspace.item(Place {
                    db: self.db,
                    slot: slot as u16,
                    position: at,
                });
                if self.is_live(&item) {
                    visit(item.key, item.record.value.type_name());
                }
            }
            slot += 1;
        }
        self.work().pass(SLOTS - first); // also where there are none yet
        0
    }

    /// A live key, chosen uniformly by `seed`; the choice wanders on if it meets keys past their deadline.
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
            .map(|place| self.state.keyspace.item(place))
            .inspect(|_| self.work().visit(1))
            .find(|item| self.is_live(item))
            .map(|item| item.key)
    }

    /// Seed for a random choice: the entry's while applying; one from the caller of `StateMachine::read` otherwise.
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Names of a kind that clients of the cluster are subscribed to, in order, with how many are.
    pub fn subscribed(&self, kind: Kind) -> impl Iterator<Item = (&'a [u8], usize)> + use<'a> {
        self.state.subscriptions.subscribed(kind).map(|(name, count)| (&**name, count))
    }

    /// How many clients of the cluster are subscribed to a name.
    pub fn subscribers(&self, kind: Kind, name: &[u8]) -> usize {
        self.state.subscriptions.subscribers(kind, name)
    }
}

/// Writing access while one command is applied. Every change is kept in an undo list until the command has ended.
pub struct Txn<'a> {
    state: &'a mut State,
    commands: &'static Callable,
    db: usize,
    now: UnixMillis,
    wall_offset: WallOffset,
    seed: u64,
    caller: Subscriber,
    /// On whose behalf scripts call commands.
    by: Option<By<'a>>,
    /// The interpreter; lent to a script while it runs.
    engine: Option<&'a mut dyn ScriptEngine>,
    monitor: &'a mut dyn ScriptMonitor,
    /// The command as the client sent it, for the monitor.
    command: &'a [&'a [u8]],
    script: ScriptRun,
    arguments: Arguments,
    /// Set for a read-only script that only this node runs: log time by the node's estimate.
    local_clock: Option<UnixMillis>,
}

impl<'a> Txn<'a> {
    /// The script cache holds no more, and has nothing to forget: what was loaded stays, since an EVALSHA may need it.
    pub const SCRIPT_CACHE_FULL: ReplyError =
        ReplyError::fixed("ERR the script cache is full: run SCRIPT FLUSH");
    /// Subscriptions are kept on every node, in memory.
    pub const SUBSCRIPTIONS_FULL: ReplyError =
        ReplyError::fixed("ERR there are too many subscriptions; nothing was subscribed to");
    /// Messages are kept until the script has ended.
    pub const PUBLISHED_TOO_MUCH: ReplyError =
        ReplyError::fixed("ERR the script publishes too much at once; this message is not sent");
    pub(crate) fn new(
        state: &'a mut State,
        commands: &'static Callable,
        db: usize,
        Now { time: now, wall_offset }: Now,
        (seed, caller, by): (u64, Subscriber, Option<By<'a>>),
        engine: &'a mut dyn ScriptEngine,
        (monitor, command): (&'a mut dyn ScriptMonitor, &'a [&'a [u8]]),
    ) -> Self {
        let script = ScriptRun::default();
        Self {
            state,
            commands,
            db,
            now,
            wall_offset,
            seed,
            caller,
            by,
            engine: Some(engine),
            monitor,
            command,
            script,
            arguments: Arguments::default(),
            local_clock: None,
        }
    }

    /// The same state, read-only.
    pub const fn view(&self) -> View<'_> {
        let seed = self.seed.wrapping_add(self.script.calls);
        let view = View::new(self.state, self.db, self.present(), self.now, seed);
        match self.local_clock {
            None => View { is_applying: true, ..view },
            Some(clock) => View { clock, ..view },
        }
    }

    /// [`Self::now`] with the offset that converts it to wall time.
    pub const fn present(&self) -> Now {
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

    fn live(&self, key: &[u8]) -> Option<(Place, ItemRef<'_>)> {
        self.state.keyspace.live(self.db, key, self.now.0)
    }

    // ---- keyspace notifications ----------------------------------------------------------------------------

    /// Tells whoever listens what has happened to a key.
    pub(crate) fn notify(&mut self, class: Class, event: &str, key: &[u8]) {
        self.state.notify(self.db, class, event, key);
    }

    /// The same in another database.
    pub(crate) fn notify_at(&mut self, db: usize, event: &str, key: &[u8]) {
        self.state.notify(db, Class::Generic, event, key);
    }

    /// A value is about to be put at a key of the selected database.
    fn notify_new(&mut self, key: &[u8]) {
        self.state.notify_new(self.db, key, self.now.0, false);
    }

    // ---- keys ----------------------------------------------------------------------------------------------

    /// The collection of type `T` at `key`, as [`View::get`].
    pub(crate) fn get<T: Collection>(&self, key: &[u8]) -> Result<Option<T::Ref<'_>>> {
        self.view().get::<T>(key)
    }

    /// Those who wait for a key look at it again: they wait for more than that it is there.
    pub(crate) fn wake(&mut self, key: &[u8]) {
        if self.state.waiters.await_key(self.db, key) {
            self.state.signal(self.db, key);
        }
    }

    /// Changes the collection of type `T` at `key`, or an empty one if there is none, by `work`, which answers whether it has changed
    /// anything: then `event` is told of it. A collection that is empty afterwards is deleted, and one that was created has no expiry.
    ///
    /// # Errors
    /// WRONGTYPE if another type lives there, or the budget is exceeded; `work` has not run then.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        key: &[u8],
        event: &str,
        work: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R> {
        self.edit_or_create(key, event, T::default, work)
    }

    /// The same where an empty one is made by `create`.
    ///
    /// # Errors
    /// As for [`Self::edit`].
    pub(crate) fn edit_or_create<T: Collection, R>(
        &mut self,
        key: &[u8],
        event: &str,
        create: impl FnOnce() -> T,
        work: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R> {
        let Some((place, item)) = self.live(key) else {
            self.reserve_arguments(T::TREES)?;
            let mut value = create();
            let (outcome, _) = work(&mut value);
            if !value.is_empty() {
                self.notify_new(key);
                self.state.set(self.db, key, value.into(), NEVER);
                self.notify(Class::of(T::TYPE), event, key);
            }
            return Ok(outcome);
        };
        if item.record.value.as_collection().and_then(T::of).is_none() {
            return Err(ReplyError::WRONG_TYPE);
        }
        self.reserve_arguments(T::TREES)?;
        let copied = self.reserve_edits(place, T::EDITS)?;
        let (mut has_changed, mut is_empty) = (false, false);
        let now = self.now.0;
        let outcome = self.state.change(place, |value| {
            value.look_at(now);
            let value = T::of_mut(value).expect("its type was looked at above");
            let outcome = work(value);
            (has_changed, is_empty) = (outcome.1, value.is_empty());
            outcome
        });
        if has_changed {
            self.state.note_copies(copied);
            self.notify(Class::of(T::TYPE), event, key);
        }
        if is_empty {
            self.state.remove(place);
            self.count_two_changes_as_one();
            self.notify(Class::Generic, "del", key);
        }
        Ok(outcome)
    }

    /// Creates or overwrites with a whole collection, without an expiry, and tells `event`; an empty one deletes the key. Answers its
    /// length.
    pub(crate) fn store<T: Collection>(&mut self, key: &[u8], event: &str, value: T) -> usize {
        let count = value.count();
        if count == 0 {
            self.delete(key);
        } else {
            self.notify_new(key);
            self.state.set(self.db, key, value.into(), NEVER);
            self.notify(Class::of(T::TYPE), event, key);
        }
        count
    }

    /// Puts a whole value at a key, whose own is deleted first.
    pub(crate) fn restore(
        &mut self,
        key: &[u8],
        value: Value,
        expires_at: Option<UnixMillis>,
        past: Option<PastUse>,
    ) {
        let expires_at = expires_at.map_or(NEVER, |at| at.0.min(NEVER - 1));
        self.state.notify_new(self.db, key, self.now.0, true);
        self.state.set(self.db, key, value, expires_at);
        if let Some(past) = past {
            self.state.note_past_use(self.db, key, past);
        }
        self.notify(Class::Generic, "restore", key);
    }

    /// Deletes, and tells of it; false if there was no live key.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let was_there = self.remove(key);
        if was_there {
            self.notify(Class::Generic, "del", key);
        }
        was_there
    }

    /// Deletes, and leaves it to the caller to tell what that is; false if there was no live key.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let place = self.live(key).map(|(place, _)| place);
        if let Some(place) = place {
            self.state.remove(place);
        }
        place.is_some()
    }

    /// Sets, moves or clears the expiry of a live key, and tells of it; false if there is none. A time at or before now deletes.
    /// Moves `changed`, not `granted`.
    pub fn set_expiry(&mut self, key: &[u8], expires_at: Option<UnixMillis>) -> bool {
        let Some((place, _)) = self.live(key) else { return false };
        let event = match expires_at {
            Some(at) if at <= self.now => "del",
            Some(_) => "expire",
            None => "persist",
        };
        match expires_at {
            Some(at) if at <= self.now => self.state.remove(place),
            Some(at) => {
                let old = self.state.keyspace.item(place).record.expires_at;
                let latest = if is_planted(Canary::DeadlineOnlySooner) { old } else { NEVER };
                let late = is_planted(Canary::ScriptDeadlineLate) && self.script.calls > 0;
                let at = at.0 + u64::from(late);
                self.state.set_deadline(place, at.min(latest).min(NEVER - 1));
            }
            None => self.state.set_deadline(place, NEVER),
        }
        self.notify(Class::Generic, event, key);
        true
    }

    /// Copies value and expiry of a live key, whatever its type, to another key or database, where what is there is deleted first.
    /// False if the source does not exist.
    pub fn copy(&mut self, from: &[u8], to_db: usize, to: &[u8]) -> bool {
        let Some((_, item)) = self.live(from) else { return false };
        if !self.state.budget().admits(item.record.value.used_bytes() + to.len()) {
            return false;
        }
        let (value, expires_at) = (item.record.value.to_value(), item.record.expires_at);
        self.state.notify_new(to_db, to, self.now.0, true);
        self.state.put(to_db, to, value, expires_at);
        true
    }

    /// Gives value and expiry of a live key, if it is one, to a key of database `to_db`, in place of what is there.
    pub fn rename(&mut self, from: &[u8], to_db: usize, to: &[u8]) {
        if let Some((place, _)) = self.live(from) {
            self.state.notify_new(to_db, to, self.now.0, true);
            self.state.rename(place, to_db, to);
        }
    }

    /// The database with this index.
    ///
    /// # Errors
    /// The index is negative, or not below the setting `databases`.
    pub(crate) fn database(&self, index: i32) -> Result<usize> {
        let index =
            usize::try_from(index).ok().filter(|index| *index < self.settings().databases());
        index.ok_or(ReplyError::fixed("ERR DB index is out of range"))
    }

    /// Empties one database.
    pub fn flush_db(&mut self, db: usize) {
        self.state.flush(db);
    }

    /// Empties every database.
    pub fn flush_all(&mut self) {
        self.state.flush_all();
    }

    /// Swaps two databases.
    pub fn swap_dbs(&mut self, one: usize, other: usize) {
        self.state.swap(one, other);
    }

    /// What all nodes are set to.
    pub const fn settings(&self) -> &Settings {
        self.state.replicated().settings()
    }

    /// Sets all nodes to that.
    pub fn configure(&mut self, settings: Settings) {
        self.state.configure(settings);
    }

    /// Counts the last two writes as one in `rdb_changes_since_last_save`, where Redis does both in one step.
    pub(crate) const fn count_two_changes_as_one(&mut self) {
        self.state.local.stats.merge_last_changes();
    }

    /// Who may do what, on all nodes.
    pub(crate) const fn users(&self) -> &Users {
        &self.state.replicated().users
    }

    /// Puts a user in the place of that name, or takes it out.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        self.state.put_user(name, user);
    }
}
