//! Clients wait for locks with `BSETNX`, and release them or let them expire. `check/fair_locks.rs`
//! verifies the grants.

use std::time::Duration;

use tokio::time::sleep;

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};
use crate::model::scripts;
use crate::plan::WorkloadKind;

pub(super) async fn use_fair_lock(client: &mut WorkloadClient) {
    let key = format!("fair:{}", client.rng.below(2)).into_bytes();
    let lets_expire = client.rng.chance(15);
    let ttl_ms =
        if lets_expire { client.rng.between(10, 150) } else { client.rng.between(50, 1500) };
    let (value, acquire) = acquire_call(client, &key, ttl_ms);
    let request = Request::Command(acquire);
    let reply = if client.mix.kinds.contains(&WorkloadKind::Once) && client.rng.chance(40) {
        Some(super::once::call_once(client, request.clone(), true).await)
    } else {
        client.call(request.clone()).await.reply().cloned()
    };
    if !matches!(reply, Some(Value::Int(_))) || lets_expire {
        return;
    }
    if client.rng.chance(10) {
        client.call(request).await; // the holder must not wait for itself
    }
    sleep(Duration::from_millis(client.rng.between(1, 40))).await;
    let release = argv([b"EVAL", scripts::RELEASE.as_bytes(), b"1", &key, &value]);
    let request = if client.rng.chance(15) {
        // The lock is free inside the transaction, but the waiters come first.
        Request::Transaction(vec![release, acquire_call(client, &key, 30).1])
    } else {
        Request::Command(release)
    };
    client.call(request).await;
}

/// Returns a unique value, and the call that takes the lock with it.
fn acquire_call(client: &mut WorkloadClient, key: &[u8], ttl_ms: u64) -> (Vec<u8>, Argv) {
    let (value, ttl_ms, timeout) =
        (client.unique_value(), ttl_ms.to_string(), super::queues::timeout_seconds(client));
    let call = argv([b"BSETNX", key, &value, ttl_ms.as_bytes(), &timeout]);
    (value, call)
}
