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
/// The dead-letter lists on a shard, where they must be in the slot of their queue.
const SHARD_DEAD_LETTER_LISTS: [&[u8]; 2] = [b"queue:dead", b"{queue:work:plain}:dead"];
/// The rules on a shard. More jobs reach the default dead-letter list than with `RULES`.
const SHARD_RULES: [&str; 2] = [
    "QUEUE SET queue:work:* RETRIES 1",
    "QUEUE SET queue:work:timed* TIMEOUT 200 DEADLETTER queue:dead RETRIES 1",
];

pub(super) async fn use_reliable_queues(client: &mut WorkloadClient) {
    if !std::mem::replace(&mut client.progress.has_set_queue_rules, true) {
        set_rules(client).await;
    }
    if client.rng.chance(42) {
        let pushes = (0..client.rng.between(1, 3)).map(|_| push_job_request(client)).collect();
        client.send(pushes).await;
        return;
    }
    let mut has_unknown = false;
    for _ in 0..client.rng.between(1, 4) {
        has_unknown |= work_on_job(client).await;
    }
    if has_unknown {
        client.move_to_random_node();
    }
}

async fn set_rules(client: &mut WorkloadClient) {
    let call = |rule: &str| rule.split(' ').map(Vec::from).collect();
    if client.is_sharded() {
        for rule in SHARD_RULES {
            super::shard::define(client, call(rule)).await;
        }
    } else {
        client.call_until_applied(Request::Transaction(RULES.map(call).into())).await;
    }
}

/// Lists all jobs, until none is pending or the jobs have had enough time to return.
pub(super) async fn finish_reliable_queues(client: &mut WorkloadClient) {
    client.connection.disconnect();
    let dead = if client.is_sharded() { SHARD_DEAD_LETTER_LISTS } else { DEAD_LETTER_LISTS };
    let lists = QUEUES.iter().chain(&dead).map(|key| argv([b"LRANGE", key, b"0", b"-1"]));
    let calls: Vec<Argv> =
        QUEUES.iter().map(|key| argv([b"QUEUE", b"PENDING", key])).chain(lists).collect();
    let mut first_reply_at = None;
    loop {
        let is_last = first_reply_at.is_some_and(|at| now() > at + RETURNED_WITHIN);
        let reply = client.call_until_applied(Request::logged_transaction(calls.clone())).await;
        first_reply_at.get_or_insert_with(now);
        let mut pending = reply.elements().iter().take(QUEUES.len()).flat_map(Value::elements);
        if is_last || pending.next().is_none() {
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

fn push_job_request(client: &mut WorkloadClient) -> Request {
    Request::command([b"LPUSH", client.rng.pick(&QUEUES), &client.unique_value()])
}

/// Waits for a job and works on it. Returns whether the outcome of a request is unknown.
async fn work_on_job(client: &mut WorkloadClient) -> bool {
    let name: &[u8] = if client.rng.chance(80) { b"BRPOP" } else { b"BLPOP" };
    let mut pop = argv([name, client.rng.pick(&QUEUES), client.rng.pick(&QUEUES)]);
    pop.push(super::queues::timeout_seconds(client));
    let outcome = client.call(Request::Command(pop)).await;
    if !matches!(outcome, Outcome::Reply(Value::Array(_))) {
        return matches!(outcome, Outcome::Unknown(_));
    }
    let work_ms = if client.rng.chance(15) { 300 } else { 20 };
    sleep(Duration::from_millis(client.rng.below(work_ms))).await;
    let mut ack = argv([b"QUEUE", b"ACK"]);
    ack.extend(client.is_sharded().then(|| QUEUES[0].to_vec())); // both queues are in one slot
    let request = match client.rng.below(10) {
        0..2 => Request::Command(ack),
        2 => Request::Transaction(vec![argv([b"INCR", b"jobs-done"]), ack]),
        // A pop on another list is part of the work, and acknowledges nothing.
        3 => Request::command([b"BLPOP", b"queue:empty", b"0.01"]),
        4..7 => {
            client.move_to_random_node();
            return false;
        }
        _ => return false,
    };
    matches!(client.call(request).await, Outcome::Unknown(_))
}
