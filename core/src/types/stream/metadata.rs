//! A stream's metadata, stored as short records in one tree. The first byte of a record is its
//! type:
//!
//! ```text
//! 0 · last ID · max deleted ID · entries added · next number · bytes of all names · last node, if any
//! 1 · number · shared field names
//! 2 · group name · group number · last delivered ID · entries read + 1, or 0 if unknown
//! 3 · group · consumer name · consumer number
//! 4 · group · consumer · seen time · active time + 1, or 0 if never active · consumer name
//! 5 · group · pending ID · consumer, or 0 · delivery time · delivery count · round
//! 6 · group · consumer · pending ID that the consumer owns
//! 7 · hash of shared field names · their number
//! 8 · group · delivery time + 1, or 0 if released · round · pending ID
//! 9 · a node other than the last (`nodes.rs`)
//! ```
//!
//! The *round* is a tie-breaker that preserves the order of deliveries within one millisecond, and
//! the order of releases. It is incremented whenever an entry has a lower ID than the entry
//! delivered or released just before it.
//!
//! Numbers, IDs (`id.rs`) and names use order-preserving encodings. Group and consumer numbers are
//! never reused. This module only stores the data. The commands implement the semantics.

use alloc::vec::Vec;

use super::id::{StreamId, put_ordered, read_ordered};
use super::nodes::StreamNode;
use crate::base::xxh3::xxh3_64;
use crate::types::btree::Tree;
use crate::types::packed::Packed;
use crate::types::sorted::SortedTree;

const HEADER: u8 = 0;
const NAMES: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER_NAME: u8 = 3;
const CONSUMER: u8 = 4;
const PENDING: u8 = 5;
const OWNED: u8 = 6;
/// Maps the hash of a shared name list to the list's number.
const NAMES_BY_HASH: u8 = 7;
const DELIVERED: u8 = 8;
const FULL_NODE: u8 = 9;
/// The total size of the shared name lists is limited to this many bytes plus 1/8 of the size of
/// the stream's entries. Once the limit is reached, entries with new field names store the names
/// inline.
const NAMES_BASE_BYTES: usize = 4096;
const ENTRY_BYTES_PER_NAME_BYTE: usize = 8;
/// The initial capacity of a record buffer. Most records fit without reallocating.
const TYPICAL_RECORD_BYTES: usize = 56;
/// The delivery count saturates at this value.
pub(crate) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// A stream's header, shared field names, node boundaries, consumer groups and pending entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamMetadata(SortedTree);

/// The stream-wide IDs and counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct StreamHeader {
    /// The highest ID ever added, or the ID set by XSETID.
    pub(crate) last_id: StreamId,
    /// The highest ID that was deleted individually rather than trimmed.
    pub(crate) max_deleted_id: StreamId,
    /// The number of entries ever added.
    pub(crate) entries_added: u64,
    next_number: u64,
    names_bytes: u64,
    /// The node that contains the last entry.
    pub(super) last_node: Option<StreamNode>,
}

/// A consumer group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ConsumerGroup {
    number: u64,
    /// The ID of the last entry delivered to the group.
    pub(crate) last_delivered: StreamId,
    /// The number of entries ever added to the stream, up to and including the last delivered ID.
    /// `None` if unknown.
    pub(crate) entries_read: Option<u64>,
}

/// A consumer in a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Consumer {
    group: u64,
    number: u64,
    /// The time of the consumer's last attempted read or claim, in milliseconds of log time.
    pub(crate) seen_at: u64,
    /// The time at which the consumer last received an entry.
    pub(crate) active_at: Option<u64>,
}

/// The owner of a released entry. No consumer can have this number, because groups and consumers
/// share one counter and a group is always created first.
const NO_CONSUMER: u64 = 0;

/// An entry that has been delivered but not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PendingEntry {
    pub(crate) id: StreamId,
    consumer: u64,
    /// The time of the last delivery, or 0 if the entry was released.
    pub(crate) delivered_at: u64,
    /// The number of deliveries.
    pub(crate) deliveries: u64,
    round: u64,
}

impl PendingEntry {
    /// Returns whether the entry was released with XNACK and has no owner.
    pub(crate) const fn is_released(&self) -> bool {
        self.consumer == NO_CONSUMER
    }

