//! Tests random Lua programs. Two processes with different address layouts and script histories
//! must get the same reply, state and cost from each program. Programs with a defined result must
//! also match Redis 7.4.
//!
//! A failure prints the program and its seed. Every program starts from an empty state.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Command, Stdio};

use steadfast_generate::{GeneratorRng, lua_program};

use crate::random::split_mix64;
use crate::redis::Redis;
use crate::replica_pair::ReplicaPair;
use crate::script::Resp2Reply;
use crate::small_memory::{SmallMemoryEngine, with_script_memory};
use crate::world::{Argv, TestSandbox, World, split_args};

/// Set in the environment of the second process.
const SECOND_PROCESS: &str = "STEADFAST_TEST_SECOND_PROCESS";
/// Enough for almost every program that terminates.
const AMPLE_INSTRUCTIONS: u64 = 3_000_000;
const KEYS_AND_ARGUMENTS: &str = "2 first second argument 12";

fn new_sandbox() -> TestSandbox {
    TestSandbox::new(|| Box::new(SmallMemoryEngine::default()))
}

/// A random program, and how it is called.
struct Program {
    seed: u64,
    text: String,
    is_function: bool,
}

impl Program {
    fn new(seed: u64, is_defined: bool) -> Self {
        let mut state = seed;
        let mut source = || split_mix64(&mut state);
        let mut rng = if is_defined {
            GeneratorRng::new(&mut source)
        } else {
            GeneratorRng::unrestricted(&mut source)
        };
        Self { seed, text: lua_program(&mut rng), is_function: rng.one_in(5) }
    }

    /// Returns the setup commands and the command that runs the program.
    fn commands(&self) -> (Vec<Argv>, Argv) {
        let with_text = |line: &str, text: &str| [split_args(line), vec![text.into()]].concat();
        if !self.is_function {
            return (
                Vec::new(),
                [with_text("EVAL", &self.text), split_args(KEYS_AND_ARGUMENTS)].concat(),
            );
        }
        let library = format!(
            "#!lua name=random\nredis.register_function('program', function(KEYS, ARGV) {} end)",
            self.text
        );
        let call = split_args(&format!("FCALL program {KEYS_AND_ARGUMENTS}"));
        (vec![with_text("FUNCTION LOAD REPLACE", &library)], call)
    }

    /// Runs the program on an empty state, with the sandbox's engine.
    fn run(
        &self,
        sandbox: &mut TestSandbox,
        instructions: u64,
        memory_bytes: Option<usize>,
    ) -> ProgramOutcome {
        let mut world = World::with(std::mem::take(sandbox));
        let (preparations, command) = self.commands();
        world.run(0, &preparations);
        let budgets = format!("CONFIG SET script-instructions-max {instructions}");
        assert_eq!(world.query(&budgets), "Ok");
        world.set_capacity(8_000_000);
        let before = world.machine.work_instructions();
        let reply =
            with_script_memory(memory_bytes, || world.run(0, &[command])).replies().concat();
        let cost = world.machine.work_instructions() - before;
        let outcome = ProgramOutcome { cost, digest: world.machine.digest(), reply };
        assert_eq!(world.machine.statistics().contained_panics, 0, "{self}");
        if outcome.is_stopped() {
            let keys = world.machine.memory_stats().keys;
            assert_eq!(keys, 0, "a stopped script left keys behind: {outcome:?}\n{self}");
        }
        *sandbox = world.sandbox;
        outcome
    }
}

impl std::fmt::Display for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let command = if self.is_function { "FCALL" } else { "EVAL" };
        write!(f, "seed {}, {command} with {KEYS_AND_ARGUMENTS}:\n{}", self.seed, self.text)
    }
}

/// The results that must be equal on all replicas.
#[derive(Debug)]
#[expect(dead_code, reason = "the processes compare the `Debug` text, which includes the digest")]
struct ProgramOutcome {
    cost: u64,
    digest: u128,
    reply: String,
}

impl ProgramOutcome {
    fn is_out_of_instructions(&self) -> bool {
        self.reply.starts_with("-ERR") && self.reply.contains("budget of instructions")
    }

    fn is_out_of_memory(&self) -> bool {
        self.reply.starts_with("-OOM")
    }

    fn is_stopped(&self) -> bool {
        self.is_out_of_instructions() || self.is_out_of_memory()
    }

