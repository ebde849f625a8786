//! Runs each request of a `ONCE` session at most once, no matter how often and through which nodes
//! the client sends it. This is the scheme of section 6.3 of Ongaro's thesis, "Consensus: Bridging
//! Theory and Practice", with one outstanding request per session.
//!
//! Errors and no-ops are recorded like any other reply. Otherwise a delayed first attempt could
//! take effect after the client has been told that its retry had none.

use alloc::vec::Vec;

use super::control::Control;
use super::waiters::{finish_waiter, move_waiter};
use super::{Outcome, RequestStatus, Sink, StateMachine};
use crate::acl::DEFAULT;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::entry::{OnceId, Request};
use crate::state::State;
use crate::state::pubsub::Subscriber;
use crate::state::tables::jobs::{move_job, pending_job};
use crate::state::tables::pops::confirm_retried;
use crate::state::tables::sessions::{
    LastRequest, RequestResult, can_add_session, last_request, record_request, renew_session,
    session_key,
};
use crate::state::waiters::RequestSource;

const TOO_MANY_SESSIONS: ReplyError = ReplyError::from_static(
    "TRYAGAIN there is no memory for another ONCE session; the command was not applied. Reuse \
     sessions, or retry when older sessions have expired",
);
const NUMBER_TOO_LOW: ReplyError = ReplyError::from_static(
    "ERR the ONCE session has already used a higher number; this attempt was not applied. Send \
     one request at a time in each session, with rising numbers",
);
const NUMBER_REUSED: ReplyError = ReplyError::from_static(
    "ERR the ONCE session has already used this number for another command; this command was not \
     applied. Use a higher number",
);
const CANCELLED: ReplyError = ReplyError::from_static(
    "CANCELLED the ONCE request was not applied within the last once-window, and will not be \
     applied. To run the command, use a higher number",
);
const REPLY_DISCARDED: ReplyError = ReplyError::from_static(
    "NOREPLY the ONCE request has already run, but its reply was too large to keep. Do not repeat \
     it with a higher number",
);
const REPLY_ERASED: ReplyError = ReplyError::from_static(
    "NOREPLY the ONCE request has already run, but its reply or error was erased by a purge or a \
     change of the user's permissions. Check its result before you repeat it with a higher number",
);
const JOB_ACKNOWLEDGED: ReplyError = ReplyError::from_static(
    "NOREPLY the ONCE request has already popped a job, and that job has been acknowledged. To pop \
     the next job, use a higher number",
);
const TAKEN_OVER: ReplyError = ReplyError::from_static(
    "UNKNOWN another attempt of this ONCE request has taken its place. Repeat the request with the \
     same number to get the reply",
);

fn user_of<'e>(request: &Request<'e>) -> &'e [u8] {
    request.principal.map_or(DEFAULT, |principal| principal.user)
}

pub(super) fn session_of(request: &Request<'_>, id: OnceId<'_>) -> Vec<u8> {
    session_key(user_of(request), id.session)
}

impl StateMachine {
    /// Returns whether a request of `user`, or of `default` if that is `None`, is blocked on keys.
    pub fn is_once_blocked(&self, user: Option<&[u8]>, id: OnceId<'_>) -> bool {
        let last = last_request(&self.state, &session_key(user.unwrap_or(DEFAULT), id.session));
        last.is_some_and(|last| {
            last.number == id.number && matches!(last.result, RequestResult::Blocked(_))
        })
    }

    /// Returns the error for a retry by `user`, or by `default` if that is `None`, if the request
    /// has run and its reply was erased.
    pub fn erased_once_reply(&self, user: Option<&[u8]>, id: OnceId<'_>) -> Option<ReplyError> {
        let last = last_request(&self.state, &session_key(user.unwrap_or(DEFAULT), id.session))?;
        (last.number == id.number && last.result == RequestResult::ReplyErased)
            .then_some(REPLY_ERASED)
    }
}