    /// Returns this entry's record in the delivery time index.
    fn delivery_key(&self, group: u64) -> Vec<u8> {
        key_with_id(DELIVERED, &[group, self.time_key(), self.round], self.id)
    }

    const fn time_key(&self) -> u64 {
        encode_optional(if self.is_released() { None } else { Some(self.delivered_at) })
    }
}

fn key(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(TYPICAL_RECORD_BYTES);
    key.push(kind);
    numbers.iter().for_each(|number| put_ordered(&mut key, *number));
    key
}

fn key_with_id(kind: u8, numbers: &[u64], id: StreamId) -> Vec<u8> {
    let mut key = key(kind, numbers);
    id.encode(&mut key);
    key
}

/// Builds a key that ends in a name, such that keys sort in name order. A zero byte is escaped as
/// `00 FF`, and `00 00` terminates the name.
fn key_with_name(kind: u8, numbers: &[u64], name: &[u8]) -> Vec<u8> {
    let mut key = key(kind, numbers);
    for byte in name {
        key.push(*byte);
        if *byte == 0 {
            key.push(u8::MAX);
        }
    }
    key.extend([0, 0]);
    key
}

fn read_name(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    loop {
        let end = bytes.iter().position(|byte| *byte == 0)?;
        name.extend_from_slice(&bytes[..end]);
        let is_end = *bytes.get(end + 1)? == 0;
        *bytes = &bytes[end + 2..];
        if is_end {
            return Some(name);
        }
        name.push(0);
    }
}

/// Encodes `None` as 0 and `Some(n)` as `n + 1`.
const fn encode_optional(number: Option<u64>) -> u64 {
    match number {
        Some(number) => number.saturating_add(1),
        None => 0,
    }
}

fn read_header(mut bytes: &[u8]) -> Option<StreamHeader> {
    let rest = &mut bytes;
    let (last_id, max_deleted_id) = (StreamId::decode(rest)?, StreamId::decode(rest)?);
    let (entries_added, next_number, names_bytes) =
        (read_ordered(rest)?, read_ordered(rest)?, read_ordered(rest)?);
    let last_node = if rest.is_empty() { None } else { Some(StreamNode::decode(rest)?) };
    Some(StreamHeader {
        last_id,
        max_deleted_id,
        entries_added,
        next_number,
        names_bytes,
        last_node,
    })
}

fn read_group(rest: &mut &[u8]) -> Option<ConsumerGroup> {
    let (number, last_delivered) = (read_ordered(rest)?, StreamId::decode(rest)?);
    Some(ConsumerGroup { number, last_delivered, entries_read: read_ordered(rest)?.checked_sub(1) })
}

/// Reads a consumer's times, and leaves its name in `rest`.
fn read_consumer(group: u64, number: u64, rest: &mut &[u8]) -> Option<Consumer> {
    let (seen_at, active_at) = (read_ordered(rest)?, read_ordered(rest)?.checked_sub(1));
    Some(Consumer { group, number, seen_at, active_at })
}

fn read_pending(rest: &mut &[u8]) -> Option<PendingEntry> {
    let id = StreamId::decode(rest)?;
    read_delivery(id, rest)
}

/// Reads the part of a pending record that follows the ID.
fn read_delivery(id: StreamId, rest: &mut &[u8]) -> Option<PendingEntry> {
    let (consumer, delivered_at) = (read_ordered(rest)?, read_ordered(rest)?);
    Some(PendingEntry {
        id,
        consumer,
        delivered_at,
        deliveries: read_ordered(rest)?,
        round: read_ordered(rest)?,
    })
}

/// Reads the time, round and ID from a record of the delivery time index.
fn read_delivery_key(rest: &mut &[u8]) -> Option<(u64, u64, StreamId)> {
    Some((read_ordered(rest)?, read_ordered(rest)?, StreamId::decode(rest)?))
}

