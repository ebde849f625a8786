//! Checks the simulator's model against a real Redis: both must give the same replies to random
//! workload requests. `checkers.rs` compares the model with Steadfast.

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, BatchPart};
use steadfast_sim::base::rng::SimRng;
use steadfast_sim::history::Request;
use steadfast_sim::history::value::{Argv, Value, argv};
use steadfast_sim::model::{Model, scripts};
use steadfast_sim::plan::WorkloadMix;
use steadfast_sim::workload::{expiry, fields, registers};

use crate::redis::{Redis, RedisConnection};
use crate::script::Resp2Reply;

/// TTLs are multiplied by this, so that no key expires while two replies are compared.
const TTL_FACTOR: i64 = 1_000_000;

fn value(reply: Resp2Reply) -> Value {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    match reply {
        Resp2Reply::Simple(bytes) => Value::Simple(text(bytes)),
        Resp2Reply::Error(bytes) => Value::Error(text(bytes)),
        Resp2Reply::Int(number) => Value::Int(number),
        Resp2Reply::Bulk(bytes) => Value::Bulk(bytes),
        Resp2Reply::Nil | Resp2Reply::NilArray => Value::Nil,
        Resp2Reply::Array(items) | Resp2Reply::Several(items) => {
            Value::Array(items.into_iter().map(value).collect())
        }
    }
}

/// Returns the call with its TTL multiplied by `TTL_FACTOR`.
fn with_long_ttl(mut call: Argv) -> Argv {
    let name = call.first().cloned().unwrap_or_default();
    let is_positional = [&b"PEXPIRE"[..], b"EXPIRE", b"SETEX", b"PSETEX", b"HPEXPIRE", b"HEXPIRE"];
    let has_positional_ttl = is_positional.contains(&&name[..]);
    let position =
        if has_positional_ttl { Some(2) } else { call.iter().position(|arg| arg == b"PX") };
    let ttl_index = position.map(|at| if has_positional_ttl { at } else { at + 1 });
    if let Some(arg) = ttl_index.and_then(|at| call.get_mut(at)) {
        let ttl: i64 = String::from_utf8_lossy(arg).parse().expect("the TTL is a number");
        *arg = (ttl * TTL_FACTOR).to_string().into_bytes();
    }
    call
}

/// A model together with a private log that feeds it.
struct LoggedModel {
    model: Model,
    index: u64,
    now_ms: u64,
}

impl LoggedModel {
    fn new() -> Self {
        let mut logged = Self { model: Model::default(), index: 0, now_ms: 0 };
        logged.apply(&entry::encode_register(1, 1, ""));
        logged
    }

    fn apply(&mut self, op: &[u8]) -> Option<Value> {
        let stamp = Stamp::new(UnixMillis(self.now_ms), 0);
        self.index += 1;
        let payload = entry::encode_entry(stamp, [op]);
        let executed =
            self.model.apply(self.index, &payload, self.index).expect("the entry is valid");
        executed.into_iter().next_back().and_then(|request| request.reply)
    }

    fn execute(&mut self, calls: &[Argv], transaction: bool) -> Value {
        let (mut batch, latest) = (Vec::new(), UnixMillis(u64::MAX));
        if transaction {
            let calls: Vec<_> = calls.iter().map(|call| (0, call.clone())).collect();
            entry::push_transaction(&mut batch, 7, latest, &[], &calls);
        } else {
            let args: Vec<&[u8]> = calls[0].iter().map(Vec::as_slice).collect();
            entry::push_command(&mut batch, 7, latest, 0, &args);
        }
        let proposal = entry::encode_proposal(1, 1, self.index, BatchPart::Whole, &batch);
        self.apply(&proposal).expect("one request, one reply")
    }
}

fn execute_on_redis(wire: &mut RedisConnection, calls: &[Argv], transaction: bool) -> Value {
    let mut execute = |call: &Argv| value(wire.query(call).expect("Redis replies"));
    if !transaction {
        return execute(&calls[0]);
    }
    execute(&argv([b"MULTI"]));
    calls.iter().for_each(|call| drop(execute(call)));
    execute(&argv([b"EXEC"]))
}

