//! Decodes snapshots. The decoder validates all input and never panics.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use prost::Message;

use super::jobs::{QueueJobs, UnwrittenJobs};
use super::sections::{
    DatabaseRecord, DeletionsRecord, GatewayRecord, MachineRecord, Section, SubscriptionRecord,
    WaiterRecord,
};
use super::value::{INVALID_VALUE, ValueDecoder};
use super::version_0_1::{OldParts, protect_collections};
use super::{MAGIC, SnapshotError, VERSION};
use crate::acl::Users;
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{NEVER, Stamp, UnixMillis, WallOffset};
use crate::base::xxh3::xxh3_64;
use crate::commands::TABLE;
use crate::entry::SEMANTICS_LEVEL;
use crate::keyspace::STAGING_DB;
use crate::keyspace::tombstones::Tombstones;
use crate::rdb::{self, DeferredValue, FieldTtlFormat};
use crate::script::functions::Library;
use crate::script::sha1_hex;
use crate::state::gateways::{DropReason, Gateway, GatewayState};
use crate::state::load::deadlines::PostponedDeadlines;
use crate::state::pubsub::{Subscriber, SubscriptionKind};
use crate::state::tables::indexes::{index_restored_keys, restore_center, restore_index};
use crate::state::tables::jobs::PendingJob;
use crate::state::tables::{Row, TableId};
use crate::state::waiters::{RequestSource, Waiter};
use crate::state::{Replicated, State};
use crate::txn::Handler;
use crate::types::collection::Layout;
use crate::types::value::{KeyRole, Record, TypeName, Value, tag};
use crate::types::{List, ListEnd};

/// A cursor over a section's body.
struct SectionReader<'a>(&'a [u8]);

impl<'a> SectionReader<'a> {
    fn read_bytes(&mut self, count: usize) -> Result<&'a [u8], SnapshotError> {
        self.0.split_off(..count).ok_or(LENGTH_MISMATCH)
    }

    #[inline]
    fn number(&mut self, bytes: usize) -> Result<u128, SnapshotError> {
        let mut number = [0; 16];
        number[..bytes].copy_from_slice(self.read_bytes(bytes)?);
        Ok(u128::from_le_bytes(number))
    }

    fn u64(&mut self) -> Result<u64, SnapshotError> {
        self.number(8).map(|number| number as u64)
    }

    fn end(&self) -> Result<(), SnapshotError> {
        if self.0.is_empty() { Ok(()) } else { Err(LENGTH_MISMATCH) }
    }
}

/// Returns whether an injected bug omits part of the snapshot. The digest is then not verified,
/// because the mismatch would stop the node immediately.
fn is_incomplete() -> bool {
    is_injected(Canary::SnapshotLacksDeadlines)
        || is_injected(Canary::SnapshotLacksFieldDeadlines)
        || is_injected(Canary::SnapshotLacksGateways)
        || is_injected(Canary::SnapshotLacksScripts)
        || is_injected(Canary::SnapshotLacksDeletions)
        || is_injected(Canary::SnapshotLacksTokens)
        || is_injected(Canary::SnapshotLacksParts)
        || is_injected(Canary::SnapshotLacksLevel)
        || is_injected(Canary::SnapshotLacksWaiters)
        || is_injected(Canary::SnapshotLacksStartRecords)
        || is_injected(Canary::SnapshotLacksBatch)
        || is_injected(Canary::SnapshotLacksHighDatabases)
}

/// The size of a section's length and checksum.
const SECTION_HEADER_BYTES: usize = 12;
const OUT_OF_ORDER: SnapshotError = SnapshotError::Damaged("sections are out of order");
const INVALID_RECORD: SnapshotError = SnapshotError::Damaged("a section is malformed");
const MISPLACED: SnapshotError = SnapshotError::Damaged("a key is duplicated or in the wrong slot");
const LENGTH_MISMATCH: SnapshotError =
    SnapshotError::Damaged("a section's length does not match its content");

/// An incremental snapshot decoder. The cost of each `feed` is proportional to its input, so a
/// large state can be restored in steps.
#[derive(Debug, Default)]
pub struct SnapshotDecoder {
    items: ItemSink,
    /// The bytes of an incomplete section.
    buffer: Vec<u8>,
    stage: DecodeStage,
    partial: Option<PartialItem>,
}

