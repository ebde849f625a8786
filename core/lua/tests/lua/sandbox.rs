//! Tests scripts that try to escape the sandbox, run forever or exhaust memory. Each must end in
//! bounded time without a panic, and two engines must agree on its outcome and cost.

use steadfast_core::base::reply::Reply;
use steadfast_core::script::{ScriptEngine, ScriptFailure};
use steadfast_lua::LuaEngine;

use crate::host::{MockHost, OUT_OF_MEMORY, Outcome, RunLimits};

const BUDGET: RunLimits = RunLimits { instructions: 8_000_000, bytes: 16 << 20 };
/// Allows enough instructions that memory runs out first.
const MEMORY_TEST_BUDGET: RunLimits = RunLimits { instructions: 200_000_000, ..BUDGET };

fn run_in(engine: &mut LuaEngine, body: &str, budget: RunLimits) -> (Outcome, u64) {
    (MockHost::new(budget).run(engine, body, budget.instructions), engine.last_run_instructions())
}

/// Runs a script in a fresh engine and in a used one, checks that they agree, and returns the
/// outcome.
pub fn run(body: &str) -> Outcome {
    run_with(body, BUDGET)
}

fn run_with(body: &str, budget: RunLimits) -> Outcome {
    let fresh = run_in(&mut LuaEngine::new(), body, budget);
    let mut used = LuaEngine::new();
    let other = "local t = {} for i = 1, 1000 do t[i] = {i .. 'x'} end error(t)";
    assert!(run_in(&mut used, other, BUDGET).0.is_err());
    assert_eq!(run_in(&mut used, body, budget), fresh, "{body}");
    fresh.0
}

/// Returns the text of the error that a script raises or returns.
pub fn error_of(body: &str) -> String {
    let error = match run(body) {
        Err(ScriptFailure::Error(error)) | Ok(Reply::Error(error)) => error,
        other => panic!("{body}: {other:?}"),
    };
    String::from_utf8_lossy(error.text()).into_owned()
}

fn budget_error_of(body: &str, budget: RunLimits) -> String {
    match run_with(body, budget) {
        Err(ScriptFailure::BudgetExceeded(error)) => {
            String::from_utf8_lossy(error.text()).into_owned()
        }
        other => panic!("{body}: {other:?}"),
    }
}

#[test]
fn bytecode_cannot_be_loaded_or_dumped() {
    for body in [
        "return string.dump == nil",
        "return (loadstring('\\27Lua')) == nil",
        "return (load(function() return nil end))() == nil",
        "local n = 0 return (load(function() n = n + 1 return ({'\\27L', 'ua'})[n] end)) == nil",
        "return (loadstring(('\\27Lua'):rep(3), 'x')) == nil",
    ] {
        assert_eq!(run(body), Ok(Reply::Int(1)), "{body}");
    }
}

/// Covers the shared libraries and their metatables.
#[test]
fn shared_tables_are_read_only() {
    let libraries = [
        "_G",
        "string",
        "table",
        "math",
        "coroutine",
        "os",
        "redis",
        "cjson",
        "cmsgpack",
        "struct",
        "bit",
    ];
    for library in libraries {
        for body in [
            "@.x = 1",
            "rawset(@, 'x', 1)",
            "setmetatable(@, {})",
            "table.insert(@, 1)",
            "for k in pairs(@) do @[k] = nil end",
        ] {
            let body = body.replace('@', library);
            assert!(error_of(&body).contains("Attempt to modify a readonly table"), "{body}");
        }
    }
    for body in [
        "getmetatable('').__index = {}",
        "getmetatable('').x = 1",
        "setmetatable('', {})",
        "getmetatable(_G).__index = nil",
        "string.gsub = nil",
        "return debug.sethook()",
        "return newproxy(true)",
        "return getfenv(0)",
        "return setfenv(1, {})",
        "return ('x').y.z",
    ] {
        error_of(body);
    }
}