    /// Returns the numbers of successful and failed steps, if the program finished.
    fn steps(&self) -> Option<(u64, u64)> {
        let mut numbers = self.reply.strip_prefix('[')?.split(' ');
        let mut next = || numbers.next()?.strip_prefix(':')?.parse().ok();
        Some((next()?, next()?))
    }
}

/// Runs a seed's program with ample budgets. Half of the programs run again with a budget that may
/// run out at any point.
fn run_seed(seed: u64, sandbox: &mut TestSandbox) -> (Program, Vec<ProgramOutcome>) {
    let mut state = !seed;
    let mut source = || split_mix64(&mut state);
    let mut rng = GeneratorRng::new(&mut source);
    let is_defined = rng.one_in(4);
    let program = Program::new(seed, is_defined);
    let ample = program.run(sandbox, AMPLE_INSTRUCTIONS, None);
    assert!(!ample.reply.starts_with("-ERR Error compiling"), "{ample:?}\n{program}");
    let limited = match rng.below(4) {
        0 => program.run(sandbox, 1 + rng.below(ample.cost as usize) as u64, None),
        1 => {
            let scale = 65_536 << rng.below(4);
            let limited = program.run(sandbox, AMPLE_INSTRUCTIONS, Some(rng.below(scale)));
            if !is_defined {
                // With less memory, the garbage collector runs at different times, and this program
                // could observe the difference.
                return (program, vec![ample, limited]);
            }
            limited
        }
        _ => return (program, vec![ample]),
    };
    assert!(
        limited.is_stopped() || limited.reply == ample.reply,
        "a budget changed the reply instead of stopping the script:\n{ample:?}\n{limited:?}\n{program}"
    );
    (program, vec![ample, limited])
}

/// Prints one line of outcomes per seed. Between seeds, it perturbs the heap and the engine's
/// history.
fn run_as_second_process(seeds: Range<u64>) {
    let mut state = u64::from(std::process::id());
    let mut source = || split_mix64(&mut state);
    let mut rng = GeneratorRng::new(&mut source);
    let (mut sandbox, mut blocks) = (new_sandbox(), vec![Vec::<u8>::new(); 500]);
    for seed in seeds {
        for _ in 0..20 {
            let (at, scale) = (rng.below(blocks.len()), 32 << rng.below(14));
            blocks[at] = Vec::with_capacity(rng.below(scale));
        }
        match rng.below(12) {
            0 => sandbox = new_sandbox(),
            1 => drop(run_seed(seed, &mut sandbox)),
            2..=4 => drop(run_seed(rng.next_u64(), &mut sandbox)),
            _ => {}
        }
        let line = format!("{:?}\n", run_seed(seed, &mut sandbox).1);
        // The test harness writes to stdout. A panic message also goes to stderr, where the first
        // process reports it.
        io::stderr().write_all(line.as_bytes()).expect("failed to write to the first process");
    }
}

/// Statistics on how far the programs ran.
#[derive(Debug, Default)]
struct ProgramStats {
    programs: u64,
    finished: u64,
    passed_steps: u64,
    failed_steps: u64,
    out_of_instructions: u64,
    out_of_memory: u64,
}

impl ProgramStats {
    fn add(&mut self, outcomes: &[ProgramOutcome]) {
        self.programs += 1;
        if let Some((passed, failed)) = outcomes[0].steps() {
            self.finished += 1;
            self.passed_steps += passed;
            self.failed_steps += failed;
        }
        for outcome in &outcomes[1..] {
            self.out_of_instructions += u64::from(outcome.is_out_of_instructions());
            self.out_of_memory += u64::from(outcome.is_out_of_memory());
        }
    }

    /// Asserts that the programs ran far enough. Programs that failed early would agree without
    /// proving anything.
    fn assert_ran_far_enough(&self) {
        eprintln!("{self:?}");
        assert!(self.finished * 10 > self.programs * 8, "{self:?}");
        assert!(self.passed_steps > self.programs * 10, "{self:?}");
        assert!(self.failed_steps * 5 < self.passed_steps, "{self:?}");
        assert!(self.out_of_instructions * 8 > self.programs, "{self:?}");
        assert!(self.out_of_memory * 16 > self.programs, "{self:?}");
    }
}

