//! Merges a queue from before a flush with the queue that clients have created since. The older
//! elements come first. An element that the later queue has too is not added twice, so an undo can
//! be repeated, and a list that the application has rebuilt stays as it is.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::LoadOutcome;
use crate::base::xxh3::xxh3_128;
use crate::state::State;
use crate::types::value::Value;
use crate::types::{ConsumerGroup, HashRepr, List, ListEnd, NodeLimits, Stream, StreamId};

/// The memory for counting one element of a list, in bytes.
const COUNTER_BYTES: usize = 64;

/// Checks that `older` has something to add to `later`, and charges the request for [`add_later`].
///
/// # Errors
/// The later value is kept, or the request has no memory for a copy of it.
pub(super) fn check(older: &Value, later: &Value, state: &State) -> Result<(), LoadOutcome> {
    let reserve = |bytes: usize| {
        let fits = bytes as u64 <= state.budget().available() && state.budget().try_reserve(bytes);
        fits.then_some(()).ok_or(LoadOutcome::NoRoom)
    };
    state.work().search(older.entries() + later.entries());
    state.work().add_bytes(older.used_bytes() + later.used_bytes());
    let has_more = match (older, later) {
        (Value::List(older), Value::List(later)) => {
            reserve(COUNTER_BYTES * older.len().min(later.len()))?;
            shared_ranks(older, later).len() < older.len()
        }
        (Value::Zset(older), Value::Zset(later)) => {
            older.as_ref().iter_from(0).any(|(member, _)| later.as_ref().score(member).is_none())
        }
        (Value::Hash(older), Value::Hash(later)) => {
            let has_ttls =
                [older, later].iter().any(|it| matches!(it.repr(), HashRepr::WithTtl(_)));
            !has_ttls && older.iter().any(|(field, _)| later.as_ref().get(field).is_none())
        }
        (Value::Stream(older), Value::Stream(later)) => {
            let first = later.first().map_or_else(|| later.header().last_id, |entry| entry.id);
            first == StreamId::MIN || first > older.header().last_id
        }
        _ => false,
    };
    if has_more { reserve(2 * later.used_bytes()) } else { Err(LoadOutcome::Kept) }
}

/// Looks for all elements of `part` in `later`. In a list, they must be consecutive, and start at
/// or after `rank`. Returns the rank for the next part.
pub(super) fn find_part(part: &Value, later: &Value, rank: usize, state: &State) -> Option<usize> {
    match (part, later) {
        (Value::List(part), Value::List(later)) if rank < later.len() => {
            let mut elements = part.iter_from(0);
            let mut rest = later.iter_from(rank).inspect(|element| {
                state.work().visit(1);
                state.work().add_bytes(element.len());
            });
            let first = elements.next()?;
            let start = rank + rest.position(|element| element == first)?;
            elements.all(|element| rest.next() == Some(element)).then_some(start + part.len())
        }
        (Value::Zset(members), Value::Zset(later)) => {
            state.work().search(part.entries());
            let mut members = members.as_ref().iter_from(0);
            members.all(|(member, _)| later.as_ref().score(member).is_some()).then_some(0)
        }
        _ => None,
    }
}

/// Adds the elements of `later` to `older`. [`check`] must have accepted the two values.
pub(super) fn add_later(older: &mut Value, later: &Value, grows_right: bool) {
    match (older, later) {
        (Value::List(older), Value::List(later)) => {
            older.remove_all(&shared_ranks(older, later));
            if grows_right {
                later.iter_from(0).for_each(|element| older.push(ListEnd::Right, element));
            } else {
                later.iter_back_from(later.len()).for_each(|it| older.push(ListEnd::Left, it));
            }
        }
        (Value::Zset(older), Value::Zset(later)) => {
            later.as_ref().iter_from(0).for_each(|(member, score)| _ = older.set(member, score));
        }
        (Value::Hash(older), Value::Hash(later)) => {
            later.iter().for_each(|(field, value)| _ = older.set(field, value));
        }
        (Value::Stream(older), Value::Stream(later)) => add_later_stream(older, later),
        _ => unreachable!("only queues of the same type are merged"),
    }
}

/// Returns the ranks of the elements of `older` that `later` has too. Each element of `later`
/// matches at most one.
fn shared_ranks(older: &List, later: &List) -> Vec<usize> {
    let shorter = if older.len() < later.len() { older } else { later };
    let mut counts: BTreeMap<u128, u32> = BTreeMap::new();
    counts.extend(shorter.iter_from(0).map(|element| (xxh3_128(element), 0)));
    for element in later.iter_from(0) {
        counts.entry(xxh3_128(element)).and_modify(|count| *count += 1);
    }
    let shared = older.iter_from(0).enumerate().filter_map(|(rank, element)| {
        let count = counts.get_mut(&xxh3_128(element))?;
        *count = count.checked_sub(1)?;
        Some(rank)
    });
    shared.collect()
}

fn add_later_stream(older: &mut Stream, later: &Stream) {
    let (before, after) = (older.header(), later.header());
    let last_entry = older.last().map_or(StreamId::MIN, |entry| entry.id);
    for entry in later.range(StreamId::MIN, StreamId::MAX) {
        let pairs: Vec<_> = entry.fields().collect();
        let fields: Vec<&[u8]> = pairs.iter().flat_map(|(name, value)| [&**name, value]).collect();
        older.add(entry.id, &fields, NodeLimits::DEFAULT);
    }
    let mut header = older.header();
    header.last_id = before.last_id.max(after.last_id);
    header.max_deleted_id = before.max_deleted_id.max(after.max_deleted_id);
    header.entries_added = before.entries_added.saturating_add(after.entries_added);
    older.set_header(header);

    for (name, from) in later.metadata.groups() {
        let read = from.entries_read.filter(|_| from.last_delivered > before.last_id);
        let read = read.map(|read| read.saturating_add(before.entries_added));
        let mut group = match older.metadata.group(&name) {
            Some(group) => group,
            None => older.metadata.add_group(&name, from.last_delivered, read),
        };
        // A group has one position. If it has older entries to read, it reads the later ones again.
        if (last_entry..from.last_delivered).contains(&group.last_delivered) {
            (group.last_delivered, group.entries_read) = (from.last_delivered, read);
            older.metadata.set_group(&name, &group);
        }
        copy_consumers((later, &from), (older, &group));
    }
}

/// Copies the consumers and the pending entries of a group.
fn copy_consumers(
    (Stream { metadata: source, .. }, from): (&Stream, &ConsumerGroup),
    (Stream { metadata: target, .. }, to): (&mut Stream, &ConsumerGroup),
) {
    for (name, consumer) in source.consumers(from) {
        let mut copy = match target.consumer(to, name) {
            Some(known) => known,
            None => target.add_consumer(to, name, consumer.seen_at),
        };
        (copy.seen_at, copy.active_at) = (consumer.seen_at, consumer.active_at);
        target.set_consumer(name, &copy);
        for it in source.owned(&consumer, StreamId::MIN).filter_map(|id| source.pending(from, id)) {
            target.deliver(&copy, it.id, it.delivered_at, it.deliveries);
        }
    }
    for pending in source.released(from).filter_map(|id| source.pending(from, id)) {
        target.release(to, pending.id, pending.deliveries);
    }
}
