//! Random Lua programs. Two processes with different address layouts and different earlier scripts must get the same reply, state and
//! cost from each. The programs whose result is defined must also get the reply of Redis 7.4.
//!
//! A failure prints the program and its seed. Every program starts from an empty state.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Command, Stdio};

use steadfast_generate::{Dice, lua_program};

use crate::random::spread;
use crate::redis::Redis;
use crate::script::Answer;
use crate::small_memory::{SmallMemoryEngine, with_script_memory};
use crate::twins::Twins;
use crate::world::{Net, Words, World, words};

/// Set in the environment of the second process.
const SECOND_PROCESS: &str = "STEADFAST_TEST_SECOND_PROCESS";
/// Enough for almost every program that ends.
const AMPLE_INSTRUCTIONS: u64 = 3_000_000;
const KEYS_AND_ARGUMENTS: &str = "2 first second argument 12";

fn new_engine() -> Net {
    Net::around(|| Box::new(SmallMemoryEngine::default()))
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
        let mut source = || spread(&mut state);
        let mut dice = if is_defined { Dice::new(&mut source) } else { Dice::of_all(&mut source) };
        Self { seed, text: lua_program(&mut dice), is_function: dice.one_in(5) }
    }

    /// The commands that prepare the program, and the command that runs it.
    fn commands(&self) -> (Vec<Words>, Words) {
        let with_text = |line: &str, text: &str| [words(line), vec![text.into()]].concat();
        if !self.is_function {
            return (
                Vec::new(),
                [with_text("EVAL", &self.text), words(KEYS_AND_ARGUMENTS)].concat(),
            );
        }
        let library = format!(
            "#!lua name=random\nredis.register_function('program', function(KEYS, ARGV) {} end)",
            self.text
        );
        let call = words(&format!("FCALL program {KEYS_AND_ARGUMENTS}"));
        (vec![with_text("FUNCTION LOAD REPLACE", &library)], call)
    }

    /// Runs the program on an empty state, with the engine in `net`.
    fn run(&self, net: &mut Net, instructions: u64, memory_bytes: Option<usize>) -> Outcome {
        let mut world = World::with(std::mem::take(net));
        let (preparations, command) = self.commands();
        world.run(0, &preparations);
        let budgets =
            format!("CONFIG SET room-bytes 8000000 script-instructions-max {instructions}");
        assert_eq!(world.say(&budgets), "Ok");
        let before = world.machine.work_instructions();
        let reply = with_script_memory(memory_bytes, || world.run(0, &[command])).words().concat();
        let cost = world.machine.work_instructions() - before;
        let outcome = Outcome { cost, digest: world.machine.digest(), reply };
        assert_eq!(world.machine.statistics().contained_panics, 0, "{self}");
        if outcome.is_stopped() {
            let keys = world.machine.holdings().keys;
            assert_eq!(keys, 0, "a stopped script has left keys: {outcome:?}\n{self}");
        }
        *net = world.net;
        outcome
    }
}

impl std::fmt::Display for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let command = if self.is_function { "FCALL" } else { "EVAL" };
        write!(f, "seed {}, {command} with {KEYS_AND_ARGUMENTS}:\n{}", self.seed, self.text)
    }
}

/// What must be equal on all replicas.
#[derive(Debug)]
#[expect(dead_code, reason = "the processes compare the `Debug` text, which includes the digest")]
struct Outcome {
    cost: u64,
    digest: u128,
    reply: String,
}

impl Outcome {
    fn is_out_of_instructions(&self) -> bool {
        self.reply.starts_with("-ERR") && self.reply.contains("budget of instructions")
    }

    fn is_out_of_memory(&self) -> bool {
        self.reply.starts_with("-OOM")
    }

    fn is_stopped(&self) -> bool {
        self.is_out_of_instructions() || self.is_out_of_memory()
    }

    /// The numbers of steps that succeeded and that failed, if the program ran to its end.
    fn steps(&self) -> Option<(u64, u64)> {
        let mut numbers = self.reply.strip_prefix('[')?.split(' ');
        let mut next = || numbers.next()?.strip_prefix(':')?.parse().ok();
        Some((next()?, next()?))
    }
}

