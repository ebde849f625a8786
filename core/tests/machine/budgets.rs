//! Tests the instruction and memory budgets of scripts. An entry that never finishes would hang
//! every replica, even after a restart.

use std::fs;

use steadfast_core::commands::TABLE;
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::Flags;
use steadfast_lua::LuaEngine;

use crate::table::golden_script;
use crate::world::{TestSandbox, World};

/// The number of elements in each collection.
const ENTRIES: usize = 5000;
const STOPPED: &str = "it used up its budget of instructions";

fn world() -> World {
    World::with(TestSandbox::new(|| Box::new(LuaEngine::new())))
}

fn eval(world: &mut World, body: &str, argv: &[&str]) -> String {
    let command = ["EVAL", body, "0"].into_iter().chain(argv.iter().copied());
    let command = command.map(|arg| arg.as_bytes().to_vec()).collect();
    world.run(0, &[command]).replies().first().expect("every request gets a reply").to_string()
}

/// Returns a world with a large collection of each type and `ENTRIES` string keys.
fn populated_world() -> World {
    let mut world = world();
    let body = "for i = 1, ARGV[1] do
        redis.call('SET', 'key' .. i, i)
        redis.call('RPUSH', 'l', 'e' .. i)
        redis.call('HSET', 'h', 'f' .. i, i)
        redis.call('SADD', 's', 'm' .. i)
        redis.call('SADD', 'other', 'o' .. i)
        redis.call('ZADD', 'z', i, 'm' .. i)
        redis.call('ZADD', 'zother', i, 'o' .. i)
        redis.call('XADD', 'q', i, 'n', i)
        redis.call('XGROUP', 'CREATE', 'qg', 'g' .. i, 0, 'MKSTREAM')
        redis.call('XGROUP', 'CREATECONSUMER', 'qg', 'g1', 'c' .. i)
    end
    redis.call('XGROUP', 'CREATE', 'q', 'g', 0)
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'q', '>')
    redis.call('COPY', 's', 'twin')
    redis.call('COPY', 'z', 'ztwin')
    redis.call('SADD', 'few', 'm1', 'm2', 'x')
    redis.call('SET', 'text', string.rep('ab', 1000))
    redis.call('PFADD', 'sketch', 'x')
    redis.call('JSON.SET', 'j', '$', '[' .. string.rep('1,', ARGV[1]) .. '1]')
    redis.call('FT.CREATE', 'i', 'PREFIX', 1, 'doc', 'SCHEMA', 'n', 'NUMERIC',
        'v', 'VECTOR', 'FLAT', 6, 'TYPE', 'INT8', 'DIM', 2, 'DISTANCE_METRIC', 'L2')
    for i = 1, 500 do redis.call('HSET', 'doc' .. i, 'n', i) end
    return redis.call('SETRANGE', 'long', 1000000, 'x')";
    assert_eq!(eval(&mut world, body, &[&ENTRIES.to_string()]), ":1000001");
    for (command, name) in
        [("SUBSCRIBE", "channel"), ("SSUBSCRIBE", "shard"), ("PSUBSCRIBE", "pattern")]
    {
        let names = (0..ENTRIES).map(|number| format!(" {name}{number}"));
        world.run_as(9, &[command.to_owned()].into_iter().chain(names).collect::<String>());
    }
    world
}

/// Runs a script that calls a command `times` times with the given instruction budget, and returns
/// its reply.
fn call_in_loop(world: &mut World, line: &str, times: usize, instructions: usize) -> String {
    world.query(&format!("CONFIG SET script-instructions-max {instructions}"));
    let body = format!("for i = 1, {times} do redis.pcall(unpack(ARGV)) end return 'ran'");
    eval(world, &body, &line.split(' ').collect::<Vec<_>>())
}

