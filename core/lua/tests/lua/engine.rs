//! Tests the script engine with a mock host: conversions, the sandbox, budgets and determinism.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::{ScriptEngine, ScriptFailure, sha1_hex};
use steadfast_lua::LuaEngine;

use crate::host::{MockHost, Outcome, RunLimits};

const BUDGET: RunLimits = RunLimits { instructions: 2_000_000, bytes: 8 << 20 };

fn run_in(engine: &mut LuaEngine, body: &str) -> Outcome {
    MockHost::new(BUDGET).run(engine, body, BUDGET.instructions)
}

fn run(body: &str) -> Outcome {
    run_in(&mut LuaEngine::new(), body)
}

/// Runs a script that must fail, and returns the error text.
fn error_of(body: &str) -> String {
    match run(body) {
        Err(ScriptFailure::Error(error)) => String::from_utf8_lossy(error.text()).into_owned(),
        other => panic!("{body}: {other:?}"),
    }
}

#[test]
fn values_and_replies_convert_as_in_redis() {
    let text = |text: &str| Reply::bulk_owned(text);
    for (body, expected) in [
        ("return 3.99", Reply::Int(3)),
        ("return 'x'", text("x")),
        ("return true", Reply::Int(1)),
        ("return false", Reply::Nil),
        ("return nil", Reply::Nil),
        ("return {1, 2, nil, 4}", Reply::Array(vec![Reply::Int(1), Reply::Int(2)])),
        ("return {ok = 'fine'}", Reply::Status(b"fine".to_vec().into())),
        ("return redis.status_reply('fine')", Reply::Status(b"fine".to_vec().into())),
        ("return redis.error_reply('MY error')", Reply::Error(ReplyError::from_static("MY error"))),
        (
            "return {KEYS[2], ARGV[1], #KEYS}",
            Reply::Array(vec![text("k2"), text("a1"), Reply::Int(2)]),
        ),
        ("return redis.call('int') + 1", Reply::Int(43)),
        ("return redis.call('nil') == false", Reply::Int(1)),
        ("return redis.call('ok').ok", text("OK")),
        ("return redis.call('echo', 7)", text("7")),
        ("return redis.call('echo', 0.1)", text("0.1")),
        (
            "local l = redis.call('list') return {l[1], tostring(l[2]), l[3]}",
            Reply::Array(vec![Reply::Int(1), text("false"), text("x")]),
        ),
        ("return redis.pcall('nope').err", text("ERR no such command")),
        ("return redis.sha1hex('')", text("da39a3ee5e6b4b0d3255bfef95601890afd80709")),
        (
            "return {pcall(redis.call, 'nope')}",
            Reply::Array(vec![Reply::Nil, text("ERR no such command")]),
        ),
    ] {
        assert_eq!(run(body), Ok(expected), "{body}");
    }
}

#[test]
fn errors_include_message_script_and_line() {
    let body = "\nlocal reply = redis.call('nope')\nreturn reply";
    let sha = String::from_utf8_lossy(&sha1_hex(body.as_bytes())).into_owned();
    assert_eq!(error_of(body), format!("ERR no such command script: {sha}, on @user_script:2."));
    let body = "return nosuch";
    let sha = String::from_utf8_lossy(&sha1_hex(body.as_bytes())).into_owned();
    assert_eq!(
        error_of(body),
        format!(
            "ERR user_script:1: Script attempted to access nonexistent global variable 'nosuch' script: {sha}, on @user_script:1."
        )
    );
    assert!(
        error_of("return {")
            .starts_with("ERR Error compiling script (new function): user_script:1:")
    );
    assert!(error_of("error({err = 'MINE x'})").starts_with("MINE x script: "));
    assert!(error_of("error('plain')").contains("plain"));
    assert!(
        error_of("return ('a'):gsub('a', function() error({}) end)").starts_with("ERR unknown")
    );
    assert!(error_of("error(5)").starts_with("ERR user_script:1: 5 script: "));
}

#[test]
fn sandbox_hides_unsafe_globals() {
    for name in
        ["io", "debug", "package", "require", "dofile", "loadfile", "print", "newproxy", "getfenv"]
    {
        assert!(error_of(&format!("return {name}")).contains("nonexistent global"), "{name}");
    }
    assert!(error_of("x = 1").contains("readonly"));
    assert_eq!(run("return string.dump == nil"), Ok(Reply::Int(1)));
    assert_eq!(run("return loadstring('\\27Lua') == nil"), Ok(Reply::Int(1)));
    assert_eq!(run("return loadstring('return 5')()"), Ok(Reply::Int(5)));
}

