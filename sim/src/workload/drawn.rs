//! Commands of all kinds, drawn from the command table as the tests against Redis draw them. They go into the log as transactions, so what
//! each must answer is known from the log alone (`model/reference.rs`).

use steadfast_core::commands::resolve;
use steadfast_generate::{Call, Dice, Step, step};

use super::Work;
use crate::history::Request;
use crate::history::value::Argv;

/// The idle time depends on the reads that a node has served, so the log does not determine the reply.
fn asks_for_idle_time(call: &Call) -> bool {
    call.spec.name == "OBJECT|IDLETIME" || call.inner.as_deref().is_some_and(asks_for_idle_time)
}

impl Work {
    pub(super) async fn use_all_commands(&mut self) {
        let depth = self.depth();
        let requests = (0..depth).map(|_| self.drawn_request()).collect();
        self.send(requests).await;
    }

    fn drawn_request(&mut self) -> Request {
        let mut bits = || self.draws.bits();
        let mut dice = Dice::of_all(&mut bits);
        loop {
            let calls = match step(&mut dice) {
                Step::Ask(_, call) => vec![call],
                Step::Exec(_, calls) => calls,
                Step::Advance(_) => continue, // time goes on by itself
            };
            if calls.iter().any(asks_for_idle_time) {
                continue;
            }
            let calls: Vec<Argv> = calls.into_iter().map(|call| call.argv).collect();
            let is_queued = |call: &Argv| {
                let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
                resolve(&words).is_ok()
            };
            if calls.iter().all(is_queued) {
                return Request::Transaction(calls);
            }
        }
    }
}
