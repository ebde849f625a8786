//! Encodes a snapshot in steps of bounded size. The state may change between steps, so
//! copy-on-write preserves the old values of anything not yet written (`frozen`).

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use prost::Message;

use super::sections::{
    DatabaseRecord, DeletionsRecord, GatewayRecord, MachineRecord, Section, SubscriptionRecord,
    WaiterRecord,
};
use super::{CHUNK_BYTES, MAGIC, VERSION};
use crate::base::bytes::put_prefixed;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::base::key_hash::SLOTS;
use crate::base::xxh3::xxh3_64;
use crate::keyspace::Database;
use crate::keyspace::cow::{FrozenDatabase, WriteProgress};
use crate::state::gateways::Gateway;
use crate::state::pubsub::SubscriptionChunk;
use crate::state::scrub::Corruption;
use crate::state::tables::{Row, TableId};
use crate::state::waiters::{RequestSource, Waiter};
use crate::state::{Replicated, State};
use crate::types::digest::deletion_term;
use crate::types::value::{Content, Item, ItemRef, KeyRole};
use crate::types::value_reader::{ReadPosition, read_chunk};

/// The number of slots that can be visited for the cost of writing one byte.
const SLOTS_PER_BYTE: usize = 4;

/// How many items ahead the encoder prefetches. The items of a slot are scattered over its arena.
const PREFETCHED_ITEMS: usize = 4;

/// The maximum number of subscribers in one section.
const SUBSCRIBERS_MAX: usize = 8192;

/// An incremental snapshot encoder.
#[derive(Debug)]
pub(crate) struct SnapshotEncoder {
    /// The small sections, which are encoded up front.
    preamble: Vec<u8>,
    /// Scripts and libraries, as `(section kind, body)`.
    scripts: vec::IntoIter<(Section, Arc<[u8]>)>,
    subscriptions: vec::IntoIter<SubscriptionChunk>,
    rows: vec::IntoIter<(TableId, Arc<[u8]>, Row)>,
    /// The size of the values in `rows`, and `SystemTables::removed_bytes` when they were
    /// collected.
    row_bytes: (u64, u64),
    cursor: Cursor,
    digest: u128,
    /// The databases that have not been fully written yet, along with their digests at the start of
    /// the snapshot. The cursor points into the first of these databases.
    pending: VecDeque<(usize, u128)>,
    /// The sum of the digest terms written so far for the current database.
    sum: u128,
    scratch: Vec<u8>,
    is_finished: bool,
}

/// The next position to write.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    db: usize,
    slot: usize,
    item: usize,
    /// How much of the item's value has been written. While this is at the start position, the
    /// item's header has not been written either.
    progress: ReadPosition,
}

/// A database as it was when the snapshot began.
struct DatabaseView<'a> {
    database: &'a Database,
    frozen: Option<&'a FrozenDatabase>,
}

/// Encodes the whole current state in one call.
pub fn encode(state: &Replicated, emit: &mut dyn FnMut(Vec<u8>)) {
    let mut encoding = SnapshotEncoder::new(state);
    while !encoding.is_finished {
        let chunk = encoding.step(CHUNK_BYTES, |db| {
            let database = state.keyspace.db(db);
            Some(DatabaseView { database, frozen: None })
        });
        // without its end section, the output cannot be restored
        let Ok(chunk) = chunk else { return };
        if !chunk.is_empty() {
            emit(chunk);
        }
    }
}

impl SnapshotEncoder {
    /// Starts a point-in-time snapshot. [`Self::step_frozen`] then writes it incrementally while
    /// the state keeps changing.
    pub(crate) fn begin(state: &mut State) -> Self {
        state.freeze();
        Self::new(state)
    }