/// A key from a snapshot, with its value in DUMP format.
#[derive(Debug)]
pub struct DumpedKey {
    /// The key's database.
    pub db: usize,
    /// The key's name.
    pub key: Vec<u8>,
    /// The expiry as Unix time in milliseconds, if any.
    pub expires_at: Option<u64>,
    /// The byte that marks a lock-like key or a queue, or 0 for any other key.
    pub role: u8,
    /// The value or a part of it, depending on `part`. A compressed string keeps its frame, which Redis
    /// can read only after [`rdb::expand_payload`].
    pub payload: Vec<u8>,
    /// How much of the value the payload holds.
    pub part: DumpedPart,
}

/// How much of a value a [`DumpedKey`] holds. A large value that spans several snapshot sections is
/// returned in parts.
#[derive(Debug)]
pub enum DumpedPart {
    /// The RDB type and the whole value, as in a DUMP payload without its footer.
    Whole,
    /// The RDB type and the beginning of the value.
    First,
    /// The next bytes of the current value. The key is left empty.
    Next,
    /// A block of the next `Deferred` value, which the caller must keep. The key is left empty.
    Block,
    /// A value that must be assembled from the preceding blocks. The payload is empty.
    Deferred(Box<DeferredValue>),
    /// A pending job, which the caller must append to the earlier ones. The key is left empty.
    Job,
    /// The next bytes of the current value are these ranges of the concatenated `Job` payloads. The
    /// key and the payload are empty.
    Jobs(Vec<Range<u64>>),
}

impl DumpedKey {
    /// Returns a part that has no key.
    const fn continuation(payload: Vec<u8>, part: DumpedPart) -> Self {
        Self { db: 0, key: Vec::new(), expires_at: None, role: 0, payload, part }
    }
}

/// The part of the snapshot that the decoder expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum DecodeStage {
    /// The magic and version.
    #[default]
    Header,
    /// The machine section, which must come first.
    MachineSection,
    Sections,
    /// The snapshot is complete.
    End,
}

impl SnapshotDecoder {
    /// Creates a decoder that returns keys through `dumped` instead of storing them, so only a
    /// small part of a large state is ever in memory. Keys that have expired by the snapshot's time
    /// are omitted, and pending jobs are put back into their queues.
    pub fn for_dump() -> Self {
        let items = ItemSink { dumped: Some(Vec::new()), ..ItemSink::default() };
        Self { items, ..Self::default() }
    }

    /// Sets how a dump encodes the hashes whose fields have deadlines.
    #[must_use]
    pub const fn with_field_ttl_format(mut self, format: FieldTtlFormat) -> Self {
        self.items.field_ttl_format = format;
        self
    }

    /// Creates a decoder that converts a snapshot which `steadfast recover` of version 0.1.0 has
    /// written.
    pub fn for_version_0_1() -> Self {
        let items = ItemSink { old: Some(Box::default()), ..ItemSink::default() };
        Self { items, ..Self::default() }
    }

    /// Returns the keys decoded since the last call.
    pub fn dumped(&mut self) -> Vec<DumpedKey> {
        self.items.dumped.as_mut().map_or_else(Vec::new, core::mem::take)
    }

    /// Returns the state decoded so far. Settings, users, libraries, definitions and the
    /// capacities of the nodes precede all keys. In dump mode, it has nothing else.
    pub const fn state(&self) -> &Replicated {
        &self.items.state
    }

