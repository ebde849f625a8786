//! Tests of the checkers. The model is compared with the real state machine, and the log checker is
//! given histories with one defect each.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis, WallOffset};
use steadfast_core::entry::{self, BatchPart, UnblockMode};
use steadfast_core::machine::control::{Control, DefinitionsCopy, KeyList};
use steadfast_core::machine::{Outcome as Applied, Sink, StateMachine};
use steadfast_ops::import::report::{self, ImportStats, LeftOut};
use steadfast_server::replica::sandbox::LuaSandbox;
use steadfast_sim::base::rng::SimRng;
use steadfast_sim::check::log_time::ClockModel;
use steadfast_sim::check::observer::LogRecord;
use steadfast_sim::check::{CheckerResults, departures, final_state, log, restore};
use steadfast_sim::history::value::{Value, argv, code};
use steadfast_sim::history::{ConnectionId, Operation, Outcome, Request};
use steadfast_sim::model::{Item, Model, scripts};
use steadfast_sim::plan::WorkloadMix;
use steadfast_sim::ports::clock::EPOCH_MS;
use steadfast_sim::workload::{expiry, fields, registers};

const UNBOUNDED: ClockModel = ClockModel::Unbounded { new_leader_ms: 0 };

/// A log with one gateway, applied to a real state machine.
struct TestLog {
    records: BTreeMap<u64, LogRecord>,
    machine: StateMachine,
    sandbox: LuaSandbox,
    replies: Replies,
    sequence: u64,
    stamp: u64,
    wall_offset: WallOffset,
}

#[derive(Default)]
struct Replies(Vec<Value>);

impl Sink for Replies {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Applied<'_>) {
        if let Applied::Reply(reply) = outcome {
            self.0.push(value(&reply));
        }
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Applied<'_>) {
        self.reply(sequence, position, outcome);
    }
}

fn value(reply: &Reply<'_>) -> Value {
    match reply {
        Reply::Ok => Value::ok(),
        Reply::Status(text) => Value::Simple(String::from_utf8_lossy(text).into_owned()),
        Reply::Int(number) => Value::Int(*number),
        Reply::Bulk(bytes) => Value::Bulk(bytes.to_vec()),
        Reply::Nil | Reply::NilArray => Value::Nil,
        Reply::Array(items) => Value::Array(items.iter().map(value).collect()),
        Reply::Sections(sections) => {
            let section = |(name, content)| Value::Array(vec![value(name), value(content)]);
            Value::Array(sections.iter().map(|(name, content)| section((name, content))).collect())
        }
        Reply::Error(error) => Value::Error(String::from_utf8_lossy(error.text()).into_owned()),
        other => panic!("unexpected reply to a workload command: {other:?}"),
    }
}

impl TestLog {
    /// Returns a model that has applied all entries.
    fn replayed(&self) -> Model {
        let mut model = Model::default();
        for (index, record) in &self.records {
            model.apply(*index, &record.payload, record.revision).expect("the entry is valid");
        }
        model
    }

    fn new() -> Self {
        Self::starting_at(1000)
    }

    fn starting_at(stamp: u64) -> Self {
        let mut log = Self {
            records: BTreeMap::new(),
            machine: StateMachine::new(),
            sandbox: LuaSandbox::new(),
            replies: Replies::default(),
            sequence: 0,
            stamp,
            wall_offset: WallOffset(0),
        };
        log.append(&entry::encode_register(1, 1, ""));
        log
    }

    fn append(&mut self, op: &[u8]) {
        let stamp = Stamp { time: UnixMillis(self.stamp), seed: 0, wall_offset: self.wall_offset };
        let payload = entry::encode_entry(stamp, [op]);
        let index = self.machine.applied_index() + 1;
        let applied = self.machine.apply(index, &payload, &mut self.sandbox, &mut self.replies);
        applied.expect("the entry is valid");
        let (digest, revision) = (self.machine.digest(), self.machine.revision());
        let applied_at = Duration::from_secs(index);
        let record =
            LogRecord { term: 1, payload, digest, revision, applied_at, ..LogRecord::default() };
        self.records.insert(index, record);
    }

    /// Logs a client's request and returns the state machine's reply.
    fn request(&mut self, client: u64, request: &Request) -> Value {
        self.batch(client, std::slice::from_ref(request))
    }

    /// Logs a request of the node itself.
    fn control(&mut self, control: &Control) {
        let mut batch = Vec::new();
        control.push(&mut batch, entry::INTERNAL_CLIENT, UnixMillis(u64::MAX));
        self.sequence += 1;
        self.append(&entry::encode_proposal(1, 1, self.sequence, BatchPart::Whole, &batch));
    }

