//! Checks that no command, even with extreme arguments, allocates more than a fixed multiple of the
//! memory it was charged.
//!
//! The commands come from the command table, so new commands are covered automatically. Scripts run
//! in the test engine, so the memory of the Lua interpreter is not measured.

#![allow(unsafe_code)] // a counting global allocator that forwards to the system allocator

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, RefCell};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use steadfast_core::acl::User;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::commands::{FAMILIES, TABLE, resolve};
use steadfast_core::entry::{BatchPart, encode_entry, encode_proposal, push_transaction};
use steadfast_core::machine::{Outcome, ReadOutcome, Sink};
use steadfast_core::rdb;
use steadfast_core::spec::CommandSpec;
use steadfast_core::state::settings::Settings;
use steadfast_core::txn::Handler;
use steadfast_generate::{GeneratorRng, extreme_call, large_data};

use crate::world::{Argv, CLIENT, NO_LIMIT, NODE, World, batch, split_args};

const READ_BYTES_MAX: u64 = 8 << 20;
/// A growing vector allocates up to twice its length. The rest is a margin for estimates.
const FACTOR: u64 = 3;
/// Bytes that any request may allocate without a charge: small collections, buffers, and the slots
/// of a database.
const UNCHARGED_BYTES: u64 = 192 << 10;

const ELEMENTS: usize = 16_000;
const LONG_BYTES: usize = 400_000;
const REPEATS: usize = 6000;
/// The database that keeps the original of each large value.
const ORIGINALS: u16 = 9;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

