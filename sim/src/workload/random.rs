//! Scripts that write random values. The values cannot be predicted, so the only guarantee is that
//! all replicas generate the same ones (`equal-state`).

use super::WorkloadClient;
use crate::history::Request;
use crate::model::scripts;

pub(super) async fn write_random_values(client: &mut WorkloadClient) {
    let mut key = scripts::RANDOM_PREFIX.to_vec();
    key.extend(client.rng.below(3).to_string().bytes());
    let body = scripts::RANDOM.as_bytes();
    client.call(Request::command([b"EVAL", body, b"1", &key])).await;
}

pub(super) async fn fill_and_flush(client: &mut WorkloadClient) {
    let mut key = scripts::RANDOM_PREFIX.to_vec();
    key.extend(client.rng.below(20).to_string().bytes());
    let body = scripts::FLUSH.as_bytes();
    let value = vec![b'f'; client.rng.between(1, 300) as usize];
    client.call(Request::command([b"EVAL", body, b"1", &key, &value])).await;
}
