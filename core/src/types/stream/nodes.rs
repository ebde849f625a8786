//! The boundaries of the nodes in which Redis would store a stream's entries. Entries are not stored in nodes here, but clients see the
//! boundaries: approximate trimming (`~`) removes whole nodes, and a node is limited in entries and in bytes.
//!
//! The last node is part of the stream's head, which every XADD writes anyway. Each earlier node is a record of the ledger. Every node has
//! at least one entry.

use alloc::vec::Vec;

use super::id::{Id, ordered, put_ordered};
use super::{Ledger, Stream};
use crate::types::listpack_size::{EMPTY_BYTES, entry_bytes, int_entry_bytes};

/// Redis's limit on the bytes of a node, whatever is configured.
const BYTES_MAX: u64 = 1 << 30;

/// When a node is full: `stream-node-max-entries` and `stream-node-max-bytes`. 0 means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeLimits {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl NodeLimits {
    /// Redis's defaults.
    pub(crate) const DEFAULT: Self = Self { entries: 100, bytes: 4096 };
    /// Appends to the last node.
    pub(crate) const NONE: Self = Self { entries: 0, bytes: 0 };
    /// Starts a new node.
    pub(crate) const NEW_NODE: Self = Self { entries: 1, bytes: 0 };
}

/// What decides whether a node takes another entry. As in Redis, deleted entries still count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Node {
    /// The id of the first entry that was added to the node.
    pub(super) first: Id,
    entries: u64,
    /// The size of Redis's listpack.
    bytes: u64,
    /// A hash of the first entry's field names. Redis stores only the values of entries with the same names.
    names_hash: u32,
}

impl Node {
    fn starting_with(id: Id, arguments: &[&[u8]], names_hash: u32) -> Self {
        let names: usize = arguments.iter().step_by(2).map(|name| entry_bytes(name)).sum();
        // The numbers of entries, of deleted entries and of fields, and a terminator.
        let numbers = 3 * int_entry_bytes(0) + int_entry_bytes(arguments.len() as i64 / 2);
        Self { first: id, entries: 0, bytes: (EMPTY_BYTES + numbers + names) as u64, names_hash }
    }

    fn has_space_for(&self, arguments: &[&[u8]], limits: NodeLimits) -> bool {
        let bytes: usize = arguments.iter().map(|argument| argument.len()).sum();
        let bytes_max = if limits.bytes == 0 { BYTES_MAX } else { limits.bytes.min(BYTES_MAX) };
        self.bytes + (bytes as u64) < bytes_max
            && (limits.entries == 0 || self.entries < limits.entries)
    }

    fn with(self, id: Id, arguments: &[&[u8]], names_hash: u32) -> Self {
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

    /// Appends the node's encoding, which sorts by its first id.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        self.first.put(out);
        put_ordered(out, self.entries);
        put_ordered(out, self.bytes);
        out.extend_from_slice(&self.names_hash.to_le_bytes());
    }

    /// Reads what [`Self::put`] wrote.
    pub(super) fn take(input: &mut &[u8]) -> Option<Self> {
        let (first, entries, bytes) = (Id::take(input)?, ordered(input)?, ordered(input)?);
        let (hash, rest) = input.split_first_chunk()?;
        *input = rest;
        Some(Self { first, entries, bytes, names_hash: u32::from_le_bytes(*hash) })
    }
}

impl Ledger {
    /// Counts a new entry in `last`, the last node, or in a new one. Returns the last node after that.
    pub(super) fn extend_node(
        &mut self,
        last: Option<Node>,
        (id, arguments, names_hash): (Id, &[&[u8]], u32),
        limits: NodeLimits,
    ) -> Node {
        if let Some(last) = last {
            if last.has_space_for(arguments, limits) {
                return last.with(id, arguments, names_hash);
            }
            self.add_full_node(&last);
        }
        Node::starting_with(id, arguments, names_hash).with(id, arguments, names_hash)
    }
}

impl Stream {
    /// The number of nodes.
    pub(crate) fn node_count(&self) -> usize {
        self.ledger.full_node_count() + usize::from(self.head().node.is_some())
    }

    /// The id at which each node starts, in order.
    pub(crate) fn node_starts(&self) -> impl Iterator<Item = Id> {
        let last = core::iter::once_with(|| self.head().node).flatten();
        self.ledger.full_nodes().chain(last).map(|node| node.first)
    }

    /// The number of entries in as many whole nodes from the start as have at most `count` entries together.
    pub(crate) fn entries_in_whole_nodes(&self, count: usize) -> usize {
        match self.id_at(count) {
            _ if count == 0 => 0,
            Some(first_kept) => self.rank(self.node_of(first_kept).first),
            None => self.len(),
        }
    }

    fn id_at(&self, rank: usize) -> Option<Id> {
        Id::take(&mut self.entries().get(rank)?)
    }

    /// The node of an entry that exists, or that was just removed.
    fn node_of(&self, id: Id) -> Node {
        let last = self.head().node.filter(|last| last.first <= id);
        last.or_else(|| self.ledger.full_node_of(id)).expect("every entry belongs to a node")
    }

    /// Drops the node of an entry that was removed, if that was its only entry.
    pub(super) fn drop_node_if_empty(&mut self, removed: Id) {
        let node = self.node_of(removed);
        let next_entry = self.id_at(self.rank(node.first));
        if next_entry.is_some_and(|id| self.node_of(id) == node) {
            return;
        }
        let mut head = self.head();
        if head.node != Some(node) {
            return self.ledger.remove_full_nodes(node.first, node.first);
        }
        head.node = self.ledger.full_node_of(Id::MAX);
        if let Some(last) = head.node {
            self.ledger.remove_full_nodes(last.first, last.first);
        }
        self.set_head(head);
    }

    /// Drops the nodes before that of the first entry.
    pub(super) fn drop_trimmed_nodes(&mut self) {
        let Some(first) = self.id_at(0) else {
            self.ledger.remove_full_nodes(Id::MIN, Id::MAX);
            let mut head = self.head();
            head.node = None;
            return self.set_head(head);
        };
        if let Some(before) = self.node_of(first).first.before() {
            self.ledger.remove_full_nodes(Id::MIN, before);
        }
    }
}
