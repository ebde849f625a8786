//! Checks that a backup restores to an equal node, and that undoing a flush brings the keys back and
//! keeps later writes. `world/restore.rs` carries out both procedures.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, StateMachine};

use super::final_state::{self, Items};
use super::observer::LogRecord;
use crate::base::Violation;
use crate::base::known_problems::Situation;
use crate::history::value::readable_argv;
use crate::model::{Item, Model};
use crate::trace::readable;

/// Compares the state that was backed up with the state after the restore. `log` led to `source`.
pub fn check_backup(
    log: &BTreeMap<u64, LogRecord>,
    source: &StateMachine,
    restored: &StateMachine,
) -> Option<Violation> {
    let mut model = Model::default();
    for (index, record) in log.range(..=source.applied_index()) {
        model.apply(*index, &record.payload, record.revision).expect("the source has applied it");
    }
    let now_ms = restored.last_stamp().wall_ms();
    let all = |machine| contents(machine, now_ms).into_iter().chain(metadata(machine));
    let expected = all(source).chain(model.into_queues_of_backup()).collect();
    compare("backup", &expected, &all(restored).collect(), restored.statistics().evicted_keys > 0)
}

/// Checks the state after an undo, given the states before the flush and before the undo.
pub fn check_undo(
    before_flush: &StateMachine,
    before_undo: &StateMachine,
    after_undo: &StateMachine,
) -> Option<Violation> {
    let now_ms = after_undo.last_stamp().wall_ms();
    let has_evicted = after_undo.statistics().evicted_keys > before_undo.statistics().evicted_keys;
    let (mut expected, actual) = (contents(before_flush, now_ms), contents(after_undo, now_ms));
    // The undo may have left room that is too small for the next key.
    let is_full = after_undo.memory_limit().is_some_and(|it| after_undo.used_bytes() > it / 4 * 3);
    if is_full {
        expected.retain(|key, _| actual.contains_key(key));
    }
    expected.extend(contents(before_undo, now_ms));
    compare("undo", &expected, &actual, has_evicted)
}

/// Reports one difference, preferably one that the eviction of cache entries does not explain.
fn compare(
    check: &'static str,
    expected: &Items,
    actual: &Items,
    has_evicted: bool,
) -> Option<Violation> {
    let is_evicted = |key: &&Vec<u8>| {
        has_evicted && !actual.contains_key(*key) && expected[*key].deadline.is_some()
    };
    let keys = actual.keys().chain(expected.keys());
    let key = keys.filter(|key| expected.get(*key) != actual.get(*key)).min_by_key(is_evicted)?;
    let [expected_item, actual_item] = [expected, actual].map(|items| match items.get(key) {
        Some(Item { value, deadline: Some(ms) }) => format!("{} until {ms}", readable(value)),
        Some(Item { value, deadline: None }) => readable(value),
        None => "missing".to_owned(),
    });
    let text =
        format!("after the restore, {} is {actual_item} and not {expected_item}", readable(key));
    Some(Violation::new(check, text).during(is_evicted(&key).then_some(Situation::FullRestore)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_explains_only_missing_keys() {
        let items = |pairs: &[(&str, &str)]| -> Items {
            let item = |value: &str| Item { value: value.into(), deadline: Some(1) };
            pairs.iter().map(|&(key, value)| (key.into(), item(value))).collect()
        };
        let expected = [("a", "1"), ("b", "2")];
        let situation = |actual: &[(&str, &str)], has_evicted| {
            compare("undo", &items(&expected), &items(actual), has_evicted)
                .map(|mut it| it.situations.pop())
        };
        assert_eq!(situation(&expected, true), None);
        assert_eq!(situation(&[("b", "2")], true), Some(Some(Situation::FullRestore)));
        assert_eq!(situation(&[("b", "2")], false), Some(None));
        assert_eq!(situation(&[("b", "3")], true), Some(None));
        assert_eq!(situation(&[("c", "3")], true), Some(None));
    }
}
