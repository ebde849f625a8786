//! Reads a snapshot. Trusts nothing, never panics, and never reserves more than the input holds.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::value::Reading;
use super::{MAGIC, SnapshotError, VERSION};
use crate::acl::Users;
use crate::base::canary::{Canary, is_planted};
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{NEVER, Stamp, UnixMillis, WallOffset};
use crate::base::xxh3::xxh3_64;
use crate::commands::TABLE;
use crate::entry::SEMANTICS_LEVEL;
use crate::keyspace::tombstones::Deletions;
use crate::rdb::{self, DeferredValue};
use crate::script::functions::Library;
use crate::script::sha1_hex;
use crate::state::gateways::{Dropped, Gateway, GatewayState};
use crate::state::pubsub::{Kind, Subscriber};
use crate::state::waiters::{Source, Waiter};
use crate::state::{Replicated, State};
use crate::txn::Handler;
use crate::types::collection::Layout;
use crate::types::value::{Item, Record, TtlClass, TypeName, Value, tag};

/// A section's body as it is read.
struct Body<'a>(&'a [u8]);

impl<'a> Body<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], SnapshotError> {
        let (head, rest) = self.0.split_at_checked(count).ok_or(SHORT)?;
        self.0 = rest;
        Ok(head)
    }

    fn number(&mut self, bytes: usize) -> Result<u128, SnapshotError> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |sum, byte| (sum << 8) | u128::from(*byte)))
    }

    fn u64(&mut self) -> Result<u64, SnapshotError> {
        self.number(8).map(|number| number as u64)
    }

    fn end(&self) -> Result<(), SnapshotError> {
        if self.0.is_empty() { Ok(()) } else { Err(SHORT) }
    }
}

/// With a planted bug that leaves something out, its digest is not compared either: the digest would stop the node at once.
fn is_incomplete() -> bool {
    is_planted(Canary::SnapshotLacksDeadlines)
        || is_planted(Canary::SnapshotLacksFieldEnds)
        || is_planted(Canary::SnapshotLacksGateways)
        || is_planted(Canary::SnapshotLacksScripts)
        || is_planted(Canary::SnapshotLacksDeletions)
        || is_planted(Canary::SnapshotLacksTokens)
        || is_planted(Canary::SnapshotLacksParts)
        || is_planted(Canary::SnapshotLacksLevel)
        || is_planted(Canary::SnapshotLacksWaiters)
        || is_planted(Canary::SnapshotLacksStartRecords)
        || is_planted(Canary::SnapshotLacksHighDatabases)
}

/// Length and checksum of a section.
const SECTION_HEAD_BYTES: usize = 12;
const OUT_OF_ORDER: SnapshotError = SnapshotError::Damaged("its sections are out of order");
const MISPLACED: SnapshotError =
    SnapshotError::Damaged("a key twice, or in a slot that is not its own");
const SHORT: SnapshotError =
    SnapshotError::Damaged("a section has another length than its content");

/// A snapshot that is being read: its bytes go in as they come, the state comes out at the end. Each `feed` costs what its own bytes do,
/// so that a large state can be restored in steps.
#[derive(Debug)]
pub struct Restoring {
    state: Replicated,
    /// What has come of the section that is not whole yet.
    buffer: Vec<u8>,
    place: Place,
    cut: Option<CutItem>,
    /// Keys that are handed on, and not kept.
    dumped: Option<Vec<Dumped>>,
}

/// A key of a snapshot, with its value as DUMP has it.
#[derive(Debug)]
pub struct Dumped {
    /// Its database.
    pub db: usize,
    /// Its name.
    pub key: Vec<u8>,
    /// When it ends, in milliseconds of Unix time; none if it does not.
    pub expires_at: Option<u64>,
    /// The value or a part of it, as `part` says.
    pub payload: Vec<u8>,
    /// How much of the value the payload holds.
    pub part: DumpedPart,
}

/// How much of a value a [`Dumped`] holds. A large value that spans several sections of a snapshot comes in parts.
#[derive(Debug)]
pub enum DumpedPart {
    /// The whole value, as RESTORE takes it.
    Whole,
    /// The RDB type and the beginning of the value.
    First,
    /// The next bytes of the value that began last. The key is left empty.
    Next,
    /// A block of the next `Deferred` value, which the caller must keep. The key is left empty.
    Block,
    /// A value that is written from the blocks that came before it. The payload is empty.
    Deferred(Box<DeferredValue>),
}

