//! Streams: entries in the order of their ids (`entry.rs`), and beside them what groups of consumers have been given (`metadata.rs`). Both
//! are trees, so that a change of a long stream costs what it touches, and a snapshot keeps it as it was.
//!
//! Most entries of a stream have the same fields: their names stand in the ledger once, and entries refer to them.

mod entry;
mod id;
mod metadata;
mod nodes;
mod progress;

use alloc::vec::Vec;

pub(crate) use entry::Entry;
pub(crate) use id::Id;
pub(crate) use metadata::{Consumer, DELIVERIES_MAX, Group, Head, Ledger, Pending};
pub(crate) use nodes::NodeLimits;

use entry::{entry_bytes, is_entry};

use super::btree::Tree;
use super::btree::free_queue::Grave;
use super::collection::{Collection, Encoding, Layout};
use super::packed::Packed;
use super::sorted::Sorted;
use super::value::{Content, tag};
use crate::base::xxh3::xxh3_64;

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    entries: Sorted,
    pub(crate) ledger: Ledger,
}

fn beginning(id: Id) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(Id::BYTES_USUAL);
    id.put(&mut bytes);
    bytes
}

impl Stream {
    pub(crate) const fn entries(&self) -> &Tree {
        self.entries.entries()
    }

    pub(crate) const fn trees_mut(&mut self) -> [&mut Tree; 2] {
        [self.entries.entries_mut(), self.ledger.records_mut()]
    }

    pub(crate) fn into_trees(self) -> [Tree; 2] {
        [self.entries.into_entries(), self.ledger.into_records()]
    }

    /// Sum of the digest terms of both trees.
    pub(crate) const fn sum(&self) -> u128 {
        self.entries.sum().wrapping_add(self.ledger.sum())
    }

    /// Puts an entry, or a record of the ledger, behind all others, as a snapshot has them; whether it belongs there.
    pub(crate) fn push(&mut self, bytes: &[u8], is_record: bool) -> bool {
        if is_record {
            return self.ledger.push(bytes);
        }
        // Names come with the ledger, later.
        let fits = is_entry(bytes, |_| true) && self.entries.is_next(bytes);
        if fits {
            self.entries.append(bytes);
        }
        fits
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn head(&self) -> Head {
        self.ledger.head()
    }

    pub(crate) fn set_head(&mut self, head: Head) {
        self.ledger.set_head(head);
    }

    // ---- entries -----------------------------------------------------------------------------------------------

    /// How many entries stand in front of an id.
    pub(crate) fn rank(&self, id: Id) -> usize {
        self.entries().seek(&beginning(id)).0
    }

    /// Entries read one after the other, most of which have the same names.
    fn reader<'a>(&'a self) -> impl FnMut(&'a [u8]) -> Option<Entry<'a>> {
        let mut known: Option<(u64, &'a [u8])> = None;
        move |bytes| {
            Entry::read(bytes, |number| {
                if known.is_none_or(|(own, _)| own != number) {
                    known = Some((number, self.ledger.names(number)?));
                }
                known.map(|(_, names)| names)
            })
        }
    }

    /// Entries from one id to another, which are among them.
    pub(crate) fn range(&self, from: Id, to: Id) -> impl Iterator<Item = Entry<'_>> {
        let entries = self.entries().iter_from(self.rank(from));
        entries.map_while(self.reader()).take_while(move |entry| entry.id <= to)
    }

    /// The same, the last one first.
    pub(crate) fn range_back(&self, from: Id, to: Id) -> impl Iterator<Item = Entry<'_>> {
        let behind = to.next().map_or(self.len(), |behind| self.rank(behind));
        let entries = self.entries().iter_back_from(behind);
        entries.map_while(self.reader()).take_while(move |entry| entry.id >= from)
    }

