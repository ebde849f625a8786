//! Vulnerabilities in Lua 5.1 and its libraries that Redis has fixed. See
//! <https://github.com/redis/redis/security/advisories>.

use steadfast_core::base::reply::Reply;

use crate::sandbox::{error_of, run};

/// CVE-2025-49844: a collection during parsing freed the name of the chunk.
#[test]
fn parser_keeps_chunk_name_alive() {
    // The first read returns a single byte, so the reader is called again before the parser has
    // stored the name anywhere. `load` copies the name up to its zero byte, so the parser holds the
    // only reference to the copy. If the copy were freed, the strings that the reader allocates
    // would reuse its memory.
    let body = "local name, calls, kept = ('n'):rep(20000), 0, {}
        local function reader()
            calls = calls + 1
            collectgarbage()
            for i = 1, 20 do kept[#kept + 1] = ('x'):rep(19990) .. 1e9 + #kept end
            return ({' ', 'error(\"raised\")'})[calls]
        end
        return select(2, pcall(load(reader, '=' .. name .. '\\0')))";
    let expected = format!("{}:1: raised", "n".repeat(59));
    assert_eq!(run(body), Ok(Reply::bulk_owned(expected)));
}

/// CVE-2025-46817: the number of results in `unpack` overflowed.
#[test]
fn unpack_checks_its_range() {
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2, 2^31 - 1", "1, 2^31 - 1", "-2^31, 0"] {
        let error = error_of(&format!("return unpack({{1, 2, 3}}, {range})"));
        assert!(error.contains("too many results to unpack"), "{range}: {error}");
    }
    assert_eq!(run("return select('#', unpack({1}, 2^31 - 1, 2^31 - 1))"), Ok(Reply::Int(1)));
    assert_eq!(run("return ({1})[-2^31] == nil"), Ok(Reply::Int(1)));
}

/// CVE-2025-46818: a script could change the metatables and environments seen by other users'
/// scripts.
#[test]
fn shared_metatables_cannot_be_changed() {
    for body in [
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = 1",
        "rawset(getmetatable(''), '__add', type)",
        "setmetatable({}, {__newindex = _G}).x = 1",
    ] {
        assert!(error_of(body).contains("Attempt to modify a readonly table"), "{body}");
    }
    for value in ["nil", "true", "1", "type", "coroutine.create(function() end)", "cjson.null"] {
        assert!(
            error_of(&format!("setmetatable({value}, {{}})")).contains("table expected"),
            "{value}"
        );
    }
    for name in ["getfenv", "setfenv", "newproxy"] {
        assert!(error_of(&format!("return {name}")).contains("nonexistent global"), "{name}");
    }
}

/// CVE-2025-46819: the level of a long bracket overflowed.
#[test]
fn long_bracket_level_is_limited() {
    let compile = |level: u32| {
        run(&format!(
            "local level = ('='):rep({level}) local f, error = loadstring('return [' .. level .. '[x]' .. level .. ']', '=') return error or f()"
        ))
    };
    assert_eq!(compile(65_535), Ok(Reply::bulk(b"x")));
    assert_eq!(compile(65_536), Ok(Reply::bulk(b":1: long string delimiter too long")));
}

/// CVE-2024-31449: `bit.tohex` overflowed its buffer.
#[test]
fn tohex_limits_its_digits() {
    assert_eq!(run("return bit.tohex(65535, -2^31)"), Ok(Reply::bulk(b"0000FFFF")));
}

/// The pattern matcher is recursive. In stock Lua, this pattern overflows the C stack.
#[test]
fn pattern_depth_is_limited() {
    assert!(
        error_of("return (('a'):rep(3e5)):find(('a?'):rep(3e5))").contains("pattern too complex")
    );
}