    /// Logs several requests as one entry and returns the last reply.
    fn batch(&mut self, client: u64, requests: &[Request]) -> Value {
        self.send(client, requests);
        self.replies.0.pop().expect("one request, one reply")
    }

    /// Logs several requests as one entry without expecting a reply, because they may block.
    fn send(&mut self, client: u64, requests: &[Request]) {
        let mut batch = Vec::new();
        let latest = UnixMillis(u64::MAX);
        for request in requests {
            match request {
                Request::Command(args) | Request::Stale(args) => {
                    let slices: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                    entry::push_command(&mut batch, client, latest, 0, &slices);
                }
                Request::Transaction(calls) => {
                    let calls: Vec<_> = calls.iter().map(|call| (0, call.clone())).collect();
                    entry::push_transaction(&mut batch, client, latest, &[], &calls);
                }
                Request::Discarded(_) => panic!("a discarded transaction is never logged"),
                Request::Once(..) | Request::Settle(..) => panic!("this log has no sessions"),
            }
        }
        self.sequence += 1;
        self.append(&entry::encode_proposal(1, 1, self.sequence, BatchPart::Whole, &batch));
    }
}

fn command(rng: &mut SimRng) -> Request {
    let (key, other) = (rng.pick(&[b"a", b"b", b"c"]), rng.pick(&[b"a", b"b", b"c"]));
    let text = rng.below(30).to_string();
    let (ms, token) = (text.as_bytes(), rng.pick(&[b"x", b"y"]));
    let (release, extend, reacquire) = (
        scripts::sha(scripts::RELEASE.as_bytes()),
        scripts::sha(scripts::EXTEND.as_bytes()),
        scripts::REACQUIRE,
    );
    let body = rng.pick(&[scripts::RELEASE, scripts::EXTEND, scripts::REACQUIRE]);
    match rng.below(32) {
        0 => Request::command([b"GET", key]),
        1 | 2 => Request::command([b"SET", key, ms]),
        3 => Request::command([b"SET", key, token, b"PX", ms]),
        4 => Request::command([b"SET", key, ms, b"NX", b"EX", b"1"]),
        5 => Request::command([b"SET", key, token, b"XX", b"GET"]),
        6 => Request::command([b"SET", key, ms, b"KEEPTTL"]),
        7 => Request::command([b"GETSET", key, ms]),
        8 => Request::command([b"APPEND", key, b"1"]),
        9 => Request::command([b"STRLEN", key]),
        10 => Request::command([b"INCR", key]),
        11 => Request::command([b"DECR", key]),
        12 => Request::command([b"INCRBY", key, ms]),
        13 => Request::command([b"DEL", key, other]),
        14 => Request::command([b"EXISTS", key, other]),
        15 => Request::command([b"MGET", key, other]),
        16 => Request::command([b"MSET", key, ms, other, token]),
        17 => Request::command([b"PEXPIRE", key, ms]),
        18 => Request::command([b"PERSIST", key]),
        19 | 20 => Request::command([b"PTTL", key]),
        21 => Request::command([b"SCRIPT", b"LOAD", body.as_bytes()]),
        22 => Request::command([b"SCRIPT", b"FLUSH"]),
        23 | 24 => Request::command([b"EVALSHA", &release, b"1", key, token]),
        25 => Request::command([b"EVALSHA", &extend, b"1", key, token, ms, b"0"]),
        26 => Request::command([b"EVALSHA", &extend, b"1", key, token, ms, b"1"]),
        27 => Request::command([b"EVAL", reacquire.as_bytes(), b"1", key, token, ms]),
        28 => Request::command([b"SET", key, token, b"NX", b"PX", ms]),
        _ => Request::Transaction(vec![
            argv([b"INCR", key]),
            argv([b"SET", other, token]),
            argv([b"MGET", key, other]),
        ]),
    }
}

/// Covers an extra key, a missing key, a wrong value and a wrong deadline.
#[test]
fn wrong_final_state_is_detected() {
    let mut log = TestLog::new();
    log.request(7, &Request::command([b"SET", b"a", b"1", b"PX", b"500"]));
    log.request(7, &Request::command([b"SET", b"b", b"2"]));
    let items = final_state::items(&log.machine);
    assert_eq!(items.get(&b"a"[..]).and_then(|item| item.deadline), Some(1500));
    let violated_check = |change: &dyn Fn(&mut final_state::Items)| {
        let mut actual = items.clone();
        change(&mut actual);
        let found = final_state::check(&log.records, &BTreeMap::from([(1, (3, actual))]));
        found.first().map(|violation| violation.check)
    };
    let item = |value: &[u8], deadline| Item { value: value.to_vec(), deadline };
    assert_eq!(violated_check(&|_| {}), None);
    assert_eq!(violated_check(&|items| drop(items.remove(&b"a"[..]))), Some("final-state"));
    assert_eq!(
        violated_check(&|items| drop(items.insert(b"c".to_vec(), item(b"3", None)))),
        Some("final-state")
    );
    assert_eq!(
        violated_check(&|items| drop(items.insert(b"b".to_vec(), item(b"3", None)))),
        Some("final-state")
    );
    assert_eq!(
        violated_check(&|items| drop(items.insert(b"a".to_vec(), item(b"1", Some(1501))))),
        Some("final-state")
    );
}

