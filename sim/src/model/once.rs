//! The model of `ONCE`. Sessions never expire, because the simulator sets a long `once-window`.

use steadfast_core::entry::{OnceId, RequestBody};

use super::command::error;
use super::fair_locks::ANY_INTEGER;
use super::{ExecutedRequest, Model};
use crate::history::TAKEN_OVER;
use crate::history::value::Value;

const CANCELLED: &str = "CANCELLED the request was not applied";

/// The last request of a session.
#[derive(Debug, Clone)]
pub(super) struct LastRequest {
    number: u64,
    /// `None` if the request is blocked, or if it lost its client while it was blocked.
    reply: Option<Value>,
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
        if reply.is_some() {
            return executed.push(ExecutedRequest { reply, ..request });
        }
        if let Some(at) = self.waiter_of(session) {
            if is_repeated && !body.is_settle() {
                let (earlier, reply) = (self.take_over(at, request), Some(error(TAKEN_OVER)));
                let completed_at = self.position.0;
                return executed.push(ExecutedRequest { reply, completed_at, ..earlier });
            }
            executed.push(self.finish_waiter(at, error(CANCELLED)));
        }
        let reply = body.is_settle().then(|| error(CANCELLED));
        self.sessions.insert(session.to_vec(), LastRequest { number, reply: reply.clone() });
        if reply.is_some() {
            executed.push(ExecutedRequest { reply, ..request });
        } else {
            self.run(body, request, Some(session), executed);
        }
    }

    /// Executes `RAFT PURGE`, whose reply is a ticket number.
    pub(super) fn purge_replies(&mut self) -> Value {
        let replies = self.sessions.values_mut().filter_map(|last| last.reply.as_mut());
        for reply in replies.filter(|reply| !reply.is_error("CANCELLED")) {
            *reply = error("NOREPLY the reply was erased");
        }
        ANY_INTEGER
    }

    /// Records the reply to the last request of a session, if the request has a session.
    pub(super) fn record_reply(&mut self, session: Option<&[u8]>, reply: &Value) {
        if let Some(last) = session.and_then(|session| self.sessions.get_mut(session)) {
            last.reply = Some(reply.clone());
        }
    }
}
