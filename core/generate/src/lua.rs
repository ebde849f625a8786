//! Scripts: bodies that call the commands they are given, and expressions over `cjson`, `cmsgpack`, `struct` and `bit`.

use std::fmt::Write as _;

use crate::Dice;

/// What calls the command in ARGV.
const CALLERS: [&str; 5] = [
    "return redis.call(unpack(ARGV))",
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "return {redis.pcall(unpack(ARGV)), ARGV[1]}",
    "#!lua\nreturn redis.call(unpack(ARGV))",
];
/// The same for a script that only reads.
const READERS: [&str; 3] =
    [CALLERS[0], CALLERS[4], "#!lua flags=no-writes\nreturn redis.call(unpack(ARGV))"];
/// Scripts that are wrong by themselves.
const WRONG: [&str; 15] = [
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
/// `shown` makes a text of what `struct.unpack` answers, so that numbers are seen whole.
const SHOWN: &str = "local function shown(...) local o = {} for i = 1, select('#', ...) do local v = select(i, ...) \
    o[i] = type(v) == 'number' and string.format('%.17g', v) or v end return table.concat(o, '|') end ";

/// A script that calls what it is given.
pub(crate) fn caller(dice: &mut Dice<'_>, only_reads: bool) -> &'static str {
    if only_reads { dice.of(&READERS) } else { dice.of(&CALLERS) }
}

/// A script that needs no command; some are wrong.
pub(crate) fn script(dice: &mut Dice<'_>) -> Vec<u8> {
    if dice.one_in(4) { dice.word(&WRONG) } else { library_script(dice) }
}

/// A script over one function of a library.
fn library_script(dice: &mut Dice<'_>) -> Vec<u8> {
    format!("{SHOWN}return {{pcall(function() return {} end)}}", expression(dice)).into_bytes()
}

fn number(dice: &mut Dice<'_>) -> String {
    match dice.below(6) {
        0 => dice.of(&["0", "1", "-1", "127", "128", "255", "256", "-32", "-33", "-128", "-129"]),
        1 => dice.of(&["65535", "65536", "2147483647", "2147483648", "-2147483649", "4294967296"]),
        2 => dice
            .of(&["0.1", "-1.5", "1e15", "1e16", "1e-7", "1e300", "2^53", "2^63", "-2^63", "1/3"]),
        3 => return format!("{}", dice.below(100_000)),
        4 => return format!("-{}.{}", dice.below(1000), dice.below(1000)),
        _ => return format!("{}", dice.below(20)),
    }
    .to_owned()
}

/// A string literal that Lua reads back as these bytes.
fn literal(bytes: &[u8]) -> String {
    bytes.iter().fold("'".to_owned(), |mut text, byte| {
        let _ = write!(text, "\\{byte:03}");
        text
    }) + "'"
}

fn bytes(dice: &mut Dice<'_>, most: usize) -> Vec<u8> {
    let length = dice.below(most + 1);
    let byte = |_| match dice.below(3) {
        0 => dice.below(256) as u8,
        1 => b'a' + dice.below(26) as u8,
        _ => *b"\"\\/\n\t\0 \x7F".get(dice.below(8)).expect("there are eight"),
    };
    (0..length).map(byte).collect()
}

fn value(dice: &mut Dice<'_>, depth: usize) -> String {
    match dice.below(if depth == 0 { 5 } else { 8 }) {
        0 => dice.of(&["true", "false", "cjson.null", "nil"]).into(),
        1 | 2 => number(dice),
        3 | 4 => literal(&bytes(dice, 8)),
        5 => format!("{{{} = {}}}", dice.of(&["a", "_b", "key"]), value(dice, depth - 1)),
        6 => format!("{{[{}] = {}}}", dice.below(14), value(dice, depth - 1)),
        _ => {
            let items: Vec<String> = (0..dice.below(5)).map(|_| value(dice, depth - 1)).collect();
            format!("{{{}}}", items.join(", "))
        }
    }
}

fn json(dice: &mut Dice<'_>, depth: usize) -> String {
    match dice.below(if depth == 0 { 6 } else { 9 }) {
        0 => dice.of(&["true", "false", "null", "\"\"", "[]", "{}"]).into(),
        1 => dice
            .of(&["1e5", "-0", "0.5", "1E-3", "12345678901234567890", "0x1F", "1.", "-", "01"])
            .into(),
        2 => format!("{}", dice.below(1000)),
        3 => dice
            .of(&[
                "\"\\u00e9\"",
                "\"\\ud83d\\ude00\"",
                "\"\\ud83d\"",
                "\"\\n\\/\"",
                "\"\\q\"",
                "\"a",
            ])
            .into(),
        4 => {
            dice.of(&["inf", "-Infinity", "NaN", "nul", "+1", "tru", "'a'", " 1 ", "\t2\n"]).into()
        }
        5 => format!("\"{}\"", dice.below(50)),
        6 => format!("{{\"k\": {}}}", json(dice, depth - 1)),
        _ => {
            let items: Vec<String> = (0..dice.below(4)).map(|_| json(dice, depth - 1)).collect();
            format!("[{}]", items.join(dice.of(&[",", ", ", " ,", ",", ",", ",,", " "])))
        }
    }
}

/// Something like MessagePack.
fn packed(dice: &mut Dice<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=dice.below(6) {
        let kind = match dice.below(4) {
            0 => 0x80 + dice.below(0x40) as u8,
            1 => 0xC0 + dice.below(0x20) as u8,
            _ => dice.below(256) as u8,
        };
        // Lengths of four bytes are kept small: nobody waits for what they announce.
        let four = [0xDB, 0xDD, 0xDF].contains(&kind);
        bytes.push(kind);
        bytes.extend(if four { vec![0, 0, 0] } else { Vec::new() });
        bytes.extend((0..dice.below(9)).map(|_| dice.below(256) as u8));
    }
    bytes
}

/// A format of `struct`.
fn format(dice: &mut Dice<'_>) -> String {
    let options =
        ["b", "B", "h", "H", "l", "L", "T", "i", "I", "f", "d", "s", "x", " ", ">", "<", "!", "c"];
    (0..=dice.below(6)).fold(String::new(), |mut text, _| {
        text += dice.of(&options);
        if dice.one_in(4) {
            text += dice.of(&["0", "1", "2", "3", "4", "5", "8", "9", "16", "33"]);
        }
        text
    })
}

fn structure(dice: &mut Dice<'_>) -> String {
    let format = format(dice);
    if dice.one_in(2) {
        let word = |_| if dice.one_in(4) { literal(&bytes(dice, 12)) } else { number(dice) };
        let words: Vec<String> = (0..5).map(word).collect();
        return format!("struct.pack('{format}', {})", words.join(", "));
    }
    let data = literal(&bytes(dice, 40));
    match dice.below(3) {
        0 => format!("struct.size('{format}')"),
        1 => format!("shown(struct.unpack('{format}', {data}))"),
        _ => format!("shown(struct.unpack('{format}', {data}, {}))", dice.below(6)),
    }
}

fn expression(dice: &mut Dice<'_>) -> String {
    match dice.below(8) {
        0 => format!("cjson.encode({})", value(dice, 3)),
        1 => format!("cjson.encode(cjson.decode({}))", literal(json(dice, 3).as_bytes())),
        2 => format!("cmsgpack.pack({}, {})", value(dice, 3), value(dice, 1)),
        3 => format!("cjson.encode({{cmsgpack.unpack({})}})", literal(&packed(dice))),
        4 => {
            let call = dice.of(&["unpack_one", "unpack_limit"]);
            let (data, one, two) = (literal(&packed(dice)), dice.below(4), dice.below(4));
            format!("cjson.encode({{cmsgpack.{call}({data}, {one}, {two})}})")
        }
        5 | 6 => structure(dice),
        _ => {
            let name = dice.of(&[
                "tobit", "tohex", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift",
                "rol", "ror", "bswap",
            ]);
            let words: Vec<String> = (0..dice.below(4)).map(|_| number(dice)).collect();
            format!("bit.{name}({})", words.join(", "))
        }
    }
}
