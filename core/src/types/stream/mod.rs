//! The stream type. Entries (`entry.rs`) are stored in ID order in one tree, and consumer groups
//! and other metadata (`metadata.rs`) in another. The cost of a change therefore depends on what it
//! touches rather than on the stream's length, and snapshots can share the trees.
//!
//! Most entries of a stream have the same fields, so the metadata stores the field names once and
//! entries refer to them by number.

mod entry;
mod id;
mod metadata;
mod nodes;
mod progress;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

pub(crate) use entry::StreamEntry;
pub(crate) use id::StreamId;
pub(crate) use metadata::{
    Consumer, ConsumerGroup, DELIVERIES_MAX, PendingEntry, StreamHeader, StreamMetadata,
};
pub(crate) use nodes::NodeLimits;

use entry::{encode_entry, is_entry};

use super::btree::Tree;
use super::btree::free_queue::FreeQueue;
use super::collection::{Collection, Encoding, Layout};
use super::packed::Packed;
use super::sorted::SortedTree;
use super::value::{Content, tag};
use crate::base::xxh3::xxh3_64;

/// A Redis stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    entries: SortedTree,
    pub(crate) metadata: StreamMetadata,
}

fn id_key(id: StreamId) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(StreamId::TYPICAL_BYTES);
    id.encode(&mut bytes);
    bytes
}

impl Stream {
    pub(crate) const fn entries(&self) -> &Tree {
        self.entries.entries()
    }

    /// Appends an entry or a metadata record from a snapshot. Returns false if it is invalid or out
    /// of order.
    pub(crate) fn push(&mut self, bytes: &[u8], is_record: bool) -> bool {
        if is_record {
            return self.metadata.push(bytes);
        }
        // Shared field names cannot be checked yet, because the metadata is loaded later.
        let fits = is_entry(bytes) && self.entries.sorts_last(bytes);
        if fits {
            self.entries.append(bytes);
        }
        fits
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn header(&self) -> StreamHeader {
        self.metadata.header()
    }

    pub(crate) fn set_header(&mut self, header: StreamHeader) {
        self.metadata.set_header(header);
    }

    // ---- Entries ----

    /// Returns the number of entries with an ID lower than `id`.
    pub(crate) fn rank(&self, id: StreamId) -> usize {
        self.entries().seek(&id_key(id)).0
    }

    /// Returns a closure that decodes entries. The closure caches the last shared name list that it
    /// looked up.
    fn entry_decoder<'a>(&'a self) -> impl FnMut(&'a [u8]) -> Option<StreamEntry<'a>> {
        let mut cached: Option<(u64, &'a [u8])> = None;
        move |bytes| {
            StreamEntry::read(bytes, |number| {
                if cached.is_none_or(|(cached_number, _)| cached_number != number) {
                    cached = Some((number, self.metadata.names(number)?));
                }
                cached.map(|(_, names)| names)
            })
        }
    }

    /// Returns the entries with IDs in `from..=to`.
    pub(crate) fn range(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let entries = self.entries().iter_from(self.rank(from));
        entries.map_while(self.entry_decoder()).take_while(move |entry| entry.id <= to)
    }

    /// Returns the entries with IDs in `from..=to`, in reverse order.
    pub(crate) fn range_rev(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let end = to.successor().map_or(self.len(), |next_id| self.rank(next_id));
        let entries = self.entries().iter_back_from(end);
        entries.map_while(self.entry_decoder()).take_while(move |entry| entry.id >= from)
    }

    pub(crate) fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    pub(crate) fn first(&self) -> Option<StreamEntry<'_>> {
        self.range(StreamId::MIN, StreamId::MAX).next()
    }

    pub(crate) fn last(&self) -> Option<StreamEntry<'_>> {
        self.range_rev(StreamId::MIN, StreamId::MAX).next()
    }

    /// Appends an entry, given as alternating field names and values.
    pub(crate) fn add(&mut self, id: StreamId, fields: &[&[u8]], limits: NodeLimits) {
        assert!(
            !fields.is_empty() && fields.len().is_multiple_of(2),
            "an entry has at least one field, and every field has a value"
        );
        let names = Packed::from_entries(fields.iter().step_by(2).copied());
        let hash = xxh3_64(names.bytes());
        let names = self.metadata.intern_names(&names, hash, self.entries().bytes());
        let mut header = self.header();
        assert!(id > header.last_id || self.len() == 0, "stream IDs are increasing");
        self.entries.append(&encode_entry(id, names, fields));
        (header.last_id, header.entries_added) = (id, header.entries_added.saturating_add(1));
        header.last_node =
            Some(self.metadata.extend_node(header.last_node, (id, fields, hash as u32), limits));
        self.set_header(header);
    }

