//! Encodes and decodes streams in RDB format.
//!
//! A stream starts with one listpack per node. The first entry of each listpack holds the field
//! names that most entries share. The stream's IDs and counters follow, and then its consumer
//! groups with their pending entries.
//!
//! Before Redis 8.8, every pending entry has an owner. Entries that were released with XNACK are
//! therefore written as owned by a consumer with an empty name, with a delivery time of 0. This
//! makes them immediately claimable in Redis as well.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::read::{DecodeCharges, RdbDecoder};
use super::write::{put_bytes, put_length, put_string};
use super::{Element, listpack, rdb_type};
use crate::base::number::{int_bytes, parse_int};
use crate::base::stamp::{UnixMillis, WallOffset};
use crate::types::{Consumer, ConsumerGroup, NodeLimits, Stream, StreamEntry, StreamId};

/// Guards against decompression bombs. A listpack stores shared field names once, but the decoder
/// expands them for every entry. This is the maximum ratio of the expanded names' total size to the
/// size of the listpack. A listpack whose entry count does not exceed this value is always within
/// the limit.
const NAME_EXPANSION_MAX: usize = 1024;
/// The value of a group's `entries-read` counter when it is unknown.
const ENTRIES_READ_UNKNOWN: u64 = u64::MAX;
/// The memory in bytes that decoding needs for each field of an entry.
const FIELD_BYTES: usize = 192;
/// The size in bytes of a metadata record, or of a pending ID in a temporary map.
const RECORD_BYTES: usize = 64;

bitflags::bitflags! {
    /// The flags that precede each entry of a node.
    #[derive(Clone, Copy)]
    struct EntryFlags: i64 {
        const DELETED = 1;
        /// The entry uses the field names at the start of the node.
        const SAME_FIELDS = 2;
    }
}

// ---- Encoding ----

/// Redis 7.0 cannot read the result if `has_active_times` is set.
pub(super) fn put_stream(
    out: &mut Vec<u8>,
    stream: &Stream,
    wall_offset: WallOffset,
    has_active_times: bool,
) {
    let (mut nodes, mut count, mut node) = (Vec::new(), 0, Vec::new());
    let mut put_node = |node: &mut Vec<StreamEntry<'_>>| {
        count += u64::from(!node.is_empty());
        put_entries(&mut nodes, node);
        node.clear();
    };
    let mut starts = stream.node_starts().peekable();
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        if starts.next_if(|start| *start <= entry.id).is_some() || node.len() >= NAME_EXPANSION_MAX
        {
            put_node(&mut node);
        }
        node.push(entry);
    }
    put_node(&mut node);
    out.push(if has_active_times {
        rdb_type::STREAM_LISTPACKS_3
    } else {
        rdb_type::STREAM_LISTPACKS_2
    });
    put_length(out, count);
    out.append(&mut nodes);
    let first = stream.first().map_or(StreamId::MIN, |entry| entry.id);
    put_metadata(out, stream, (stream.len(), first), wall_offset, has_active_times);
}

