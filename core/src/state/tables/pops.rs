//! Unconfirmed pops: blocking pops whose replies may not have left their nodes yet.
//!
//! Only the gateway knows whether it has written a reply. It reports that later, and the row ends. A
//! pop without a report is set aside (`set_aside.rs`), because it may have been delivered.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::codec::{FieldReader, FieldWriter};
use super::jobs::push_job;
use super::sessions::forget_reply;
use super::{Row, TableId, can_hold, deadline_after, delete_row};
use crate::base::key_hash::slot_of;
use crate::base::stamp::NEVER;
use crate::state::{Replicated, State};
use crate::types::{List, ListEnd};

/// How long the pops of a node that is gone wait for its report, in milliseconds. A restart takes less.
pub const REPORT_WAIT_MS: u64 = 60_000;
/// A batch has fewer than `2^POSITION_BITS` requests.
const POSITION_BITS: u32 = 20;

/// Identifies a pop among those of one incarnation of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PopId {
    /// The index of the entry in which the pop took its jobs.
    pub index: u64,
    /// See [`request_number`].
    pub request: u64,
}

/// Combines the sequence number of a batch and the position of a request in it. Unlike a revision, the
/// result is right even on a replica that has diverged.
pub const fn request_number(sequence: u64, position: u32) -> u64 {
    sequence << POSITION_BITS | position as u64
}

/// The node, its incarnation and the request number.
pub(crate) type PopKey = [u8; 24];

pub(crate) fn pop_key(node: u64, incarnation: u64, request: u64) -> PopKey {
    let mut key = [0; 24];
    key.copy_from_slice([node, incarnation, request].map(u64::to_be_bytes).as_flattened());
    key
}

/// A pop without its jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pop<'a> {
    pub(crate) index: u64,
    /// Orders the pops by age. Under a queue rule, it is also the ID of the pending job.
    pub(crate) revision: u64,
    pub(crate) client: u64,
    pub(crate) db: usize,
    pub(crate) key: &'a [u8],
    pub(crate) end: ListEnd,
    /// The deadline that the list had.
    pub(crate) expires_at: u64,
    /// Set once the slot has begun to move. Its new shard may have repeated the reply under `ONCE`.
    pub(crate) has_moved: bool,
    /// The `ONCE` session and the number of the request.
    pub(crate) session: Option<(&'a [u8], u64)>,
}

impl<'a> Pop<'a> {
    /// Returns the pop and its jobs, in the order in which it took them. A pop under a queue rule has
    /// none, because its job is pending.
    pub(crate) fn decode(row: &'a Row) -> Option<(Self, impl Iterator<Item = &'a [u8]>)> {
        let mut fields = FieldReader::new(&row.value);
        let (index, revision, client) = (fields.number()?, fields.number()?, fields.number()?);
        let (db, key, flags) =
            (usize::from(fields.number()? as u16), fields.bytes()?, fields.number()?);
        let end = if flags & 1 == 0 { ListEnd::Left } else { ListEnd::Right };
        let (expires_at, has_moved) = (!fields.number()?, flags & 2 != 0);
        let session = if flags & 4 == 0 { None } else { Some((fields.bytes()?, fields.number()?)) };
        let pop = Self { index, revision, client, db, key, end, expires_at, has_moved, session };
        Some((pop, core::iter::from_fn(move || fields.bytes())))
    }

    /// Stores the pop with `jobs`. This is not charged to a request, because the jobs have just left
    /// their list, and a full node must let workers drain its queues.
    pub(crate) fn put<'j>(
        &self,
        state: &mut State,
        (key, deadline): (&[u8], u64),
        jobs: impl Iterator<Item = &'j [u8]> + Clone,
    ) {
        let flags = u64::from(self.end == ListEnd::Right)
            | u64::from(self.has_moved) << 1
            | u64::from(self.session.is_some()) << 2;
        let mut fields = FieldWriter::default();
        fields.reserve(jobs.clone().map(|job| job.len() + 5).sum::<usize>() + self.key.len() + 48);
        fields.number(self.index).number(self.revision).number(self.client);
        fields.number(self.db as u64).bytes(self.key).number(flags).number(!self.expires_at);
        if let Some((session, number)) = self.session {
            fields.bytes(session).number(number);
        }
        let value = jobs.fold(&mut fields, FieldWriter::bytes).finish();
        state.charge_due_item(value.len());
        state.change_row(TableId::Pops, key, Some(Row { deadline, value: Arc::new(value) }));
    }
}

