//! Runs every golden script on two state machines. The primary produces the replies, and the mirror
//! applies the same entries without replying. Their digests are compared after every entry, and
//! read-only commands also go through the read path on both. After each block, the mirror is
//! replaced by a restored snapshot of the primary.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test golden` rewrites the expected replies. Review them
//! before you commit.
//!
//! `> COMMAND arg…` runs a command, and `name: > …` runs it on a named connection. `advance N`
//! advances log time by N ms. The argument `@x.lua` expands to the contents of that file in
//! `scripts/scripting`, and `#x.lua` expands to its SHA-1. Messages and replies to blocked commands
//! appear as `name ← message`, in delivery order, before or after the command's reply.

mod script;
mod world;

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;

use goldenscript::{Command, Context, Runner};
use libtest_mimic::{Arguments, Trial};
use script::{Resp2Reply, expand_repeats, is_random, is_unordered, scripts, split};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::commands::resolve;
use steadfast_core::entry::{WatchedKey, encode_tick, push_command, push_transaction};
use steadfast_core::machine::{Outcome, ReadOutcome, Sink, WatchOutcome};
use steadfast_core::state::pubsub::Subscriber;
use steadfast_lua::LuaEngine;
use world::{NO_LIMIT, NODE, TestSandbox, World};

/// The database and arguments of a command queued by MULTI.
type QueuedCommand = (u16, Vec<Vec<u8>>);

/// The gateway's state for one connection.
#[derive(Default)]
struct Connection {
    /// The client id, or 0 if none is assigned yet.
    id: u64,
    db: u16,
    watched: Vec<WatchedKey>,
    /// The commands queued since MULTI, and whether any of them was rejected.
    queue: Option<(Vec<QueuedCommand>, bool)>,
}

struct GoldenRunner {
    world: World,
    mirror: World,
    connections: BTreeMap<String, Connection>,
    /// The messages delivered before and after the reply to the last command.
    messages: [Vec<(u64, Resp2Reply)>; 2],
    /// The client of each blocked request, by sequence number and position.
    waiting: BTreeMap<(u64, u32), u64>,
}

/// Records one reply and the messages delivered before and after it.
#[derive(Default)]
struct ReplySink {
    reply: Option<Resp2Reply>,
    before: Vec<(u64, Resp2Reply)>,
    after: Vec<(u64, Resp2Reply)>,
    /// Replies to blocked requests.
    served: Vec<(u64, u32, Resp2Reply)>,
    blocked: Option<(u64, u32)>,
}

impl Sink for ReplySink {
    fn is_local_gateway(&self, node: u64, _incarnation: u64) -> bool {
        node == NODE
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        self.reply = Some(match outcome {
            Outcome::Reply(reply) => Resp2Reply::from_reply(&reply),
            Outcome::TooLate => Resp2Reply::Error(b"too late".to_vec()),
            Outcome::SessionExpired => Resp2Reply::Error(b"session expired".to_vec()),
            Outcome::NotServed(_) | Outcome::StepFailed(_) => panic!("the group is not a shard"),
        });
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        self.blocked = Some((sequence, position));
        self.reply = Some(Resp2Reply::Simple(b"(waits)".to_vec()));
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let Outcome::Reply(reply) = outcome else {
            panic!("a blocked request ended without a reply")
        };
        self.served.push((sequence, position, Resp2Reply::from_reply(&reply)));
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        let list = if self.reply.is_some() { &mut self.after } else { &mut self.before };
        list.push((to.client, Resp2Reply::from_reply(message)));
    }
}

fn error(text: &'static str) -> Resp2Reply {
    Resp2Reply::Error(text.as_bytes().to_vec())
}

impl GoldenRunner {
    fn new() -> Self {
        let world = || World::with(TestSandbox::new(|| Box::new(LuaEngine::new())));
        let mirror = World { muted: true, ..world() };
        let messages = [Vec::new(), Vec::new()];
        let (connections, waiting) = (BTreeMap::new(), BTreeMap::new());
        Self { world: world(), mirror, connections, messages, waiting }
    }

    /// Applies one request from `client` on both machines.
    fn apply(&mut self, client: u64, batch: &[u8]) -> Resp2Reply {
        let is_closed = self.world.machine.suspended_clients(NODE).contains(&client);
        assert!(!is_closed, "a node closes a connection whose script has exhausted its budget");
        let proposal = self.world.pipelined_proposal(batch);
        let sink = self.entry(&proposal);
        if let Some(request_id) = sink.blocked {
            self.waiting.insert(request_id, client);
        }
        self.messages = [sink.before, sink.after];
        self.record_served(sink.served);
        sink.reply.expect("every request gets a reply or blocks")
    }

