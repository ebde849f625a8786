//! Streams as Redis has them in its RDB files: a listpack for each node, whose first entry says what fields most of them have;
//! then ids and counts; then groups, with what is pending and with whom. To Redis before 8.8 that is always somebody: what consumers have
//! given back is written as if one without a name had it since the beginning of time. Whoever claims it gets it at once there, too.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::read::Reader;
use super::write::{put_bytes, put_length, put_string};
use super::{kind, listpack};
use crate::base::budget::Budget;
use crate::base::number::{int_bytes, parse_int};
use crate::base::stamp::{UnixMillis, WallOffset};
use crate::types::{Entry, Group, Id, NodeLimits, Stream};

/// A listpack stores shared field names once, but they are processed again for each entry. This limits the bytes processed, as a multiple
/// of the listpack's size. A listpack of no more entries than this always passes.
const NAME_EXPANSION_MAX: usize = 1024;
/// Stands for a count that nobody knows.
const UNKNOWN: u64 = u64::MAX;
/// Bytes that decoding needs for each field of an entry.
const FIELD_BYTES: usize = 192;
/// Bytes of a record in the ledger, or of a pending id in a table.
const RECORD_BYTES: usize = 64;

bitflags::bitflags! {
    /// The flags in front of each entry of a node.
    #[derive(Clone, Copy)]
    struct EntryFlags: i64 {
        const DELETED = 1;
        /// The entry has the field names that the node begins with.
        const SAME_FIELDS = 2;
    }
}

// ---- from a stream to bytes ----------------------------------------------------------------------------------------

pub(super) fn put_stream(out: &mut Vec<u8>, stream: &Stream, wall_offset: WallOffset) {
    let (mut nodes, mut count, mut node) = (Vec::new(), 0, Vec::new());
    let mut put_node = |node: &mut Vec<Entry<'_>>| {
        count += u64::from(!node.is_empty());
        put_entries(&mut nodes, node);
        node.clear();
    };
    let mut starts = stream.node_starts().peekable();
    for entry in stream.range(Id::MIN, Id::MAX) {
        if starts.next_if(|start| *start <= entry.id).is_some() || node.len() >= NAME_EXPANSION_MAX
        {
            put_node(&mut node);
        }
        node.push(entry);
    }
    put_node(&mut node);
    out.push(kind::STREAM_LISTPACKS_2);
    put_length(out, count);
    out.append(&mut nodes);
    let first = stream.first().map_or(Id::MIN, |entry| entry.id);
    put_metadata(out, stream, (stream.len(), first), wall_offset);
}

