//! The data of a batch of slots that moves between shards: its keys, and what belongs to them.
//!
//! ```text
//! batch = revision · users digest · functions digest · sessions · delivery counts · feeds · key*
//! key   = db · name · expiry time · fencing token · role · value in RDB format
//! ```
//!
//! All times are log times of the source. While the batch is on its way, both shards store it as
//! rows, and reserve the memory that its keys will need.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::codec::{FieldReader, FieldWriter};
use super::feeds::{add_missing_feeds, restore_feeds, take_feeds};
use super::indexes::restart_indexes;
use super::jobs::{add_delivery_counts, take_delivery_counts};
use super::sessions::{copy_sessions, merge_sessions};
use super::{Row, TableId, delete_rows, put_row};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::EXCESS_MAX;
use crate::base::key_hash::slot_of;
use crate::base::stamp::{NEVER, WallOffset};
use crate::keyspace::{Location, STAGING_DB};
use crate::rdb::{self, RdbDecoder};
use crate::shard::steps::MoveFailure;
use crate::spec::Categories;
use crate::state::notify::{EventClass, notify};
use crate::state::{Replicated, State};
use crate::types::value::{KeyRole, Record};

/// The memory for the slot entry and the undo record of a key, in bytes.
const KEY_BYTES: usize = 352;
/// The most work of a step that may fail, about a second. The whole shard waits for it.
const STEP_WORK_MAX: u64 = EXCESS_MAX / 2;
/// The second byte of a row's key. A part's key ends with its offset.
const PART: u8 = b'p';
const RESERVATION: u8 = b'r';
const KEY_COUNT: u8 = b'c';

type Result<T> = core::result::Result<T, MoveFailure>;

/// Which of a shard's two batches a row belongs to. It is the first byte of the row's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Outgoing = b'o' as isize,
    Incoming = b'i' as isize,
}

/// Returns the memory that a row reserves, in bytes.
pub(super) fn reserved_bytes(key: &[u8], row: &Row) -> usize {
    let value = (key.get(1) == Some(&RESERVATION)).then(|| FieldReader::new(&row.value).number());
    value.flatten().map_or(0, |bytes| bytes as u32 as usize)
}

/// Stores the bytes of a batch from `offset` on.
pub(crate) fn put_part(state: &mut State, side: Side, offset: u64, bytes: Vec<u8>) {
    let key = [&[side as u8, PART][..], &offset.to_be_bytes()].concat();
    put_row(state, TableId::Batches, &key, NEVER, bytes);
}

/// Returns the stored parts of a batch, in order.
pub(crate) fn parts(state: &Replicated, side: Side) -> Vec<Arc<Vec<u8>>> {
    let prefix = [side as u8, PART];
    let rows = state.tables.get(TableId::Batches).with_prefix(&prefix);
    rows.map(|(_, row)| Arc::clone(&row.value)).collect()
}

/// Stores a whole batch, and reserves what its keys need beyond its length.
pub(crate) fn put_batch(state: &mut State, side: Side, bytes: Vec<u8>, memory_bytes: u64) {
    let reserved = memory_bytes.saturating_sub(bytes.len() as u64).min(u32::MAX.into());
    let reservation = FieldWriter::default().number(reserved).finish();
    put_row(state, TableId::Batches, &[side as u8, RESERVATION], NEVER, reservation);
    put_part(state, side, 0, bytes);
}

/// Returns the key of the row that counts the keys of a database in the outgoing batch.
const fn key_count_row(db: usize) -> [u8; 4] {
    let [high, low] = (db as u16).to_be_bytes();
    [Side::Outgoing as u8, KEY_COUNT, high, low]
}

/// Returns how many keys of a database are in the outgoing batch.
pub(crate) fn outgoing_key_count(state: &Replicated, db: usize) -> u64 {
    let row = state.tables.get(TableId::Batches).get(&key_count_row(db));
    row.and_then(|row| FieldReader::new(&row.value).number()).unwrap_or(0)
}

/// Deletes what is stored of a batch.
pub(crate) fn delete_batch(state: &mut State, side: Side) {
    delete_rows(state, TableId::Batches, &[side as u8]);
}

