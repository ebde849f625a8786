//! Checks that a backup restores to an equal node, and that undoing a flush brings the keys back and
//! keeps later writes. `world/restore.rs` carries out both procedures.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, StateMachine};

use super::final_state::{self, Items};
use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::value::readable_argv;
use crate::model::{Item, Model};
use crate::trace::readable;

/// The entries that the feeds get at the end of an undo can take the room of a few restored keys.
const EVICTED_KEYS_MAX: u64 = 4;

/// Compares the state that was backed up with the state after the restore. `log` led to `source`.
pub fn check_backup(
    log: &BTreeMap<u64, LogRecord>,
    source: &StateMachine,
    restored: &StateMachine,
) -> Option<Violation> {
    let mut model = Model::default();
    for (index, record) in log.range(..=source.applied_index()) {
        record.apply_to(&mut model, *index).expect("the source has applied it");
    }
    let now_ms = restored.last_stamp().wall_ms();
    let all = |machine| contents(machine, now_ms).into_iter().chain(metadata(machine));
    let expected = all(source).chain(model.into_queues_of_backup()).collect();
    compare("backup", &expected, &all(restored).collect())
}

/// Checks the state after an undo, given the states before the flush, after its entry, and before
/// the undo. `left_out` is the number of keys that the undo has reported as not fitting.
pub fn check_undo(
    before_flush: &StateMachine,
    after_flush: &StateMachine,
    before_undo: &StateMachine,
    after_undo: &StateMachine,
    left_out: u64,
) -> Option<Violation> {
    let now_ms = after_undo.last_stamp().wall_ms();
    let evicted = after_undo.statistics().evicted_keys - before_undo.statistics().evicted_keys;
    if evicted > EVICTED_KEYS_MAX {
        return Some(Violation::new("undo", format!("the undo has evicted {evicted} keys")));
    }
    let (mut expected, actual) = (contents(before_flush, now_ms), contents(after_undo, now_ms));
    expected.retain(|key, _| !before_flush.is_lock_like(0, key));
    let missing = expected.keys().filter(|key| !actual.contains_key(*key));
    let missing: Vec<_> = missing.map(|key| readable(key)).collect();
    // The entry with the flush can begin with evictions, which `before_flush` does not include.
    let evicted_at_flush =
        after_flush.statistics().evicted_keys - before_flush.statistics().evicted_keys;
    if missing.len() as u64 > left_out + evicted + evicted_at_flush {
        let names = missing.join(", ");
        let text = format!("the undo has reported {left_out} keys, but these are missing: {names}");
        return Some(Violation::new("undo", text));
    }
    // The undo may have left room that is too small for the next key (known problem `full-undo`).
    let is_full = after_undo.memory_limit().is_some_and(|it| after_undo.used_bytes() > it / 4 * 3);
    if is_full {
        // Registers are protected from eviction, so they come back first.
        expected.retain(|key, _| actual.contains_key(key) || readable(key).contains("register:"));
    }
    expected.extend(contents(before_undo, now_ms));
    // A queue has its old elements, and then those since the flush. A feed also records the undo.
    for (key, item) in &actual {
        let [old, new, found] = [before_flush, before_undo, after_undo].map(|it| elements(it, key));
        let is_merged = found
            .strip_prefix(&[old, new.clone()].concat()[..])
            .or_else(|| found.strip_prefix(&new[..]).filter(|_| is_full && left_out > 0));
        match is_merged {
            _ if new.is_empty() => None,
            Some([]) => expected.insert(key.clone(), item.clone()),
            Some([marker]) if marker.contains("load") => expected.insert(key.clone(), item.clone()),
            _ => {
                return Some(Violation::new(
                    "undo",
                    format!("the queue {} is not merged", readable(key)),
                ));
            }
        };
    }
    compare("undo", &expected, &actual)
}

/// Returns the elements of a list, or the entries of a stream.
fn elements(machine: &StateMachine, key: &[u8]) -> Vec<String> {
    let reads: [[&[u8]; 4]; 2] = [[b"LRANGE", key, b"0", b"-1"], [b"XRANGE", key, b"-", b"+"]];
    let all =
        reads.iter().flat_map(|argv| match machine.read(0, argv, machine.last_stamp().time, 0) {
            ReadOutcome::Reply(Reply::Array(elements)) => elements,
            _ => Vec::new(),
        });
    all.map(|element| text(&element)).collect()
}

fn text(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Array(parts) => parts.iter().map(text).collect::<Vec<_>>().join(" "),
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        other => format!("{other:?}"),
    }
}

/// Reports the first difference.
fn compare(check: &'static str, expected: &Items, actual: &Items) -> Option<Violation> {
    let key =
        actual.keys().chain(expected.keys()).find(|key| expected.get(*key) != actual.get(*key))?;
    let [expected_item, actual_item] = [expected, actual].map(|items| match items.get(key) {
        Some(Item { value, deadline: Some(ms) }) => format!("{} until {ms}", readable(value)),
        Some(Item { value, deadline: None }) => readable(value),
        None => "missing".to_owned(),
    });
    let text =
        format!("after the restore, {} is {actual_item} and not {expected_item}", readable(key));
    Some(Violation::new(check, text))
}

/// Returns the keys that are still alive at the Unix time `now_ms`. Their deadlines are in Unix time
/// too, because log time differs between clusters.
fn contents(machine: &StateMachine, now_ms: u64) -> Items {
    let (stamp, mut contents) = (machine.last_stamp(), Items::new());
    for (key, Item { value, deadline }) in final_state::items(machine) {
        let deadline = deadline.map(|ms| ms.saturating_add_signed(stamp.wall_offset.0));
        let range = machine.read(0, &[b"XRANGE", &key, b"-", b"+"], stamp.time, 0);
        let value = match range {
            ReadOutcome::Reply(Reply::Array(entries)) if !entries.is_empty() => {
                format!("{entries:?}").into_bytes()
            }
            _ => value,
        };
        if deadline.is_none_or(|ms| ms > now_ms) {
            contents.insert(key, Item { value, deadline });
        }
    }
    contents
}

/// Returns an item for each replicated setting, queue rule, feed and index.
fn metadata(state: &StateMachine) -> impl Iterator<Item = (Vec<u8>, Item)> {
    let settings = state.settings().all().map(|(name, value)| (name.into(), value.into_bytes()));
    let definitions = state.definitions().map(|(_, it)| (readable_argv(&it).into(), it.concat()));
    settings.chain(definitions).map(|(name, value)| (name, Item { value, deadline: None }))
}
