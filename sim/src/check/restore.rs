//! Checks that a backup restores to an equal node, that an undo follows its rule, and that both
//! account for every key. `world/restore.rs` carries out the procedures.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, StateMachine, TypeName};
use steadfast_ops::import::report::{ImportStats, KeyList, LeftOut};

use super::final_state::{self, Items};
use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::value::readable_argv;
use crate::model::{Item, Model};
use crate::trace::readable;

/// The entries that the feeds get at the end of a load can take the room of a few keys.
const EVICTED_KEYS_MAX: u64 = 4;

/// The names of keys, escaped as in the report of a tool.
type Names = BTreeSet<String>;

fn names_in<'a>(lists: impl IntoIterator<Item = &'a KeyList>) -> Names {
    lists.into_iter().flat_map(|list| &list.names).map(|(_, name)| name.clone()).collect()
}

/// Returns the name of the key that an item belongs to.
fn name_of(item: &[u8]) -> String {
    item.escape_ascii().to_string().rsplit(" of ").next().unwrap_or_default().to_owned()
}

fn names_of(items: &Items) -> Names {
    items.keys().map(|item| name_of(item)).collect()
}

/// Checks that a report has counted each of `keys` keys once.
fn check_total(stats: &ImportStats, keys: usize) -> Result<(), String> {
    (stats.source_keys() == keys as u64)
        .then_some(())
        .ok_or_else(|| format!("the source has {keys} keys, but the report is {stats:?}"))
}

/// Compares the state that was backed up with the state after the restore, and with its report.
/// `log` led to `source`. With `is_smaller`, the target had less memory.
pub fn check_backup(
    log: &BTreeMap<u64, LogRecord>,
    source: &StateMachine,
    restored: &StateMachine,
    stats: &ImportStats,
    is_smaller: bool,
) -> Option<Violation> {
    let mut model = Model::default();
    for (index, record) in log.range(..=source.applied_index()) {
        record.apply_to(&mut model, *index).expect("the source has applied it");
    }
    let (queues, left_out) =
        (Items::from_iter(model.into_queues_of_backup()), names_in(stats.left_out.values()));
    if !left_out.is_empty() && !is_smaller && !source.has_unfinished_index() {
        return Some(Violation::new("backup", format!("an equal node has left out {left_out:?}")));
    }
    let keys = (&names_of(&contents(source, 0)) | &names_of(&queues)).len();
    let now_ms = restored.last_stamp().wall_ms();
    let is_compared = |(name, _): &(Vec<u8>, Item)| !is_smaller || name != b"maxmemory";
    let all = |it| contents(it, now_ms).into_iter().chain(metadata(it).filter(is_compared));
    let loaded = all(source).chain(queues).filter(|(item, _)| !left_out.contains(&name_of(item)));
    let mut expected = empty_feed_streams(source);
    let has_wrong_type =
        |key: &&Vec<u8>| left_out.contains(&name_of(key)) && !is_stream(restored, key);
    if let Some(key) = expected.keys().find(has_wrong_type) {
        return Some(Violation::new("backup", format!("the feed {} has no stream", name_of(key))));
    }
    expected.extend(loaded);
    let result = compare(&expected, &all(restored).collect());
    result.and_then(|()| check_total(stats, keys)).err().map(|text| Violation::new("backup", text))
}

/// Returns an empty stream for each feed. `FEED SET` creates one if the load has left the stream out.
fn empty_feed_streams(state: &StateMachine) -> Items {
    let feeds = state.definitions().filter(|(_, command)| command[0] == b"FEED");
    let empty = Item { value: Vec::new(), deadline: None };
    feeds.map(|(_, command)| (command[2].clone(), empty.clone())).collect()
}

/// The states around an undo, and its report.
pub struct Undo<'a> {
    /// The state that the undo has rebuilt.
    pub past: &'a StateMachine,
    /// The state before the undo.
    pub before: &'a StateMachine,
    /// The state in which the load has ended.
    pub after: &'a StateMachine,
    /// The keys that were deleted since the flush, the strings that a write has named, and the locks that
    /// a script has looked for.
    pub kept: &'a [&'a str],
    /// The fields and list elements that were removed by name since the flush, each after its key.
    pub removed: &'a [(&'a str, &'a str)],
    /// The only collection that must be left out because it was written since.
    pub unmerged: &'a str,
    /// The report of the last attempt.
    pub stats: &'a ImportStats,
    /// Whether a fault has ended an earlier attempt.
    pub is_repeated: bool,
}