/// Replays the new entries and returns the model's reply to the last request.
fn expected(model: &mut Model, seen: &mut u64, log: &TestLog) -> Value {
    let mut expected = Vec::new();
    for (index, record) in log.records.range(*seen + 1..) {
        expected =
            model.apply(*index, &record.payload, record.revision).expect("the entry is valid");
        *seen = *index;
    }
    expected.pop().and_then(|executed| executed.reply).expect("one request, one reply")
}

/// Generates any workload request that needs no client state.
fn any_request(rng: &mut SimRng, mix: &WorkloadMix, step: u64, now_ms: u64) -> Request {
    let value = format!("v{step}").into_bytes();
    let (one, other) = (rng.pick(&[b"p", b"q"]), rng.pick(&[b"p", b"q"]));
    let by = rng.below(5).to_string();
    match rng.below(11) {
        8.. => fields::request(rng, &value, now_ms),
        0..3 => registers::request(mix, rng, &value),
        3..6 => expiry::request(mix, rng, &value),
        6 => Request::command([b"EVAL", scripts::LIMIT.as_bytes(), b"1", one, b"9"]),
        _ if rng.chance(50) => Request::command([b"DECRBY", one, b"-3"]),
        _ => {
            let body = scripts::TRANSFER.as_bytes();
            Request::command([b"EVAL", body, b"2", one, other, by.as_bytes()])
        }
    }
}

#[test]
fn model_replies_match_the_state_machine() {
    let mix = WorkloadMix::all_workloads();
    for seed in 0..40 {
        let (mut rng, mut log, mut model) =
            (SimRng::new(seed, "model"), TestLog::new(), Model::default());
        let mut seen = 0;
        for step in 0..600 {
            log.stamp += rng.below(10);
            let request = match step % 2 {
                0 => command(&mut rng),
                _ => any_request(&mut rng, &mix, step, log.stamp),
            };
            if matches!(request, Request::Discarded(_)) {
                continue;
            }
            let actual = log.request(7, &request);
            let expected_reply = expected(&mut model, &mut seen, &log);
            assert!(
                expected_reply.is_equivalent(&actual),
                "seed {seed} step {step}: {} {expected_reply:?} {actual:?}",
                request.readable()
            );
        }
        let items = (seen, final_state::items(&log.machine));
        let finals = BTreeMap::from([(1, items)]);
        assert_eq!(final_state::check(&log.records, &finals), [], "seed {seed}");
    }
}

/// Generates a random stream or list request, which may block.
fn blocking_request(rng: &mut SimRng, step: u64) -> Request {
    let (text, count) = (format!("v{step}"), rng.between(1, 4).to_string());
    let (value, count) = (text.as_bytes(), count.as_bytes());
    let (seconds, ms) = (["0.3", "0"][rng.below(2) as usize], rng.below(300).to_string());
    let (seconds, ms) = (seconds.as_bytes(), ms.as_bytes());
    let worker = rng.pick(&[&b"one"[..], b"other"]);
    let group = [&b"XREADGROUP"[..], b"GROUP", b"g", worker, b"COUNT", count];
    let read = |more: &[&[u8]]| {
        let args = group.iter().chain(more);
        Request::Command(args.map(|arg| arg.to_vec()).collect())
    };
    match rng.below(24) {
        0..5 => Request::command([b"XADD", b"s", b"*", b"job", value]),
        5 => {
            let add = || argv([b"XADD", b"s", b"*", b"job", value]);
            Request::Transaction(vec![add(), add(), add()])
        }
        6 => Request::command([b"XGROUP", b"CREATE", b"s", b"g", b"0", b"MKSTREAM"]),
        7..10 => read(&[b"BLOCK", ms, b"STREAMS", b"s", b">"]),
        10 => read(&[b"STREAMS", b"s", b">"]),
        11 => read(&[b"NOACK", b"BLOCK", ms, b"STREAMS", b"s", b">"]),
        12 => read(&[b"STREAMS", b"s", b"0"]),
        13..15 => Request::command([b"XREAD", b"BLOCK", ms, b"STREAMS", b"s", b"$"]),
        15 => {
            Request::command([b"XREAD", b"COUNT", count, b"BLOCK", ms, b"STREAMS", b"s", b"1500"])
        }
        16..18 => Request::command([b"XAUTOCLAIM", b"s", b"g", worker, ms, b"0", b"COUNT", count]),
        18 => Request::command([b"XACK", b"s", b"g", b"1000-1", b"1010-0"]),
        19..21 => Request::command([b"RPUSH", b"queue:0", value]),
        21 => Request::command([b"BLMOVE", b"queue:0", b"queue:1", b"LEFT", b"RIGHT", seconds]),
        22 => Request::command([b"BLMPOP", seconds, b"1", b"queue:1", b"LEFT"]),
        _ => Request::command([b"BLPOP", b"queue:1", b"queue:0", seconds]),
    }
}

