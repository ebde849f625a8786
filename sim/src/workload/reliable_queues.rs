//! Producers and workers on lists that have a `QUEUE` rule. Workers acknowledge a job with their
//! next pop or with `QUEUE ACK`, take too long, or disconnect. `check/reliable_queues.rs` verifies
//! that no job is lost, and the log checker verifies each delivery.

use std::time::Duration;

use tokio::time::sleep;

use super::{WorkloadClient, now};
use crate::check::reliable_queues::RETURNED_WITHIN;
use crate::history::value::{Argv, Value, argv};
use crate::history::{Outcome, Request};

/// A queue whose jobs time out, and one whose jobs do not.
const QUEUES: [&[u8]; 2] = [b"queue:work:timed", b"queue:work:plain"];
const DEAD_LETTER_LISTS: [&[u8]; 2] = [b"queue:dead", b"queue:work:plain:dead"];
/// Both patterns match the first queue, for which the longer one applies.
const RULES: [&str; 2] = [
    "QUEUE SET queue:work:*",
    "QUEUE SET queue:work:timed* TIMEOUT 200 RETRIES 1 DEADLETTER queue:dead",
];

impl WorkloadClient {
    pub(super) async fn use_reliable_queues(&mut self) {
        if !std::mem::replace(&mut self.progress.has_set_queue_rules, true) {
            let rules = RULES.map(|rule| rule.split(' ').map(Vec::from).collect());
            self.call_until_applied(Request::Transaction(rules.into())).await;
        }
        if self.rng.chance(42) {
            let pushes = (0..self.rng.between(1, 3)).map(|_| self.push_job_request()).collect();
            self.send(pushes).await;
            return;
        }
        let mut has_unknown = false;
        for _ in 0..self.rng.between(1, 4) {
            has_unknown |= self.work_on_job().await;
        }
        if has_unknown {
            self.move_to_random_node();
        }
    }

    /// Lists all jobs, until none is pending or the jobs have had enough time to return.
    pub(super) async fn finish_reliable_queues(&mut self) {
        self.client.disconnect();
        let lists =
            QUEUES.iter().chain(&DEAD_LETTER_LISTS).map(|key| argv([b"LRANGE", key, b"0", b"-1"]));
        let calls: Vec<Argv> =
            QUEUES.iter().map(|key| argv([b"QUEUE", b"PENDING", key])).chain(lists).collect();
        let mut first_reply_at = None;
        loop {
            let is_last = first_reply_at.is_some_and(|at| now() > at + RETURNED_WITHIN);
            let reply = self.call_until_applied(Request::logged_transaction(calls.clone())).await;
            first_reply_at.get_or_insert_with(now);
            let mut pending = reply.elements().iter().take(QUEUES.len()).flat_map(Value::elements);
            if is_last || pending.next().is_none() {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    fn push_job_request(&mut self) -> Request {
        Request::command([b"LPUSH", self.rng.pick(&QUEUES), &self.unique_value()])
    }

    /// Waits for a job and works on it. Returns whether the outcome of a request is unknown.
    async fn work_on_job(&mut self) -> bool {
        let name: &[u8] = if self.rng.chance(80) { b"BRPOP" } else { b"BLPOP" };
        let mut pop = argv([name, self.rng.pick(&QUEUES), self.rng.pick(&QUEUES)]);
        pop.push(self.timeout_seconds());
        let outcome = self.call(Request::Command(pop)).await;
        if !matches!(outcome, Outcome::Reply(Value::Array(_))) {
            return matches!(outcome, Outcome::Unknown(_));
        }
        let work_ms = if self.rng.chance(15) { 300 } else { 20 };
        sleep(Duration::from_millis(self.rng.below(work_ms))).await;
        let ack = argv([b"QUEUE", b"ACK"]);
        let request = match self.rng.below(10) {
            0..2 => Request::Command(ack),
            2 => Request::Transaction(vec![argv([b"INCR", b"jobs-done"]), ack]),
            // A pop on another list is part of the work, and acknowledges nothing.
            3 => Request::command([b"BLPOP", b"queue:empty", b"0.01"]),
            4..7 => {
                self.move_to_random_node();
                return false;
            }
            _ => return false,
        };
        matches!(self.call(request).await, Outcome::Unknown(_))
    }
}