#[test]
fn budget_errors_cannot_be_caught() {
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "while true do xpcall(error, function() while true do end end) end",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.foreachi(t, math.abs) end",
        "while true do table.insert({}, -2^31, 1) end",
        "local function f() return pcall(f) end while true do f() end",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
        "local t = {} while true do pcall(function() t[#t + 1] = ('x'):rep(100000) .. #t end) end",
        "return ('x'):rep(1e9)",
        "return (('a'):rep(30)):find(('a?'):rep(30) .. ('a'):rep(30) .. 'b')",
        "return (('a'):rep(30000)):gsub(('a*'):rep(20) .. 'b', '')",
        "while true do redis.call('int') end",
    ] {
        assert!(
            matches!(run(body), Err(ScriptFailure::BudgetExceeded(_))),
            "{body}: {:?}",
            run(body)
        );
    }
}

/// Deep recursion and malicious calls cause errors instead of crashing the process.
#[test]
fn hostile_scripts_are_contained() {
    for body in [
        "local function f() return 1 + f() end return f()",
        "return unpack({}, 1, 1e8)",
        "return string.format('%99999d', 1)",
        "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
        "return ('x'):gsub('(', '%1')",
        "return ('x'):find('[')",
        "return redis.call()",
        "return redis.call({})",
    ] {
        assert!(run(body).is_err() || matches!(run(body), Ok(Reply::Error(_))), "{body}");
    }
}

/// Covers random numbers and iteration order.
#[test]
fn fresh_and_used_engines_give_same_outcome() {
    let mut used = LuaEngine::new();
    let bodies = [
        "return {math.random(1000), math.random(1000), tostring(math.random())}",
        "math.randomseed(5) return math.random(1000000)",
        "local t = {} for i = 1, 50 do t['k' .. i * 7] = i end local o = '' for k, v in pairs(t) do o = o .. k end return o",
        "local o = {} for w in ('a b c'):gmatch('%a') do o[#o + 1] = w end return o",
        "return {('x=1, y=2'):gsub('(%w)=(%w)', '%2=%1')}",
        "return error(setmetatable({}, {__tostring = function() return 'x' end}))",
        "return tostring(print_me or 1)",
    ];
    for body in bodies {
        let fresh = run(body);
        let _ = run_in(&mut used, "local t = {} for i = 1, 1000 do t[i] = {} end return 1");
        assert_eq!(run_in(&mut used, body), fresh, "{body}");
        assert_eq!(run_in(&mut used, body), fresh, "{body}");
    }
}

