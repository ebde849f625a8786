//! Tests streams of random commands. Two state machines apply each stream and must agree, even if
//! one is restored from a snapshot along the way. The ignored tests also compare the replies with
//! Redis 7.4, apart from the exceptions in `checker.rs`. A failing stream is shrunk and printed as
//! a golden script.

use std::cell::RefCell;

use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use steadfast_core::commands::{FAMILIES, resolve};
use steadfast_generate::{
    Argv, Call, GeneratorRng, Step, call, has_random_reply, is_generated, is_generated_for_redis,
    is_redis_comparable,
};
use steadfast_lua::LuaEngine;

use crate::checker::{EXCEPTIONS, Expectation, expectations, transaction_expectations};
use crate::command_stream::{StreamStrategy, format_command, format_golden_script};
use crate::coverage::Coverage;
use crate::redis::{Redis, RedisConnection};
use crate::replica_pair::ReplicaPair;
use crate::script::Resp2Reply;
use crate::world::{START, TestSandbox, split_args};

/// The length of a stream, enough for collections to grow large.
const STEPS: usize = 3000;
/// The number of commands that are sent to Redis in one pipeline.
const WINDOW: usize = 400;
/// How many times each option and error must occur in a full run.
const MIN_OCCURRENCES: usize = 100;

/// A Redis server and the commands that have yet to be sent to it.
struct RedisOracle {
    redis: Redis,
    connection: RedisConnection,
    db: u16,
    pending: Vec<(String, Argv, Expectation)>,
}

impl RedisOracle {
    fn start() -> Self {
        let mut redis = Redis::start_with_fake_clock("STEADFAST_REDIS");
        redis.set_clock(START);
        let connection = redis.connect();
        Self { redis, connection, db: 0, pending: Vec::new() }
    }

    /// Resets the server to its initial state.
    fn reset(&mut self) {
        self.redis.set_clock(START);
        self.db = 0;
        self.pending.clear();
        for line in ["SELECT 0", "FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH"] {
            self.connection.query(&split_args(line)).expect("Redis should reply");
        }
    }

    fn expect(&mut self, db: u16, description: &str, expectations: Vec<(Argv, Expectation)>) {
        if self.db != db {
            self.db = db;
            let select = split_args(&format!("SELECT {db}"));
            self.pending.push((
                String::new(),
                select,
                Expectation::SameShape(Resp2Reply::Simple(Vec::new())),
            ));
        }
        self.pending.extend(
            expectations.into_iter().map(|(argv, check)| (description.to_owned(), argv, check)),
        );
    }

    /// Sends the pending commands and checks their replies.
    fn verify_pending(&mut self, scratch: &mut ReplicaPair) -> Result<(), String> {
        let pending = std::mem::take(&mut self.pending);
        self.connection
            .send(pending.iter().map(|(_, argv, _)| argv.as_slice()))
            .expect("failed to send to Redis");
        let replies: Vec<Resp2Reply> = pending
            .iter()
            .map(|_| self.connection.read_reply().expect("Redis should reply"))
            .collect();
        for ((description, argv, check), redis_reply) in pending.iter().zip(replies) {
            if let Some(mismatch) = check.mismatch(&redis_reply, scratch) {
                return Err(format!("{description}\nsent as {}\n{mismatch}", format_command(argv)));
            }
        }
        Ok(())
    }

    /// Advances the server's clock, then scans every database, because Redis counts expired keys
    /// until they are accessed.
    fn advance(&mut self, now: u64) {
        self.redis.set_clock(now);
        for db in 0..steadfast_generate::DATABASES {
            self.connection
                .query(&split_args(&format!("SELECT {db}")))
                .expect("Redis should reply");
            self.connection.query(&split_args("SCAN 0 COUNT 1000000")).expect("Redis should reply");
        }
        self.connection
            .query(&split_args(&format!("SELECT {}", self.db)))
            .expect("Redis should reply");
    }
}

/// Runs a stream on two replicas and, optionally, on Redis.
struct StreamRunner<'a> {
    replicas: ReplicaPair,
    scratch: ReplicaPair,
    oracle: Option<&'a mut RedisOracle>,
    coverage: Coverage,
}

impl StreamRunner<'_> {
    fn step(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Command(db, call) => {
                let reply = self.apply_call(*db, call);
                if let Some(oracle) = &mut self.oracle {
                    oracle.expect(
                        *db,
                        &format_command(&call.argv),
                        expectations(&self.replicas, *db, call, &reply),
                    );
                }
            }
            Step::Exec(db, calls) => {
                let queued: Vec<(u16, Argv)> =
                    calls.iter().map(|call| (*db, call.argv.clone())).collect();
                let reply = Resp2Reply::from_reply(&self.replicas.exec(&queued));
                if let Resp2Reply::Array(replies) = &reply {
                    calls.iter().zip(replies).for_each(|(call, it)| self.coverage.add(call, it));
                }
                if let Some(oracle) = &mut self.oracle {
                    oracle.expect(*db, "a transaction", transaction_expectations(calls, reply));
                }
            }
            Step::Advance(millis) => {
                self.verify_pending()?;
                self.replicas.advance(*millis);
                if let Some(oracle) = &mut self.oracle {
                    oracle.advance(self.replicas.world.now);
                }
            }
        }
        if self.oracle.as_ref().is_some_and(|oracle| oracle.pending.len() >= WINDOW) {
            self.verify_pending()?;
        }
        Ok(())
    }

    /// Applies a call and returns its reply. A read-only command must get the same reply on the
    /// read path.
    fn apply_call(&mut self, db: u16, call: &Call) -> Resp2Reply {
        let reply = Resp2Reply::from_reply(&self.replicas.query_in(db, &call.argv));
        let args: Vec<&[u8]> = call.argv.iter().map(Vec::as_slice).collect();
        let is_read = resolve(&args).is_ok_and(|spec| spec.handler.reader(&args).is_some());
        // Only one replica executes the reads in the log, so the idle times differ.
        if is_read
            && !has_random_reply(call.spec.name)
            && !call.argv.iter().any(|arg| arg.eq_ignore_ascii_case(b"IDLETIME"))
        {
            assert_eq!(
                self.replicas.read(db, &call.argv),
                reply,
                "the read path and the log return different replies"
            );
        }
        self.coverage.add(call, &reply);
        reply
    }

    fn verify_pending(&mut self) -> Result<(), String> {
        self.oracle.as_mut().map_or(Ok(()), |oracle| oracle.verify_pending(&mut self.scratch))
    }
}