    /// Appends the replies to blocked requests after all other messages, sorted by connection name.
    fn record_served(&mut self, served: Vec<(u64, u32, Resp2Reply)>) {
        let served_replies = served.into_iter().map(|(sequence, position, reply)| {
            let client = self.waiting.remove(&(sequence, position));
            (client.expect("only blocked requests are served"), reply)
        });
        let mut sorted: Vec<(u64, Resp2Reply)> = served_replies.collect();
        sorted.sort_by_key(|reply| self.format_message(reply));
        self.messages[1].extend(sorted);
    }

    /// Applies an entry with one operation on both machines.
    fn entry(&mut self, op: &[u8]) -> ReplySink {
        let index = self.world.machine.applied_index() + 1;
        let stamp = steadfast_core::base::stamp::Stamp::new(
            UnixMillis(self.world.now),
            self.world.now.wrapping_mul(index),
        );
        let payload = steadfast_core::entry::encode_entry(stamp, [op]);
        let mut sink = ReplySink::default();
        let world = &mut self.world;
        world
            .machine
            .apply(index, &payload, &mut world.sandbox, &mut sink)
            .expect("the entry is well formed");
        world::recording::add(&world.machine, &payload);
        let (mirror, mut silent) =
            (&mut self.mirror, world::Recorded { muted: true, ..Default::default() });
        mirror
            .machine
            .apply(index, &payload, &mut mirror.sandbox, &mut silent)
            .expect("the entry is well formed");
        self.compare();
        sink
    }

    fn compare(&self) {
        assert_eq!(
            self.world.machine.digest(),
            self.mirror.machine.digest(),
            "the replicas differ"
        );
        assert_eq!(self.world.machine.used_bytes(), self.mirror.machine.used_bytes());
    }

    /// Formats a message with the name of its connection.
    fn format_message(&self, (client, message): &(u64, Resp2Reply)) -> String {
        let mut all = self.connections.iter();
        let name = all.find(|(_, connection)| connection.id == *client);
        let name = name.map_or("", |(name, _)| name.as_str());
        format!("{name} ← {}", message.show())
    }

    /// Handles a command on the named connection, as a gateway would.
    fn command(&mut self, name: &str, argv: Vec<Vec<u8>>) -> Resp2Reply {
        let args: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let next = self.connections.len() as u64 + 1;
        let connection = self.connections.entry(name.to_owned()).or_default();
        if connection.id == 0 {
            connection.id = next;
        }
        let upper = args.first().map_or_default(|arg| arg.to_ascii_uppercase());
        match (upper.as_slice(), &args[1..], &mut connection.queue) {
            (b"MULTI", [], Some(_)) => return error("ERR MULTI calls can not be nested"),
            (b"WATCH", [_, ..], Some(_)) => return error("ERR WATCH inside MULTI is not allowed"),
            (b"MULTI", [], queue @ None) => *queue = Some((Vec::new(), false)),
            (b"EXEC", [], None) => return error("ERR EXEC without MULTI"),
            (b"DISCARD", [], None) => return error("ERR DISCARD without MULTI"),
            (b"EXEC", [], Some(_)) => return self.exec(name),
            (b"DISCARD", [], queue @ Some(_)) => {
                *queue = None;
                connection.watched.clear();
            }
            (b"UNWATCH", [], None) => connection.watched.clear(),
            (b"WATCH", [_, ..], None) => return self.watch(name, &args[1..]),
            (b"SELECT", [db], None) => {
                let db = std::str::from_utf8(db).ok().and_then(|text| text.parse::<u16>().ok());
                let count = self.world.machine.settings().databases();
                let Some(db) = db.filter(|db| usize::from(*db) < count) else {
                    return error("ERR DB index is out of range");
                };
                connection.db = db;
            }
            (_, _, Some((calls, refused))) => {
                if let Err(error) = resolve(&args) {
                    *refused = true;
                    return Resp2Reply::Error(error.text().to_vec());
                }
                calls.push((connection.db, argv));
                return Resp2Reply::Simple(b"QUEUED".to_vec());
            }
            _ => {
                let (client, db) = (connection.id, connection.db);
                return self.run_single(client, db, &args);
            }
        }
        Resp2Reply::Simple(b"OK".to_vec())
    }

