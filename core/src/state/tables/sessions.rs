//! The sessions of `ONCE`: the number and the result of each session's last request.
//! `machine/once.rs` uses them to run a request at most once.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::codec::{FieldReader, FieldWriter};
use super::jobs::{job_id, jobs_of, pending_job};
use super::{ROW_BYTES, Row, TableId, deadline_after, delete_row, put_row};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::stamp::NEVER;
use crate::state::waiters::RequestSource;
use crate::state::{Replicated, State};

/// The memory limit of all sessions is the smaller of this many bytes and
/// `capacity / CAPACITY_DIVISOR`.
const SESSIONS_BYTES_MAX: usize = 16 << 20;
const CAPACITY_DIVISOR: u64 = 16;
/// Users with few sessions may exceed the limit by this fraction of it, so that one user cannot
/// keep the others out.
const RESERVE_DIVISOR: usize = 8;
/// A reply of up to this many encoded bytes is always stored, because every session reserves the
/// space for it.
const SMALL_REPLY_BYTES: usize = 128;
/// A row's value is padded to this size, so that a small reply never makes a session grow.
const VALUE_BYTES_MIN: usize = SMALL_REPLY_BYTES + 24;
/// The part of a fingerprint that remains when a reply is erased. It detects most reused numbers,
/// but is too short to confirm a guess of the command's arguments.
const ERASED_FINGERPRINT_MASK: u64 = 0xFFFF;
/// A larger reply is never stored.
const REPLY_BYTES_MAX: usize = 64 << 10;
/// The kind of a result and the slot of its request share a field. The kind has the lowest bits.
const KIND_BITS: u32 = 8;

/// The result of a session's last request.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum RequestResult<'a> {
    /// The request ran and produced this reply.
    Replied(Reply<'a>),
    /// The request ran, but its reply was too large to store.
    ReplyDiscarded,
    /// The request ran, but its reply was purged or its user has lost a permission.
    ReplyErased,
    /// The request was a pop, and made its element the pending job with this row key. If that job
    /// is taken back or flushed, the request may run again.
    JobPopped(Vec<u8>),
    /// The request was a pop, and its job has been acknowledged.
    JobAcknowledged,
    /// The request is blocked, as the waiter with this number.
    Blocked(u64),
    /// The request was blocked, and lost its client before it had any effect. It may run again.
    Interrupted,
    /// The request has not run, and never will.
    Cancelled,
}

impl RequestResult<'_> {
    /// Returns what is kept of a reply that does not fit. An error is only truncated, because the
    /// client must learn that its request has failed.
    fn shortened(reply: &Reply<'_>) -> Self {
        let Reply::Error(error) = reply else { return Self::ReplyDiscarded };
        let kept = error.text().get(..SMALL_REPLY_BYTES).unwrap_or_else(|| error.text());
        Self::Replied(Reply::Error(ReplyError::new(kept)))
    }
}

/// The last request of a session.
#[derive(Clone, Debug)]
pub(crate) struct LastRequest<'a> {
    pub(crate) number: u64,
    /// A hash of the request's commands.
    pub(crate) fingerprint: u64,
    pub(crate) result: RequestResult<'a>,
    /// On a shard, the slot of the request. The result moves with that slot.
    pub(crate) slot: Option<u16>,
}

impl LastRequest<'_> {
    /// Returns whether the request had the commands with this fingerprint.
    pub(crate) fn has_fingerprint(&self, fingerprint: u64) -> bool {
        let is_erased = self.result == RequestResult::ReplyErased;
        self.fingerprint
            == if is_erased { fingerprint & ERASED_FINGERPRINT_MASK } else { fingerprint }
    }
}

/// Returns the common prefix of the row keys of a user's sessions.
fn user_prefix(user: &[u8]) -> Vec<u8> {
    FieldWriter::default().bytes(user).finish()
}

/// Returns the row key of a session. Each ACL user has its own session ids.
pub(crate) fn session_key(user: &[u8], session: &[u8]) -> Vec<u8> {
    FieldWriter::default().bytes(user).bytes(session).finish()
}

