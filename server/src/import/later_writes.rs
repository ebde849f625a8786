//! Reads what clients have done since a flush. The target cannot tell an undo that a missing key or
//! element was deleted on purpose, which keys hold jobs, or at which end a list grows.
//!
//! The requests are not replayed, because that would need a second state, and a deletion of missing
//! data would leave no trace. So what a script does is unknown. When in doubt, the old data comes back.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::xxh3::xxh3_128_with_seed;
use steadfast_core::commands::resolve;
use steadfast_core::entry::{self, BatchPart, Call, Op, Proposal, Request, RequestBody};
use steadfast_core::machine::StateMachine;
use steadfast_core::spec::{Categories, Flags};
use steadfast_replication::types::DatabaseSet;

use crate::history::{History, PastState, ReplaySource};
use crate::replica::sandbox::LuaSandbox;

const COLLECTIONS: Categories = Categories::LIST
    .union(Categories::SORTED_SET)
    .union(Categories::STREAM)
    .union(Categories::SET)
    .union(Categories::HASH);

/// Identifies a key. The first two bytes are its database, and the others a hash of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId([u8; 10]);

impl KeyId {
    pub(super) fn new(db: u64, key: &[u8]) -> Self {
        let mut bytes = [0; 10];
        bytes[..2].copy_from_slice(&(db as u16).to_be_bytes());
        bytes[2..].copy_from_slice(&(xxh3_128_with_seed(key, db) as u64).to_be_bytes());
        Self(bytes)
    }

    fn is_in(self, databases: DatabaseSet) -> bool {
        let db = u16::from_be_bytes([self.0[0], self.0[1]]);
        databases.intersects(DatabaseSet::from_iter([db.into()]))
    }
}

/// Returns the argument of a `LOAD NOTE` which says that the undo of the flush in entry
/// `flush_index` has restored these queues.
pub(super) fn encode_note(flush_index: u64, queues: &[KeyId]) -> Vec<u8> {
    flush_index.to_be_bytes().into_iter().chain(queues.iter().flat_map(|id| id.0)).collect()
}

/// What the log says about the keys that clients have used since a flush.
#[derive(Debug, Default)]
pub struct LaterWrites {
    /// The keys that were overwritten or deleted, sorted. There can be millions.
    replaced: Vec<KeyId>,
    growing_right: BTreeSet<KeyId>,
    with_consumers: BTreeSet<KeyId>,
    restored: BTreeSet<KeyId>,
    first_missing: Option<u64>,
}

impl LaterWrites {
    /// Reads the entries after the flush that follows `past`, as far as the history has them. Removes
    /// the fields, members and entries that clients have deleted since from `past`.
    pub fn read(history: &History<'_>, past: &mut PastState) -> Self {
        let gateways = past.machine.gateways();
        let mut gateways: BTreeMap<_, _> = gateways
            .states()
            .map(|(node, it)| {
                (node, BatchReader { last: (it.incarnation, it.last_applied), parts: None })
            })
            .collect();
        let flush_index = past.position.index + 1;
        let mut reader = RequestReader::new(&mut past.machine, flush_index);
        for (index, logged) in (flush_index..).zip(history.entries_after(past.position.index)) {
            if !logged.as_ref().is_ok_and(|it| it.index == index) {
                reader.writes.first_missing.get_or_insert(index);
            }
            let Ok(logged) = logged else { break };
            let Ok((stamp, ops)) = entry::decode_entry(logged.state_machine_payload()) else {
                continue;
            };
            for op in ops {
                let Ok(Op::Proposal(proposal)) = op else { continue };
                let later = gateways.entry(proposal.node).or_default().add(&proposal);
                // Any batch can show at which end a list grows.
                let whole = (proposal.part == BatchPart::Whole).then_some(proposal.bytes);
                let batch = later.as_deref().or(whole).map(entry::decode_whole_batch);
                let is_later = later.is_some() && logged.index > flush_index;
                for request in batch.into_iter().flatten().flatten() {
                    reader.add_request(&request, is_later && stamp.time <= request.latest);
                }
            }
        }
        let mut writes = reader.writes;
        let may_be_evicted =
            |key: &KeyId| !reader.shrunk.contains(key) && !writes.with_consumers.contains(key);
        writes.replaced.extend(reader.grown.into_iter().filter(may_be_evicted));
        writes.replaced.sort_unstable();
        writes.replaced.dedup();
        writes.replaced.shrink_to_fit();
        writes
    }