/// Runs a stream and returns its coverage, or the first difference.
fn run(steps: &[Step], mut oracle: Option<&mut RedisOracle>) -> Result<Coverage, String> {
    if let Some(redis) = &mut oracle {
        redis.reset();
    }
    let replicas = ReplicaPair::with(|| TestSandbox::new(|| Box::new(LuaEngine::new())));
    let mut run = StreamRunner {
        replicas,
        scratch: ReplicaPair::new(),
        oracle,
        coverage: Coverage::default(),
    };
    for (at, step) in steps.iter().enumerate() {
        run.step(step)?;
        if at % 1000 == 999 {
            run.replicas.restore_mirror();
        }
    }
    run.verify_pending()?;
    run.replicas.restore_mirror();
    run.replicas.assert_no_panics();
    let statistics = run.replicas.world.machine.statistics();
    run.coverage.expired_fields = statistics.expired_fields;
    Ok(run.coverage)
}

/// Runs streams with about `calls` steps in total and returns their coverage. Panics with the
/// shrunk stream on the first failure.
fn run_all(
    calls: usize,
    is_redis_compatible: bool,
    run: impl Fn(&[Step]) -> Result<Coverage, String>,
) -> Coverage {
    let config = Config {
        cases: u32::try_from(calls / STEPS + 1).expect("the number of streams fits in a u32"),
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..Config::default()
    };
    let total = RefCell::new(Coverage::default());
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let streams = StreamStrategy { steps: STEPS, is_redis_compatible };
    let outcome = TestRunner::new_with_rng(config, rng).run(&streams, |steps| {
        total.borrow_mut().merge(run(&steps).map_err(TestCaseError::fail)?);
        Ok(())
    });
    if let Err(TestError::Fail(reason, steps)) = outcome {
        panic!("{reason}\n\nAs a golden script:\n\n{}", format_golden_script(&steps));
    }
    outcome.expect("no stream is rejected");
    total.into_inner()
}

/// Covers what cannot be compared with Redis 7.4: newer commands, and scans that resume from a
/// cursor. Each newer command must succeed at least once.
#[test]
fn replicas_agree_on_newer_commands_and_cursors() {
    let total = run_all(15_000, false, |steps| run(steps, None));
    let newer = FAMILIES
        .iter()
        .flat_map(|family| family.commands)
        .filter(|it| !is_redis_comparable(it) && is_generated(it.name));
    let failed: Vec<_> = newer.filter(|it| !total.succeeded.contains(it.name)).collect();
    assert!(failed.is_empty(), "these never succeeded: {failed:#?}");
    assert!(total.expired_fields > 50, "only {} fields expired", total.expired_fields);
}

/// Runs about `calls` commands that Redis 7.4 supports, and compares with Redis if a server is
/// given. Most commands must succeed.
fn run_redis_commands(calls: usize, oracle: Option<RedisOracle>) -> Coverage {
    let redis = RefCell::new(oracle);
    let total = run_all(calls, true, |steps| run(steps, redis.borrow_mut().as_mut()));
    assert!(
        total.successes * 10 > total.calls * 6,
        "{} of {} succeeded",
        total.successes,
        total.calls
    );
    total
}

#[test]
fn replicas_agree_on_random_commands() {
    run_redis_commands(8000, None);
}

#[test]
#[ignore = "needs a real Redis"]
fn random_commands_match_redis() {
    run_redis_commands(30_000, Some(RedisOracle::start()));
}

/// The run is long enough to cover every option and every error text many times.
#[test]
#[ignore = "long; needs a real Redis"]
fn long_million_random_commands_match_redis() {
    let total = run_redis_commands(1_500_000, Some(RedisOracle::start()));
    println!("{} commands, {} succeeded", total.calls, total.successes);
    let lines = total.lines();
    lines.iter().for_each(|(description, count)| println!("{count:8} {description}"));
    let rare: Vec<_> = lines.iter().filter(|(_, count)| *count < MIN_OCCURRENCES).collect();
    assert!(rare.is_empty(), "occurred fewer than {MIN_OCCURRENCES} times: {rare:#?}");
}

/// Advances a SplitMix64 generator and returns its next number.
pub fn split_mix64(number: &mut u64) -> u64 {
    *number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *number;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The generator can parse the syntax of every command in the table.
#[test]
fn every_command_can_be_generated() {
    let mut number = 0;
    let mut source = || split_mix64(&mut number);
    let mut rng = GeneratorRng::new(&mut source);
    for spec in FAMILIES.iter().flat_map(|family| family.commands) {
        for _ in 0..if is_generated_for_redis(spec.name, "") { 300 } else { 0 } {
            assert_eq!(call(&mut rng, spec).spec.name, spec.name);
        }
    }
}

#[test]
fn exceptions_are_few_and_name_real_commands() {
    assert!(EXCEPTIONS.len() <= 27);
    for (name, ..) in EXCEPTIONS {
        assert!(*name == "*" || steadfast_core::commands::lookup(name.as_bytes()).is_some());
    }
}
