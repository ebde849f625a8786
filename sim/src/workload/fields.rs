//! Expiring hash fields. Clients set and overwrite fields, add, extend and remove their TTLs, and
//! read them around their expiry. The log checker treats them like expiring keys.

use super::{WorkloadClient, now};
use crate::base::rng::SimRng;
use crate::check::log_time::real_ms;
use crate::history::{HASH_PREFIX, Request};
use crate::model::fields::FIELDS;

pub(super) async fn use_fields(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth)
        .map(|_| {
            let value = client.unique_value();
            request(&mut client.rng, &value, real_ms(now()))
        })
        .collect();
    client.send(client.make_some_reads_stale(requests)).await;
}

/// Returns a random request on expiring fields. If the request is a write, it writes `value`.
/// Absolute expiry times are shortly before or after `now_ms`.
pub fn request(rng: &mut SimRng, value: &[u8], now_ms: u64) -> Request {
    let hash = [HASH_PREFIX, rng.below(3).to_string().as_bytes()].concat();
    let hash = hash.as_slice();
    let (one, other) = (rng.pick(&FIELDS), rng.pick(&FIELDS));
    let ms = rng.between(1, 1500);
    let at = (now_ms + ms - rng.below(200)).to_string();
    let (ms, at) = (ms.to_string(), at.as_bytes());
    let ms = ms.as_bytes();
    let condition = rng.pick(&[&b"NX"[..], b"XX", b"GT", b"LT"]);
    match rng.below(46) {
        0..7 => Request::command([b"HSET", hash, one, value]),
        7 => Request::command([b"HSET", hash, one, value, other, value]),
        8 | 9 => Request::command([b"HINCRBY", hash, one, b"1"]),
        10..15 => Request::command([b"HPEXPIRE", hash, ms, b"FIELDS", b"1", one]),
        15 => Request::command([b"HPEXPIRE", hash, ms, b"FIELDS", b"2", one, other]),
        16 | 17 => Request::command([b"HPEXPIRE", hash, ms, condition, b"FIELDS", b"1", one]),
        18 | 19 => Request::command([b"HPEXPIREAT", hash, at, b"FIELDS", b"1", one]),
        20 => Request::command([b"HEXPIRE", hash, b"1", b"FIELDS", b"1", one]),
        21 | 22 => Request::command([b"HPERSIST", hash, b"FIELDS", b"1", one]),
        23 => Request::command([b"HDEL", hash, one]),
        24 => Request::command([b"DEL", hash]),
        25 | 26 => Request::command([b"HPTTL", hash, b"FIELDS", b"2", one, other]),
        27 => Request::command([b"HTTL", hash, b"FIELDS", b"1", one]),
        28 => Request::command([b"HPEXPIRETIME", hash, b"FIELDS", b"1", one]),
        29 => Request::command([b"HEXISTS", hash, one]),
        30..32 => Request::command([b"HLEN", hash]),
        32..35 => Request::command([b"HMGET", hash, one, other]),
        35 => Request::command([b"HSETEX", hash, b"PX", ms, b"FIELDS", b"1", one, value]),
        36 => Request::command([b"HSETEX", hash, b"KEEPTTL", b"FIELDS", b"1", one, value]),
        37 => {
            let only = rng.pick(&[&b"FNX"[..], b"FXX"]);
            let until = [b"HSETEX", hash, only, b"PXAT", at, b"FIELDS"];
            let pairs = [b"2", one, value, other, value];
            Request::Command([&until[..], &pairs].concat().into_iter().map(Vec::from).collect())
        }
        38 | 39 => Request::command([b"HGETEX", hash, b"PX", ms, b"FIELDS", b"2", one, other]),
        40 => Request::command([b"HGETEX", hash, b"PERSIST", b"FIELDS", b"1", one]),
        41 => Request::command([b"HGETDEL", hash, b"FIELDS", b"2", one, other]),
        _ => Request::command([b"HGET", hash, one]),
    }
}
