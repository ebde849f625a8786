//! Who waits in the model for elements of lists or entries of streams: in order of arrival, and served when the request that brought
//! something is done.

use super::{Executed, Model};
use crate::history::value::{Argv, Value};

/// A request that waits.
#[derive(Debug, Clone)]
pub(super) struct Waiting {
    request: Executed,
    /// What is run when something has come: its call, which names the entries that there were when it began to wait.
    call: Argv,
    /// Stamp at which it gives up.
    deadline: u64,
}

/// How many milliseconds a command waits at the most, where it stands alone, if it is one that waits; 0 is for ever.
pub fn patience_ms(call: &Argv) -> Option<u64> {
    let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let (time, factor) = match words.as_slice() {
        [b"BLPOP" | b"BRPOP" | b"BLMOVE", .., time] | [b"BLMPOP", time, ..] => (time, 1000.0),
        [b"XREAD" | b"XREADGROUP", rest @ ..] => {
            (rest.iter().skip_while(|word| **word != b"BLOCK").nth(1)?, 1.0)
        }
        _ => return None,
    };
    let time: f64 = std::str::from_utf8(time).ok()?.parse().ok()?;
    Some((time * factor).ceil() as u64)
}

/// The keys that such a command waits for.
fn awaited(call: &Argv) -> Vec<&[u8]> {
    let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    match words.as_slice() {
        [b"BLPOP" | b"BRPOP", keys @ .., _] => keys.to_vec(),
        [b"BLMOVE", key, ..] | [b"BLMPOP", _, _, key, ..] | [.., key, _] => vec![*key],
        _ => Vec::new(),
    }
}

impl Model {
    /// A request that waits has found nothing.
    pub(super) fn begin_to_wait(&mut self, request: Executed, patience_ms: u64) {
        let deadline = if patience_ms > 0 { self.stamp + patience_ms } else { u64::MAX };
        let call = request.calls.first().map(|call| self.behind_the_last(call)).unwrap_or_default();
        self.waiting.push(Waiting { request, call, deadline });
    }

    /// Something has come that others may wait for.
    pub(super) fn make_ready(&mut self, key: &[u8]) {
        if !self.ready.iter().any(|ready| ready == key) {
            self.ready.push(key.to_vec());
        }
    }

    /// What has come for those who wait on this node may be served.
    pub(super) fn make_ready_for(&mut self, node: u64) {
        let own = self.waiting.iter().filter(|waiting| waiting.request.node == node);
        let keys = own.flat_map(|waiting| {
            let mut keys = awaited(&waiting.call);
            keys.sort_unstable();
            keys
        });
        let keys: Vec<Vec<u8>> = keys.map(<[u8]>::to_vec).collect();
        keys.iter().for_each(|key| self.make_ready(key));
    }

    /// Serves who waits for what the last request has brought, as long as there is something for him.
    pub(super) fn serve(&mut self, executed: &mut Vec<Executed>) {
        while !self.ready.is_empty() {
            let key = self.ready.remove(0);
            let mut at = 0;
            while let Some(Waiting { request, call, .. }) = self.waiting.get(at) {
                let is_away = self.gateways.get(&request.node).is_some_and(|it| it.is_away);
                let is_there = self.items.contains_key(&key); // others may have taken all of it
                let is_meant = is_there && !is_away && awaited(call).contains(&&key[..]);
                let call = call.clone();
                let reply = if is_meant { self.command(&call) } else { Value::Nil };
                if reply == Value::Nil {
                    at += 1;
                    continue;
                }
                let mut request = self.waiting.remove(at).request;
                (request.reply, request.done) = (Some(reply), self.position.0);
                executed.push(request);
            }
        }
    }

    /// Ends those whose time is over.
    pub(super) fn time_out(&mut self, executed: &mut Vec<Executed>) {
        let (stamp, index) = (self.stamp, self.position.0);
        let is_due = |waiting: &Waiting| waiting.deadline <= stamp;
        self.waiting.retain_mut(|waiting| {
            if is_due(waiting) {
                (waiting.request.reply, waiting.request.done) = (Some(Value::Nil), index);
                executed.push(waiting.request.clone());
            }
            !is_due(waiting)
        });
    }

    /// Ends those for which `is_meant` holds: nobody hears of them any more.
    pub(super) fn forget_waiting(
        &mut self,
        executed: &mut Vec<Executed>,
        is_meant: impl Fn(&Executed) -> bool,
    ) {
        self.waiting.retain(|waiting| {
            if is_meant(&waiting.request) {
                executed.push(waiting.request.clone());
            }
            !is_meant(&waiting.request)
        });
    }

    /// Those who wait at the end.
    pub fn still_waiting(&self) -> impl Iterator<Item = &Executed> {
        self.waiting.iter().map(|waiting| &waiting.request)
    }
}
