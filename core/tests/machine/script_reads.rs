//! Tests read-only scripts that run on a single node. They must never change the replicated state.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::commands::resolve;
use steadfast_core::entry::push_transaction;
use steadfast_core::machine::ReadContext;
use steadfast_core::machine::script_reads::{ScriptRead, ScriptReadOutcome};
use steadfast_core::script::sha1_hex;
use steadfast_core::state::pubsub::Subscriber;
use steadfast_lua::LuaEngine;

use crate::world::{Argv, CLIENT, NO_LIMIT, NODE, START, TestSandbox, World, show, split_args};

const NO_SCRIPT: &str = "-NOSCRIPT No matching script. Please use EVAL.";
const GET: &str = "return redis.call('GET', 'key')";
const FLAGGED_GET: &str = "#!lua flags=no-writes\nreturn redis.call('GET', 'key')";

fn lua_world() -> World {
    let mut world = World::with(TestSandbox::new(|| Box::new(LuaEngine::new())));
    world.query("SET key value");
    world
}

fn sha(body: &str) -> String {
    String::from_utf8_lossy(&sha1_hex(body.as_bytes())).into_owned()
}

fn command(name: &str, script: &str) -> Argv {
    vec![name.into(), script.into(), b"0".to_vec()]
}

/// Runs a script command as a read, with the clock `ahead` ms ahead of log time, and checks that
/// the state does not change.
fn read_ahead(world: &mut World, name: &str, script: &str, ahead: u64) -> String {
    let argv = [name.as_bytes(), script.as_bytes(), b"0"];
    let read = ScriptRead {
        spec: resolve(&argv).expect("the command exists"),
        argv: &argv,
        context: ReadContext { clock: UnixMillis(world.now + ahead), ..world.read_context(1) },
        caller: Subscriber { node: NODE, client: CLIENT },
        principal: None,
    };
    let before = world.machine.digest();
    let outcome = world.machine.read_script(&read, &mut world.sandbox);
    assert_eq!(world.machine.digest(), before, "{name} {script}");
    match outcome {
        ScriptReadOutcome::Done(script) => show(&script.reply),
        ScriptReadOutcome::AwaitStamp(stamp) => format!("await {}", stamp.0 - START),
        ScriptReadOutcome::MayWrite => "may write".to_owned(),
    }
}

fn read(world: &mut World, name: &str, script: &str) -> String {
    read_ahead(world, name, script, 0)
}

/// Only scripts that cannot write run as reads. Such scripts cannot publish either.
#[test]
fn only_read_only_scripts_run_as_reads() {
    let mut world = lua_world();
    assert_eq!(read(&mut world, "EVAL_RO", GET), "value");
    assert_eq!(read(&mut world, "EVAL", FLAGGED_GET), "value");
    assert_eq!(read(&mut world, "EVAL", GET), "may write");
    assert_eq!(read(&mut world, "FCALL", "missing"), "may write");
    for call in ["'DEL', 'key'", "'PUBLISH', 'channel', 1", "'SPUBLISH', 'channel', 1"] {
        let reply = read(&mut world, "EVAL_RO", &format!("return redis.call({call})"));
        assert!(reply.starts_with("-ERR Write commands are not allowed"), "{reply}");
    }
    // A key miss causes a notification, which may only be published through the log.
    world.query("CONFIG SET notify-keyspace-events Em");
    world.query("SUBSCRIBE __keyevent@0__:keymiss");
    assert!(world.machine.settings().notifies_misses());
    assert_eq!(read(&mut world, "EVAL_RO", "return redis.call('GET', 'missing')"), "Nil");
    assert!(world.run(0, &[split_args("SET other 1")]).messages.is_empty());
}