/// Returns the databases that have keys which can move.
pub(crate) fn used_databases(state: &Replicated) -> Vec<usize> {
    state.keyspace.databases().in_use().filter(|db| *db != STAGING_DB).collect()
}

fn functions_digest(state: &Replicated) -> u64 {
    state.libraries.digests().fold(0, u128::wrapping_add) as u64
}

/// Runs `step` like one command of the request, so that its temporary memory is released.
fn charged<T>(state: &mut State, step: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
    let enclosing = state.budget().enter();
    let outcome = step(state);
    state.budget().leave(enclosing, state.held_bytes())?;
    outcome
}

/// Fails the request if the work since the mark `start` exceeds [`STEP_WORK_MAX`].
fn check_work(state: &State, start: u64) -> Result<()> {
    if !state.work().is_below(start, STEP_WORK_MAX) {
        state.budget().run_out_of_time();
    }
    Ok(state.budget().reserve(0)?)
}

/// Removes the keys of `slots` without any event. Returns the batch and the number of its keys.
///
/// # Errors
/// The budget is exceeded, or a value could not be loaded back. The request must be rolled back.
pub(crate) fn take_slots(state: &mut State, slots: &Range<u16>) -> Result<(Vec<u8>, u64)> {
    let (mut fields, mut count, start) = (FieldWriter::default(), 0, state.work().mark());
    fields.number(state.revision).number(state.users().digest() as u64);
    fields.number(functions_digest(state));
    for list in [copy_sessions(state, slots)?, take_delivery_counts(state, slots)] {
        fields.bytes(&list);
    }
    fields.bytes(&take_feeds(state, slots));
    for db in used_databases(state) {
        state.work().scan_slots(slots.len());
        let earlier = count;
        for slot in slots.clone() {
            let keys = state.keyspace.items(db, slot).len();
            for position in (0..keys).rev() {
                let location = Location { db, slot, position };
                let bytes = charged(state, |state| take_key(state, location, &mut fields))?;
                // The buffer may be twice as large as its contents.
                state.budget().reserve(2 * bytes)?;
                check_work(state, start)?;
                count += 1;
            }
        }
        if count > earlier {
            let value = FieldWriter::default().number(count - earlier).finish();
            put_row(state, TableId::Batches, &key_count_row(db), NEVER, value);
        }
    }
    Ok((fields.finish(), count))
}

/// Appends a key to `fields`, removes it, and returns an upper bound on the appended bytes.
fn take_key(state: &mut State, location: Location, fields: &mut FieldWriter) -> Result<usize> {
    let (item, budget) = (state.keyspace.item(location), state.budget());
    budget.reserve(KEY_BYTES + item.key.len())?;
    let value = item.record.value.with_value(|value| {
        budget.temporarily(|| {
            let reserved = budget.reserve(rdb::dump_bytes_max(value));
            reserved.map(|()| rdb::encode_for_move(value, state.level))
        })
    })?;
    budget.reserve(value.len())?;
    state.work().insert(1);
    state.work().write(value.len());
    if item.record.value.as_string().is_none() {
        // An abort must be able to load the value back.
        let mut decoder = RdbDecoder::new(&value, budget, state.work()).with_frames(state.level);
        let decode = || decoder.value(WallOffset(0)).map(drop);
        budget.temporarily(decode).ok_or(MoveFailure::Invalid)?;
    }
    let bytes = item.key.len() + value.len() + 6 * size_of::<u64>();
    budget.reserve(2 * bytes)?;
    let Location { db, .. } = location;
    fields.number(db as u64).bytes(item.key).number(item.record.expires_at.wrapping_add(1));
    fields.number(item.record.fencing_token);
    fields.number(item.record.role.map_or(0, KeyRole::byte).into()).bytes(&value);
    if is_injected(Canary::MoveEmitsEvents) {
        let key = item.key.to_vec();
        notify(state, db, EventClass::Generic, "del", &key);
    }
    state.remove(location);
    Ok(bytes)
}

/// Why a batch is loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadPurpose {
    /// The source takes its keys back.
    Abort,
    /// The target tries the batch, and rolls it back. The number is as for `Activate`.
    Stage(i64),
    /// The target gets the keys, and adds this many milliseconds to each log time.
    Activate(i64),
}

