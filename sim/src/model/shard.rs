//! The model of what only a shard logs: its name, its slots, and the definitions that all shards
//! share. Of those definitions, only the queue rules affect the replies to the workloads.

use std::collections::BTreeSet;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::RequestBody;
use steadfast_core::machine::control::{Control, Settle};
use steadfast_core::shard::SlotSet;

use super::command::number;
use crate::history::Request;
use crate::history::value::{Argv, argv};

/// What a group has logged as a shard.
#[derive(Debug, Clone, Default)]
pub(super) struct ShardState {
    /// The name of the shard, if the group is one.
    pub(super) name: Option<Vec<u8>>,
    /// The version of the definitions.
    version: Option<u64>,
    is_configuration_shard: bool,
}

/// Returns the slots of a request's keys, including the watched ones.
pub(super) fn slots_of(body: &RequestBody<'_>, calls: &[Argv]) -> BTreeSet<u16> {
    let mut slots = Request::Transaction(calls.to_vec()).slots();
    if let RequestBody::Transaction(transaction) = body {
        slots.extend(transaction.watches().map(|it| slot_of(it.key)));
    } else if let Some(Control::Settle(Settle { key })) = Control::of(body) {
        slots.extend(key.map(|key| slot_of(&key)));
    }
    slots
}

impl ShardState {
    /// Joins the deployment in the arguments of `CLUSTER ASSIGN`, and returns this shard's slots.
    pub(super) fn assign(&mut self, shards: &[&[u8]]) -> SlotSet {
        self.is_configuration_shard = self.name.as_deref() == shards.first().copied();
        let own = shards.as_chunks().0.iter().filter_map(|[name, _, first, last, _]| {
            let slots = number(first)? as u16..number(last)? as u16 + 1;
            (self.name.as_deref() == Some(*name)).then_some(slots)
        });
        own.collect()
    }

    /// Records a change of the definitions at the log time `now`.
    pub(super) fn raise_version(&mut self, now: u64) {
        if self.is_configuration_shard {
            self.version = Some(self.version.map_or(now, |version| now.max(version + 1)));
        }
    }

    /// Accepts a copy of the definitions if it is newer, and returns the commands that define its
    /// queue rules.
    pub(super) fn accept_copy(&mut self, version: u64, copy: &[u8]) -> Option<Vec<Argv>> {
        self.version = Some(Some(version).filter(|it| Some(*it) > self.version)?);
        let decimal = |bytes: &[u8]| {
            bytes.iter().rev().fold(0, |sum: u64, byte| sum << 8 | u64::from(*byte)).to_string()
        };
        // The rules follow the settings and the users. Each pattern follows a database number.
        let command = |[key, rule]: &[&[u8]; 2]| {
            let rule = fields(rule);
            let (timeout, retries) = (decimal(rule[0]), decimal(rule[1]));
            let mut call = argv([b"QUEUE", b"SET", &key[2..], b"RETRIES", retries.as_bytes()]);
            if timeout != "0" {
                call.extend(argv([b"TIMEOUT", timeout.as_bytes()]));
            }
            call.extend(rule.get(2).into_iter().flat_map(|key| argv([b"DEADLETTER", key])));
            call
        };
        Some(fields(fields(copy)[2]).as_chunks().0.iter().map(command).collect())
    }

    /// Returns the name of a queue with `suffix`, in the queue's slot.
    pub(super) fn key_beside(&self, queue: &[u8], suffix: &[u8]) -> Vec<u8> {
        let key = [queue, suffix].concat();
        let is_allowed = self.name.is_none() || slot_of(&key) == slot_of(queue);
        if is_allowed { key } else { [b"{", queue, b"}", suffix].concat() }
    }
}

/// Splits a sequence of fields, each of which is preceded by its length as a varint.
fn fields(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut fields = Vec::new();
    while let Ok(length) = prost::decode_length_delimiter(&mut bytes) {
        fields.extend(bytes.split_off(..length));
    }
    fields
}