thread_local! {
    /// The current and peak bytes that this thread has allocated since the measurement began.
    static ALLOCATED: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

struct CountingAllocator;

/// Records that a block has changed its size. A size of 0 means that there is no block.
fn count(old: usize, new: usize) {
    let (now, peak) = ALLOCATED.get();
    let now = now + heap_bytes(new) - heap_bytes(old);
    ALLOCATED.set((now, peak.max(now)));
}

/// Returns the size of a block with glibc's header and alignment.
fn heap_bytes(size: usize) -> i64 {
    if size == 0 { 0 } else { (size + 8).next_multiple_of(16).max(32) as i64 }
}

// SAFETY: every method passes its arguments to the system allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout.size(), size);
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work` and returns its result and its peak net allocation in bytes.
pub fn peak_of<T>(work: impl FnOnce() -> T) -> (T, u64) {
    ALLOCATED.set((0, 0));
    let result = work();
    (result, ALLOCATED.get().1 as u64)
}

/// Records whether the reply was an OOM error, without allocating.
#[derive(Default)]
struct OomSink {
    is_refused: bool,
}

impl Sink for OomSink {
    fn read_bytes_max(&self) -> u64 {
        READ_BYTES_MAX
    }

    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        self.is_refused = matches!(outcome, Outcome::Reply(Reply::Error(error)) if error.text().starts_with(b"OOM"));
    }
}

/// A state with large values and a request budget of about 20 MiB.
struct Fixture {
    world: World,
    keys: Vec<String>,
    /// Payloads for RESTORE: a dump of each large value, and strings with a compression ratio of
    /// about 100:1.
    payloads: Vec<Vec<u8>>,
    /// The number of rejected requests. `large` counts the requests that were charged more than 1
    /// MiB.
    refused: usize,
    large: usize,
}

impl Fixture {
    fn new() -> Self {
        let mut world = World::new();
        let data = large_data(ELEMENTS, LONG_BYTES);
        assert!(!world.run(ORIGINALS, &data).replies().iter().any(|reply| reply.starts_with('-')));
        let kinds = ["string", "sketch", "list", "hash", "set", "zset", "stream", "json"];
        let keys: Vec<String> = kinds
            .iter()
            .flat_map(|kind| ["many", "long"].map(|size| format!("{kind}:{size}")))
            .collect();
        let dump = |key: &String| {
            let now = UnixMillis(world.now);
            match world.machine.read(ORIGINALS.into(), &[b"DUMP", key.as_bytes()], now, 0) {
                ReadOutcome::Reply(Reply::Bulk(payload)) => payload.into_owned(),
                other => panic!("DUMP {key} returned {other:?}"),
            }
        };
        let payloads =
            keys.iter().map(dump).chain([4_000, 200_000].map(compressed_string)).collect();
        let capacity = 2 * world.machine.used_bytes() + (4 << 20);
        world.set_capacity(capacity);
        world.read_bytes_max = Some(READ_BYTES_MAX);
        // Allocate the slot table of database 0 now, so that it is not measured.
        world.run(
            0,
            &(0..2000)
                .map(|number| split_args(&format!("SET filler:{number} x")))
                .collect::<Vec<_>>(),
        );
        Self { world, keys, payloads, refused: 0, large: 0 }
    }

    /// Restores the large values, and removes anything that the last command created.
    fn reset(&mut self, last: &Argv) {
        let delete = std::iter::once(b"DEL".to_vec()).chain(last.iter().cloned()).collect();
        let cleanup = [
            "UNSUBSCRIBE",
            "PUNSUBSCRIBE",
            "SUNSUBSCRIBE",
            "SCRIPT FLUSH",
            "FT.DROPINDEX i0",
            "FT.DROPINDEX i1",
            "FT.DROPINDEX i2",
            "CLIENT UNBLOCK 7 ERROR",
        ];
        self.world.muted = true;
        // The entries of a feed have their own limit, and are not charged to the request.
        if let [name, _, key, ..] = &last[..]
            && name == b"FEED"
        {
            self.world.run(0, &[[split_args("FEED DEL"), vec![key.clone()]].concat()]);
        }
        self.world.run(0, &cleanup.map(split_args).into_iter().chain([delete]).collect::<Vec<_>>());
        let copies =
            self.keys.iter().map(|key| split_args(&format!("COPY {key} {key} DB 0 REPLACE")));
        self.world.run(ORIGINALS, &copies.collect::<Vec<_>>());
        while !self.world.machine.reclaim(usize::MAX) {}
    }

    /// Applies a request as a multi-part batch, as is done for large requests. Returns the peak
    /// allocation in bytes.
    fn apply(&mut self, request: &[u8]) -> u64 {
        let world = &mut self.world;
        world.sequence += 2;
        world.entry(&[encode_proposal(NODE, 1, world.sequence - 1, BatchPart::More, request)]);
        let last = encode_proposal(NODE, 1, world.sequence, BatchPart::Last, &[]);
        let entry = encode_entry(Stamp::new(UnixMillis(world.now), 1), [&*last]);
        let machine = &mut world.machine;
        let (index, before) =
            (machine.applied_index() + 1, (machine.revision(), machine.used_bytes()));
        let mut sink = OomSink::default();
        let (applied, peak) =
            peak_of(|| machine.apply(index, &entry, &mut world.sandbox, &mut sink));
        applied.expect("the entry is well formed");
        assert_eq!(machine.statistics().contained_panics, 0);
        if sink.is_refused {
            assert_eq!((machine.revision(), machine.used_bytes()), before, "nothing was applied");
            self.refused += 1;
        }
        peak
    }

    /// Runs a command alone, in a transaction or as a read, and checks its allocation against its
    /// charge.
    fn check(&mut self, command: &Argv, in_transaction: bool) -> Result<(), TestCaseError> {
        let argv: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let is_read = resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_some());
        let peak = if in_transaction {
            let mut request = Vec::new();
            push_transaction(&mut request, CLIENT, NO_LIMIT, &[], &vec![(0, command.clone()); 3]);
            self.apply(&request)
        } else if is_read {
            peak_of(|| drop(self.world.machine.read_as(&self.world.read_context(1), &argv))).1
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
            .map(|arg| arg[..arg.len().min(20)].escape_ascii().to_string())
            .collect();
        prop_assert!(
            peak <= FACTOR * charge + UNCHARGED_BYTES,
            "{} ({} arguments, transaction: {in_transaction}) allocated {peak} bytes and was charged {charge}",
            shown.join(" "),
            argv.len()
        );
        Ok(())
    }

    fn generate_command(&self, spec: &'static CommandSpec<Handler>, seed: u64) -> Argv {
        let mut rng = TestRng::from_seed(
            RngAlgorithm::XorShift,
            &(u128::from(seed) * 0x9e37_79b9_7f4a_7c15 + 1).to_le_bytes(),
        );
        let mut bits = || rng.next_u64();
        let mut generator = GeneratorRng::unrestricted(&mut bits);
        let mut command = extreme_call(&mut generator, spec, REPEATS, LONG_BYTES);
        if spec.name == "RESTORE" {
            command[1] = b"new".to_vec();
            command[3].clone_from(&self.payloads[generator.below(self.payloads.len())]);
        }
        command
    }
}

/// Returns a DUMP payload of an LZF string. Each of its `runs` three-byte references expands to 264
/// bytes.
fn compressed_string(runs: u32) -> Vec<u8> {
    let length = |number: u32| [&[0x80], &number.to_be_bytes()[..]].concat();
    let packed = [vec![0, b'a'], [0xE0, 0xFF, 0].repeat(runs as usize)].concat();
    let mut payload =
        [vec![0, 0xC3], length(packed.len() as u32), length(1 + 264 * runs), packed].concat();
    rdb::append_footer(&mut payload, 10);
    payload
}

fn check_all_commands(cases: u32, rng: TestRng) {
    let fixture = RefCell::new(Fixture::new());
    fixture.borrow_mut().reset(&split_args("none"));
    let config =
        Config { cases, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let mut seeds = TestRunner::new_with_rng(config.clone(), rng);
    let mut failures = Vec::new();
    // Commands that would remove the originals run last.
    let keeps_originals = |spec: &&CommandSpec<Handler>| {
        !matches!(spec.name, "FLUSHALL" | "FLUSHDB" | "SWAPDB" | "LOAD|FLUSH")
    };
    let (first, last): (Vec<_>, Vec<_>) =
        FAMILIES.iter().flat_map(|family| family.commands).partition(keeps_originals);
    for spec in first.into_iter().chain(last) {
        let mut runner = TestRunner::new_with_rng(config.clone(), seeds.new_rng());
        let result =
            runner.run(&(any::<u64>(), prop::bool::weighted(0.25)), |(seed, in_transaction)| {
                let command = fixture.borrow().generate_command(spec, seed);
                fixture.borrow_mut().check(&command, in_transaction)
            });
        failures.extend(result.err().map(|failure| failure.to_string()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let large = fixture.into_inner().large;
    assert!(large > 10 * cases as usize, "the commands are too small: only {large} were large");
}

/// Few generated commands exceed the budget, so this test covers rejected commands explicitly.
#[test]
fn refused_commands_allocate_what_they_were_charged() {
    let mut fixture = Fixture::new();
    fixture.reset(&split_args("none"));
    let restore = [split_args("RESTORE new 0"), vec![compressed_string(200_000)]].concat();
    for command in [restore, split_args("SETRANGE new 100000000 x")] {
        for in_transaction in [false, true] {
            fixture
                .check(&command, in_transaction)
                .expect("the allocation should stay within the charge");
        }
    }
    assert_eq!(fixture.refused, 4);
}

/// Runs three deterministic calls of each command.
#[test]
fn commands_allocate_what_they_were_charged() {
    check_all_commands(3, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
}

#[test]
fn long_invalid_keyword_is_not_copied() {
    let mut fixture = Fixture::new();
    fixture.reset(&split_args("none"));
    let long = "x".repeat(LONG_BYTES);
    for line in [
        "@ a",
        "OBJECT @",
        "EXPIRE k 1 @",
        "ZADD k @ 1",
        "ZRANGE k 0 1 @",
        "ZUNION 1 k AGGREGATE @",
    ] {
        fixture.check(&split_args(&line.replace('@', &long)), false).expect(line);
    }
}

#[test]
fn copies_of_a_long_pattern_or_rule_are_charged() {
    let mut fixture = Fixture::new();
    fixture.reset(&split_args("none"));
    let long = "x".repeat(LONG_BYTES);
    for line in [
        "FCALL @ 0",
        "FUNCTION LIST LIBRARYNAME @",
        "FUNCTION LIST @",
        "ACL SETUSER resetchannels one +select|@",
        "ACL SETUSER resetchannels two ~@",
        "ACL SETUSER resetchannels three @",
    ] {
        fixture.check(&split_args(&line.replace('@', &long)), false).expect(line);
    }
}

#[test]
fn a_long_invalid_rule_or_setting_is_refused_without_a_copy() {
    let long = "x".repeat(LONG_BYTES);
    for template in ["*", "+*", "-*", "+@*", "+config|*", "#*", "(*)"] {
        let (mut user, rule) = (User::new(false), template.replace('*', &long));
        let (result, peak) = peak_of(|| user.set(rule.as_bytes(), false, &TABLE));
        assert!(result.is_err() && peak < UNCHARGED_BYTES, "{template}: {result:?}, {peak} bytes");
    }
    for name in ["maxmemory", "maxmemory-policy", "evict-protect"] {
        let mut settings = Settings::default();
        let (result, peak) = peak_of(|| settings.set(name.as_bytes(), long.as_bytes()));
        assert!(matches!(result, Some(Err(_))) && peak < UNCHARGED_BYTES, "{name}: {peak} bytes");
    }
}

/// Runs 200 random calls of each command.
#[test]
#[ignore = "takes several minutes"]
fn long_commands_allocate_what_they_were_charged() {
    check_all_commands(200, TestRunner::default().new_rng());
}

/// The server's memory plan allows a tenth more than the estimate.
#[test]
fn stored_values_need_little_more_than_their_estimate() {
    compare_estimates(6);
}

#[test]
#[ignore = "long"]
fn long_stored_values_need_little_more_than_their_estimate() {
    compare_estimates(usize::MAX);
}

fn compare_estimates(elements_max: usize) {
    let each = |count: usize, part: &dyn Fn(usize) -> String| (0..count).map(part).collect();
    let mut shapes: Vec<String> = vec![
        format!("SADD @{}", each(130, &|at| format!(" {}", 100_000 * at)) as String),
        "XADD @ * field value".to_owned(),
        "HSET @ one 1 two 2;HEXPIRE @ 1000 FIELDS 1 one".to_owned(),
    ];
    for (count, length) in [
        (3, 20),
        (200, 10),
        (20, 70),
        (200, 30),
        (60, 100),
        (10, 600),
        (5, 200),
        (6, 200),
        (40, 300),
        (3, 1500),
    ]
    .into_iter()
    .filter(|(count, _)| *count <= elements_max)
    {
        let text = "x".repeat(length);
        shapes.extend([
            format!("SET @ {text} EX 1000"),
            format!("JSON.SET @ $ [1{}]", "0".repeat(length.min(15))),
            each(count, &|at| format!("HSET @ field{at} {text};")),
            each(count, &|at| format!("HSET @ field{at} {text};")) + "HEXPIRE @ 99 FIELDS 1 field0",
            each(count, &|at| format!("SADD @ {at}{text};")),
            each(count, &|at| format!("ZADD @ {at} {at}{text};")),
            each(count, &|_| format!("RPUSH @ {text};")),
            each(count, &|_| format!("XADD @ * field {text};")),
        ]);
    }
    let mut failures = Vec::new();
    for shape in shapes {
        let mut world = World::new();
        let mut store = |numbers: std::ops::Range<usize>| {
            for number in numbers {
                let commands = shape.replace('@', &format!("{{tag}}:{number:05}"));
                let commands: Vec<Argv> = commands.split_terminator(';').map(split_args).collect();
                assert!(!world.run(0, &commands).replies().iter().any(|it| it.starts_with('-')));
            }
            (world.machine.used_bytes() as i64, ALLOCATED.get().0)
        };
        let (before, after) = (store(0..100), store(100..600));
        let percent = 100 * (after.1 - before.1) / (after.0 - before.0);
        if percent > 110 {
            failures.push(format!("{percent}% for {} bytes of {shape:.40}", shape.len()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn script_is_charged_for_the_elements_that_it_replaces() {
    for (fill, replace) in [
        ("'RPUSH', 'k', v", "'RPOPLPUSH', 'k', 'k'"),
        ("'RPUSH', 'k', v", "'LSET', 'k', i - 1, v"),
        ("'HSET', 'k', i, 'a' .. v", "'HSET', 'k', i, 'b' .. v"),
        ("'ZADD', 'k', i, v .. i", "'ZINCRBY', 'k', 100, v .. i"),
        ("'XADD', 'k', '*', 'f', v", "'XADD', 'k', 'MAXLEN', 100, '*', 'f', v"),
    ] {
        let mut world = crate::search::world();
        let [_, peak] = [fill, replace].map(|call| {
            let script = format!(
                "local v = ('v'):rep(40000) for i = 1, 100 do redis.call({call}) end return 1"
            );
            peak_of(|| assert_eq!(world.script(&script), ":1")).1
        });
        let charged = world.machine.last_charge();
        assert!(
            peak > 4_000_000 && peak < charged * 5 / 2,
            "{replace}: {peak} and {charged} bytes"
        );
    }
}