/// Checks a request against its session. Returns `None` if the request must run, in which case
/// [`record_once`] must follow. On a shard, both need the slot of the request.
#[inline(never)]
pub(super) fn check_once(
    state: &mut State,
    request: &Request<'_>,
    (id, slot): (OnceId<'_>, Option<u16>),
    source: RequestSource,
    sink: &mut dyn Sink,
) -> Option<RequestStatus> {
    let session = session_of(request, id);
    let is_settle = matches!(Control::of(&request.body), Some(Control::Settle(_)));
    let fail = |error| Some(RequestStatus::replied(Reply::Error(error)));
    let reply = match last_request(state, &session) {
        None if !can_add_session(state, user_of(request), &session) => {
            return fail(TOO_MANY_SESSIONS);
        }
        None => None,
        Some(last) if id.number < last.number && !is_injected(Canary::OnceLowerNumberRuns) => {
            return fail(NUMBER_TOO_LOW);
        }
        Some(last) => {
            let is_retry = id.number == last.number;
            match last.result {
                RequestResult::Cancelled if is_retry => Some(Reply::Error(CANCELLED)),
                _ if is_retry
                    && !is_settle
                    && !last.has_fingerprint(request.body.fingerprint()) =>
                {
                    return fail(NUMBER_REUSED);
                }
                RequestResult::Replied(reply) if is_retry => {
                    let reply = reply.into_owned();
                    if matches!(reply, Reply::Array(_)) {
                        confirm_retried(state, &session, id.number);
                    }
                    Some(reply)
                }
                RequestResult::ReplyDiscarded if is_retry => Some(Reply::Error(REPLY_DISCARDED)),
                RequestResult::ReplyErased if is_injected(Canary::OnceErasedRequestRuns) => None,
                RequestResult::ReplyErased if is_retry => Some(Reply::Error(REPLY_ERASED)),
                RequestResult::JobAcknowledged if is_retry => Some(Reply::Error(JOB_ACKNOWLEDGED)),
                RequestResult::JobPopped(job) if is_retry => {
                    take_over_job(state, &session, &job, source)
                }
                RequestResult::Blocked(waiter) if is_retry && !is_settle => {
                    state.local.counters.once_retries += 1;
                    coverage::reached(Mark::OnceTakenOver);
                    move_waiter(state, waiter, source, TAKEN_OVER, sink);
                    return Some(RequestStatus::Blocked);
                }
                RequestResult::Blocked(waiter) => {
                    // The client has given up on the blocked request, so it must not pop an
                    // element or take a lock later.
                    finish_waiter(
                        state,
                        waiter,
                        Some(Outcome::Reply(Reply::Error(CANCELLED))),
                        sink,
                    );
                    None
                }
                _ => None,
            }
        }
    };
    if let Some(reply) = reply {
        state.local.counters.once_retries += 1;
        coverage::reached(Mark::OnceRepeated);
        renew_session(state, &session);
        return Some(RequestStatus::replied(reply));
    }
    is_settle.then(|| {
        coverage::reached(Mark::OnceCancelled);
        let result = RequestResult::Cancelled;
        let cancelled = LastRequest { number: id.number, fingerprint: 0, result, slot };
        record_request(state, &session, &cancelled);
        RequestStatus::replied(Reply::Error(CANCELLED))
    })
}

/// Gives the job that a session has popped to the connection of its retry. Returns the reply of
/// the pop, or `None` if the job was taken back or flushed, which has undone the pop.
fn take_over_job(
    state: &mut State,
    session: &[u8],
    job: &[u8],
    source: RequestSource,
) -> Option<Reply<'static>> {
    let LastRequest { number, fingerprint, slot, .. } = last_request(state, session)?;
    let reply = pending_job(state, job)?.reply();
    let owner = Subscriber { node: source.node, client: source.client };
    let result = RequestResult::JobPopped(move_job(state, job, owner)?);
    state.commit();
    record_request(state, session, &LastRequest { number, fingerprint, result, slot });
    Some(reply)
}

/// Records the result of a request that has just run. `result` is `None` if it has blocked.
#[inline(never)]
pub(super) fn record_once(
    state: &mut State,
    request: &Request<'_>,
    (id, slot): (OnceId<'_>, Option<u16>),
    result: Option<RequestResult<'_>>,
) {
    let result = match result {
        Some(RequestResult::Replied(Reply::Nil)) if is_injected(Canary::OnceNoOpNotRecorded) => {
            return;
        }
        Some(result) => result,
        None => RequestResult::Blocked(state.waiters.next_number() - 1),
    };
    let last =
        LastRequest { number: id.number, fingerprint: request.body.fingerprint(), result, slot };
    record_request(state, &session_of(request, id), &last);
}