/// For any command, 40 scans of 5,000 elements must cost more than 100,000 instructions.
///
/// If scripts can call a command and it is not `FAST`, its golden script must have a `# cost:`
/// line. That line contains either a call that examines much of the data in [`populated_world`], or
/// the word `bounded`. A command is `bounded` if its cost is limited by the size of its arguments,
/// or by the cost of creating the data that it removes.
#[test]
fn scripts_are_charged_for_commands() {
    let (mut world, mut tried) = (populated_world(), 0);
    for spec in TABLE.specs() {
        let script =
            fs::read_to_string(golden_script(spec)).expect("every command has a golden script");
        let costs: Vec<&str> =
            script.lines().filter_map(|line| line.strip_prefix("# cost: ")).collect();
        let needs_cost = !spec.flags.intersects(Flags::FAST | Flags::NO_SCRIPT);
        assert!(
            !needs_cost || !costs.is_empty(),
            "the golden script of {} needs a `# cost:` line",
            spec.name
        );
        for call in costs.into_iter().filter(|cost| *cost != "bounded") {
            let argv: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            assert_eq!(TABLE.resolve(&argv).map(|resolved| resolved.name), Ok(spec.name), "{call}");
            let outcome = call_in_loop(&mut world, call, 40, 100_000);
            assert!(outcome.contains(STOPPED), "{call}: {outcome}");
            tried += 1;
        }
    }
    assert!(tried > 70, "{tried}");
}

/// The amount of data that a short command can make a node copy is bounded by the size of the
/// stored data, or by a few megabytes.
#[test]
fn short_commands_cannot_produce_huge_replies() {
    let mut world = World::new();
    world.query(&format!("HSET h f {} g 1", "v".repeat(1 << 20)));
    for id in 1..=9 {
        world.query(&format!("XADD s {id} f {}", "v".repeat(1 << 20)));
    }
    world.query("XGROUP CREATE s g 0");
    world.query("XREADGROUP GROUP g c STREAMS s >");
    let (streams, ids, entries) = (" s".repeat(20), " 0".repeat(20), " 1-0".repeat(20));
    for line in [
        format!("HGETEX h EX 10 FIELDS 20{}", " f".repeat(20)),
        format!("XREAD BLOCK 1 STREAMS{streams}{ids}"),
        format!("XREAD STREAMS{streams}{ids}"),
        format!("XREADGROUP GROUP g other STREAMS{streams}{ids}"),
        format!("XCLAIM s g other 0{entries}"),
    ] {
        let refused = world.query(&line);
        assert!(
            refused
                .starts_with("-ERR the reply would be too large because an argument is repeated"),
            "{refused}"
        );
    }
    let both = world.query("XREADGROUP GROUP g c STREAMS s s 0 >");
    assert!(!both.starts_with('-'), "pending and new entries can be read in one call: {both}");
    world.query(&format!("SET v1 {}", "v".repeat(1 << 20)));
    world.query(&format!("RPUSH l{}", " 1".repeat(600)));
    let refused = world.query("SORT l GET v* GET v* STORE t");
    assert!(refused.starts_with("-ERR the results of the GET patterns are too large"), "{refused}");
    assert_eq!(
        world.query("XGROUP CREATECONSUMER s g other"),
        ":1",
        "the rejected commands created no consumer"
    );
    assert_eq!(world.query("HTTL h FIELDS 1 f"), "[:-1]", "nothing was changed");
    assert_eq!(world.query("HGETEX h EX 10 FIELDS 3 g g g"), "[1 1 1]");
    // A long string with a HyperLogLog header.
    for line in ["SET long HYLL", "SETBIT long 39 1", "SETRANGE long 100000 x"] {
        world.query(line);
    }
    assert!(world.query("PFDEBUG DECODE long").starts_with("-INVALIDOBJ"));
}

/// Even with few elements or keys, a command can be expensive: values can be long, and a pattern
/// can be slow to match.
#[test]
fn scripts_are_charged_for_long_values_and_patterns() {
    let mut world = world();
    let body = "local v = string.rep('a', 100000)
        for i = 1, 50 do redis.call('SADD', 's', i .. v) end
        redis.call('SET', v, 1)
        redis.call('HSET', 'h', v, 1)
        redis.call('PUBLISH', 'none', '')";
    eval(&mut world, body, &[]);
    let pattern = format!("*{}b*", "a".repeat(1000));
    world.run_as(9, &format!("PSUBSCRIBE {pattern}"));
    let long = "a".repeat(100_000);
    for line in [
        "SDIFFSTORE to s nosuch".to_owned(),
        format!("KEYS {pattern}"),
        format!("SCAN 0 COUNT 100 MATCH {pattern}"),
        format!("HSCAN h 0 MATCH {pattern}"),
        format!("PUBLISH {long} x"),
    ] {
        let outcome = call_in_loop(&mut world, &line, 40, 1_000_000);
        assert!(outcome.contains(STOPPED), "{}: {outcome}", &line[..40.min(line.len())]);
    }
}

