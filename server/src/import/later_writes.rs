//! Reads which keys clients have written since a flush. The target cannot tell an undo that a
//! missing key was deleted on purpose, which keys have workers, or at which end a list grows.
//!
//! The requests are not replayed, because that would need a second state, and a deletion of a
//! missing key would leave no trace. Every logged write counts, for the keys that its table entry
//! declares.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::stamp::Stamp;
use steadfast_core::commands::{expires_at_once, resolve};
use steadfast_core::entry::{self, BatchPart, Call, Op, Proposal, Request, RequestBody};
use steadfast_core::machine::control::Control;
use steadfast_core::spec::{Categories, Flags, KeyAccess, KeyFlags, Keys};
use steadfast_replication::types::DatabaseSet;

use super::key_id::KeyId;
use crate::history::{History, PastState, ReplaySource, has_flush_command};

/// What an undo writes to the log about a collection, so that a repeated undo does not merge it
/// again.
#[derive(Debug, Clone, Copy)]
pub(super) enum Note {
    Restored(KeyId),
    Evicted(KeyId),
}

/// Returns the argument of a `LOAD NOTE` for the undo of the flush in entry `flush_index`.
pub(super) fn encode_notes(flush_index: u64, notes: &[Note]) -> Vec<u8> {
    let notes = notes.iter().flat_map(|note @ (Note::Restored(id) | Note::Evicted(id))| {
        id.0.into_iter().chain([matches!(note, Note::Restored(_)).into()])
    });
    flush_index.to_be_bytes().into_iter().chain(notes).collect()
}

/// The strongest effect of the later writes on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LaterWrite {
    /// A command has deleted the whole key.
    Deleted,
    /// A command has overwritten the key, or deleted it under a condition. The log does not show
    /// whether it has failed, or has used the old value.
    MaybeDeleted,
    /// Any other write has named the key.
    Named,
}

/// What the log says about the keys that clients have used since a flush.
#[derive(Debug, Default)]
pub struct LaterWrites {
    /// Sorted once all entries are read. There can be millions.
    written: Vec<(KeyId, LaterWrite)>,
    growing_right: BTreeSet<KeyId>,
    with_consumers: BTreeSet<KeyId>,
    restored: BTreeSet<KeyId>,
    first_missing: Option<u64>,
    last_index: u64,
}

impl LaterWrites {
    /// Reads the requests after the flush that follows `past`, as far as the history has them.
    pub fn read(history: &History<'_>, past: &PastState) -> Self {
        let gateways = past.machine.gateways();
        let mut gateways: BTreeMap<_, _> = gateways
            .states()
            .map(|(node, it)| {
                (node, BatchReader { last: (it.incarnation, it.last_applied), parts: None })
            })
            .collect();
        let flush_index = past.position.index + 1;
        let mut reader = RequestReader { flush_index, ..RequestReader::default() };
        let mut is_after_flush = false;
        for (index, logged) in (flush_index..).zip(history.entries_after(past.position.index)) {
            if !logged.as_ref().is_ok_and(|it| it.index == index) {
                reader.writes.first_missing.get_or_insert(index);
            }
            let Ok(logged) = logged else { break };
            reader.writes.last_index = logged.index;
            let Ok((stamp, ops)) = entry::decode_entry(logged.state_machine_payload()) else {
                continue;
            };
            for op in ops {
                let Ok(Op::Proposal(proposal)) = op else { continue };
                let later = gateways.entry(proposal.node).or_default().add(&proposal);
                // The past state has the sequence numbers of the flush's whole entry.
                let is_flush_entry = logged.index == flush_index;
                let whole = is_flush_entry && proposal.part == BatchPart::Whole;
                let batch = later.as_deref().or_else(|| whole.then_some(proposal.bytes));
                for request in batch.map(entry::decode_whole_batch).into_iter().flatten().flatten()
                {
                    reader.add_request(&request, stamp);
                    if is_flush_entry && has_flush_command(&request) {
                        reader.writes.written.clear();
                        is_after_flush = true;
                    }
                }
            }
            if !std::mem::replace(&mut is_after_flush, true) {
                reader.writes.written.clear(); // a script has flushed, somewhere in this entry
            }
        }
        reader.writes.sort();
        reader.writes.written.shrink_to_fit();
        reader.writes
    }

    fn sort(&mut self) {
        self.written.sort_unstable();
        self.written.dedup_by_key(|(key, _)| *key);
    }

    fn add(&mut self, key: KeyId, write: LaterWrite) {
        if self.written.len() == self.written.capacity() {
            self.sort();
            self.written.reserve(self.written.len());
        }
        self.written.push((key, write));
    }

    /// Returns the index of the first later entry that could not be read, if there is one.
    pub const fn first_missing(&self) -> Option<u64> {
        self.first_missing
    }

    /// Returns the index of the last entry that was read.
    pub const fn last_index(&self) -> u64 {
        self.last_index
    }

    pub(super) fn of_key(&self, key: KeyId) -> Option<LaterWrite> {
        self.written.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| self.written[at].1)
    }

    pub(super) fn grows_right(&self, key: KeyId) -> bool {
        self.growing_right.contains(&key)
    }

    /// Returns whether a client has popped from the key, or has waited for it.
    pub(super) fn has_consumers(&self, key: KeyId) -> bool {
        self.with_consumers.contains(&key)
    }

    /// Returns whether an earlier undo of the same flush has restored this collection, and the
    /// leader has not evicted it since.
    pub(super) fn is_restored(&self, key: KeyId) -> bool {
        self.restored.contains(&key)
    }
}