/// Covers `pcall`, coroutines, and long-running work inside a single library function.
#[test]
fn instruction_budget_cannot_be_evaded() {
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function f() return pcall(f) end while true do f() end",
        "local c = coroutine.wrap(function() while true do end end) while true do pcall(c) end",
        "while true do coroutine.wrap(function() for i = 1, 300 do end end)() end",
        "while true do coroutine.resume(coroutine.create(function() coroutine.yield() end)) end",
        "local s = ('x'):rep(100000) while true do s:gsub('x', function() return 'y' end) end",
        "while true do (''):rep(1e9) end",
        "local t = {} for i = 1, 1e5 do t[i] = '' end while true do table.concat(t) end",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.insert(t, 1, 0) table.remove(t, 1) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do table.sort(t, function(a, b) return a > b end) end",
        "local t = {} for i = 1, 1e4 do t[i] = -i end while true do table.sort(t) end",
        "local s = ('x'):rep(1e6) while true do local x = s .. 'y' end",
        "local s = ('x'):rep(1e6) while true do local x = s:upper() end",
        "local s = ('x'):rep(1e6) while true do local x = s:sub(2) end",
        "local s = ('0'):rep(1e6) while true do local x = tonumber(s) end",
        "local s = ('x'):rep(1e6) while true do redis.sha1hex(s) end",
        "local s = ('x'):rep(1e6) while true do redis.call('echo', s) end",
        "local s = ('x'):rep(1e6) while true do cjson.encode(s) end",
        "local s = '\"' .. ('x'):rep(1e6) .. '\"' while true do cjson.decode(s) end",
        "local s = ('x'):rep(1e6) while true do cmsgpack.unpack(cmsgpack.pack(s)) end",
        "local s = ('x'):rep(1e6) while true do struct.pack('s', s) end",
        "local s = ('x'):rep(1e6) .. '\\0' while true do struct.unpack('s', s) end",
        "local s, p = ('a'):rep(1e5), ('a'):rep(5e4) .. 'b' while true do s:find(p, 1, true) end",
        "return (('a'):rep(30)):find(('a?'):rep(30) .. ('a'):rep(30) .. 'b')",
        "local t = {} for i = 1, 20 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 15 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "local a = ('a'):rep(1e6) local b = a .. 'b' for i = 1, 1000 do local less = a < b end",
        "local a = ('0'):rep(1e6) for i = 1, 1000 do local sum = a + 1 end",
        "local t = {} for i = 1, 1e5 do t[i] = i end for i = 1, 1e5 do t[i] = nil end for i = 1, 1000 do next(t) end",
        "local function f(...) for i = 1, 5000 do select('#', ...) end end f(unpack({}, 1, 7000))",
        "for i = 1, 10 do loadstring('local a return ' .. ('a or '):rep(2000) .. 'a') end",
        "local t = {} for i = 1, 1e4 do t[struct.unpack('<d', struct.pack('<II', 2^30 - i, 2^30 + i))] = 1 end",
        "while os.clock() < 1 do end",
        "for i = 1, 81 do redis.call('work') end",
        "for i = 1, 81 do pcall(redis.pcall, 'work') end",
        "while true do loadstring('return ' .. ('1 + '):rep(1000) .. '1') end",
    ] {
        let text = budget_error_of(body, BUDGET);
        assert!(text.contains("script-instructions-max"), "{body}: {text}");
    }
}

/// Covers allocations both inside and outside the interpreter.
#[test]
fn memory_budget_cannot_be_evaded() {
    for body in [
        "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
        "local t = {} while true do pcall(function() t[#t + 1] = ('x'):rep(100000) .. #t end) end",
        "local s = 'x' while true do s = s .. s end",
        "local s = ('x'):rep(1e6) return (s:gsub('x', s))",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end redis.log(0, unpack(t))",
        "local t = {} while true do t[#t + 1] = cjson.new() end",
        "local function f(...) return 1 + f(1, ...) end return f(unpack({}, 1, 7000))",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return t",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cjson.encode(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cmsgpack.pack(unpack(t))",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return struct.pack(('s'):rep(100), unpack(t))",
        "local t = {} for i = 1, 19 do t = {t, t} end return t",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2147483647] = 1})",
        "return table.concat(setmetatable({}, {}), 'x', 1, 0) .. ('x'):rep(20e6)",
    ] {
        let text = budget_error_of(body, MEMORY_TEST_BUDGET);
        assert!(text == OUT_OF_MEMORY, "{body}: {text}");
    }
}

#[test]
fn nesting_depth_is_limited() {
    for (body, expected) in [
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        (
            "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
            "overflow",
        ),
        ("local function f(s) return (s:gsub('.', f)) end return f('x')", "overflow"),
        ("local t = {} t.t = t return cjson.encode(t)", "excessive nesting (1001)"),
        (
            "cjson.encode_max_depth(1e9) local t = {} t.t = t return cjson.encode(t)",
            "excessive nesting",
        ),
        ("return cjson.decode(('['):rep(1e6))", "too many nested data structures (1001)"),
        ("cjson.decode_max_depth(1e9) return cjson.decode(('['):rep(1e5))", "too many nested"),
        (
            "cjson.decode_max_depth(1e9) return cjson.decode(('{\"a\":'):rep(2e4))",
            "too many nested",
        ),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "stack overflow"),
        ("return cmsgpack.unpack(('\\129\\1'):rep(1e5))", "stack overflow"),
        ("return cmsgpack.unpack(('a'):rep(1e4))", "too many return values at once"),
        ("return struct.unpack(('b'):rep(9000), ('b'):rep(9000))", "too many results"),
        ("return unpack({}, 1, 1e8)", "too many results to unpack"),
        ("return string.byte(('x'):rep(1e4), 1, -1)", "string slice too long"),
        (
            "local t = {} for i = 1, 9 do t[i] = i end table.sort(t, function() return true end)",
            "invalid order function",
        ),
    ] {
        let text = error_of(body);
        assert!(text.contains(expected), "{body}: {text}");
    }
    assert!(run("local t = {} for i = 1, 1000 do t = {t} end return t").is_ok());
    assert!(run("local function f() return pcall(f) end return f()").is_ok());
    // The worst case for C stack depth. The parser recurses over the targets of an assignment, and
    // then its reader function starts another parser.
    let parsers = "local function nest(depth) local calls = 0 load(function() calls = calls + 1 \
                   if calls == 1 then return ('a,'):rep(195 - depth) elseif calls == 2 and depth < 190 then nest(depth + 1) end end) end nest(0)";
    assert_eq!(run(parsers), Ok(Reply::Nil));
}