/// Returns the last request of the session with this [`session_key`].
pub(crate) fn last_request<'s>(state: &'s Replicated, session: &[u8]) -> Option<LastRequest<'s>> {
    decode_request(&state.tables.get(TableId::Sessions).get(session)?.value)
}

fn decode_request(value: &[u8]) -> Option<LastRequest<'_>> {
    let mut fields = FieldReader::new(value);
    let (number, fingerprint, kind) = (fields.number()?, fields.number()?, fields.number()?);
    let slot = ((kind >> KIND_BITS) as u16).checked_sub(1);
    let result = match kind % (1 << KIND_BITS) {
        0 => RequestResult::Replied(fields.reply()?),
        1 => RequestResult::ReplyDiscarded,
        2 => RequestResult::Blocked(fields.number()?),
        3 => RequestResult::Interrupted,
        5 => RequestResult::JobPopped(fields.bytes()?.to_vec()),
        6 => RequestResult::ReplyErased,
        7 => RequestResult::JobAcknowledged,
        _ => RequestResult::Cancelled,
    };
    Some(LastRequest { number, fingerprint, result, slot })
}

/// Returns the result of a request from `source` that has just produced `reply`. `revision` is
/// the revision before the request. A reply that is too large to store is not copied.
pub(crate) fn result_of<'a>(
    state: &Replicated,
    source: RequestSource,
    revision: u64,
    reply: &Reply<'a>,
) -> RequestResult<'a> {
    let newest = jobs_of(state, source.node, Some(source.client)).into_iter().next();
    match newest.filter(|key| pending_job(state, key).is_some_and(|job| job.id > revision)) {
        Some(job) => RequestResult::JobPopped(job.to_vec()),
        None if reply.bytes() > REPLY_BYTES_MAX => RequestResult::shortened(reply),
        None => RequestResult::Replied(reply.clone()),
    }
}

/// Large replies may fill only three quarters of the memory, so that they cannot keep new
/// sessions out.
fn can_store_reply(state: &Replicated, reply: &Reply<'_>) -> bool {
    let bytes = FieldWriter::default().reply(reply).finish().len();
    bytes <= SMALL_REPLY_BYTES
        || state.tables.get(TableId::Sessions).bytes + bytes <= session_bytes_max(state) / 4 * 3
}

fn session_bytes_max(state: &Replicated) -> usize {
    let share = state.gateways.min_capacity().map_or(u64::MAX, |it| it / CAPACITY_DIVISOR);
    share.min(SESSIONS_BYTES_MAX as u64) as usize
}

/// Returns whether there is memory for a new session of `user` with this [`session_key`]. A user
/// may use the reserve only while it has fewer sessions than would still fit.
pub(crate) fn can_add_session(state: &State, user: &[u8], session: &[u8]) -> bool {
    let (sessions, limit) = (state.tables.get(TableId::Sessions), session_bytes_max(state));
    let needed = ROW_BYTES + session.len() + VALUE_BYTES_MIN;
    if sessions.bytes + needed <= limit {
        return true;
    }
    let free = (limit + limit / RESERVE_DIVISOR).saturating_sub(sessions.bytes) / needed;
    let owned = sessions.with_prefix(&user_prefix(user)).take(free).count();
    state.work().visit(owned);
    owned < free
}

/// Stores the last request of a session, between two requests. The session expires
/// `once-window` from now, unless the request is blocked.
pub(crate) fn record_request(state: &mut State, session: &[u8], request: &LastRequest<'_>) {
    state.assert_committed();
    // The previous reply must not count against the new one.
    delete_row(state, TableId::Sessions, session);
    put_session(state, session, request, deadline_after(state, state.settings.once_window_ms()));
    state.commit();
}

fn put_session(state: &mut State, session: &[u8], request: &LastRequest<'_>, mut deadline: u64) {
    let shortened = match &request.result {
        RequestResult::Replied(reply) if !can_store_reply(state, reply) => {
            Some(RequestResult::shortened(reply))
        }
        RequestResult::Blocked(waiter) => {
            deadline = NEVER;
            let (table, key) = (TableId::BlockedSessions, waiter.to_be_bytes());
            put_row(state, table, &key, NEVER, session.to_vec());
            None
        }
        RequestResult::JobPopped(job) => {
            put_row(state, TableId::JobSessions, job_id(job), NEVER, session.to_vec());
            None
        }
        _ => None,
    };
    let mut value = encode_request(request, shortened.as_ref().unwrap_or(&request.result));
    value.resize(value.len().max(VALUE_BYTES_MIN), 0);
    put_row(state, TableId::Sessions, session, deadline, value);
}