    /// Returns the index of the first later entry that could not be read, if there is one.
    pub const fn first_missing(&self) -> Option<u64> {
        self.first_missing
    }

    pub(super) fn is_replaced(&self, key: KeyId) -> bool {
        self.replaced.binary_search(&key).is_ok()
    }

    pub(super) fn grows_right(&self, key: KeyId) -> bool {
        self.growing_right.contains(&key)
    }

    /// Returns whether a client has popped from the key, has waited for it, or stores jobs in it.
    pub(super) fn has_consumers(&self, key: KeyId) -> bool {
        self.with_consumers.contains(&key)
    }

    /// Returns whether an earlier undo of the same flush has restored this queue.
    pub(super) fn is_restored(&self, key: KeyId) -> bool {
        self.restored.contains(&key)
    }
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

struct RequestReader<'a> {
    writes: LaterWrites,
    past: &'a mut StateMachine,
    sandbox: LuaSandbox,
    flush_index: u64,
    /// Whether a key without a TTL may have been evicted. Otherwise the target has each such key,
    /// unless it has refused the write for lack of memory.
    evicts_any_key: bool,
    /// The collections that the current transaction has read. Deleting one of them then takes its
    /// elements, like a pop, and the client has not received those from before the flush.
    read_collections: BTreeSet<KeyId>,
    /// The databases that were flushed or swapped since the last load began. The notes of that load
    /// lag behind its keys, and may name queues that are gone.
    emptied: DatabaseSet,
    /// The hashes and sets that were added to, if they can be evicted.
    grown: Vec<KeyId>,
    /// The collections whose last change was a removal, which may be why they are missing.
    shrunk: BTreeSet<KeyId>,
}

impl<'a> RequestReader<'a> {
    fn new(past: &'a mut StateMachine, flush_index: u64) -> Self {
        let evicts_any_key = (past.settings().all())
            .any(|(name, value)| name == "maxmemory-policy" && value.starts_with("allkeys"));
        let (writes, sandbox) = (LaterWrites::default(), LuaSandbox::new());
        Self {
            writes,
            past,
            sandbox,
            flush_index,
            evicts_any_key,
            read_collections: BTreeSet::new(),
            emptied: DatabaseSet::default(),
            grown: Vec::new(),
            shrunk: BTreeSet::new(),
        }
    }

    fn forget_restored(&mut self, databases: DatabaseSet) {
        self.emptied.add(databases);
        self.writes.restored.retain(|key| !key.is_in(databases));
    }

    fn add_request(&mut self, request: &Request<'_>, is_later: bool) {
        // A request with ONCE may be the retry of a write from before the flush.
        let may_be_retry = request.once.is_some();
        self.read_collections.clear();
        match &request.body {
            RequestBody::Command(call) => self.add_call(call, is_later, may_be_retry),
            RequestBody::Transaction(transaction) => {
                // A transaction with WATCH may not have run.
                let has_run = is_later && transaction.watches().next().is_none();
                transaction.calls().for_each(|call| self.add_call(&call, has_run, may_be_retry));
                self.writes.with_consumers.extend(hashes_of_jobs(transaction.calls()));
            }
            RequestBody::Unblock { .. } | RequestBody::Control(_) => {}
        }
    }

