//! The replicated state, the operations that change it, and their undo. Data that is not replicated is in `local`.
//!
//! The databases, of 16,384 slots each. Every change goes through here, keeps digest, deadlines, counts and memory
//! estimate in step, and leaves its exact inverse in the undo list. Knows nothing of commands.

mod accounting;
mod databases;
mod edit;
pub mod eviction;
mod expire;
mod freeze;
pub(crate) mod gateways;
mod libraries;
pub mod local;
mod memory;
pub(crate) mod notify;
pub mod permissions;
pub mod pubsub;
mod rename;
mod rollback;
mod scripts;
pub mod scrub;
pub mod settings;
mod slot_tables;
mod undo;
mod users;
pub(crate) mod waiters;

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::ops::Range;

pub(crate) use databases::is_charged;
pub(crate) use local::prefetch::Intent;
pub use local::prefetch::PREFETCHED_KEYS_MAX;
pub(crate) use memory::Limits;
pub(crate) use rollback::Start;

use databases::Databases;
use eviction::{LockUsage, Room};
use local::lazy_free::Reclaim;
use local::lru::Accesses;
use local::prefetch::Prefetched;
use local::stats::Telling;
use pubsub::PubSub;
use rename::Moved;
use settings::Settings;
use undo::{Kept, Undo, UndoList};
use waiters::Waiters;

use crate::acl::Acl;
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_planted};
use crate::base::cost::Work;
use crate::base::coverage::{self, Mark};
use crate::base::key_hash::{SLOTS, hash_of, slot_of};
use crate::base::stamp::UnixMillis;
use crate::keyspace::cow::{Frozen, Written};
use crate::keyspace::expiry_index::{Deadline, Deadlines};
use crate::keyspace::slot::{Removal, SlotMut};
use crate::keyspace::slot_groups::{KEYS_PER_DATABASE, Slots};
use crate::keyspace::tombstones::Deletions;
use crate::script::cache::{LocalScripts, Scripts};
use crate::script::functions::Libraries;
use crate::types::digest::{deletion_term, rehashed_range};
use crate::types::hyperloglog::Estimates;
use crate::types::value::{
    INLINE_STRING_MAX, Inline, ItemRef, NEVER, Record, RecordRef, TtlClass, Value, ValueRef,
};
use crate::types::{Grave, Journal};

/// Revisions count from this time on, the beginning of 2025, and more of them in each millisecond than there can be.
const FENCED_FROM: u64 = 1_735_689_600_000;
const REVISION_BITS: u32 = 10;
/// Bytes of the buffer for digest terms that are kept between requests.
const SCRATCH_BYTES_KEPT: usize = 64 << 10;
/// All bytes of a value.
const WHOLE: (usize, usize) = (0, usize::MAX);

/// One database.
#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) slots: Slots,
    /// Fenwick tree over the slots' key counts, for uniform random keys. It may be empty while there are no keys.
    counts: Vec<u32>,
    keys: usize,
    used_bytes: u64,
    /// The charge for `slots` and `counts` (`slot_tables.rs`).
    table_bytes: u64,
    locks: LockUsage,
    pub(crate) deadlines: Deadlines,
    digest: u128,
    /// Revision at which the whole database was swapped last.
    pub(crate) swapped_at: u64,
    /// Revision at which it was flushed last: all its slots saw a deletion then.
    pub(crate) flushed_at: u64,
    /// What a snapshot under way needs of it as it was; none once that is written.
    pub(crate) frozen: Option<Box<Frozen>>,
}

