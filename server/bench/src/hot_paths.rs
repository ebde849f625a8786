//! Runs the request code paths with no sockets or threads, so that `instructions.py` can count
//! their instructions.
//!
//! Usage: `hot_paths NAME TIMES`. The setup does not depend on TIMES, so a run with TIMES=0
//! measures only the setup.

use std::error::Error;
use std::hint::black_box;

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{
    BatchPart, encode_bootstrap, encode_entry, encode_proposal, encode_register, push_command,
};
use steadfast_core::machine::control::Control;
use steadfast_core::machine::{Outcome, ReadOutcome, Sink, StateMachine};
use steadfast_replication::storage::memory::example_log_files;
use steadfast_replication::storage::{LogConfig, NodeMeta};
use steadfast_replication::types::{EntryKind, LogEntry};
use steadfast_server::os::SpillingAllocator;
use steadfast_server::replica::sandbox::LuaSandbox;
use steadfast_server::resp::{Decoded, Decoder, Protocol, RequestLimits, encode, encode_command};

/// The same allocator that the server uses. The benchmarks never reach its limit.
#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

/// Number of keys that the setup creates and the benchmarks access.
const KEYS: usize = 10_000;
/// Number of requests per entry.
const BATCH: usize = 50;
const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// A sink that encodes replies as a node does, and then discards them.
#[derive(Default)]
struct Replies(Vec<u8>);

impl Sink for Replies {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        if let Outcome::Reply(reply) = outcome {
            encode(&reply, Protocol::Resp2, &mut self.0);
        }
    }

    fn proposal_applied(&mut self, _sequence: u64) {
        black_box(&self.0);
        self.0.clear();
    }
}

/// A state machine and everything needed to apply entries to it.
struct Node {
    machine: StateMachine,
    sandbox: LuaSandbox,
    replies: Replies,
    sequence: u64,
}

impl Node {
    fn new() -> Self {
        let mut node = Self {
            machine: StateMachine::new(),
            sandbox: LuaSandbox::new(),
            replies: Replies::default(),
            sequence: 0,
        };
        let first = encode_bootstrap(1, [2, 3], &[], &[]);
        node.apply(&[first, encode_register(1, 1, "")]);
        node.machine.restart_key_activity(); // as a server does
        node
    }

    fn apply(&mut self, ops: &[Vec<u8>]) {
        let entry = encode_entry(Stamp::new(NOW, 5), ops.iter().map(Vec::as_slice));
        let index = self.machine.applied_index() + 1;
        let applied = self.machine.apply(index, &entry, &mut self.sandbox, &mut self.replies);
        applied.expect("the entry is well formed");
    }

    /// Applies `times` requests, cycling through `batches`.
    fn run(&mut self, times: usize, batches: &[Vec<u8>]) {
        for batch in batches.iter().cycle().take(times / BATCH) {
            self.sequence += 1;
            self.apply(&[encode_proposal(1, 1, self.sequence, BatchPart::Whole, batch)]);
        }
    }

    /// Applies one command.
    fn call(&mut self, argv: &[&[u8]]) {
        let mut batch = Vec::new();
        push_command(&mut batch, 7, UnixMillis(u64::MAX), 0, argv);
        self.run(BATCH, &[batch]);
    }