/// The model must give each waiter the same reply as the state machine, at the same entry.
#[test]
fn model_serves_waiters_like_the_state_machine() {
    let mut served = 0;
    for seed in 0..60 {
        let (mut rng, mut log, mut model) =
            (SimRng::new(seed, "waiting"), TestLog::new(), Model::default());
        let mut seen = 0;
        for step in 0..300 {
            log.stamp += rng.below(60);
            let request = blocking_request(&mut rng, step);
            log.send(step, std::slice::from_ref(&request));
            let mut expected = Vec::new();
            for (index, record) in log.records.range(seen + 1..) {
                expected = model
                    .apply(*index, &record.payload, record.revision)
                    .expect("the entry is valid");
                seen = *index;
            }
            let readable = |value: &Value| match value {
                Value::Error(text) => code(text).to_owned(),
                value => value.readable(),
            };
            let actual = std::mem::take(&mut log.replies.0);
            served += actual.len().saturating_sub(1);
            let mut actual_replies: Vec<String> = actual.iter().map(readable).collect();
            let mut expected_replies: Vec<String> = expected
                .iter()
                .filter_map(|executed| executed.reply.as_ref())
                .map(readable)
                .collect();
            actual_replies.sort_unstable();
            expected_replies.sort_unstable();
            assert_eq!(
                expected_replies,
                actual_replies,
                "seed {seed} step {step}: {}",
                request.readable()
            );
        }
        let finals = BTreeMap::from([(1, (seen, final_state::items(&log.machine)))]);
        assert_eq!(final_state::check(&log.records, &finals), [], "seed {seed}");
    }
    assert!(served > 1000, "only {served} waiters were served");
}

const CONNECTION: ConnectionId = ConnectionId { node: 1, incarnation: 1, client: 7 };

/// Builds an operation of client 7. `sent` and `answered` are the applied indexes at its invocation
/// and return.
fn operation(request: Request, outcome: Outcome, sent: u64, answered: u64) -> Operation {
    Operation {
        client: "c1".into(),
        connection: CONNECTION,
        request,
        invoked: Duration::from_secs(sent),
        applied_at_invocation: sent,
        returned: Some(Duration::from_millis(answered * 1000 + 500)),
        applied_at_return: answered,
        outcome,
    }
}

fn set(value: &[u8]) -> Request {
    Request::command([b"SET", b"k", value])
}

fn get(value: &[u8], sent: u64, answered: u64) -> Operation {
    let reply = Outcome::Reply(Value::Bulk(value.to_vec()));
    operation(Request::command([b"GET", b"k"]), reply, sent, answered)
}

fn violated_check(operations: &[Operation], log: &TestLog) -> Option<&'static str> {
    log::check(operations, &log.records, UNBOUNDED).first().map(|violation| violation.check)
}

fn ok() -> Outcome {
    Outcome::Reply(Value::ok())
}

/// Entries 2 and 3 set `k` to 1 and to 2.
fn two_sets() -> (TestLog, Operation, Operation) {
    let mut log = TestLog::new();
    log.request(7, &set(b"1"));
    log.request(7, &set(b"2"));
    (log, operation(set(b"1"), ok(), 1, 2), operation(set(b"2"), ok(), 2, 3))
}

/// Each kind of defect is reported by the expected checker, and a valid history passes.
#[test]
fn invalid_write_history_is_detected() {
    let (log, first, second) = two_sets();
    let both = [first.clone(), second.clone()];
    assert_eq!(violated_check(&both, &log), None);
    let lost = operation(set(b"3"), ok(), 3, 4);
    assert_eq!(violated_check(&[first.clone(), second.clone(), lost], &log), Some("durability"));
    assert_eq!(violated_check(std::slice::from_ref(&first), &log), Some("exactly-once"));
    let with = |outcome: Outcome, sent, answered| {
        violated_check(&[first.clone(), operation(set(b"2"), outcome, sent, answered)], &log)
    };
    assert_eq!(with(Outcome::NotApplied("TRYAGAIN".into()), 2, 3), Some("not-applied"));
    assert_eq!(with(Outcome::Reply(Value::Nil), 2, 3), Some("replies"));
    assert_eq!(with(ok(), 3, 4), Some("real-time"), "sent after it was applied");
    assert_eq!(with(ok(), 2, 2), Some("real-time"), "answered before it was applied");
    assert_eq!(with(Outcome::Unknown("UNKNOWN".into()), 2, 2), None, "it may be applied later");
    let other_client = Operation { connection: ConnectionId { client: 8, ..CONNECTION }, ..second };
    assert_eq!(violated_check(&[first, other_client], &log), Some("exactly-once"));
}