impl Undo<'_> {
    /// Checks the result and the report against the rules in docs/guides/undo.md.
    pub fn check(&self) -> Option<Violation> {
        let result = self.check_keys().and_then(|()| self.check_report());
        result.and_then(|()| self.check_memory()).err().map(|text| Violation::new("undo", text))
    }

    fn evicted_keys(&self) -> u64 {
        self.after.statistics().evicted_keys - self.before.statistics().evicted_keys
    }

    fn check_keys(&self) -> Result<(), String> {
        let now_ms = self.after.last_stamp().wall_ms();
        let [mut expected, mut later, actual] =
            [self.past, self.before, self.after].map(|it| contents(it, now_ms));
        let left_out = names_in(self.stats.left_out.values());
        expected.retain(|item, _| {
            let name = name_of(item);
            !self.removed.iter().any(|(key, field)| *item == format!("{field} of {key}").as_bytes())
                && !left_out.contains(&name)
                && !self.kept.contains(&&*name)
        });
        let lost = &names_of(&later) - &names_of(&actual);
        let evicted =
            if self.is_repeated { self.evicted_keys() } else { self.stats.evicted_others };
        if (&lost - &left_out).len() as u64 > evicted {
            return Err(format!(
                "{evicted} keys were evicted, but these later writes are lost: {lost:?}"
            ));
        }
        later.retain(|item, _| !lost.contains(&name_of(item)));
        // A queue has its old elements, and then those since the flush.
        for (key, item) in actual.iter().filter(|(key, _)| expected.contains_key(*key)) {
            let [past, new, found] =
                [self.past, self.before, self.after].map(|it| elements(it, key));
            let mut old = past.clone();
            for (_, element) in self.removed.iter().filter(|(it, _)| it.as_bytes() == *key) {
                old.iter().position(|it| it == element).map(|at| old.remove(at));
            }
            if found != [old, new].concat() {
                return Err(format!("the queue {} is not merged", readable(key)));
            }
            if found != past {
                later.insert(key.clone(), item.clone());
            }
        }
        expected.extend(later);
        compare(&expected, &actual)
    }

    fn check_report(&self) -> Result<(), String> {
        let (stats, keys) = (self.stats, names_of(&contents(self.past, 0)));
        let mut reported = names_in([&stats.newer, &stats.deleted_later, &stats.skipped_locks]);
        // A feed without entries may have nothing to merge.
        reported.retain(|it| {
            !it.starts_with("feed:") || !elements(self.past, it.as_bytes()).is_empty()
        });
        let kept: Names =
            self.kept.iter().map(ToString::to_string).filter(|it| keys.contains(it)).collect();
        if reported != kept || stats.equal + stats.restored_earlier > 0 && !self.is_repeated {
            return Err(format!("the newer keys are {kept:?}, but the report is {stats:?}"));
        }
        let mut unmerged = names_in(stats.left_out.get(&LeftOut::Unmerged));
        // A feed that the first attempt has merged may have been trimmed since.
        unmerged.retain(|it| !(self.is_repeated && it.starts_with("feed:")));
        if !unmerged.iter().eq([self.unmerged]) {
            return Err(format!("only {} cannot be merged, but not {unmerged:?}", self.unmerged));
        }
        check_total(stats, keys.len())
    }

    /// Checks that only evictable keys have yielded, and that nothing was evicted for cache entries.
    fn check_memory(&self) -> Result<(), String> {
        let (yielding, needed) = evictable_keys(self.past, self.before);
        let refused = &names_in(self.stats.left_out.get(&LeftOut::NoFreeMemory)) - &yielding;
        if !refused.is_empty() {
            return Err(format!("these keys have yielded to later writes: {refused:?}"));
        }
        let fits = |bytes| self.after.memory_limit().is_none_or(|limit| bytes <= limit);
        // A feed grows during the load, so the sum of the two states is not enough.
        let bytes = self.before.used_bytes().max(self.after.used_bytes()) + self.past.used_bytes();
        if fits(bytes) && self.stats.left_out.keys().any(|reason| *reason != LeftOut::Unmerged) {
            return Err(format!("all keys fit, but the report is {:?}", self.stats));
        }
        if fits(self.before.used_bytes() + needed)
            && !self.is_repeated
            && self.evicted_keys() > EVICTED_KEYS_MAX
        {
            return Err(format!("{} keys were evicted for cache entries", self.evicted_keys()));
        }
        let unfitting = &names_in(self.stats.left_out.get(&LeftOut::NoRoom)) - &yielding;
        if fits(self.before.stored_bytes_min() + needed)
            && !self.is_repeated
            && !unfitting.is_empty()
        {
            return Err(format!("nothing was evicted for {unfitting:?}"));
        }
        Ok(())
    }
}

