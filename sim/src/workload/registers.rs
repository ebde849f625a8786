//! Registers. Clients write, read and overwrite single values in pipelines, where a write must not
//! be reordered with the reads before or after it. The pipelines also contain transactions, some of
//! which are discarded.

use super::{WorkloadClient, WorkloadMix};
use crate::base::rng::SimRng;
use crate::history::Request;
use crate::history::value::argv;
use crate::model::scripts;

pub(super) async fn use_registers(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth)
        .map(|_| {
            let value = client.padded_value();
            request(&client.mix, &mut client.rng, &value)
        })
        .collect();
    client.send(client.make_some_reads_stale(requests)).await;
}

fn key(rng: &mut SimRng) -> Vec<u8> {
    format!("register:{}", rng.below(3)).into_bytes()
}

/// Returns a random request on the registers. If the request is a write, it writes `value`.
pub fn request(mix: &WorkloadMix, rng: &mut SimRng, value: &[u8]) -> Request {
    let (key, other) = (key(rng), key(rng));
    let number = rng.between(0, 12);
    let is_by_script = number.is_multiple_of(4);
    let offset = (number * mix.setrange_stride_bytes.max(1)).to_string();
    let number = number.to_string();
    let number = number.as_bytes();
    match rng.pick(&mix.registers) {
        "SET" => Request::command([b"SET", &key, value]),
        "SET NX" => Request::command([b"SET", &key, value, b"NX"]),
        "SET XX GET" => Request::command([b"SET", &key, value, b"XX", b"GET"]),
        "GETSET" => Request::command([b"GETSET", &key, value]),
        "APPEND" => Request::command([b"APPEND", &key, b"+"]),
        "STRLEN" => Request::command([b"STRLEN", &key]),
        "DEL" => Request::command([b"DEL", &key, &other]),
        "UNLINK" => Request::command([b"UNLINK", &key]),
        "TOUCH" => Request::command([b"TOUCH", &key, &other]),
        "MSET" => Request::command([b"MSET", b"register:0", value, b"register:1", value]),
        "MSETNX" => Request::command([b"MSETNX", b"register:0", value, b"register:1", value]),
        "MGET" => Request::command([b"MGET", b"register:0", b"register:1", b"register:2"]),
        "DECR" => Request::command([b"DECR", &key]),
        "DECRBY" => Request::command([b"DECRBY", &key, number]),
        "GETDEL" => Request::command([b"GETDEL", &key]),
        "SETNX" => Request::command([b"SETNX", &key, value]),
        "GETRANGE" => Request::command([b"GETRANGE", &key, number, b"-2"]),
        "SETRANGE" => Request::command([b"SETRANGE", &key, offset.as_bytes(), b"@@"]),
        "RENAME" => Request::command([b"RENAME", &key, &other]),
        "RENAMENX" => Request::command([b"RENAMENX", &key, &other]),
        "COPY" if rng.chance(50) => Request::command([b"COPY", &key, &other, b"REPLACE"]),
        "COPY" => Request::command([b"COPY", &key, &other]),
        "TYPE" => Request::command([b"TYPE", &key]),
        "MULTI" => Request::Transaction(vec![
            argv([b"GET", &key]),
            argv([b"SET", &other, value]),
            argv([b"GET", &key]),
        ]),
        "DISCARD" => Request::Discarded(vec![argv([b"SET", &key, value]), argv([b"GET", &key])]),
        _ if is_by_script => Request::command([b"EVAL_RO", scripts::GET.as_bytes(), b"1", &key]),
        _ => Request::command([b"GET", &key]),
    }
}
