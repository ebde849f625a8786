//! Client-side caching. Clients cache the values that they read and drop them when they receive an
//! invalidation (CLIENT TRACKING), while other clients write and keys expire. If a repeated read
//! returns a different value, an invalidation must have preceded it (`Client::read_with_cache`).

use std::time::Duration;

use super::WorkloadClient;

impl WorkloadClient {
    pub(super) async fn use_client_cache(&mut self) {
        let keys: Vec<Vec<u8>> = ["register", "short"].map(|kind| self.key(kind)).into();
        let tracking_options: &[&[u8]] = match self.rng.below(4) {
            0 => &[b"BCAST"],
            1 => &[b"OPTOUT", b"NOLOOP"],
            _ => &[],
        };
        let rounds = self.rng.between(2, 6);
        let pauses: Vec<Duration> =
            (0..rounds).map(|_| Duration::from_millis(self.rng.between(1, 300))).collect();
        let (node, resp3) = (self.client.node(), self.client.resp3);
        self.client.move_to(node); // use a new connection
        self.client.resp3 = true;
        let outcomes = self.client.read_with_cache(tracking_options, &keys, &pauses).await;
        self.client.move_to(node);
        self.client.resp3 = resp3;
        outcomes.iter().for_each(|outcome| self.record_outcome(outcome));
        if let Some(last) = outcomes.last() {
            self.back_off(last).await;
        }
    }
}
