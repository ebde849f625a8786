//! Writes a snapshot, in steps of a bounded size. Between them the state moves on: what is not written yet is kept as it was (`frozen`).

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::{CHUNK_BYTES, MAGIC, VERSION};
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::key_hash::SLOTS;
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_64;
use crate::keyspace::Database;
use crate::keyspace::cow::{Frozen, Written};
use crate::state::pubsub::Piece;
use crate::state::scrub::Decay;
use crate::state::{Replicated, State};
use crate::types::digest::deletion_term;
use crate::types::value::{Content, Item, ItemRef, TtlClass};
use crate::types::value_reader::{Reached, read_piece};

/// Slots without a key that cost as much as a byte written.
const SLOTS_PER_BYTE: usize = 4;

/// Clients of one name in a section.
const SUBSCRIBERS_MAX: usize = 8192;

/// A snapshot that is being written.
#[derive(Debug)]
pub(crate) struct Encoding {
    /// What is small, encoded at the start.
    front: Vec<u8>,
    /// Scripts and libraries, with the kinds of their sections.
    scripts: vec::IntoIter<(u8, Arc<[u8]>)>,
    subscriptions: vec::IntoIter<Piece>,
    cursor: Cursor,
    digest: u128,
    /// The databases that are not completely written, with the digests that they had. The cursor is in the first one.
    pending: VecDeque<(usize, u128)>,
    /// The sum of the digest terms that were written of that database.
    sum: u128,
    scratch: Vec<u8>,
    ended: bool,
}

/// What is to be written next.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    db: usize,
    slot: usize,
    item: usize,
    /// How much of the item's value is written; none of the item is if that is nothing.
    reached: Reached,
}

/// A database as it is to be written.
struct View<'a> {
    database: &'a Database,
    frozen: Option<&'a Frozen>,
}

/// The whole state at once, as it is.
pub(crate) fn encode(state: &Replicated, emit: &mut dyn FnMut(Vec<u8>)) {
    let mut encoding = Encoding::new(state);
    while !encoding.ended {
        let chunk = encoding.step(CHUNK_BYTES, |db| {
            let database = state.keyspace.db(db);
            Some(View { database, frozen: None })
        });
        let Ok(chunk) = chunk else { return }; // it lacks its end: nobody takes it for a snapshot
        if !chunk.is_empty() {
            emit(chunk);
        }
    }
}

impl Encoding {
    /// Starts a snapshot of the current state, which [`Self::step_frozen`] writes while the state changes.
    pub(crate) fn begin(state: &mut State) -> Self {
        state.freeze();
        Self::new(state)
    }

    fn new(state: &Replicated) -> Self {
        let mut scripts = Vec::new();
        if !is_planted(Canary::SnapshotLacksScripts) {
            let [loaded, evaled] = state.scripts.bodies();
            scripts.extend(loaded.into_iter().map(|body| (3, body)));
            scripts.extend(evaled.into_iter().map(|body| (13, body)));
        }
        let libraries = state.libraries.iter();
        scripts.extend(libraries.map(|library| (15, Arc::clone(library.record()))));
        let is_lost = |db: usize| is_planted(Canary::SnapshotLacksHighDatabases) && db > 15;
        let databases = state.keyspace.databases().replicated().filter(|(db, _)| !is_lost(*db));
        Self {
            front: front(state),
            scripts: scripts.into_iter(),
            subscriptions: state.subscriptions.pieces(SUBSCRIBERS_MAX).into_iter(),
            cursor: Cursor::default(),
            digest: state.digest(),
            pending: databases.map(|(db, database)| (db, database.digest())).collect(),
            sum: 0,
            scratch: Vec::new(),
            ended: false,
        }
    }

    /// Some `budget` bytes more of the state as it was when the keyspace was frozen, and whether they are the last.
    pub(crate) fn step_frozen(
        &mut self,
        state: &mut State,
        budget: usize,
    ) -> Result<(Vec<u8>, bool), Decay> {
        let source = &state.keyspace;
        let bytes = self.step(budget, |db| {
            let database = source.frozen(db)?;
            Some(View { database, frozen: database.frozen() })
        })?;
        if self.ended {
            state.thaw();
        } else {
            let Cursor { db, slot, item, reached } = self.cursor;
            state.release_written(db, Written { slot, item, entries: reached.entries });
        }
        Ok((bytes, self.ended))
    }