/// A read must match a state between the last one acknowledged before the read and the last one
/// applied when it returned. It must not return an older state than an earlier read did.
#[test]
fn invalid_read_history_is_detected() {
    let (log, first, second) = two_sets();
    let with = |reads: &[Operation]| {
        let other = ConnectionId { client: 8, ..CONNECTION };
        let reads = reads.iter().map(|read| Operation { connection: other, ..read.clone() });
        let mut all: Vec<Operation> =
            [first.clone(), second.clone()].into_iter().chain(reads).collect();
        all.sort_by_key(|operation| operation.invoked);
        violated_check(&all, &log)
    };
    assert_eq!(with(&[get(b"1", 2, 2)]), None);
    assert_eq!(with(&[get(b"1", 2, 3)]), None, "the second write was in flight");
    assert_eq!(with(&[get(b"2", 2, 3)]), None);
    assert_eq!(with(&[get(b"1", 4, 4)]), Some("stale-read"));
    assert_eq!(with(&[get(b"2", 1, 2)]), Some("replies"), "the value had not been written yet");
    assert_eq!(with(&[get(b"7", 4, 4)]), Some("replies"));
    let early = Operation { returned: Some(Duration::from_millis(2100)), ..get(b"2", 2, 3) };
    let late = Operation { invoked: Duration::from_millis(2200), ..get(b"1", 2, 3) };
    assert_eq!(with(&[early, late]), Some("stale-read"), "the later read returns an older value");
}

#[test]
fn unlogged_no_op_is_checked_as_a_read() {
    let (log, first, second) = two_sets();
    let with = |args: &[&[u8]], reply: Value, at: u64| {
        let request = Request::Command(args.iter().map(|arg| arg.to_vec()).collect());
        let no_op = operation(request, Outcome::Reply(reply), at, at);
        let no_op = Operation { connection: ConnectionId { client: 8, ..CONNECTION }, ..no_op };
        let mut all = [first.clone(), second.clone(), no_op];
        all.sort_by_key(|operation| operation.invoked);
        violated_check(&all, &log)
    };
    assert_eq!(with(&[b"SET", b"k", b"3", b"NX"], Value::Nil, 4), None);
    assert_eq!(
        with(&[b"SET", b"k", b"3", b"NX"], Value::Nil, 1),
        Some("replies"),
        "the key did not exist yet"
    );
    assert_eq!(with(&[b"SET", b"other", b"3", b"NX"], Value::ok(), 4), Some("durability"));
    assert_eq!(with(&[b"DEL", b"k"], Value::Int(0), 1), None);
    assert!(matches!(with(&[b"DEL", b"k"], Value::Int(0), 4), Some("stale-read" | "replies")));
    assert_eq!(with(&[b"DEL", b"k"], Value::Int(1), 4), Some("durability"));
}

/// A read between two identical no-ops reveals which of them was logged.
#[test]
fn either_of_two_identical_no_ops_may_be_logged() {
    let (mut log, first, second) = two_sets();
    let delete = || Request::command([b"DEL", b"other"]);
    log.request(7, &delete());
    log.request(8, &set(b"3"));
    let no_op = || operation(delete(), Outcome::Reply(Value::Int(0)), 3, 5);
    let connection = ConnectionId { client: 8, ..CONNECTION };
    let third = Operation { connection, ..operation(set(b"3"), ok(), 4, 5) };
    for seen in [b"2", b"3"] {
        let all = [first.clone(), second.clone(), no_op(), get(seen, 3, 5), no_op(), third.clone()];
        assert_eq!(violated_check(&all, &log), None);
    }
}

