//! Notices a change in how entries apply that has no new semantics level.
//!
//! `tests/levels/N` holds the beginnings of the logs that the other tests of this crate produced at
//! level N, with a checksum of each entry's effects. `.ci/record-formats` writes the file for a
//! release. Until then, the highest level is open and has no file.

use std::fmt::Write as _;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use miniz_oxide::deflate::compress_to_vec_zlib;
use prost::Message;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::{FIRST_LEVEL, SEMANTICS_LEVEL};
use steadfast_core::machine::{Outcome, Sink};
use steadfast_core::spec::local_commands::LOCAL;
use steadfast_core::state::pubsub::Subscriber;
use steadfast_lua::LuaEngine;

use crate::script::Resp2Reply;
use crate::world::{TestSandbox, World, recording};

const ADVICE: &str = "Nodes of two versions would diverge. If the change is intended, give it a \
    new semantics level (CONTRIBUTING.md)";

/// Limits for one log, so that the file stays small and replays quickly.
const WORK_MAX: u64 = 3_000_000;
const STATE_BYTES_MAX: u64 = 1 << 20;
const COMPRESSED_BYTES_MAX: usize = 8 << 10;

#[derive(Message)]
struct Level {
    /// The names of all commands, including the node-local ones, which ACL rules can refer to.
    #[prost(string, repeated, tag = "1")]
    commands: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    logs: Vec<Log>,
}

#[derive(Message)]
struct Log {
    /// The test that produced the entries.
    #[prost(string, tag = "1")]
    test: String,
    #[prost(bytes = "vec", repeated, tag = "2")]
    entries: Vec<Vec<u8>>,
    /// One checksum for each entry, and one for the final snapshot.
    #[prost(fixed32, repeated, tag = "3")]
    checksums: Vec<u32>,
}

/// Describes all that an entry sends to clients. Scripts and `ONCE` can store any reply.
#[derive(Default)]
struct Effects(String);

impl Sink for Effects {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        true
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let text = match outcome {
            Outcome::Reply(reply) => Resp2Reply::from_reply(&reply).show(),
            _ => "not applied".to_owned(),
        };
        writeln!(self.0, "request {sequence}.{position}: {text}").expect("text has no limit");
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        self.reply(sequence, position, outcome);
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        let text = Resp2Reply::from_reply(message).show();
        writeln!(self.0, "client {}: {text}", to.client).expect("text has no limit");
    }
}

/// Returns a description of the effects of each entry, followed by one of the final snapshot.
/// Stops at an entry that is invalid or exceeds a limit.
fn replay(entries: &[Vec<u8>]) -> Vec<String> {
    let (mut world, mut all) = (World::empty(), Vec::new());
    let sandbox = &mut TestSandbox::new(|| Box::new(LuaEngine::new()));
    for (index, entry) in (1..).zip(entries) {
        let (machine, mut effects) = (&mut world.machine, Effects::default());
        if machine.apply(index, entry, sandbox, &mut effects).is_err() {
            break;
        }
        // The work decides which requests exceed their budgets.
        let work = machine.work_instructions() - machine.rollback_instructions();
        let (digest, bytes) = (machine.digest(), machine.used_bytes());
        if work > WORK_MAX || bytes > STATE_BYTES_MAX {
            break;
        }
        all.push(format!("{}digest {digest:x}, {bytes} bytes, work {work}", effects.0));
    }
    all.push(format!("snapshot {:x}", xxh3_64(&world.snapshot())));
    all
}

fn checksum(effects: &str) -> u32 {
    xxh3_64(effects.as_bytes()) as u32
}

fn command_names() -> Vec<String> {
    let local = LOCAL.iter().flat_map(|(name, subcommands)| {
        let subcommands = subcommands.split_whitespace().map(move |it| format!("{name}|{it}"));
        subcommands.chain([(*name).to_owned()])
    });
    TABLE.specs().map(|spec| spec.name.to_owned()).chain(local).collect()
}

fn path_of(level: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/levels/{level}"))
}

/// Returns the levels that a release has.
fn closed_levels() -> RangeInclusive<u32> {
    let is_open = !env!("CARGO_PKG_VERSION_PRE").is_empty() && !path_of(SEMANTICS_LEVEL).exists();
    FIRST_LEVEL..=SEMANTICS_LEVEL - u32::from(is_open)
}

fn read(level: u32) -> Level {
    let file = fs::read(path_of(level)).expect("every level is recorded (CONTRIBUTING.md)");
    let bytes = miniz_oxide::inflate::decompress_to_vec_zlib(&file).expect("the file is intact");
    Level::decode(&bytes[..]).expect("the file is intact")
}

fn record_current_level(directory: &Path) {
    let path = path_of(SEMANTICS_LEVEL);
    assert!(!path.exists(), "level {SEMANTICS_LEVEL} is already recorded");
    let logs = recording::read(directory).into_iter().map(|(test, mut entries)| {
        while compress_to_vec_zlib(&entries.concat(), 6).len() > COMPRESSED_BYTES_MAX {
            entries.truncate(entries.len() * 3 / 4);
        }
        entries.truncate(replay(&entries).len() - 1);
        Log { test, checksums: replay(&entries).iter().map(|it| checksum(it)).collect(), entries }
    });
    let bytes = Level { commands: command_names(), logs: logs.collect() }.encode_to_vec();
    fs::write(path, compress_to_vec_zlib(&bytes, 9)).expect("write file");
}

#[test]
fn recorded_entries_have_the_same_effects_at_every_level() {
    if let Some(directory) = std::env::var_os("RECORD_LEVEL_FROM") {
        record_current_level(Path::new(&directory));
    }
    for level in closed_levels() {
        let logs = read(level).logs;
        let count: usize = logs.iter().map(|log| log.entries.len()).sum();
        println!("level {level}: {} logs, {count} entries", logs.len());
        assert!(count > 10_000, "level {level} was recorded from only some of the tests");
        for Log { test, entries, checksums } in logs {
            for (at, (effects, expected)) in replay(&entries).iter().zip(checksums).enumerate() {
                assert!(
                    checksum(effects) == expected,
                    "at level {level}, step {at} of `{test}` has changed.\nEntry: {}\nNow: {effects}\n{ADVICE}",
                    entries
                        .get(at)
                        .map_or(&b"none"[..], |it| &it[..it.len().min(500)])
                        .escape_ascii()
                );
            }
        }
    }
}

#[test]
fn each_level_knows_exactly_its_recorded_commands() {
    for level in closed_levels() {
        let (recorded, mut world) = (read(level).commands, World::empty());
        world.bootstrap_at(level);
        for name in command_names().iter().chain(&recorded) {
            let reply = world.query(&format!("ACL SETUSER resetchannels bob reset +{name}"));
            let is_recorded = recorded.contains(name);
            assert_eq!(
                !reply.starts_with('-'),
                is_recorded,
                "level {level}, {name}: {reply}. {ADVICE}"
            );
            let is_unknown =
                is_recorded || world.query(&name.replace('|', " ")).starts_with("-ERR unknown");
            assert!(is_unknown, "level {level} runs the new command {name}. {ADVICE}");
        }
    }
}