    fn step<'a>(
        &mut self,
        budget: usize,
        view: impl Fn(usize) -> Option<View<'a>>,
    ) -> Result<Vec<u8>, Decay> {
        let budget = budget.clamp(1, CHUNK_BYTES);
        let mut out = core::mem::take(&mut self.front);
        out.reserve(budget + budget / 4); // once: to grow would move it again and again, and its last key may go over
        while out.len() < budget
            && let Some((kind, script)) = self.scripts.next()
        {
            section(&mut out, kind, |body| body.extend_from_slice(&script));
        }
        while out.len() < budget
            && let Some(piece) = self.subscriptions.next()
        {
            section(&mut out, 8, |body| put_subscription(body, &piece));
        }
        let mut spent = 0;
        let mut current = view(self.cursor.db);
        while !self.pending.is_empty() && out.len() + spent / SLOTS_PER_BYTE < budget {
            match &current {
                Some(view) if self.cursor.slot < SLOTS && !view.database.slots().is_empty() => {
                    spent += 1;
                    let decay = Decay { db: self.cursor.db, slot: Some(self.cursor.slot) };
                    self.slot(view, &mut out, budget).ok_or(decay)?;
                }
                _ => {
                    self.end_database()?;
                    let db = self.pending.front().map_or(self.cursor.db + 1, |(db, _)| *db);
                    self.cursor = Cursor { db, ..Cursor::default() };
                    current = view(db);
                }
            }
        }
        if self.pending.is_empty() && out.len() < budget && !self.ended {
            section(&mut out, 6, |body| body.extend_from_slice(&self.digest.to_le_bytes()));
            self.ended = true;
        }
        Ok(out)
    }

    /// What was written of the database must be what it had to hold: otherwise it would replace a good snapshot, and could not be read.
    fn end_database(&mut self) -> Result<(), Decay> {
        let sum = core::mem::take(&mut self.sum);
        if self.pending.pop_front().is_some_and(|(_, digest)| digest != sum) {
            return Err(Decay { db: self.cursor.db, slot: None });
        }
        Ok(())
    }

    /// Writes one section of the slot at the cursor. `None` if an item is corrupt.
    fn slot(&mut self, view: &View<'_>, out: &mut Vec<u8>, budget: usize) -> Option<()> {
        let Cursor { db, slot, mut item, mut reached } = self.cursor;
        let (count, deleted_at) = view.slot(slot);
        let next_slot = Cursor { db, slot: slot + 1, ..Cursor::default() };
        if count == 0 && deleted_at == 0 {
            self.cursor = next_slot;
            return Some(());
        }
        let (mut sum, scratch) = (self.sum, &mut self.scratch);
        if reached.is_start() {
            section(out, 5, |body| {
                body.extend_from_slice(&(db as u16).to_le_bytes());
                body.extend_from_slice(&(slot as u16).to_le_bytes());
                put(body, &[deleted_at]);
                let first = item; // a section without an item would never come to an end
                if first == 0 {
                    sum = sum.wrapping_add(deletion_term(slot as u16, deleted_at));
                }
                while item < count && reached.is_start() && (item == first || body.len() < budget) {
                    let next = view.item(slot, item)?;
                    put_head(body, next);
                    let piece = read_piece(next, reached, budget, scratch, Some(body));
                    sum = sum.wrapping_add(piece.terms);
                    (item, reached) = behind(item, piece.next);
                }
                Some(())
            })?;
        } else {
            section(out, 7, |body| {
                let piece =
                    read_piece(view.item(slot, item)?, reached, budget, scratch, Some(body));
                sum = sum.wrapping_add(piece.terms);
                (item, reached) = behind(item, piece.next);
                Some(())
            })?;
        }
        self.sum = sum;
        self.cursor = if item == count { next_slot } else { Cursor { db, slot, item, reached } };
        Some(())
    }
}

/// What comes behind a piece of an item.
fn behind(item: usize, next: Option<Reached>) -> (usize, Reached) {
    match next {
        Some(reached) => {
            coverage::reached(Mark::SnapshotCutValue);
            (item, reached)
        }
        None => (item + 1, Reached::default()),
    }
}

impl View<'_> {
    /// Count of items and last deletion.
    fn slot(&self, number: usize) -> (usize, u64) {
        let frozen = self.frozen.and_then(|frozen| frozen.slot(number));
        frozen.unwrap_or_else(|| {
            let slot = self.database.slots().get(number);
            slot.map_or((0, 0), |slot| (slot.len(), slot.deleted_at))
        })
    }

    fn item(&self, slot: usize, position: usize) -> Option<ItemRef<'_>> {
        let items = self.database.slots().at(slot as u16);
        let frozen = self.frozen.and_then(|frozen| frozen.item(slot, position));
        let is_lost = |_: &&Item| is_planted(Canary::SnapshotUnfrozen) && position < items.len();
        let frozen = frozen.filter(|item| !is_lost(item));
        frozen.map(Item::as_ref).or_else(|| items.try_item(position))
    }
}