/// A stale read may miss other clients' writes, but it must not return a state older than one that
/// its own connection has already seen.
#[test]
fn stale_reads_are_monotonic_per_connection() {
    let (log, first, second) = two_sets();
    let stale = |value: &[u8], sent, answered| {
        let request = Request::Stale(argv([b"GET", b"k"]));
        Operation { request, ..get(value, sent, answered) }
    };
    let with = |reads: &[Operation]| {
        let other = ConnectionId { client: 8, ..CONNECTION };
        let reads = reads.iter().map(|read| Operation { connection: other, ..read.clone() });
        let all: Vec<Operation> =
            [first.clone(), second.clone()].into_iter().chain(reads).collect();
        violated_check(&all, &log)
    };
    assert_eq!(with(&[stale(b"1", 4, 4)]), None, "a stale read may miss other clients' writes");
    assert_eq!(with(&[stale(b"1", 4, 4), stale(b"2", 4, 4)]), None);
    assert_eq!(with(&[stale(b"2", 4, 4), stale(b"1", 4, 4)]), Some("stale-read"));
    assert_eq!(
        with(&[stale(b"1", 4, 4), get(b"1", 4, 4)]),
        Some("stale-read"),
        "a normal read must not be stale"
    );
    assert_eq!(with(&[stale(b"7", 4, 4)]), Some("replies"));
    let same_connection = [first.clone(), second.clone(), stale(b"1", 4, 4)];
    assert_eq!(
        violated_check(&same_connection, &log),
        Some("stale-read"),
        "the same connection has written since"
    );
}

/// The first of two identical reads may run immediately, while the second is logged with the
/// following write.
#[test]
fn last_of_identical_reads_is_the_logged_one() {
    let mut log = TestLog::new();
    log.request(7, &set(b"1"));
    log.batch(7, &[Request::command([b"GET", b"k"]), set(b"2")]);
    let stale = Operation { request: Request::Stale(argv([b"GET", b"k"])), ..get(b"1", 2, 3) };
    let (first, second) = (operation(set(b"1"), ok(), 1, 2), operation(set(b"2"), ok(), 2, 3));
    assert_eq!(violated_check(&[first, stale, get(b"1", 2, 3), second], &log), None);
}

#[test]
fn read_may_see_a_concurrent_step_of_wall_time() {
    let mut log = TestLog::new();
    let set = Request::command([b"SET", b"k", b"1", b"PX", b"3000"]);
    log.request(7, &set);
    log.wall_offset = WallOffset(500);
    log.append(&entry::encode_register(2, 1, ""));
    let with = |deadline, answered| {
        let reply = Outcome::Reply(Value::Int(deadline));
        let read = operation(Request::command([b"PEXPIRETIME", b"k"]), reply, 2, answered);
        violated_check(&[operation(set.clone(), ok(), 1, 2), read], &log)
    };
    assert_eq!(with(4000, 3), None);
    assert_eq!(with(4500, 3), None);
    assert_eq!(with(4500, 2), Some("replies"), "the step had not been applied yet");
}

/// With bounded clocks, a key that expired long ago must be absent, and PTTL must not be far too
/// low.
#[test]
fn expiry_is_checked_against_real_time() {
    let with = |request: Request, reply: Value, seconds: u64, bounded_clocks| {
        let mut log = TestLog::starting_at(EPOCH_MS + 1000);
        log.stamp = EPOCH_MS + 2000;
        let set = Request::command([b"SET", b"k", b"1", b"PX", b"3000"]);
        log.request(7, &set);
        let read = Operation {
            invoked: Duration::from_secs(seconds),
            returned: Some(Duration::from_millis(seconds * 1000 + 100)),
            ..operation(request, Outcome::Reply(reply), 2, 2)
        };
        let operations = [operation(set, ok(), 1, 2), read];
        let clocks = if bounded_clocks {
            ClockModel::Bounded { lag_ms: steadfast_sim::check::log_time::LAG_MS }
        } else {
            UNBOUNDED
        };
        let found = log::check(&operations, &log.records, clocks);
        found.first().map(|violation| violation.check)
    };
    let get = || Request::command([b"GET", b"k"]);
    let value = || Value::Bulk(b"1".to_vec());
    assert_eq!(with(get(), value(), 3, true), None);
    assert_eq!(with(get(), value(), 20, false), None);
    assert_eq!(with(get(), value(), 20, true), Some("expiry"));
    let pttl = || Request::command([b"PTTL", b"k"]);
    assert_eq!(with(pttl(), Value::Int(1950), 3, true), None);
    assert_eq!(with(pttl(), Value::Int(1500), 3, false), None);
    assert_eq!(with(pttl(), Value::Int(1500), 3, true), Some("expiry"));
    assert_eq!(with(pttl(), Value::Int(3001), 3, true), Some("replies"));
}

/// A read sees the earlier writes of its connection, but not the later ones.
#[test]
fn a_write_must_not_overtake_a_read() {
    let (log, first, second) = two_sets();
    let pipelined = |value: &[u8]| {
        let read = Operation { applied_at_return: 3, ..get(value, 1, 3) };
        violated_check(&[first.clone(), read, second.clone()], &log)
    };
    assert_eq!(pipelined(b"1"), None);
    assert_eq!(pipelined(b"2"), Some("replies"));
}

