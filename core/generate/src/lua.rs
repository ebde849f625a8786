//! Generates scripts that run the command passed in their arguments, and expressions that use
//! `cjson`, `cmsgpack`, `struct` and `bit`.

use std::fmt::Write as _;

use crate::GeneratorRng;

/// Scripts that run the command in ARGV.
const CALLERS: [&str; 5] = [
    "return redis.call(unpack(ARGV))",
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "return {redis.pcall(unpack(ARGV)), ARGV[1]}",
    "#!lua\nreturn redis.call(unpack(ARGV))",
];
/// Read-only scripts that run the command in ARGV.
const READ_ONLY_CALLERS: [&str; 3] =
    [CALLERS[0], CALLERS[4], "#!lua flags=no-writes\nreturn redis.call(unpack(ARGV))"];
/// Scripts that fail regardless of their arguments.
const INVALID_SCRIPTS: [&str; 15] = [
    "#!lua flags=some\nreturn 1",
    "#!lua flags=no-writes name=x\nreturn 1",
    "#!python\nreturn 1",
    "#!lua \"flags\nreturn 1",
    "#!lua",
    "return redis.call()",
    "return redis.call({})",
    "return redis.call('SUBSCRIBE', 'channel')",
    "return redis.call('GET')",
    "return redis.call('NONE')",
    "return redis.call('INCR', 'h0')",
    "return (",
    "return redis.acl_check_cmd('NONE')",
    "return redis.error_reply('MY own')",
    "return redis.call('EVAL', 'return 1', 0)",
];
/// Defines the Lua function `shown`, which formats the results of `struct.unpack` as a string, with
/// numbers at full precision.
const SHOW_FUNCTION: &str = "local function shown(...) local o = {} for i = 1, select('#', ...) do local v = select(i, ...) \
    o[i] = type(v) == 'number' and string.format('%.17g', v) or v end return table.concat(o, '|') end ";

