//! What a stream keeps beside its entries, as short records in one tree, told apart by their first byte:
//!
//! ```text
//! 0 · last id · last id that was deleted · entries ever added · next number · bytes of all names · last node, if any
//! 1 · number · names of fields, which entries refer to
//! 7 · hash of such names · their number
//! 2 · name of a group · its number · last id delivered · entries read, plus one, or 0 if nobody knows
//! 3 · group · name of a consumer · its number
//! 4 · group · consumer · when it was seen · when it was served, plus one, or 0 if it never was · its name
//! 5 · group · id of an entry that is pending · its consumer, or 0 · when it was delivered · how often · turn
//! 6 · group · consumer · id of an entry that is pending with it
//! 8 · group · when an entry was delivered, plus one, or 0 if nobody has it · turn · its id
//! 9 · a node before the last one (`nodes.rs`)
//! ```
//! What was delivered in one millisecond is in the order in which that was done, and so is what consumers have given back: a turn ends
//! where an id is not above the one before it.
//! Numbers and ids are in the order of their bytes (`id.rs`), and so are names, which end with two zeroes. Numbers are never used twice.
//! Decides nothing: commands do.

use alloc::vec::Vec;

use super::id::{Id, ordered, put_ordered};
use super::nodes::Node;
use crate::types::btree::Tree;
use crate::types::packed::Packed;
use crate::types::sorted::Sorted;

const HEAD: u8 = 0;
const NAMES: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER_NAME: u8 = 3;
const CONSUMER: u8 = 4;
const PENDING: u8 = 5;
const OWNED: u8 = 6;
/// By the hash of their names.
const NAMES_NUMBER: u8 = 7;
const DELIVERED: u8 = 8;
const FULL_NODE: u8 = 9;
/// Names of fields may take so many bytes, and the eighth part of what the entries take. Entries with other names have these with them.
const NAMES_BYTES: usize = 4096;
const ENTRIES_PER_NAMES: usize = 8;
/// Room that few records outgrow while they are put together.
const RECORD_BYTES_USUAL: usize = 56;
/// An entry that was delivered so often was delivered as often as can be said.
pub(crate) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger(Sorted);

/// What there is once in a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Head {
    /// The highest id that was ever added, or that XSETID has set.
    pub(crate) last: Id,
    /// The highest one that was deleted by itself, not trimmed.
    pub(crate) deleted: Id,
    /// Entries ever added.
    pub(crate) added: u64,
    next: u64,
    names_bytes: u64,
    /// The node of the last entry.
    pub(super) node: Option<Node>,
}

/// Consumers who share a stream's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Group {
    number: u64,
    /// The last entry that was delivered.
    pub(crate) last: Id,
    /// How many were ever added up to that one, if that is known.
    pub(crate) read: Option<u64>,
}

/// Who takes entries on behalf of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Consumer {
    group: u64,
    number: u64,
    /// When it asked last, in milliseconds of log time.
    pub(crate) seen: u64,
    /// When it was given something last.
    pub(crate) active: Option<u64>,
}

/// The number that no consumer has: the first one is that of a group.
const NOBODY: u64 = 0;

/// An entry that was delivered, and that nobody has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pending {
    pub(crate) id: Id,
    consumer: u64,
    /// When it was delivered last; 0 if nobody has it.
    pub(crate) at: u64,
    /// How often it was delivered.
    pub(crate) deliveries: u64,
    turn: u64,
}

impl Pending {
    /// Whether its consumer has given it back.
    pub(crate) const fn is_given_back(&self) -> bool {
        self.consumer == NOBODY
    }

    /// The record by which it is found by its time.
    fn delivered(&self, group: u64) -> Vec<u8> {
        key_of_id(DELIVERED, &[group, self.since(), self.turn], self.id)
    }

    const fn since(&self) -> u64 {
        perhaps(if self.is_given_back() { None } else { Some(self.at) })
    }
}

fn key(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(RECORD_BYTES_USUAL);
    key.push(kind);
    numbers.iter().for_each(|number| put_ordered(&mut key, *number));
    key
}

