//! A cache that is always full. Clients write entries with `NX` and a TTL, lists with a TTL, and
//! keys that must never be evicted, such as balances without a TTL. The model never returns `OOM` and never evicts a protected key,
//! so both a rejected write and a lost protected key are violations.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Value, argv};
use crate::model::{PROTECTED_PREFIX, lists};

/// The `maxmemory` for this workload, in bytes. One twentieth of it is enough for the lock in
/// `locks.rs`, but too small for any cache entry. This matters because the model cannot handle an
/// entry that becomes protected after it was chosen for eviction.
pub const MAXMEMORY: u64 = 2400;

/// The `maxmemory` for large entries, in bytes. It leaves room for the keys of all other workloads
/// that cannot be evicted.
pub const LARGE_MAXMEMORY: u64 = 256 << 10;
/// The average size of a large entry.
const LARGE_ENTRY_BYTES: u64 = 8 << 10;
/// The `evict-protect-keys` for large entries: the keys whose eviction a checker would report as a
/// lost write. Locks, queues and feeds are not listed, because the server must recognize them.
pub const COUNTED_KEYS: &str =
    "account:* counter end event:* jobs-done limit:* list:* once:* own:* register:* tally";

/// Writes this client's share of a full cache.
pub(super) async fn fill_cache(client: &mut WorkloadClient) {
    let clients = client.shared.borrow().clients as u64;
    for _ in 0..=large_entries_max(client) / clients {
        let request = large_entry_request(client);
        client.call_until_applied(request).await;
    }
}

pub(super) async fn use_large_entries(client: &mut WorkloadClient) {
    let (key, mut value) = (large_entry_key(client), client.unique_value());
    value.resize(600, b'x'); // larger than a lock, so eviction may take it
    let request = match client.rng.below(10) {
        0..2 => Request::command([b"STRLEN", &key]),
        2 => Request::command([b"SET", &key, &value, b"NX", b"PX", b"60000"]),
        3 if client.rng.chance(5) => large_request(client, &key),
        _ => large_entry_request(client),
    };
    client.call(request).await;
}

/// Returns one value, or a transaction of many, that takes a sixth of the cache.
fn large_request(client: &mut WorkloadClient, key: &[u8]) -> Request {
    let count = client.rng.pick(&[1, 40]);
    let offset = (LARGE_MAXMEMORY / 6 / count).to_string();
    let calls = (0..count).flat_map(|number| {
        let key = [b"page:{", key, b"}", number.to_string().as_bytes()].concat();
        let write = argv([b"SETRANGE", &key, offset.as_bytes(), &client.unique_value()]);
        [write, argv([b"PEXPIRE", &key, b"60000"])]
    });
    Request::Transaction(calls.collect())
}

/// Returns about how many large entries fit in all Raft groups together.
fn large_entries_max(client: &WorkloadClient) -> u64 {
    client.connection.layout().shards().len() as u64 * LARGE_MAXMEMORY / LARGE_ENTRY_BYTES
}

fn large_entry_key(client: &mut WorkloadClient) -> Vec<u8> {
    let keys = 4 * large_entries_max(client);
    format!("page:{}", client.rng.below(keys)).into_bytes()
}

/// Uses SETRANGE, so that the log stays small.
fn large_entry_request(client: &mut WorkloadClient) -> Request {
    let key = large_entry_key(client);
    let offset = client.rng.between(LARGE_ENTRY_BYTES / 2, LARGE_ENTRY_BYTES * 3 / 2).to_string();
    let write = argv([b"SETRANGE", &key, offset.as_bytes(), &client.unique_value()]);
    Request::Transaction(vec![write, argv([b"PEXPIRE", &key, b"60000"])])
}

pub(super) async fn use_cache(client: &mut WorkloadClient) {
    let entry = format!("cache:{}", client.rng.below(24)).into_bytes();
    let ttl = client.rng.pick(&[500, 5_000, 60_000]).to_string().into_bytes();
    let token = client.unique_value();
    let mut value = token.clone();
    value.resize(client.rng.between(70, 600) as usize, b'x');
    let number = client.rng.below(2).to_string();
    let protected = [PROTECTED_PREFIX, number.as_bytes()].concat();
    let balance = format!("balance:{number}").into_bytes();
    let request = match client.rng.below(22) {
        20 => Request::command([b"SET", &balance, &token]),
        21 => Request::command([b"EXISTS", &balance]),
        0 => Request::command([b"SET", &protected, &token, b"PX", b"600000"]),
        1 => Request::command([b"EXISTS", &protected]),
        2 => return keep_backlog(client, &token).await,
        3..8 => {
            let name = format!("window:{}", client.rng.below(8));
            let window = [lists::PREFIX, name.as_bytes()].concat();
            let push = argv([b"RPUSH", &window, &value]);
            Request::Transaction(vec![push, argv([b"PEXPIRE", &window, b"60000"])])
        }
        8..12 => Request::command([b"GET", &entry]),
        _ => Request::command([b"SET", &entry, &value, b"NX", b"PX", &ttl]),
    };
    client.call(request).await;
}

/// Pushes a job onto a queue without a TTL if the queue is empty. No client pops it.
async fn keep_backlog(client: &mut WorkloadClient, job: &[u8]) {
    let backlog = [lists::PREFIX, b"backlog"].concat();
    if client.call(Request::command([b"LLEN", &backlog])).await.reply() == Some(&Value::Int(0)) {
        client.call(Request::command([b"RPUSH", &backlog, job])).await;
    }
}
