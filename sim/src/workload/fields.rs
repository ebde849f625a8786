//! Fields of hashes that end: set, given ends, prolonged, made to stay, set anew, and looked at around their end. The witness judges them
//! as it does keys.

use super::{Work, now};
use crate::base::draw::Draws;
use crate::check::log_time::real_ms;
use crate::history::{HASH_PREFIX, Request};
use crate::model::fields::FIELDS;

impl Work {
    pub(super) async fn use_fields(&mut self) {
        let depth = self.depth();
        let requests = (0..depth)
            .map(|_| {
                let value = self.fresh();
                request(&mut self.draws, &value, real_ms(now()))
            })
            .collect();
        self.send(self.some_stale(requests)).await;
    }
}

/// One request on fields that end; if it writes, then `value`. Ends that are times follow soon after `now_ms`, or have just passed.
pub fn request(draws: &mut Draws, value: &[u8], now_ms: u64) -> Request {
    let hash = [HASH_PREFIX, draws.below(3).to_string().as_bytes()].concat();
    let hash = hash.as_slice();
    let (one, other) = (draws.pick(&FIELDS), draws.pick(&FIELDS));
    let ms = draws.between(1, 1500);
    let at = (now_ms + ms - draws.below(200)).to_string();
    let (ms, at) = (ms.to_string(), at.as_bytes());
    let ms = ms.as_bytes();
    let condition = draws.pick(&[&b"NX"[..], b"XX", b"GT", b"LT"]);
    match draws.below(46) {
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
            let only = draws.pick(&[&b"FNX"[..], b"FXX"]);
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