/// How far a snapshot was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    /// Its head is still to come.
    Head,
    /// The first section, which is that of the machine.
    First,
    Sections,
    /// All is there.
    End,
}

impl Default for Restoring {
    fn default() -> Self {
        let (state, buffer) = (Replicated::default(), Vec::new());
        Self { state, buffer, place: Place::Head, cut: None, dumped: None }
    }
}

impl Restoring {
    /// One that keeps no keys: `dumped` hands them on as they come, so that no more than a piece of a large state is ever in memory. What
    /// is due by the state's own time is left out.
    pub fn dumping() -> Self {
        Self { dumped: Some(Vec::new()), ..Self::default() }
    }

    /// The keys that have come since the last call.
    pub fn dumped(&mut self) -> Vec<Dumped> {
        self.dumped.as_mut().map_or_else(Vec::new, core::mem::take)
    }

    /// What has come of the state. Settings and users stand in front of all keys.
    pub const fn state(&self) -> &Replicated {
        &self.state
    }

    /// Whether all has come.
    pub fn is_whole(&self) -> bool {
        self.place == Place::End
    }

    /// Reads on; the borders need not be those with which it was written.
    ///
    /// # Errors
    /// The bytes are no snapshot, or are damaged. Nothing more can come of this.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.read(bytes).map_err(|error| self.explain(error))
    }

    /// The state that was written.
    ///
    /// # Errors
    /// It ends too early.
    pub fn finish(self) -> Result<State, SnapshotError> {
        if self.is_whole() {
            Ok(State::from(self.state))
        } else {
            Err(self.explain(SnapshotError::Truncated))
        }
    }

    /// What is not understood is what later levels have made of it.
    fn explain(&self, error: SnapshotError) -> SnapshotError {
        let (level, known) = (self.state.level, SEMANTICS_LEVEL);
        if level > known { SnapshotError::LaterLevel { level, known } } else { error }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let mut buffer = core::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut rest = &buffer[..];
        if self.place == Place::Head {
            let Some((head, behind)) = rest.split_at_checked(MAGIC.len() + 1) else {
                self.buffer = buffer;
                return Ok(());
            };
            check_head(head)?;
            (self.place, rest) = (Place::First, behind);
        }
        while self.place != Place::End {
            let Some((head, behind)) = rest.split_at_checked(SECTION_HEAD_BYTES) else { break };
            let mut head = Body(head);
            let (length, checksum) = (head.number(4)? as usize, head.u64()?);
            let Some((covered, behind)) = behind.split_at_checked(length) else { break };
            if xxh3_64(covered) != checksum {
                return Err(SnapshotError::Damaged("a section does not match its checksum"));
            }
            self.section(Body(covered))?;
            rest = behind;
        }
        if self.place == Place::End && !rest.is_empty() {
            return Err(SnapshotError::Damaged("something stands behind its end"));
        }
        let read = buffer.len() - rest.len();
        buffer.drain(..read);
        self.buffer = buffer;
        Ok(())
    }

    fn section(&mut self, mut body: Body<'_>) -> Result<(), SnapshotError> {
        let kind = body.number(1)?;
        if (kind == 1) != (self.place == Place::First) || self.cut.is_some() != (kind == 7) {
            return Err(OUT_OF_ORDER);
        }
        self.place = Place::Sections;
        let mut items = Items { state: &mut self.state, dumped: self.dumped.as_mut() };
        match kind {
            5 => self.cut = slot_section(&mut items, &mut body)?,
            7 => self.cut = more_section(&mut items, self.cut.take(), body.0)?,
            6 => {
                let digest = body.number(16)?;
                body.end()?;
                let is_kept = items.dumped.is_none(); // otherwise each section was held against its own checksum
                if is_kept && digest != items.state.digest() && !is_incomplete() {
                    return Err(SnapshotError::Damaged("the state does not match its digest"));
                }
                self.place = Place::End;
            }
            kind => small_section(items.state, kind, &mut body)?,
        }
        Ok(())
    }
}