/// Scripts claim a queue by renaming it, so the cost of a rename must not depend on the queue's
/// length.
#[test]
fn rename_is_cheap() {
    let mut world = populated_world();
    let body = "for i = 1, 100 do redis.call('RENAME', 'l', 'taken') redis.call('RENAME', 'taken', 'l') end return 'ran'";
    world.query("CONFIG SET script-instructions-max 100000");
    assert_eq!(eval(&mut world, body, &[]), "ran");
}

/// The commands that scripts use most often are cheap, regardless of the size of the collection.
#[test]
fn common_commands_are_cheap() {
    let mut world = populated_world();
    for line in [
        "GET key1",
        "SET lock token NX PX 30000",
        "INCR counter",
        "PEXPIRE counter 1000",
        "HGET h f1",
        "HSET h f1 x",
        "HINCRBY h f2 1",
        "LPUSH l x",
        "RPOPLPUSH l l",
        "LRANGE l 0 0",
        "SISMEMBER s m1",
        "SINTER few s",
        "ZADD z 1 m1",
        "ZRANGEBYSCORE z -inf +inf LIMIT 0 1",
        "ZREMRANGEBYSCORE z -inf 0",
        "ZCOUNT z 100 2000",
        "ZPOPMIN z",
        "SCAN 0 COUNT 1",
        "GETRANGE long 0 9",
        "SETRANGE long 5 abc",
    ] {
        assert_eq!(call_in_loop(&mut world, line, 40, 60_000), "ran", "{line}");
    }
}

/// Parsing the first line of a script is not charged to the budget, so the line's length is
/// limited.
#[test]
fn a_long_shebang_is_rejected() {
    let mut world = world();
    let body = |flags| format!("#!lua{}\nreturn 1", " flags=".repeat(flags));
    assert_eq!(eval(&mut world, &body(100), &[]), ":1");
    assert_eq!(eval(&mut world, &body(200), &[]), "-ERR Invalid script shebang");
}

/// A flushed database has to be allocated again.
#[test]
fn repeated_flushes_are_charged() {
    let mut world = world();
    world.set_capacity(100_000_000);
    world.query("CONFIG SET script-instructions-max 1000000");
    let body = "while true do redis.call('SET', 'x', 1) redis.call('FLUSHDB') end";
    let outcome = eval(&mut world, body, &[]);
    assert!(outcome.starts_with("-OOM"), "{outcome}");
}

/// A script that writes in an endless loop is rolled back before memory runs out.
#[test]
fn script_writes_are_limited() {
    let mut world = world();
    world.query("SET old value");
    world.set_capacity(200_000_000);
    world.query("CONFIG SET script-instructions-max 2000000000");
    for body in [
        "for i = 1, 1e9 do redis.call('SETRANGE', 'x' .. i, 50000000, 'a') end",
        "redis.call('SETRANGE', 'x', 50000000, 'a') for i = 1, 1e9 do redis.pcall('COPY', 'x', 'x' .. i) end",
        "redis.call('SETRANGE', 'x', 50000000, 'a') for i = 1, 1e9 do pcall(redis.call, 'RENAME', 'x', 'y') redis.call('COPY', 'y', 'x' .. i) redis.call('COPY', 'y', 'x') end",
    ] {
        let outcome = eval(&mut world, body, &[]);
        assert!(outcome.starts_with("-OOM"), "{body}: {outcome}");
        assert_eq!((world.query("DBSIZE"), world.query("GET old")), (":1".into(), "value".into()));
    }
}

/// Values that a script creates and then replaces or deletes are freed while it runs. Shared tree
/// nodes count once.
#[test]
fn freed_memory_is_not_charged() {
    let mut world = populated_world();
    world.set_capacity(200_000_000);
    let body = "local v = string.rep('x', 2 ^ 20) for i = 1, 4000 do redis.call('SET', 'new', v) end return 'ran'";
    assert_eq!(eval(&mut world, body, &[]), "ran", "with the default budgets");
    world.query("CONFIG SET script-instructions-max 2000000000");
    for body in [
        "local v = string.rep('x', 1000000) for i = 1, 300 do redis.call('SET', 'new', v) redis.call('DEL', 'new') end return 'ran'",
        "local v = string.rep('x', 1000000) for i = 1, 300 do redis.call('SET', 'new', '') redis.call('APPEND', 'new', v) end return 'ran'",
        "local v = string.rep('x', 1000000) for i = 1, 300 do redis.call('RPUSH', 'l', v) redis.call('RPOP', 'l') end return 'ran'",
        "for i = 1, 20000 do redis.call('HSET', 'h', 'f' .. i % 5000, i) redis.call('ZADD', 'z', i, 'm1') end return 'ran'",
    ] {
        assert_eq!(eval(&mut world, body, &[]), "ran", "{body}");
    }
}