    /// Returns the bytes held for an incomplete section, and for the part of a value that has been
    /// decoded but not stored or dumped.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len() + self.partial.as_ref().map_or(0, |item| item.value.buffered_bytes())
    }

    /// Returns whether the whole snapshot has been decoded.
    pub fn is_complete(&self) -> bool {
        self.stage == DecodeStage::End
    }

    /// Decodes the next bytes. The input may be split at any position.
    ///
    /// # Errors
    /// The input is not a snapshot or is damaged. The decoder must not be used afterwards.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.read(bytes).map_err(|error| self.refine_error(error))
    }

    /// Returns the restored state.
    ///
    /// # Errors
    /// The snapshot is truncated.
    pub fn finish(self) -> Result<State, SnapshotError> {
        if self.is_complete() {
            let mut state = State::from(self.items.state);
            if self.items.old.is_some() {
                protect_collections(&mut state);
            }
            Ok(state)
        } else {
            Err(self.refine_error(SnapshotError::Truncated))
        }
    }

    /// Reports a decoding error as `UnsupportedLevel` if this release does not support the
    /// snapshot's semantics level.
    fn refine_error(&self, error: SnapshotError) -> SnapshotError {
        let (level, known) = (self.items.state.level, SEMANTICS_LEVEL);
        if level > known { SnapshotError::UnsupportedLevel { level, known } } else { error }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let mut buffer = core::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut rest = &buffer[..];
        if self.stage == DecodeStage::Header {
            let Some((header, tail)) = rest.split_at_checked(MAGIC.len() + 1) else {
                self.buffer = buffer;
                return Ok(());
            };
            check_header(header)?;
            (self.stage, rest) = (DecodeStage::MachineSection, tail);
        }
        while self.stage != DecodeStage::End {
            let Some((header, tail)) = rest.split_at_checked(SECTION_HEADER_BYTES) else { break };
            let mut head = SectionReader(header);
            let (length, checksum) = (head.number(4)? as usize, head.u64()?);
            let Some((covered, after_section)) = tail.split_at_checked(length) else { break };
            if xxh3_64(covered) != checksum {
                return Err(SnapshotError::Damaged("a section does not match its checksum"));
            }
            self.section(SectionReader(covered))?;
            rest = after_section;
        }
        if self.stage == DecodeStage::End && !rest.is_empty() {
            return Err(SnapshotError::Damaged("trailing bytes after the end section"));
        }
        let read = buffer.len() - rest.len();
        buffer.drain(..read);
        self.buffer = buffer;
        Ok(())
    }

    fn section(&mut self, mut body: SectionReader<'_>) -> Result<(), SnapshotError> {
        let kind = Section::try_from(body.number(1)? as i32);
        let kind = kind.map_err(|_| SnapshotError::Damaged("unknown section kind"))?;
        if (kind == Section::Machine) != (self.stage == DecodeStage::MachineSection)
            || self.partial.is_some() != (kind == Section::Continuation)
        {
            return Err(OUT_OF_ORDER);
        }
        self.stage = DecodeStage::Sections;
        let items = &mut self.items;
        match kind {
            Section::Slot => self.partial = slot_section(items, &mut body)?,
            Section::Continuation => {
                self.partial = continuation_section(items, self.partial.take(), body.0)?;
            }
            Section::End => {
                let digest = body.number(16)?;
                body.end()?;
                // in dump mode, only the section checksums are verified
                let is_kept = items.dumped.is_none();
                if is_kept && digest != items.digest() && !is_incomplete() {
                    return Err(SnapshotError::Damaged("the state does not match its digest"));
                }
                items.dump_remaining_jobs();
                self.stage = DecodeStage::End;
            }
            Section::Row => row_section(items, &mut body)?,
            Section::Machine => {
                restore_machine(&mut items.state, decode(body.0)?)?;
                if let Some(old) = &mut items.old {
                    old.convert_machine(&mut items.state, decode(body.0)?);
                }
            }
            Section::Database => {
                let DatabaseRecord { db, swapped_at, flushed_at } = decode(body.0)?;
                items.state.keyspace.restore_database(database_number(db)?, swapped_at, flushed_at);
            }
            Section::Deletions => {
                let DeletionsRecord { known_from, latest } = decode(body.0)?;
                items.state.tombstones =
                    Tombstones::from_snapshot(known_from, pairs(&latest)?.collect());
            }
            Section::Settings => {
                if !items.state.settings.read(body.0) {
                    return Err(SnapshotError::Damaged("unknown setting id"));
                }
            }
            Section::Users => {
                let users = Users::read(body.0, &TABLE);
                items.state.users = users.ok_or(SnapshotError::Damaged("invalid ACL rule"))?;
            }
            Section::Library => restore_library(&mut items.state, body.0)?,
            Section::Gateway => restore_gateway(items, body.0)?,
            _ if items.dumped.is_some() => {} // a dump has none of the following
            Section::Subscription => restore_subscription(&mut items.state, &decode(body.0)?)?,
            Section::Waiter => restore_waiter(&mut items.state, decode(body.0)?)?,
            Section::LoadedScript | Section::EvaledScript => {
                let (scripts, is_evaled) =
                    (&mut items.state.scripts, kind == Section::EvaledScript);
                if scripts.can_fit(body.0) {
                    while scripts.evict_for(body.0, is_evaled).is_some() {}
                    scripts.add(sha1_hex(body.0), body.0, is_evaled);
                }
            }
        }
        Ok(())
    }
}

