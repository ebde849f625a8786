//! The model of blocking commands. Waiters are served in arrival order, after the request that
//! added the data has finished.

use super::fair_locks::{ANY_INTEGER, awaits_lock};
use super::{ExecutedRequest, Model};
use crate::history::ConnectionId;
use crate::history::value::{Argv, Value};

/// A blocked request.
#[derive(Debug, Clone)]
pub(super) struct Waiter {
    request: ExecutedRequest,
    /// The call to retry when data arrives. `$` was replaced by the stream's last id when the
    /// request blocked.
    call: Argv,
    /// The stamp at which the request times out.
    deadline: u64,
    /// The `ONCE` session that records the reply.
    session: Option<Vec<u8>>,
}

/// Returns the timeout of a blocking command in milliseconds, or `None` for any other command. 0
/// means no timeout.
pub fn block_timeout_ms(call: &Argv) -> Option<u64> {
    let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let (time, factor) = match args.as_slice() {
        [b"BLPOP" | b"BRPOP" | b"BLMOVE" | b"BSETNX", .., time] | [b"BLMPOP", time, ..] => {
            (time, 1000.0)
        }
        [b"XREAD" | b"XREADGROUP", rest @ ..] => {
            (rest.iter().skip_while(|arg| **arg != b"BLOCK").nth(1)?, 1.0)
        }
        _ => return None,
    };
    let time: f64 = std::str::from_utf8(time).ok()?.parse().ok()?;
    Some((time * factor).ceil() as u64)
}

/// Returns the keys that a blocking command waits for.
fn awaited_keys(call: &Argv) -> Vec<&[u8]> {
    let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    match args.as_slice() {
        [b"BLPOP" | b"BRPOP", keys @ .., _] => keys.to_vec(),
        [b"BLMOVE" | b"BSETNX", key, ..] | [b"BLMPOP", _, _, key, ..] | [.., key, _] => vec![*key],
        _ => Vec::new(),
    }
}

impl Model {
    /// Registers a request as a waiter.
    pub(super) fn block(
        &mut self,
        request: ExecutedRequest,
        timeout_ms: u64,
        session: Option<&[u8]>,
    ) {
        let deadline = if timeout_ms > 0 { self.stamp + timeout_ms } else { u64::MAX };
        let call = request.calls.first().map_or_default(|call| self.resolve_last_id(call));
        self.waiters.push(Waiter { request, call, deadline, session: session.map(<[u8]>::to_vec) });
    }

    /// Returns the position in `waiters` of the blocked request of a `ONCE` session.
    pub(super) fn waiter_of(&self, session: &[u8]) -> Option<usize> {
        self.waiters.iter().position(|waiter| waiter.session.as_deref() == Some(session))
    }

    /// Removes the waiter at position `at`, and returns its request with the given reply.
    pub(super) fn finish_waiter(&mut self, at: usize, reply: Value) -> ExecutedRequest {
        let Waiter { request, session, .. } = self.waiters.remove(at);
        self.keep_popped(&request, session.as_deref());
        self.record_reply(session.as_deref(), &reply);
        ExecutedRequest { reply: Some(reply), completed_at: self.position.0, ..request }
    }

    /// Gives the waiter at position `at` to `request`, and returns the request that it had before.
    pub(super) fn take_over(&mut self, at: usize, request: ExecutedRequest) -> ExecutedRequest {
        let call = self.waiters[at].call.clone();
        awaited_keys(&call).into_iter().for_each(|key| self.make_ready(key));
        std::mem::replace(&mut self.waiters[at].request, request)
    }

    /// Marks a key as having new data for waiters.
    pub(super) fn make_ready(&mut self, key: &[u8]) {
        if !self.ready.iter().any(|ready| ready == key) {
            self.ready.push(key.to_vec());
        }
    }

    /// Marks the keys of all waiters on this node as ready.
    pub(super) fn make_ready_for(&mut self, node: u64) {
        let waiters = self.waiters.iter().filter(|waiter| waiter.request.node == node);
        let keys = waiters.flat_map(|waiter| {
            let mut keys = awaited_keys(&waiter.call);
            keys.sort_unstable();
            keys
        });
        let keys: Vec<Vec<u8>> = keys.map(<[u8]>::to_vec).collect();
        keys.iter().for_each(|key| self.make_ready(key));
    }

    /// Serves the waiters of the ready keys while there is data for them.
    pub(super) fn serve(&mut self, executed: &mut Vec<ExecutedRequest>) {
        while !self.ready.is_empty() {
            let key = self.ready.remove(0);
            let mut at = 0;
            while let Some(Waiter { request, call, .. }) = self.waiters.get(at) {
                // Earlier waiters may have emptied the list or taken the lock.
                let is_ready = self.items.contains_key(&key) != awaits_lock(call, &key);
                let matches = is_ready
                    && self.is_reachable(request.connection())
                    && awaited_keys(call).contains(&&key[..]);
                self.caller = Some(request.connection());
                let call = call.clone();
                let reply = if matches { self.command(&call) } else { Value::Nil };
                if reply == Value::Nil {
                    at += 1;
                    continue;
                }
                executed.push(self.finish_waiter(at, reply));
            }
        }
    }

    /// Completes the waiters whose timeout has passed.
    pub(super) fn time_out(&mut self, executed: &mut Vec<ExecutedRequest>) {
        while let Some(at) = self.waiters.iter().position(|waiter| waiter.deadline <= self.stamp) {
            executed.push(self.finish_waiter(at, Value::Nil));
        }
    }

    /// Removes the matching waiters without a reply.
    pub(super) fn remove_waiters(
        &mut self,
        executed: &mut Vec<ExecutedRequest>,
        matches: impl Fn(&ExecutedRequest) -> bool,
    ) {
        self.waiters.retain(|waiter| {
            if matches(&waiter.request) {
                executed.push(waiter.request.clone());
            }
            !matches(&waiter.request)
        });
    }

    /// Returns the requests that are still blocked.
    pub fn blocked_requests(&self) -> impl Iterator<Item = &ExecutedRequest> {
        self.waiters.iter().map(|waiter| &waiter.request)
    }

    /// Returns whether the waiter of this connection may be served.
    pub(super) fn is_reachable(&self, connection: ConnectionId) -> bool {
        self.unreachable_nodes().all(|node| node != connection.node)
            && !self.departures.includes(connection)
    }

    /// Executes `BSETNX`. Returns nil if the command would block.
    pub(super) fn take_fair_lock(&mut self, key: &[u8], value: &[u8], ttl_ms: &[u8]) -> Value {
        if let Some(holder) = self.items.get(key) {
            return if holder.value == value { ANY_INTEGER } else { Value::Nil };
        }
        if self.first_lock_waiter(key).is_some_and(|it| Some(it.connection()) != self.caller) {
            return Value::Nil;
        }
        self.set(key, value, &[b"PX", ttl_ms]);
        ANY_INTEGER
    }

    /// Marks a deleted key as ready, if a client waits for it as a lock.
    pub(super) fn wake_lock_waiters(&mut self, key: &[u8]) {
        if self.first_lock_waiter(key).is_some() {
            self.make_ready(key);
        }
    }

    fn first_lock_waiter(&self, key: &[u8]) -> Option<&ExecutedRequest> {
        self.blocked_requests().find(|request| {
            request.calls.iter().any(|call| awaits_lock(call, key))
                && self.is_reachable(request.connection())
        })
    }
}