/// Either of two identical requests with unknown outcomes may be the logged one, so neither
/// constrains a read between them. Found by seed 921 at commit 3efc3d6.
#[test]
fn unknown_outcome_does_not_constrain_the_order() {
    let mut log = TestLog::new();
    log.request(7, &set(b"1"));
    log.request(7, &Request::command([b"GET", b"k"]));
    let first = operation(set(b"1"), ok(), 1, 2);
    let unknown = |sent, answered| {
        let outcome = Outcome::Unknown("UNKNOWN".into());
        operation(Request::command([b"GET", b"k"]), outcome, sent, answered)
    };
    let history = |between| [first.clone(), unknown(2, 2), between, unknown(2, 3)];
    assert_eq!(violated_check(&history(get(b"1", 2, 2)), &log), None);
    assert_eq!(violated_check(&history(get(b"7", 2, 2)), &log), Some("replies"));
}

#[test]
fn exec_aborts_exactly_when_a_watched_key_changed() {
    let table: [(&[u8], u64, bool, Option<&str>); 4] = [
        (b"k", 1, true, Some("watch")),
        (b"k", 1, false, None),
        (b"q", 1, true, None),
        (b"k", 2, false, Some("watch")), // it was watched after the change
    ];
    for (key, watched_at, ran, expected_check) in table {
        let mut log = TestLog::new();
        log.request(8, &set(b"1"));
        let exec = Request::Transaction(vec![argv([b"SET", b"z", b"1"])]);
        if ran {
            log.request(7, &exec);
        } else {
            log.aborted(7, key, &exec);
        }
        let writer = ConnectionId { client: 8, ..CONNECTION };
        let reply = if ran { Value::Array(vec![Value::ok()]) } else { Value::Nil };
        let mut operations = [
            operation(Request::command([b"WATCH", key]), ok(), watched_at, watched_at),
            Operation {
                connection: writer,
                returned: Some(Duration::from_millis(1500)),
                ..operation(set(b"1"), ok(), 1, 2)
            },
            operation(exec, Outcome::Reply(reply), 2, 3),
        ];
        operations.sort_by_key(|operation| operation.invoked);
        let found = violated_check(&operations, &log);
        assert_eq!(found, expected_check, "{} {watched_at} {ran}", key.escape_ascii());
    }
}

impl TestLog {
    /// Logs a transaction whose WATCH precondition always fails, whatever the key.
    fn aborted(&mut self, client: u64, key: &[u8], request: &Request) {
        let watched = entry::WatchedKey { db: 0, present: true, revision: 0, key: key.to_vec() };
        let calls: Vec<_> = request.calls().iter().map(|call| (0, call.clone())).collect();
        let mut batch = Vec::new();
        entry::push_transaction(&mut batch, client, UnixMillis(u64::MAX), &[watched], &calls);
        self.sequence += 1;
        self.append(&entry::encode_proposal(1, 1, self.sequence, BatchPart::Whole, &batch));
    }
}

/// A checker that treats unknown outcomes as not applied contradicts the log checker.
#[test]
fn checker_disagreement_is_detected() {
    let mut log = TestLog::new();
    log.request(7, &set(b"1"));
    let unknown = operation(set(b"1"), Outcome::Unknown("UNKNOWN".into()), 1, 2);
    let operations = [unknown, get(b"1", 2, 2)];
    let log_violations = || log::check(&operations, &log.records, UNBOUNDED);
    assert_eq!(CheckerResults::of(&operations, log_violations(), false).into_violations(), []);
    let found = CheckerResults::of(&operations, log_violations(), true).into_violations();
    let checks: Vec<&str> = found.iter().map(|violation| violation.check).collect();
    assert_eq!(checks, ["linearizable", "checker-disagreement"]);
}

#[test]
fn model_gives_no_job_to_a_closed_connection() {
    let (mut push, mut close, latest) = (Vec::new(), Vec::new(), UnixMillis(u64::MAX));
    entry::push_command(&mut push, 2, latest, 0, &[b"RPUSH", b"queue:a", b"job"]);
    entry::push_unblock(&mut close, 1, latest, 1, UnblockMode::Disconnected);
    let is_queued = |batches: &[&[u8]]| {
        let mut log = TestLog::new();
        log.send(1, &[Request::command([b"BLPOP", b"queue:a", b"0"])]);
        for (sequence, batch) in (2..).zip(batches) {
            log.append(&entry::encode_proposal(1, 1, sequence, BatchPart::Whole, batch));
        }
        log.replayed().items_at(u64::MAX).contains_key(&b"queue:a"[..])
    };
    assert!(is_queued(&[&[&push[..], &close].concat()]));
    assert!(is_queued(&[&[&close[..], &push].concat()]));
    assert!(!is_queued(&[&push, &close]), "the end was not known yet");
}