fn decode<M: Message + Default>(body: &[u8]) -> Result<M, SnapshotError> {
    M::decode(body).map_err(|_| INVALID_RECORD)
}

fn pairs(numbers: &[u64]) -> Result<impl Iterator<Item = (u64, u64)>, SnapshotError> {
    let (pairs, []) = numbers.as_chunks() else { return Err(INVALID_RECORD) };
    Ok(pairs.iter().map(|&[first, second]| (first, second)))
}

fn database_number(db: u32) -> Result<usize, SnapshotError> {
    u16::try_from(db).map(usize::from).map_err(|_| INVALID_RECORD)
}

fn check_header(header: &[u8]) -> Result<(), SnapshotError> {
    match header.split_last() {
        Some((&VERSION, magic)) if magic == MAGIC => Ok(()),
        Some((version, magic)) if magic == MAGIC => Err(SnapshotError::UnknownVersion(*version)),
        _ => Err(SnapshotError::NotASnapshot),
    }
}

fn restore_machine(state: &mut Replicated, record: MachineRecord) -> Result<(), SnapshotError> {
    if !is_injected(Canary::SnapshotLacksLevel) {
        state.level = record.level;
    }
    let (time, wall_offset) = (UnixMillis(record.time), WallOffset(record.wall_offset));
    state.stamp = Stamp { time, seed: record.seed, wall_offset };
    state.cluster_id =
        u128::from_le_bytes(record.cluster_id.try_into().map_err(|_| INVALID_RECORD)?);
    state.keyspace.set_hash_key(record.hash_key.try_into().map_err(|_| INVALID_RECORD)?);
    state.revision = if is_injected(Canary::SnapshotLacksTokens) { 0 } else { record.revision };
    (state.applied, state.last_time_us) = (record.applied, record.last_time_us);
    state.revision_lead =
        if is_injected(Canary::SnapshotLacksLead) { 0 } else { record.revision_lead };
    state.waiters.set_next_number(record.next_waiter);
    Ok(())
}

fn restore_library(state: &mut Replicated, body: &[u8]) -> Result<(), SnapshotError> {
    let library = Library::read(body).ok_or(SnapshotError::Damaged("invalid function library"))?;
    let name = library.name.clone();
    state.libraries.put(&name, Some(Arc::new(library)));
    Ok(())
}

fn restore_gateway(items: &mut ItemSink, mut body: &[u8]) -> Result<(), SnapshotError> {
    let record = GatewayRecord::decode_length_delimited(&mut body).map_err(|_| INVALID_RECORD)?;
    let dropped = record.dropped.map(DropReason::try_from).transpose();
    let gateway = Gateway {
        state: GatewayState { incarnation: record.incarnation, last_applied: record.last_applied },
        announced: record.announced,
        capacity_bytes: record.capacity_bytes,
        is_too_small: record.is_too_small,
        start_record: record.start_record,
        joined: if items.dumped.is_some() { Vec::new() } else { body.to_vec() },
        can_spill: record.can_spill,
        room_bytes: record.room_bytes,
        is_deleting: record.is_deleting,
        dropped: dropped.map_err(|_| INVALID_RECORD)?,
        unreachable_since: record.unreachable_since.map(UnixMillis),
    };
    items.state.gateways.insert(record.node, gateway);
    Ok(())
}

fn restore_waiter(state: &mut Replicated, record: WaiterRecord) -> Result<(), SnapshotError> {
    let WaiterRecord { number, node, incarnation, sequence, position, client, .. } = record;
    let source = RequestSource { node, incarnation, sequence, position, client };
    let number = if is_injected(Canary::WaitersReversed) { u64::MAX / 2 - number } else { number };
    let handler = record.argv.first().and_then(|name| TABLE.get(name)).map(|spec| spec.handler);
    let Some(Handler::Block { awaits, .. }) = handler else {
        return Err(SnapshotError::Damaged("a waiter has a non-blocking command"));
    };
    let db = database_number(record.db)?;
    let mut waiter = Waiter::new(source, db, &record.argv, record.deadline, &record.keys, awaits);
    (waiter.user, waiter.retry_at) = (record.user.map(Box::from), record.retry_at);
    if state.waiters.restore(number, waiter) {
        Ok(())
    } else {
        Err(SnapshotError::Damaged("duplicate waiter"))
    }
}