    /// Removes an entry. Returns true if it existed.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some((rank, _)) = self.entries.find(&id_key(id)) else { return false };
        self.entries.remove(rank);
        self.drop_node_if_empty(id);
        self.clear_names_if_empty();
        true
    }

    /// Removes an entry as XDEL does, and updates the highest deleted ID. This can make a group's
    /// lag unknown. Returns true if the entry existed.
    pub(crate) fn delete(&mut self, id: StreamId) -> bool {
        let existed = self.remove(id);
        let mut header = self.header();
        if existed && header.max_deleted_id < id {
            header.max_deleted_id = id;
            self.set_header(header);
        }
        existed
    }

    /// Removes the first `count` entries.
    pub(crate) fn trim(&mut self, count: usize) {
        self.entries.remove_range(0, count, &mut |_| {});
        self.drop_trimmed_nodes();
        self.clear_names_if_empty();
    }

    /// Returns the numbers of the shared name lists that only deleted entries have used.
    pub(crate) fn unused_names(&self) -> BTreeSet<u64> {
        let mut unused: BTreeSet<u64> = self.metadata.name_numbers().collect();
        let mut entries = self.entries().iter_from(0);
        while !unused.is_empty()
            && let Some(entry) = entries.next()
        {
            StreamEntry::read(entry, |number| {
                unused.remove(&number);
                None
            });
        }
        unused
    }

    /// Removes a name list that [`Self::unused_names`] has returned.
    pub(crate) fn remove_names(&mut self, number: u64) {
        self.metadata.remove_names(number);
    }

    fn clear_names_if_empty(&mut self) {
        debug_assert_eq!(
            self.header().last_node.is_some(),
            self.len() > 0,
            "a stream has a node if and only if it has entries"
        );
        if self.len() == 0 {
            self.metadata.clear_names();
        }
    }

    /// Corrupts an entry without updating the digest, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        self.entries.corrupt();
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

    /// Always false. A stream with no entries still has its last ID and its groups, so its key is
    /// kept.
    fn is_empty(&self) -> bool {
        false
    }

    fn tag(&self) -> u8 {
        tag::STREAM
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        let sum = self.entries.sum().wrapping_add(self.metadata.sum());
        Content::from_two_trees(self.entries(), self.metadata.records(), sum)
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        [Some(self.entries()), Some(self.metadata.records()), None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        [Some(self.entries.entries_mut()), Some(self.metadata.records_mut()), None]
    }

    fn free_later(self, queue: &mut FreeQueue) {
        queue.defer_free(self.entries.into_entries());
        queue.defer_free(self.metadata.into_records());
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

    type Model = BTreeMap<StreamId, Vec<Vec<u8>>>;

    fn flatten_fields(entry: StreamEntry<'_>) -> Vec<Vec<u8>> {
        entry.fields().flat_map(|(name, value)| [name.into_owned(), value.into_owned()]).collect()
    }

    #[test]
    fn entries_match_map_model() {
        let mut rng = Rng::seeded(21);
        let (mut stream, mut model) = (Stream::default(), Model::new());
        for round in 0..20_000_u64 {
            let random_id = StreamId { ms: rng.below(round + 1), seq: rng.below(3) };
            match rng.below(10) {
                0 | 1 => assert_eq!(stream.remove(random_id), model.remove(&random_id).is_some()),
                2 if rng.below(300) == 0 => {
                    let count = rng.below(model.len() as u64 + 1) as usize;
                    stream.trim(count);
                    model = model.into_iter().skip(count).collect();
                }
                _ => {
                    let id = StreamId { ms: round, seq: rng.below(3) };
                    // Some field names are rare, and some are too long to be shared.
                    let name =
                        alloc::format!("f{}", rng.below(if round % 5 == 0 { 40 } else { 2 }));
                    let name = name.repeat(if round % 41 == 0 { 3000 } else { 1 });
                    let value = alloc::format!("{}", rng.below(900) as i64 - 300);
                    let fields = [name.as_bytes(), value.as_bytes(), b"text", b""];
                    stream.add(id, &fields, NodeLimits::DEFAULT);
                    model.insert(id, fields.map(<[u8]>::to_vec).into());
                }
            }
            assert_eq!(stream.len(), model.len());
            assert_eq!(stream.get(random_id).map(flatten_fields), model.get(&random_id).cloned());
            if round % 100 == 0 {
                let to = StreamId { ms: random_id.ms + rng.below(3000), seq: 1 };
                let between =
                    || model.range(random_id..=to).map(|(id, fields)| (*id, fields.clone()));
                let read = |entry: StreamEntry<'_>| (entry.id, flatten_fields(entry));
                assert!(stream.range(random_id, to).map(read).eq(between()));
                assert!(stream.range_rev(random_id, to).map(read).eq(between().rev()));
                assert_eq!(stream.rank(random_id), model.range(..random_id).count());
            }
        }
        assert!(stream.header().entries_added > 15_000);
    }

    /// Also checks that pending entries are in ID order and are removed with their consumer or
    /// group, and that binary names sort in byte order.
    #[test]
    fn pending_entries_have_at_most_one_owner() {
        let mut rng = Rng::seeded(22);
        let mut metadata = StreamMetadata::default();
        let other = metadata.add_group(b"other", StreamId::MIN, None);
        let left = metadata.add_consumer(&other, b"left alone", 1);
        metadata.deliver(&left, StreamId { ms: 5, seq: 5 }, 7, 1);
        let group = metadata.add_group(b"group", StreamId::MAX, Some(u64::MAX - 1));
        let names: [&[u8]; 5] = [b"", b"\0", b"\0a", b"a", b"a\0b"];
        let mut model: BTreeMap<StreamId, (usize, u64)> = BTreeMap::new();
        let (no_owner, mut released) = (names.len(), Vec::new());
        for round in 0..5000 {
            let id = StreamId { ms: rng.below(300), seq: rng.next() >> rng.below(64) & 1 };
            let at = rng.below(5) as usize;
            let cached = metadata.consumer(&group, names[at]);
            let consumer =
                cached.unwrap_or_else(|| metadata.add_consumer(&group, names[at], round));
            match rng.below(60) {
                0 => {
                    let count = metadata.remove_consumer(names[at], &consumer);
                    assert_eq!(count, model.values().filter(|(owner, _)| *owner == at).count());
                    model.retain(|_, (owner, _)| *owner != at);
                }
                1..20 => assert_eq!(metadata.acknowledge(&group, id), model.remove(&id).is_some()),
                20..25 => {
                    metadata.release(&group, id, 1);
                    model.insert(id, (no_owner, 0));
                    released.retain(|own| *own != id);
                    released.push(id);
                }
                _ => {
                    metadata.deliver(&consumer, id, round, 1);
                    model.insert(id, (at, round));
                }
            }
            released.retain(|id| model.get(id).is_some_and(|(owner, _)| *owner == no_owner));
            assert!(metadata.released(&group).eq(released.iter().copied()));
            assert_eq!(metadata.released_count(&group), released.len());
            let found = metadata.delivered_from(&group, round / 2 + 1);
            let since = model.iter().map(|(id, (_, at))| (*at, *id));
            let mut since: Vec<_> = since.filter(|(at, _)| *at > round / 2).collect();
            since.sort_unstable();
            assert!(found.eq(since), "each round has a distinct time");
            let owned: Vec<StreamId> = metadata.owned(&consumer, id).collect();
            let own = model.range(id..).filter(|(_, (owner, _))| *owner == at);
            assert!(owned.iter().eq(own.map(|(id, _)| id)));
            assert_eq!(metadata.pending_count(&group), model.len());
        }
        let seen = metadata.pending_from(&group, StreamId::MIN);
        let seen = seen.map(|it| (it.id, (metadata.owner(&group, &it).to_vec(), it.delivered_at)));
        let name = |at: usize| names.get(at).map_or(Vec::new(), |name| name.to_vec());
        let expected = model.iter().map(|(id, (at, time))| (*id, (name(*at), *time)));
        assert!(seen.eq(expected));
        assert!(metadata.consumers(&group).map(|(name, _)| name).is_sorted());
        assert_eq!(metadata.last_pending(&group), model.last_key_value().map(|(id, _)| *id));
        assert!(metadata.remove_group(b"group") && !metadata.remove_group(b"group"));
        assert_eq!((metadata.group_count(), metadata.owned_count(&left)), (1, 1));
        assert_eq!(metadata.records().len(), 7, "the removed group leaves no records");
    }
}