    fn new(state: &Replicated) -> Self {
        let mut scripts = Vec::new();
        if !is_injected(Canary::SnapshotLacksScripts) {
            let [loaded, evaled] = state.scripts.bodies();
            scripts.extend(loaded.into_iter().map(|body| (Section::LoadedScript, body)));
            scripts.extend(evaled.into_iter().map(|body| (Section::EvaledScript, body)));
        }
        let libraries = state.libraries.iter();
        scripts.extend(libraries.map(|library| (Section::Library, Arc::clone(library.record()))));
        let is_lost = |db: usize| is_injected(Canary::SnapshotLacksHighDatabases) && db > 15;
        let databases = state.keyspace.databases().replicated().filter(|(db, _)| !is_lost(*db));
        let rows = state.tables.rows().filter(|_| !is_injected(Canary::SnapshotLacksTables));
        let is_lost = |table| table == TableId::Batches && is_injected(Canary::SnapshotLacksBatch);
        let rows: Vec<_> = rows.filter(|(table, ..)| !is_lost(*table)).collect();
        let row_bytes = rows.iter().map(|(.., row)| row.value.len() as u64).sum();
        Self {
            preamble: encode_preamble(state),
            scripts: scripts.into_iter(),
            subscriptions: state.subscriptions.chunks(SUBSCRIBERS_MAX).into_iter(),
            rows: rows.into_iter(),
            row_bytes: (row_bytes, state.tables.removed_bytes()),
            cursor: Cursor::default(),
            digest: state.digest(),
            pending: databases.map(|(db, database)| (db, database.digest())).collect(),
            sum: 0,
            scratch: Vec::new(),
            is_finished: false,
        }
    }

    /// Returns an upper bound on the bytes of the rows that only this snapshot still holds.
    pub(crate) fn retained_row_bytes(&self, state: &Replicated) -> u64 {
        let (unwritten, removed_before) = self.row_bytes;
        unwritten.min(state.tables.removed_bytes() - removed_before)
    }

    /// Encodes about `budget` more bytes of the frozen state. Also returns whether the snapshot is
    /// complete.
    pub(crate) fn step_frozen(
        &mut self,
        state: &mut State,
        budget: usize,
    ) -> Result<(Vec<u8>, bool), Corruption> {
        let source = &state.keyspace;
        let bytes = self.step(budget, |db| {
            let database = source.frozen(db)?;
            Some(DatabaseView { database, frozen: database.frozen() })
        })?;
        if self.is_finished {
            state.thaw();
        } else {
            let Cursor { db, slot, item, progress } = self.cursor;
            state.release_written(db, WriteProgress { slot, item, entries: progress.entries });
        }
        Ok((bytes, self.is_finished))
    }

