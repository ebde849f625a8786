//! Queues. Clients push, pop, move and block for elements that are unique within the run. The log
//! checker verifies that each element goes to at most one client, that waiters are served in order,
//! and that no element is lost.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, argv};
use crate::model::lists::PREFIX;

/// The number of queues in a run.
const QUEUES: u64 = 3;

pub(super) async fn use_queues(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth).map(|_| queue_request(client)).collect();
    client.send(requests).await;
}

fn queue_request(client: &mut WorkloadClient) -> Request {
    Request::Command(match client.rng.below(100) {
        0..20 => push_call(client),
        20..27 => {
            let calls = [push_call(client), pop_call(client), push_call(client)];
            let calls = calls.into_iter().take(client.rng.between(2, 3) as usize).collect();
            return Request::Transaction(calls);
        }
        27..62 => blocking_pop_call(client),
        62..72 => {
            let (from, to, timeout_seconds) =
                (queue(client), queue(client), timeout_seconds(client));
            let (out, into) = (end(client), end(client));
            argv([b"BLMOVE", &from, &to, out, into, &timeout_seconds])
        }
        72..88 => pop_call(client),
        88..94 => argv([b"LLEN", &queue(client)]),
        _ => argv([b"LRANGE", &queue(client), b"0", b"-1"]),
    })
}

fn queue(client: &mut WorkloadClient) -> Vec<u8> {
    [PREFIX, client.rng.below(QUEUES).to_string().as_bytes()].concat()
}

fn end(client: &mut WorkloadClient) -> &'static [u8] {
    if client.rng.chance(50) { b"LEFT" } else { b"RIGHT" }
}

fn push_call(client: &mut WorkloadClient) -> Argv {
    let name: &[u8] = if client.rng.chance(60) { b"RPUSH" } else { b"LPUSH" };
    let mut call = argv([name, &queue(client)]);
    for _ in 0..client.rng.between(1, 2) {
        call.push(client.unique_value());
    }
    call
}

fn pop_call(client: &mut WorkloadClient) -> Argv {
    match client.rng.below(3) {
        0 => argv([b"LPOP", &queue(client)]),
        1 => argv([b"RPOP", &queue(client)]),
        _ => {
            let (from, to, out, into) = (queue(client), queue(client), end(client), end(client));
            argv([b"LMOVE", &from, &to, out, into])
        }
    }
}

fn blocking_pop_call(client: &mut WorkloadClient) -> Argv {
    if client.rng.chance(15) {
        let (timeout_seconds, queue, end) = (timeout_seconds(client), queue(client), end(client));
        return argv([b"BLMPOP", &timeout_seconds, b"1", &queue, end]);
    }
    let name: &[u8] = if client.rng.chance(60) { b"BLPOP" } else { b"BRPOP" };
    let mut call = argv([name, &queue(client)]);
    if client.rng.chance(30) {
        call.push(queue(client));
    }
    call.push(timeout_seconds(client));
    call
}

/// Returns a random timeout for a blocking command, in seconds.
pub(super) fn timeout_seconds(client: &mut WorkloadClient) -> Vec<u8> {
    let ms = block_timeout_ms(client);
    format!("{}.{:03}", ms / 1000, ms % 1000).into_bytes()
}

/// Returns a random timeout for a blocking command.
pub(super) fn block_timeout_ms(client: &mut WorkloadClient) -> u64 {
    let percent = client.mix.long_wait_percent;
    let is_long = percent > 0 && client.rng.chance(percent);
    if is_long { client.rng.between(600, 2900) } else { client.rng.between(5, 600) }
}