/// Returns whether `record` is well-formed.
fn is_record(record: &[u8]) -> bool {
    let Some((kind, mut rest)) = record.split_first() else { return false };
    let bytes = &mut rest;
    let read = match *kind {
        HEADER => return read_header(bytes).is_some(),
        NAMES => {
            let number = read_ordered(bytes);
            number.and_then(|_| Packed::parse(core::mem::take(bytes))).map(drop)
        }
        GROUP => read_name(bytes).and_then(|_| read_group(bytes)).map(drop),
        CONSUMER_NAME => read_ordered(bytes)
            .and_then(|_| read_name(bytes))
            .and_then(|_| read_ordered(bytes))
            .map(drop),
        CONSUMER => {
            let consumer = read_ordered(bytes).and_then(|group| {
                let number = read_ordered(bytes)?;
                read_consumer(group, number, bytes)
            });
            *bytes = &[];
            consumer.map(drop)
        }
        PENDING => read_ordered(bytes).and_then(|_| read_pending(bytes)).map(drop),
        OWNED => read_ordered(bytes)
            .and_then(|_| read_ordered(bytes))
            .and_then(|_| StreamId::decode(bytes))
            .map(drop),
        NAMES_BY_HASH => read_ordered(bytes).and_then(|_| read_ordered(bytes)).map(drop),
        DELIVERED => read_ordered(bytes).and_then(|_| read_delivery_key(bytes)).map(drop),
        FULL_NODE => StreamNode::decode(bytes).map(drop),
        _ => None,
    };
    read.is_some() && rest.is_empty()
}

impl StreamMetadata {
    pub(crate) const fn records(&self) -> &Tree {
        self.0.entries()
    }

    pub(super) const fn records_mut(&mut self) -> &mut Tree {
        self.0.entries_mut()
    }

    pub(super) fn into_records(self) -> Tree {
        self.0.into_entries()
    }

    pub(super) const fn sum(&self) -> u128 {
        self.0.sum()
    }

    /// Appends a record from a snapshot. Returns false if it is invalid or out of order.
    pub(super) fn push(&mut self, record: &[u8]) -> bool {
        is_record(record) && self.0.push(record)
    }

    // ---- Generic record access ----

