//! Tracks the boundaries of the nodes in which Redis would store a stream's entries. Steadfast does
//! not store entries in nodes. The boundaries are still visible to clients, because approximate
//! trimming (`~`) removes whole nodes.
//!
//! The last node is stored in the stream's header, which every XADD writes anyway. Each earlier
//! node is a metadata record. Every node has at least one entry.

use alloc::vec::Vec;

use super::id::{StreamId, put_ordered, read_ordered};
use super::{Stream, StreamMetadata};
use crate::base::bytes::read_array;
use crate::types::listpack_size::{EMPTY_BYTES, entry_bytes, int_entry_bytes};

/// Redis's hard limit on the size of a node, regardless of configuration.
const NODE_BYTES_MAX: u64 = 1 << 30;

/// The limits at which a node is full: `stream-node-max-entries` and `stream-node-max-bytes`. 0
/// means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeLimits {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl NodeLimits {
    /// Redis's defaults.
    pub(crate) const DEFAULT: Self = Self { entries: 100, bytes: 4096 };
    /// Limits that always append to the last node.
    pub(crate) const NONE: Self = Self { entries: 0, bytes: 0 };
    /// Limits that always start a new node.
    pub(crate) const NEW_NODE: Self = Self { entries: 1, bytes: 0 };
}

/// The counters that determine whether a node is full. As in Redis, deleted entries still count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StreamNode {
    /// The ID of the first entry that was added to the node.
    pub(super) first: StreamId,
    entries: u64,
    /// The size in bytes that the node's listpack would have in Redis.
    bytes: u64,
    /// A hash of the first entry's field names. If a later entry has the same names, Redis stores
    /// only its values.
    names_hash: u32,
}

impl StreamNode {
    fn starting_with(id: StreamId, arguments: &[&[u8]], names_hash: u32) -> Self {
        let names: usize = arguments.iter().step_by(2).map(|name| entry_bytes(name)).sum();
        // The entry count, the deleted count, the field count and a terminator.
        let numbers = 3 * int_entry_bytes(0) + int_entry_bytes(arguments.len() as i64 / 2);
        Self { first: id, entries: 0, bytes: (EMPTY_BYTES + numbers + names) as u64, names_hash }
    }

    fn has_space_for(&self, arguments: &[&[u8]], limits: NodeLimits) -> bool {
        let bytes: usize = arguments.iter().map(|argument| argument.len()).sum();
        let bytes_max =
            if limits.bytes == 0 { NODE_BYTES_MAX } else { limits.bytes.min(NODE_BYTES_MAX) };
        self.bytes + (bytes as u64) < bytes_max
            && (limits.entries == 0 || self.entries < limits.entries)
    }

    fn with_entry(self, id: StreamId, arguments: &[&[u8]], names_hash: u32) -> Self {
        let fields = arguments.len() as i64 / 2;
        let (skipped, counts) = if names_hash == self.names_hash {
            (1, int_entry_bytes(fields + 3))
        } else {
            (0, int_entry_bytes(fields) + int_entry_bytes(2 * fields + 4))
        };
        let stored = arguments.iter().skip(skipped).step_by(skipped + 1);
        let (ms, seq) = (id.ms.wrapping_sub(self.first.ms), id.seq.wrapping_sub(self.first.seq));
        let flags_and_id = [0, ms as i64, seq as i64].map(int_entry_bytes);
        let bytes = stored.map(|argument| entry_bytes(argument)).chain(flags_and_id).sum::<usize>();
        Self { entries: self.entries + 1, bytes: self.bytes + (bytes + counts) as u64, ..self }
    }

    /// Appends the node's encoding, which sorts by its first ID.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.first.encode(out);
        put_ordered(out, self.entries);
        put_ordered(out, self.bytes);
        out.extend_from_slice(&self.names_hash.to_le_bytes());
    }

    /// Decodes a node written by [`Self::encode`].
    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let (first, entries, bytes) =
            (StreamId::decode(input)?, read_ordered(input)?, read_ordered(input)?);
        Some(Self { first, entries, bytes, names_hash: u32::from_le_bytes(read_array(input)?) })
    }
}

impl StreamMetadata {
    /// Accounts for a new entry in the node `last`, or in a new node if `last` is full. Returns the
    /// resulting last node.
    pub(super) fn extend_node(
        &mut self,
        last: Option<StreamNode>,
        (id, arguments, names_hash): (StreamId, &[&[u8]], u32),
        limits: NodeLimits,
    ) -> StreamNode {
        if let Some(last) = last {
            if last.has_space_for(arguments, limits) {
                return last.with_entry(id, arguments, names_hash);
            }
            self.add_full_node(&last);
        }
        StreamNode::starting_with(id, arguments, names_hash).with_entry(id, arguments, names_hash)
    }
}

impl Stream {
    /// Returns the number of nodes.
    pub(crate) fn node_count(&self) -> usize {
        self.metadata.full_node_count() + usize::from(self.header().last_node.is_some())
    }

    /// Returns the first ID of each node, in order.
    pub(crate) fn node_starts(&self) -> impl Iterator<Item = StreamId> {
        let last = core::iter::once_with(|| self.header().last_node).flatten();
        self.metadata.full_nodes().chain(last).map(|node| node.first)
    }

    /// Rounds `count` down to a node boundary, counting entries from the start of the stream.
    pub(crate) fn entries_in_whole_nodes(&self, count: usize) -> usize {
        match self.id_at(count) {
            _ if count == 0 => 0,
            Some(first_kept) => self.rank(self.node_containing(first_kept).first),
            None => self.len(),
        }
    }

    fn id_at(&self, rank: usize) -> Option<StreamId> {
        StreamId::decode(&mut self.entries().get(rank)?)
    }

    /// Returns the node that contains `id`. The entry must exist or have just been removed.
    fn node_containing(&self, id: StreamId) -> StreamNode {
        let last = self.header().last_node.filter(|last| last.first <= id);
        last.or_else(|| self.metadata.full_node_containing(id))
            .expect("every entry belongs to a node")
    }

    /// Drops the node of a removed entry if the node is now empty.
    pub(super) fn drop_node_if_empty(&mut self, removed: StreamId) {
        let node = self.node_containing(removed);
        let next_entry = self.id_at(self.rank(node.first));
        if next_entry.is_some_and(|id| self.node_containing(id) == node) {
            return;
        }
        let mut header = self.header();
        if header.last_node != Some(node) {
            return self.metadata.remove_full_nodes(node.first, node.first);
        }
        header.last_node = self.metadata.full_node_containing(StreamId::MAX);
        if let Some(last) = header.last_node {
            self.metadata.remove_full_nodes(last.first, last.first);
        }
        self.set_header(header);
    }

    /// Drops the nodes that precede the first entry's node.
    pub(super) fn drop_trimmed_nodes(&mut self) {
        let Some(first) = self.id_at(0) else {
            self.metadata.remove_full_nodes(StreamId::MIN, StreamId::MAX);
            let mut header = self.header();
            header.last_node = None;
            return self.set_header(header);
        };
        if let Some(before) = self.node_containing(first).first.predecessor() {
            self.metadata.remove_full_nodes(StreamId::MIN, before);
        }
    }
}