fn key_of_id(kind: u8, numbers: &[u64], id: Id) -> Vec<u8> {
    let mut key = key(kind, numbers);
    id.put(&mut key);
    key
}

/// A name, in whose order the bytes are: a zero has another byte behind it, and two of them are the end.
fn key_of_name(kind: u8, numbers: &[u64], name: &[u8]) -> Vec<u8> {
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

fn take_name(bytes: &mut &[u8]) -> Option<Vec<u8>> {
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

/// None, or a number: as a number.
const fn perhaps(number: Option<u64>) -> u64 {
    match number {
        Some(number) => number.saturating_add(1),
        None => 0,
    }
}

fn take_head(mut bytes: &[u8]) -> Option<Head> {
    let rest = &mut bytes;
    let (last, deleted) = (Id::take(rest)?, Id::take(rest)?);
    let (added, next, names_bytes) = (ordered(rest)?, ordered(rest)?, ordered(rest)?);
    let node = if rest.is_empty() { None } else { Some(Node::take(rest)?) };
    Some(Head { last, deleted, added, next, names_bytes, node })
}

fn take_group(rest: &mut &[u8]) -> Option<Group> {
    let (number, last) = (ordered(rest)?, Id::take(rest)?);
    Some(Group { number, last, read: ordered(rest)?.checked_sub(1) })
}

/// Without its name, which follows.
fn take_consumer(group: u64, number: u64, rest: &mut &[u8]) -> Option<Consumer> {
    let (seen, active) = (ordered(rest)?, ordered(rest)?.checked_sub(1));
    Some(Consumer { group, number, seen, active })
}

fn take_pending(rest: &mut &[u8]) -> Option<Pending> {
    let id = Id::take(rest)?;
    take_delivery(id, rest)
}

/// The same behind its id.
fn take_delivery(id: Id, rest: &mut &[u8]) -> Option<Pending> {
    let (consumer, at) = (ordered(rest)?, ordered(rest)?);
    Some(Pending { id, consumer, at, deliveries: ordered(rest)?, turn: ordered(rest)? })
}

/// When an entry was delivered, in which turn, and its id.
fn take_delivered(rest: &mut &[u8]) -> Option<(u64, u64, Id)> {
    Some((ordered(rest)?, ordered(rest)?, Id::take(rest)?))
}

/// Whether these bytes are a record.
fn is_record(record: &[u8]) -> bool {
    let Some((kind, mut rest)) = record.split_first() else { return false };
    let bytes = &mut rest;
    let read = match *kind {
        HEAD => return take_head(bytes).is_some(),
        NAMES => {
            let number = ordered(bytes);
            number.and_then(|_| Packed::checked(core::mem::take(bytes))).map(drop)
        }
        GROUP => take_name(bytes).and_then(|_| take_group(bytes)).map(drop),
        CONSUMER_NAME => {
            ordered(bytes).and_then(|_| take_name(bytes)).and_then(|_| ordered(bytes)).map(drop)
        }
        CONSUMER => {
            let consumer = ordered(bytes).and_then(|group| {
                let number = ordered(bytes)?;
                take_consumer(group, number, bytes)
            });
            *bytes = &[];
            consumer.map(drop)
        }
        PENDING => ordered(bytes).and_then(|_| take_pending(bytes)).map(drop),
        OWNED => {
            ordered(bytes).and_then(|_| ordered(bytes)).and_then(|_| Id::take(bytes)).map(drop)
        }
        NAMES_NUMBER => ordered(bytes).and_then(|_| ordered(bytes)).map(drop),
        DELIVERED => ordered(bytes).and_then(|_| take_delivered(bytes)).map(drop),
        FULL_NODE => Node::take(bytes).map(drop),
        _ => None,
    };
    read.is_some() && rest.is_empty()
}

impl Ledger {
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

    /// Puts a record behind all others, as a snapshot has it; whether it belongs there.
    pub(super) fn push(&mut self, record: &[u8]) -> bool {
        is_record(record) && self.0.push(record)
    }

    // ---- records of any kind ---------------------------------------------------------------------------------

    /// What stands behind a key.
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.place(key).1
    }

    /// Puts numbers and bytes behind a key, in the place of what stands there.
    fn put(&mut self, key: Vec<u8>, numbers: &[u64], bytes: &[u8]) {
        let (rank, there) = self.0.place(&key);
        let is_new = there.is_none();
        self.put_at(rank, is_new, key, numbers, bytes);
    }

    /// The same where the record is known to be, or to belong.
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

    /// Removes a record that another record refers to.
    fn remove(&mut self, key: &[u8]) {
        let (rank, _) = self.0.find(key).expect("the records of a stream agree with each other");
        self.0.remove(rank);
    }

    /// What stands behind `beginning` in each record that begins so, from the one on that is not below `from`.
    fn all<'s>(
        &'s self,
        beginning: Vec<u8>,
        from: &[u8],
    ) -> impl Iterator<Item = &'s [u8]> + use<'s> {
        let (rank, _) = self.0.entries().seek(from);
        self.0.entries().iter_from(rank).map_while(move |record| record.strip_prefix(&*beginning))
    }

    /// Where the first record stands behind those that begin so.
    fn behind(&self, beginning: &[u8]) -> usize {
        let mut behind = beginning.to_vec();
        while behind.pop_if(|last| *last == u8::MAX).is_some() {}
        if let Some(last) = behind.last_mut() {
            *last += 1; // the kind in front is never the highest
        }
        self.0.place(&behind).0
    }

    /// The same, and what stands behind `beginning` in the one in front of it.
    fn last(&self, beginning: &[u8]) -> (usize, Option<&[u8]>) {
        let behind = self.behind(beginning);
        let last = behind.checked_sub(1).and_then(|last| self.0.entries().get(last));
        (behind, last.and_then(|last| last.strip_prefix(beginning)))
    }

    fn count(&self, beginning: &[u8]) -> usize {
        self.behind(beginning) - self.0.place(beginning).0
    }

    fn take_all(&mut self, beginning: &[u8]) {
        let (from, to) = (self.0.place(beginning).0, self.behind(beginning));
        self.0.remove_range(from, to, &mut |_| {});
    }

    // ---- the stream --------------------------------------------------------------------------------------------

    /// It stands in front of all others.
    fn head_record(&self) -> Option<&[u8]> {
        self.records().get(0)?.strip_prefix(&[HEAD])
    }

    pub(super) fn head(&self) -> Head {
        let Some(record) = self.head_record() else { return Head::default() };
        take_head(record).expect("records are validated when they are loaded")
    }

    pub(super) fn set_head(&mut self, head: Head) {
        let mut record = key_of_id(HEAD, &[], head.last);
        head.deleted.put(&mut record);
        for number in [head.added, head.next, head.names_bytes] {
            put_ordered(&mut record, number);
        }
        head.node.inspect(|node| node.put(&mut record));
        let is_new = self.head_record().is_none();
        self.put_at(0, is_new, record, &[], &[]);
    }

    fn next_number(&mut self) -> u64 {
        let head = self.head();
        self.set_head(Head { next: head.next + 1, ..head });
        head.next
    }

    /// Names of fields that entries refer to.
    pub(super) fn names(&self, number: u64) -> Option<&[u8]> {
        self.get(&key(NAMES, &[number]))
    }

    /// The number by which an entry can refer to these names, if there is room for them beside entries of so many bytes.
    pub(super) fn number_of_names(
        &mut self,
        names: &Packed,
        hash: u64,
        entry_bytes: usize,
    ) -> Option<u64> {
        let by_hash = key(NAMES_NUMBER, &[hash]);
        if let Some(mut record) = self.get(&by_hash) {
            let number = ordered(&mut record)?;
            return (self.names(number)? == names.bytes()).then_some(number);
        }
        let mut head = self.head();
        let bytes = head.names_bytes + names.size() as u64;
        if bytes > (NAMES_BYTES + entry_bytes / ENTRIES_PER_NAMES) as u64 {
            return None;
        }
        let number = self.count(&[NAMES]) as u64;
        self.put(key(NAMES, &[number]), &[], names.bytes());
        self.put(by_hash, &[number], &[]);
        head.names_bytes = bytes;
        self.set_head(head);
        Some(number)
    }

    /// No entry refers to any names any more.
    pub(super) fn forget_names(&mut self) {
        self.take_all(&[NAMES]);
        self.take_all(&[NAMES_NUMBER]);
        let head = self.head();
        if head.names_bytes > 0 {
            self.set_head(Head { names_bytes: 0, ..head });
        }
    }

    // ---- nodes before the last one -----------------------------------------------------------------------------

    pub(super) fn add_full_node(&mut self, node: &Node) {
        let mut record = key(FULL_NODE, &[]);
        node.put(&mut record);
        self.put(record, &[], &[]);
    }

    pub(super) fn full_node_count(&self) -> usize {
        self.count(&[FULL_NODE])
    }

    pub(super) fn full_nodes(&self) -> impl Iterator<Item = Node> {
        self.all(key(FULL_NODE, &[]), &[FULL_NODE]).map_while(|mut record| Node::take(&mut record))
    }

    /// The last node that starts at `id` or before it.
    pub(super) fn full_node_of(&self, id: Id) -> Option<Node> {
        let rank = self.behind(&key_of_id(FULL_NODE, &[], id)).checked_sub(1)?;
        Node::take(&mut self.records().get(rank)?.strip_prefix(&[FULL_NODE])?)
    }

    /// Removes the nodes that start at ids from `first` to `last`, inclusive.
    pub(super) fn remove_full_nodes(&mut self, first: Id, last: Id) {
        let from = self.0.place(&key_of_id(FULL_NODE, &[], first)).0;
        let to = self.behind(&key_of_id(FULL_NODE, &[], last));
        if from < to {
            self.0.remove_range(from, to, &mut |_| {});
        }
    }

    // ---- groups ------------------------------------------------------------------------------------------------

    pub(crate) fn group(&self, name: &[u8]) -> Option<Group> {
        self.get(&key_of_name(GROUP, &[], name)).and_then(|mut record| take_group(&mut record))
    }

    /// All of them with their names, in the order of these.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (Vec<u8>, Group)> {
        let all = self.all([GROUP].to_vec(), &[GROUP]);
        all.filter_map(|mut record| Some((take_name(&mut record)?, take_group(&mut record)?)))
    }

    pub(crate) fn group_count(&self) -> usize {
        self.count(&[GROUP])
    }

    /// Makes a group that is not there yet.
    pub(crate) fn add_group(&mut self, name: &[u8], last: Id, read: Option<u64>) -> Group {
        debug_assert!(self.group(name).is_none(), "the group is new");
        let group = Group { number: self.next_number(), last, read };
        self.set_group(name, &group);
        group
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: &Group) {
        let mut record = Vec::new();
        put_ordered(&mut record, group.number);
        group.last.put(&mut record);
        put_ordered(&mut record, perhaps(group.read));
        self.put(key_of_name(GROUP, &[], name), &[], &record);
    }

    /// Removes a group with all that belongs to it; whether it was there.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.group(name) else { return false };
        for kind in [CONSUMER_NAME, CONSUMER, PENDING, OWNED, DELIVERED] {
            self.take_all(&key(kind, &[group.number]));
        }
        self.remove(&key_of_name(GROUP, &[], name));
        true
    }

    // ---- consumers ---------------------------------------------------------------------------------------------

    fn consumer_of(&self, group: u64, number: u64) -> Option<(&[u8], Consumer)> {
        let mut record = self.get(&key(CONSUMER, &[group, number]))?;
        let consumer = take_consumer(group, number, &mut record)?;
        Some((record, consumer))
    }

    pub(crate) fn consumer(&self, group: &Group, name: &[u8]) -> Option<Consumer> {
        let mut record = self.get(&key_of_name(CONSUMER_NAME, &[group.number], name))?;
        self.consumer_of(group.number, ordered(&mut record)?).map(|(_, consumer)| consumer)
    }

    /// All of a group with their names, in the order of these.
    pub(crate) fn consumers(&self, group: &Group) -> impl Iterator<Item = (&[u8], Consumer)> {
        let (group, beginning) = (group.number, key(CONSUMER_NAME, &[group.number]));
        let all = self.all(beginning.clone(), &beginning);
        all.filter_map(move |mut record| {
            take_name(&mut record)?;
            self.consumer_of(group, ordered(&mut record)?)
        })
    }

    pub(crate) fn consumer_count(&self, group: &Group) -> usize {
        self.count(&key(CONSUMER, &[group.number]))
    }

    /// Makes a consumer that is not there yet.
    pub(crate) fn add_consumer(&mut self, group: &Group, name: &[u8], seen: u64) -> Consumer {
        debug_assert!(self.consumer(group, name).is_none(), "the consumer is new");
        let consumer =
            Consumer { group: group.number, number: self.next_number(), seen, active: None };
        assert!(consumer.number > group.number, "numbers are never reused");
        self.put(key_of_name(CONSUMER_NAME, &[group.number], name), &[consumer.number], &[]);
        self.set_consumer(name, &consumer);
        consumer
    }

    pub(crate) fn set_consumer(&mut self, name: &[u8], consumer: &Consumer) {
        let Consumer { group, number, seen, active } = *consumer;
        self.put(key(CONSUMER, &[group, number]), &[seen, perhaps(active)], name);
    }

    /// Removes a consumer with all that is pending with it; answers how much that was.
    pub(crate) fn remove_consumer(&mut self, name: &[u8], consumer: &Consumer) -> usize {
        let ids: Vec<Id> = self.owned(consumer, Id::MIN).collect();
        for id in &ids {
            let was_pending = self.forget(consumer.group, *id);
            assert!(was_pending, "a consumer owns only pending entries");
        }
        self.remove(&key(CONSUMER, &[consumer.group, consumer.number]));
        self.remove(&key_of_name(CONSUMER_NAME, &[consumer.group], name));
        ids.len()
    }

    // ---- what is pending ---------------------------------------------------------------------------------------

    pub(crate) fn pending(&self, group: &Group, id: Id) -> Option<Pending> {
        take_delivery(id, &mut self.get(&key_of_id(PENDING, &[group.number], id))?)
    }

    /// What is pending in a group, from an id on.
    pub(crate) fn pending_from(&self, group: &Group, id: Id) -> impl Iterator<Item = Pending> {
        let all = self.all(key(PENDING, &[group.number]), &key_of_id(PENDING, &[group.number], id));
        all.filter_map(|mut record| take_pending(&mut record))
    }

    /// When the entries that are pending in a group were delivered, from a time on, and their ids: in the order in which that was done.
    /// What nobody has stands at the beginning of time.
    pub(crate) fn delivered_from(&self, group: &Group, at: u64) -> impl Iterator<Item = (u64, Id)> {
        let since = perhaps(Some(at).filter(|at| *at > 0));
        let from = key(DELIVERED, &[group.number, since]);
        let all = self.all(key(DELIVERED, &[group.number]), &from);
        let all = all.filter_map(|mut record| take_delivered(&mut record));
        all.map(|(since, _, id)| (since.saturating_sub(1), id))
    }

    /// Ids of what consumers of a group have given back, in the order in which they did.
    pub(crate) fn given_back(&self, group: &Group) -> impl Iterator<Item = Id> {
        let beginning = key(DELIVERED, &[group.number, 0]);
        let all = self.all(beginning.clone(), &beginning);
        all.filter_map(|mut record| ordered(&mut record).and_then(|_| Id::take(&mut record)))
    }

    pub(crate) fn given_back_count(&self, group: &Group) -> usize {
        self.count(&key(DELIVERED, &[group.number, 0]))
    }

    /// The last one that is pending in a group.
    pub(crate) fn last_pending(&self, group: &Group) -> Option<Id> {
        Id::take(&mut self.last(&key(PENDING, &[group.number])).1?)
    }

    pub(crate) fn pending_count(&self, group: &Group) -> usize {
        self.count(&key(PENDING, &[group.number]))
    }

    /// Ids of what is pending with a consumer, from an id on.
    pub(crate) fn owned(&self, consumer: &Consumer, from: Id) -> impl Iterator<Item = Id> {
        let numbers = [consumer.group, consumer.number];
        let all = self.all(key(OWNED, &numbers), &key_of_id(OWNED, &numbers, from));
        all.filter_map(|mut record| Id::take(&mut record))
    }

    pub(crate) fn owned_count(&self, consumer: &Consumer) -> usize {
        self.count(&key(OWNED, &[consumer.group, consumer.number]))
    }

    /// The name of the consumer that owns a pending entry. It is empty if the entry was given back.
    pub(crate) fn owner(&self, group: &Group, pending: &Pending) -> &[u8] {
        if pending.is_given_back() {
            return &[];
        }
        self.consumer_of(group.number, pending.consumer).expect("the owner of an entry exists").0
    }

    /// An entry is pending with this consumer from now on, and with no other one.
    pub(crate) fn deliver(&mut self, consumer: &Consumer, id: Id, at: u64, deliveries: u64) {
        let (consumer, group) = (consumer.number, consumer.group);
        self.set_pending(group, Pending { id, consumer, at, deliveries, turn: 0 });
    }

    /// An entry is pending with nobody from now on, behind all others that are not.
    pub(crate) fn give_back(&mut self, group: &Group, id: Id, deliveries: u64) {
        let pending = Pending { id, consumer: NOBODY, at: 0, deliveries, turn: 0 };
        self.set_pending(group.number, pending);
    }

    /// Gives what is pending its turn, and puts it in the place of what was known of the entry.
    fn set_pending(&mut self, group: u64, mut pending: Pending) {
        let Pending { id, consumer, at, .. } = pending;
        let record = key_of_id(PENDING, &[group], id);
        // All other records that change stand behind this one, which so stays where it is.
        let (rank, before) = self.0.place(&record);
        let before = before.and_then(|mut before| take_delivery(id, &mut before));
        if let Some(before) = &before {
            self.remove(&before.delivered(group));
        }
        let (behind, last) = self.last(&key(DELIVERED, &[group, pending.since()]));
        let last = last.and_then(|mut last| Some((ordered(&mut last)?, Id::take(&mut last)?)));
        pending.turn = last.map_or(0, |(turn, last)| turn + u64::from(last > id));
        self.0.insert_at(behind, &pending.delivered(group));
        let owner = before.as_ref().map_or(NOBODY, |before| before.consumer);
        if owner != consumer {
            if owner != NOBODY {
                self.remove(&key_of_id(OWNED, &[group, owner], id));
            }
            if consumer != NOBODY {
                self.0.insert(&key_of_id(OWNED, &[group, consumer], id));
            }
        }
        let numbers = [consumer, at, pending.deliveries.min(DELIVERIES_MAX), pending.turn];
        self.put_at(rank, before.is_none(), record, &numbers, &[]);
    }

    /// An entry is pending no more; whether it was.
    pub(crate) fn acknowledge(&mut self, group: &Group, id: Id) -> bool {
        self.forget(group.number, id)
    }

    fn forget(&mut self, group: u64, id: Id) -> bool {
        let (rank, record) = self.0.place(&key_of_id(PENDING, &[group], id));
        let pending = record.and_then(|mut record| take_delivery(id, &mut record));
        let Some(pending) = pending else { return false };
        self.remove(&pending.delivered(group));
        if !pending.is_given_back() {
            self.remove(&key_of_id(OWNED, &[group, pending.consumer], id));
        }
        self.0.remove(rank); // it stands in front of the others
        true
    }
}
