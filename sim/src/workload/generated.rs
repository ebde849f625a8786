//! Commands of all kinds, generated from the command table as in the differential tests against
//! Redis. They are sent as transactions, so the log alone determines their replies
//! (`model/reference.rs`).

use steadfast_core::commands::resolve;
use steadfast_generate::{Call, GeneratorRng, Step, step};

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};

/// Returns whether the call reads a key's idle time. The idle time depends on the reads that a node
/// has served, so the log does not determine the reply.
fn reads_idle_time(call: &Call) -> bool {
    call.spec.name == "OBJECT|IDLETIME" || call.inner.as_deref().is_some_and(reads_idle_time)
}

pub(super) async fn use_all_commands(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    if client.rng.chance(5) {
        return read_times(client, depth).await;
    }
    let requests = (0..depth).map(|_| generated_request(client)).collect();
    client.send(requests).await;
}

/// Reads the time in several requests, some of which only the client's node runs.
async fn read_times(client: &mut WorkloadClient, count: u64) {
    let calls = [argv([b"TIME"]), argv([b"EVAL", b"return redis.call('TIME')", b"0"])];
    let request =
        |_| Request::logged_transaction(vec![calls[client.rng.below(2) as usize].clone()]);
    let requests = (0..count).map(request).collect();
    for outcome in client.send(requests).await {
        let first = outcome.reply().and_then(|reply| reply.elements().first());
        let Some([Value::Bulk(seconds), Value::Bulk(micros)]) = first.map(Value::elements) else {
            continue;
        };
        let time = format!("{} s and {} µs", seconds.escape_ascii(), micros.escape_ascii());
        // After a step back, wall time passes the same values again.
        if client.bounded_clocks && !client.shared.borrow_mut().times.insert(time.clone()) {
            client.violated("unique-time", format!("{}: TIME returned {time} twice", client.name));
        }
    }
}

fn generated_request(client: &mut WorkloadClient) -> Request {
    let mut bits = || client.rng.next_u64();
    let mut rng = GeneratorRng::unrestricted(&mut bits);
    loop {
        let calls = match step(&mut rng) {
            Step::Command(_, call) => vec![call],
            Step::Exec(_, calls) => calls,
            Step::Advance(_) => continue, // simulated time advances on its own
        };
        if calls.iter().any(reads_idle_time) {
            continue;
        }
        let calls: Vec<Argv> = calls.into_iter().map(|call| call.argv).collect();
        let is_queued = |call: &Argv| {
            let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
            resolve(&args).is_ok()
        };
        if calls.iter().all(is_queued) {
            return Request::logged_transaction(calls);
        }
    }
}