/// Appends a node that contains `entries`. Does nothing if `entries` is empty.
pub(super) fn put_entries(out: &mut Vec<u8>, entries: &[StreamEntry<'_>]) {
    if let Some(first) = entries.first() {
        put_bytes(out, &encode_id(first.id));
        put_bytes(out, &encode_node(entries));
    }
}

/// Appends the data that follows a stream's nodes. `length` is the number of entries and `first` is
/// the ID of the first entry.
pub(super) fn put_metadata(
    out: &mut Vec<u8>,
    stream: &Stream,
    (length, first): (usize, StreamId),
    wall_offset: WallOffset,
    has_active_times: bool,
) {
    let header = stream.header();
    put_length(out, length as u64);
    [header.last_id, first, header.max_deleted_id].iter().for_each(|id| put_id(out, *id));
    put_length(out, header.entries_added);
    put_length(out, stream.metadata.group_count() as u64);
    for (name, group) in stream.metadata.groups() {
        put_string(out, &name);
        put_group(out, stream, &group, wall_offset, has_active_times);
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn encode_id(id: StreamId) -> [u8; 16] {
    id.to_bits().to_be_bytes()
}

/// Encodes entries as a listpack.
fn encode_node(entries: &[StreamEntry<'_>]) -> Vec<u8> {
    let mut out = listpack::ListpackWriter::new();
    let mut put = |number: i64| out.put(&int_bytes(number));
    let Some(first) = entries.first() else { return Vec::new() };
    put(entries.len() as i64);
    put(0); // the number of deleted entries
    put(first.fields().count() as i64);
    first.fields().for_each(|(name, _)| out.put(&name));
    out.put(b"0");
    for entry in entries {
        let count = entry.fields().count() as i64;
        let has_same_fields =
            entry.fields().map(|(name, _)| name).eq(first.fields().map(|(name, _)| name));
        let flags = if has_same_fields { EntryFlags::SAME_FIELDS } else { EntryFlags::empty() };
        let (ms, seq) = (entry.id.ms - first.id.ms, entry.id.seq.wrapping_sub(first.id.seq));
        [flags.bits(), ms as i64, seq as i64]
            .iter()
            .for_each(|number| out.put(&int_bytes(*number)));
        if !has_same_fields {
            out.put(&int_bytes(count));
        }
        for (name, value) in entry.fields() {
            if !has_same_fields {
                out.put(&name);
            }
            out.put(&value);
        }
        out.put(&int_bytes(if has_same_fields { count + 3 } else { 2 * count + 4 }));
    }
    out.finish()
}

fn put_group(
    out: &mut Vec<u8>,
    stream: &Stream,
    group: &ConsumerGroup,
    wall_offset: WallOffset,
    has_active_times: bool,
) {
    let metadata = &stream.metadata;
    let wall = |at| wall_offset.to_wall(UnixMillis(at));
    put_id(out, group.last_delivered);
    put_length(out, group.entries_read.unwrap_or(ENTRIES_READ_UNKNOWN));
    put_length(out, metadata.pending_count(group) as u64);
    for pending in metadata.pending_from(group, StreamId::MIN) {
        out.extend_from_slice(&encode_id(pending.id));
        let at =
            if pending.is_released() { pending.delivered_at } else { wall(pending.delivered_at) };
        out.extend_from_slice(&at.to_le_bytes());
        put_length(out, pending.deliveries);
    }
    let released: Vec<StreamId> = metadata.released(group).collect();
    let is_synthetic = !released.is_empty() && metadata.consumer(group, b"").is_none();
    let synthetic = is_synthetic.then_some((&b""[..], None));
    let consumers = metadata.consumers(group).map(|(name, consumer)| (name, Some(consumer)));
    put_length(out, (metadata.consumer_count(group) + usize::from(is_synthetic)) as u64);
    for (name, consumer) in synthetic.into_iter().chain(consumers) {
        put_string(out, name);
        out.extend_from_slice(&consumer.map_or(0, |consumer| wall(consumer.seen_at)).to_le_bytes());
        if has_active_times {
            let at = consumer.and_then(|consumer| consumer.active_at);
            out.extend_from_slice(&at.map_or(u64::MAX, wall).to_le_bytes());
        }
        let owned = consumer.iter().flat_map(|consumer| metadata.owned(consumer, StreamId::MIN));
        let unowned = released.iter().copied().filter(|_| name.is_empty());
        let ids: Vec<StreamId> = owned.chain(unowned).collect();
        put_length(out, ids.len() as u64);
        ids.iter().for_each(|id| out.extend_from_slice(&encode_id(*id)));
    }
}

// ---- Decoding ----

/// Reads a stream of the given RDB type into `stream`. Returns `None` if it is malformed. A part
/// repeats the counters, the group and the consumer that the previous part has ended in.
pub(super) fn read_stream(
    reader: &mut RdbDecoder<'_, '_>,
    stream: &mut Stream,
    kind: u8,
    wall_offset: WallOffset,
) -> Option<()> {
    let mut last_added = stream.header().last_id;
    reader.each(|reader| {
        let first = decode_id(reader.string()?.as_ref().try_into().ok()?);
        last_added = read_node(stream, (first, last_added), &reader.string()?, reader.charges)?;
        Some(())
    })?;
    if reader.is_at_end_of_part() {
        return Some(());
    }
    let length = reader.count()?;
    let last = id(reader)?;
    let has_length =
        stream.len() as u64 == length || reader.is_part() && length > stream.len() as u64;
    (has_length && last_added <= last).then_some(())?;
    let mut header = stream.header();
    (header.last_id, header.entries_added) = (last, length);
    if kind != rdb_type::STREAM_LISTPACKS {
        id(reader)?; // the first ID, which can be derived from the entries
        (header.max_deleted_id, header.entries_added) = (id(reader)?, reader.count()?);
    }
    stream.set_header(header);
    reader.each(|reader| read_group(reader, stream, kind, wall_offset))
}

fn decode_id(bytes: [u8; 16]) -> StreamId {
    StreamId::from_bits(u128::from_be_bytes(bytes))
}

fn id(reader: &mut RdbDecoder<'_, '_>) -> Option<StreamId> {
    Some(StreamId { ms: reader.count()?, seq: reader.count()? })
}

/// Adds the live entries of a listpack to `stream`. Their IDs must be greater than `last`. Returns
/// the ID of the last entry added.
fn read_node(
    stream: &mut Stream,
    (first, mut last): (StreamId, StreamId),
    bytes: &[u8],
    charges: DecodeCharges<'_>,
) -> Option<StreamId> {
    let mut entries = listpack::ListpackReader::new(bytes)?;
    let DecodeCharges { budget, work } = charges;
    let mut next_element = || entries.next_entry()?.inspect(|_| work.visit(1));
    let number = |encoded: Element<'_>| parse_int(&encoded);
    let count = number(next_element()?)?.checked_add(number(next_element()?)?)?;
    let fields = usize::try_from(number(next_element()?)?).ok()?;
    budget.try_reserve_temporary(fields.min(bytes.len()) * FIELD_BYTES).then_some(())?;
    let names: Vec<Element<'_>> = (0..fields).map(|_| next_element()).collect::<Option<_>>()?;
    (number(next_element()?)? == 0).then_some(())?;
    let name_bytes: usize = names.iter().map(|name| name.len()).sum();
    let mut expansions_left = NAME_EXPANSION_MAX.saturating_mul(bytes.len()) / name_bytes.max(1);
    let mut limits = NodeLimits::NEW_NODE;
    for _ in 0..count {
        let flags = EntryFlags::from_bits_truncate(number(next_element()?)?);
        let (ms, seq) = (number(next_element()?)? as u64, number(next_element()?)? as u64);
        let id = StreamId { ms: first.ms.wrapping_add(ms), seq: first.seq.wrapping_add(seq) };
        let mut elements: Vec<Element<'_>> = Vec::new();
        if flags.contains(EntryFlags::SAME_FIELDS) {
            expansions_left = expansions_left.checked_sub(1)?;
            work.add_bytes(name_bytes);
            for name in &names {
                elements.extend([name.clone(), next_element()?]);
            }
        } else {
            let fields = usize::try_from(number(next_element()?)?).ok()?;
            budget.try_reserve_temporary(fields.min(bytes.len()) * FIELD_BYTES).then_some(())?;
            for _ in 0..fields.checked_mul(2)? {
                elements.push(next_element()?);
            }
        }
        next_element()?; // the entry's element count
        if flags.contains(EntryFlags::DELETED) {
            continue;
        }
        (id > last && !elements.is_empty()).then_some(())?;
        last = id;
        let fields: Vec<&[u8]> = elements.iter().map(|element| &**element).collect();
        let stored = |stream: &Stream| stream.entries().bytes() + stream.metadata.records().bytes();
        let before = stored(stream);
        budget
            .try_reserve_temporary(2 * fields.iter().map(|element| element.len()).sum::<usize>())
            .then_some(())?;
        stream.add(id, &fields, core::mem::replace(&mut limits, NodeLimits::NONE));
        charges.try_add_element(stored(stream).saturating_sub(before), 1).then_some(())?;
    }
    entries.next_entry()?.is_none().then_some(last)
}

fn read_group(
    reader: &mut RdbDecoder<'_, '_>,
    stream: &mut Stream,
    kind: u8,
    wall_offset: WallOffset,
) -> Option<()> {
    let (name, last) = (reader.string()?, id(reader)?);
    let read = match kind {
        rdb_type::STREAM_LISTPACKS => stream.added_up_to(last),
        _ => Some(reader.count()?).filter(|read| *read != ENTRIES_READ_UNKNOWN),
    };
    reader.charges.try_add_element(name.len() + RECORD_BYTES, 2).then_some(())?;
    let group = match stream.metadata.group(&name) {
        Some(group) => reader.is_part().then_some(group)?,
        None => stream.metadata.add_group(&name, last, read),
    };
    let (mut pending, mut owned) = (BTreeMap::new(), BTreeMap::new());
    reader.each(|reader| {
        let id = decode_id(reader.array()?);
        reader.charges.work.insert(1);
        pending.insert(id, (u64::from_le_bytes(reader.array()?), reader.count()?));
        reader.charges.budget.try_reserve(4 * RECORD_BYTES).then_some(())
    })?;
    if !reader.is_at_end_of_part() {
        reader.each(|reader| {
            let (consumer, has_name) = read_consumer(reader, stream, &group, kind, wall_offset)?;
            reader.each(|reader| {
                let id = decode_id(reader.array()?);
                let (at, deliveries) = match pending.remove(&id) {
                    None if reader.is_part() => {
                        reader.charges.try_add_element(RECORD_BYTES, 3).then_some(())?;
                        // An estimate of the size decodes each part without the earlier ones.
                        let Some(earlier) = stream.metadata.pending(&group, id) else {
                            return Some(());
                        };
                        (earlier.delivered_at, earlier.deliveries)
                    }
                    delivery => delivery?,
                };
                match consumer.filter(|_| at > 0 || has_name) {
                    Some(consumer) => drop(owned.insert(id, (consumer, at, deliveries))),
                    None => stream.metadata.release(&group, id, deliveries),
                }
                Some(())
            })
        })?;
    }
    // RDB does not record the order of deliveries within a millisecond, so use ID order.
    for (id, (consumer, at, deliveries)) in owned {
        stream.metadata.deliver(&consumer, id, wall_offset.to_log(at).0, deliveries);
    }
    (pending.is_empty() || reader.is_at_end_of_part()).then_some(())?;
    for (id, (at, deliveries)) in pending {
        stream.metadata.add_unowned(&group, id, at, deliveries);
    }
    Some(())
}

/// Reads and adds a consumer, without its pending entries. Returns the consumer unless it only
/// stands for released entries, and whether it has a name.
fn read_consumer(
    reader: &mut RdbDecoder<'_, '_>,
    stream: &mut Stream,
    group: &ConsumerGroup,
    kind: u8,
    wall_offset: WallOffset,
) -> Option<(Option<Consumer>, bool)> {
    let log_time = |at| wall_offset.to_log(at).0;
    let (name, seen) = (reader.string()?, u64::from_le_bytes(reader.array()?));
    let active = match kind {
        rdb_type::STREAM_LISTPACKS_3 => u64::try_from(i64::from_le_bytes(reader.array()?)).ok(),
        _ => Some(seen),
    };
    reader.charges.try_add_element(name.len() + RECORD_BYTES, 3).then_some(())?;
    let consumer = match stream.metadata.consumer(group, &name) {
        None if name.is_empty() && seen == 0 => None,
        None => {
            let mut consumer = stream.metadata.add_consumer(group, &name, log_time(seen));
            consumer.active_at = active.map(log_time);
            stream.metadata.set_consumer(&name, &consumer);
            Some(consumer)
        }
        known => reader.is_part().then_some(known)?,
    };
    Some((consumer, !name.is_empty()))
}
