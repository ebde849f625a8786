//! The model of `ONCE`. Sessions never expire, because the simulator sets a long `once-window`.

use std::collections::BTreeMap;
use std::ops::Range;

use steadfast_core::entry::{OnceId, RequestBody};

use super::command::error;
use super::fair_locks::ANY_INTEGER;
use super::shard::slots_of;
use super::{ExecutedRequest, Model, is_settle};
use crate::history::TAKEN_OVER;
use crate::history::value::Value;

const CANCELLED: &str = "CANCELLED the request was not applied";

/// The last request of a session.
#[derive(Debug, Clone)]
pub(super) struct LastRequest {
    pub(super) number: u64,
    /// `None` if the request is blocked, or if it lost its client while it was blocked.
    reply: Option<Value>,
    /// The slot of the request. The reply moves with it.
    slot: Option<u16>,
}

impl LastRequest {
    fn is_in(&self, slots: &Range<u16>) -> bool {
        self.slot.is_some_and(|slot| slots.contains(&slot))
    }
}

/// The last request of each session.
pub(super) type Sessions = BTreeMap<Vec<u8>, LastRequest>;

/// Erases the replies of all requests that have run.
pub(super) fn erase_replies(sessions: &mut Sessions) {
    let replies = sessions.values_mut().filter_map(|last| last.reply.as_mut());
    for reply in replies.filter(|reply| !reply.is_error("CANCELLED")) {
        *reply = error("NOREPLY the reply was erased");
    }
}

impl Model {
    /// Executes one attempt of a request under `ONCE`, or settles the request.
    pub(super) fn run_once(
        &mut self,
        OnceId { session, number }: OnceId<'_>,
        body: &RequestBody<'_>,
        request: ExecutedRequest,
        executed: &mut Vec<ExecutedRequest>,
    ) {
        let last = self.sessions.get(session);
        let same = last.filter(|last| last.number == number);
        let is_repeated = same.is_some();
        let reply = if last.is_some_and(|last| last.number > number) {
            Some(error("ERR the number is too low"))
        } else {
            same.and_then(|last| last.reply.clone())
        };
        if let Some(repeated) = &reply {
            if !matches!(repeated, Value::Error(_)) {
                self.pops.confirm_retried(session, number);
            }
            return executed.push(ExecutedRequest { reply, ..request });
        }
        if let Some(at) = self.waiter_of(session) {
            if is_repeated && !is_settle(body) {
                let (earlier, reply) = (self.take_over(at, request), Some(error(TAKEN_OVER)));
                let completed_at = self.position.0;
                return executed.push(ExecutedRequest { reply, completed_at, ..earlier });
            }
            executed.push(self.finish_waiter(at, error(CANCELLED)));
        }
        let reply = is_settle(body).then(|| error(CANCELLED));
        let slot = slots_of(body, &request.calls).pop_first();
        self.sessions.insert(session.to_vec(), LastRequest { number, reply: reply.clone(), slot });
        if reply.is_some() {
            executed.push(ExecutedRequest { reply, ..request });
        } else {
            self.run(body, request, Some(session), executed);
        }
    }

    /// Returns the sessions for the shard that gets `slots`. It gets only the numbers of the requests
    /// for other slots.
    pub(super) fn copy_sessions(&self, slots: &Range<u16>) -> Sessions {
        let mut sessions = self.sessions.clone();
        sessions.values_mut().filter(|last| !last.is_in(slots)).for_each(|last| last.reply = None);
        sessions
    }

    /// Adds the sessions that have arrived with `slots`, unless this shard knows more about them.
    pub(super) fn merge_sessions(&mut self, sessions: &Sessions, slots: &Range<u16>) {
        for (session, new) in sessions {
            let known = self.sessions.get(session).map(|last| last.number);
            if known < Some(new.number) || known == Some(new.number) && new.is_in(slots) {
                self.sessions.insert(session.clone(), new.clone());
            }
        }
    }

    /// Executes `RAFT PURGE`, whose reply is a ticket number.
    pub(super) fn purge_replies(&mut self) -> Value {
        erase_replies(&mut self.sessions);
        ANY_INTEGER
    }

    /// Lets a request run again, because its job has returned.
    pub(super) fn forget_reply(&mut self, session: &[u8], number: u64) {
        if let Some(last) = self.sessions.get_mut(session).filter(|last| last.number == number) {
            last.reply.take_if(|reply| !reply.is_error("NOREPLY"));
        }
    }

    /// Records the reply to the last request of a session, if the request has a session.
    pub(super) fn record_reply(&mut self, session: Option<&[u8]>, reply: &Value) {
        if let Some(last) = session.and_then(|session| self.sessions.get_mut(session)) {
            last.reply = Some(reply.clone());
        }
    }
}