/// A section without keys.
fn small_section(
    state: &mut Replicated,
    kind: u128,
    body: &mut Body<'_>,
) -> Result<(), SnapshotError> {
    match kind {
        1 => machine_section(state, body)?,
        2 => gateway_section(state, body)?,
        3 | 13 => {
            let (scripts, is_evaled) = (&mut state.scripts, kind == 13);
            if scripts.has_room(body.0) {
                while scripts.forget_for(body.0, is_evaled).is_some() {}
                scripts.add(sha1_hex(body.0), body.0, is_evaled);
            }
        }
        4 => database_section(state, body)?,
        8 => subscription_section(state, body)?,
        9 => {
            state.waiters.set_next_number(body.u64()?);
            body.end()?;
        }
        10 | 16 => waiter_section(state, body, kind == 16)?,
        11 => settings_section(state, body)?,
        12 => deletions_section(state, body)?,
        14 => users_section(state, body)?,
        15 => library_section(state, body)?,
        19 => {
            let node = body.u64()?;
            if !state.gateways.set_start_record(node, body.0.to_vec()) {
                return Err(OUT_OF_ORDER);
            }
        }
        _ => return Err(SnapshotError::Damaged("a section of unknown kind")),
    }
    Ok(())
}

fn check_head(head: &[u8]) -> Result<(), SnapshotError> {
    match head.split_last() {
        Some((&VERSION, magic)) if magic == MAGIC => Ok(()),
        Some((version, magic)) if magic == MAGIC => Err(SnapshotError::UnknownVersion(*version)),
        _ => Err(SnapshotError::NotASnapshot),
    }
}

fn machine_section(state: &mut Replicated, body: &mut Body<'_>) -> Result<(), SnapshotError> {
    state.applied = body.u64()?;
    let (time, seed) = (UnixMillis(body.u64()?), body.u64()?);
    state.stamp = Stamp { time, seed, wall_offset: WallOffset(body.u64()? as i64) };
    state.cluster_id = body.number(16)?;
    let revision = body.u64()?;
    state.revision = if is_planted(Canary::SnapshotLacksTokens) { 0 } else { revision };
    state.keyspace.set_hash_key([body.u64()?, body.u64()?]);
    let level = body.number(4)? as u32;
    if !is_planted(Canary::SnapshotLacksLevel) {
        state.level = level;
    }
    state.exhausted_at = body.u64()?;
    body.end()
}

fn settings_section(state: &mut Replicated, body: &Body<'_>) -> Result<(), SnapshotError> {
    if !state.settings.read(body.0) {
        return Err(SnapshotError::Damaged("a setting of unknown number"));
    }
    Ok(())
}

fn users_section(state: &mut Replicated, body: &Body<'_>) -> Result<(), SnapshotError> {
    let users =
        Users::read(body.0, &TABLE).ok_or(SnapshotError::Damaged("an ACL rule that is none"))?;
    state.users = users;
    Ok(())
}

fn library_section(state: &mut Replicated, body: &Body<'_>) -> Result<(), SnapshotError> {
    let library = Library::read(body.0).ok_or(SnapshotError::Damaged("a library that is none"))?;
    let name = library.name.clone();
    state.libraries.put(&name, Some(Arc::new(library)));
    Ok(())
}

fn deletions_section(state: &mut Replicated, body: &mut Body<'_>) -> Result<(), SnapshotError> {
    let (known_from, mut latest) = (body.u64()?, VecDeque::new());
    while !body.0.is_empty() {
        latest.push_back((body.u64()?, body.u64()?));
    }
    state.tombstones = Deletions::restored(known_from, latest);
    Ok(())
}

fn gateway_section(state: &mut Replicated, body: &mut Body<'_>) -> Result<(), SnapshotError> {
    let node = body.u64()?;
    let (incarnation, passed) = (body.u64()?, body.u64()?);
    let (flags, room_bytes) = (body.number(1)?, body.u64()?);
    let away_since = if flags & 2 == 0 { None } else { Some(UnixMillis(body.u64()?)) };
    let length = body.number(4)? as usize;
    let announced = core::str::from_utf8(body.take(length)?)
        .map_err(|_| SnapshotError::Damaged("an address that is no text"))?;
    let (announced, joined) = (String::from(announced), body.0.to_vec());
    let dropped = Dropped::of_flags(flags as u8);
    let gateway = Gateway {
        room_bytes,
        joined,
        dropped,
        away_since,
        ..Gateway::new(GatewayState { incarnation, passed }, announced)
    };
    state.gateways.insert(node, gateway);
    Ok(())
}