/// Appends one node with these entries, if there are any.
pub(super) fn put_entries(out: &mut Vec<u8>, entries: &[Entry<'_>]) {
    if let Some(first) = entries.first() {
        put_bytes(out, &raw(first.id));
        put_bytes(out, &packed(entries));
    }
}

/// Appends what follows the nodes of a stream that has `length` entries, the first of which has the ID `first`.
pub(super) fn put_metadata(
    out: &mut Vec<u8>,
    stream: &Stream,
    (length, first): (usize, Id),
    wall_offset: WallOffset,
) {
    let head = stream.head();
    put_length(out, length as u64);
    [head.last, first, head.deleted].iter().for_each(|id| put_id(out, *id));
    put_length(out, head.added);
    put_length(out, stream.ledger.group_count() as u64);
    for (name, group) in stream.ledger.groups() {
        put_string(out, &name);
        put_group(out, stream, &group, wall_offset);
    }
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn raw(id: Id) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

/// The listpack of some entries.
fn packed(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut out = listpack::Writer::new();
    let mut put = |number: i64| out.put(&int_bytes(number));
    let Some(first) = entries.first() else { return Vec::new() };
    put(entries.len() as i64);
    put(0); // none of them was deleted
    put(first.fields().count() as i64);
    first.fields().for_each(|(name, _)| out.put(&name));
    out.put(b"0");
    for entry in entries {
        let count = entry.fields().count() as i64;
        let is_same = entry.fields().map(|(name, _)| name).eq(first.fields().map(|(name, _)| name));
        let flags = if is_same { EntryFlags::SAME_FIELDS } else { EntryFlags::empty() };
        let (ms, seq) = (entry.id.ms - first.id.ms, entry.id.seq.wrapping_sub(first.id.seq));
        [flags.bits(), ms as i64, seq as i64]
            .iter()
            .for_each(|number| out.put(&int_bytes(*number)));
        if !is_same {
            out.put(&int_bytes(count));
        }
        for (name, value) in entry.fields() {
            if !is_same {
                out.put(&name);
            }
            out.put(&value);
        }
        out.put(&int_bytes(if is_same { count + 3 } else { 2 * count + 4 }));
    }
    out.finish()
}

fn put_group(out: &mut Vec<u8>, stream: &Stream, group: &Group, wall_offset: WallOffset) {
    let ledger = &stream.ledger;
    let wall = |at| wall_offset.to_wall(UnixMillis(at));
    put_id(out, group.last);
    put_length(out, group.read.unwrap_or(UNKNOWN));
    put_length(out, ledger.pending_count(group) as u64);
    for pending in ledger.pending_from(group, Id::MIN) {
        out.extend_from_slice(&raw(pending.id));
        let at = if pending.is_given_back() { pending.at } else { wall(pending.at) };
        out.extend_from_slice(&at.to_le_bytes());
        put_length(out, pending.deliveries);
    }
    let given_back: Vec<Id> = ledger.given_back(group).collect();
    let is_made_up = !given_back.is_empty() && ledger.consumer(group, b"").is_none();
    let made_up = is_made_up.then_some((&b""[..], None));
    let consumers = ledger.consumers(group).map(|(name, consumer)| (name, Some(consumer)));
    put_length(out, (ledger.consumer_count(group) + usize::from(is_made_up)) as u64);
    for (name, consumer) in made_up.into_iter().chain(consumers) {
        put_string(out, name);
        out.extend_from_slice(&consumer.map_or(0, |consumer| wall(consumer.seen)).to_le_bytes());
        let owned = consumer.iter().flat_map(|consumer| ledger.owned(consumer, Id::MIN));
        let more = given_back.iter().copied().filter(|_| name.is_empty());
        let ids: Vec<Id> = owned.chain(more).collect();
        put_length(out, ids.len() as u64);
        ids.iter().for_each(|id| out.extend_from_slice(&raw(*id)));
    }
}

// ---- from bytes to a stream ----------------------------------------------------------------------------------------

/// Reads a stream of this type; none if it is none.
pub(super) fn read_stream(
    from: &mut Reader<'_, '_>,
    kind: u8,
    wall_offset: WallOffset,
) -> Option<Stream> {
    let (mut stream, mut last_added) = (Stream::default(), Id::MIN);
    for _ in 0..from.count()? {
        let first = of_raw(from.string()?.as_ref().try_into().ok()?);
        last_added = add_packed(&mut stream, (first, last_added), &from.string()?, from.budget)?;
    }
    let length = from.count()?;
    let last = id(from)?;
    (stream.len() as u64 == length && last_added <= last).then_some(())?;
    let mut head = stream.head();
    (head.last, head.added) = (last, length);
    if kind != kind::STREAM_LISTPACKS {
        id(from)?; // the first one, which follows from the entries
        (head.deleted, head.added) = (id(from)?, from.count()?);
    }
    stream.set_head(head);
    for _ in 0..from.count()? {
        read_group(from, &mut stream, kind, wall_offset)?;
    }
    Some(stream)
}

fn of_raw(bytes: [u8; 16]) -> Id {
    let both = u128::from_be_bytes(bytes);
    Id { ms: (both >> 64) as u64, seq: both as u64 }
}

fn id(from: &mut Reader<'_, '_>) -> Option<Id> {
    Some(Id { ms: from.count()?, seq: from.count()? })
}

/// Adds the entries of a listpack that are not deleted, behind `last`; answers the last one's id.
fn add_packed(
    stream: &mut Stream,
    (first, mut last): (Id, Id),
    bytes: &[u8],
    budget: &Budget,
) -> Option<Id> {
    type Word<'a> = Cow<'a, [u8]>;
    let mut entries = listpack::Entries::new(bytes)?;
    let mut word = || entries.next()?;
    let number = |word: Word<'_>| parse_int(&word);
    let count = number(word()?)?.checked_add(number(word()?)?)?;
    let fields = usize::try_from(number(word()?)?).ok()?;
    budget.admits_briefly(fields.min(bytes.len()) * FIELD_BYTES).then_some(())?;
    let names: Vec<Word<'_>> = (0..fields).map(|_| word()).collect::<Option<_>>()?;
    (number(word()?)? == 0).then_some(())?;
    let name_bytes: usize = names.iter().map(|name| name.len()).sum();
    let mut expansions_left = NAME_EXPANSION_MAX.saturating_mul(bytes.len()) / name_bytes.max(1);
    let mut limits = NodeLimits::NEW_NODE;
    for _ in 0..count {
        let flags = EntryFlags::from_bits_truncate(number(word()?)?);
        let (ms, seq) = (number(word()?)? as u64, number(word()?)? as u64);
        let id = Id { ms: first.ms.wrapping_add(ms), seq: first.seq.wrapping_add(seq) };
        let mut words: Vec<Word<'_>> = Vec::new();
        if flags.contains(EntryFlags::SAME_FIELDS) {
            expansions_left = expansions_left.checked_sub(1)?;
            for name in &names {
                words.extend([name.clone(), word()?]);
            }
        } else {
            let fields = usize::try_from(number(word()?)?).ok()?;
            budget.admits_briefly(fields.min(bytes.len()) * FIELD_BYTES).then_some(())?;
            for _ in 0..fields.checked_mul(2)? {
                words.push(word()?);
            }
        }
        word()?; // how many words that was
        if flags.contains(EntryFlags::DELETED) {
            continue;
        }
        (id > last && !words.is_empty()).then_some(())?;
        last = id;
        let words: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
        let stored = |stream: &Stream| stream.entries().bytes() + stream.ledger.records().bytes();
        let before = stored(stream);
        budget
            .admits_briefly(2 * words.iter().map(|word| word.len()).sum::<usize>())
            .then_some(())?;
        stream.add(id, &words, core::mem::replace(&mut limits, NodeLimits::NONE));
        budget.admits_element(stored(stream).saturating_sub(before), 1).then_some(())?;
    }
    entries.next()?.is_none().then_some(last)
}

fn read_group(
    from: &mut Reader<'_, '_>,
    stream: &mut Stream,
    kind: u8,
    wall_offset: WallOffset,
) -> Option<()> {
    let log_time = |at| wall_offset.to_log(at).0;
    let (name, last) = (from.string()?, id(from)?);
    let read = match kind {
        kind::STREAM_LISTPACKS => stream.added_up_to(last),
        _ => Some(from.count()?).filter(|read| *read != UNKNOWN),
    };
    stream.ledger.group(&name).is_none().then_some(())?;
    from.budget.admits_element(name.len() + RECORD_BYTES, 2).then_some(())?;
    let group = stream.ledger.add_group(&name, last, read);
    let (mut pending, mut owned) = (BTreeMap::new(), BTreeMap::new());
    for _ in 0..from.count()? {
        let id = of_raw(from.array()?);
        from.budget.admits(4 * RECORD_BYTES).then_some(())?;
        pending.insert(id, (u64::from_le_bytes(from.array()?), from.count()?));
    }
    for _ in 0..from.count()? {
        let (name, seen) = (from.string()?, u64::from_le_bytes(from.array()?));
        let active = match kind {
            kind::STREAM_LISTPACKS_3 => u64::try_from(i64::from_le_bytes(from.array()?)).ok(),
            _ => Some(seen),
        };
        stream.ledger.consumer(&group, &name).is_none().then_some(())?;
        from.budget.admits_element(name.len() + RECORD_BYTES, 3).then_some(())?;
        let is_made_up = name.is_empty() && seen == 0;
        let consumer = (!is_made_up).then(|| {
            let mut consumer = stream.ledger.add_consumer(&group, &name, log_time(seen));
            consumer.active = active.map(log_time);
            stream.ledger.set_consumer(&name, &consumer);
            consumer
        });
        for _ in 0..from.count()? {
            let id = of_raw(from.array()?);
            let (at, deliveries) = pending.remove(&id)?;
            match consumer.filter(|_| at > 0 || !name.is_empty()) {
                Some(consumer) => drop(owned.insert(id, (consumer, at, deliveries))),
                None => stream.ledger.give_back(&group, id, deliveries),
            }
        }
    }
    // Who had what first in a millisecond is not written: it is in the order of ids from now on.
    for (id, (consumer, at, deliveries)) in owned {
        stream.ledger.deliver(&consumer, id, log_time(at), deliveries);
    }
    pending.is_empty().then_some(())
}