/// All databases, and what goes with them.
#[derive(Debug)]
pub(crate) struct Keyspace {
    pub(crate) databases: Databases,
    pub(crate) hash_key: [u64; 2],
    pub(crate) revision: u64,
    /// Changes of keys and function libraries since this replica was created or restored. Not part of the state.
    pub(crate) changes: u64,
    /// How often all databases were flushed in that time. Not part of the state.
    pub(crate) flushes: u64,
    /// Whether the command being applied has raised the revision.
    touched: bool,
    /// The first revision of the running request, or of the script that runs in it; `u64::MAX` until that changes something.
    first_revision: u64,
    /// The revision at the end of the last request.
    committed_revision: u64,
    /// The sum of the databases' `used_bytes`.
    used_bytes: u64,
    /// The sum of the databases' `table_bytes`.
    table_bytes: u64,
    /// The sum of the databases' `locks`.
    pub(crate) locks: LockUsage,
    pub(crate) budget: Rc<Budget>,
    pub(crate) scripts: Scripts,
    /// Not replicated.
    pub(crate) local_scripts: LocalScripts,
    pub(crate) libraries: Libraries,
    settings: Settings,
    /// How keys were used, as this replica has seen it.
    pub(crate) accesses: Accesses,
    pub(crate) room: Room,
    /// Whether `min-replicas-to-write` forbids the running request to write. It is derived before each request.
    pub(crate) lacks_replicas: bool,
    pub(crate) pubsub: PubSub,
    pub(crate) acl: Acl,
    undo: UndoList,
    /// What it needs of trees that were changed in place.
    journal: Journal,
    /// Hashes of strings that the running request has changed in part: its undo list needs all that became of them.
    edited: BTreeSet<u64>,
    /// Values that it has given other names.
    moved: Moved,
    /// What commands have done, as scripts pay for it.
    pub(crate) work: Work,
    /// What is told of them.
    pub(crate) telling: Telling,
    pub(crate) deletions: Deletions,
    /// What has been deleted and is not freed yet.
    reclaim: Reclaim,
    /// Requests that wait for keys.
    pub(crate) waiters: Waiters,
    /// Keys that somebody waits for, and that may have got what they wait for, in that order.
    ready: VecDeque<(usize, Box<[u8]>)>,
    signalled: BTreeSet<(usize, Box<[u8]>)>,
    /// Databases that were flushed before a snapshot under way had written them.
    flushed: Vec<Database>,
    /// Whether a snapshot is under way.
    is_frozen: bool,
    scratch: Vec<u8>,
    prefetched: RefCell<Prefetched>,
    pub(crate) estimates: Estimates,
    /// Set by a read that met a key due by the clock and not yet by the log.
    pub(crate) overdue: Cell<u64>,
}

/// Where an item is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    pub(crate) db: usize,
    pub(crate) slot: u16,
    pub(crate) position: usize,
}

impl Database {
    fn make_slots(&mut self) {
        if self.slots.is_empty() {
            self.slots.make();
        }
    }

    pub(crate) const fn key_count(&self) -> usize {
        self.keys
    }

    pub(crate) const fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    fn count(&mut self, slot: u16, more: bool) {
        if self.counts.is_empty() {
            self.counts = vec![0; SLOTS + 1];
        }
        self.keys = if more { self.keys + 1 } else { self.keys - 1 };
        let mut at = usize::from(slot) + 1;
        while let Some(count) = self.counts.get_mut(at) {
            *count = if more { *count + 1 } else { *count - 1 };
            at += at & at.wrapping_neg();
        }
    }

    /// The `rank`-th item, slot by slot.
    pub(crate) fn nth(&self, rank: usize) -> Option<ItemRef<'_>> {
        let (slot, position) = self.place(rank)?;
        Some(self.slots.at(slot).item(position))
    }

    /// Slot and position of that item.
    pub(crate) fn place(&self, rank: usize) -> Option<(u16, usize)> {
        let (mut at, mut left, mut step) = (0, u32::try_from(rank).ok()?, SLOTS);
        while step > 0 {
            if let Some(count) = self.counts.get(at + step).filter(|count| **count <= left) {
                left -= count;
                at += step;
            }
            step /= 2;
        }
        let slot = self.slots.get(at)?;
        let position = left as usize;
        (position < slot.len()).then_some((at as u16, position))
    }

    /// A slot is about to change, and so is the item at `position` if there is one: a snapshot under way may need them.
    #[inline]
    fn freeze(&mut self, slot: u16, position: Option<usize>) {
        let number = usize::from(slot);
        if let (Some(frozen), Some(slot)) = (&mut self.frozen, self.slots.get(number)) {
            frozen.keep(number, slot, position);
        }
    }

    /// A snapshot under way has come to this item of the database that had this number. Answers the slots that it has written since.
    fn passed(&mut self, number: usize, written: Written, grave: &mut Grave) -> Range<usize> {
        match &mut self.frozen {
            Some(frozen) if frozen.number < number => self.thaw(grave),
            Some(frozen) if frozen.number == number => return frozen.passed(written, grave),
            _ => {}
        }
        0..0
    }

    fn thaw(&mut self, grave: &mut Grave) {
        if let Some(frozen) = self.frozen.take() {
            frozen.bury(grave);
        }
    }

    /// Frees so many `items`, with what belongs to them, and takes off what that has cost; whether nothing is left.
    pub(crate) fn free_piece(&mut self, items: &mut usize, grave: &mut Grave) -> bool {
        self.thaw(grave);
        while *items > 0 && self.deadlines.drop_first() {
            *items -= 1;
        }
        self.slots.free_piece(items, grave) && self.deadlines.first().is_none()
    }

    fn set_deleted_at(&mut self, slot: u16, revision: u64) -> u64 {
        self.freeze(slot, None);
        if self.slots.is_empty() {
            return 0;
        }
        let old = core::mem::replace(&mut self.slots.at_mut(slot).deleted_at, revision);
        self.add_terms(slot, deletion_term(slot, revision).wrapping_sub(deletion_term(slot, old)));
        old
    }

    fn add_terms(&mut self, slot: u16, terms: u128) {
        let mut slot = self.slots.at_mut(slot);
        slot.digest = slot.digest.wrapping_add(terms);
        self.digest = self.digest.wrapping_add(terms);
    }
}