/// Puts the jobs of a pop back at the end of the list from which they came. Returns false if the key now
/// has another type.
pub(crate) fn return_to_list(state: &mut State, pop: &Pop<'_>, jobs: &[&[u8]]) -> bool {
    if !can_hold::<List>(state, pop.db, pop.key) {
        return false;
    }
    let is_new = state.keyspace.live(pop.db, pop.key, state.stamp.time.0).is_none();
    jobs.iter().rev().for_each(|job| push_job(state, pop.db, pop.key, pop.end, job));
    if let Some(location) = state.keyspace.find(pop.db, pop.key)
        && is_new
        && pop.expires_at != NEVER
    {
        state.set_deadline(location, pop.expires_at);
    }
    if let Some((session, number)) = pop.session {
        forget_reply(state, session, number);
    }
    true
}

/// Returns the pops whose row keys start with `prefix`, each with that key.
pub(crate) fn pops_with<'s>(
    state: &'s Replicated,
    prefix: &[u8],
) -> impl Iterator<Item = (&'s Arc<[u8]>, Pop<'s>)> {
    let rows = state.tables.get(TableId::Pops).with_prefix(prefix);
    rows.filter_map(|(key, row)| Some((key, Pop::decode(row)?.0)))
}

/// Returns the row keys of the pops that `is_selected` accepts, oldest first.
pub(crate) fn select_pops(
    state: &State,
    is_selected: impl Fn(&[u8], &Pop<'_>) -> bool,
) -> Vec<Arc<[u8]>> {
    state.work().visit(state.tables.get(TableId::Pops).len());
    let pops = pops_with(state, &[]).filter(|(key, pop)| is_selected(key, pop));
    let mut keys: Vec<_> = pops.map(|(key, pop)| (pop.revision, Arc::clone(key))).collect();
    keys.sort_unstable();
    keys.into_iter().map(|(_, key)| key).collect()
}

/// Returns the revision of a pop, if it is still unconfirmed.
pub(crate) fn revision_of(state: &Replicated, key: &[u8]) -> Option<u64> {
    Some(Pop::decode(state.tables.get(TableId::Pops).get(key)?)?.0.revision)
}

/// Returns false for a pop under a queue rule.
pub(crate) fn has_jobs(state: &Replicated, key: &[u8]) -> bool {
    let pop = state.tables.get(TableId::Pops).get(key).and_then(Pop::decode);
    pop.is_some_and(|(_, mut jobs)| jobs.next().is_some())
}

/// Makes a pop due after [`REPORT_WAIT_MS`], unless it is due earlier. `removed` is its row, if that has
/// left the table.
pub(crate) fn await_report(state: &mut State, key: &[u8], removed: Option<Row>) {
    let stored = state.tables.get(TableId::Pops).get(key).filter(|row| row.deadline == NEVER);
    if let Some(row) = removed.or_else(|| stored.cloned()) {
        let deadline = deadline_after(state, REPORT_WAIT_MS);
        state.change_row(TableId::Pops, key, Some(Row { deadline, ..row }));
    }
}

/// Records that `slots` begin to move.
pub(crate) fn mark_moved(state: &mut State, slots: &Range<u16>) {
    for key in select_pops(state, |_, pop| slots.contains(&slot_of(pop.key)) && !pop.has_moved) {
        if let Some(row) = delete_row(state, TableId::Pops, &key)
            && let Some((pop, jobs)) = Pop::decode(&row)
        {
            let jobs: Vec<_> = jobs.collect();
            Pop { has_moved: true, ..pop }.put(state, (&key, row.deadline), jobs.into_iter());
        }
        state.commit();
    }
}

/// Makes the pop of a `ONCE` request final, because a retry gets its recorded reply.
pub(crate) fn confirm_retried(state: &mut State, session: &[u8], number: u64) {
    for key in select_pops(state, |_, pop| pop.session == Some((session, number))) {
        delete_row(state, TableId::Pops, &key);
    }
}

/// Drops the pops of one database, or of all if `db` is `None`.
pub(in crate::state) fn drop_pops(state: &mut State, db: Option<usize>) {
    for key in select_pops(state, |_, pop| db.is_none_or(|db| db == pop.db)) {
        delete_row(state, TableId::Pops, &key);
    }
}

impl Replicated {
    /// Returns the unconfirmed pops of a node, each with the incarnation that has logged it.
    pub fn unconfirmed_pops(&self, node: u64) -> Vec<(u64, PopId)> {
        let prefix = node.to_be_bytes();
        let pops = pops_with(self, &prefix).filter_map(|(key, pop)| {
            let &[_, incarnation, request] = key.as_chunks().0 else { return None };
            let id = PopId { index: pop.index, request: u64::from_be_bytes(request) };
            Some((u64::from_be_bytes(incarnation), id))
        });
        pops.collect()
    }
}