    fn add_call(&mut self, call: &Call<'_>, has_run: bool, may_be_retry: bool) {
        let argv: Vec<_> = call.arguments().collect();
        let (writes, Ok(spec)) = (&mut self.writes, resolve(&argv)) else { return };
        let id = |key: &[u8]| KeyId::new(call.db.into(), key);
        let keys = || spec.keys.extract(&argv).map(id);
        let is_root = matches!(argv.get(2).copied(), None | Some(b"$" | b"."));
        match spec.name {
            "RPUSH" => writes.growing_right.extend(keys()),
            "LPOP" | "RPOP" | "LMPOP" | "LMOVE" | "RPOPLPUSH" | "ZPOPMIN" | "ZPOPMAX" | "ZMPOP" => {
                writes.with_consumers.extend(keys());
            }
            _ if spec.flags.contains(Flags::BLOCKING) => writes.with_consumers.extend(keys()),
            _ if !has_run => {}
            name if name == "SORT"
                || spec.categories.intersects(COLLECTIONS) && !spec.handler.is_write() =>
            {
                self.read_collections.extend(keys());
            }
            "DEL" | "UNLINK" | "GETDEL" => {
                writes.replaced.extend(keys().filter(|key| !self.read_collections.contains(key)));
            }
            "DELEX" if argv.len() == 2 => writes.replaced.extend(keys()),
            "LREM" if may_be_retry => {}
            "JSON.DEL" | "JSON.FORGET" if is_root => writes.replaced.extend(keys()),
            // Only elements that the client has named. A range would also cover jobs that it has
            // never seen, and the position in a JSON array means nothing in the old document.
            "HDEL" | "HGETDEL" | "SREM" | "ZREM" | "LREM" | "XDEL" | "XDELEX" | "XACK"
            | "XACKDEL" => {
                self.shrunk.extend(keys());
                self.past.edit_offline(call.db.into(), &argv, &mut self.sandbox);
            }
            "HSET" | "HMSET" | "HINCRBY" | "SADD" if self.evicts_any_key && !may_be_retry => {
                self.shrunk.remove(&id(argv[1]));
                self.grown.extend(keys());
            }
            "LOAD|NOTE" => {
                let ids = argv[2].strip_prefix(&self.flush_index.to_be_bytes()).unwrap_or_default();
                let ids = ids.as_chunks().0.iter().copied().map(KeyId);
                writes.restored.extend(ids.filter(|id| !id.is_in(self.emptied)));
            }
            "LOAD|BEGIN" => self.emptied = DatabaseSet::default(),
            "FLUSHALL" | "LOAD|FLUSH" | "SWAPDB" => self.forget_restored(DatabaseSet::ALL),
            "FLUSHDB" => self.forget_restored(DatabaseSet::from_iter([call.db.into()])),
            name if !may_be_retry && replaces_key(name, &argv, self.evicts_any_key) => {
                writes.replaced.extend(keys());
            }
            _ => {}
        }
    }
}

/// Returns the hashes in which a transaction sets a field that it also adds to a queue. Celery keeps
/// its unacknowledged jobs in this way.
fn hashes_of_jobs<'a>(calls: impl Iterator<Item = Call<'a>>) -> impl Iterator<Item = KeyId> {
    let (mut queued, mut fields) = (BTreeSet::new(), Vec::new());
    for call in calls {
        let argv: Vec<_> = call.arguments().collect();
        match (resolve(&argv).map(|spec| spec.name), &argv[..]) {
            (Ok("ZADD" | "LPUSH" | "RPUSH"), &[.., element]) => drop(queued.insert(element)),
            (Ok("HSET"), &[_, key, field, _]) => {
                fields.push((KeyId::new(call.db.into(), key), field));
            }
            _ => {}
        }
    }
    fields.into_iter().filter(move |(_, field)| queued.contains(field)).map(|(key, _)| key)
}

/// Returns whether the old value of a key that this command writes must stay out, although the
/// target might accept it. That is so if the new value can expire or be evicted.
fn replaces_key(name: &str, argv: &[&[u8]], evicts_any_key: bool) -> bool {
    let needs_key = |option: &&[u8]| {
        [&b"XX"[..], b"IFEQ", b"IFDEQ"].iter().any(|it| option.eq_ignore_ascii_case(it))
    };
    match name {
        "SET" => !argv[3..].iter().any(needs_key) && (evicts_any_key || argv.len() >= 5),
        "SETEX" | "PSETEX" => true,
        "MSET" | "INCR" | "INCRBY" | "GETSET" => evicts_any_key,
        "JSON.SET" => {
            evicts_any_key && matches!(argv[2], b"$" | b".") && !argv[4..].iter().any(needs_key)
        }
        _ => false,
    }
}