    pub(crate) fn get(&self, id: Id) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    pub(crate) fn first(&self) -> Option<Entry<'_>> {
        self.range(Id::MIN, Id::MAX).next()
    }

    pub(crate) fn last(&self) -> Option<Entry<'_>> {
        self.range_back(Id::MIN, Id::MAX).next()
    }

    /// Adds an entry behind all others. Names and values come in turns.
    pub(crate) fn add(&mut self, id: Id, words: &[&[u8]], limits: NodeLimits) {
        assert!(
            !words.is_empty() && words.len().is_multiple_of(2),
            "an entry has fields with values"
        );
        let names = Packed::of(words.iter().step_by(2).copied());
        let hash = xxh3_64(names.bytes());
        let names = self.ledger.number_of_names(&names, hash, self.entries().bytes());
        let mut head = self.head();
        assert!(id > head.last || self.len() == 0, "the IDs of a stream increase");
        self.entries.append(&entry_bytes(id, names, words));
        (head.last, head.added) = (id, head.added.saturating_add(1));
        head.node = Some(self.ledger.extend_node(head.node, (id, words, hash as u32), limits));
        self.set_head(head);
    }

    /// Removes an entry; whether it was there.
    pub(crate) fn remove(&mut self, id: Id) -> bool {
        let Some((rank, _)) = self.entries.find(&beginning(id)) else { return false };
        self.entries.remove(rank);
        self.drop_node_if_empty(id);
        self.settle();
        true
    }

    /// The same of an entry that somebody deletes by itself, which the stream remembers: counts of entries may be unknown for it.
    pub(crate) fn delete(&mut self, id: Id) -> bool {
        let was_there = self.remove(id);
        let mut head = self.head();
        if was_there && head.deleted < id {
            head.deleted = id;
            self.set_head(head);
        }
        was_there
    }

    /// Removes the first entries.
    pub(crate) fn trim(&mut self, count: usize) {
        self.entries.remove_range(0, count, &mut |_| {});
        self.drop_trimmed_nodes();
        self.settle();
    }

    fn settle(&mut self) {
        debug_assert_eq!(
            self.head().node.is_some(),
            self.len() > 0,
            "a stream has a node exactly if it has entries"
        );
        if self.len() == 0 {
            self.ledger.forget_names();
        }
    }

    /// Of tests: an entry changes by itself.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        self.entries.damage();
    }
}

impl Collection for Stream {
    const NAME: &'static str = "stream";
    const ENCODINGS: &'static [Encoding] =
        &[Encoding::new(tag::STREAM, "stream", Layout::TwoTrees)];
    const IS_QUEUE: bool = true;
    const EDITS: usize = 0;

    fn view(&self) -> &Self {
        self
    }

    fn count(&self) -> usize {
        self.len()
    }

    /// A stream without entries keeps its last id and its groups.
    fn is_empty(&self) -> bool {
        false
    }