/// A script can repeatedly fetch a reply that takes up a quarter of its memory budget, and can
/// iterate over all keys.
#[test]
#[ignore = "long"]
fn long_lua_garbage_is_not_charged() {
    let mut world = world();
    world.set_capacity(60_000_000);
    world.query("CONFIG SET script-instructions-max 2000000000");
    for (body, expected) in [
        ("for i = 1, 100000 do redis.call('SET', 'key:' .. i, i) end return 'ran'", "ran"),
        (
            "for i = 1, 300 do redis.call('RPUSH', 'l', unpack(redis.call('KEYS', 'key:12*'), 1, 1000)) end return 'ran'",
            "ran",
        ),
        (
            "for i = 1, 9 do local all = redis.call('LRANGE', 'l', 0, -1) if #all ~= 300000 then return #all end end return 'ran'",
            "ran",
        ),
        (
            "local n = 0 for _, key in ipairs(redis.call('KEYS', 'key:*')) do n = n + redis.call('DEL', key) end return n",
            ":100000",
        ),
        ("return #redis.call('LRANGE', 'l', 0, -1)", ":300000"),
        (
            "local s = string.rep('x', 2000000) for i = 1, 500 do local longer = s .. i end return 'ran'",
            "ran",
        ),
    ] {
        assert_eq!(eval(&mut world, body, &[]), expected, "{body}");
    }
}

/// Caching a script through EVAL evicts the least recently used EVAL script. Scripts from SCRIPT
/// LOAD are never evicted.
#[test]
fn eval_scripts_are_evicted_in_lru_order() {
    let mut world = world();
    let sha = |body: &str| String::from_utf8(sha1_hex(body.as_bytes()).to_vec()).expect("hex");
    let [loaded, both, used, unused] =
        ["return 1", "return 2", "return 3", "return 4"].map(|body| (body, sha(body)));
    eval(&mut world, both.0, &[]);
    for (body, _) in [&loaded, &both] {
        let load = ["SCRIPT", "LOAD", body].map(|arg| arg.as_bytes().to_vec());
        world.run(0, &[load.to_vec()]);
    }
    eval(&mut world, unused.0, &[]);
    eval(&mut world, used.0, &[]);
    let exists_command = format!("SCRIPT EXISTS {} {} {} {}", loaded.1, both.1, used.1, unused.1);
    for number in 0..600 {
        if number == 400 {
            assert_eq!(world.query(&exists_command), "[:1 :1 :1 :1]");
            world = world.restored(1000); // the order is part of the state
        }
        eval(&mut world, &format!("return 'argument {number}'"), &[]);
        assert_eq!(world.query(&format!("EVALSHA {} 0", used.1)), ":3");
    }
    assert_eq!(world.query(&exists_command), "[:1 :1 :1 :0]");
    let large = "-".repeat(1 << 20);
    for number in 0..70 {
        assert_eq!(
            eval(&mut world, &format!("--{large}\nreturn {number}"), &[]),
            format!(":{number}")
        );
    }
    assert_eq!(world.query(&exists_command), "[:1 :1 :0 :0]");
    assert_eq!(world.query("SCRIPT LOAD return"), sha("return"));
}

/// Loading or replacing a library with many functions takes linear time.
#[test]
fn libraries_may_have_many_functions() {
    let mut world = world();
    let library = "#!lua name=l\nlocal f = function() return 7 end for i = 1, 60000 do redis.register_function('f' .. i, f) end";
    let load = ["FUNCTION", "LOAD", "REPLACE", library].map(|arg| arg.as_bytes().to_vec());
    for _ in 0..3 {
        assert_eq!(world.run(0, &[load.to_vec()]).replies(), ["l"]);
    }
    assert_eq!(world.query("FCALL f59999 0"), ":7");
    assert_eq!(world.restored(1000).query("FCALL F60000 0"), ":7");
    assert_eq!(world.query("FUNCTION FLUSH"), "Ok");
    assert_eq!(world.machine.memory_stats().library_bytes, 0);
}
