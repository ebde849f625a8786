//! Pending jobs: list elements that a client has popped from a queue and not acknowledged yet.
//!
//! A job is always in exactly one place: its queue, the table of pending jobs, or a dead-letter
//! list. Only an acknowledgement or a flush removes a pending job.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::codec::{FieldReader, FieldWriter, decode_list, encode_list, key_in_db};
use super::queue_rules::{default_dead_letter_key, queue_rule};
use super::{Row, TableId, add_to, can_hold, deadline_after, delete_row, delete_rows, put_row};
use crate::base::budget::NAME_COPIES;
use crate::base::key_hash::slot_of;
use crate::base::reply::Reply;
use crate::base::stamp::NEVER;
use crate::base::xxh3::{xxh3_64, xxh3_128_with_seed};
use crate::state::notify::{EventClass, notify, notify_new};
use crate::state::pubsub::Subscriber;
use crate::state::{Replicated, State};
use crate::types::{List, ListEnd};

/// The delivery counts of at most this many jobs are kept while the jobs wait in their queues.
const DELIVERY_COUNTS_MAX: usize = 10_000;
/// How long a delivery count is kept, in milliseconds.
const DELIVERY_COUNT_MS: u64 = 24 * 60 * 60 * 1000;
/// The interval between attempts to return a job that no list can take, in milliseconds.
const RETURN_INTERVAL_MS: u64 = 10_000;
/// The owner of a job that waits to be returned. No node has this id.
const NO_OWNER: Subscriber = Subscriber { node: 0, client: 0 };

/// A job that a client has popped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingJob<'a> {
    /// The connection that popped the job.
    pub(crate) owner: Subscriber,
    /// The revision of the pop. It is unique, and orders the jobs by age.
    pub(crate) id: u64,
    pub(crate) db: usize,
    /// The key of the queue.
    pub(crate) key: &'a [u8],
    /// The end of the queue that the job was popped from.
    pub(crate) end: ListEnd,
    /// How often the job has been popped, including this time.
    pub(crate) deliveries: u64,
    /// The log time of the pop.
    pub(crate) popped_at: u64,
    pub(crate) element: &'a [u8],
}

/// Where a job went after its owner failed to acknowledge it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobDestination {
    Queue,
    DeadLetterList,
}

/// Returns the row key, or a prefix of it, for a sequence of numbers.
pub(crate) fn row_key(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Returns the job's key in [`TableId::JobSessions`]. Unlike `row_key`, it does not depend on the owner.
pub(super) fn job_id(row_key: &[u8]) -> &[u8] {
    row_key.last_chunk::<8>().map_or(row_key, |id| id)
}

/// Sorts the row keys of jobs from newest to oldest. Returning the jobs in this order restores the
/// order that they had in their queue.
pub(crate) fn sort_for_return(row_keys: &mut [Arc<[u8]>]) {
    row_keys.sort_by_key(|key| core::cmp::Reverse(key.last_chunk::<8>().copied()));
}

/// Returns the temporary memory that returning the job in `row` needs, in bytes.
pub(super) fn bytes_to_return(row: &Row) -> usize {
    PendingJob::decode(row).map_or(0, |job| NAME_COPIES * job.key.len() + job.element.len())
}

impl<'a> PendingJob<'a> {
    pub(crate) fn decode(row: &'a Row) -> Option<Self> {
        let mut fields = FieldReader::new(&row.value);
        Some(Self {
            owner: Subscriber { node: fields.number()?, client: fields.number()? },
            id: fields.number()?,
            db: usize::from(fields.number()? as u16),
            key: fields.bytes()?,
            end: if fields.number()? == 0 { ListEnd::Left } else { ListEnd::Right },
            deliveries: fields.number()?,
            popped_at: fields.number()?,
            element: fields.bytes()?,
        })
    }

    /// Returns the reply of the pop.
    pub(crate) fn reply(&self) -> Reply<'static> {
        Reply::Array([self.key, self.element].map(Reply::bulk_owned).into())
    }

    fn row_key(&self) -> Vec<u8> {
        row_key(&[self.owner.node, self.owner.client, self.id])
    }

    /// Returns the row key of the job's delivery count. List elements have no identity, so equal
    /// elements of one queue share a count.
    fn count_key(&self) -> Vec<u8> {
        key_in_db(self.db, &xxh3_128_with_seed(self.element, xxh3_64(self.key)).to_le_bytes())
    }
}

/// Returns all pending jobs, sorted by owner.
pub(crate) fn pending_jobs(state: &Replicated) -> impl Iterator<Item = PendingJob<'_>> {
    state.tables.get(TableId::PendingJobs).rows.values().filter_map(PendingJob::decode)
}