impl Keyspace {
    pub(crate) fn new() -> Self {
        Self {
            databases: Databases::default(),
            hash_key: [0, 0],
            revision: 0,
            changes: 0,
            flushes: 0,
            touched: false,
            first_revision: u64::MAX,
            committed_revision: 0,
            used_bytes: 0,
            table_bytes: 0,
            locks: LockUsage::default(),
            budget: Rc::default(),
            scripts: Scripts::default(),
            local_scripts: LocalScripts::default(),
            libraries: Libraries::default(),
            settings: Settings::default(),
            accesses: Accesses::default(),
            room: Room::default(),
            lacks_replicas: false,
            pubsub: PubSub::default(),
            acl: Acl::default(),
            undo: UndoList::default(),
            journal: Journal::default(),
            edited: BTreeSet::new(),
            moved: Moved::default(),
            work: Work::default(),
            telling: Telling::default(),
            deletions: Deletions::default(),
            reclaim: Reclaim::default(),
            waiters: Waiters::default(),
            ready: VecDeque::new(),
            signalled: BTreeSet::new(),
            flushed: Vec::new(),
            is_frozen: false,
            scratch: Vec::new(),
            prefetched: RefCell::default(),
            estimates: Estimates::default(),
            overdue: Cell::new(0),
        }
    }

    pub(crate) fn db(&self, db: usize) -> &Database {
        &self.databases[db]
    }

    /// Where a key is, whether it is live or past its deadline.
    pub(crate) fn find(&self, db: usize, key: &[u8]) -> Option<Place> {
        let (slot, hash) = self.address(key);
        self.find_hashed(db, slot, hash, key)
    }

    fn find_hashed(&self, db: usize, slot: u16, hash: u64, key: &[u8]) -> Option<Place> {
        let position = self.databases[db].slots.at(slot).find(hash, key)?;
        Some(Place { db, slot, position })
    }

    /// The same with what is there.
    #[inline(always)]
    #[allow(clippy::inline_always)] // an item is large, and few callers need all of it
    pub(crate) fn find_item(&self, db: usize, key: &[u8]) -> Option<(Place, ItemRef<'_>)> {
        let (slot, hash) = self.address(key);
        let (position, item) = self.databases[db].slots.at(slot).find_item(hash, key)?;
        Some((Place { db, slot, position }, item))
    }