/// The scripts that run first modify library settings, KEYS, ARGV and the protocol version.
#[test]
fn earlier_scripts_do_not_affect_result_or_cost() {
    let changes = [
        "cjson.encode_max_depth(1) cjson.decode_invalid_numbers(false) return cjson.encode({1})",
        "KEYS[1] = 'x' KEYS[3] = 'y' ARGV[1] = nil return #KEYS",
        "redis.setresp(3) return redis.call('nil') == nil",
        "math.randomseed(5) return math.random(1000)",
        "local ok = pcall(function() string.rep = nil end) return ok",
        "local t = redis.call('list') t[1] = 'x' error(t)",
        "coroutine.wrap(function() coroutine.yield(1) end)() return redis.pcall('nope')",
        "return bit.band(7, 3) + #struct.pack('>I', 1) + #cmsgpack.pack({1})",
        "for i = 1, 1e7 do end",
        "local t = {} for i = 1, 2e5 do t[i] = {i} end return #t",
        "return {",
        "local b = ('x'):rep(100):rep(90) for n = 1, 10 do local s = b .. n end",
        "local t = {} for i = 1, 3000 do t[i] = 'text' .. i end return #t",
        "local function f(n) return n == 0 and 'x' or (('a'):gsub('.', function() return f(n - 1) end)) end return f(60)",
    ];
    let probes = [
        "return {cjson.encode({{{{1}}}}), #KEYS, KEYS[1], ARGV[1], math.random(1000000), os.clock()}",
        "return {tostring(redis.call('nil')), string.rep('a', 3), redis.call('list')[1]}",
        "local o = '' for k in pairs(_G) do o = o .. k .. ' ' end return o",
        "local o = '' for k in pairs(redis) do o = o .. k .. ' ' end return o",
        "return rawget(_G, 'cjson') == nil",
        "return cjson.decode('[1,2]')[2] + bit.band(6, 3)",
        "return nosuch",
        "for k in pairs(redis) do end for k in next, string do end return os.clock()",
        "for i = 1, 300 do local s = ('x'):rep(i) .. i end return tostring(os.clock())",
        "return {pcall(function() error({err = 'MY x'}) end), tostring(os.clock())}",
        "local c = coroutine.wrap(function() for i = 1, 9 do coroutine.yield(i) end end) c() return c()",
        "local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return {f(150), tostring(os.clock())}",
        "local function f(n) return 1 + f(n) end return f(1)",
        "return {cmsgpack.unpack(cmsgpack.pack({1, 'a'})), struct.pack('>I', 5), redis.sha1hex('a')}",
        "return {('a,b'):gsub(',', '-'), loadstring('return #KEYS')(), tostring(os.clock())}",
        "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
        "return tostring(os.clock()) .. tostring(pcall(redis.call, 'nope'))",
        "return coroutine.wrap(function() local s = ('x'):rep(1000) for i = 1, 11 do s = s .. s end return #s end)()",
        "local t = {} for i = 1, 5000 do t[i] = 'a' .. i end local f, e = loadstring('return {' .. table.concat(t, ',') .. '}') return e or 'ok'",
        "local w = setmetatable({}, {__mode = 'v'}) w[1] = {} local b = ('x'):rep(100):rep(90) local n = 0 while w[1] do n = n + 1 local s = b .. n end return n",
        "local t = {} for i = 1, 3000 do t[i] = 'text' .. i end return #t .. tostring(os.clock())",
        "local w = setmetatable({}, {__mode = 'v'}) w[1] = {} local b = ('y'):rep(1000) for n = 1, 484 do local s = b .. n end for i = 1, 100 do end return w[1] == nil",
        "return {pcall(loadstring, 'return 1', {})}",
        "return loadstring('return ' .. ('('):rep(196) .. '1' .. (')'):rep(196))()",
        "local t = {} for i = 1, 2000 do t[i] = 'a' end local r local function g(n) if n == 0 then r = tostring(select(2, pcall(string.find, unpack(t, 1, 1970)))) return end string.gsub('a', 'a', function() g(n - 1) end, nil, unpack(t)) end g(3) return r",
    ];
    for probe in probes {
        let (mut fresh, mut used) = (LuaEngine::new(), LuaEngine::new());
        let expected = (run_in(&mut fresh, probe), fresh.last_run_instructions());
        for change in changes {
            let _ = run_in(&mut used, change); // some of them fail
            let actual = (run_in(&mut used, probe), used.last_run_instructions());
            assert_eq!(actual, expected, "{probe}\nafter {change}");
        }
    }
}

/// Replicas running different builds must charge the same costs. Changing these numbers changes the
/// meaning of existing log entries.
#[test]
fn costs_are_stable() {
    let costs = [
        "return 1",
        "for i = 1, 1000 do local t = {i} end",
        "for i = 1, 1000 do local s = 'a' .. i / 3 end",
        "for i = 1, 1000 do redis.pcall('nope') end",
        "local t = {} for i = 1, 20000 do t[{}] = ('%5.2f'):format(i):gsub('%d', 'x') end",
        "return cjson.encode(cmsgpack.unpack(cmsgpack.pack({1, 'a', {x = 0.5}})))",
    ]
    .map(|body| {
        let mut engine = LuaEngine::new();
        assert!(MockHost::new(BUDGET).run(&mut engine, body, u64::MAX).is_ok(), "{body}");
        engine.last_run_instructions()
    });
    assert_eq!(costs, [563, 32_540, 138_157, 305_987, 5_308_551, 1143]);
}

