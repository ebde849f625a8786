//! Reads which keys clients have written since a flush. The target cannot tell an undo that a
//! missing key was deleted on purpose, which keys have workers, or at which end a list grows.
//!
//! The requests are not replayed, because that would need a second state, and a deletion of a
//! missing key would leave no trace. Every logged write counts, for the keys that its table entry
//! declares. The target itself records the writes during the load (`core/src/state/load`).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::stamp::Stamp;
use steadfast_core::commands::{resolve, written_keys};
use steadfast_core::entry::{self, BatchPart, Call, Op, Proposal, Request, RequestBody};
use steadfast_core::machine::control::Control;
use steadfast_core::spec::{Categories, Flags, KeyFlags};
use steadfast_core::state::load::LaterWrite;
use steadfast_replication::storage::StoreError;
use steadfast_replication::types::{DatabaseSet, LogEntry};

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
    flush_index: u64,
    gateways: BTreeMap<u64, BatchReader>,
    /// The databases that were flushed or swapped since the last load began. The notes of that load
    /// lag behind its keys, and may name collections that are gone.
    emptied: DatabaseSet,
}

impl LaterWrites {
    /// Reads the requests after the flush that follows `past`, as far as the history has them.
    pub fn read(history: &History<'_>, past: &PastState) -> Self {
        let gateways = past.machine.gateways().states().map(|(node, it)| {
            (node, BatchReader { last: (it.incarnation, it.last_applied), parts: None })
        });
        let (last_index, gateways) = (past.position.index, gateways.collect());
        let mut writes =
            Self { last_index, flush_index: last_index + 1, gateways, ..Self::default() };
        writes.read_more(&mut history.entries_after(last_index));
        writes
    }

    /// Continues with the entries after [`Self::last_index`]. An undo must do this once it has begun
    /// its load, because the target records only the writes from then on.
    pub fn read_more(&mut self, entries: &mut dyn Iterator<Item = Result<LogEntry, StoreError>>) {
        for logged in entries {
            if !logged.as_ref().is_ok_and(|it| it.index == self.last_index + 1) {
                self.first_missing.get_or_insert(self.last_index + 1);
            }
            let Ok(logged) = logged else { break };
            self.last_index = logged.index;
            self.add_entry(logged.state_machine_payload());
        }
        self.sort();
        self.written.shrink_to_fit();
    }

    fn add_entry(&mut self, payload: &[u8]) {
        let Ok((stamp, ops)) = entry::decode_entry(payload) else { return };
        let (is_flush_entry, mut has_flush) = (self.last_index == self.flush_index, false);
        for op in ops {
            let Ok(Op::Proposal(proposal)) = op else { continue };
            let later = self.gateways.entry(proposal.node).or_default().add(&proposal);
            // The past state has the sequence numbers of the flush's whole entry.
            let whole = is_flush_entry && proposal.part == BatchPart::Whole;
            let batch = later.as_deref().or_else(|| whole.then_some(proposal.bytes));
            for request in batch.map(entry::decode_whole_batch).into_iter().flatten().flatten() {
                self.add_request(&request, stamp);
                if is_flush_entry && has_flush_command(&request) {
                    self.written.clear();
                    has_flush = true;
                }
            }
        }
        if is_flush_entry && !has_flush {
            self.written.clear(); // a script has flushed, somewhere in this entry
        }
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

/// Turns the proposals of one gateway into batches.
#[derive(Debug, Default)]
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

fn is_in(key: KeyId, databases: DatabaseSet) -> bool {
    databases.intersects(DatabaseSet::from_iter([key.db()]))
}

impl LaterWrites {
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
                        self.restored.remove(&KeyId::new(victims.db.into(), key));
                    }
                }
            }
        }
    }

    fn add_call(&mut self, call: &Call<'_>, stamp: Stamp, is_watched: bool) {
        let argv: Vec<_> = call.arguments().collect();
        let Ok(spec) = resolve(&argv) else { return };
        for (at, flags) in spec.keys.with_flags(&argv).into_iter().flatten() {
            let pops = flags.contains(KeyFlags::RW_ACCESS_DELETE)
                && spec.categories.intersects(Categories::LIST | Categories::SORTED_SET);
            if pops || spec.flags.contains(Flags::BLOCKING) {
                self.with_consumers.insert(KeyId::new(call.db.into(), argv[at]));
            }
        }
        // The log does not show whether a transaction with WATCH has run.
        let strongest = if is_watched { LaterWrite::MaybeDeleted } else { LaterWrite::Deleted };
        for (key, write) in written_keys(spec, &argv, stamp.wall_ms()) {
            self.add(KeyId::new(call.db.into(), key), write.max(strongest));
        }
        match spec.name {
            "RPUSH" => drop(self.growing_right.insert(KeyId::new(call.db.into(), argv[1]))),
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
                self.restored.remove(&KeyId(*id));
            } else if !is_in(KeyId(*id), self.emptied) {
                self.restored.insert(KeyId(*id));
            }
        }
    }

    fn forget_restored(&mut self, databases: DatabaseSet) {
        self.emptied.add(databases);
        self.restored.retain(|key| !is_in(*key, databases));
    }
}