    #[inline]
    pub(crate) fn item(&self, place: Place) -> ItemRef<'_> {
        self.databases[place.db].slots.at(place.slot).item(place.position)
    }

    /// The item of a key that is live at `now`.
    pub(crate) fn live(&self, db: usize, key: &[u8], now: u64) -> Option<(Place, ItemRef<'_>)> {
        self.find_item(db, key).filter(|(_, item)| item.record.is_live(now))
    }

    // ---- the frame around each command -----------------------------------------------------------------

    /// Ends a command. The next command of the same request gets a revision of its own.
    pub(crate) const fn end_command(&mut self) {
        self.accesses.next_command();
        self.touched = false;
    }

    /// Ends a request: its changes stand, and the values that they replaced are freed.
    pub(crate) fn commit(&mut self) {
        let (mut has_removals, mut swapped) = (false, Vec::new());
        self.reclaim.note_unfreed(self.undo.bytes());
        let keeps_flushed = self.is_frozen && !is_planted(Canary::SnapshotLosesFlushed);
        for undo in self.undo.drain() {
            match undo {
                Undo::Flushed { old, .. } if keeps_flushed && old.frozen.is_some() => {
                    self.flushed.push(*old);
                    coverage::reached(Mark::SnapshotKeptDatabase);
                }
                Undo::Flushed { old, .. } => self.reclaim.raze(*old),
                Undo::Replaced { old, .. } => old.value.bury(&mut self.reclaim.grave),
                Undo::Removed(_) => has_removals = true,
                Undo::Swapped { one, other, .. } => swapped.extend([one, other]),
                _ => {}
            }
        }
        if !swapped.is_empty() {
            self.trim_swapped(swapped);
        }
        if has_removals {
            self.undo.drain_removals(&mut |Removal { db, item, .. }| {
                self.deletions.push(db, hash_of(self.hash_key, &item.key), item.record.changed);
                item.record.value.bury(&mut self.reclaim.grave);
            });
        }
        if self.scratch.len() > SCRATCH_BYTES_KEPT {
            self.scratch = Vec::new();
        }
        self.undo.shrink();
        self.journal.commit(&mut self.reclaim.grave);
        if !(self.edited.is_empty() && self.moved.is_empty()) {
            self.edited.clear();
            self.moved.clear();
        }
        self.pubsub.commit();
        self.committed_revision = self.revision;
        self.telling.touches.settle();
        (self.touched, self.first_revision) = (false, u64::MAX);
        self.reclaim.settle();
    }

    /// Frees some of what has been deleted; whether nothing is left. Nothing of the state depends on it.
    pub(crate) fn reclaim(&mut self, keys: usize) -> bool {
        self.reclaim.step(keys)
    }

    /// Leaves no key.
    pub(crate) fn give_up_keys(&mut self) {
        self.databases.iter_mut().for_each(|database| self.reclaim.raze(core::mem::take(database)));
        (self.used_bytes, self.table_bytes) = (0, 0);
        self.locks = LockUsage::default();
    }

    /// Takes what nobody needs any more, to free it in steps.
    pub(crate) fn bury(&mut self, mut before: Self) {
        before.thaw();
        self.reclaim.take_over(before.reclaim);
        before.databases.iter_mut().for_each(|it| self.reclaim.raze(core::mem::take(it)));
    }

    /// A point to roll back to.
    pub(crate) fn mark(&self) -> usize {
        self.undo.len()
    }

    /// The revision of the command being applied: raised by its first change.
    pub(crate) fn touch(&mut self) -> u64 {
        self.changes += 1;
        if !self.touched {
            self.touched = true;
            if self.first_revision == u64::MAX {
                self.undo.push(Undo::Revision(self.revision));
                self.first_revision = self.revision + 1;
            }
            self.revision += 1;
        }
        self.revision
    }

    /// A node has started, or the cluster was founded. Revisions are fencing tokens as well: none may come twice, also where a log has lost
    /// what nobody had to sync, and where a backup goes on in another cluster. So they go on from log time, which is ahead of all that
    /// there were.
    pub(crate) fn begin_anew(&mut self, now: UnixMillis) {
        self.revision = self.revision.max(now.0.saturating_sub(FENCED_FROM) << REVISION_BITS);
    }

    /// Makes every later revision, and so every later fencing token, higher than `floor`.
    pub(crate) fn raise_revision(&mut self, floor: u64) {
        self.undo.push(Undo::Revision(self.revision));
        self.revision = self.revision.max(floor);
    }

    // ---- bookkeeping -------------------------------------------------------------------------------------

    /// Nodes of trees, and databases, that wait to be freed.
    pub(crate) fn buried(&self) -> usize {
        self.reclaim.len()
    }

    /// For tests of what finds a change that went past everything here.
    #[cfg(test)]
    pub(crate) fn slot_to_damage(&mut self, place: Place) -> SlotMut<'_> {
        self.slot_mut(place)
    }

    fn slot_mut(&mut self, place: Place) -> SlotMut<'_> {
        self.databases[place.db].slots.at_mut(place.slot)
    }

    // ---- changes -------------------------------------------------------------------------------------------

    /// Sets a key's record, whether it exists or not, to a value that was made for it.
    pub(crate) fn set(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        let (_, bytes) = value.content().tree_size();
        self.reclaim.note(0, local::lazy_free::size(&value).nodes);
        self.work.build(value.entries());
        self.work.write(bytes);
        self.put(db, key, value, expires_at);
    }

    /// The same with a value that another key has, or had: it costs no more than a short one, whose tree it shares.
    pub(crate) fn put(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        let found = self.begin_to_put(db, key);
        self.put_at(db, key, found, Record::new(value, expires_at, self.revision));
    }

    /// The same with a string, which may stand for somebody's lock until its deadline. A short one goes from the request straight into
    /// the place of what is there.
    pub(crate) fn set_string(
        &mut self,
        db: usize,
        key: &[u8],
        bytes: &[u8],
        (expires_at, lock_ttl): (u64, Option<TtlClass>),
    ) {
        self.work.build(1);
        let found = self.begin_to_put(db, key);
        let (changed, granted) = (self.revision, self.revision);
        let lock_ttl = match found {
            Ok(place) if expires_at != NEVER && lock_ttl.is_none() => {
                self.renewed_lock(place, bytes)
            }
            _ => lock_ttl,
        };
        match found {
            Ok(place) if bytes.len() <= INLINE_STRING_MAX => {
                let value = ValueRef::Inline(Inline::String(bytes));
                let record = RecordRef { value, expires_at, changed, granted, lock_ttl };
                let terms = self.account(place, record);
                let old = self.slot_mut(place).replace_by_string(place.position, record);
                self.settle(place, terms);
                self.keep_old(place, old, Kept::Whole);
            }
            _ => {
                let value = Value::string(bytes);
                self.put_at(
                    db,
                    key,
                    found,
                    Record { value, expires_at, changed, granted, lock_ttl },
                );
            }
        }
    }

    /// The TTL class of the key at `place`, if it is lock-like and has the value `token`. Clients extend a lock by setting its token again.
    #[inline]
    fn renewed_lock(&self, place: Place, token: &[u8]) -> Option<TtlClass> {
        let record = self.item(place).record;
        record.lock_ttl.filter(|_| record.value.flat() == token)
    }

    /// Raises the revision and tells who wants to know; answers where the key is, or else its slot.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    fn begin_to_put(&mut self, db: usize, key: &[u8]) -> Result<Place, u16> {
        self.touch();
        self.tell_change(key);
        if self.waiters.await_key(db, key) {
            self.signal(db, key);
        }
        let (slot, hash) = self.address(key);
        self.find_hashed(db, slot, hash, key).ok_or(slot)
    }

    fn put_at(&mut self, db: usize, key: &[u8], found: Result<Place, u16>, record: Record) {
        match found {
            Ok(place) => {
                let old = self.exchange(place, record);
                self.keep_old(place, old, Kept::Whole);
            }
            Err(slot) => {
                self.reclaim.note(1, 0);
                self.insert(db, slot, key, record);
                self.undo.push(Undo::Pushed { db, slot });
            }
        }
    }

    /// Whether the running request or script has created a value. A rollback then needs only the value from before it.
    fn is_passing<'k>(&self, db: usize, granted: u64, key: impl FnOnce() -> &'k [u8]) -> bool {
        granted >= self.first_revision && {
            let key = key();
            !self.moved.has(db, key) && !self.edited.contains(&hash_of(self.hash_key, key))
        }
    }

    /// An item has got other contents than these.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    fn keep_old(&mut self, place: Place, old: Record, kept: Kept) {
        let key = || self.databases[place.db].slots.at(place.slot).item(place.position).key;
        if self.is_passing(place.db, old.granted, key) {
            if kept == Kept::Husk {
                self.forgive_husk(place, &old.value);
            }
            old.value.bury(&mut self.reclaim.grave);
            self.reclaim.settle(); // a script may do so a million times
        } else {
            if !self.moved.is_empty() {
                let key = key().into();
                self.list_renamed(place.db, key, false);
            }
            self.undo.push(Undo::Replaced { place, old, kept });
        }
    }

    /// Estimated bytes of the old values that a snapshot in progress has yet to write.
    pub(crate) fn frozen_bytes(&self) -> u64 {
        let frozen = |database: &Database| database.frozen.as_ref().map_or(0, |kept| kept.bytes());
        let flushed =
            self.flushed.iter().map(|database| database.charged_bytes() + frozen(database));
        self.databases.iter().map(frozen).chain(flushed).sum()
    }

    /// A key that somebody waits for may have something for them.
    pub(crate) fn signal(&mut self, db: usize, key: &[u8]) {
        if self.signalled.insert((db, key.into())) {
            self.ready.push_back((db, key.into()));
        }
    }

    /// A key is gone: so are those who wait only while it is there.
    fn signal_gone(&mut self, db: usize, key: &[u8]) {
        if self.waiters.ending_with(db, key, 0).is_some() {
            self.signal(db, key);
        }
    }

    /// The next key whose waiters may be served.
    pub(crate) fn next_ready(&mut self) -> Option<(usize, Box<[u8]>)> {
        let next = self.ready.pop_front()?;
        self.signalled.remove(&next);
        Some(next)
    }

    fn insert(&mut self, db: usize, slot: u16, key: &[u8], record: Record) {
        let database = &mut self.databases[db];
        database.make_slots();
        database.freeze(slot, None);
        let mut table = database.slots.at_mut(slot);
        let position = table.len();
        table.push(self.hash_key, key, record);
        database.count(slot, true);
        let place = Place { db, slot, position };
        self.join(place, WHOLE, 0);
        self.update_tables(place);
    }

    /// Deletes an item.
    pub(crate) fn remove(&mut self, place: Place) {
        let revision = self.touch();
        let mut old = self.take_out(place);
        self.tell_change(&old.key);

        if self.is_passing(place.db, old.record.granted, || &old.key) {
            core::mem::take(&mut old.record.value).bury(&mut self.reclaim.grave);
            self.reclaim.settle();
        }
        if !self.moved.is_empty() {
            self.list_renamed(place.db, old.key.clone(), false);
        }
        self.signal_gone(place.db, &old.key);

        let deleted_at = self.record_deletion(place, revision);
        let Place { db, slot, position } = place;
        self.undo.push_removal(Removal { db, slot, position, deleted_at, item: old });
    }

    /// Moves a deadline; `granted` stays.
    pub(crate) fn set_deadline(&mut self, place: Place, expires_at: u64) {
        let revision = self.touch();
        self.tell_change_at(place);
        let record = self.item(place).record;
        let undo = Undo::Retimed { place, expires_at: record.expires_at, changed: record.changed };
        self.retime(place, expires_at, revision);
        self.undo.push(undo);
    }

    /// Costs the same for every value: a long one's chunks are not part of it.
    fn retime(&mut self, place: Place, expires_at: u64, changed: u64) {
        let left = self.leave(place, (0, 0));
        let granted = self.item(place).record.granted;
        self.slot_mut(place).set_facts(place.position, (expires_at, changed, granted));
        self.join(place, (0, 0), left);
    }

    /// Overwrites bytes of a string from `offset` on, zeroes in between; answers the new length.
    pub(crate) fn overwrite(&mut self, place: Place, offset: usize, bytes: &[u8]) -> usize {
        let revision = self.touch();
        self.tell_change_at(place);
        let item = self.item(place);
        let old = item.record.value.as_string().unwrap_or_default();
        let (length, end) = (old.len(), offset + bytes.len());
        let new_length = length.max(end);
        let facts = (item.record.changed, item.record.granted);
        let ((_, hash), expires_at) = (self.address(item.key), item.record.expires_at);
        let is_passing = self.is_passing(place.db, facts.1, || item.key);
        let kept = old.get(offset..end.min(length)).filter(|_| !is_passing);
        let kept: Box<[u8]> = kept.unwrap_or_default().into();
        let (from, to) = rehashed_range((length, new_length), offset..end);
        let left = self.leave(place, (from, to));
        let mut slot = self.slot_mut(place);
        slot.edit_string(place.position, new_length, offset, bytes);
        slot.set_facts(place.position, (expires_at, revision, revision));
        self.join(place, (from, to), left);
        if !is_passing {
            let is_first = self.edited.insert(hash);
            let offset = offset.min(length);
            self.undo.push(Undo::Overwritten {
                place,
                facts,
                length,
                offset,
                bytes: kept,
                is_first,
            });
        }
        new_length
    }

    pub(crate) fn flush(&mut self, db: usize) {
        self.tell_all_changed();
        if self.databases[db].keys == 0 {
            return;
        }
        let revision = self.touch();
        self.changes += self.databases[db].keys as u64 - 1;
        let swapped_at = self.databases[db].swapped_at;
        let empty = Database { flushed_at: revision, swapped_at, ..Database::default() };
        let old = core::mem::replace(&mut self.databases[db], empty);
        self.reclaim.note(KEYS_PER_DATABASE, 0);
        self.used_bytes -= old.used_bytes;
        self.table_bytes -= old.table_bytes;
        self.locks.count_all(&old.locks, false);
        let is_repeated = old.flushed_at > self.committed_revision;
        self.undo.push(Undo::Flushed { db, old: Box::new(old), is_repeated });
        let waited_for = self.waiters.ending_in(db);
        self.work.build(waited_for.len());
        waited_for.iter().for_each(|key| self.signal(db, key));
    }

    pub(crate) fn flush_all(&mut self) {
        self.flushes += 1;
        self.tell_all_changed();
        let in_use: Vec<usize> = self.databases.in_use().collect();
        in_use.into_iter().for_each(|db| self.flush(db));
    }

    pub(crate) fn swap(&mut self, one: usize, other: usize) {
        let revision = self.touch();
        self.tell_all_changed();
        let swapped_at = (self.databases[one].swapped_at, self.databases[other].swapped_at);
        self.databases.swap(one, other);
        self.moved.swap(one, other);
        self.databases[one].swapped_at = revision;
        self.databases[other].swapped_at = revision;
        self.undo.push(Undo::Swapped { one, other, swapped_at });
        for db in [one, other] {
            self.update_charge(db);
            let waited_for = self.waiters.keys_of_db(db);
            self.work.build(waited_for.len());
            waited_for.iter().for_each(|key| self.signal(db, key));
        }
    }

    /// What all nodes are set to.
    pub(crate) const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Changes the replicated settings. `databases` stays high enough to include every database that contains keys.
    pub(crate) fn configure(&mut self, mut settings: Settings) {
        settings.raise_databases(self.databases.in_use().last().map_or(0, |db| db + 1));
        // The new settings may allow the eviction of keys that were protected.
        let (old, exhausted_at) = self.adopt(settings, u64::MAX);
        self.undo.push(Undo::Configured(Box::new(old), exhausted_at));
    }

    /// Keeps the inverse of a change of subscriptions, or of a message; whether there was one. The revision stays: no key is touched.
    pub(crate) fn keep_change(&mut self, change: Option<pubsub::Change>) -> bool {
        let is_one = change.is_some();
        change.into_iter().for_each(|change| self.undo.push(Undo::PubSub(change)));
        is_one
    }

    /// Whether a missing key may have been there since the state had this revision.
    pub(crate) fn was_there_since(&self, db: usize, key: &[u8], revision: u64) -> bool {
        let database = &self.databases[db];
        let in_slot = is_charged(db) || database.slots.at(slot_of(key)).deleted_at > revision;
        let hash = || hash_of(self.hash_key, key);
        database.flushed_at > revision
            || (in_slot && self.deletions.has(db, hash(), revision) != Some(false))
    }

    /// The bootstrap entry draws the hash key; keys that are there already move to it.
    pub(crate) fn set_hash_key(&mut self, hash_key: [u64; 2]) {
        self.hash_key = hash_key;
        self.prefetched.take();
        self.deletions.forget(self.revision);
        for database in self.databases.iter_mut() {
            database.deadlines = Deadlines::default();
            database.slots.rehash(hash_key);
            for (number, slot) in (0..SLOTS).map_while(|it| Some((it, database.slots.get(it)?))) {
                for item in slot.items() {
                    let (at, hash) = (item.record.expires_at, hash_of(hash_key, item.key));
                    database.deadlines.add(Deadline { at, slot: number as u16, hash });
                    database.deadlines.count_fields(item, true);
                }
            }
        }
    }
}
