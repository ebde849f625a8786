//! Producers and workers on lists that have no rule. Some workers leave or stop reading while they
//! wait. `check/deliveries.rs` accounts for every job.

use std::time::Duration;

use tokio::time::sleep;

use super::queues::timeout_seconds;
use super::{WorkloadClient, now};
use crate::check::deliveries::PREFIX;
use crate::history::Request;
use crate::history::value::argv;

/// The end of the wait for reports. It leaves the run enough time to finish.
const REPORTS_UNTIL: Duration = Duration::from_secs(78);

pub(super) async fn push_or_pop(client: &mut WorkloadClient) {
    let requests: Vec<_> = match client.rng.below(100) {
        0..45 => (0..client.rng.between(1, 3)).map(|_| push_request(client)).collect(),
        45..55 => {
            let (pop, stays_open) = (pop_request(client), client.rng.chance(30));
            return client.connection.send_and_abandon(&pop, stays_open).await;
        }
        _ => (0..client.pipeline_depth().min(3)).map(|_| pop_request(client)).collect(),
    };
    client.send(requests).await;
}

/// Waits until each job has been delivered, has returned or has been set aside.
pub(super) async fn await_reports(client: &mut WorkloadClient) {
    client.connection.disconnect();
    while client.connection.has_unconfirmed_pops() && now() < REPORTS_UNTIL {
        sleep(Duration::from_millis(250)).await;
    }
}

fn queue(client: &mut WorkloadClient) -> Vec<u8> {
    [PREFIX, client.rng.pick(&[b"a", b"b"])].concat()
}

fn push_request(client: &mut WorkloadClient) -> Request {
    Request::command([b"LPUSH", &queue(client), &client.padded_value()])
}

fn pop_request(client: &mut WorkloadClient) -> Request {
    let (first, second, timeout) = (queue(client), queue(client), timeout_seconds(client));
    Request::Command(match client.rng.below(10) {
        0 => argv([b"BLMPOP", &timeout, b"1", &first, b"RIGHT"]),
        1 => argv([b"BLPOP", &first, &timeout]),
        _ => argv([b"BRPOP", &first, &second, &timeout]),
    })
}