/// `SCRIPT EXISTS` reports whether `EVALSHA` would work, and `SCRIPT FLUSH` also empties the node's
/// local cache.
#[test]
fn the_local_cache_serves_only_read_only_calls() {
    let mut world = lua_world();
    let (plain, flagged) = (sha(GET), sha(FLAGGED_GET));
    assert_eq!(read(&mut world, "EVALSHA_RO", &plain), NO_SCRIPT);
    read(&mut world, "EVAL_RO", GET);
    read(&mut world, "EVAL", FLAGGED_GET);
    assert_eq!(read(&mut world, "EVALSHA_RO", &plain), "value");
    assert_eq!(read(&mut world, "EVALSHA", &flagged), "value");
    assert_eq!(read(&mut world, "EVALSHA", &plain), "may write");
    assert_eq!(world.query(&format!("EVALSHA {plain} 0")), NO_SCRIPT);
    assert_eq!(world.read(&format!("SCRIPT EXISTS {plain} {flagged}")), "[:0 :1]");
    world.query("SCRIPT FLUSH");
    assert_eq!(read(&mut world, "EVALSHA_RO", &plain), NO_SCRIPT);
    assert_eq!(world.read(&format!("SCRIPT EXISTS {flagged}")), "[:0]");
}

/// A transaction can call a script that is cached only on its gateway. The script's work must not
/// count against the replicated budget.
#[test]
fn a_local_script_in_a_transaction_keeps_replicas_equal() {
    let expensive =
        "redis.call('SELECT', 1) for i = 1, 36000 do redis.call('SCAN', 0) end return 1";
    let (mut world, mut replica) = (lua_world(), lua_world());
    replica.muted = true;
    read(&mut world, "EVAL", FLAGGED_GET);
    assert_eq!(read(&mut world, "EVAL_RO", expensive), ":1");
    let expensive = command("EVALSHA_RO", &sha(expensive));
    let calls = [
        split_args("SET key new"),
        command("EVALSHA", &sha(FLAGGED_GET)),
        expensive.clone(),
        expensive,
        split_args("SET last 1"),
    ];
    let calls = calls.map(|call| (0, call));
    assert_eq!(world.exec(&[], &calls), "[Ok new :1 :1 Ok]");
    let mut batch = Vec::new();
    push_transaction(&mut batch, CLIENT, NO_LIMIT, &[], &calls);
    let proposal = replica.proposal(&batch);
    replica.entry(&[proposal]);
    assert_eq!(world.snapshot(), replica.snapshot());
}

/// The local cache is bounded by count and by size, and keeps the scripts that are in use.
#[test]
fn the_local_cache_is_bounded() {
    let mut world = World::new();
    read(&mut world, "EVAL_RO", "PING");
    for number in 0..600 {
        read(&mut world, "EVAL_RO", &format!("ECHO {number}"));
        assert_eq!(read(&mut world, "EVALSHA_RO", &sha("PING")), "+PONG");
    }
    assert_eq!(world.machine.memory_stats().scripts, 500);
    assert_eq!(read(&mut world, "EVALSHA_RO", &sha("ECHO 0")), NO_SCRIPT);
    for length in [1 << 20, 3 << 19, 3 << 20] {
        assert_eq!(read(&mut world, "EVAL_RO", &format!("PING{}", " ".repeat(length))), "+PONG");
        assert!(world.machine.memory_stats().script_bytes <= 2 << 20);
    }
}

/// If a key has expired according to the node's clock, a script waits until the key has also
/// expired in log time. Until then, the script neither sees the key nor reports it as missing.
#[test]
fn a_script_waits_for_the_log_to_expire_a_key() {
    let mut world = lua_world();
    world.query("PEXPIRE key 100");
    let hits = world.machine.stats().lookups().hits;
    assert_eq!(read_ahead(&mut world, "EVAL_RO", "return redis.call('PTTL', 'key')", 40), ":60");
    assert_eq!(read_ahead(&mut world, "EVAL_RO", GET, 100), "await 100");
    assert_eq!(world.machine.stats().lookups().hits, hits + 1, "a discarded run counts no lookups");
    world.now += 100;
    world.query("PING");
    assert_eq!(read(&mut world, "EVAL_RO", GET), "Nil");
}

/// A read-only script uses the node's budget for reads, and a panic becomes its error reply.
#[test]
fn failures_of_a_script_read_are_contained() {
    let mut world = World::new();
    world.query("SETRANGE large 1000000 x");
    world.read_bytes_max = Some(100_000);
    assert!(read(&mut world, "EVAL_RO", "GET large").starts_with("-OOM the read"));
    assert!(read(&mut world, "EVAL_RO", "PING; !panic").starts_with("-ERR internal error"));
    assert_eq!(world.machine.statistics().contained_panics, 1);
    assert_eq!(read(&mut world, "EVAL_RO", "STRLEN large"), ":1000001");
}
