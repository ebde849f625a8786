//! Client-side caching. Clients cache the values that they read and drop them when they receive an
//! invalidation (CLIENT TRACKING), while other clients write and keys expire. If a repeated read
//! returns a different value, an invalidation must have preceded it (`Client::read_with_cache`).

use std::time::Duration;

use super::WorkloadClient;

pub(super) async fn use_client_cache(client: &mut WorkloadClient) {
    let keys: Vec<Vec<u8>> = ["register", "short"].map(|kind| client.key(kind)).into();
    let tracking_options: &[&[u8]] = match client.rng.below(4) {
        0 => &[b"BCAST"],
        1 => &[b"OPTOUT", b"NOLOOP"],
        _ => &[],
    };
    let rounds = client.rng.between(2, 6);
    let pauses: Vec<Duration> =
        (0..rounds).map(|_| Duration::from_millis(client.rng.between(1, 300))).collect();
    let (node, resp3) = (client.connection.node(), client.connection.resp3);
    client.connection.move_to(node); // use a new connection
    client.connection.resp3 = true;
    let outcomes = client.connection.read_with_cache(tracking_options, &keys, &pauses).await;
    client.connection.move_to(node);
    client.connection.resp3 = resp3;
    outcomes.iter().for_each(|outcome| client.record_outcome(outcome));
    if let Some(last) = outcomes.last() {
        client.back_off(last).await;
    }
}
