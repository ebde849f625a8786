//! Clients wait for locks with `BSETNX`, and release them or let them expire. `check/fair_locks.rs`
//! verifies the grants.

use std::time::Duration;

use tokio::time::sleep;

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};
use crate::model::scripts;
use crate::plan::WorkloadKind;

impl WorkloadClient {
    pub(super) async fn use_fair_lock(&mut self) {
        let key = format!("fair:{}", self.rng.below(2)).into_bytes();
        let lets_expire = self.rng.chance(15);
        let ttl_ms =
            if lets_expire { self.rng.between(10, 150) } else { self.rng.between(50, 1500) };
        let (value, acquire) = self.acquire_call(&key, ttl_ms);
        let request = Request::Command(acquire);
        let reply = if self.mix.kinds.contains(&WorkloadKind::Once) && self.rng.chance(40) {
            Some(self.call_once(request.clone(), true).await)
        } else {
            self.call(request.clone()).await.reply().cloned()
        };
        if !matches!(reply, Some(Value::Int(_))) || lets_expire {
            return;
        }
        if self.rng.chance(10) {
            self.call(request).await; // the holder must not wait for itself
        }
        sleep(Duration::from_millis(self.rng.between(1, 40))).await;
        let release = argv([b"EVAL", scripts::RELEASE.as_bytes(), b"1", &key, &value]);
        let request = if self.rng.chance(15) {
            // The lock is free inside the transaction, but the waiters come first.
            Request::Transaction(vec![release, self.acquire_call(&key, 30).1])
        } else {
            Request::Command(release)
        };
        self.call(request).await;
    }

    /// Returns a unique value, and the call that takes the lock with it.
    fn acquire_call(&mut self, key: &[u8], ttl_ms: u64) -> (Vec<u8>, Argv) {
        let (value, ttl_ms, timeout) =
            (self.unique_value(), ttl_ms.to_string(), self.timeout_seconds());
        let call = argv([b"BSETNX", key, &value, ttl_ms.as_bytes(), &timeout]);
        (value, call)
    }
}