    /// Like [`Self::run`], but the cache is full, and the node evicts keys as a leader does.
    fn run_evicting(&mut self, times: usize, batches: &[Vec<u8>]) {
        let limit = self.machine.used_bytes();
        let settings = format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru");
        self.call(&settings.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        for batch in batches.iter().take(times / BATCH) {
            self.run(BATCH, std::slice::from_ref(batch));
            let excess = self.machine.used_bytes().saturating_sub(limit);
            let victims = self.machine.choose_victims(excess, KEYS, NOW, self.sequence);
            let mut eviction = Vec::new();
            Control::evict(&victims).push(&mut eviction, 7, UnixMillis(u64::MAX));
            self.run(BATCH, &[eviction]);
        }
        assert_eq!(self.machine.statistics().evicted_keys, times as u64, "each SET evicts one key");
    }
}

/// Returns encoded batches that contain one command for each key.
fn batches(command: impl Fn(usize) -> Vec<String>) -> Vec<Vec<u8>> {
    let batch = |first| {
        let mut batch = Vec::new();
        for number in first..first + BATCH {
            let args = command(number * 7919 % KEYS);
            let argv: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
            push_command(&mut batch, 7, UnixMillis(u64::MAX), 0, &argv);
        }
        batch
    };
    (0..KEYS).step_by(BATCH).map(batch).collect()
}

/// Encodes `times` requests into entries.
fn encode_entries(times: usize, value: &str) {
    let mut batch = Vec::new();
    for _ in 0..times / BATCH {
        batch.clear(); // a real node also reuses its buffer
        for _ in 0..BATCH {
            let command = [&b"SET"[..], b"key:000000000005", value.as_bytes()];
            push_command(&mut batch, 7, UnixMillis(u64::MAX), 0, &command);
        }
        let proposal = encode_proposal(1, 1, 1, BatchPart::Whole, &batch);
        black_box(encode_entry(Stamp::new(NOW, 5), [&proposal[..]]));
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    ALLOCATOR.set_limit(2 << 30, Some(&std::env::temp_dir()))?;
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().ok_or("usage: hot_paths NAME TIMES")?;
    let times: usize = arguments.next().ok_or("missing argument TIMES")?.parse()?;
    let value = "v".repeat(64);
    let command = |name: &str, number: usize, phase: usize| {
        let line = match name {
            "incr" => format!("INCR counter:{number:012}"),
            "hset" => format!("HSET hash element:{number:012} {value}"),
            "zadd" => format!("ZADD zset {} element:{number:012}", number * 7 % KEYS + phase),
            "lpush" => format!("LPUSH list {value}"),
            "evict" => format!("SET key:{phase}:{number:010} {number:0200}"),
            "rpop" => "RPOP list".to_owned(),
            "eval" => format!("EVAL return(redis.call('get',KEYS[1])) 1 key:{number:012}"),
            _ => format!("SET key:{number:012} {value}"),
        };
        line.split(' ').map(str::to_owned).collect::<Vec<_>>()
    };
    let mut node = Node::new();
    let setup_command = match &*name {
        "get" | "eval" => "set",
        "rpop" => "lpush",
        name => name,
    };
    node.run(KEYS, &batches(|number| command(setup_command, number, 0)));
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number:012}")).collect();
    let measured_batches = batches(|number| command(&name, number, 1));
    match &*name {
        "parse" => {
            let mut stream = Vec::new();
            encode_command(&command("set", 5, 1), &mut stream);
            let limits = RequestLimits { bulk_bytes_max: 1 << 20, request_bytes_max: 1 << 20 };
            let mut decoder = Decoder::new(limits);
            for _ in 0..times {
                assert!(matches!(decoder.decode(black_box(&stream)), Decoded::Command { .. }));
            }
        }
        "get" => {
            let mut out = Vec::new();
            for key in keys.iter().cycle().take(times) {
                let read = node.machine.read(0, &[b"GET", key.as_bytes()], NOW, 1);
                let ReadOutcome::Reply(reply) = read else {
                    return Err("the read unexpectedly waits for a stamp".into());
                };
                encode(&reply, Protocol::Resp2, &mut out);
                black_box(&out);
                out.clear();
            }
        }
        "set" | "incr" | "hset" | "zadd" | "lpush" | "rpop" | "eval" => {
            node.run(times, &measured_batches);
        }
        "evict" => node.run_evicting(times, &measured_batches),
        "encode" => encode_entries(times, &value),
        "log" => {
            let payload: bytes::Bytes = vec![7; 100 * BATCH].into();
            let entry = |index| LogEntry {
                index,
                term: 1,
                kind: EntryKind::Normal,
                payload: payload.clone(),
            };
            let entries = (1..=(times / BATCH) as u64).map(entry);
            let meta =
                NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
            black_box(example_log_files(meta, LogConfig::default(), entries));
        }
        _ => return Err("unknown benchmark name".into()),
    }
    Ok(())
}