/// Returns a script that runs the command in ARGV.
pub(crate) fn caller(rng: &mut GeneratorRng<'_>, read_only: bool) -> &'static str {
    if read_only { rng.choose(&READ_ONLY_CALLERS) } else { rng.choose(&CALLERS) }
}

/// Generates a script that takes no arguments. Some generated scripts are invalid.
pub(crate) fn script(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    if rng.one_in(4) { rng.choose_bytes(&INVALID_SCRIPTS) } else { library_script(rng) }
}

/// Generates a script that calls one library function.
fn library_script(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    format!("{SHOW_FUNCTION}return {{pcall(function() return {} end)}}", expression(rng))
        .into_bytes()
}

fn number(rng: &mut GeneratorRng<'_>) -> String {
    match rng.below(6) {
        0 => {
            rng.choose(&["0", "1", "-1", "127", "128", "255", "256", "-32", "-33", "-128", "-129"])
        }
        1 => {
            rng.choose(&["65535", "65536", "2147483647", "2147483648", "-2147483649", "4294967296"])
        }
        2 => rng.choose(&[
            "0.1", "-1.5", "1e15", "1e16", "1e-7", "1e300", "2^53", "2^63", "-2^63", "1/3",
        ]),
        3 => return format!("{}", rng.below(100_000)),
        4 => return format!("-{}.{}", rng.below(1000), rng.below(1000)),
        _ => return format!("{}", rng.below(20)),
    }
    .to_owned()
}

/// Returns a Lua string literal for `bytes`.
fn literal(bytes: &[u8]) -> String {
    bytes.iter().fold("'".to_owned(), |mut text, byte| {
        let _ = write!(text, "\\{byte:03}");
        text
    }) + "'"
}

fn bytes(rng: &mut GeneratorRng<'_>, max_length: usize) -> Vec<u8> {
    let length = rng.below(max_length + 1);
    let byte = |_| match rng.below(3) {
        0 => rng.below(256) as u8,
        1 => b'a' + rng.below(26) as u8,
        _ => rng.choose(b"\"\\/\n\t\0 \x7F"),
    };
    (0..length).map(byte).collect()
}

fn value(rng: &mut GeneratorRng<'_>, depth: usize) -> String {
    match rng.below(if depth == 0 { 5 } else { 8 }) {
        0 => rng.choose(&["true", "false", "cjson.null", "nil"]).into(),
        1 | 2 => number(rng),
        3 | 4 => literal(&bytes(rng, 8)),
        5 => format!("{{{} = {}}}", rng.choose(&["a", "_b", "key"]), value(rng, depth - 1)),
        6 => format!("{{[{}] = {}}}", rng.below(14), value(rng, depth - 1)),
        _ => {
            let items: Vec<String> = (0..rng.below(5)).map(|_| value(rng, depth - 1)).collect();
            format!("{{{}}}", items.join(", "))
        }
    }
}

fn json(rng: &mut GeneratorRng<'_>, depth: usize) -> String {
    match rng.below(if depth == 0 { 6 } else { 9 }) {
        0 => rng.choose(&["true", "false", "null", "\"\"", "[]", "{}"]).into(),
        1 => rng
            .choose(&["1e5", "-0", "0.5", "1E-3", "12345678901234567890", "0x1F", "1.", "-", "01"])
            .into(),
        2 => format!("{}", rng.below(1000)),
        3 => rng
            .choose(&[
                "\"\\u00e9\"",
                "\"\\ud83d\\ude00\"",
                "\"\\ud83d\"",
                "\"\\n\\/\"",
                "\"\\q\"",
                "\"a",
            ])
            .into(),
        4 => rng
            .choose(&["inf", "-Infinity", "NaN", "nul", "+1", "tru", "'a'", " 1 ", "\t2\n"])
            .into(),
        5 => format!("\"{}\"", rng.below(50)),
        6 => format!("{{\"k\": {}}}", json(rng, depth - 1)),
        _ => {
            let items: Vec<String> = (0..rng.below(4)).map(|_| json(rng, depth - 1)).collect();
            format!("[{}]", items.join(rng.choose(&[",", ", ", " ,", ",", ",", ",,", " "])))
        }
    }
}

/// Generates bytes that resemble MessagePack.
fn msgpack(rng: &mut GeneratorRng<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=rng.below(6) {
        let kind = match rng.below(4) {
            0 => 0x80 + rng.below(0x40) as u8,
            1 => 0xC0 + rng.below(0x20) as u8,
            _ => rng.below(256) as u8,
        };
        // Keep 32-bit lengths small, because huge ones would make the test slow.
        let has_long_length = [0xDB, 0xDD, 0xDF].contains(&kind);
        bytes.push(kind);
        bytes.extend(if has_long_length { vec![0, 0, 0] } else { Vec::new() });
        bytes.extend((0..rng.below(9)).map(|_| rng.below(256) as u8));
    }
    bytes
}

/// Generates a format string for `struct`.
fn format(rng: &mut GeneratorRng<'_>) -> String {
    let options =
        ["b", "B", "h", "H", "l", "L", "T", "i", "I", "f", "d", "s", "x", " ", ">", "<", "!", "c"];
    (0..=rng.below(6)).fold(String::new(), |mut text, _| {
        text += rng.choose(&options);
        if rng.one_in(4) {
            text += rng.choose(&["0", "1", "2", "3", "4", "5", "8", "9", "16", "33"]);
        }
        text
    })
}

fn struct_call(rng: &mut GeneratorRng<'_>) -> String {
    let format = format(rng);
    if rng.one_in(2) {
        let arg = |_| if rng.one_in(4) { literal(&bytes(rng, 12)) } else { number(rng) };
        let args: Vec<String> = (0..5).map(arg).collect();
        return format!("struct.pack('{format}', {})", args.join(", "));
    }
    let data = literal(&bytes(rng, 40));
    match rng.below(3) {
        0 => format!("struct.size('{format}')"),
        1 => format!("shown(struct.unpack('{format}', {data}))"),
        _ => format!("shown(struct.unpack('{format}', {data}, {}))", rng.below(6)),
    }
}

fn expression(rng: &mut GeneratorRng<'_>) -> String {
    match rng.below(8) {
        0 => format!("cjson.encode({})", value(rng, 3)),
        1 => format!("cjson.encode(cjson.decode({}))", literal(json(rng, 3).as_bytes())),
        2 => format!("cmsgpack.pack({}, {})", value(rng, 3), value(rng, 1)),
        3 => format!("cjson.encode({{cmsgpack.unpack({})}})", literal(&msgpack(rng))),
        4 => {
            let call = rng.choose(&["unpack_one", "unpack_limit"]);
            let (data, first, second) = (literal(&msgpack(rng)), rng.below(4), rng.below(4));
            format!("cjson.encode({{cmsgpack.{call}({data}, {first}, {second})}})")
        }
        5 | 6 => struct_call(rng),
        _ => {
            let name = rng.choose(&[
                "tobit", "tohex", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift",
                "rol", "ror", "bswap",
            ]);
            let args: Vec<String> = (0..rng.below(4)).map(|_| number(rng)).collect();
            format!("bit.{name}({})", args.join(", "))
        }
    }
}