    /// Returns the part of a record that follows `key`.
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.search(key).1
    }

    /// Inserts or replaces the record for `key`, with `numbers` and `bytes` as its value.
    fn put(&mut self, key: Vec<u8>, numbers: &[u64], bytes: &[u8]) {
        let (rank, existing) = self.0.search(&key);
        let is_new = existing.is_none();
        self.put_at(rank, is_new, key, numbers, bytes);
    }

    /// Inserts or replaces a record at a known rank.
    fn put_at(
        &mut self,
        rank: usize,
        is_new: bool,
        mut key: Vec<u8>,
        numbers: &[u64],
        bytes: &[u8],
    ) {
        numbers.iter().for_each(|number| put_ordered(&mut key, *number));
        key.extend_from_slice(bytes);
        if is_new { self.0.insert_at(rank, &key) } else { self.0.replace(rank, &key) }
    }

    /// Removes a record that must exist because another record refers to it.
    fn remove(&mut self, key: &[u8]) {
        let (rank, _) = self.0.find(key).expect("the stream's records are consistent");
        self.0.remove(rank);
    }

    /// Iterates over the records that start with `prefix`, beginning at the key `from`. Yields each
    /// record without the prefix.
    fn scan_prefix<'s>(
        &'s self,
        prefix: Vec<u8>,
        from: &[u8],
    ) -> impl Iterator<Item = &'s [u8]> + use<'s> {
        let (rank, _) = self.0.entries().seek(from);
        self.0.entries().iter_from(rank).map_while(move |record| record.strip_prefix(&*prefix))
    }

    /// Returns the rank just past the records that start with `prefix`.
    fn end(&self, prefix: &[u8]) -> usize {
        let mut end = prefix.to_vec();
        while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
        if let Some(byte) = end.last_mut() {
            *byte += 1; // always reached, because no record type is 0xFF
        }
        self.0.search(&end).0
    }

    /// Returns the rank just past the records that start with `prefix`, and the last such record
    /// without the prefix.
    fn last(&self, prefix: &[u8]) -> (usize, Option<&[u8]>) {
        let end = self.end(prefix);
        let record = end.checked_sub(1).and_then(|last| self.0.entries().get(last));
        (end, record.and_then(|last| last.strip_prefix(prefix)))
    }

    fn count_prefix(&self, prefix: &[u8]) -> usize {
        self.end(prefix) - self.0.search(prefix).0
    }

    fn remove_prefix(&mut self, prefix: &[u8]) {
        let (from, to) = (self.0.search(prefix).0, self.end(prefix));
        self.0.remove_range(from, to, &mut |_| {});
    }

    // ---- Header and shared field names ----

    /// The header is always the first record.
    fn header_record(&self) -> Option<&[u8]> {
        self.records().get(0)?.strip_prefix(&[HEADER])
    }

    pub(super) fn header(&self) -> StreamHeader {
        let Some(record) = self.header_record() else { return StreamHeader::default() };
        read_header(record).expect("records are validated when they are loaded")
    }

    pub(super) fn set_header(&mut self, header: StreamHeader) {
        let mut record = key_with_id(HEADER, &[], header.last_id);
        header.max_deleted_id.encode(&mut record);
        for number in [header.entries_added, header.next_number, header.names_bytes] {
            put_ordered(&mut record, number);
        }
        header.last_node.inspect(|node| node.encode(&mut record));
        let is_new = self.header_record().is_none();
        self.put_at(0, is_new, record, &[], &[]);
    }

    fn next_number(&mut self) -> u64 {
        let header = self.header();
        self.set_header(StreamHeader { next_number: header.next_number + 1, ..header });
        header.next_number
    }

    /// Returns the shared name list with the given number.
    pub(super) fn names(&self, number: u64) -> Option<&[u8]> {
        self.get(&key(NAMES, &[number]))
    }

    /// Interns a list of field names and returns its number. Returns `None` on a hash collision, or
    /// if adding the list would exceed the size limit. The limit depends on `entry_bytes`, the
    /// total size of the stream's entries.
    pub(super) fn intern_names(
        &mut self,
        names: &Packed,
        hash: u64,
        entry_bytes: usize,
    ) -> Option<u64> {
        let by_hash = key(NAMES_BY_HASH, &[hash]);
        if let Some(mut record) = self.get(&by_hash) {
            let number = read_ordered(&mut record)?;
            return (self.names(number)? == names.bytes()).then_some(number);
        }
        let mut header = self.header();
        let bytes = header.names_bytes + names.size() as u64;
        if bytes > (NAMES_BASE_BYTES + entry_bytes / ENTRY_BYTES_PER_NAME_BYTE) as u64 {
            return None;
        }
        let last = self.last(&[NAMES]).1.and_then(|mut record| read_ordered(&mut record));
        let number = last.map_or(0, |last| last + 1);
        self.put(key(NAMES, &[number]), &[], names.bytes());
        self.put(by_hash, &[number], &[]);
        header.names_bytes = bytes;
        self.set_header(header);
        Some(number)
    }

    /// Returns the numbers of the shared name lists.
    pub(super) fn name_numbers(&self) -> impl Iterator<Item = u64> {
        self.scan_prefix(key(NAMES, &[]), &[NAMES]).filter_map(|mut it| read_ordered(&mut it))
    }

    /// Removes a shared name list. The caller must ensure that no entry still refers to it.
    pub(super) fn remove_names(&mut self, number: u64) {
        let names = self.names(number).expect("the caller has found the list");
        let (hash, bytes, header) = (xxh3_64(names), names.len() as u64, self.header());
        self.remove(&key(NAMES, &[number]));
        self.remove(&key(NAMES_BY_HASH, &[hash]));
        self.set_header(StreamHeader { names_bytes: header.names_bytes - bytes, ..header });
    }

    /// Removes all shared name lists. The caller must ensure that no entry still refers to them.
    pub(super) fn clear_names(&mut self) {
        self.remove_prefix(&[NAMES]);
        self.remove_prefix(&[NAMES_BY_HASH]);
        let header = self.header();
        if header.names_bytes > 0 {
            self.set_header(StreamHeader { names_bytes: 0, ..header });
        }
    }

    // ---- Full nodes ----

    pub(super) fn add_full_node(&mut self, node: &StreamNode) {
        let mut record = key(FULL_NODE, &[]);
        node.encode(&mut record);
        self.put(record, &[], &[]);
    }

    pub(super) fn full_node_count(&self) -> usize {
        self.count_prefix(&[FULL_NODE])
    }

    pub(super) fn full_nodes(&self) -> impl Iterator<Item = StreamNode> {
        self.scan_prefix(key(FULL_NODE, &[]), &[FULL_NODE])
            .map_while(|mut record| StreamNode::decode(&mut record))
    }

    /// Returns the last full node that starts at or before `id`.
    pub(super) fn full_node_containing(&self, id: StreamId) -> Option<StreamNode> {
        let rank = self.end(&key_with_id(FULL_NODE, &[], id)).checked_sub(1)?;
        StreamNode::decode(&mut self.records().get(rank)?.strip_prefix(&[FULL_NODE])?)
    }

    /// Removes the nodes whose first ID is in `first..=last`.
    pub(super) fn remove_full_nodes(&mut self, first: StreamId, last: StreamId) {
        let from = self.0.search(&key_with_id(FULL_NODE, &[], first)).0;
        let to = self.end(&key_with_id(FULL_NODE, &[], last));
        if from < to {
            self.0.remove_range(from, to, &mut |_| {});
        }
    }

    // ---- Groups ----

    pub(crate) fn group(&self, name: &[u8]) -> Option<ConsumerGroup> {
        self.get(&key_with_name(GROUP, &[], name)).and_then(|mut record| read_group(&mut record))
    }

    /// Returns all groups with their names, in name order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (Vec<u8>, ConsumerGroup)> {
        let records = self.scan_prefix([GROUP].to_vec(), &[GROUP]);
        records.filter_map(|mut record| Some((read_name(&mut record)?, read_group(&mut record)?)))
    }

    pub(crate) fn has_groups(&self) -> bool {
        let (rank, _) = self.0.entries().seek(&[GROUP]);
        self.0.entries().get(rank).is_some_and(|record| record.first() == Some(&GROUP))
    }

    pub(crate) fn group_count(&self) -> usize {
        self.count_prefix(&[GROUP])
    }

    /// Creates a group, which must not exist yet.
    pub(crate) fn add_group(
        &mut self,
        name: &[u8],
        last_delivered: StreamId,
        entries_read: Option<u64>,
    ) -> ConsumerGroup {
        debug_assert!(self.group(name).is_none(), "the group is new");
        let group = ConsumerGroup { number: self.next_number(), last_delivered, entries_read };
        self.set_group(name, &group);
        group
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: &ConsumerGroup) {
        let mut record = Vec::new();
        put_ordered(&mut record, group.number);
        group.last_delivered.encode(&mut record);
        put_ordered(&mut record, encode_optional(group.entries_read));
        self.put(key_with_name(GROUP, &[], name), &[], &record);
    }

    /// Removes a group with its consumers and pending entries. Returns true if it existed.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.group(name) else { return false };
        for kind in [CONSUMER_NAME, CONSUMER, PENDING, OWNED, DELIVERED] {
            self.remove_prefix(&key(kind, &[group.number]));
        }
        self.remove(&key_with_name(GROUP, &[], name));
        true
    }

    // ---- Consumers ----

    fn consumer_by_number(&self, group: u64, number: u64) -> Option<(&[u8], Consumer)> {
        let mut record = self.get(&key(CONSUMER, &[group, number]))?;
        let consumer = read_consumer(group, number, &mut record)?;
        Some((record, consumer))
    }

    pub(crate) fn consumer(&self, group: &ConsumerGroup, name: &[u8]) -> Option<Consumer> {
        let mut record = self.get(&key_with_name(CONSUMER_NAME, &[group.number], name))?;
        self.consumer_by_number(group.number, read_ordered(&mut record)?)
            .map(|(_, consumer)| consumer)
    }

    /// Returns a group's consumers with their names, in name order.
    pub(crate) fn consumers(
        &self,
        group: &ConsumerGroup,
    ) -> impl Iterator<Item = (&[u8], Consumer)> {
        let (group, prefix) = (group.number, key(CONSUMER_NAME, &[group.number]));
        let records = self.scan_prefix(prefix.clone(), &prefix);
        records.filter_map(move |mut record| {
            read_name(&mut record)?;
            self.consumer_by_number(group, read_ordered(&mut record)?)
        })
    }

    pub(crate) fn consumer_count(&self, group: &ConsumerGroup) -> usize {
        self.count_prefix(&key(CONSUMER, &[group.number]))
    }

    /// Creates a consumer, which must not exist yet.
    pub(crate) fn add_consumer(
        &mut self,
        group: &ConsumerGroup,
        name: &[u8],
        seen_at: u64,
    ) -> Consumer {
        debug_assert!(self.consumer(group, name).is_none(), "the consumer is new");
        let consumer =
            Consumer { group: group.number, number: self.next_number(), seen_at, active_at: None };
        assert!(consumer.number > group.number, "numbers are never reused");
        self.put(key_with_name(CONSUMER_NAME, &[group.number], name), &[consumer.number], &[]);
        self.set_consumer(name, &consumer);
        consumer
    }

    pub(crate) fn set_consumer(&mut self, name: &[u8], consumer: &Consumer) {
        let Consumer { group, number, seen_at, active_at } = *consumer;
        self.put(key(CONSUMER, &[group, number]), &[seen_at, encode_optional(active_at)], name);
    }

    /// Removes a consumer and its pending entries. Returns the number of pending entries removed.
    pub(crate) fn remove_consumer(&mut self, name: &[u8], consumer: &Consumer) -> usize {
        let ids: Vec<StreamId> = self.owned(consumer, StreamId::MIN).collect();
        for id in &ids {
            let was_pending = self.remove_pending(consumer.group, *id);
            assert!(was_pending, "a consumer owns only pending entries");
        }
        self.remove(&key(CONSUMER, &[consumer.group, consumer.number]));
        self.remove(&key_with_name(CONSUMER_NAME, &[consumer.group], name));
        ids.len()
    }

    // ---- Pending entries ----

    pub(crate) fn pending(&self, group: &ConsumerGroup, id: StreamId) -> Option<PendingEntry> {
        read_delivery(id, &mut self.get(&key_with_id(PENDING, &[group.number], id))?)
    }

    /// Returns a group's pending entries from `id` onward.
    pub(crate) fn pending_from(
        &self,
        group: &ConsumerGroup,
        id: StreamId,
    ) -> impl Iterator<Item = PendingEntry> {
        let records = self
            .scan_prefix(key(PENDING, &[group.number]), &key_with_id(PENDING, &[group.number], id));
        records.filter_map(|mut record| read_pending(&mut record))
    }

    /// Returns `(delivery time, ID)` for each pending entry of the group that was delivered at or
    /// after `at`, in delivery order. Released entries have time 0 and come first.
    pub(crate) fn delivered_from(
        &self,
        group: &ConsumerGroup,
        at: u64,
    ) -> impl Iterator<Item = (u64, StreamId)> {
        let time_key = encode_optional(Some(at).filter(|at| *at > 0));
        let from = key(DELIVERED, &[group.number, time_key]);
        let records = self.scan_prefix(key(DELIVERED, &[group.number]), &from);
        let all = records.filter_map(|mut record| read_delivery_key(&mut record));
        all.map(|(time_key, _, id)| (time_key.saturating_sub(1), id))
    }

    /// Returns the IDs of a group's released entries, in release order.
    pub(crate) fn released(&self, group: &ConsumerGroup) -> impl Iterator<Item = StreamId> {
        let prefix = key(DELIVERED, &[group.number, 0]);
        let records = self.scan_prefix(prefix.clone(), &prefix);
        records.filter_map(|mut record| {
            read_ordered(&mut record).and_then(|_| StreamId::decode(&mut record))
        })
    }

    pub(crate) fn released_count(&self, group: &ConsumerGroup) -> usize {
        self.count_prefix(&key(DELIVERED, &[group.number, 0]))
    }

    /// Returns the highest pending ID of a group.
    pub(crate) fn last_pending(&self, group: &ConsumerGroup) -> Option<StreamId> {
        StreamId::decode(&mut self.last(&key(PENDING, &[group.number])).1?)
    }

    pub(crate) fn pending_count(&self, group: &ConsumerGroup) -> usize {
        self.count_prefix(&key(PENDING, &[group.number]))
    }

    /// Returns the IDs of a consumer's pending entries from `from` onward.
    pub(crate) fn owned(
        &self,
        consumer: &Consumer,
        from: StreamId,
    ) -> impl Iterator<Item = StreamId> {
        let numbers = [consumer.group, consumer.number];
        let records = self.scan_prefix(key(OWNED, &numbers), &key_with_id(OWNED, &numbers, from));
        records.filter_map(|mut record| StreamId::decode(&mut record))
    }

    pub(crate) fn owned_count(&self, consumer: &Consumer) -> usize {
        self.count_prefix(&key(OWNED, &[consumer.group, consumer.number]))
    }

    /// Returns the name of the consumer that owns a pending entry, or an empty name if the entry
    /// was released.
    pub(crate) fn owner(&self, group: &ConsumerGroup, pending: &PendingEntry) -> &[u8] {
        if pending.is_released() {
            return &[];
        }
        self.consumer_by_number(group.number, pending.consumer)
            .expect("the owner of an entry exists")
            .0
    }

    /// Marks an entry as pending for `consumer`, replacing any previous owner.
    pub(crate) fn deliver(
        &mut self,
        consumer: &Consumer,
        id: StreamId,
        delivered_at: u64,
        deliveries: u64,
    ) {
        let (consumer, group) = (consumer.number, consumer.group);
        self.set_pending(group, PendingEntry { id, consumer, delivered_at, deliveries, round: 0 });
    }

    /// Marks an entry as pending with no owner, and places it at the end of the release order.
    pub(crate) fn release(&mut self, group: &ConsumerGroup, id: StreamId, deliveries: u64) {
        self.add_unowned(group, id, 0, deliveries);
    }

    /// Like [`Self::release`], but keeps the time of the delivery until the owner is known.
    pub(crate) fn add_unowned(
        &mut self,
        group: &ConsumerGroup,
        id: StreamId,
        delivered_at: u64,
        deliveries: u64,
    ) {
        let pending =
            PendingEntry { id, consumer: NO_CONSUMER, delivered_at, deliveries, round: 0 };
        self.set_pending(group.number, pending);
    }

    /// Assigns the entry's round and stores it, replacing any previous state.
    fn set_pending(&mut self, group: u64, mut pending: PendingEntry) {
        let PendingEntry { id, consumer, delivered_at, .. } = pending;
        let record = key_with_id(PENDING, &[group], id);
        // All other affected records sort after this one, so its rank stays valid.
        let (rank, previous) = self.0.search(&record);
        let before = previous.and_then(|mut previous| read_delivery(id, &mut previous));
        if let Some(previous) = &before {
            self.remove(&previous.delivery_key(group));
        }
        let (prefix_end, latest) = self.last(&key(DELIVERED, &[group, pending.time_key()]));
        let last = latest.and_then(|mut latest| {
            Some((read_ordered(&mut latest)?, StreamId::decode(&mut latest)?))
        });
        pending.round = last.map_or(0, |(round, latest)| round + u64::from(latest > id));
        self.0.insert_at(prefix_end, &pending.delivery_key(group));
        let owner = before.as_ref().map_or(NO_CONSUMER, |previous| previous.consumer);
        if owner != consumer {
            if owner != NO_CONSUMER {
                self.remove(&key_with_id(OWNED, &[group, owner], id));
            }
            if consumer != NO_CONSUMER {
                self.0.insert(&key_with_id(OWNED, &[group, consumer], id));
            }
        }
        let numbers =
            [consumer, delivered_at, pending.deliveries.min(DELIVERIES_MAX), pending.round];
        self.put_at(rank, before.is_none(), record, &numbers, &[]);
    }

    /// Removes an entry from the pending list. Returns true if it was pending.
    pub(crate) fn acknowledge(&mut self, group: &ConsumerGroup, id: StreamId) -> bool {
        self.remove_pending(group.number, id)
    }

    fn remove_pending(&mut self, group: u64, id: StreamId) -> bool {
        let (rank, record) = self.0.search(&key_with_id(PENDING, &[group], id));
        let pending = record.and_then(|mut record| read_delivery(id, &mut record));
        let Some(pending) = pending else { return false };
        self.remove(&pending.delivery_key(group));
        if !pending.is_released() {
            self.remove(&key_with_id(OWNED, &[group, pending.consumer], id));
        }
        self.0.remove(rank); // still valid, because the removed records sort after this one
        true
    }
}
