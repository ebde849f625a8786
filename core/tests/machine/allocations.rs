//! Every command, with extreme arguments, allocates no more than a fixed multiple of what it was charged.
//!
//! The commands come from the command table, so a new command is covered without being listed here. The memory of the Lua interpreter is
//! not measured: scripts run in the test interpreter.

#![allow(unsafe_code)] // a global allocator that counts, and passes every call on to the system's

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, RefCell};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use steadfast_core::acl::User;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::commands::{FAMILIES, TABLE, resolve};
use steadfast_core::entry::{Part, encode_entry, encode_parcel, push_transaction};
use steadfast_core::machine::{Outcome, ReadOutcome, Sink};
use steadfast_core::rdb;
use steadfast_core::spec::CommandSpec;
use steadfast_core::state::settings::Settings;
use steadfast_core::txn::Handler;
use steadfast_generate::{Dice, extreme_call, large_data};

use crate::world::{CLIENT, NO_LIMIT, NODE, Words, World, batch, words};

/// A vector that doubles allocates up to twice what it holds. The rest allows for the estimates.
const FACTOR: u64 = 3;
/// Bytes that any request may allocate without a charge: small collections, buffers, and the slots of a database.
const UNCHARGED_BYTES: u64 = 192 << 10;

const ELEMENTS: usize = 16_000;
const LONG_BYTES: usize = 400_000;
const REPEATS: usize = 6000;
/// The database that keeps the original of each large value.
const ORIGINALS: u16 = 9;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    /// Bytes that this thread has allocated since the measurement began, and the most that they were.
    static ALLOCATED: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

struct Counting;

fn count(bytes: i64) {
    let (now, peak) = ALLOCATED.get();
    ALLOCATED.set((now + bytes, peak.max(now + bytes)));
}