/// Encodes `request` with this result.
fn encode_request(request: &LastRequest<'_>, result: &RequestResult<'_>) -> Vec<u8> {
    let mut fields = FieldWriter::default();
    fields.number(request.number).number(request.fingerprint);
    let slot = request.slot.map_or(0, |slot| u64::from(slot) + 1) << KIND_BITS;
    match result {
        RequestResult::Replied(reply) => fields.number(slot).reply(reply),
        RequestResult::ReplyDiscarded => fields.number(slot | 1),
        RequestResult::Blocked(waiter) => fields.number(slot | 2).number(*waiter),
        RequestResult::Interrupted => fields.number(slot | 3),
        RequestResult::Cancelled => fields.number(slot | 4),
        RequestResult::JobPopped(job) => fields.number(slot | 5).bytes(job),
        RequestResult::ReplyErased => fields.number(slot | 6),
        RequestResult::JobAcknowledged => fields.number(slot | 7),
    }
    .finish()
}

/// Encodes all sessions for the shard that gets `slots`, whose waiters and jobs must have ended. A
/// session that last used another slot keeps only its number. Without that, the other shard would
/// run a delayed attempt of an earlier request.
///
/// # Errors
/// The budget is exceeded.
pub(super) fn copy_sessions(state: &State, slots: &Range<u16>) -> Result<Vec<u8>> {
    let mut fields = FieldWriter::default();
    for (session, row) in &state.tables.get(TableId::Sessions).rows {
        let Some(request) = decode_request(&row.value) else { continue };
        // A request from before the group became a shard has no slot.
        let has_moved = request.slot.is_none_or(|slot| slots.contains(&slot));
        let result = match &request.result {
            _ if has_moved && is_injected(Canary::SessionsStayBehind) => continue,
            _ if !has_moved && is_injected(Canary::SessionNumbersStayBehind) => continue,
            RequestResult::Blocked(_) | RequestResult::JobPopped(_) => &RequestResult::Interrupted,
            result if has_moved => result,
            _ => &RequestResult::Interrupted,
        };
        let value = encode_request(&request, result);
        state.budget().reserve(4 * (session.len() + value.len()))?;
        fields.bytes(session).bytes(&value).number(row.deadline.saturating_sub(state.stamp.time.0));
    }
    Ok(fields.finish())
}

/// Adds the sessions from [`copy_sessions`] whose requests are later than those of this shard.
pub(super) fn merge_sessions(state: &mut State, list: &[u8], slots: &Range<u16>, erases: bool) {
    let mut fields = FieldReader::new(list);
    while let Some(((session, value), ms_left)) =
        fields.bytes().zip(fields.bytes()).zip(fields.number())
    {
        let deadline = deadline_after(state, ms_left.min(state.settings.once_window_ms()));
        let Some(request) = decode_request(value) else { continue };
        // The owner of a slot has the result of its requests. Any other shard has only the number.
        // A request without a slot may have been blocked when it was last copied.
        let last = last_request(state, session);
        let was_open = last
            .as_ref()
            .is_some_and(|it| it.slot.is_none() && it.result == RequestResult::Interrupted);
        let wins_tie = request.slot.map_or(was_open, |slot| slots.contains(&slot));
        let number = last.map(|last| last.number);
        if !matches!(request.result, RequestResult::Blocked(_))
            && (number < Some(request.number) || number == Some(request.number) && wins_tie)
        {
            put_session(state, session, &request, deadline);
            if erases {
                erase_reply(state, session, deadline, true);
            }
        }
    }
}

/// Restarts the `once-window` of a session whose last request has ended.
pub(crate) fn renew_session(state: &mut State, session: &[u8]) {
    let deadline = deadline_after(state, state.settings.once_window_ms());
    let row = state.tables.get(TableId::Sessions).get(session).cloned();
    state.change_row(TableId::Sessions, session, row.map(|row| Row { deadline, ..row }));
    state.commit();
}