fn request(rng: &mut SimRng, mix: &WorkloadMix, step: u64, now_ms: u64) -> Request {
    let (value, by) = (format!("v{step}").into_bytes(), rng.below(5).to_string());
    match rng.below(12) {
        9.. => fields::request(rng, &value, now_ms + TTL_FACTOR as u64 * 1000),
        0..4 => registers::request(mix, rng, &value),
        4..7 => expiry::request(mix, rng, &value),
        7 => Request::command([b"EVAL", scripts::LIMIT.as_bytes(), b"1", b"p", b"99000000"]),
        _ => {
            let body = scripts::TRANSFER.as_bytes();
            Request::command([b"EVAL", body, b"2", b"p", b"q", by.as_bytes()])
        }
    }
}

/// Uses a Redis release that has all the commands of the workloads.
#[test]
#[ignore = "needs a real Redis"]
fn model_replies_match_redis() {
    let mut redis = Redis::start_with_fake_clock("STEADFAST_REDIS_8_8");
    let mut wire = redis.connect();
    let mix = WorkloadMix::all_workloads();
    for seed in 0..30 {
        wire.query(&argv([b"FLUSHALL"])).expect("Redis replies");
        let mut logged = LoggedModel::new();
        let mut rng = SimRng::new(seed, "redis");
        for step in 0..500 {
            logged.now_ms += rng.below(100);
            redis.set_clock(logged.now_ms);
            let request = request(&mut rng, &mix, step, logged.now_ms);
            let calls: Vec<Argv> = request.calls().iter().cloned().map(with_long_ttl).collect();
            let transaction = matches!(request, Request::Transaction(_));
            if calls.is_empty() {
                continue; // discarded
            }
            let (expected, actual) = (
                execute_on_redis(&mut wire, &calls, transaction),
                logged.execute(&calls, transaction),
            );
            let text = request.readable();
            assert!(
                expected.is_equivalent(&actual),
                "seed {seed} step {step}: {text} Redis {expected:?} model {actual:?}"
            );
        }
    }
}

/// Generates a random stream command. `ids` are the ids of entries added so far.
fn stream_call(rng: &mut SimRng, ids: &[Vec<u8>], step: u64) -> Argv {
    let (value, count) = (format!("v{step}"), rng.between(1, 4).to_string());
    let (idle, count) = (rng.below(300).to_string(), count.as_bytes());
    let worker = rng.pick(&[&b"one"[..], b"other"]);
    let known = ids.get(rng.below(1 + ids.len() as u64) as usize).map_or(&b"0"[..], Vec::as_slice);
    let read: [&[u8]; 6] = [b"XREADGROUP", b"GROUP", b"g", worker, b"COUNT", count];
    let read = |more: &[&[u8]]| [&read, more].concat().iter().map(|arg| arg.to_vec()).collect();
    match rng.below(12) {
        0..4 => argv([b"XADD", b"s", b"*", b"job", value.as_bytes()]),
        4 => argv([b"XGROUP", b"CREATE", b"s", b"g", b"0", b"MKSTREAM"]),
        5 | 6 => read(&[b"STREAMS", b"s", b">"]),
        7 => read(&[b"NOACK", b"STREAMS", b"s", b">"]),
        8 => read(&[b"STREAMS", b"s", known]),
        9 => argv([b"XREAD", b"COUNT", count, b"STREAMS", b"s", known]),
        10 => argv([b"XACK", b"s", b"g", known, known]),
        _ => argv([b"XAUTOCLAIM", b"s", b"g", worker, idle.as_bytes(), b"0", b"COUNT", count]),
    }
}

/// Stream ids depend on the time, so both sides use the same clock.
#[test]
#[ignore = "needs a real Redis"]
fn model_streams_match_redis() {
    let mut redis = Redis::start_with_fake_clock("STEADFAST_REDIS");
    let mut wire = redis.connect();
    for seed in 0..30 {
        wire.query(&argv([b"FLUSHALL"])).expect("Redis replies");
        let (mut logged, mut ids) = (LoggedModel::new(), Vec::new());
        let mut rng = SimRng::new(seed, "streams");
        for step in 0..500 {
            logged.now_ms += rng.below(100);
            redis.set_clock(logged.now_ms);
            let call = stream_call(&mut rng, &ids, step);
            let expected = execute_on_redis(&mut wire, std::slice::from_ref(&call), false);
            let actual = logged.execute(std::slice::from_ref(&call), false);
            let text = Request::Command(call).readable();
            assert!(
                expected.is_equivalent(&actual),
                "seed {seed} step {step}: {text} Redis {expected:?} model {actual:?}"
            );
            if let Value::Bulk(id) = expected {
                ids.push(id); // only XADD returns a bulk string
            }
        }
    }
}
