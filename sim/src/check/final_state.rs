//! Checks that at the end of a run every node has the same keys, values and deadlines as the model.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadOutcome, StateMachine};

use super::observer::LogRecord;
use crate::base::Violation;
use crate::model::lists::encode_list;
use crate::model::{Item, Model, fields, scripts};
use crate::trace::readable;

/// Keys with their values and deadlines. A hash is represented by one item per field.
pub type Items = BTreeMap<Vec<u8>, Item>;

/// Returns the contents of database 0 as of the last applied entry. Clients use no other database.
/// The contents are read with the server's own commands.
pub fn items(machine: &StateMachine) -> Items {
    let read = |argv: &[&[u8]]| match machine.read(0, argv, UnixMillis(0), 0) {
        ReadOutcome::Reply(reply) => Some(reply.into_owned()),
        ReadOutcome::AwaitStamp(_) => None,
    };
    let Some(Reply::Array(keys)) = read(&[b"KEYS", b"*"]) else { return Items::new() };
    let deadline_in =
        |reply: &Reply<'_>| Some(machine.last_stamp().wall_offset.to_log(timestamp_in(reply)?).0);
    let mut items = Items::new();
    for key in keys {
        let Reply::Bulk(key) = key else { continue };
        if let Some(Reply::Map(fields)) = read(&[b"HGETALL", &key]) {
            for (field, value) in &fields {
                let (field, value) = (bytes(field), bytes(value).to_vec());
                let deadline = match read(&[b"HPEXPIRETIME", &key, b"FIELDS", b"1", field]) {
                    Some(Reply::Array(deadlines)) => deadlines.first().and_then(deadline_in),
                    _ => None,
                };
                items.insert(fields::item_key(&key, field), Item { value, deadline });
            }
            continue;
        }
        let value = match (
            read(&[b"JSON.GET", &key])
                .filter(|it| matches!(it, Reply::Bulk(_)))
                .or_else(|| read(&[b"GET", &key])),
            read(&[b"LRANGE", &key, b"0", b"-1"]),
            read(&[b"XLEN", &key]),
        ) {
            (Some(Reply::Bulk(value)), ..) => value.to_vec(),
            (_, Some(Reply::Array(elements)), _) => encode_list(elements.iter().map(bytes)),
            (.., Some(Reply::Int(entries))) => entries.to_string().into_bytes(),
            _ => Vec::new(),
        };
        let deadline = read(&[b"PEXPIRETIME", &key]).as_ref().and_then(deadline_in);
        items.insert(key.to_vec(), Item { value, deadline });
    }
    items
}

fn timestamp_in(reply: &Reply<'_>) -> Option<u64> {
    if let Reply::Int(at) = reply { u64::try_from(*at).ok() } else { None } // -1 means no deadline
}

fn bytes<'r>(element: &'r Reply<'_>) -> &'r [u8] {
    if let Reply::Bulk(bytes) = element { bytes } else { b"" }
}

/// Compares each node's final state with the model at the same index.
pub fn check(
    log: &BTreeMap<u64, LogRecord>,
    final_states: &BTreeMap<u64, (u64, Items)>,
) -> Vec<Violation> {
    let mut model = Model::default();
    for (index, record) in log {
        if record.apply_to(&mut model, *index).is_err() {
            return Vec::new(); // the log checker reports this
        }
    }
    let mut violations = Vec::new();
    for (node, (index, actual)) in final_states {
        let expected = model.items_at(*index);
        let is_modeled = |key: &&Vec<u8>| !key.starts_with(scripts::RANDOM_PREFIX);
        let keys = expected.keys().chain(actual.keys()).filter(is_modeled);
        let Some(key) = keys.into_iter().find(|key| expected.get(*key) != actual.get(*key)) else {
            continue;
        };
        let text = format!(
            "n{node} has {:?} for {} at entry {index}, but the model has {:?}",
            actual.get(key),
            readable(key),
            expected.get(key)
        );
        violations.push(Violation::new("final-state", text));
    }
    violations
}