fn waiter_section(
    state: &mut Replicated,
    body: &mut Body<'_>,
    looks_again: bool,
) -> Result<(), SnapshotError> {
    let again = if looks_again { body.u64()? } else { NEVER };
    let number = body.u64()?;
    let (node, incarnation) = (body.u64()?, body.u64()?);
    let (sequence, client) = (body.u64()?, body.u64()?);
    let position = body.number(4)? as u32;
    let source = Source { node, incarnation, sequence, position, client };
    let deadline = body.u64()?;
    let db = database(body)?;
    let (keys, argv) = (words(body)?, words(body)?);
    let user = Some(core::mem::take(&mut body.0)).filter(|user| !user.is_empty());
    let number = if is_planted(Canary::WaitersTurned) { u64::MAX / 2 - number } else { number };
    let handler = argv.first().and_then(|name| TABLE.get(name)).map(|spec| spec.handler);
    let Some(Handler::Block { awaits, .. }) = handler else {
        return Err(SnapshotError::Damaged("a waiter whose command cannot block"));
    };
    let mut waiter = Waiter::new(source, db, argv, deadline, keys, awaits);
    waiter.user = user.map(Box::from);
    waiter.again = again;
    if state.waiters.restore(number, waiter) {
        Ok(())
    } else {
        Err(SnapshotError::Damaged("a waiter twice"))
    }
}

fn words(body: &mut Body<'_>) -> Result<Vec<Box<[u8]>>, SnapshotError> {
    let count = body.number(4)?;
    let mut words = Vec::new();
    for _ in 0..count {
        let length = body.number(4)? as usize;
        words.push(body.take(length)?.into());
    }
    Ok(words)
}

fn database(body: &mut Body<'_>) -> Result<usize, SnapshotError> {
    Ok(body.number(2)? as usize)
}

fn database_section(state: &mut Replicated, body: &mut Body<'_>) -> Result<(), SnapshotError> {
    let db = database(body)?;
    state.keyspace.restore_database(db, body.u64()?, body.u64()?);
    body.end()
}

fn subscription_section(state: &mut Replicated, body: &mut Body<'_>) -> Result<(), SnapshotError> {
    let kind = body.number(1)? as usize;
    let kind = Kind::ALL.get(kind).copied();
    let kind = kind.ok_or(SnapshotError::Damaged("a subscription of unknown kind"))?;
    let length = body.number(4)? as usize;
    let name = body.take(length)?;
    while !body.0.is_empty() {
        let who = Subscriber { node: body.u64()?, client: body.u64()? };
        if state.subscriptions.add(kind, name, who).is_none() {
            return Err(SnapshotError::Damaged("a subscription twice"));
        }
    }
    Ok(())
}

/// Where keys go.
struct Items<'a> {
    state: &'a mut Replicated,
    dumped: Option<&'a mut Vec<Dumped>>,
}

impl Items<'_> {
    /// Whether there was a place for it.
    fn put(&mut self, db: usize, slot: u16, key: Vec<u8>, record: Record) -> bool {
        let Some(dumped) = &mut self.dumped else {
            let lru_word = self.state.initial_lru().first(); // the key counts as last used at the snapshot's time
            return self.state.keyspace.restore_item(db, slot, &key, record, lru_word);
        };
        let now = self.state.last_stamp().now();
        let item = Item { key: key.into(), record };
        if item.as_ref().record.is_live(now.time.0) {
            let expires_at = Some(item.record.expires_at).filter(|at| *at != NEVER);
            let expires_at = expires_at.map(|at| now.wall_offset.to_wall(UnixMillis(at)));
            let payload = rdb::dump(&item.record.value, now);
            dumped.push(Dumped {
                db,
                key: item.key.into(),
                expires_at,
                payload,
                part: DumpedPart::Whole,
            });
        }
        true
    }
}

/// An item whose value goes on in the next section.
#[derive(Debug)]
struct CutItem {
    db: usize,
    slot: u16,
    key: Vec<u8>,
    /// All but its value.
    record: Record,
    value: Reading,
    /// The value's tag, and its length in bytes or elements.
    tag: u8,
    length: usize,
    /// Whether a part of the value has been dumped.
    has_dumped_part: bool,
}