/// For any memory limit, cached and uncached code make the same requests to the host.
#[test]
fn cache_hit_is_charged_like_miss() {
    let lines: Vec<String> = (0..3000).map(|line| format!("t[{line}] = 'text {line}' ")).collect();
    let body = format!("local t = {{}} {} return #t", lines.concat());
    let mut cached = LuaEngine::new();
    assert_eq!(run_in(&mut cached, &body), Ok(Reply::Int(2999)));
    let mut failures = 0;
    for bytes in (0..2 << 20).step_by(99_999) {
        let observe = |engine: &mut LuaEngine| {
            let mut host = MockHost::new(RunLimits { bytes, ..BUDGET });
            (host.run(engine, &body, BUDGET.instructions), engine.last_run_instructions(), host)
        };
        let miss = observe(&mut LuaEngine::new());
        assert_eq!(observe(&mut cached), miss, "with {bytes} bytes");
        failures += usize::from(miss.0.is_err());
    }
    assert!((3..18).contains(&failures), "{failures}");
}

#[test]
fn sha1_collision_does_not_reuse_cached_code() {
    let mut engine = LuaEngine::new();
    for number in [1, 2, 1] {
        let body = format!("return {number}");
        let reply =
            engine.run("same", body.as_bytes(), &[], &[], u64::MAX, &mut MockHost::new(BUDGET));
        assert_eq!(reply, Ok(Reply::Int(number)));
    }
}

/// Code that is too large for the cache is compiled for each run, and each run pays the full cost.
#[test]
fn uncached_code_pays_for_compiling() {
    let body = format!("do return end local t = {{{}}}", "1,".repeat(400_000));
    let (mut engine, mut host) =
        (LuaEngine::new(), MockHost::new(RunLimits { bytes: 64 << 20, ..BUDGET }));
    assert_eq!(engine.check("large", body.as_bytes(), &mut host), Ok(()));
    let compiling = engine.last_run_instructions();
    assert_eq!(host.run(&mut engine, &body, u64::MAX), Ok(Reply::Nil));
    assert!(engine.last_run_instructions() > compiling);
}

#[test]
fn compiling_is_limited() {
    let usual = "if KEYS[1] == 'a' or KEYS[2] then redis.call('int') end\n".repeat(5000);
    assert_eq!(MockHost::new(BUDGET).run(&mut LuaEngine::new(), &usual, u64::MAX), Ok(Reply::Nil));
    let quadratic = format!("local a return {}a", "a or ".repeat(30_000));
    assert!(error_of(&quadratic).contains("too many branches"));
}

#[test]
fn host_can_kill_script() {
    for body in [
        "while true do pcall(function() while true do end end) end",
        "return (('a'):rep(3e4)):find(('a*'):rep(20) .. 'b')",
    ] {
        let mut host = MockHost { polls_max: Some(5), ..MockHost::new(BUDGET) };
        let killed = ScriptFailure::BudgetExceeded(ReplyError::from_static("ERR killed"));
        assert_eq!(host.run(&mut LuaEngine::new(), body, u64::MAX), Err(killed));
    }
}

#[test]
fn engine_survives_host_panic() {
    let mut engine = LuaEngine::new();
    let body =
        "return pcall(string.gsub, 'a', '.', coroutine.wrap(function() redis.call('panic') end))";
    let panicking = std::panic::AssertUnwindSafe(|| run_in(&mut engine, body));
    assert!(std::panic::catch_unwind(panicking).is_err());
    assert_eq!(run_in(&mut engine, "return #KEYS"), Ok(Reply::Int(2)));
}

#[test]
fn log_lines_reach_the_host() {
    let mut host = MockHost::new(BUDGET);
    let outcome =
        host.run(&mut LuaEngine::new(), "redis.log(redis.LOG_WARNING, 'a', 1.5)", u64::MAX);
    assert_eq!((outcome, host.log), (Ok(Reply::Nil), vec![(3, "a 1.5".to_owned())]));
}

/// The sign of a NaN and the result of an out-of-range integer conversion are CPU-dependent, so the
/// engine must define them itself.
#[test]
fn numbers_do_not_depend_on_the_processor() {
    for (expression, expected) in [
        ("(0/0) .. ' ' .. -(0/0)", "nan nan"),
        ("('%f %g'):format(0/0, -(0/0))", "nan nan"),
        (
            "('%d %x %x'):format(1e30, -1, 2^63)",
            "-9223372036854775808 ffffffffffffffff 8000000000000000",
        ),
        ("tostring(struct.pack('>df', 0/0, 0/0) == struct.pack('>df', -(0/0), -(0/0)))", "true"),
        ("tostring(cmsgpack.pack(0/0) == cmsgpack.pack(-(0/0)))", "true"),
        ("('abc'):sub(1, 1e30)", ""),
    ] {
        let body = format!("return {expression}");
        assert_eq!(run(&body), Ok(Reply::bulk(expected.as_bytes())), "{expression}");
    }
}

