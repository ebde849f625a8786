//! Streams of random commands. Two state machines apply each stream and must agree, even if one is restored from a snapshot on the way.
//! The ignored tests also compare the replies with Redis 7.4, apart from the exceptions in `judge.rs`.
//! A failing stream is shrunk and printed as a golden script.

use std::cell::RefCell;

use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use steadfast_core::commands::{FAMILIES, resolve};
use steadfast_generate::{
    Call, Dice, Step, Words, call, is_by_chance, is_dealt, is_ever_dealt, is_judged,
};
use steadfast_lua::Engine;

use crate::coverage::Coverage;
use crate::judge::{Check, EXCEPTIONS, checks, of_transaction};
use crate::redis::{Redis, Wire};
use crate::script::Answer;
use crate::stream::{Streams, golden, line};
use crate::twins::Twins;
use crate::world::{Net, START, words};

/// Steps of a stream: enough for collections to grow large.
const STEPS: usize = 3000;
/// Commands that are under way at a time.
const WINDOW: usize = 400;
/// How often each option and error text is met in a full run, at least.
const OFTEN: usize = 100;

/// A Redis, and what it still has to be asked.
struct Peer {
    redis: Redis,
    wire: Wire,
    db: u16,
    pending: Vec<(String, Words, Check)>,
}

impl Peer {
    fn start() -> Self {
        let mut redis = Redis::start_of("STEADFAST_REDIS");
        redis.set_clock(START);
        let wire = redis.connect();
        Self { redis, wire, db: 0, pending: Vec::new() }
    }

    /// As it was at first.
    fn reset(&mut self) {
        self.redis.set_clock(START);
        self.db = 0;
        self.pending.clear();
        for line in ["SELECT 0", "FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH"] {
            self.wire.ask(&words(line)).expect("Redis answers");
        }
    }

    fn expect(&mut self, db: u16, what: &str, asked: Vec<(Words, Check)>) {
        if self.db != db {
            self.db = db;
            let select = words(&format!("SELECT {db}"));
            self.pending.push((String::new(), select, Check::Shape(Answer::Simple(Vec::new()))));
        }
        self.pending.extend(asked.into_iter().map(|(argv, check)| (what.to_owned(), argv, check)));
    }

    /// Asks what is pending, and compares.
    fn settle(&mut self, scratch: &mut Twins) -> Result<(), String> {
        let pending = std::mem::take(&mut self.pending);
        self.wire.send(pending.iter().map(|(_, argv, _)| argv.as_slice())).expect("Redis listens");
        let answers: Vec<Answer> =
            pending.iter().map(|_| self.wire.answer().expect("Redis answers")).collect();
        for ((what, argv, check), theirs) in pending.iter().zip(answers) {
            if let Some(complaint) = check.complaint(&theirs, scratch) {
                return Err(format!("{what}\nas {}\n{complaint}", line(argv)));
            }
        }
        Ok(())
    }

    /// Time goes on here, too, and what is over goes at once, as it does with us: Redis counts it until it looks.
    fn advance(&mut self, now: u64) {
        self.redis.set_clock(now);
        for db in 0..steadfast_generate::DATABASES {
            self.wire.ask(&words(&format!("SELECT {db}"))).expect("Redis answers");
            self.wire.ask(&words("SCAN 0 COUNT 1000000")).expect("Redis answers");
        }
        self.wire.ask(&words(&format!("SELECT {}", self.db))).expect("Redis answers");
    }
}

/// Two machines, and Redis beside them.
struct Run<'a> {
    twins: Twins,
    scratch: Twins,
    peer: Option<&'a mut Peer>,
    coverage: Coverage,
}

impl Run<'_> {
    fn step(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Ask(db, call) => {
                let ours = self.ask(*db, call);
                if let Some(peer) = &mut self.peer {
                    peer.expect(*db, &line(&call.argv), checks(&self.twins, *db, call, &ours));
                }
            }
            Step::Exec(db, calls) => {
                let queued: Vec<(u16, Words)> =
                    calls.iter().map(|call| (*db, call.argv.clone())).collect();
                let ours = Answer::of(&self.twins.exec(&queued));
                if let Answer::Array(answers) = &ours {
                    calls.iter().zip(answers).for_each(|(call, it)| self.coverage.add(call, it));
                }
                if let Some(peer) = &mut self.peer {
                    peer.expect(*db, "a transaction", of_transaction(calls, ours));
                }
            }
            Step::Advance(millis) => {
                self.settle()?;
                self.twins.advance(*millis);
                if let Some(peer) = &mut self.peer {
                    peer.advance(self.twins.world.now);
                }
            }
        }
        if self.peer.as_ref().is_some_and(|peer| peer.pending.len() >= WINDOW) {
            self.settle()?;
        }
        Ok(())
    }

    /// What the machines answer: the same from the log and from what is applied.
    fn ask(&mut self, db: u16, call: &Call) -> Answer {
        let ours = Answer::of(&self.twins.ask_in(db, &call.argv));
        let words: Vec<&[u8]> = call.argv.iter().map(Vec::as_slice).collect();
        let is_read = resolve(&words).is_ok_and(|spec| spec.handler.reader(&words).is_some());
        // Only one of the twins runs the reads in the log, so their idle times differ.
        if is_read
            && !is_by_chance(call.spec.name)
            && !call.argv.iter().any(|word| word.eq_ignore_ascii_case(b"IDLETIME"))
        {
            assert_eq!(self.twins.read(db, &call.argv), ours, "read and applied differ");
        }
        self.coverage.add(call, &ours);
        ours
    }

    fn settle(&mut self) -> Result<(), String> {
        self.peer.as_mut().map_or(Ok(()), |peer| peer.settle(&mut self.scratch))
    }
}