/// Runs the program of a seed with ample budgets. Runs half of the programs again, with a budget that may end at any point.
fn run_seed(seed: u64, net: &mut Net) -> (Program, Vec<Outcome>) {
    let mut state = !seed;
    let mut source = || spread(&mut state);
    let mut dice = Dice::new(&mut source);
    let is_defined = dice.one_in(4);
    let program = Program::new(seed, is_defined);
    let ample = program.run(net, AMPLE_INSTRUCTIONS, None);
    assert!(!ample.reply.starts_with("-ERR Error compiling"), "{ample:?}\n{program}");
    let limited = match dice.below(4) {
        0 => program.run(net, 1 + dice.below(ample.cost as usize) as u64, None),
        1 => {
            let scale = 65_536 << dice.below(4);
            let limited = program.run(net, AMPLE_INSTRUCTIONS, Some(dice.below(scale)));
            if !is_defined {
                // With less memory the collector runs at other times, which such a program can see.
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

/// Prints the outcomes of the seeds, one line each. Between the seeds it changes the heap and the history of the engine.
fn run_as_second_process(seeds: Range<u64>) {
    let mut state = u64::from(std::process::id());
    let mut source = || spread(&mut state);
    let mut dice = Dice::new(&mut source);
    let (mut net, mut blocks) = (new_engine(), vec![Vec::<u8>::new(); 500]);
    for seed in seeds {
        for _ in 0..20 {
            let (at, scale) = (dice.below(blocks.len()), 32 << dice.below(14));
            blocks[at] = Vec::with_capacity(dice.below(scale));
        }
        match dice.below(12) {
            0 => net = new_engine(),
            1 => drop(run_seed(seed, &mut net)),
            2..=4 => drop(run_seed(dice.bits(), &mut net)),
            _ => {}
        }
        let line = format!("{:?}\n", run_seed(seed, &mut net).1);
        // The test harness writes to stdout. A panic message also goes to stderr, where the first process reports it.
        io::stderr().write_all(line.as_bytes()).expect("the first process reads");
    }
}

/// How far the programs got.
#[derive(Debug, Default)]
struct Reach {
    programs: u64,
    finished: u64,
    passed_steps: u64,
    failed_steps: u64,
    out_of_instructions: u64,
    out_of_memory: u64,
}

impl Reach {
    fn add(&mut self, outcomes: &[Outcome]) {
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

    /// Programs that fail early would agree without proving anything.
    fn assert_deep(&self) {
        eprintln!("{self:?}");
        assert!(self.finished * 10 > self.programs * 8, "{self:?}");
        assert!(self.passed_steps > self.programs * 10, "{self:?}");
        assert!(self.failed_steps * 5 < self.passed_steps, "{self:?}");
        assert!(self.out_of_instructions * 8 > self.programs, "{self:?}");
        assert!(self.out_of_memory * 16 > self.programs, "{self:?}");
    }
}

/// Runs the seeds here and in a second process, which executes the test named `test` of this binary, and compares the outcomes.
fn compare_two_processes(test: &str, seeds: Range<u64>) {
    if env::var_os(SECOND_PROCESS).is_some() {
        return run_as_second_process(seeds);
    }
    let mut second = Command::new(env::current_exe().expect("the test binary has a path"))
        .args(["--exact", &format!("programs::{test}"), "--include-ignored", "--nocapture"])
        .env(SECOND_PROCESS, "1")
        .env("MALLOC_PERTURB_", "165") // glibc fills new and freed memory, so a read of either gives another result
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the test binary can be started");
    let mut lines = BufReader::new(second.stderr.take().expect("it is piped")).lines();
    let mut next_line = || lines.next().map(|line| line.expect("the output is text"));
    let (mut net, mut reach) = (new_engine(), Reach::default());
    for seed in seeds {
        let theirs = next_line().unwrap_or_default();
        if !theirs.starts_with("[Outcome") {
            let rest: Vec<String> = std::iter::from_fn(&mut next_line).collect();
            let (status, rest) = (second.wait(), rest.join("\n"));
            panic!("the second process failed at seed {seed} with {status:?}: {theirs}\n{rest}");
        }
        let (program, outcomes) = run_seed(seed, &mut net);
        let ours = format!("{outcomes:?}");
        assert!(ours == theirs, "the processes differ:\n{ours}\n{theirs}\n{program}");
        reach.add(&outcomes);
    }
    assert!(second.wait().expect("it is a child process").success());
    reach.assert_deep();
}

#[test]
fn two_processes_agree_on_random_programs() {
    compare_two_processes("two_processes_agree_on_random_programs", 0..2000);
}

#[test]
#[ignore = "long"]
fn long_two_processes_agree_on_random_programs() {
    compare_two_processes("long_two_processes_agree_on_random_programs", 2000..102_000);
}

/// The innermost elements in which two replies differ first.
fn first_difference<'a>(ours: &'a Answer, theirs: &'a Answer) -> (&'a Answer, &'a Answer) {
    let (Answer::Array(left), Answer::Array(right)) = (ours, theirs) else { return (ours, theirs) };
    let pairs = left.iter().zip(right).filter(|(left, right)| left != right);
    // A record explains more than the count of failed steps before it.
    let pair = pairs.min_by_key(|(left, _)| matches!(left, Answer::Int(_)));
    pair.map_or((ours, theirs), |(left, right)| first_difference(left, right))
}

fn compare_with_redis(seeds: Range<u64>) {
    let mut redis = Redis::start();
    let mut wire = redis.connect();
    let collation = wire.ask(&words("CONFIG SET locale-collate C")).expect("Redis answers");
    assert_eq!(collation.show(), "OK");
    let mut twins = Twins::with(new_engine);
    let (count, mut finished, mut differences) = (seeds.end - seeds.start, 0, Vec::new());
    for seed in seeds {
        let program = Program::new(seed, true);
        let (preparations, command) = program.commands();
        for command in [vec![words("FLUSHALL")], preparations, vec![command]].concat() {
            let ours = Answer::of(&twins.ask(&command));
            let theirs = wire.ask(&command).unwrap_or_else(|error| panic!("{error}\n{program}"));
            finished += u64::from(matches!(ours, Answer::Array(_)));
            if ours != theirs {
                let (ours, theirs) = first_difference(&ours, &theirs);
                eprintln!(
                    "seed {seed}\n  Steadfast: {}\n  Redis:     {}",
                    ours.show(),
                    theirs.show()
                );
                differences.push(seed);
            }
        }
    }
    if let Some(first) = differences.first() {
        panic!("{} replies differ; the first is {}", differences.len(), Program::new(*first, true));
    }
    assert!(finished * 10 > count * 9, "only {finished} of {count} programs ran to their end");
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
