//! Expiring keys. Clients set keys with short TTLs, extend or remove the TTLs, and read the keys
//! around their expiry. Some keys are watched while they expire.

use std::time::Duration;

use tokio::time::sleep;

use super::{WorkloadClient, WorkloadMix};
use crate::base::rng::SimRng;
use crate::history::Request;
use crate::history::value::argv;

pub(super) async fn use_expiring_keys(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth)
        .map(|_| {
            let value = client.unique_value();
            request(&client.mix, &mut client.rng, &value)
        })
        .collect();
    client.send(client.make_some_reads_stale(requests)).await;
}

/// Watches a key that may expire or be deleted before EXEC. Sometimes EXEC is sent to another
/// node, where nothing is watched.
pub(super) async fn watch_expiring_key(client: &mut WorkloadClient) {
    let (key, value, new) = (client.key("watched"), client.unique_value(), client.unique_value());
    let ms = client.rng.between(20, 400).to_string();
    match client.rng.below(4) {
        0 => drop(client.call(Request::command([b"DEL", &key])).await),
        1 => {}
        _ => {
            drop(client.call(Request::command([b"SET", &key, &value, b"PX", ms.as_bytes()])).await);
        }
    }
    let watch = Request::command([b"WATCH", &key]);
    let percent = client.mix.pipelined_watch_percent;
    let watched = if percent > 0 && client.rng.chance(percent) {
        // A command pipelined after WATCH must not enter the log before the WATCH precondition
        // has been established.
        let following = Request::command([b"INCR", b"tally"]);
        client.send(vec![watch, following]).await.into_iter().next()
    } else {
        Some(client.call(watch).await)
    };
    if watched.is_none_or(|watched| watched.reply().is_none()) {
        return;
    }
    if client.rng.chance(70) {
        let pause_ms = client.rng.between(1, 400);
        sleep(Duration::from_millis(pause_ms)).await;
    }
    client.call(Request::command([b"GET", &key])).await;
    if client.rng.chance(8) {
        let node = client.rng.between(1, client.nodes);
        client.connection.move_to(node);
    }
    let calls = vec![argv([b"SET", &key, &new, b"PX", ms.as_bytes()]), argv([b"GET", &key])];
    let request =
        if client.rng.chance(10) { Request::Discarded(calls) } else { Request::Transaction(calls) };
    client.call(request).await;
}

/// Returns a random request on the expiring keys. If the request is a write, it writes `value`.
pub fn request(mix: &WorkloadMix, rng: &mut SimRng, value: &[u8]) -> Request {
    let key = format!("short:{}", rng.below(3)).into_bytes();
    let ms = rng.between(1, 1500).to_string();
    let ms = ms.as_bytes();
    match rng.pick(&mix.expiry) {
        "SET PX" => Request::command([b"SET", &key, value, b"PX", ms]),
        "SET NX PX" => Request::command([b"SET", &key, value, b"NX", b"PX", ms]),
        "SET KEEPTTL" => Request::command([b"SET", &key, value, b"KEEPTTL"]),
        "PEXPIRE" => Request::command([b"PEXPIRE", &key, ms]),
        "PEXPIRE NX" => Request::command([b"PEXPIRE", &key, ms, b"NX"]),
        "PEXPIRE XX" => Request::command([b"PEXPIRE", &key, ms, b"XX"]),
        "PEXPIRE GT" => Request::command([b"PEXPIRE", &key, ms, b"GT"]),
        "PEXPIRE LT" => Request::command([b"PEXPIRE", &key, ms, b"LT"]),
        "EXPIRE" => Request::command([b"EXPIRE", &key, b"1"]),
        "PERSIST" => Request::command([b"PERSIST", &key]),
        "PTTL" => Request::command([b"PTTL", &key]),
        "TTL" => Request::command([b"TTL", &key]),
        "PEXPIRETIME" => Request::command([b"PEXPIRETIME", &key]),
        "EXISTS" => Request::command([b"EXISTS", &key, b"short:0"]),
        "GETEX" if rng.chance(30) => Request::command([b"GETEX", &key, b"PERSIST"]),
        "GETEX" => Request::command([b"GETEX", &key, b"PX", ms]),
        "SETEX" => Request::command([b"SETEX", &key, b"1", value]),
        "PSETEX" => Request::command([b"PSETEX", &key, ms, value]),
        _ => Request::command([b"GET", &key]),
    }
}