    fn watch(&mut self, name: &str, keys: &[&[u8]]) -> Resp2Reply {
        let (clock, connection) =
            (UnixMillis(self.world.now), self.connections.entry(name.to_owned()).or_default());
        for key in keys {
            match self.world.machine.watch(usize::from(connection.db), key, clock) {
                WatchOutcome::Token(token) => connection.watched.push(token),
                WatchOutcome::AwaitStamp(_) => panic!("advancing the time always applies a tick"),
            }
        }
        Resp2Reply::Simple(b"OK".to_vec())
    }

    fn exec(&mut self, name: &str) -> Resp2Reply {
        let connection = self.connections.entry(name.to_owned()).or_default();
        let (calls, refused) = connection.queue.take().expect("the caller checked for MULTI");
        let watched = std::mem::take(&mut connection.watched);
        if refused {
            return error("EXECABORT Transaction discarded because of previous errors.");
        }
        let mut batch = Vec::new();
        push_transaction(&mut batch, connection.id, NO_LIMIT, &watched, &calls);
        let client = connection.id;
        self.apply(client, &batch)
    }

    fn run_single(&mut self, client: u64, db: u16, argv: &[&[u8]]) -> Resp2Reply {
        let mut batch = Vec::new();
        push_command(&mut batch, client, NO_LIMIT, db, argv);
        let logged = self.apply(client, &batch);
        let is_read = resolve(argv).is_ok_and(|spec| spec.handler.reader(argv).is_some());
        if is_read {
            let read = |world: &World| {
                let clock = UnixMillis(self.world.now);
                match world.machine.read(usize::from(db), argv, clock, 5) {
                    ReadOutcome::Reply(reply) => Resp2Reply::from_reply(&reply),
                    ReadOutcome::AwaitStamp(at) => Resp2Reply::Int(at.0.cast_signed()),
                }
            };
            let (primary_reply, mirror_reply) = (read(&self.world), read(&self.mirror));
            assert_eq!(primary_reply, mirror_reply, "the replicas return different replies");
            // `unique_time.rs` checks that no two requests get the same time.
            if !is_random(argv[0]) && !argv[0].eq_ignore_ascii_case(b"TIME") {
                assert_eq!(
                    primary_reply, logged,
                    "the read path and the log return different replies"
                );
            }
        }
        logged
    }
}

impl Runner for GoldenRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if command.name == "advance" {
            let mut args = command.consume_args();
            let millis: u64 =
                args.next_pos().ok_or("advance needs a number of milliseconds")?.parse()?;
            self.world.now += millis;
            self.mirror.now += millis;
            let sink = self.entry(&encode_tick());
            self.messages[1] = sink.before;
            self.record_served(sink.served);
            let [_, delivered] = std::mem::take(&mut self.messages);
            let lines: Vec<String> =
                delivered.iter().map(|delivered| self.format_message(delivered)).collect();
            return Ok(lines.join("\n"));
        }
        let argv = split(&expand_repeats(&command.name));
        let unordered = is_unordered(&argv);
        let reply = self.command(context.prefix.as_deref().unwrap_or_default(), argv);
        let shown = if unordered { reply.sorted() } else { reply };
        let [before, after] = std::mem::take(&mut self.messages);
        let mut lines: Vec<String> =
            before.iter().map(|delivered| self.format_message(delivered)).collect();
        lines.push(format!("{} → {}", command.name, shown.show()));
        lines.extend(after.iter().map(|delivered| self.format_message(delivered)));
        Ok(lines.join("\n"))
    }

    fn end_block(&mut self, _block: &goldenscript::Block) -> Result<String, Box<dyn Error>> {
        let mut restored = self.world.restored(4099);
        restored.muted = true;
        assert_eq!(
            restored.snapshot(),
            self.mirror.snapshot(),
            "the restored snapshot differs from the mirror"
        );
        self.mirror = restored;
        self.compare();
        Ok(String::new())
    }
}

/// Runs one test per script, named like `string/append`.
fn main() -> ExitCode {
    let trials = scripts().into_iter().map(|path| {
        let name = path
            .strip_prefix(script::root())
            .expect("scripts are below the root")
            .with_extension("");
        Trial::test(name.display().to_string(), move || {
            Ok(goldenscript::run(&mut GoldenRunner::new(), &path)?)
        })
    });
    libtest_mimic::run(&Arguments::from_args(), trials.collect()).exit_code()
}