    fn step<'a>(
        &mut self,
        budget: usize,
        view: impl Fn(usize) -> Option<DatabaseView<'a>>,
    ) -> Result<Vec<u8>, Corruption> {
        let budget = budget.clamp(1, CHUNK_BYTES);
        let mut out = core::mem::take(&mut self.preamble);
        out.reserve(budget + budget / 4); // allocate once, with slack for the last key
        while out.len() < budget
            && let Some((kind, script)) = self.scripts.next()
        {
            section(&mut out, kind, |body| body.extend_from_slice(&script));
        }
        while out.len() < budget
            && let Some(part) = self.subscriptions.next()
        {
            message_section(&mut out, Section::Subscription, &subscription_record(&part));
        }
        while out.len() < budget
            && let Some((table, key, row)) = self.rows.next()
        {
            self.row_bytes.0 -= row.value.len() as u64;
            section(&mut out, Section::Row, |body| put_row(body, table, &key, &row));
        }
        let mut visited_slots = 0;
        let mut current = view(self.cursor.db);
        while !self.pending.is_empty() && out.len() + visited_slots / SLOTS_PER_BYTE < budget {
            match &current {
                Some(view) if self.cursor.slot < SLOTS && !view.database.slots().is_empty() => {
                    visited_slots += 1;
                    let corruption =
                        Corruption { db: self.cursor.db, slot: Some(self.cursor.slot) };
                    self.slot(view, &mut out, budget).ok_or(corruption)?;
                }
                _ => {
                    self.end_database()?;
                    let db = self.pending.front().map_or(self.cursor.db + 1, |(db, _)| *db);
                    self.cursor = Cursor { db, ..Cursor::default() };
                    current = view(db);
                }
            }
        }
        if self.pending.is_empty() && out.len() < budget && !self.is_finished {
            section(&mut out, Section::End, |body| {
                body.extend_from_slice(&self.digest.to_le_bytes());
            });
            self.is_finished = true;
        }
        Ok(out)
    }

    /// Verifies the written data against the database's digest, so that an unreadable snapshot
    /// never replaces a good one.
    fn end_database(&mut self) -> Result<(), Corruption> {
        let sum = core::mem::take(&mut self.sum);
        if self.pending.pop_front().is_some_and(|(_, digest)| digest != sum) {
            return Err(Corruption { db: self.cursor.db, slot: None });
        }
        Ok(())
    }

    /// Writes one section of the slot at the cursor. Returns `None` if an item is corrupt.
    fn slot(&mut self, view: &DatabaseView<'_>, out: &mut Vec<u8>, budget: usize) -> Option<()> {
        let Cursor { db, slot, mut item, mut progress } = self.cursor;
        let (count, deleted_at) = view.slot(slot);
        let next_slot = Cursor { db, slot: slot + 1, ..Cursor::default() };
        if count == 0 && deleted_at == 0 {
            self.cursor = next_slot;
            return Some(());
        }
        let (mut sum, scratch) = (self.sum, &mut self.scratch);
        if progress.is_start() {
            section(out, Section::Slot, |body| {
                body.extend_from_slice(&(db as u16).to_le_bytes());
                body.extend_from_slice(&(slot as u16).to_le_bytes());
                put(body, &[deleted_at]);
                let first = item; // always write at least one item, to guarantee progress
                if first == 0 {
                    sum = sum.wrapping_add(deletion_term(slot as u16, deleted_at));
                }
                while item < count && progress.is_start() && (item == first || body.len() < budget)
                {
                    view.database
                        .slots()
                        .at(slot as u16)
                        .prefetch_position(item + PREFETCHED_ITEMS);
                    let next = view.item(slot, item)?;
                    put_item_header(body, next);
                    let part = read_chunk(next, progress, budget, scratch, Some(body));
                    sum = sum.wrapping_add(part.terms);
                    (item, progress) = advance(item, part.next);
                }
                Some(())
            })?;
        } else {
            section(out, Section::Continuation, |body| {
                let part =
                    read_chunk(view.item(slot, item)?, progress, budget, scratch, Some(body));
                sum = sum.wrapping_add(part.terms);
                (item, progress) = advance(item, part.next);
                Some(())
            })?;
        }
        self.sum = sum;
        self.cursor = if item == count { next_slot } else { Cursor { db, slot, item, progress } };
        Some(())
    }
}

/// Returns the position after a chunk of an item.
fn advance(item: usize, next: Option<ReadPosition>) -> (usize, ReadPosition) {
    match next {
        Some(progress) => {
            coverage::reached(Mark::SnapshotSplitValue);
            (item, progress)
        }
        None => (item + 1, ReadPosition::default()),
    }
}

impl DatabaseView<'_> {
    /// Returns a slot's item count and the revision of its last deletion.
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
        let is_lost = |_: &&Item| is_injected(Canary::SnapshotUnfrozen) && position < items.len();
        let frozen = frozen.filter(|item| !is_lost(item));
        frozen.map(Item::as_ref).or_else(|| items.try_item(position))
    }
}

/// Encodes the magic, the version and all small sections: machine, settings, users, deletions,
/// gateways, waiters and database metadata.
fn encode_preamble(state: &Replicated) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(VERSION);
    message_section(&mut out, Section::Machine, &machine_record(state));
    section(&mut out, Section::Settings, |body| state.settings().write(state.level, body));
    if state.users().digest() != 0 {
        section(&mut out, Section::Users, |body| state.users().write(body));
    }
    let (known_from, latest) = state.tombstones.to_snapshot();
    let latest = latest.iter().flat_map(|&(key_id, changed)| [key_id, changed]).collect();
    message_section(&mut out, Section::Deletions, &DeletionsRecord { known_from, latest });
    let gateways = state.gateways.iter();
    for (node, gateway) in gateways.filter(|_| !is_injected(Canary::SnapshotLacksGateways)) {
        section(&mut out, Section::Gateway, |body| {
            body.extend(gateway_record(node, gateway).encode_length_delimited_to_vec());
            // The batch can be large, and a field of the message would be a copy of it.
            if !gateway.joined.is_empty() && !is_injected(Canary::SnapshotLacksParts) {
                coverage::reached(Mark::SnapshotWithParts);
                body.extend_from_slice(&gateway.joined);
            }
        });
    }
    let waiters = state.waiters.iter();
    for (number, waiter) in waiters.filter(|_| !is_injected(Canary::SnapshotLacksWaiters)) {
        coverage::reached(Mark::SnapshotWithWaiters);
        message_section(&mut out, Section::Waiter, &waiter_record(number, waiter));
    }
    for (db, database) in state.keyspace.databases().replicated() {
        let (swapped_at, flushed_at) = (database.swapped_at(), database.flushed_at());
        let record = DatabaseRecord { db: db as u32, swapped_at, flushed_at };
        message_section(&mut out, Section::Database, &record);
    }
    out
}