/// Returns the row keys of the jobs that a node's clients hold, or only those of one `client`.
/// The newest job comes first.
pub(crate) fn jobs_of(state: &Replicated, node: u64, client: Option<u64>) -> Vec<Arc<[u8]>> {
    let prefix = client.map_or_else(|| row_key(&[node]), |client| row_key(&[node, client]));
    let rows = state.tables.get(TableId::PendingJobs).with_prefix(&prefix);
    let mut keys: Vec<_> = rows.map(|(key, _)| Arc::clone(key)).collect();
    sort_for_return(&mut keys);
    keys
}

/// Returns the job with this row key.
pub(crate) fn pending_job<'s>(state: &'s Replicated, row_key: &[u8]) -> Option<PendingJob<'s>> {
    PendingJob::decode(state.tables.get(TableId::PendingJobs).get(row_key)?)
}

/// Records that `owner` has popped `element` in the running command. The job is due for
/// redelivery after `timeout_ms`, unless that is 0.
pub(crate) fn add_pending_job(
    state: &mut State,
    owner: Subscriber,
    (db, key, end): (usize, &[u8], ListEnd),
    element: &[u8],
    timeout_ms: u64,
) {
    let (id, popped_at) = (state.revision, state.stamp.time.0);
    let job = PendingJob { owner, id, db, key, end, deliveries: 1, popped_at, element };
    let count = delete_row(state, TableId::Deliveries, &job.count_key());
    let earlier = count.and_then(|row| FieldReader::new(&row.value).number()).unwrap_or(0);
    let deadline = if timeout_ms == 0 { NEVER } else { deadline_after(state, timeout_ms) };
    put_job(state, &PendingJob { deliveries: earlier.saturating_add(1), ..job }, deadline);
}

fn put_job(state: &mut State, job: &PendingJob<'_>, deadline: u64) {
    let mut fields = FieldWriter::default();
    fields.number(job.owner.node).number(job.owner.client).number(job.id);
    fields.number(job.db as u64).bytes(job.key).number(u64::from(job.end == ListEnd::Right));
    fields.number(job.deliveries).number(job.popped_at).bytes(job.element);
    put_row(state, TableId::PendingJobs, &job.row_key(), deadline, fields.finish());
}

/// Gives a pending job to another connection, and returns its new row key.
pub(crate) fn move_job(state: &mut State, row_key: &[u8], owner: Subscriber) -> Option<Vec<u8>> {
    let row = delete_row(state, TableId::PendingJobs, row_key)?;
    let job = PendingJob { owner, ..PendingJob::decode(&row)? };
    put_job(state, &job, row.deadline);
    Some(job.row_key())
}

/// Subtracts the last delivery from the job that `owner` holds but has never received. Must be
/// called between requests.
pub(crate) fn cancel_delivery(state: &mut State, owner: Subscriber) {
    jobs_of(state, owner.node, Some(owner.client))
        .iter()
        .for_each(|job| uncount_delivery(state, job));
}

/// Subtracts the last delivery from a job that has an owner. Must be called between requests.
pub(crate) fn uncount_delivery(state: &mut State, row_key: &[u8]) {
    if pending_job(state, row_key).is_some_and(|job| job.owner != NO_OWNER)
        && let Some(row) = delete_row(state, TableId::PendingJobs, row_key)
        && let Some(job) = PendingJob::decode(&row)
    {
        state.charge_due_item(bytes_to_return(&row));
        let deliveries = job.deliveries.saturating_sub(1);
        put_job(state, &PendingJob { deliveries, ..job }, row.deadline);
    }
    state.commit();
}

/// Returns the row keys of the jobs whose queues are in `slots`. The newest job comes first.
pub(crate) fn jobs_in(state: &Replicated, slots: &Range<u16>) -> Vec<Arc<[u8]>> {
    let jobs = pending_jobs(state).filter(|job| slots.contains(&slot_of(job.key)));
    let mut keys: Vec<_> = jobs.map(|job| job.row_key().into()).collect();
    sort_for_return(&mut keys);
    keys
}

/// Takes a job away from its owner and makes it due, so that a later entry returns it.
pub(crate) fn return_job_later(state: &mut State, row_key: &[u8]) {
    let Some(row) = delete_row(state, TableId::PendingJobs, row_key) else { return };
    state.charge_due_item(bytes_to_return(&row));
    if let Some(job) = PendingJob::decode(&row) {
        put_job(state, &PendingJob { owner: NO_OWNER, ..job }, state.stamp.time.0);
    }
}

