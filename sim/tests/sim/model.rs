//! Checks the simulator's model against a real Redis: both must give the same replies to random requests of the workloads.
//! `judges.rs` compares the model with Steadfast.

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, Part};
use steadfast_sim::base::draw::Draws;
use steadfast_sim::history::Request;
use steadfast_sim::history::value::{Argv, Value, argv};
use steadfast_sim::model::{Model, scripts};
use steadfast_sim::plan::Mix;
use steadfast_sim::workload::{expiry, fields, registers};

use crate::redis::{Redis, Wire};
use crate::script::Answer;

/// Lives are this much longer than in the workloads: nothing ends while two answers are compared.
const LONGER: i64 = 1_000_000;

fn value(answer: Answer) -> Value {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    match answer {
        Answer::Simple(bytes) => Value::Simple(text(bytes)),
        Answer::Error(bytes) => Value::Error(text(bytes)),
        Answer::Int(number) => Value::Int(number),
        Answer::Bulk(bytes) => Value::Bulk(bytes),
        Answer::Nil | Answer::NilArray => Value::Nil,
        Answer::Array(items) | Answer::Several(items) => {
            Value::Array(items.into_iter().map(value).collect())
        }
    }
}

/// A call whose spans of time are long.
fn prolonged(mut call: Argv) -> Argv {
    let name = call.first().cloned().unwrap_or_default();
    let by_place = [&b"PEXPIRE"[..], b"EXPIRE", b"SETEX", b"PSETEX", b"HPEXPIRE", b"HEXPIRE"];
    let by_place = by_place.contains(&&name[..]);
    let place = if by_place { Some(2) } else { call.iter().position(|word| word == b"PX") };
    let place = place.map(|at| if by_place { at } else { at + 1 });
    if let Some(word) = place.and_then(|at| call.get_mut(at)) {
        let span: i64 = String::from_utf8_lossy(word).parse().expect("it is a number");
        *word = (span * LONGER).to_string().into_bytes();
    }
    call
}

/// The model with a log of its own.
struct Logged {
    model: Model,
    index: u64,
    now_ms: u64,
}

impl Logged {
    fn new() -> Self {
        let mut logged = Self { model: Model::default(), index: 0, now_ms: 0 };
        logged.apply(&entry::encode_register(1, 1, ""));
        logged
    }

    fn apply(&mut self, op: &[u8]) -> Option<Value> {
        let stamp = Stamp::new(UnixMillis(self.now_ms), 0);
        self.index += 1;
        let payload = entry::encode_entry(stamp, [op]);
        let executed = self.model.apply(self.index, &payload, self.index).expect("it decodes");
        executed.into_iter().next_back().and_then(|request| request.reply)
    }

    fn ask(&mut self, calls: &[Argv], transaction: bool) -> Value {
        let (mut batch, latest) = (Vec::new(), UnixMillis(u64::MAX));
        if transaction {
            let calls: Vec<_> = calls.iter().map(|call| (0, call.clone())).collect();
            entry::push_transaction(&mut batch, 7, latest, &[], &calls);
        } else {
            let words: Vec<&[u8]> = calls[0].iter().map(Vec::as_slice).collect();
            entry::push_command(&mut batch, 7, latest, 0, &words);
        }
        let parcel = entry::encode_parcel(1, 1, self.index, Part::Whole, &batch);
        self.apply(&parcel).expect("one request, one reply")
    }
}

fn ask_redis(wire: &mut Wire, calls: &[Argv], transaction: bool) -> Value {
    let mut ask = |call: &Argv| value(wire.ask(call).expect("Redis answers"));
    if !transaction {
        return ask(&calls[0]);
    }
    ask(&argv([b"MULTI"]));
    calls.iter().for_each(|call| drop(ask(call)));
    ask(&argv([b"EXEC"]))
}

fn request(draws: &mut Draws, mix: &Mix, step: u64, now_ms: u64) -> Request {
    let (value, by) = (format!("v{step}").into_bytes(), draws.below(5).to_string());
    match draws.below(12) {
        9.. => fields::request(draws, &value, now_ms + LONGER as u64 * 1000),
        0..4 => registers::request(mix, draws, &value),
        4..7 => expiry::request(mix, draws, &value),
        7 => Request::command([b"EVAL", scripts::LIMIT.as_bytes(), b"1", b"p", b"99000000"]),
        _ => {
            let body = scripts::TRANSFER.as_bytes();
            Request::command([b"EVAL", body, b"2", b"p", b"q", by.as_bytes()])
        }
    }
}

/// The model answers as Redis does: the release that has all the commands of the workloads.
#[test]
#[ignore = "needs a real Redis"]
fn the_model_answers_as_redis() {
    let mut redis = Redis::start_of("STEADFAST_REDIS_8_8");
    let mut wire = redis.connect();
    let mix = Mix::everything();
    for seed in 0..30 {
        wire.ask(&argv([b"FLUSHALL"])).expect("Redis answers");
        let mut logged = Logged::new();
        let mut draws = Draws::new(seed, "redis");
        for step in 0..500 {
            logged.now_ms += draws.below(100);
            redis.set_clock(logged.now_ms);
            let request = request(&mut draws, &mix, step, logged.now_ms);
            let calls: Vec<Argv> = request.calls().iter().cloned().map(prolonged).collect();
            let transaction = matches!(request, Request::Transaction(_));
            if calls.is_empty() {
                continue; // discarded
            }
            let (due, given) =
                (ask_redis(&mut wire, &calls, transaction), logged.ask(&calls, transaction));
            let text = request.readable();
            assert!(
                due.same(&given),
                "seed {seed} step {step}: {text} Redis {due:?} model {given:?}"
            );
        }
    }
}

/// A call of those who work on a stream. `ids` are some that it has or had.
fn stream_call(draws: &mut Draws, ids: &[Vec<u8>], step: u64) -> Argv {
    let (value, count) = (format!("v{step}"), draws.between(1, 4).to_string());
    let (idle, count) = (draws.below(300).to_string(), count.as_bytes());
    let worker = draws.pick(&[&b"one"[..], b"other"]);
    let known =
        ids.get(draws.below(1 + ids.len() as u64) as usize).map_or(&b"0"[..], Vec::as_slice);
    let read: [&[u8]; 6] = [b"XREADGROUP", b"GROUP", b"g", worker, b"COUNT", count];
    let read = |more: &[&[u8]]| [&read, more].concat().iter().map(|word| word.to_vec()).collect();
    match draws.below(12) {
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

/// So it does where ids are made of the time, which both are told.
#[test]
#[ignore = "needs a real Redis"]
fn the_model_has_streams_as_redis() {
    let mut redis = Redis::start_of("STEADFAST_REDIS");
    let mut wire = redis.connect();
    for seed in 0..30 {
        wire.ask(&argv([b"FLUSHALL"])).expect("Redis answers");
        let (mut logged, mut ids) = (Logged::new(), Vec::new());
        let mut draws = Draws::new(seed, "streams");
        for step in 0..500 {
            logged.now_ms += draws.below(100);
            redis.set_clock(logged.now_ms);
            let call = stream_call(&mut draws, &ids, step);
            let due = ask_redis(&mut wire, std::slice::from_ref(&call), false);
            let given = logged.ask(std::slice::from_ref(&call), false);
            let text = Request::Command(call).readable();
            assert!(
                due.same(&given),
                "seed {seed} step {step}: {text} Redis {due:?} model {given:?}"
            );
            if let Value::Bulk(id) = due {
                ids.push(id); // XADD alone answers so
            }
        }
    }
}