#[test]
fn results_are_correct_under_cache_eviction() {
    let mut engine = LuaEngine::new();
    let body = |number: usize| {
        let lines: Vec<String> = (0..number * 7 % 400)
            .map(|line| format!("function t.f{line}() return 'text {number} {line}' end "))
            .collect();
        let lines = lines.concat();
        format!("local t = {{}} {lines} return {number}")
    };
    for round in 0..5 {
        for number in 0..100 {
            let reply = run_in(&mut engine, &body(number));
            assert_eq!(reply, Ok(Reply::Int(number as i64)), "round {round}");
        }
    }
    assert!((1 << 20..5 << 20).contains(&engine.memory_bytes()), "the cache is bounded");
    engine.flush_cache();
    assert!(engine.memory_bytes() < 100_000);
}

#[test]
fn string_library_matches_lua_5_1() {
    let list =
        |items: &[&str]| Reply::Array(items.iter().map(|item| Reply::bulk_owned(*item)).collect());
    let int =
        |values: &[i64]| Reply::Array(values.iter().map(|value| Reply::Int(*value)).collect());
    for (body, expected) in [
        ("return {('hello'):find('l')}", int(&[3, 3])),
        ("return {('hello'):find('l', -1)}", Reply::Array(vec![])),
        ("return {('a.b'):find('.', 1, true)}", int(&[2, 2])),
        ("return {('k=v'):match('(%w+)=(%w+)')}", list(&["k", "v"])),
        ("return {('  trim '):match('^%s*(.-)%s*$')}", list(&["trim"])),
        (
            "return {('abc'):gsub('%w', '%0%0')}",
            Reply::Array(vec![Reply::bulk(b"aabbcc"), Reply::Int(3)]),
        ),
        (
            "return {('abc'):gsub('', '-')}",
            Reply::Array(vec![Reply::bulk(b"-a-b-c-"), Reply::Int(4)]),
        ),
        (
            "return {('abc'):gsub('b', {b = 'X'})}",
            Reply::Array(vec![Reply::bulk(b"aXc"), Reply::Int(1)]),
        ),
        (
            "return {('abc'):gsub('^a', 'X', 1)}",
            Reply::Array(vec![Reply::bulk(b"Xbc"), Reply::Int(1)]),
        ),
        ("return #('x'):rep(10)", Reply::Int(10)),
    ] {
        assert_eq!(run(body), Ok(expected), "{body}");
    }
}

/// C libraries or compilers disagree about each of these. `.ci/full platforms` also runs this test
/// with musl and on arm64.
#[test]
fn results_do_not_depend_on_the_platform() {
    let cases = [
        ("math.frexp(1024) and select(2, math.frexp(1/0))", "0"),
        ("math.frexp(1024) and select(2, math.frexp(0/0))", "0"),
        ("select(2, pcall(math.ldexp)):match('#%d')", "#2"),
        ("tonumber('0b1', 2)", "nil"),
        ("tonumber('0b1', 16)", "177"),
        (
            "('%#.3g|%#10.3G|%#g|%#.0g'):format(999.9, 999.9, 0.5, 7)",
            "1.00e+03|  1.00E+03|0.500000|7.",
        ),
        ("('%#.2g|%#.2g|%#.2g|%#g'):format(1e-4, 1e-5, 0, 1/0)", "0.00010|1.0e-05|0.0|inf"),
        (
            "('%05s|%010s|%-03c|%03c|%03d'):format('a', 'b', 99, 100, 5)",
            "    a|         b|c  |  d|005",
        ),
        ("('%+f|%06E|%g'):format(0/0, 0/0, -(0/0))", "+nan|   NAN|nan"),
    ];
    let results =
        cases.map(|(code, expected)| (code, run(&format!("return tostring({code})")), expected));
    let mut wrong = Vec::from(results);
    wrong.retain(|(_, result, expected)| {
        result.as_ref().ok() != Some(&Reply::bulk_owned(*expected))
    });
    assert!(wrong.is_empty(), "{wrong:?}");
}
