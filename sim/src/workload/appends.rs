//! The list-append workload, with each list stored as a string. Commands and transactions append
//! unique tokens and read whole lists (`check/cycles.rs`).

use super::WorkloadClient;
use crate::check::cycles;
use crate::history::Request;
use crate::history::value::{Argv, argv};

/// The number of steps after which a client switches to new keys, so that lists stay short.
const STEPS_PER_GENERATION: u64 = 40;

pub(super) async fn append(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth).map(|_| append_request(client)).collect();
    client.send(requests).await;
}

fn append_request(client: &mut WorkloadClient) -> Request {
    if client.rng.chance(40) {
        return Request::Command(append_call(client));
    }
    let calls = client.rng.between(2, 5);
    Request::Transaction((0..calls).map(|_| append_call(client)).collect())
}

fn append_call(client: &mut WorkloadClient) -> Argv {
    let generation = client.at.0 / STEPS_PER_GENERATION;
    let mut key = cycles::PREFIX.to_vec();
    key.extend(format!("{generation}:{}", client.rng.below(4)).bytes());
    if client.rng.chance(45) {
        return argv([b"GET", &key]);
    }
    let mut token = client.unique_value();
    token.push(cycles::END);
    argv([b"APPEND", &key, &token])
}