    fn tag(&self) -> u8 {
        tag::STREAM
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        Content::of_two_trees(self.entries(), self.ledger.records(), self.sum())
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        [Some(self.entries()), Some(self.ledger.records()), None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let [entries, records] = self.trees_mut();
        [Some(entries), Some(records), None]
    }

    fn free_later(self, queue: &mut Grave) {
        self.into_trees().into_iter().for_each(|tree| queue.bury(tree));
    }

    fn decode_bytes(_: u8, _: &[u8]) -> Option<Self> {
        None
    }

    fn begin_decoding(_: u8, _: i64) -> Self {
        Self::default()
    }

    fn decode_entry(&mut self, entry: &[u8], is_record: bool) -> bool {
        self.push(entry, is_record)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use super::*;
    use crate::base::rng::Rng;

    type Model = BTreeMap<Id, Vec<Vec<u8>>>;

    fn words(entry: Entry<'_>) -> Vec<Vec<u8>> {
        entry.fields().flat_map(|(name, value)| [name.into_owned(), value.into_owned()]).collect()
    }

    /// Entries are those of a map, from both ends, whatever fields they have.
    #[test]
    fn entries_are_those_of_a_map() {
        let mut rng = Rng::seeded(21);
        let (mut stream, mut model) = (Stream::default(), Model::new());
        for round in 0..20_000_u64 {
            let some = Id { ms: rng.below(round + 1), seq: rng.below(3) };
            match rng.below(10) {
                0 | 1 => assert_eq!(stream.remove(some), model.remove(&some).is_some()),
                2 if rng.below(300) == 0 => {
                    let count = rng.below(model.len() as u64 + 1) as usize;
                    stream.trim(count);
                    model = model.into_iter().skip(count).collect();
                }
                _ => {
                    let id = Id { ms: round, seq: rng.below(3) };
                    // Some names are seldom, and too long to be kept.
                    let name =
                        alloc::format!("f{}", rng.below(if round % 5 == 0 { 40 } else { 2 }));
                    let name = name.repeat(if round % 41 == 0 { 3000 } else { 1 });
                    let value = alloc::format!("{}", rng.below(900) as i64 - 300);
                    let words = [name.as_bytes(), value.as_bytes(), b"text", b""];
                    stream.add(id, &words, NodeLimits::DEFAULT);
                    model.insert(id, words.map(<[u8]>::to_vec).into());
                }
            }
            assert_eq!(stream.len(), model.len());
            assert_eq!(stream.get(some).map(words), model.get(&some).cloned());
            if round % 100 == 0 {
                let to = Id { ms: some.ms + rng.below(3000), seq: 1 };
                let between = || model.range(some..=to).map(|(id, words)| (*id, words.clone()));
                let read = |entry: Entry<'_>| (entry.id, words(entry));
                assert!(stream.range(some, to).map(read).eq(between()));
                assert!(stream.range_back(some, to).map(read).eq(between().rev()));
                assert_eq!(stream.rank(some), model.range(..some).count());
            }
        }
        assert!(stream.head().added > 15_000);
    }

    /// An entry is pending with one consumer at a time or with none, in the order of ids, and goes with him or with the group; names of any
    /// bytes are in the order of bytes.
    #[test]
    fn what_is_pending_is_with_one_consumer() {
        let mut rng = Rng::seeded(22);
        let mut ledger = Ledger::default();
        let other = ledger.add_group(b"other", Id::MIN, None);
        let left = ledger.add_consumer(&other, b"left alone", 1);
        ledger.deliver(&left, Id { ms: 5, seq: 5 }, 7, 1);
        let group = ledger.add_group(b"group", Id::MAX, Some(u64::MAX - 1));
        let names: [&[u8]; 5] = [b"", b"\0", b"\0a", b"a", b"a\0b"];
        let mut model: BTreeMap<Id, (usize, u64)> = BTreeMap::new();
        let (nobody, mut given_back) = (names.len(), Vec::new());
        for round in 0..5000 {
            let id = Id { ms: rng.below(300), seq: rng.next() >> rng.below(64) & 1 };
            let at = rng.below(5) as usize;
            let known = ledger.consumer(&group, names[at]);
            let consumer = known.unwrap_or_else(|| ledger.add_consumer(&group, names[at], round));
            match rng.below(60) {
                0 => {
                    let count = ledger.remove_consumer(names[at], &consumer);
                    assert_eq!(count, model.values().filter(|(owner, _)| *owner == at).count());
                    model.retain(|_, (owner, _)| *owner != at);
                }
                1..20 => assert_eq!(ledger.acknowledge(&group, id), model.remove(&id).is_some()),
                20..25 => {
                    ledger.give_back(&group, id, 1);
                    model.insert(id, (nobody, 0));
                    given_back.retain(|own| *own != id);
                    given_back.push(id);
                }
                _ => {
                    ledger.deliver(&consumer, id, round, 1);
                    model.insert(id, (at, round));
                }
            }
            given_back.retain(|id| model.get(id).is_some_and(|(owner, _)| *owner == nobody));
            assert!(ledger.given_back(&group).eq(given_back.iter().copied()));
            assert_eq!(ledger.given_back_count(&group), given_back.len());
            let found = ledger.delivered_from(&group, round / 2 + 1);
            let since = model.iter().map(|(id, (_, at))| (*at, *id));
            let mut since: Vec<_> = since.filter(|(at, _)| *at > round / 2).collect();
            since.sort_unstable();
            assert!(found.eq(since), "each round is a time of its own");
            let owned: Vec<Id> = ledger.owned(&consumer, id).collect();
            let own = model.range(id..).filter(|(_, (owner, _))| *owner == at);
            assert!(owned.iter().eq(own.map(|(id, _)| id)));
            assert_eq!(ledger.pending_count(&group), model.len());
        }
        let seen = ledger.pending_from(&group, Id::MIN);
        let seen = seen.map(|it| (it.id, (ledger.owner(&group, &it).to_vec(), it.at)));
        let name = |at: usize| names.get(at).map_or(Vec::new(), |name| name.to_vec());
        let expected = model.iter().map(|(id, (at, time))| (*id, (name(*at), *time)));
        assert!(seen.eq(expected));
        assert!(ledger.consumers(&group).map(|(name, _)| name).is_sorted());
        assert_eq!(ledger.last_pending(&group), model.last_key_value().map(|(id, _)| *id));
        assert!(ledger.remove_group(b"group") && !ledger.remove_group(b"group"));
        assert_eq!((ledger.group_count(), ledger.owned_count(&left)), (1, 1));
        assert_eq!(ledger.records().len(), 7, "nothing is left of it");
    }
}