fn row_section(items: &mut ItemSink, body: &mut SectionReader<'_>) -> Result<(), SnapshotError> {
    let table = TableId::ALL.get(body.number(1)? as usize).copied();
    let table = table.ok_or(SnapshotError::Damaged("unknown system table"))?;
    let (deadline, length) = (body.u64()?, body.number(4)? as usize);
    let key = body.read_bytes(length)?;
    let mut row = Row { deadline, value: Arc::new(body.0.to_vec()) };
    let ItemSink { state, dumped, jobs, old, .. } = items;
    if let Some(old) = old {
        let Some(converted) = old.convert_row(state, (table, key, row))? else { return Ok(()) };
        row = converted;
    }
    match (table, dumped) {
        (_, None)
        | (
            TableId::QueueRules
            | TableId::Feeds
            | TableId::Indexes
            | TableId::IndexAliases
            | TableId::Shards
            | TableId::Load,
            _,
        ) => {}
        (TableId::PendingJobs, Some(dumped)) => {
            let job = PendingJob::decode(&row).ok_or(SnapshotError::Damaged("invalid job"))?;
            dumped.push(DumpedKey::continuation(jobs.add(&job), DumpedPart::Job));
            return Ok(());
        }
        (
            TableId::Sessions
            | TableId::BlockedSessions
            | TableId::Deliveries
            | TableId::IndexCenters
            | TableId::Batches
            | TableId::QueueNames
            | TableId::JobSessions
            | TableId::Pops
            | TableId::SetAsideLists
            | TableId::SuspendedClients,
            Some(_),
        ) => return Ok(()),
    }
    if table == TableId::Indexes {
        restore_index(state, key, &row, &Budget::unlimited())
            .ok_or(SnapshotError::Damaged("invalid index definition"))?;
    } else if table == TableId::IndexCenters {
        restore_center(state, key, &row).ok_or(SnapshotError::Damaged("invalid center"))?;
    }
    match state.tables.put(table, key.into(), Some(row)) {
        None => Ok(()),
        Some(_) => Err(SnapshotError::Damaged("duplicate row")),
    }
}

fn restore_subscription(
    state: &mut Replicated,
    record: &SubscriptionRecord,
) -> Result<(), SnapshotError> {
    let kind = SubscriptionKind::ALL.get(record.kind as usize).copied();
    let kind = kind.ok_or(SnapshotError::Damaged("unknown subscription kind"))?;
    for (node, client) in pairs(&record.subscribers)? {
        if state.subscriptions.add(kind, &record.name, Subscriber { node, client }).is_none() {
            return Err(SnapshotError::Damaged("duplicate subscription"));
        }
    }
    Ok(())
}

/// The destination of decoded keys: the state, or the list of dumped keys.
#[derive(Debug, Default)]
struct ItemSink {
    state: Replicated,
    /// The decoded keys in dump mode. They are returned to the caller instead of being stored.
    dumped: Option<Vec<DumpedKey>>,
    field_ttl_format: FieldTtlFormat,
    /// In dump mode, the pending jobs.
    jobs: UnwrittenJobs,
    /// Set if the snapshot is from version 0.1.0.
    old: Option<Box<OldParts>>,
}

impl ItemSink {
    /// Returns the digest that the snapshot must have recorded.
    fn digest(&mut self) -> u128 {
        match &mut self.old {
            Some(old) => old.digest(&mut self.state),
            None => self.state.digest(),
        }
    }

    /// In dump mode, takes the pending jobs to add to a key that has not expired.
    fn take_jobs(
        &mut self,
        db: usize,
        key: &[u8],
        expires_at: u64,
        type_name: TypeName,
    ) -> Option<QueueJobs> {
        if self.dumped.is_none() || expires_at <= self.state.stamp.time.0 {
            return None;
        }
        self.jobs.take(db, key, type_name == TypeName::List)
    }

    /// In dump mode, dumps the queues that consist of pending jobs only.
    fn dump_remaining_jobs(&mut self) {
        while let Some(((db, key), jobs)) = self.jobs.take_first() {
            self.dump_queue((db, key, NEVER), &List::default(), jobs);
        }
    }