/// Stores the keys of a batch without any event.
///
/// # Errors
/// The budget is exceeded, or the batch is invalid. The request must be rolled back.
pub(crate) fn load_slots(
    state: &mut State,
    bytes: &[u8],
    slots: &Range<u16>,
    purpose: LoadPurpose,
) -> Result<()> {
    let mut fields = FieldReader::new(bytes);
    let mut number = || fields.number().ok_or(MoveFailure::Invalid);
    let (revision, users, functions) = (number()?, number()?, number()?);
    let mut list = || fields.bytes().ok_or(MoveFailure::Invalid);
    let (sessions, counts, feeds) = (list()?, list()?, list()?);
    let shift = match purpose {
        LoadPurpose::Stage(_) if functions != functions_digest(state) => {
            return Err(MoveFailure::OtherFunctions);
        }
        LoadPurpose::Stage(_) | LoadPurpose::Activate(_) if revision > i64::MAX as u64 => {
            return Err(MoveFailure::Invalid);
        }
        LoadPurpose::Stage(shift) | LoadPurpose::Activate(shift) => shift,
        LoadPurpose::Abort => 0,
    };
    if !is_injected(Canary::MoveKeepsRevision) {
        state.raise_revision(revision);
    }
    let start = state.work().mark();
    while !fields.is_empty() {
        charged(state, |state| load_key(state, &mut fields, slots, shift))?;
        if matches!(purpose, LoadPurpose::Stage(_)) {
            check_work(state, start)?;
        }
    }
    charged(state, |state| {
        state.budget().reserve(2 * (sessions.len() + counts.len() + feeds.len()))?;
        add_delivery_counts(state, counts);
        if purpose == LoadPurpose::Abort {
            restore_feeds(state, feeds, slots);
            return Ok(());
        }
        // A user may have lost a permission while the replies were on their way.
        merge_sessions(state, sessions, slots, users != state.users().digest() as u64);
        let added = add_missing_feeds(state, feeds, slots);
        if matches!(purpose, LoadPurpose::Stage(_)) { added } else { Ok(()) }
    })
}

fn load_key(
    state: &mut State,
    fields: &mut FieldReader<'_>,
    slots: &Range<u16>,
    shift: i64,
) -> Result<()> {
    let mut parse = || {
        let (db, key) = (usize::from(u16::try_from(fields.number()?).ok()?), fields.bytes()?);
        let (expires_at, token) = (fields.number()?.wrapping_sub(1), fields.number()?);
        let (role, value) = (KeyRole::from_byte(fields.number()? as u8), fields.bytes()?);
        let is_valid = db != STAGING_DB && slots.contains(&slot_of(key));
        is_valid.then_some((db, key, expires_at, token, role, value))
    };
    let (db, key, at, fencing_token, role, value) = parse().ok_or(MoveFailure::Invalid)?;
    // The source's log time takes the place of wall time.
    let offset = WallOffset(shift.saturating_neg());
    let value_offset =
        if is_injected(Canary::MoveKeepsFieldTimes) { WallOffset(0) } else { offset };
    state.budget().reserve(KEY_BYTES + key.len())?;
    let value = RdbDecoder::new(value, state.budget(), state.work())
        .with_frames(state.level)
        .value(value_offset);
    let value = value.ok_or(MoveFailure::Invalid)?;
    let role = role.filter(|role| role.suits(value.type_name()));
    let expires_at = if at == NEVER { NEVER } else { offset.to_log(at).0 };
    state.put_moved(
        db,
        key,
        Record { value, expires_at, modified_revision: 0, fencing_token, role },
    );
    state.update_indexes_for_command(Categories::empty(), &[]);
    if db >= state.settings.databases() {
        state.configure(state.settings.clone()); // raises `databases`
    }
    Ok(())
}

/// Like [`load_slots`], for a batch that must be loaded although it exceeds the budget, for example
/// because of a new index. The indexes are rebuilt by their backfills, which have their own limits.
pub(crate) fn force_load(
    state: &mut State,
    bytes: &[u8],
    slots: &Range<u16>,
    purpose: LoadPurpose,
) {
    state.budget().start(0, u64::MAX);
    restart_indexes(state);
    // Only a batch that no shard has encoded can fail. Its valid keys are kept.
    let _ = load_slots(state, bytes, slots, purpose);
}
