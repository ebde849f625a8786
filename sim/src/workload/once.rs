//! Requests under `ONCE`. Each client has one session, and repeats or settles a request on any node
//! until it knows the result. Clients also abandon attempts and resend old ones, as a delayed
//! network would. `check/once.rs` verifies that each request takes effect exactly once.

use std::time::Duration;

use tokio::time::sleep;

use super::WorkloadClient;
use crate::check::once::COUNTER_PREFIX;
use crate::client::with_hash_tags;
use crate::history::value::{Argv, Value, argv};
use crate::history::{OnceId, Outcome, Request, TAKEN_OVER};

const LIST: &[u8] = b"queue:once";
const FLAG: &[u8] = b"once:flag";
/// The number of finished requests that a client may resend.
const RESENT_MAX: usize = 3;

/// A client's `ONCE` session.
#[derive(Debug, Default)]
pub(super) struct Session {
    number: u64,
    /// The last finished requests, newest first.
    finished: Vec<Request>,
}

fn counter_key(owner: &str) -> Vec<u8> {
    [COUNTER_PREFIX, owner.as_bytes()].concat()
}

pub(super) async fn use_once(client: &mut WorkloadClient) {
    let (own, shared) = (counter_key(&client.name), counter_key("shared"));
    let request = match client.rng.below(20) {
        0..4 => Request::command([b"INCR", &own]),
        4..6 => Request::command([b"INCR", &shared]),
        6..9 => Request::Transaction(vec![
            argv([b"GET", &own]),
            argv([b"INCR", &shared]),
            argv([b"INCR", &own]),
            argv([b"GET", &shared]),
        ]),
        9 => return increment_if_unchanged(client, &shared, &own).await,
        10..12 => Request::command([b"SET", FLAG, &client.unique_value(), b"NX"]),
        12 => Request::command([b"DEL", FLAG]),
        13..15 => Request::command([b"RPUSH", LIST, &client.unique_value()]),
        15..17 => Request::command([b"BLPOP", LIST, &super::queues::timeout_seconds(client)]),
        _ => return resend_finished_request(client).await,
    };
    call_once(client, request, true).await;
}

/// Reads all counters and the list, after all other clients have finished.
pub(super) async fn finish_once(client: &mut WorkloadClient) {
    let clients = 1..=client.shared.borrow().clients;
    let owners = clients.map(|number| format!("c{number}")).chain(["shared".to_owned()]);
    let mut reads: Vec<Argv> = owners.map(|it| argv([b"GET", &counter_key(&it)])).collect();
    reads.push(argv([b"LRANGE", LIST, b"0", b"-1"]));
    while call_once(client, Request::Transaction(reads.clone()), true).await.elements().is_empty() {
    }
}

/// Sends a request under `ONCE` until its result is known, and returns that result. If
/// `may_repeat` is false, the client only settles the request after the first attempt.
pub(super) async fn call_once(
    client: &mut WorkloadClient,
    request: Request,
    may_repeat: bool,
) -> Value {
    client.progress.session.number += 1;
    let id = OnceId { session: client.name.clone(), number: client.progress.session.number };
    let key = client.is_sharded().then(|| with_hash_tags(request.clone()).keys()[0].to_vec());
    let settle = Request::Settle(id.clone(), key);
    let attempt = Request::Once(id, Box::new(request));
    let mut is_sent = client.rng.chance(15);
    if is_sent {
        let stays_open = client.rng.chance(60);
        client.connection.send_and_abandon(&attempt, stays_open).await;
        sleep(Duration::from_millis(client.rng.below(30))).await;
        client.move_to_random_node();
    }
    loop {
        let settles = is_sent && (!may_repeat || client.rng.chance(25));
        let next = if settles { settle.clone() } else { attempt.clone() };
        match client.call(next).await {
            Outcome::Reply(result) if !result.is_error(TAKEN_OVER) => {
                let finished = &mut client.progress.session.finished;
                finished.insert(0, attempt);
                finished.truncate(RESENT_MAX);
                return result;
            }
            Outcome::NotApplied(_) => {}
            Outcome::Reply(_) | Outcome::Unknown(_) => client.move_to_random_node(),
        }
        is_sent = true;
    }
}

/// A transaction with WATCH cannot be repeated, because another connection lacks the watches.
async fn increment_if_unchanged(client: &mut WorkloadClient, watched: &[u8], counter: &[u8]) {
    if client.call(Request::command([b"WATCH", watched])).await.reply().is_some() {
        call_once(client, Request::Transaction(vec![argv([b"INCR", counter])]), false).await;
    }
    // If EXEC was not sent, the next transaction would be affected.
    client.move_to_random_node();
}

async fn resend_finished_request(client: &mut WorkloadClient) {
    // The checkers of other workloads need every reply, or the retained history.
    if client.mix.kinds.len() == 1 && client.rng.chance(2) {
        client.call(Request::command([b"RAFT", b"PURGE"])).await;
    }
    let age = client.rng.below(2 * RESENT_MAX as u64).saturating_sub(RESENT_MAX as u64);
    if let Some(request) = client.progress.session.finished.get(age as usize).cloned() {
        client.move_to_random_node();
        client.call(request).await;
    }
}
