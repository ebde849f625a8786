//! Runs the code paths of a request without sockets and threads, so that `instructions.py` can count their instructions.
//!
//! Usage: `hot_paths NAME TIMES`. The setup does not depend on TIMES, so a run with 0 measures only the setup.

use std::error::Error;
use std::hint::black_box;

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{
    Part, encode_bootstrap, encode_entry, encode_parcel, encode_register, push_command,
};
use steadfast_core::machine::{Outcome, ReadOutcome, Sink, StateMachine};
use steadfast_replication::storage::{LogConfig, NodeMeta, example};
use steadfast_replication::types::LogEntry;
use steadfast_server::os::SpillingAllocator;
use steadfast_server::replica::sandbox::LuaSurroundings;
use steadfast_server::resp::{Decoded, Decoder, Limits, Protocol, encode, encode_command};

/// The allocator of the server. Its limit is never reached.
#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

/// Keys that there are, and those that are written to.
const KEYS: usize = 10_000;
/// Requests of an entry.
const BATCH: usize = 50;
const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// Replies as a node makes them of outcomes, and takes them from there.
#[derive(Default)]
struct Replies(Vec<u8>);

impl Sink for Replies {
    fn wants(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        if let Outcome::Reply(reply) = outcome {
            encode(&reply, Protocol::Resp2, &mut self.0);
        }
    }

    fn passed(&mut self, _sequence: u64) {
        black_box(&self.0);
        self.0.clear();
    }
}

/// A node's state, and what feeds it.
struct Node {
    machine: StateMachine,
    surroundings: LuaSurroundings,
    replies: Replies,
    sequence: u64,
}

impl Node {
    fn new() -> Self {
        let mut node = Self {
            machine: StateMachine::new(),
            surroundings: LuaSurroundings::new(),
            replies: Replies::default(),
            sequence: 0,
        };
        let first = encode_bootstrap(1, [2, 3], &[], &[]);
        node.apply(&[first, encode_register(1, 1, "")]);
        node
    }

    fn apply(&mut self, ops: &[Vec<u8>]) {
        let entry = encode_entry(Stamp::new(NOW, 5), ops.iter().map(Vec::as_slice));
        let index = self.machine.applied_index() + 1;
        let applied = self.machine.apply(index, &entry, &mut self.surroundings, &mut self.replies);
        applied.expect("the entry is well formed");
    }

    /// Applies so many requests, of these batches in turns.
    fn run(&mut self, times: usize, batches: &[Vec<u8>]) {
        for batch in batches.iter().cycle().take(times / BATCH) {
            self.sequence += 1;
            self.apply(&[encode_parcel(1, 1, self.sequence, Part::Whole, batch)]);
        }
    }
}

/// A command for each key, as they come out of clients' requests.
fn batches(command: impl Fn(usize) -> Vec<String>) -> Vec<Vec<u8>> {
    let batch = |first| {
        let mut batch = Vec::new();
        for number in first..first + BATCH {
            let words = command(number * 7919 % KEYS);
            let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            push_command(&mut batch, 7, UnixMillis(u64::MAX), 0, &words);
        }
        batch
    };
    (0..KEYS).step_by(BATCH).map(batch).collect()
}

/// Makes entries of so many requests.
fn encode_entries(times: usize, value: &str) {
    let mut batch = Vec::new();
    for _ in 0..times / BATCH {
        batch.clear(); // a node keeps its room, too
        for _ in 0..BATCH {
            let command = [&b"SET"[..], b"key:000000000005", value.as_bytes()];
            push_command(&mut batch, 7, UnixMillis(u64::MAX), 0, &command);
        }
        let parcel = encode_parcel(1, 1, 1, Part::Whole, &batch);
        black_box(encode_entry(Stamp::new(NOW, 5), [&parcel[..]]));
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    ALLOCATOR.set_limit(2 << 30, &std::env::temp_dir())?;
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().ok_or("usage: hot_paths NAME TIMES")?;
    let times: usize = arguments.next().ok_or("how often?")?.parse()?;
    let value = "v".repeat(64);
    let command = |name: &str, number: usize, phase: usize| {
        let line = match name {
            "incr" => format!("INCR counter:{number:012}"),
            "hset" => format!("HSET hash element:{number:012} {value}"),
            "zadd" => format!("ZADD zset {} element:{number:012}", number * 7 % KEYS + phase),
            "lpush" => format!("LPUSH list {value}"),
            "rpop" => "RPOP list".to_owned(),
            "eval" => format!("EVAL return(redis.call('get',KEYS[1])) 1 key:{number:012}"),
            _ => format!("SET key:{number:012} {value}"),
        };
        line.split(' ').map(str::to_owned).collect::<Vec<_>>()
    };
    let mut node = Node::new();
    let before = match &*name {
        "get" | "eval" => "set",
        "rpop" => "lpush",
        name => name,
    };
    node.run(KEYS, &batches(|number| command(before, number, 0)));
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number:012}")).collect();
    let own = batches(|number| command(&name, number, 1));
    match &*name {
        "parse" => {
            let mut stream = Vec::new();
            encode_command(&command("set", 5, 1), &mut stream);
            let limits = Limits { bulk_bytes_max: 1 << 20, request_bytes_max: 1 << 20 };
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
                    return Err("it has no deadline".into());
                };
                encode(&reply, Protocol::Resp2, &mut out);
                black_box(&out);
                out.clear();
            }
        }
        "set" | "incr" | "hset" | "zadd" | "lpush" | "rpop" | "eval" => node.run(times, &own),
        "encode" => encode_entries(times, &value),
        "log" => {
            let payload: bytes::Bytes = vec![7; 100 * BATCH].into();
            let entry = |index| LogEntry { index, term: 1, kind: 0, payload: payload.clone() };
            let entries = (1..=(times / BATCH) as u64).map(entry);
            let meta =
                NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
            black_box(example(meta, LogConfig::default(), entries));
        }
        _ => return Err("there is no such path".into()),
    }
    Ok(())
}