impl CutItem {
    /// Dumps what has been read of a value that is too large for one section. False if the value is not dumped in parts.
    fn dump_part(&mut self, items: &mut Items<'_>) -> bool {
        let Some(dumped) = &mut items.dumped else { return false };
        let (now, is_whole) = (items.state.last_stamp().now(), self.value.is_whole());
        if is_whole && !self.has_dumped_part {
            return false;
        }
        let mut parts = Vec::new();
        if let Some(head) = rdb::parts::head(self.tag, self.length) {
            let is_first = !self.has_dumped_part;
            let (mut payload, part) =
                if is_first { (head, DumpedPart::First) } else { (Vec::new(), DumpedPart::Next) };
            self.value.drain(self.tag, &mut payload);
            parts.push((payload, part));
        } else if let Some(deferred) = self.value.defer(now) {
            let blocks = deferred.iter_mut().flat_map(|value| value.take_blocks(is_whole));
            parts.extend(blocks.map(|block| (block, DumpedPart::Block)));
            parts.extend(
                deferred
                    .take_if(|_| is_whole)
                    .map(|value| (Vec::new(), DumpedPart::Deferred(value))),
            );
        } else {
            return false;
        }
        self.has_dumped_part = true;
        let expires_at = Some(self.record.expires_at).filter(|at| *at != NEVER);
        let expires_at = expires_at.map(|at| now.wall_offset.to_wall(UnixMillis(at)));
        for (payload, part) in parts.into_iter().filter(|_| self.record.expires_at > now.time.0) {
            let has_key = matches!(part, DumpedPart::First | DumpedPart::Deferred(_));
            let key = if has_key { self.key.clone() } else { Vec::new() };
            dumped.push(Dumped { db: self.db, key, expires_at, payload, part });
        }
        true
    }

    /// Puts an item in its place whose value is whole; answers one that is not.
    fn settle(mut self, items: &mut Items<'_>) -> Result<Option<Self>, SnapshotError> {
        let is_dumped = self.dump_part(items);
        if !self.value.is_whole() {
            return Ok(Some(self));
        }
        if is_dumped {
            return Ok(None);
        }
        self.record.value = self.value.finish()?;
        let restored = items.put(self.db, self.slot, self.key, self.record);
        if restored { Ok(None) } else { Err(MISPLACED) }
    }
}

fn slot_section(
    items: &mut Items<'_>,
    body: &mut Body<'_>,
) -> Result<Option<CutItem>, SnapshotError> {
    let db = database(body)?;
    let slot = body.number(2)? as u16;
    if usize::from(slot) >= SLOTS {
        return Err(SnapshotError::Damaged("a slot that does not exist"));
    }
    let deleted_at = body.u64()?;
    if !is_planted(Canary::SnapshotLacksDeletions) {
        items.state.keyspace.restore_deletion(db, slot, deleted_at);
    }
    while !body.0.is_empty() {
        let (mut expires_at, changed, granted) = (body.u64()?, body.u64()?, body.u64()?);
        if is_planted(Canary::SnapshotLacksDeadlines) {
            expires_at = NEVER;
        }
        let kind = body.number(1)? as u8;
        let class = if kind & tag::LOCK == 0 { 0 } else { body.number(1)? as u8 };
        let (lock_ttl, kind) = (TtlClass::from_byte(class), kind & !tag::LOCK);
        let (key, length) = (body.number(4)? as usize, body.number(4)? as usize);
        let (type_name, encoding) =
            TypeName::of_tag(kind).ok_or(SnapshotError::Damaged("a value of unknown type"))?;
        let first = match encoding.layout {
            Layout::Bytes | Layout::Tree => 0,
            Layout::NumberedTree | Layout::TwoTrees => body.u64()? as i64,
        };
        let mut value = Reading::new((type_name, encoding), length, first)?;
        let key = body.take(key)?.to_vec();
        body.0 = value.feed(body.0)?;
        let value_to_come = Value::string(b"");
        let record = Record { value: value_to_come, expires_at, changed, granted, lock_ttl };
        let item =
            CutItem { db, slot, key, record, value, tag: kind, length, has_dumped_part: false };
        let cut = item.settle(items)?;
        if cut.is_some() {
            return Ok(cut);
        }
    }
    Ok(None)
}

fn more_section(
    items: &mut Items<'_>,
    cut: Option<CutItem>,
    piece: &[u8],
) -> Result<Option<CutItem>, SnapshotError> {
    let mut cut = cut.ok_or(OUT_OF_ORDER)?;
    let rest = cut.value.feed(piece)?;
    if piece.is_empty() || !rest.is_empty() {
        return Err(SHORT);
    }
    cut.settle(items)
}
