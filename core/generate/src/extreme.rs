//! Commands with extreme sizes, counts and offsets, and large values for them to work on.

use steadfast_core::commands::TABLE;
use steadfast_core::spec::{CommandSpec, Group};
use steadfast_core::txn::Handler;

use crate::grammar::{Slot, repeating_sentence};
use crate::words::fill;
use crate::{Dice, Words};

/// Numbers at the edges of what arguments accept, and some that ask for megabytes or for all memory.
const NUMBERS: [&str; 12] = [
    "0",
    "-1",
    "20000",
    "-20000",
    "1000000",
    "-1000000",
    "30000000",
    "500000000",
    "4000000000",
    "4611686018427387903",
    "9223372036854775807",
    "-9223372036854775807",
];

/// Commands that create two keys of each type: one with `elements` short elements, and one with a few elements of `bytes` bytes.
pub fn large_data(elements: usize, bytes: usize) -> Vec<Words> {
    let line = |text: &str| -> Words { text.split(' ').map(Into::into).collect() };
    let long = |letter: char| letter.to_string().repeat(bytes);
    let many = |head: &str, each: &dyn Fn(usize) -> String| {
        line(&(0..elements).fold(head.to_owned(), |all, number| all + " " + &each(number)))
    };
    let (a, b) = (long('a'), long('b'));
    let mut commands = vec![
        line(&format!("SET string:many {}", "ab".repeat(300))),
        line(&format!("SET string:long {a}")),
        line("PFADD sketch:many a b c"),
        line(&format!("SET sketch:long HYLL\u{1}{a}")),
        many("RPUSH list:many", &|number| (number % 2 * number).to_string()),
        line(&format!("RPUSH list:long {a} {b}")),
        many("HSET hash:many", &|number| format!("{number} v")),
        line(&format!("HSET hash:long 0 {a} {b} v")),
        many("SADD set:many", &|number| number.to_string()),
        line(&format!("SADD set:long {a} {b}")),
        many("GEOADD zset:many", &|number| format!("13.{number:06} 38 {number}")),
        line(&format!("GEOADD zset:long 13 38 {a} 14 38 {b}")),
        line(&format!("XADD stream:long 1 f {a}")),
        many("XADD stream:long 2", &|_| "f 1".to_owned()),
    ];
    commands.extend((1..=elements / 4).map(|id| line(&format!("XADD stream:many {id} f v"))));
    for stream in ["stream:many", "stream:long"] {
        commands.push(line(&format!("XGROUP CREATE {stream} new 0")));
        commands.push(line(&format!("XGROUP CREATE {stream} read 0")));
        commands.push(line(&format!("XREADGROUP GROUP read c STREAMS {stream} >")));
    }
    commands
}

/// A call of `spec` on the keys of [`large_data`]. Repeatable arguments occur up to `repeats` times, and one argument may be `bytes` long.
pub fn extreme_call(
    dice: &mut Dice<'_>,
    spec: &'static CommandSpec<Handler>,
    repeats: usize,
    bytes: usize,
) -> Words {
    // `fill` removes most GET patterns of SORT, one by one.
    let most = if spec.name.starts_with("SORT") { 8 } else { repeats };
    let times = [0, 0, 1, 4, most][dice.below(5)];
    let mut slots = repeating_sentence(dice, spec.syntax, times);
    // `fill` has no names of functions.
    for slot in slots.iter_mut().filter(|slot| **slot == Slot::Value("function")) {
        *slot = Slot::Value("sha1");
    }
    let mut arguments = fill(dice, spec, &mut slots);
    let long_at = dice.one_in(4).then(|| dice.below(slots.len().max(1)));
    let has = |option| slots.contains(&Slot::Option(option));
    let (lowest, highest) = match TABLE.group_of(spec.name) {
        Some(Group::Stream) => ("-", "+"),
        _ if has("BYLEX") || spec.name.contains("LEX") => ("-", "+"),
        _ if has("BYSCORE") || spec.name.contains("BYSCORE") => ("-inf", "+inf"),
        _ => ("0", dice.of(&["-1", "-2"])),
    };
    let (kind, is_same) = (kind_of(dice, spec), dice.one_in(4));
    for (at, (slot, argument)) in slots.iter().zip(&mut arguments).enumerate() {
        let Slot::Value(name) = *slot else { continue };
        let number = if is_same { 0 } else { at };
        let text = match name {
            _ if long_at == Some(at) => "x".repeat(bytes),
            "destination" | "dst" | "destkey" | "newkey" => "new".to_owned(),
            "key" if times == repeats && at > 2 => format!("key:{at}"),
            "key" | "key1" | "key2" | "source" | "sourcekey" | "src" => {
                format!("{kind}:{}", dice.of(&["many", "many", "long"]))
            }
            "member" | "field" | "element" | "channel" | "shardchannel" => number.to_string(),
            "pattern" if spec.name.starts_with("SORT") => dice.of(&["#", "*", "nosort"]).to_owned(),
            "pattern" if times == 0 => "*".to_owned(),
            "id" if spec.name.starts_with("XREAD") => dice.of(&["0", ">"]).to_owned(),
            "id" if times > 0 => (1 + number).to_string(),
            "group" => dice.of(&["new", "read"]).to_owned(),
            "consumer" => "c".to_owned(),
            "min" | "start" => lowest.to_owned(),
            "max" | "stop" | "end" => highest.to_owned(),
            "min-idle-time" | "cursor" | "ttl" | "threshold" => "0".to_owned(),
            "radius" | "width" | "height" => "9000000".to_owned(),
            "longitude" => "13".to_owned(),
            "latitude" => "38".to_owned(),
            "score" | "value" if times > 1 => "1".to_owned(),
            // These must fit the rest of the command.
            _ if name.starts_with("num") && name != "num-matches" => continue,
            _ if parses_as_number(argument) && times <= 1 => dice.of(&NUMBERS).to_owned(),
            _ => continue,
        };
        *argument = text.into_bytes();
    }
    spec.name.split('|').map(Into::into).chain(arguments).collect()
}

/// The type of the keys that a command works on. A command of any other group gets keys of any type.
fn kind_of(dice: &mut Dice<'_>, spec: &CommandSpec<Handler>) -> &'static str {
    match TABLE.group_of(spec.name) {
        Some(Group::String | Group::Bitmap) => "string",
        Some(Group::HyperLogLog) => "sketch",
        Some(Group::List) => "list",
        Some(Group::Hash) => "hash",
        Some(Group::Set) => "set",
        Some(Group::SortedSet | Group::Geo) => "zset",
        Some(Group::Stream) => "stream",
        _ => dice.of(&["string", "list", "hash", "set", "zset", "stream"]),
    }
}

/// Whether an argument is a number other than a bit.
fn parses_as_number(argument: &[u8]) -> bool {
    let number = std::str::from_utf8(argument).ok().and_then(|text| text.parse::<i64>().ok());
    number.is_some_and(|number| !(0..=1).contains(&number))
}
