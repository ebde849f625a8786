//! Generates commands with extreme sizes, counts and offsets, along with large values for those
//! commands to operate on.

use steadfast_core::commands::TABLE;
use steadfast_core::spec::{CommandGroup, CommandSpec};
use steadfast_core::txn::Handler;

use crate::args::fill;
use crate::grammar::{Slot, repeating_sentence};
use crate::{Argv, GeneratorRng};

/// Boundary values for numeric arguments, and sizes ranging from megabytes to more than any
/// machine's memory.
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

/// Returns commands that create two keys of each type: one with `elements` short elements, and one
/// with a few elements of `bytes` bytes.
pub fn large_data(elements: usize, bytes: usize) -> Vec<Argv> {
    let parse = |text: &str| -> Argv { text.split(' ').map(Into::into).collect() };
    let long = |letter: char| letter.to_string().repeat(bytes);
    let many = |prefix: &str, each: &dyn Fn(usize) -> String| {
        parse(
            &(0..elements).fold(prefix.to_owned(), |command, number| command + " " + &each(number)),
        )
    };
    let (a, b) = (long('a'), long('b'));
    let mut commands = vec![
        parse(&format!("SET string:many {}", "ab".repeat(300))),
        parse(&format!("SET string:long {a}")),
        parse("PFADD sketch:many a b c"),
        parse(&format!("SET sketch:long HYLL\u{1}{a}")),
        many("RPUSH list:many", &|number| (number % 2 * number).to_string()),
        parse(&format!("RPUSH list:long {a} {b}")),
        many("HSET hash:many", &|number| format!("{number} v")),
        parse(&format!("HSET hash:long 0 {a} {b} v")),
        many("SADD set:many", &|number| number.to_string()),
        parse(&format!("SADD set:long {a} {b}")),
        many("GEOADD zset:many", &|number| format!("13.{number:06} 38 {number}")),
        parse(&format!("GEOADD zset:long 13 38 {a} 14 38 {b}")),
        parse(&format!("XADD stream:long 1 f {a}")),
        many("XADD stream:long 2", &|_| "f 1".to_owned()),
        parse(&format!(
            r#"JSON.SET json:many $ {{"a":[{}0],"n":1}}"#,
            r#"{"a":[1]},"#.repeat(elements / 4)
        )),
        parse(&format!(r#"JSON.SET json:long $ {{"a":["{a}"],"s":"{b}"}}"#)),
    ];
    commands.extend((1..=elements / 4).map(|id| parse(&format!("XADD stream:many {id} f v"))));
    for stream in ["stream:many", "stream:long"] {
        commands.push(parse(&format!("XGROUP CREATE {stream} new 0")));
        commands.push(parse(&format!("XGROUP CREATE {stream} read 0")));
        commands.push(parse(&format!("XREADGROUP GROUP read c STREAMS {stream} >")));
    }
    commands
}

/// Generates a call to `spec` that uses the keys created by [`large_data`]. Repeatable arguments
/// occur up to `repeats` times, and one argument may be `bytes` bytes long.
pub fn extreme_call(
    rng: &mut GeneratorRng<'_>,
    spec: &'static CommandSpec<Handler>,
    repeats: usize,
    bytes: usize,
) -> Argv {
    // Limit the repeats for SORT, because `fill` removes excess GET patterns one at a time.
    let max_repeats = if spec.name.starts_with("SORT") { 8 } else { repeats };
    let times = rng.choose(&[0, 0, 1, 4, max_repeats]);
    let mut slots = repeating_sentence(rng, spec.syntax, times);
    // `fill` does not generate function names.
    for slot in slots.iter_mut().filter(|slot| **slot == Slot::Value("function")) {
        *slot = Slot::Value("sha1");
    }
    let mut arguments = fill(rng, spec, &mut slots);
    let long_index = rng.one_in(4).then(|| rng.below(slots.len().max(1)));
    let has = |option| slots.contains(&Slot::Option(option));
    let (lowest, highest) = match TABLE.group_of(spec.name) {
        Some(CommandGroup::Stream) => ("-", "+"),
        _ if has("BYLEX") || spec.name.contains("LEX") => ("-", "+"),
        _ if has("BYSCORE") || spec.name.contains("BYSCORE") => ("-inf", "+inf"),
        _ => ("0", rng.choose(&["-1", "-2"])),
    };
    let (key_type, repeat_same_value) = (key_type_for(rng, spec), rng.one_in(4));
    for (index, (slot, argument)) in slots.iter().zip(&mut arguments).enumerate() {
        let Slot::Value(name) = *slot else { continue };
        let number = if repeat_same_value { 0 } else { index };
        let text = match name {
            _ if long_index == Some(index) => "x".repeat(bytes),
            "destination" | "dst" | "destkey" | "newkey" => "new".to_owned(),
            "key" if times == repeats && index > 2 => format!("key:{index}"),
            "key" | "key1" | "key2" | "source" | "sourcekey" | "src" => {
                format!("{key_type}:{}", rng.choose(&["many", "many", "long"]))
            }
            "member" | "field" | "element" | "channel" | "shardchannel" => number.to_string(),
            "pattern" if spec.name.starts_with("SORT") => {
                rng.choose(&["#", "*", "nosort"]).to_owned()
            }
            "pattern" if times == 0 => "*".to_owned(),
            "id" if spec.name.starts_with("XREAD") => rng.choose(&["0", ">"]).to_owned(),
            "id" if times > 0 => (1 + number).to_string(),
            "group" => rng.choose(&["new", "read"]).to_owned(),
            "consumer" => "c".to_owned(),
            "min" | "start" => lowest.to_owned(),
            "max" | "stop" | "end" => highest.to_owned(),
            "min-idle-time" | "cursor" | "ttl" | "threshold" => "0".to_owned(),
            "radius" | "width" | "height" => "9000000".to_owned(),
            "longitude" => "13".to_owned(),
            "latitude" => "38".to_owned(),
            "score" | "value" if times > 1 => "1".to_owned(),
            // Counts such as `numkeys` must match the rest of the command.
            _ if name.starts_with("num") && name != "num-matches" => continue,
            _ if parses_as_number(argument) && times <= 1 => rng.choose(&NUMBERS).to_owned(),
            _ => continue,
        };
        *argument = text.into_bytes();
    }
    spec.name.split('|').map(Into::into).chain(arguments).collect()
}

/// Returns the key type that a command operates on, or a random type for a generic command.
fn key_type_for(rng: &mut GeneratorRng<'_>, spec: &CommandSpec<Handler>) -> &'static str {
    match TABLE.group_of(spec.name) {
        Some(CommandGroup::String | CommandGroup::Bitmap) => "string",
        Some(CommandGroup::HyperLogLog) => "sketch",
        Some(CommandGroup::List) => "list",
        Some(CommandGroup::Hash) => "hash",
        Some(CommandGroup::Set) => "set",
        Some(CommandGroup::SortedSet | CommandGroup::Geo) => "zset",
        Some(CommandGroup::Stream) => "stream",
        Some(CommandGroup::Json) => "json",
        _ => rng.choose(&["string", "list", "hash", "set", "zset", "stream", "json"]),
    }
}

/// Returns whether an argument is an integer other than 0 or 1.
fn parses_as_number(argument: &[u8]) -> bool {
    let number = std::str::from_utf8(argument).ok().and_then(|text| text.parse::<i64>().ok());
    number.is_some_and(|number| !(0..=1).contains(&number))
}