/// Runs a stream; answers what there was, or the first difference.
fn run(steps: &[Step], mut peer: Option<&mut Peer>) -> Result<Coverage, String> {
    if let Some(peer) = &mut peer {
        peer.reset();
    }
    let twins = Twins::with(|| Net::around(|| Box::new(Engine::new())));
    let mut run = Run { twins, scratch: Twins::new(), peer, coverage: Coverage::default() };
    for (at, step) in steps.iter().enumerate() {
        run.step(step)?;
        if at % 1000 == 999 {
            run.twins.restore();
        }
    }
    run.settle()?;
    run.twins.restore();
    run.twins.assert_sound();
    let statistics = run.twins.world.machine.statistics();
    run.coverage.expired_fields = statistics.expired_fields;
    Ok(run.coverage)
}

/// Runs streams of so many calls together; answers what there was, or shows the first that fails, cut down.
fn run_all(
    calls: usize,
    are_judged: bool,
    run: impl Fn(&[Step]) -> Result<Coverage, String>,
) -> Coverage {
    let config = Config {
        cases: u32::try_from(calls / STEPS + 1).expect("streams are few"),
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..Config::default()
    };
    let total = RefCell::new(Coverage::default());
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let streams = Streams { steps: STEPS, are_judged };
    let outcome = TestRunner::new_with_rng(config, rng).run(&streams, |steps| {
        total.borrow_mut().absorb(run(&steps).map_err(TestCaseError::fail)?);
        Ok(())
    });
    if let Err(TestError::Fail(why, steps)) = outcome {
        panic!("{why}\n\nAs a golden script:\n\n{}", golden(&steps));
    }
    outcome.expect("no stream is rejected");
    total.into_inner()
}

/// The replicas agree on what Redis 7.4 can't judge as well: commands that came later, which do something, and scans from the middle.
#[test]
fn newer_commands_and_cursors_are_answered_alike() {
    let total = run_all(12_000, false, |steps| run(steps, None));
    let newer = FAMILIES
        .iter()
        .flat_map(|family| family.commands)
        .filter(|it| !is_judged(it) && is_ever_dealt(it.name, ""));
    let failed: Vec<_> = newer.filter(|it| !total.succeeded.contains(it.name)).collect();
    assert!(failed.is_empty(), "these never succeeded: {failed:#?}");
    assert!(total.expired_fields > 50, "only {} fields have ended", total.expired_fields);
}

/// Runs about `calls` commands that Redis 7.4 has, on `peer` too if there is one. Most of the commands must succeed.
fn run_redis_commands(calls: usize, peer: Option<Peer>) -> Coverage {
    let peer = RefCell::new(peer);
    let total = run_all(calls, true, |steps| run(steps, peer.borrow_mut().as_mut()));
    assert!(total.good * 10 > total.calls * 6, "{} of {} succeeded", total.good, total.calls);
    total
}

#[test]
fn replicas_agree_on_random_commands() {
    run_redis_commands(8000, None);
}

#[test]
#[ignore = "needs a real Redis"]
fn random_commands_match_redis() {
    run_redis_commands(30_000, Some(Peer::start()));
}

/// The run is long enough to cover every option and every error text many times.
#[test]
#[ignore = "long; needs a real Redis"]
fn long_million_random_commands_match_redis() {
    let total = run_redis_commands(1_300_000, Some(Peer::start()));
    println!("{} commands, {} succeeded", total.calls, total.good);
    let lines = total.lines();
    lines.iter().for_each(|(what, count)| println!("{count:8} {what}"));
    let seldom: Vec<_> = lines.iter().filter(|(_, count)| *count < OFTEN).collect();
    assert!(seldom.is_empty(), "met less than {OFTEN} times: {seldom:#?}");
}

/// The next of some numbers that have nothing in common (SplitMix64).
pub fn spread(number: &mut u64) -> u64 {
    *number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *number;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The generator can read the syntax of every command in the table.
#[test]
fn every_command_can_be_drawn() {
    let mut number = 0;
    let mut source = || spread(&mut number);
    let mut dice = Dice::new(&mut source);
    for spec in FAMILIES.iter().flat_map(|family| family.commands) {
        for _ in 0..if is_dealt(spec.name, "") { 300 } else { 0 } {
            assert_eq!(call(&mut dice, spec).spec.name, spec.name);
        }
    }
}

/// What differs from Redis is little, and is about commands that there are.
#[test]
fn exceptions_are_few_and_true() {
    assert!(EXCEPTIONS.len() <= 27);
    for (name, ..) in EXCEPTIONS {
        assert!(*name == "*" || steadfast_core::commands::lookup(name.as_bytes()).is_some());
    }
}
