//! The rules of `QUEUE SET`, which select the lists whose popped elements are redelivered.

use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter, key_in_db, split_db};
use super::{TableId, delete_row, put_row};
use crate::base::canary::{Canary, is_injected};
use crate::base::key_hash::{hash_tag, slot_of, tag_for_slot};
use crate::base::number::int_bytes;
use crate::base::stamp::NEVER;
use crate::state::{Replicated, State};

/// How the jobs of the lists that match a pattern are redelivered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueRule<'a> {
    pub(crate) db: usize,
    /// A glob pattern for the keys of the lists.
    pub(crate) pattern: &'a [u8],
    /// How long a job may stay pending, in milliseconds, or 0 for no limit.
    pub(crate) timeout_ms: u64,
    /// How often a job is redelivered before it moves to the dead-letter list.
    pub(crate) retries: u64,
    /// The key of the dead-letter list. The default is the queue's key followed by `:dead`.
    pub(crate) dead_letter: Option<&'a [u8]>,
}

/// Returns the key of a queue's dead-letter list if no rule names another one. On a shard, a hash
/// tag keeps that key in the queue's slot.
pub(super) fn default_dead_letter_key(state: &Replicated, queue: &[u8]) -> Vec<u8> {
    if is_injected(Canary::DeadLetterInOtherSlot) {
        return [queue, b":dead"].concat();
    }
    key_in_slot_of(state, queue, b":dead")
}

/// Appends `suffix` to a name. On a shard, the result also gets the hash tag that keeps it in its slot.
pub(super) fn key_in_slot_of(state: &Replicated, queue: &[u8], suffix: &[u8]) -> Vec<u8> {
    if state.shard().is_none() || hash_tag(queue).is_some() {
        [queue, suffix].concat()
    } else if queue.is_empty() || queue.contains(&b'}') {
        [b"{", tag_for_slot(slot_of(queue)).as_bytes(), b"}", queue, suffix].concat()
    } else {
        [b"{", queue, b"}", suffix].concat()
    }
}

impl<'a> QueueRule<'a> {
    fn decode(key: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let ((db, pattern), mut fields) = (split_db(key)?, FieldReader::new(value));
        let (timeout_ms, retries) = (fields.number()?, fields.number()?);
        Some(Self { db, pattern, timeout_ms, retries, dead_letter: fields.bytes() })
    }

    /// Returns the key of the dead-letter list for the queue at `key`.
    pub(crate) fn dead_letter_key(&self, state: &Replicated, key: &[u8]) -> Vec<u8> {
        self.dead_letter.map_or_else(|| default_dead_letter_key(state, key), <[u8]>::to_vec)
    }

    /// Returns the command that defines the rule.
    pub(crate) fn command(&self) -> Vec<Vec<u8>> {
        let (timeout, retries) =
            (int_bytes(self.timeout_ms as i64), int_bytes(self.retries as i64));
        let args =
            [&b"QUEUE"[..], b"SET", self.pattern, b"TIMEOUT", &timeout, b"RETRIES", &retries];
        let dead_letter = self.dead_letter.into_iter().flat_map(|key| [&b"DEADLETTER"[..], key]);
        args.into_iter().chain(dead_letter).map(<[u8]>::to_vec).collect()
    }
}

/// Returns all rules, sorted by database and pattern.
pub(crate) fn all_queue_rules(state: &Replicated) -> impl Iterator<Item = QueueRule<'_>> {
    let rows = state.tables.get(TableId::QueueRules).rows.iter();
    rows.filter_map(|(key, row)| QueueRule::decode(key, &row.value))
}

/// Returns the rule for a key. If several patterns match, the longest one applies.
pub(crate) fn queue_rule<'s>(state: &'s State, db: usize, key: &[u8]) -> Option<QueueRule<'s>> {
    let matches = |rule: &QueueRule<'_>| rule.db == db && state.work().matches(rule.pattern, key);
    all_queue_rules(state).filter(matches).max_by_key(|rule| rule.pattern.len())
}

/// Adds a rule, or replaces the rule with the same database and pattern.
pub(crate) fn put_queue_rule(state: &mut State, rule: &QueueRule<'_>) {
    let mut fields = FieldWriter::default();
    fields.number(rule.timeout_ms).number(rule.retries);
    if let Some(key) = rule.dead_letter {
        fields.bytes(key);
    }
    let key = key_in_db(rule.db, rule.pattern);
    put_row(state, TableId::QueueRules, &key, NEVER, fields.finish());
}

/// Deletes a rule. Returns false if it does not exist.
pub(crate) fn delete_queue_rule(state: &mut State, db: usize, pattern: &[u8]) -> bool {
    delete_row(state, TableId::QueueRules, &key_in_db(db, pattern)).is_some()
}