/// Returns the keys of `past` that an undo into `target` may leave out, and the most that the others can
/// take.
fn evictable_keys(past: &StateMachine, target: &StateMachine) -> (Names, u64) {
    let settings: BTreeMap<_, _> = past.settings().all().collect();
    let share = past.configured_limit().unwrap_or(u64::MAX) / 4;
    let exceeds_share = !settings["maxmemory-policy"].starts_with("volatile")
        && past.persistent_bytes() + target.persistent_bytes() > share;
    let (mut yielding, mut needed, mut cursor) = (Names::new(), past.used_bytes(), Some(0));
    while let Some(from) = cursor.filter(|_| past.evicts()) {
        let next = past.scan_keys(0, from, 1000, &mut |key| {
            let mut patterns = settings["evict-protect-keys"].split_whitespace();
            if patterns.any(|it| glob::matches(it.as_bytes(), key.name)) {
                return;
            }
            let has_ttl = past.key_usage(0, key.name).expires_at.is_some();
            yielding.extend((has_ttl || exceeds_share).then(|| name_of(key.name)));
            if has_ttl && key.type_name == TypeName::String && !past.is_lock_like(0, key.name) {
                needed -= key.bytes;
            }
        });
        cursor = Some(next).filter(|next| *next != 0);
    }
    (yielding, needed)
}

/// Checks that an undo that has refused to load `past` into `target` lacked the memory.
pub fn check_refused_undo(past: &StateMachine, target: &StateMachine) -> Option<Violation> {
    let bytes = target.stored_bytes_min() + evictable_keys(past, target).1;
    let fits = target.memory_limit().is_none_or(|limit| bytes <= limit);
    fits.then(|| Violation::new("undo", format!("it was refused, but needs only {bytes} bytes")))
}

/// Returns the elements of a list, or the entries of a stream apart from those that record a load.
fn elements(machine: &StateMachine, key: &[u8]) -> Vec<String> {
    let reads: [[&[u8]; 4]; 2] = [[b"LRANGE", key, b"0", b"-1"], [b"XRANGE", key, b"-", b"+"]];
    let all =
        reads.iter().flat_map(|argv| match machine.read(0, argv, machine.last_stamp().time, 0) {
            ReadOutcome::Reply(Reply::Array(elements)) => elements,
            _ => Vec::new(),
        });
    all.map(|element| text(&element)).filter(|it| !it.contains(" event load")).collect()
}

fn text(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Array(parts) => parts.iter().map(text).collect::<Vec<_>>().join(" "),
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        other => format!("{other:?}"),
    }
}

/// Reports the first difference.
fn compare(expected: &Items, actual: &Items) -> Result<(), String> {
    let mut keys = actual.keys().chain(expected.keys());
    let Some(key) = keys.find(|key| expected.get(*key) != actual.get(*key)) else { return Ok(()) };
    let [expected_item, actual_item] = [expected, actual].map(|items| match items.get(key) {
        Some(Item { value, deadline: Some(ms) }) => format!("{} until {ms}", readable(value)),
        Some(Item { value, deadline: None }) => readable(value),
        None => "missing".to_owned(),
    });
    Err(format!("after the restore, {} is {actual_item} and not {expected_item}", readable(key)))
}

/// Returns the keys that are still alive at the Unix time `now_ms`. Their deadlines are in Unix time
/// too, because log time differs between clusters.
fn contents(machine: &StateMachine, now_ms: u64) -> Items {
    let (stamp, mut contents) = (machine.last_stamp(), Items::new());
    for (key, Item { value, deadline }) in final_state::items(machine) {
        let deadline = deadline.map(|ms| ms.saturating_add_signed(stamp.wall_offset.0));
        let value = if is_stream(machine, &key) {
            elements(machine, &key).join(", ").into_bytes()
        } else {
            value
        };
        if deadline.is_none_or(|ms| ms > now_ms) {
            contents.insert(key, Item { value, deadline });
        }
    }
    contents
}

fn is_stream(machine: &StateMachine, key: &[u8]) -> bool {
    machine.key_usage(0, key).type_name == Some(TypeName::Stream)
}

/// Returns an item for each replicated setting, queue rule, feed and index.
fn metadata(state: &StateMachine) -> impl Iterator<Item = (Vec<u8>, Item)> {
    let settings = state.settings().all().map(|(name, value)| (name.into(), value.into_bytes()));
    let definitions = state.definitions().map(|(_, it)| (readable_argv(&it).into(), it.concat()));
    settings.chain(definitions).map(|(name, value)| (name, Item { value, deadline: None }))
}