/// Drops the pending jobs and delivery counts of one database, or of all if `db` is `None`.
pub(in crate::state) fn drop_jobs(state: &mut State, db: Option<usize>) {
    delete_rows(state, TableId::Deliveries, &db.map_or_else(Vec::new, |db| key_in_db(db, b"")));
    state.work().visit(state.tables.get(TableId::PendingJobs).len());
    let jobs = pending_jobs(state).filter(|job| db.is_none_or(|db| db == job.db));
    for key in jobs.map(|job| job.row_key()).collect::<Vec<_>>() {
        delete_row(state, TableId::PendingJobs, &key);
        delete_row(state, TableId::JobSessions, job_id(&key));
    }
}

/// Takes a job away from its owner. The job goes back to the end of the queue that it came
/// from, or to the dead-letter list if it has no retries left. If the chosen key holds another
/// type, the job goes to the other list. If both do, the job stays pending and `None` is
/// returned.
pub(crate) fn return_job(state: &mut State, row_key: &[u8]) -> Option<JobDestination> {
    let row = delete_row(state, TableId::PendingJobs, row_key)?;
    delete_row(state, TableId::JobSessions, job_id(row_key));
    let job = PendingJob::decode(&row)?;
    state.charge_due_item(bytes_to_return(&row));
    let rule = queue_rule(state, job.db, job.key);
    let dead_letter = rule.map_or_else(
        || default_dead_letter_key(state, job.key),
        |it| it.dead_letter_key(state, job.key),
    );
    let has_retries = rule.is_none_or(|rule| job.deliveries <= rule.retries);
    let has_dead_letter_list = can_hold::<List>(state, job.db, &dead_letter);
    if can_hold::<List>(state, job.db, job.key) && (has_retries || !has_dead_letter_list) {
        push_job(state, job.db, job.key, job.end, job.element);
        store_delivery_count(state, &job);
        Some(JobDestination::Queue)
    } else if has_dead_letter_list {
        // The command that reads the queue then reads the dead-letter list in order, too.
        let end = if job.end == ListEnd::Left { ListEnd::Right } else { ListEnd::Left };
        push_job(state, job.db, &dead_letter, end, job.element);
        Some(JobDestination::DeadLetterList)
    } else {
        let deadline = deadline_after(state, RETURN_INTERVAL_MS);
        put_job(state, &PendingJob { owner: NO_OWNER, ..job }, deadline);
        None
    }
}

pub(super) fn push_job(state: &mut State, db: usize, key: &[u8], end: ListEnd, element: &[u8]) {
    if state.keyspace.live(db, key, state.stamp.time.0).is_none() {
        notify_new(state, db, key, state.stamp.time.0, false);
    }
    add_to(state, db, key, |list: &mut List| list.push(end, element));
    let event = if end == ListEnd::Left { "lpush" } else { "rpush" };
    notify(state, db, EventClass::List, event, key);
}

fn store_delivery_count(state: &mut State, job: &PendingJob<'_>) {
    let mut count = FieldWriter::default();
    count.number(job.deliveries);
    if state.shard().is_some() {
        count.number(slot_of(job.key).into());
    }
    put_delivery_count(state, &job.count_key(), count.finish());
}

fn put_delivery_count(state: &mut State, key: &[u8], value: Vec<u8>) {
    let counts = state.tables.get(TableId::Deliveries);
    let oldest = counts.due(NEVER).next().filter(|_| counts.len() >= DELIVERY_COUNTS_MAX).cloned();
    if let Some(oldest) = oldest {
        delete_row(state, TableId::Deliveries, &oldest);
    }
    put_row(state, TableId::Deliveries, key, deadline_after(state, DELIVERY_COUNT_MS), value);
}

/// Removes and encodes the delivery counts of the queues in `slots`.
pub(super) fn take_delivery_counts(state: &mut State, slots: &Range<u16>) -> Vec<u8> {
    let rows = state.tables.get(TableId::Deliveries).rows.iter().filter(|(_, row)| {
        let mut fields = FieldReader::new(&row.value);
        fields.number().and_then(|_| fields.number()).is_some_and(|it| slots.contains(&(it as u16)))
    });
    let list = encode_list(rows.flat_map(|(key, row)| [&key[..], &row.value]));
    for [key, _] in decode_list(&list).as_chunks().0 {
        delete_row(state, TableId::Deliveries, key);
    }
    list
}

/// Stores the counts from [`take_delivery_counts`].
pub(super) fn add_delivery_counts(state: &mut State, list: &[u8]) {
    for [key, value] in decode_list(list).as_chunks().0 {
        put_delivery_count(state, key, value.to_vec());
    }
}