/// Magic, version, machine, gateways, and what stands above the slots of the databases.
fn front(state: &Replicated) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(VERSION);
    section(&mut out, 1, |body| {
        let stamp = state.stamp;
        put(body, &[state.applied, stamp.time.0, stamp.seed, stamp.wall_offset.0 as u64]);
        body.extend_from_slice(&state.cluster_id.to_le_bytes());
        put(body, &[state.revision, state.keyspace.hash_key()[0], state.keyspace.hash_key()[1]]);
        body.extend_from_slice(&state.level.to_le_bytes());
        put(body, &[state.exhausted_at]);
    });
    section(&mut out, 11, |body| state.settings().write(body));
    if state.users().digest() != 0 {
        section(&mut out, 14, |body| state.users().write(body));
    }
    section(&mut out, 12, |body| {
        state.tombstones.numbers().for_each(|number| put(body, &[number]));
    });
    let gateways = state.gateways.iter();
    for (node, gateway) in gateways.filter(|_| !is_planted(Canary::SnapshotLacksGateways)) {
        section(&mut out, 2, |body| {
            put(body, &[node, gateway.state.incarnation, gateway.state.passed]);
            body.push(gateway.flags());
            put(body, &[gateway.room_bytes]);
            gateway.away_since.inspect(|since| put(body, &[since.0]));
            body.extend_from_slice(&(gateway.announced.len() as u32).to_le_bytes());
            body.extend_from_slice(gateway.announced.as_bytes());
            if !is_planted(Canary::SnapshotLacksParts) {
                if !gateway.joined.is_empty() {
                    coverage::reached(Mark::SnapshotWithParts);
                }
                body.extend_from_slice(&gateway.joined);
            }
        });
        if !gateway.start_record.is_empty() && !is_planted(Canary::SnapshotLacksStartRecords) {
            section(&mut out, 19, |body| {
                put(body, &[node]);
                body.extend_from_slice(&gateway.start_record);
            });
        }
    }
    let waiters = &state.waiters;
    if !is_planted(Canary::SnapshotLacksWaiters) {
        section(&mut out, 9, |body| put(body, &[waiters.next_number()]));
        for (number, waiter) in waiters.iter() {
            coverage::reached(Mark::SnapshotWithWaiters);
            let kind = if waiter.again == NEVER { 10 } else { 16 };
            section(&mut out, kind, |body| waiter.encode(number, body));
        }
    }
    for (db, database) in state.keyspace.databases().replicated() {
        section(&mut out, 4, |body| {
            body.extend_from_slice(&(db as u16).to_le_bytes());
            put(body, &[database.swapped_at(), database.flushed_at()]);
        });
    }
    out
}

fn put_subscription(body: &mut Vec<u8>, piece: &Piece) {
    body.push(piece.kind as u8);
    body.extend_from_slice(&(piece.name.len() as u32).to_le_bytes());
    body.extend_from_slice(&piece.name);
    piece.subscribers.iter().for_each(|who| put(body, &[who.node, who.client]));
}

/// What stands in front of an item's value.
fn put_head(body: &mut Vec<u8>, item: ItemRef<'_>) {
    let record = item.record;
    put(body, &[record.expires_at, record.changed, record.granted]);
    body.push(record.tag());
    body.extend(record.lock_ttl.map(TtlClass::byte));
    let (length, first) = match record.value.content() {
        Content::Bytes(bytes) => (bytes.len(), None),
        content @ Content::Entries { first, .. } => (content.tree_size().0, first),
    };
    body.extend_from_slice(&(item.key.len() as u32).to_le_bytes());
    body.extend_from_slice(&(length as u32).to_le_bytes());
    if let Some(first) = first {
        body.extend_from_slice(&first.to_le_bytes());
    }
    body.extend_from_slice(item.key);
}

fn section<T>(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = out.len();
    out.extend_from_slice(&[0; 12]);
    out.push(kind);
    let outcome = body(out);
    let covered = &out[start + 12..];
    let length = u32::try_from(covered.len()).expect("a section is far below 4 GiB");
    let checksum = xxh3_64(covered);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + 12].copy_from_slice(&checksum.to_le_bytes());
    outcome
}

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}