// SAFETY: every method passes its arguments to the system allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as i64 - layout.size() as i64);
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work`, and returns its result and the most bytes that it had allocated at once, beyond what it had freed.
pub fn peak_of<T>(work: impl FnOnce() -> T) -> (T, u64) {
    ALLOCATED.set((0, 0));
    let result = work();
    (result, ALLOCATED.get().1 as u64)
}

/// A sink that allocates nothing.
#[derive(Default)]
struct Verdict {
    is_refused: bool,
}

impl Sink for Verdict {
    fn wants(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        self.is_refused = matches!(outcome, Outcome::Reply(Reply::Error(error)) if error.text().starts_with(b"OOM"));
    }

    fn passed(&mut self, _sequence: u64) {}
}

/// A state with large values, whose budget for a request is about 20 MiB.
struct Bench {
    world: World,
    keys: Vec<String>,
    /// Payloads for RESTORE: a dump of each large value, and a string that is compressed to a hundredth.
    payloads: Vec<Vec<u8>>,
    /// Requests that were refused, and others that were charged more than a megabyte.
    refused: usize,
    large: usize,
}

impl Bench {
    fn new() -> Self {
        let mut world = World::new();
        let data = large_data(ELEMENTS, LONG_BYTES);
        assert!(!world.run(ORIGINALS, &data).words().iter().any(|reply| reply.starts_with('-')));
        let kinds = ["string", "sketch", "list", "hash", "set", "zset", "stream"];
        let keys: Vec<String> = kinds
            .iter()
            .flat_map(|kind| ["many", "long"].map(|size| format!("{kind}:{size}")))
            .collect();
        let dump = |key: &String| {
            let now = UnixMillis(world.now);
            match world.machine.read(ORIGINALS.into(), &[b"DUMP", key.as_bytes()], now, 0) {
                ReadOutcome::Reply(Reply::Bulk(payload)) => payload.into_owned(),
                other => panic!("DUMP {key} answered {other:?}"),
            }
        };
        let payloads =
            keys.iter().map(dump).chain([4_000, 200_000].map(compressed_string)).collect();
        let room = 2 * world.machine.used_bytes() + (4 << 20);
        world.say(&format!("CONFIG SET room-bytes {room}"));
        world.machine.limit_reads(8 << 20);
        // The slots of the database that the commands use are allocated once, here.
        world.run(
            0,
            &(0..2000).map(|number| words(&format!("SET filler:{number} x"))).collect::<Vec<_>>(),
        );
        Self { world, keys, payloads, refused: 0, large: 0 }
    }

    /// Restores the large values, and removes what the last command has created.
    fn reset(&mut self, last: &Words) {
        let delete = std::iter::once(b"DEL".to_vec()).chain(last.iter().cloned()).collect();
        let endings = [
            "UNSUBSCRIBE",
            "PUNSUBSCRIBE",
            "SUNSUBSCRIBE",
            "SCRIPT FLUSH",
            "CLIENT UNBLOCK 7 ERROR",
        ];
        self.world.deaf = true;
        self.world.run(0, &endings.map(words).into_iter().chain([delete]).collect::<Vec<_>>());
        let copies = self.keys.iter().map(|key| words(&format!("COPY {key} {key} DB 0 REPLACE")));
        self.world.run(ORIGINALS, &copies.collect::<Vec<_>>());
        while !self.world.machine.reclaim(usize::MAX) {}
    }

    /// Applies a request, which arrives in parts as a large one does, and returns the bytes that it allocated.
    fn apply(&mut self, request: &[u8]) -> u64 {
        let world = &mut self.world;
        world.sequence += 2;
        world.entry(&[encode_parcel(NODE, 1, world.sequence - 1, Part::More, request)]);
        let last = encode_parcel(NODE, 1, world.sequence, Part::Last, &[]);
        let entry = encode_entry(Stamp::new(UnixMillis(world.now), 1), [&*last]);
        let machine = &mut world.machine;
        let (index, before) =
            (machine.applied_index() + 1, (machine.revision(), machine.used_bytes()));
        let mut verdict = Verdict::default();
        let (applied, peak) =
            peak_of(|| machine.apply(index, &entry, &mut world.net, &mut verdict));
        applied.expect("the entry is well formed");
        assert_eq!(machine.statistics().contained_panics, 0);
        if verdict.is_refused {
            assert_eq!((machine.revision(), machine.used_bytes()), before, "nothing was applied");
            self.refused += 1;
        }
        peak
    }

    /// Runs a command by itself or in a transaction, or as a read if it is one.
    fn check(&mut self, command: &Words, in_transaction: bool) -> Result<(), TestCaseError> {
        let argv: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let is_read = resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_some());
        let peak = if in_transaction {
            let mut request = Vec::new();
            push_transaction(&mut request, CLIENT, NO_LIMIT, &[], &vec![(0, command.clone()); 3]);
            self.apply(&request)
        } else if is_read {
            peak_of(|| drop(self.world.machine.read(0, &argv, UnixMillis(self.world.now), 1))).1
        } else {
            self.apply(&batch(0, std::slice::from_ref(command)))
        };
        let charge = self.world.machine.last_charge();
        self.large += usize::from(charge > 1 << 20);
        if !is_read {
            self.reset(command);
        }
        let shown: Vec<_> = argv
            .iter()
            .take(12)
            .map(|word| word[..word.len().min(20)].escape_ascii().to_string())
            .collect();
        prop_assert!(
            peak <= FACTOR * charge + UNCHARGED_BYTES,
            "{} ({} arguments, transaction: {in_transaction}) allocated {peak} bytes and was charged {charge}",
            shown.join(" "),
            argv.len()
        );
        Ok(())
    }

    fn draw(&self, spec: &'static CommandSpec<Handler>, seed: u64) -> Words {
        let mut rng = TestRng::from_seed(
            RngAlgorithm::XorShift,
            &(u128::from(seed) * 0x9e37_79b9_7f4a_7c15 + 1).to_le_bytes(),
        );
        let mut bits = || rng.next_u64();
        let mut dice = Dice::of_all(&mut bits);
        let mut command = extreme_call(&mut dice, spec, REPEATS, LONG_BYTES);
        if spec.name == "RESTORE" {
            command[1] = b"new".to_vec();
            command[3].clone_from(&self.payloads[dice.below(self.payloads.len())]);
        }
        command
    }
}

/// A payload of a string that LZF expands to 264 bytes for each of `runs` three-byte references.
fn compressed_string(runs: u32) -> Vec<u8> {
    let length = |number: u32| [&[0x80], &number.to_be_bytes()[..]].concat();
    let packed = [vec![0, b'a'], [0xE0, 0xFF, 0].repeat(runs as usize)].concat();
    let mut payload =
        [vec![0, 0xC3], length(packed.len() as u32), length(1 + 264 * runs), packed].concat();
    rdb::finish(&mut payload, 10);
    payload
}

fn check_all_commands(cases: u32, rng: TestRng) {
    let bench = RefCell::new(Bench::new());
    bench.borrow_mut().reset(&words("none"));
    let config =
        Config { cases, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let mut seeds = TestRunner::new_with_rng(config.clone(), rng);
    let mut failures = Vec::new();
    // These would remove the originals.
    let keeps_originals =
        |spec: &&CommandSpec<Handler>| !matches!(spec.name, "FLUSHALL" | "FLUSHDB" | "SWAPDB");
    let (first, last): (Vec<_>, Vec<_>) =
        FAMILIES.iter().flat_map(|family| family.commands).partition(keeps_originals);
    for spec in first.into_iter().chain(last) {
        let mut runner = TestRunner::new_with_rng(config.clone(), seeds.new_rng());
        let result =
            runner.run(&(any::<u64>(), prop::bool::weighted(0.25)), |(seed, in_transaction)| {
                let command = bench.borrow().draw(spec, seed);
                bench.borrow_mut().check(&command, in_transaction)
            });
        failures.extend(result.err().map(|failure| failure.to_string()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let large = bench.into_inner().large;
    assert!(large > 100, "the commands are too small: only {large} were large");
}

/// Few drawn commands exceed the budget, so these make sure that a refusal is measured too.
#[test]
fn refused_commands_allocate_what_they_were_charged() {
    let mut bench = Bench::new();
    bench.reset(&words("none"));
    let restore = [words("RESTORE new 0"), vec![compressed_string(200_000)]].concat();
    for command in [restore, words("SETRANGE new 100000000 x")] {
        for in_transaction in [false, true] {
            bench.check(&command, in_transaction).expect("it stays within its charge");
        }
    }
    assert_eq!(bench.refused, 4);
}

/// Ten fixed calls of each command.
#[test]
fn commands_allocate_what_they_were_charged() {
    check_all_commands(10, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
}

#[test]
fn a_long_word_in_place_of_a_keyword_is_not_copied() {
    let mut bench = Bench::new();
    bench.reset(&words("none"));
    let long = "x".repeat(LONG_BYTES);
    for line in [
        "@ a",
        "OBJECT @",
        "EXPIRE k 1 @",
        "ZADD k @ 1",
        "ZRANGE k 0 1 @",
        "ZUNION 1 k AGGREGATE @",
    ] {
        bench.check(&words(&line.replace('@', &long)), false).expect(line);
    }
}

#[test]
fn copies_of_a_long_pattern_or_rule_are_charged() {
    let mut bench = Bench::new();
    bench.reset(&words("none"));
    let long = "x".repeat(LONG_BYTES);
    for line in [
        "FCALL @ 0",
        "FUNCTION LIST LIBRARYNAME @",
        "FUNCTION LIST @",
        "ACL SETUSER resetchannels one +select|@",
        "ACL SETUSER resetchannels two ~@",
        "ACL SETUSER resetchannels three @",
    ] {
        bench.check(&words(&line.replace('@', &long)), false).expect(line);
    }
}

#[test]
fn a_long_invalid_rule_or_setting_is_refused_without_a_copy() {
    let long = "x".repeat(LONG_BYTES);
    for form in ["*", "+*", "-*", "+@*", "+config|*", "#*", "(*)"] {
        let (mut user, rule) = (User::new(false), form.replace('*', &long));
        let (result, peak) = peak_of(|| user.set(rule.as_bytes(), false, &TABLE));
        assert!(result.is_err() && peak < UNCHARGED_BYTES, "{form}: {result:?}, {peak} bytes");
    }
    for name in ["maxmemory", "maxmemory-policy", "evict-protect"] {
        let mut settings = Settings::default();
        let (result, peak) = peak_of(|| settings.set(name.as_bytes(), long.as_bytes()));
        assert!(matches!(result, Some(Err(_))) && peak < UNCHARGED_BYTES, "{name}: {peak} bytes");
    }
}

/// Two hundred new calls of each command.
#[test]
#[ignore = "takes several minutes"]
fn long_commands_allocate_what_they_were_charged() {
    check_all_commands(200, TestRunner::default().new_rng());
}