    /// Dumps a whole list, with its pending jobs at both ends.
    fn dump_queue(
        &mut self,
        (db, key, at): (usize, Vec<u8>, u64),
        list: &List,
        mut jobs: QueueJobs,
    ) {
        let header = rdb::parts::header(tag::LIST_LARGE, list.len() + jobs.len());
        let (payload, expires_at) = (header.expect("a list has a header"), self.wall_time(at));
        let elements = list.iter_from(0).flat_map(rdb::parts::element).collect();
        self.dumped.as_mut().expect("only a dump has jobs").extend([
            DumpedKey { db, key, expires_at, role: 0, payload, part: DumpedPart::First },
            DumpedKey::continuation(Vec::new(), DumpedPart::Jobs(jobs.at(ListEnd::Left))),
            DumpedKey::continuation(elements, DumpedPart::Next),
            DumpedKey::continuation(Vec::new(), DumpedPart::Jobs(jobs.at(ListEnd::Right))),
        ]);
    }

    /// Converts a deadline to Unix time in milliseconds.
    fn wall_time(&self, at: u64) -> Option<u64> {
        let now = (at != NEVER).then(|| PostponedDeadlines::of(&self.state).now_for(at))?;
        Some(now.wall_offset.to_wall(UnixMillis(at)))
    }

    /// Stores or dumps a key.
    fn put(
        &mut self,
        db: usize,
        slot: u16,
        key: &[u8],
        record: Record,
    ) -> Result<(), SnapshotError> {
        let expires_at = self.wall_time(record.expires_at);
        let Some(dumped) = &mut self.dumped else {
            // the key counts as last used at the snapshot's time
            let lru_word = self.state.initial_lru().initial_word();
            let is_new = self.state.keyspace.restore_item(db, slot, key, record, lru_word);
            if self.state.keyspace.has_changed_keys() {
                index_restored_keys(&mut self.state, &Budget::unlimited());
            }
            return is_new.then_some(()).ok_or(MISPLACED);
        };
        let field = record.as_ref().value.as_ttl_hash().and_then(|it| it.first_deadline_from(0));
        let now = PostponedDeadlines::of(&self.state).now_for(field.map_or(NEVER, |(at, _)| at));
        if record.as_ref().is_live(now.time.0) && db != STAGING_DB {
            let role = record.role.map_or(0, KeyRole::byte);
            let payload = rdb::parts::whole(&record.value, now, self.field_ttl_format);
            let (key, part) = (key.to_vec(), DumpedPart::Whole);
            dumped.push(DumpedKey { db, key, expires_at, role, payload, part });
        }
        Ok(())
    }
}

/// An item whose value continues in the next section.
#[derive(Debug)]
struct PartialItem {
    db: usize,
    slot: u16,
    key: Vec<u8>,
    /// The item's metadata, with a placeholder value.
    record: Record,
    value: ValueDecoder,
    /// The value's tag, and its length in bytes or elements.
    tag: u8,
    length: usize,
    /// Whether a part of the value has been dumped.
    has_dumped_part: bool,
    /// In dump mode, the pending jobs to add to a list.
    jobs: QueueJobs,
}

impl PartialItem {
    /// Dumps the decoded part of a value that spans several sections. Returns false if the value is
    /// not dumped in parts.
    fn dump_part(&mut self, items: &mut ItemSink) -> bool {
        let expires_at = items.wall_time(self.record.expires_at);
        let Some(dumped) = &mut items.dumped else { return false };
        let (now, is_complete) = (items.state.last_stamp().now(), self.value.is_complete());
        if is_complete && !self.has_dumped_part {
            return false;
        }
        let mut parts = Vec::new();
        if let Some(header) = rdb::parts::header(self.tag, self.length + self.jobs.len()) {
            let mut jobs_at = |end| (Vec::new(), DumpedPart::Jobs(self.jobs.at(end)));
            if !self.has_dumped_part {
                parts.extend([(header, DumpedPart::First), jobs_at(ListEnd::Left)]);
            }
            let mut payload = Vec::new();
            self.value.drain(self.tag, &mut payload);
            parts.push((payload, DumpedPart::Next));
            parts.extend(is_complete.then(|| jobs_at(ListEnd::Right)));
        } else if let Some(deferred) = self.value.defer(now) {
            let blocks = deferred.iter_mut().flat_map(|value| value.take_blocks(is_complete));
            parts.extend(blocks.map(|block| (block, DumpedPart::Block)));
            if let Some(mut value) = deferred.take_if(|_| is_complete) {
                let now_for = |at| PostponedDeadlines::of(&items.state).now_for(at);
                value.prepare_hash(items.field_ttl_format, now_for);
                parts.push((Vec::new(), DumpedPart::Deferred(value)));
            }
        } else {
            return false;
        }
        self.has_dumped_part = true;
        let is_visible = self.record.expires_at > now.time.0 && self.db != STAGING_DB;
        let role = self.record.role.map_or(0, KeyRole::byte);
        for (payload, part) in parts.into_iter().filter(|_| is_visible) {
            let has_key = matches!(part, DumpedPart::First | DumpedPart::Deferred(_));
            let key = if has_key { self.key.clone() } else { Vec::new() };
            dumped.push(DumpedKey { db: self.db, key, expires_at, role, payload, part });
        }
        true
    }