/// Erases the replies of a user's sessions, including their access to pending jobs.
pub(in crate::state) fn erase_replies_of(state: &mut State, user: &[u8]) {
    for (session, deadline) in sessions_with_prefix(state, &user_prefix(user)) {
        erase_reply(state, &session, deadline, true);
    }
}

/// Erases the replies of all sessions, between two requests. A retried pop still gets its pending
/// job, because the job is current data.
pub(crate) fn purge_replies(state: &mut State) {
    state.assert_committed();
    for (session, deadline) in sessions_with_prefix(state, &[]) {
        erase_reply(state, &session, deadline, false);
        state.commit();
    }
}

/// Returns the key and the deadline of each session whose key starts with `prefix`.
fn sessions_with_prefix(state: &State, prefix: &[u8]) -> Vec<(Arc<[u8]>, u64)> {
    let rows = state.tables.get(TableId::Sessions).with_prefix(prefix);
    rows.map(|(key, row)| (Arc::clone(key), row.deadline)).collect()
}

/// Erases a session's reply. The session keeps its number, so its request does not run again.
fn erase_reply(state: &mut State, session: &[u8], deadline: u64, includes_job: bool) {
    state.work().insert(1);
    let Some(LastRequest { number, fingerprint, result, slot }) = last_request(state, session)
    else {
        return;
    };
    if matches!(
        result,
        RequestResult::Replied(_) | RequestResult::ReplyDiscarded | RequestResult::JobAcknowledged
    ) || includes_job && matches!(result, RequestResult::JobPopped(_))
    {
        let fingerprint = fingerprint & ERASED_FINGERPRINT_MASK;
        let erased = LastRequest { number, fingerprint, result: RequestResult::ReplyErased, slot };
        put_session(state, session, &erased, deadline);
    }
}

/// Stores the result of a waiter that has ended, if its request belongs to a session.
pub(crate) fn record_waiter_result<'a>(
    state: &mut State,
    waiter: u64,
    result: impl FnOnce(&State) -> RequestResult<'a>,
) {
    let Some(row) = delete_row(state, TableId::BlockedSessions, &waiter.to_be_bytes()) else {
        return;
    };
    state.commit();
    let last = last_request(state, &row.value)
        .filter(|last| last.result == RequestResult::Blocked(waiter));
    if let Some(LastRequest { number, fingerprint, slot, .. }) = last {
        let result = result(state);
        record_request(state, &row.value, &LastRequest { number, fingerprint, result, slot });
    }
}

/// Records in the session that has popped a job, if there is one, that the pop is now final.
pub(crate) fn record_acknowledgement(state: &mut State, job: &[u8]) {
    let Some(link) = delete_row(state, TableId::JobSessions, job_id(job)) else { return };
    let Some(row) = state.tables.get(TableId::Sessions).get(&link.value).cloned() else { return };
    if let Some(last) = decode_request(&row.value)
        && matches!(&last.result, RequestResult::JobPopped(popped) if popped == job)
    {
        let request = LastRequest { result: RequestResult::JobAcknowledged, ..last };
        put_session(state, &link.value, &request, row.deadline);
    }
}

/// Returns the session and the number of a blocked request, if it has a session.
pub(crate) fn session_of_waiter(state: &Replicated, waiter: u64) -> Option<(Vec<u8>, u64)> {
    let session = &state.tables.get(TableId::BlockedSessions).get(&waiter.to_be_bytes())?.value;
    Some((session.to_vec(), last_request(state, session)?.number))
}

/// Lets a retry of a request run again, because its pop was undone.
pub(super) fn forget_reply(state: &mut State, session: &[u8], number: u64) {
    let Some(row) = state.tables.get(TableId::Sessions).get(session).cloned() else { return };
    if let Some(last) = decode_request(&row.value).filter(|last| last.number == number)
        && matches!(last.result, RequestResult::Replied(_) | RequestResult::ReplyDiscarded)
    {
        let request = LastRequest { result: RequestResult::Interrupted, ..last };
        put_session(state, session, &request, row.deadline);
    }
}