/// Runs the seeds in this process and in a second one, and compares the outcomes. The second
/// process runs the test named `test` from this binary.
fn compare_two_processes(test: &str, seeds: Range<u64>) {
    if env::var_os(SECOND_PROCESS).is_some() {
        return run_as_second_process(seeds);
    }
    let mut second = Command::new(env::current_exe().expect("the test binary has a path"))
        .args(["--exact", &format!("programs::{test}"), "--include-ignored", "--nocapture"])
        .env(SECOND_PROCESS, "1")
        // glibc fills newly allocated and freed memory with a pattern, so reading either changes
        // the result
        .env("MALLOC_PERTURB_", "165")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the test binary can be started");
    let mut lines = BufReader::new(second.stderr.take().expect("stderr is piped")).lines();
    let mut next_line = || lines.next().map(|line| line.expect("the output is text"));
    let (mut sandbox, mut stats) = (new_sandbox(), ProgramStats::default());
    for seed in seeds {
        let remote = next_line().unwrap_or_default();
        if !remote.starts_with("[ProgramOutcome") {
            let rest: Vec<String> = std::iter::from_fn(&mut next_line).collect();
            let (status, rest) = (second.wait(), rest.join("\n"));
            panic!("the second process failed at seed {seed} with {status:?}: {remote}\n{rest}");
        }
        let (program, outcomes) = run_seed(seed, &mut sandbox);
        let local = format!("{outcomes:?}");
        assert!(local == remote, "the processes differ:\n{local}\n{remote}\n{program}");
        stats.add(&outcomes);
    }
    assert!(second.wait().expect("failed to wait for the second process").success());
    stats.assert_ran_far_enough();
}

#[test]
fn two_processes_agree_on_random_programs() {
    compare_two_processes("two_processes_agree_on_random_programs", 0..400);
}

#[test]
#[ignore = "long"]
fn long_two_processes_agree_on_random_programs() {
    compare_two_processes("long_two_processes_agree_on_random_programs", 400..102_000);
}

/// Returns the innermost elements at which two replies first differ.
fn first_difference<'a>(
    steadfast_reply: &'a Resp2Reply,
    redis_reply: &'a Resp2Reply,
) -> (&'a Resp2Reply, &'a Resp2Reply) {
    let (Resp2Reply::Array(left), Resp2Reply::Array(right)) = (steadfast_reply, redis_reply) else {
        return (steadfast_reply, redis_reply);
    };
    let pairs = left.iter().zip(right).filter(|(left, right)| left != right);
    // Prefer a step's record to the failure count that precedes it, because it is more informative.
    let pair = pairs.min_by_key(|(left, _)| matches!(left, Resp2Reply::Int(_)));
    pair.map_or((steadfast_reply, redis_reply), |(left, right)| first_difference(left, right))
}

fn compare_with_redis(seeds: Range<u64>) {
    let mut redis = Redis::start();
    let mut connection = redis.connect();
    let collation =
        connection.query(&split_args("CONFIG SET locale-collate C")).expect("Redis should reply");
    assert_eq!(collation.show(), "OK");
    let mut replicas = ReplicaPair::with(new_sandbox);
    let (count, mut finished, mut differences) = (seeds.end - seeds.start, 0, Vec::new());
    for seed in seeds {
        let program = Program::new(seed, true);
        let (preparations, command) = program.commands();
        for command in [vec![split_args("FLUSHALL")], preparations, vec![command]].concat() {
            let steadfast_reply = Resp2Reply::from_reply(&replicas.query(&command));
            let redis_reply =
                connection.query(&command).unwrap_or_else(|error| panic!("{error}\n{program}"));
            finished += u64::from(matches!(steadfast_reply, Resp2Reply::Array(_)));
            if steadfast_reply != redis_reply {
                let (steadfast_part, redis_part) = first_difference(&steadfast_reply, &redis_reply);
                eprintln!(
                    "seed {seed}\n  Steadfast: {}\n  Redis:     {}",
                    steadfast_part.show(),
                    redis_part.show()
                );
                differences.push(seed);
            }
        }
    }
    if let Some(first) = differences.first() {
        panic!("{} replies differ; the first is {}", differences.len(), Program::new(*first, true));
    }
    assert!(finished * 10 > count * 9, "only {finished} of {count} programs finished");
}

#[test]
#[ignore = "needs a real Redis"]
fn random_programs_match_redis() {
    compare_with_redis(0..1500);
}

#[test]
#[ignore = "long; needs a real Redis"]
fn long_random_programs_match_redis() {
    compare_with_redis(1500..31_500);
}