fn machine_record(state: &Replicated) -> MachineRecord {
    let has_waiters = !is_injected(Canary::SnapshotLacksWaiters);
    MachineRecord {
        level: state.level,
        applied: state.applied,
        time: state.stamp.time.0,
        seed: state.stamp.seed,
        wall_offset: state.stamp.wall_offset.0,
        cluster_id: state.cluster_id.to_le_bytes().to_vec(),
        revision: state.revision,
        hash_key: state.keyspace.hash_key().to_vec(),
        next_waiter: if has_waiters { state.waiters.next_number() } else { 0 },
        last_time_us: state.last_time_us,
        revision_lead: state.revision_lead,
    }
}

fn gateway_record(node: u64, gateway: &Gateway) -> GatewayRecord {
    let has_start_record = !is_injected(Canary::SnapshotLacksStartRecords);
    GatewayRecord {
        node,
        incarnation: gateway.state.incarnation,
        last_applied: gateway.state.last_applied,
        announced: gateway.announced.clone(),
        capacity_bytes: gateway.capacity_bytes,
        is_too_small: gateway.is_too_small,
        can_spill: gateway.can_spill,
        room_bytes: gateway.room_bytes,
        is_deleting: gateway.is_deleting,
        dropped: gateway.dropped.map(i32::from),
        unreachable_since: gateway.unreachable_since.map(|since| since.0),
        start_record: if has_start_record { gateway.start_record.clone() } else { Vec::new() },
    }
}

fn waiter_record(number: u64, waiter: &Waiter) -> WaiterRecord {
    let RequestSource { node, incarnation, sequence, position, client } = waiter.source;
    WaiterRecord {
        number,
        node,
        incarnation,
        sequence,
        position,
        client,
        deadline: waiter.deadline,
        retry_at: waiter.retry_at,
        db: waiter.db as u32,
        keys: waiter.keys().iter().map(|key| key.to_vec()).collect(),
        argv: waiter.argv.iter().map(|argument| argument.to_vec()).collect(),
        user: waiter.user.as_deref().map(<[u8]>::to_vec),
    }
}

fn put_row(body: &mut Vec<u8>, table: TableId, key: &[u8], row: &Row) {
    body.push(table as u8);
    put(body, &[row.deadline]);
    put_prefixed(body, key);
    body.extend_from_slice(&row.value);
}

fn subscription_record(chunk: &SubscriptionChunk) -> SubscriptionRecord {
    let subscribers = chunk.subscribers.iter().flat_map(|it| [it.node, it.client]).collect();
    SubscriptionRecord { kind: chunk.kind as u32, name: chunk.name.to_vec(), subscribers }
}

/// Writes an item's metadata and key, which precede its value.
fn put_item_header(body: &mut Vec<u8>, item: ItemRef<'_>) {
    let record = item.record;
    put(body, &[record.expires_at, record.modified_revision, record.fencing_token]);
    body.push(record.tag());
    body.extend(record.role.map(KeyRole::byte));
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

fn message_section(out: &mut Vec<u8>, kind: Section, message: &impl Message) {
    section(out, kind, |body| message.encode(body)).expect("a vector grows as needed");
}

fn section<T>(out: &mut Vec<u8>, kind: Section, body: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = out.len();
    out.extend_from_slice(&[0; 12]);
    out.push(kind as u8);
    let result = body(out);
    let covered = &out[start + 12..];
    let length = u32::try_from(covered.len()).expect("a section is far below 4 GiB");
    let checksum = xxh3_64(covered);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + 12].copy_from_slice(&checksum.to_le_bytes());
    result
}

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}