#[test]
fn lock_for_a_client_of_an_earlier_process_is_detected() {
    let found = |term: u64| {
        let mut log = TestLog::new();
        log.send(1, &[Request::command([b"BSETNX", b"lock", b"holder", b"10", b"0"])]);
        log.send(2, &[Request::command([b"BSETNX", b"lock", b"waiter", b"10", b"0"])]);
        log.stamp += 10;
        log.append(&entry::encode_register(2, 1, ""));
        log.records.last_entry().expect("the log has entries").get_mut().term = term;
        let restarts = BTreeMap::from([((1, 1), Duration::ZERO)]);
        departures::check(&log.records, &[], &restarts).pop().map(|it| it.check)
    };
    assert_eq!(found(1), None, "the entry is from before the restart");
    assert_eq!(found(2), Some("departures"));
}

/// Regression test for swarm seed 5149, in which an eviction reached the log after its deadline.
#[test]
fn model_ignores_a_late_eviction() {
    let keys_after_eviction = |latest: u64| {
        let (mut log, mut batch) = (TestLog::new(), Vec::new());
        log.request(1, &Request::command([b"SET", b"a", b"1"]));
        let victims = KeyList::new(0, [(&b"a"[..], log.machine.revision())].into_iter());
        Control::Evict(victims).push(&mut batch, entry::INTERNAL_CLIENT, UnixMillis(latest));
        log.append(&entry::encode_proposal(1, 1, 2, BatchPart::Whole, &batch));
        log.replayed().items_at(u64::MAX).len()
    };
    assert_eq!([1000, 999].map(keys_after_eviction), [0, 1]);
}

/// Regression test for seed 1799219816617 of the `moves` scenario, in which a leader of the
/// configuration shard fetched definitions that it had not applied yet.
#[test]
fn model_of_the_configuration_shard_ignores_an_old_copy_of_the_definitions() {
    let mut log = TestLog::new();
    let run = |log: &mut TestLog, line: &str| {
        let reply = log.request(1, &Request::Command(line.split(' ').map(Vec::from).collect()));
        assert!(!reply.is_error(""), "{line}: {reply:?}");
    };
    log.control(&Control::NameShard("a".into()));
    run(&mut log, "CLUSTER ASSIGN a 0 0 16383 -");
    log.stamp += 1;
    run(&mut log, "QUEUE SET q* RETRIES 1");
    let old = log.machine.shared_definitions();
    run(&mut log, "QUEUE SET q* TIMEOUT 200");
    let old = DefinitionsCopy { version: old.version, bytes: old.bytes.into() };
    log.control(&Control::InstallDefinitions(old));

    run(&mut log, "RPUSH q job");
    run(&mut log, "BLPOP q 0");
    log.stamp += 200;
    assert_eq!(log.request(1, &Request::command([b"LLEN", b"q"])), Value::Int(1));
    assert_eq!(log.replayed().items_at(u64::MAX).len(), 1, "the job has timed out");
}

/// Regression test for swarm seed 1910, in which a smaller node had no room for the stream of a feed.
#[test]
fn feed_whose_stream_is_left_out_must_be_empty() {
    let with_feed = |commands: &[Request]| {
        let mut log = TestLog::new();
        log.request(1, &Request::command([b"FEED", b"SET", b"feed", b"CHANNELS", b"*"]));
        commands.iter().for_each(|command| drop(log.request(1, command)));
        log
    };
    let publish = [Request::command([b"PUBLISH", b"news", b"1"])];
    let source = with_feed(&publish);
    let is_accepted = |restored: TestLog, is_left_out: bool| {
        let mut stats = ImportStats::default();
        if is_left_out {
            let stream = report::KeyList { count: 1, names: vec![(0, "feed".to_owned())] };
            stats.left_out.insert(LeftOut::NoRoom, stream);
        } else {
            stats.keys = 1;
        }
        restore::check_backup(&source.records, &source.machine, &restored.machine, &stats, true)
            .is_none()
    };
    assert!(is_accepted(with_feed(&[]), true));
    assert!(is_accepted(with_feed(&publish), false));
    assert!(!is_accepted(with_feed(&[]), false), "the report hides a loss");
    assert!(!is_accepted(with_feed(&publish), true), "the report names a restored key");
    let empty_string = [Request::command([&b"SET"[..], b"feed", b""])];
    assert!(!is_accepted(with_feed(&empty_string), true), "the key is not a stream");
}
