//! Compares a loaded value with the value that its key already has.

use crate::base::compression::Frame;
use crate::base::cost::Work;
use crate::base::key_hash::SLOTS;
use crate::base::xxh3::{xxh3_64, xxh3_128_with_seed};
use crate::state::Replicated;
use crate::types::StreamId;
use crate::types::value::{Content, TypeName, Value, ValueRef};

/// A smaller value is cheap to load, even if it turns out to be equal.
const LARGE_VALUE_BYTES: usize = 32 << 10;

/// Calls `visit` with the database, the key and the digest of each large value and each stream. A
/// value has that digest until it is changed.
pub fn large_value_digests(state: &Replicated, visit: &mut dyn FnMut(usize, &[u8], u64)) {
    for db in state.databases_in_use() {
        for item in (0..SLOTS as u16).flat_map(|slot| state.keyspace.items(db, slot)) {
            let value = item.record.value;
            if value.used_bytes() >= LARGE_VALUE_BYTES || value.type_name() == TypeName::Stream {
                visit(db, item.key, digest(value));
            }
        }
    }
}

/// Returns a hash of the value as it is stored. Equal elements in another encoding give another
/// hash.
pub(super) fn digest(value: ValueRef<'_>) -> u64 {
    let content = match value.content() {
        Content::Bytes(bytes) => xxh3_64(bytes).into(),
        Content::Entries { sum, .. } => sum,
    };
    xxh3_128_with_seed(&content.to_le_bytes(), value.tag().into()) as u64
}

fn charge(loaded: &Value, work: &Work) {
    work.search(2 * loaded.entries());
    work.add_bytes(2 * loaded.used_bytes());
}

/// Returns whether two values are equal. Streams must also be stored in the same way.
pub(super) fn is_equal(loaded: &Value, existing: &Value, work: &Work) -> bool {
    if (loaded.type_name(), loaded.entries()) != (existing.type_name(), existing.entries()) {
        return false;
    }
    charge(loaded, work);
    match (loaded, existing) {
        (Value::List(loaded), Value::List(existing)) => {
            loaded.iter_from(0).eq(existing.iter_from(0))
        }
        (Value::Zset(loaded), Value::Zset(existing)) => {
            loaded.as_ref().iter_from(0).eq(existing.as_ref().iter_from(0))
        }
        (Value::Hash(loaded), Value::Hash(existing)) => loaded.iter().all(|(field, value)| {
            existing.as_ref().get(field) == Some(value)
                && existing.as_ref().deadline(field) == loaded.as_ref().deadline(field)
        }),
        (Value::Set(_), _) => is_subset(loaded, existing, work),
        (Value::Stream(_), _) => {
            digest(ValueRef::External(loaded)) == digest(ValueRef::External(existing))
        }
        (Value::Json(loaded), Value::Json(existing)) => loaded.text() == existing.text(),
        (Value::Compressed(loaded), Value::Compressed(existing)) if loaded == existing => true,
        (Value::Compressed(loaded), _) => {
            work.expand(Frame(loaded).length());
            Frame(loaded)
                .expand()
                .is_some_and(|it| ValueRef::External(existing).is_string(&it, work))
        }
        _ => loaded.as_string().is_some_and(|it| ValueRef::External(existing).is_string(it, work)),
    }
}

/// Returns whether `existing` has all members, stream entries, or fields and their values of
/// `loaded`. That is never so for lists, because two equal elements are two jobs.
pub(super) fn is_subset(loaded: &Value, existing: &Value, work: &Work) -> bool {
    charge(loaded, work);
    match (loaded, existing) {
        (Value::Hash(loaded), Value::Hash(existing)) => {
            loaded.iter().all(|(field, value)| existing.as_ref().get(field) == Some(value))
        }
        (Value::Set(loaded), Value::Set(existing)) => {
            loaded.iter().all(|member| existing.as_ref().contains(&member))
        }
        (Value::Zset(loaded), Value::Zset(existing)) => loaded
            .as_ref()
            .iter_from(0)
            .all(|(member, _)| existing.as_ref().score(member).is_some()),
        (Value::Stream(loaded), Value::Stream(existing)) => {
            let mut entries = loaded.range(StreamId::MIN, StreamId::MAX);
            entries.all(|it| existing.get(it.id).is_some_and(|same| same.fields().eq(it.fields())))
                && loaded
                    .metadata
                    .groups()
                    .all(|(name, _)| existing.metadata.group(&name).is_some())
        }
        _ => false,
    }
}
