//! Merges a collection from before a flush with the one that clients have created since. The older
//! elements come first. If both have a field or a member, it keeps its later value or score, unless
//! clients have only counted: then the two are added.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::compare::is_subset;
use super::{KeyHeader, KeyUses, LoadMode, LoadOutcome};
use crate::base::number::{Extended, parse_int};
use crate::base::stamp::NEVER;
use crate::state::State;
use crate::types::value::Value;
use crate::types::{ConsumerGroup, ListEnd, NodeLimits, Stream, StreamId};

/// Checks that `older` has something to add to `later`, and charges the request for [`add_later`].
///
/// # Errors
/// The later value is kept, or the request has no memory for a copy of it.
pub(super) fn check(
    older: &Value,
    later: &Value,
    uses: KeyUses,
    state: &State,
) -> Result<(), LoadOutcome> {
    if !uses.only_counts() && is_subset(older, later, state.work()) {
        return Err(LoadOutcome::Kept);
    }
    let has_sum = |older: &[u8], later: &[u8]| {
        state.work().add_float_math([older, later, older, later]); // `add_later` repeats this
        sum(older, later).is_some()
    };
    let can_merge = match (older, later) {
        (Value::Hash(older), Value::Hash(later)) if uses.only_counts() => later
            .iter()
            .all(|(field, value)| older.as_ref().get(field).is_none_or(|it| has_sum(it, value))),
        (Value::Zset(older), Value::Zset(later)) if uses.only_counts() => {
            later.as_ref().iter_from(0).all(|(member, score)| {
                older.as_ref().score(member).is_none_or(|it| !(it + score).is_nan())
            })
        }
        (Value::Stream(older), Value::Stream(later)) => {
            let first = later.first().map_or_else(|| later.header().last_id, |entry| entry.id);
            first == StreamId::MIN || first > older.header().last_id
        }
        (Value::List(_) | Value::Zset(_) | Value::Hash(_) | Value::Set(_), _) => {
            older.type_name() == later.type_name()
        }
        _ => {
            let counters = older.as_string().zip(later.as_string());
            uses.only_counts() && counters.is_some_and(|(older, later)| has_sum(older, later))
        }
    };
    if !can_merge {
        return Err(LoadOutcome::Unmerged);
    }
    state.work().search(later.entries());
    state.work().add_bytes(later.used_bytes());
    // A request that exceeds its budget runs again after an eviction, or else fails for all its
    // keys.
    let bytes = 2 * later.used_bytes();
    let may_fit =
        bytes as u64 <= state.budget().available().saturating_add(state.evictable_bytes());
    (may_fit && state.budget().try_reserve(bytes)).then_some(()).ok_or(LoadOutcome::NoRoom)
}

/// Returns whether `later` may be another object than `older`, or has values that may or may not have
/// started again at 0. A hash or a set with a deadline is usually a session, a cache entry or a lock, which
/// must not get two holders.
pub(super) fn is_doubtful(
    older: &Value,
    later: &Value,
    header: &KeyHeader<'_>,
    state: &State,
) -> bool {
    let counts = header.uses.contains(KeyUses::COUNTS);
    let may_count = counts && !header.uses.only_counts();
    match (older, later) {
        (Value::Zset(old), Value::Zset(later)) if may_count && !header.is_forced => {
            state.work().search(older.entries());
            old.as_ref().iter_from(0).any(|(member, _)| later.as_ref().score(member).is_some())
        }
        _ if header.mode != LoadMode::MergeUnlessChanged => false,
        _ if header.expires_at.is_some() => counts || !is_subset(older, later, state.work()),
        (Value::Hash(old), Value::Hash(later)) if !header.uses.only_counts() => {
            state.work().search(older.entries());
            old.iter().any(|(field, value)| {
                later.as_ref().get(field).is_some_and(|it| may_count || it != value)
            })
        }
        _ => false,
    }
}

/// Adds the elements of `later` to `older`. [`check`] must have accepted the two values.
pub(super) fn add_later(older: &mut Value, later: &Value, uses: KeyUses) {
    match (older, later) {
        (Value::List(older), Value::List(later)) => {
            if uses.contains(KeyUses::GROWS_RIGHT) {
                later.iter_from(0).for_each(|element| older.push(ListEnd::Right, element));
            } else {
                later.iter_back_from(later.len()).for_each(|it| older.push(ListEnd::Left, it));
            }
        }
        (Value::Zset(older), Value::Zset(later)) => {
            for (member, score) in later.as_ref().iter_from(0) {
                let old = uses.only_counts().then(|| older.as_ref().score(member)).flatten();
                older.set(member, old.map_or(score, |old| old + score));
            }
        }
        (Value::Hash(older), Value::Hash(later)) => {
            for (field, value) in later.iter() {
                let old = uses.only_counts().then(|| older.as_ref().get(field)).flatten();
                match old.and_then(|old| sum(old, value)) {
                    Some(sum) => older.set_keep_ttl(field, &sum),
                    None => older.set(field, value),
                };
                if let Some(at) = later.as_ref().deadline(field).filter(|at| *at != NEVER) {
                    older.set_deadline(field, at);
                }
            }
        }
        (Value::Set(older), Value::Set(later)) => {
            later.iter().for_each(|member| _ = older.add(&member));
        }
        (Value::Stream(older), Value::Stream(later)) => add_later_stream(older, later),
        (older, later) => {
            let sum = older.as_string().zip(later.as_string()).and_then(|(a, b)| sum(a, b));
            *older = Value::string(&sum.expect("the other values that are merged are counters"));
        }
    }
}

/// Adds two numbers as `INCRBY` does, or as `INCRBYFLOAT` does unless both are integers.
fn sum(older: &[u8], later: &[u8]) -> Option<Vec<u8>> {
    match parse_int(older).zip(parse_int(later)) {
        Some((older, later)) => Some(older.checked_add(later)?.to_string().into_bytes()),
        None => Some(Extended::parse(older)?.plus(Extended::parse(later)?)?.print()),
    }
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