/// Lua's stack is limited to 8000 slots. A call must behave normally up to some number of arguments
/// or results, and must always fail with a stack error beyond that number.
#[test]
fn calls_near_stack_limit_fail_cleanly() {
    let spread = |function: &str| {
        format!(
            "local t = {{}} for i = 1, N do t[i] = i .. '' end return (select('#', {function}(unpack(t))))"
        )
    };
    // `N` stands for the count. As long as the stack is large enough, each script returns 1 or
    // raises the given error.
    let scripts = [
        (spread("redis.pcall"), None),
        (spread("redis.acl_check_cmd"), Some("acl_check_cmd")),
        (spread("cmsgpack.pack"), None),
        (spread("bit.band"), None),
        (spread("math.random"), Some("wrong number of arguments")),
        (spread("string.find"), None),
        ("return #{cmsgpack.unpack(('\\161a'):rep(N))} / N".to_owned(), None),
        ("return #{struct.unpack(('c1'):rep(N), ('x'):rep(N))} - N".to_owned(), None),
    ];
    for (script, normal_error) in scripts {
        let fits = |count: u32| match run(&script.replace('N', &count.to_string())) {
            Ok(Reply::Int(1)) if normal_error.is_none() => true,
            Err(ScriptFailure::Error(error)) => {
                let text = String::from_utf8_lossy(error.text());
                let is_normal = normal_error.is_some_and(|normal| text.contains(normal));
                let is_stack_error = text.contains("stack") || text.contains("too many results");
                assert!(is_normal || is_stack_error, "{script} with N = {count}: {text}");
                is_normal
            }
            other => panic!("{script} with N = {count}: {other:?}"),
        };
        let fitted: Vec<bool> = (7900..8010).step_by(7).map(fits).collect();
        assert_eq!((fitted.first(), fitted.last()), (Some(&true), Some(&false)), "{script}");
        assert!(fitted.is_sorted_by(|smaller, larger| smaller >= larger), "{script}: {fitted:?}");
    }
}

/// Objects are identified by number instead of by address, so their string forms and their order as
/// table keys are the same in every engine. `run` compares two engines.
#[test]
fn no_address_is_visible() {
    let objects = "local t, keys = {}, {} for i = 1, 40 do keys[i] = i % 2 == 0 and {} or function() end t[keys[i]] = i end";
    for body in [
        "return tostring({}) .. tostring(type) .. tostring(coroutine.create(function() end))",
        "return {map = t}",
        "return cmsgpack.pack(t)",
        "local order = {} for _, i in pairs(t) do order[#order + 1] = i end return order",
        "for i = 1, 20 do t['name' .. i] = i end for i = 1, 40 do t[keys[i]] = nil end return cjson.encode(t)",
        "return {collectgarbage('count') * 1024, gcinfo()}",
        // A new object may reuse the address of a collected key, and must not be mistaken for that
        // key.
        "for i = 1, 2000 do local k = {} t[k] = 1 t[k] = nil end collectgarbage() \
         for i = 1, 2000 do assert(not pcall(next, t, {})) end return 1",
    ] {
        assert!(run(&format!("{objects} {body}")).is_ok(), "{body}");
    }
    assert_eq!(run("return tostring({}) ~= tostring({})"), Ok(Reply::Int(1)));
}

/// Weak entries disappear when they are collected, and it is safe to remove keys during iteration
/// even if a collection runs.
#[test]
fn collection_follows_the_lua_manual() {
    let count =
        "local function count(t) local n = 0 for _ in pairs(t) do n = n + 1 end return n end";
    for (body, expected) in [
        (
            "local t = setmetatable({}, {__mode = 'k'}) for i = 1, 9 do t[{}] = i end t[t] = 1 collectgarbage() return count(t)",
            1,
        ),
        (
            "local t = setmetatable({}, {__mode = 'v'}) for i = 1, 9 do t['k' .. i] = {} end t.s = 's' collectgarbage() return count(t)",
            1,
        ),
        (
            "local t, n = {}, 0 for i = 1, 99 do t[{}] = i t['k' .. i] = i end for k in pairs(t) do t[k] = nil collectgarbage() n = n + 1 end return n",
            198,
        ),
    ] {
        assert_eq!(run(&format!("{count} {body}")), Ok(Reply::Int(expected)), "{body}");
    }
}

/// Stock Lua hashes only a sample of a long string's bytes, so strings collide if they differ only
/// in the skipped bytes.
#[test]
fn similar_long_strings_cost_linear_time() {
    let body = "local pad, t = ('x'):rep(500), {} for i = 1, 10000 do t[i] = 'id' .. 100000 + i .. pad end return #t";
    assert_eq!(run(body), Ok(Reply::Int(10_000)));
}