/// Returns whether an undo of the flush in entry `flush_index` has restored a collection in the
/// entry with this payload. A `LOAD NOTE` is too small to be split across entries.
pub fn has_restored_collection(payload: &[u8], flush_index: u64) -> bool {
    let Ok((stamp, ops)) = entry::decode_entry(payload) else { return false };
    let mut reader = RequestReader { flush_index, ..RequestReader::default() };
    for op in ops {
        if let Ok(Op::Proposal(Proposal { part: BatchPart::Whole, bytes, .. })) = op {
            let requests = entry::decode_whole_batch(bytes).into_iter().flatten();
            requests.for_each(|request| reader.add_request(&request, stamp));
        }
    }
    !reader.writes.restored.is_empty()
}

/// Turns the proposals of one gateway into batches.
#[derive(Default)]
struct BatchReader {
    /// The incarnation and the sequence number of the last proposal.
    last: (u64, u64),
    /// The parts of the current batch, or `None` if one may be missing.
    parts: Option<Vec<u8>>,
}

impl BatchReader {
    /// Returns the batch that `proposal` completes, unless it has been applied before.
    fn add<'a>(&mut self, proposal: &Proposal<'a>) -> Option<Cow<'a, [u8]>> {
        let this = (proposal.incarnation, proposal.sequence);
        if this == self.last && proposal.part != BatchPart::More {
            self.parts = Some(Vec::new()); // the past state ends with a whole batch
        }
        // After a change of leader, a proposal from before the flush can be logged again.
        if this <= self.last {
            return None;
        }
        let (incarnation, sequence) = std::mem::replace(&mut self.last, this);
        let parts = self.parts.replace(Vec::new()).filter(|_| this == (incarnation, sequence + 1));
        let extend = |mut parts: Vec<u8>| {
            parts.extend_from_slice(proposal.bytes);
            parts
        };
        match proposal.part {
            BatchPart::Whole => Some(proposal.bytes.into()),
            BatchPart::Last => parts.map(extend).map(Cow::Owned),
            BatchPart::More => {
                self.parts = parts.map(extend);
                None
            }
        }
    }
}

#[derive(Default)]
struct RequestReader {
    writes: LaterWrites,
    flush_index: u64,
    /// The databases that were flushed or swapped since the last load began. The notes of that load
    /// lag behind its keys, and may name collections that are gone.
    emptied: DatabaseSet,
}

fn is_in(key: KeyId, databases: DatabaseSet) -> bool {
    databases.intersects(DatabaseSet::from_iter([key.db()]))
}

impl RequestReader {
    fn add_request(&mut self, request: &Request<'_>, stamp: Stamp) {
        match &request.body {
            _ if stamp.time > request.latest => {}
            RequestBody::Command(call) => self.add_call(call, stamp, false),
            RequestBody::Transaction(calls) => {
                let is_watched = calls.watches().next().is_some();
                calls.calls().for_each(|it| self.add_call(&it, stamp, is_watched));
            }
            RequestBody::Unblock { .. } | RequestBody::Control(_) => {
                if let Some(Control::Evict(victims)) = Control::of(&request.body) {
                    for (key, _) in victims.keys() {
                        self.writes.restored.remove(&KeyId::new(victims.db.into(), key));
                    }
                }
            }
        }
    }

    fn add_call(&mut self, call: &Call<'_>, stamp: Stamp, is_watched: bool) {
        let argv: Vec<_> = call.arguments().collect();
        let Ok(spec) = resolve(&argv) else { return };
        let is_conditional = is_watched || matches!(spec.keys, Keys::Fenced { .. });
        let deletion = if is_conditional { LaterWrite::MaybeDeleted } else { LaterWrite::Deleted };
        for (at, flags) in spec.keys.with_flags(&argv).into_iter().flatten() {
            let key = KeyId::new(call.db.into(), argv[at]);
            let pops = flags.contains(KeyFlags::RW_ACCESS_DELETE)
                && spec.categories.intersects(Categories::LIST | Categories::SORTED_SET);
            if pops || spec.flags.contains(Flags::BLOCKING) {
                self.writes.with_consumers.insert(key);
            }
            if flags.contains(KeyFlags::RM) || expires_at_once(spec, &argv, stamp.wall_ms()) {
                self.writes.add(key, deletion);
            } else if flags.contains(KeyFlags::OW) {
                self.writes.add(key, LaterWrite::MaybeDeleted);
            } else if flags.access().contains(KeyAccess::WRITE) {
                self.writes.add(key, LaterWrite::Named);
            }
        }
        match spec.name {
            "RPUSH" => drop(self.writes.growing_right.insert(KeyId::new(call.db.into(), argv[1]))),
            "LOAD|NOTE" => self.add_notes(argv[2]),
            "LOAD|BEGIN" => self.emptied = DatabaseSet::default(),
            "FLUSHALL" | "LOAD|FLUSH" | "SWAPDB" => self.forget_restored(DatabaseSet::ALL),
            "FLUSHDB" => self.forget_restored(DatabaseSet::from_iter([call.db.into()])),
            _ => {}
        }
    }

    fn add_notes(&mut self, encoded: &[u8]) {
        let notes = encoded.strip_prefix(&self.flush_index.to_be_bytes()).unwrap_or_default();
        for &[ref id @ .., is_restored] in notes.as_chunks::<{ KeyId::BYTES + 1 }>().0 {
            if is_restored == 0 {
                self.writes.restored.remove(&KeyId(*id));
            } else if !is_in(KeyId(*id), self.emptied) {
                self.writes.restored.insert(KeyId(*id));
            }
        }
    }

    fn forget_restored(&mut self, databases: DatabaseSet) {
        self.emptied.add(databases);
        self.writes.restored.retain(|key| !is_in(*key, databases));
    }
}
