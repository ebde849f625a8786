//! Tests function libraries: registration, and isolation between calls.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::{FunctionRef, ScriptEngine, ScriptFailure, sha1_hex};
use steadfast_lua::LuaEngine;

use crate::host::{MockHost, RunLimits};

const BUDGET: RunLimits = RunLimits { instructions: 4_000_000, bytes: 8 << 20 };

/// A function's result, its cost in instructions, and the host's `incr` counter.
type CallOutcome = (Result<Reply<'static>, ScriptFailure>, u64, i64);

fn call(engine: &mut LuaEngine, code: &str, name: &str) -> CallOutcome {
    let (sha, mut host) = (sha1_hex(code.as_bytes()), MockHost::new(BUDGET));
    let sha = std::str::from_utf8(&sha).expect("hex");
    let callee = FunctionRef { name, sha, code: code.as_bytes() };
    let outcome = engine.call(callee, &[b"k"], &[b"a", b"b"], BUDGET.instructions, &mut host);
    (outcome, engine.last_run_instructions(), host.count)
}

fn load(code: &str) -> Result<Vec<String>, String> {
    let loaded =
        LuaEngine::new().load(code.as_bytes(), BUDGET.instructions, &mut MockHost::new(BUDGET));
    let name = |function: steadfast_core::script::functions::Function| function.name;
    let text = |error: ReplyError| String::from_utf8_lossy(error.text()).into_owned();
    loaded.map(|functions| functions.into_iter().map(name).collect()).map_err(text)
}

const LIBRARIES: [&str; 6] = [
    "local count = 0 redis.register_function('f', function() count = count + 1 return count end)",
    "local seen = {} redis.register_function('f', function(keys, args) seen[args[1]] = keys[1] local n = 0 \
     for _ in pairs(seen) do n = n + 1 end return {n, math.random(100), tostring(os.clock() > 0)} end)",
    "redis.register_function('f', function() return redis.call('incr') + redis.call('incr') end)",
    "redis.register_function('f', function() return {pcall(function() string.x = 1 end)} end)",
    "redis.register_function('f', function() cjson.encode_max_depth(1) return cjson.encode({{}}) end)",
    "redis.register_function('f', function() return cjson.encode({{}}) end)",
];

/// Also checks that each call sees its library's variables as they were right after loading.
#[test]
fn earlier_calls_do_not_affect_result_or_cost() {
    let mut used = LuaEngine::new();
    for round in 0..4 {
        for code in LIBRARIES {
            let fresh = call(&mut LuaEngine::new(), code, "f");
            assert_eq!(call(&mut used, code, "f"), fresh, "round {round}: {code}");
        }
    }
    assert_eq!(call(&mut used, LIBRARIES[0], "f").0, Ok(Reply::Int(1)));
    assert_eq!(call(&mut used, LIBRARIES[2], "f").0, Ok(Reply::Int(3)));
}

#[test]
fn stopped_function_leaves_library_usable() {
    let code = "redis.register_function('long', function() redis.call('incr') for i = 1, 300000 do end return redis.call('incr') end) \
                redis.register_function('short', function() return redis.call('incr') end) \
                redis.register_function('endless', function() while true do redis.call('incr') end end)";
    let mut engine = LuaEngine::new();
    for (name, reply) in [("short", 1), ("long", 2), ("short", 1), ("long", 2), ("short", 1)] {
        assert_eq!(call(&mut engine, code, name).0, Ok(Reply::Int(reply)), "{name}");
    }
    let (outcome, ..) = call(&mut engine, code, "endless");
    assert!(matches!(outcome, Err(ScriptFailure::BudgetExceeded(_))), "{outcome:?}");
    assert_eq!(call(&mut engine, code, "short").0, Ok(Reply::Int(1)));
}

#[test]
fn library_loading_is_bounded() {
    let many = "for i = 1, 200 do redis.register_function('f' .. i, function() end) end";
    assert_eq!(load(many).expect("the names are distinct").len(), 200);
    for endless in [
        "while true do end",
        "for i = 1, 1e9 do redis.register_function('f' .. i, function() end) end",
        "local s = 'x' while true do s = s .. s end",
        "local name = ('x'):rep(1000000) while true do redis.register_function(name, function() end) end",
    ] {
        let error = load(endless).expect_err(endless);
        assert!(error.contains("budget") || error.contains("already exists"), "{endless}: {error}");
    }
    let error = load("local f f = function() return f() + 1 end f()")
        .expect_err("the recursion is too deep");
    assert!(error.contains("stack overflow"), "{error}");
}

#[test]
fn functions_and_scripts_have_separate_globals() {
    let mut engine = LuaEngine::new();
    let script = |engine: &mut LuaEngine| {
        let body = b"return {KEYS[1], type(redis.register_function), type(redis.breakpoint), tostring(#ARGV)}";
        engine.run("1", body, &[b"k"], &[], BUDGET.instructions, &mut MockHost::new(BUDGET))
    };
    let before = script(&mut engine);
    let code = "redis.register_function('f', function() return {type(redis.breakpoint), rawget(_G, 'KEYS') == nil} end)";
    let texts = Reply::Array(vec![Reply::bulk(b"nil"), Reply::Int(1)]);
    assert_eq!(call(&mut engine, code, "f").0, Ok(texts));
    assert_eq!(script(&mut engine), before);
}

/// Each call re-runs the top-level code of its library, but that code's log lines must not be
/// repeated.
#[test]
fn call_does_not_repeat_load_time_logs() {
    let code = b"redis.log(2, 'loaded') redis.register_function('f', function() redis.log(2, 'called') end)";
    let (mut engine, mut host) = (LuaEngine::new(), MockHost::new(BUDGET));
    assert!(engine.load(code, BUDGET.instructions, &mut host).is_ok());
    let callee = FunctionRef { name: "f", sha: "1", code };
    assert_eq!(engine.call(callee, &[], &[], BUDGET.instructions, &mut host), Ok(Reply::Nil));
    assert_eq!(host.log, [(2, "loaded".to_owned()), (2, "called".to_owned())]);
}
