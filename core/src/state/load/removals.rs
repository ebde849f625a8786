//! Takes the elements that clients have removed by name since a flush out of a loaded collection.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::later_writes::removed_copies;
use super::{ElementId, KeyId, LoadOutcome};
use crate::base::budget::{Budget, EDIT_BYTES, ELEMENT_BYTES};
use crate::base::cost::Work;
use crate::base::number::parse_double;
use crate::base::stamp::WallOffset;
use crate::rdb::{RdbDecoder, ValuePart};
use crate::state::State;
use crate::state::local::writes::ALL_COPIES;
use crate::types::value::Value;
use crate::types::{ConsumerGroup, StreamId};

/// Calls `visit` with each field of a hash, and with each element of a list, a set or a sorted set.
fn visit_names(value: &Value, visit: &mut dyn FnMut(&[u8])) {
    match value {
        Value::List(list) => list.iter_from(0).for_each(visit),
        Value::Hash(hash) => hash.iter().for_each(|(field, _)| visit(field)),
        Value::Set(set) => set.iter().for_each(|member| visit(&member)),
        Value::Zset(zset) => zset.as_ref().iter_from(0).for_each(|(member, _)| visit(member)),
        _ => {}
    }
}

/// Calls `visit` with the ID that shows a refill, for each number in `value`.
fn visit_refills(key: KeyId, value: &Value, visit: &mut dyn FnMut(ElementId)) {
    let mut visit = |name: &[u8], number: Option<f64>| {
        number.into_iter().for_each(|it| visit(key.element(name).refilled_with(it)));
    };
    match value {
        Value::Hash(hash) => hash.iter().for_each(|(field, it)| visit(field, parse_double(it))),
        Value::Zset(zset) => {
            zset.as_ref().iter_from(0).for_each(|(name, it)| visit(name, Some(it)));
        }
        _ => visit(&[], value.as_string().and_then(parse_double)),
    }
}

/// Returns whether a client has started a counter in the loaded `value` again with its old number.
pub(super) fn is_refilled(state: &State, key: KeyId, value: &Value) -> bool {
    state.work().search(value.entries());
    state.work().add_bytes(value.used_bytes());
    let mut is_refilled = false;
    visit_refills(key, value, &mut |id| is_refilled |= removed_copies(state, id) > 0);
    is_refilled
}

/// Returns the IDs that the record can have for one part of the value of `key`, unless that is a stream.
/// It is for tools, and has no memory budget.
pub fn elements_of(key: KeyId, encoded: &[u8], part: ValuePart) -> Vec<ElementId> {
    let (budget, work, mut elements) = (Budget::default(), Work::default(), Vec::new());
    budget.start(0, u64::MAX);
    let mut decoder =
        RdbDecoder::new(encoded, &budget, &work).for_load(part != ValuePart::Whole, 0);
    if let Some(value) = decoder.value(WallOffset(0)) {
        visit_names(&value, &mut |name| elements.push(key.element(name)));
        if matches!(value, Value::List(_)) {
            elements.extend(elements.clone().into_iter().map(ElementId::at_right_end));
        }
        visit_refills(key, &value, &mut |id| elements.push(id));
    }
    elements
}

/// The removed elements of one value.
#[derive(Default)]
pub(super) struct Removals {
    ranks: Vec<usize>,
    names: Vec<Vec<u8>>,
    entries: Vec<StreamId>,
    pending: Vec<(ConsumerGroup, StreamId)>,
}

impl Removals {
    /// Finds the elements of `value` that the record has, and charges the request for [`Self::apply`].
    ///
    /// # Errors
    /// No element is left, or the request has no memory.
    pub(super) fn find(state: &State, key: KeyId, value: &Value) -> Result<Self, LoadOutcome> {
        let (mut found, budget) = (Self::default(), state.budget());
        state.work().search(2 * value.entries());
        state.work().add_bytes(2 * value.used_bytes());
        let mut taken = BTreeMap::new();
        let mut take = |element, name: &[u8]| {
            let copies = removed_copies(state, element);
            copies > 0 && budget.try_reserve(name.len() + 2 * ELEMENT_BYTES) && {
                let taken: &mut u8 = taken.entry(element).or_default();
                let is_left = copies == ALL_COPIES || *taken < copies;
                *taken = taken.saturating_add(1);
                is_left
            }
        };
        if let Value::List(list) = value {
            let from_left = list.iter_from(0).enumerate();
            let mut ranks: BTreeSet<_> =
                from_left.filter(|(_, it)| take(key.element(it), it)).map(|it| it.0).collect();
            for (rank, name) in (0..list.len()).rev().zip(list.iter_back_from(list.len())) {
                if !ranks.contains(&rank) && take(key.element(name).at_right_end(), name) {
                    ranks.insert(rank);
                }
            }
            found.ranks.extend(ranks);
        } else {
            visit_names(value, &mut |name| {
                found.names.extend(take(key.element(name), name).then(|| name.to_vec()));
            });
        }
        if let Value::Stream(stream) = value {
            let is_removed =
                |it| removed_copies(state, it) > 0 && budget.try_reserve(2 * ELEMENT_BYTES);
            let ids = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
            found.entries.extend(ids.filter(|id| is_removed(key.entry(*id))));
            for (name, group) in stream.metadata.groups() {
                state.work().search(stream.metadata.pending_count(&group));
                let ids = stream.metadata.pending_from(&group, StreamId::MIN).map(|it| it.id);
                let ids = ids.filter(|id| is_removed(key.entry(*id).pending_in(&name)));
                found.pending.extend(ids.map(|id| (group, id)));
            }
        }
        let removed = found.ranks.len() + found.names.len();
        let edits = removed + found.entries.len() + found.pending.len();
        if !budget.try_reserve((4 * edits * EDIT_BYTES).min(value.used_bytes())) {
            return Err(LoadOutcome::NoRoom);
        }
        if removed > 0 && removed == value.entries() { Err(LoadOutcome::Kept) } else { Ok(found) }
    }

    pub(super) fn apply(&self, value: &mut Value) {
        match value {
            Value::List(list) => list.remove_all(&self.ranks),
            Value::Hash(hash) => self.names.iter().for_each(|field| _ = hash.remove(field)),
            Value::Set(set) => self.names.iter().for_each(|member| _ = set.remove(member)),
            Value::Zset(zset) => self.names.iter().for_each(|member| _ = zset.remove(member)),
            Value::Stream(stream) => {
                self.pending
                    .iter()
                    .for_each(|(group, id)| _ = stream.metadata.acknowledge(group, *id));
                self.entries.iter().for_each(|id| _ = stream.delete(*id));
            }
            _ => {}
        }
    }
}