    /// Stores the item if its value is complete. Otherwise returns the item.
    fn try_finish(mut self, items: &mut ItemSink) -> Result<Option<Self>, SnapshotError> {
        let is_dumped = self.dump_part(items);
        if !self.value.is_complete() {
            return Ok(Some(self));
        }
        if is_dumped {
            return Ok(None);
        }
        self.record.value = self.value.finish()?;
        if let Value::List(list) = &self.record.value
            && self.jobs.len() > 0
        {
            items.dump_queue((self.db, self.key, self.record.expires_at), list, self.jobs);
            return Ok(None);
        }
        items.put(self.db, self.slot, &self.key, self.record).map(|()| None)
    }
}

fn slot_section(
    items: &mut ItemSink,
    body: &mut SectionReader<'_>,
) -> Result<Option<PartialItem>, SnapshotError> {
    let db = body.number(2)? as usize;
    let slot = body.number(2)? as u16;
    if usize::from(slot) >= SLOTS {
        return Err(SnapshotError::Damaged("slot number out of range"));
    }
    let deleted_at = body.u64()?;
    if !is_injected(Canary::SnapshotLacksDeletions) {
        items.state.keyspace.restore_deletion(db, slot, deleted_at);
    }
    while !body.0.is_empty() {
        let (mut expires_at, modified_revision, fencing_token) =
            (body.u64()?, body.u64()?, body.u64()?);
        if is_injected(Canary::SnapshotLacksDeadlines) {
            expires_at = NEVER;
        }
        let kind = body.number(1)? as u8;
        let role = if kind & tag::HAS_ROLE == 0 { 0 } else { body.number(1)? as u8 };
        let (role, kind) = (KeyRole::from_byte(role), kind & !tag::HAS_ROLE);
        let (key, length) = (body.number(4)? as usize, body.number(4)? as usize);
        let (type_name, encoding) =
            TypeName::from_tag(kind).ok_or(SnapshotError::Damaged("unknown value type"))?;
        let first = match encoding.layout {
            Layout::Bytes | Layout::Tree => 0,
            Layout::NumberedTree | Layout::TwoTrees => body.u64()? as i64,
        };
        let key = body.read_bytes(key)?;
        let record = |value| Record { value, expires_at, modified_revision, fencing_token, role };
        let jobs = items.take_jobs(db, key, expires_at, type_name);
        if encoding.layout == Layout::Bytes && length <= body.0.len() && jobs.is_none() {
            // Most values are small, and need no buffer.
            let value =
                type_name.decode_bytes(kind, body.read_bytes(length)?).ok_or(INVALID_VALUE)?;
            items.put(db, slot, key, record(value))?;
            continue;
        }
        let mut value = ValueDecoder::new((type_name, encoding), length, first)?;
        body.0 = value.feed(body.0)?;
        let item = PartialItem {
            db,
            slot,
            key: key.to_vec(),
            record: record(Value::default()),
            value,
            tag: kind,
            length,
            has_dumped_part: false,
            jobs: jobs.unwrap_or_default(),
        };
        let partial = item.try_finish(items)?;
        if partial.is_some() {
            return Ok(partial);
        }
    }
    Ok(None)
}

fn continuation_section(
    items: &mut ItemSink,
    partial: Option<PartialItem>,
    chunk: &[u8],
) -> Result<Option<PartialItem>, SnapshotError> {
    let mut item = partial.ok_or(OUT_OF_ORDER)?;
    let rest = item.value.feed(chunk)?;
    if chunk.is_empty() || !rest.is_empty() {
        return Err(LENGTH_MISMATCH);
    }
    item.try_finish(items)
}
