//! Generates arguments for the placeholders in a syntax string, such as `key`, `member` and
//! `seconds`. An unknown placeholder gets an integer or a short string.

use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::commands::TABLE;
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::{CommandGroup, CommandSpec};
use steadfast_core::txn::Handler;

use crate::grammar::Slot;
use crate::keys::KeyClass;
use crate::payload::payload;
use crate::{Argv, DATABASES, GeneratorRng, documents, functions, lua, streams};

/// The Unix time, in seconds, that absolute deadlines are based on.
const EPOCH_SECONDS: i64 = 1_700_000_000;

/// A command with more arguments than this is considered long.
const LONG_COMMAND_ARGS: usize = 40;

/// Values that are invalid for many arguments.
const INVALID_ARGS: [&str; 9] =
    ["", "x", "1.5", "9223372036854775808", "-", "nan", "(x", "-1", "536870912"];
const INTEGERS: [&str; 10] = [
    "0",
    "1",
    "-1",
    "7",
    "100",
    "-300",
    "4611686018427387904",
    "9223372036854775807",
    "-9223372036854775807",
    "-9223372036854775808",
];
const FRACTIONS: [&str; 12] =
    ["1", "0.5", "-3.25", "1e3", "inf", "-inf", "nan", "0x10", "1e-5", "3.0e10", "2.25", "10"];
const SCORES: [&str; 16] = [
    "0", "-0", "1", "2", "2.5", "-1", "-7.25", "100", "0.1", "1e300", "-1e300", "inf", "-inf",
    "+inf", "0x10", "3",
];
/// None of these bounds overflows a double. Once Redis 7.0 has parsed an overflowing number, its
/// SORT command rejects all numbers.
const SCORE_BOUNDS: [&str; 16] = [
    "-inf", "+inf", "inf", "(inf", "(-inf", "0", "(0", "1", "(1", "2.5", "(2.5", "100", "-8", "",
    "(", "1e300",
];
/// Counts for commands such as SRANDMEMBER. A large negative count would make Redis run out of
/// memory.
const RANDOM_COUNTS: [&str; 12] = [
    "0",
    "1",
    "2",
    "3",
    "9",
    "60",
    "400",
    "-1",
    "-3",
    "-200",
    "9223372036854775807",
    "-9223372036854775808",
];
const PATTERNS: [&str; 10] =
    ["*", "*1", "m?[1-3]*", "[^m]*", "f*", "", "\\", "s*", "[a-", "*[0-5]"];

/// The DIGEST replies for `text` and `b`, and a digest that matches no value.
const DIGESTS: [&str; 3] = ["4769fd1c60e8a611", "575a0b1c44d8843f", "0123456789abcdef"];

/// The limit on GET patterns in one SORT. Without it, repeatedly storing and sorting the result
/// would soon exhaust memory.
const GETS_MAX: usize = 9;

/// The key in which geo searches store their results. It is never read, because stored distances
/// are not valid points and ties have no defined order.
const GEO_STORE_KEY: &[u8] = b"stored";

/// How the bounds of a range, or the trim threshold of a stream, are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Index,
    Lex,
    Score,
    Id,
}

impl RangeKind {
    fn of(name: &str, has: impl Fn(&'static str) -> bool) -> Self {
        match name {
            _ if name.contains("LEX") || has("BYLEX") => Self::Lex,
            _ if name.contains("BYSCORE") || name == "ZCOUNT" || has("BYSCORE") => Self::Score,
            _ if has("MINID") => Self::Id,
            _ => Self::Index,
        }
    }
}

/// Generates the arguments of one command.
struct ArgGenerator<'a, 'b> {
    rng: &'a mut GeneratorRng<'b>,
    name: &'static str,
    class: KeyClass,
    range_kind: RangeKind,
    /// Set if the command has many arguments. Such a command uses the keys that hold large values.
    is_long: bool,
    /// The most recently generated key and field. They determine which values are generated next.
    key: Vec<u8>,
    field: Vec<u8>,
}

/// Generates an argument for each slot. May add or remove slots first.
pub(crate) fn fill(
    rng: &mut GeneratorRng<'_>,
    spec: &CommandSpec<Handler>,
    slots: &mut Vec<Slot>,
) -> Argv {
    let name = spec.name;
    adjust_slots(rng, name, slots);
    let has = |token| slots.contains(&Slot::Option(token));
    let range_kind = RangeKind::of(name, has);
    let class = KeyClass::for_command(rng, spec, range_kind == RangeKind::Lex);
    let count = |token| slots.iter().filter(|slot| **slot == Slot::Value(token)).count();
    let (keys, fields, ids) = (count("key"), count("field"), count("id"));
    let (is_alpha, is_absolute) = (has("ALPHA"), has("ABSTTL"));
    let (key, field) = (Vec::new(), Vec::new());
    let is_long = slots.len() > LONG_COMMAND_ARGS;
    let mut generator = ArgGenerator { rng, name, class, range_kind, is_long, key, field };
    let (mut argv, mut last_option) = (Argv::new(), "");
    for slot in slots.iter() {
        argv.push(match slot {
            Slot::Option(token) if generator.rng.one_in(8) => token.to_lowercase().into_bytes(),
            Slot::Option(keyword) => keyword.as_bytes().to_vec(),
            Slot::Value("numkeys") if !generator.rng.one_in(30) => keys.to_string().into_bytes(),
            Slot::Value("numfields") if !generator.rng.one_in(30) => {
                fields.to_string().into_bytes()
            }
            Slot::Value("numids") if !generator.rng.one_in(30) => ids.to_string().into_bytes(),
            Slot::Value("pattern") if name.starts_with("SORT") => {
                generator.sort_pattern(last_option == "BY", is_alpha)
            }
            Slot::Value("ttl") if is_absolute => generator.value("unix-time-milliseconds"),
            Slot::Value(token) => generator
                .document_value(token, last_option)
                .unwrap_or_else(|| generator.value(token)),
        });
        if let Slot::Option(token) = slot {
            last_option = token;
        }
    }
    if name.starts_with("SORT") && argv.iter().any(|token| token == b"nosort") {
        // Avoid set keys. Redis's sets are unordered, so with `nosort` the reply would have no
        // defined order.
        argv[0] = generator.rng.choose_bytes(&["l0", "l1", "lw", "z0", "zw"]);
    }
    argv
}

/// Adds and removes options so that the reply is well defined. For example, a scan gets a large
/// COUNT so that it finishes in one call.
fn adjust_slots(rng: &mut GeneratorRng<'_>, name: &str, slots: &mut Vec<Slot>) {
    if name.ends_with("SCAN") && !slots.contains(&Slot::Option("COUNT")) {
        slots.extend([Slot::Option("COUNT"), Slot::Value("count")]);
    }
    if name == "ZADD" && slots.len() > LONG_COMMAND_ARGS {
        // These options would prevent adding many new members at once.
        slots.retain(|slot| !["INCR", "XX"].map(Slot::Option).contains(slot));
    }
    while let Some(index) = slots.iter().rposition(|slot| *slot == Slot::Option("GET"))
        && slots.get(index + 1) == Some(&Slot::Value("pattern"))
        && slots.iter().filter(|slot| **slot == Slot::Option("GET")).count() > GETS_MAX
    {
        slots.drain(index..index + 2);
    }
    if name.starts_with("XREAD") && !rng.one_in(40) {
        // Use one ID per key.
        let count = |token| slots.iter().filter(|slot| **slot == Slot::Value(token)).count();
        let (keys, ids) = (count("key"), count("id"));
        slots.truncate(slots.len() - ids);
        slots.extend(std::iter::repeat_n(Slot::Value("id"), keys));
    }
    let by_lex = slots.contains(&Slot::Option("BYLEX"));
    if by_lex && !rng.one_in(3) {
        slots.retain(|slot| *slot != Slot::Option("WITHSCORES"));
    }
    // A range by index does not accept LIMIT.
    if name.starts_with("ZRANGE") && !name.contains("BY") && !rng.one_in(20) {
        let is_range = by_lex || slots.contains(&Slot::Option("BYSCORE"));
        if let Some(index) =
            slots.iter().position(|slot| !is_range && *slot == Slot::Option("LIMIT"))
        {
            slots.drain(index..index + 3);
        }
    }
}

impl ArgGenerator<'_, '_> {
    /// Generates an argument that is specific to the JSON and search commands.
    fn document_value(&mut self, token: &str, last_option: &str) -> Option<Vec<u8>> {
        match TABLE.group_of(self.name)? {
            CommandGroup::Json => documents::json_placeholder(self.rng, token),
            CommandGroup::Search => documents::search_placeholder(self.rng, token, last_option),
            _ => None,
        }
    }

    fn value(&mut self, token: &'static str) -> Vec<u8> {
        if TABLE.group_of(self.name) == Some(CommandGroup::Stream)
            && let Some(arg) = streams::placeholder(
                self.rng,
                self.name,
                token,
                &self.key,
                self.range_kind == RangeKind::Id,
            )
        {
            return arg;
        }
        if let Some(arg) = functions::placeholder(self.rng, self.name, token) {
            return arg;
        }
        match token {
            "key" | "key1" | "key2" | "source" | "sourcekey" | "src" | "newkey" => self.key(),
            "destination" | "dst" | "destkey" => self.destination(),
            "serialized-value" => payload(self.rng, self.class),
            "script" => lua::script(self.rng),
            "sha1" => sha1_hex(lua::caller(self.rng, false).as_bytes()).to_vec(),
            "cursor" if self.rng.one_in(60) => b"x".to_vec(),
            "cursor" if !self.rng.redis_comparable && self.rng.one_in(2) => self.cursor(),
            "cursor" => b"0".to_vec(),
            "rank" => self.rank(),
            "db" | "destination-db" | "index1" | "index2"
                if self.rng.one_in(if token.starts_with("index") { 3 } else { 8 }) =>
            {
                self.rng.choose_bytes(&["99", "x", "-1", "2147483648", "-2147483649"])
            }
            "offset" if self.name == "SETRANGE" && self.rng.one_in(12) => {
                self.rng.choose_bytes(&["-1", "536870912"])
            }
            "bit" | "encoding" | "offset" | "value" if self.is_bitmap_command() => {
                self.bitmap_arg(token)
            }
            "longitude" | "latitude" | "radius" | "width" | "height" => self.geo_arg(token),
            // Keys used for lexicographic ranges must keep all their scores at 0.
            "score" | "increment" if self.key.first() == Some(&b'e') => b"0".to_vec(),
            // Do not inject invalid arguments into long commands, because a single one would fail
            // the whole command.
            _ if !self.is_long && self.rng.one_in(40) => self.rng.choose_bytes(&INVALID_ARGS),
            _ => self.ordinary_value(token),
        }
    }

    /// Returns a value for a token that needs no special case and was not chosen to be invalid.
    fn ordinary_value(&mut self, token: &'static str) -> Vec<u8> {
        match token {
            "value" | "message" => self.content(),
            "timeout" => self.rng.choose_bytes(&["0", "1", "0.5", "100"]),
            "digest" => self.rng.choose_bytes(&DIGESTS),
            "token" => self.rng.numbered("", 4000),
            "command" => b"GET".to_vec(),
            "arg" => self.key(),
            "lowerbound" | "upperbound" => self.rng.choose_bytes(&["0", "1", "100", "-5", "2.5"]),
            "max-burst" | "count-per-period" | "period" | "quantity" => self.rng.numbered("", 5),
            "member" | "member1" | "member2" | "field" => {
                self.field = self.member();
                self.field.clone()
            }
            "element" | "pivot" => self.element(),
            "increment" | "decrement" | "float" | "integer" => self.increment(),
            "score" if self.rng.one_in(2) => self.rng.numbered("", 400),
            "score" => self.rng.choose_bytes(&SCORES),
            "weight" => self.rng.choose_bytes(&["1", "0", "2", "-1", "0.5", "inf", "-inf"]),
            "min" | "max" | "start" | "stop" if self.range_kind == RangeKind::Lex => {
                self.lex_bound()
            }
            "min" | "max" | "start" | "stop" if self.range_kind == RangeKind::Score => {
                self.rng.choose_bytes(&SCORE_BOUNDS)
            }
            "offset" if self.name == "SETRANGE" => self.rng.numbered("", 300),
            // Redis 7.4 uses only 32 bits of the index.
            "index" if self.name == "LSET" => {
                self.rng.choose_bytes(&["0", "1", "-1", "-3", "7", "100"])
            }
            "min" | "max" | "start" | "stop" | "end" | "index" | "offset" => self.integer(),
            "count" | "limit" | "len" | "num-matches" | "min-match-len" | "numkeys"
            | "numfields" | "exactly" => self.count(),
            "pattern" => self.rng.choose_bytes(&PATTERNS),
            "classes" => self.rng.choose_bytes(&["A", "An", "x", "g$", "lt"]),
            "type" => self.rng.choose_bytes(&["string", "list", "set", "zset", "hash", "other"]),
            "db" | "destination-db" | "index1" | "index2" => {
                self.rng.numbered("", DATABASES.into())
            }
            "seconds" | "frequency" => self.seconds(),
            "milliseconds" => milliseconds(&self.seconds()),
            "ttl" if self.rng.one_in(7) => b"-1".to_vec(),
            "ttl" if self.rng.one_in(4) => milliseconds(&self.seconds()),
            "ttl" => b"0".to_vec(),
            "unix-time-seconds" => self.unix_seconds().to_string().into_bytes(),
            "unix-time-milliseconds" => (self.unix_seconds() * 1000).to_string().into_bytes(),
            "channel" | "shardchannel" => self.rng.numbered("channel", 3),
            _ if self.rng.one_in(2) => self.integer(),
            _ => self.element(),
        }
    }

    fn key(&mut self) -> Vec<u8> {
        // These commands also accept plain sets.
        let is_mixed =
            ["ZUNION", "ZINTER", "ZDIFF"].iter().any(|prefix| self.name.starts_with(prefix));
        let writes = ["GEOADD", "PFADD", "PFMERGE"].contains(&self.name);
        let class = match self.class {
            _ if is_mixed && self.rng.one_in(8) => KeyClass::Set,
            KeyClass::LexSortedSet if self.range_kind == RangeKind::Lex && self.rng.one_in(25) => {
                KeyClass::Hash
            }
            KeyClass::Geo if !self.key.is_empty() => return GEO_STORE_KEY.into(),
            // Use a key of the wrong type only for reads. A write could create a value under a list
            // key, where other commands would read it.
            KeyClass::Geo | KeyClass::HyperLogLog if !writes && self.rng.one_in(25) => {
                KeyClass::List
            }
            class => class,
        };
        // Copies and renames stay within one class, so that lexicographic ranges never see unequal
        // scores. SETRANGE is limited to string keys, because it pads with NUL bytes and Redis's
        // SORT truncates strings at a NUL.
        let needs_exact_class = ["COPY", "RENAME", "RENAMENX", "SETRANGE"].contains(&self.name);
        let use_exact_key = needs_exact_class || self.is_bitmap_command();
        let checks_encoding = self.name == "OBJECT|ENCODING" && self.rng.one_in(2);
        self.key = match self.is_long || checks_encoding {
            true => class.large_key(self.rng),
            false if use_exact_key || self.range_kind == RangeKind::Lex => {
                class.exact_key(self.rng)
            }
            false => class.key(self.rng),
        };
        self.key.clone()
    }

    /// Generates a destination key. Only COPY may write to a key whose scores must all be 0.
    fn destination(&mut self) -> Vec<u8> {
        match (self.name, self.class) {
            ("COPY", class) => class.exact_key(self.rng),
            ("SORT", _) => KeyClass::List.key(self.rng),
            (_, KeyClass::LexSortedSet) => KeyClass::SortedSet.key(self.rng),
            (_, KeyClass::Geo) => GEO_STORE_KEY.into(),
            (_, class) => class.key(self.rng),
        }
    }

    /// Generates a value that suits the current string key or hash field.
    fn content(&mut self) -> Vec<u8> {
        let owner = if self.name.starts_with('H') { &self.field } else { &self.key };
        match owner.first() {
            Some(b'n') if self.rng.one_in(3) => self.rng.choose_bytes(&INTEGERS),
            Some(b'n') => self.rng.numbered("", 1000),
            Some(b't') => self.rng.choose_bytes(&["aa", "text", "b"]),
            Some(b'd') => self.rng.choose_bytes(&FRACTIONS),
            Some(b'f') if !self.name.starts_with('H') => self.rng.choose_bytes(&FRACTIONS),
            _ => self.element(),
        }
    }

    /// Generates an element, usually from a small set so that elements recur.
    fn element(&mut self) -> Vec<u8> {
        if self.is_long && self.key == b"lw" {
            // Long numbers make the list outgrow its packed encoding.
            return vec![b'1' + self.rng.below(9) as u8; self.rng.below(90)];
        }
        match self.rng.below(60) {
            0 => vec![b'L'; 20 + self.rng.below(600)],
            // Avoid NUL bytes, because Redis's SORT truncates strings at a NUL.
            1 => vec![1 + self.rng.below(200) as u8; self.rng.below(90)],
            2 => self.rng.next_u64().cast_signed().to_string().into_bytes(),
            3 => (self.rng.next_u64().cast_signed() >> self.rng.below(64)).to_string().into_bytes(),
            4 => Vec::new(),
            5 | 6 => self.rng.choose_bytes(&["aa", "1.5", "-0", "1e1", "0x10", "B", "b"]),
            _ => self.rng.numbered("", 20),
        }
    }

    fn is_bitmap_command(&self) -> bool {
        TABLE.group_of(self.name) == Some(CommandGroup::Bitmap)
    }

    /// Generates a coordinate or a distance. Most points are close together, and coordinates have
    /// enough digits to avoid equal distances.
    fn geo_arg(&mut self, token: &str) -> Vec<u8> {
        let rng = &mut *self.rng;
        let (from, to) = match token {
            _ if rng.one_in(60) => return rng.choose_bytes(&["x", "-1", "181", "", "nan"]),
            "longitude" if rng.one_in(4) => (-180, 180),
            "longitude" => (12, 16),
            "latitude" if rng.one_in(4) => (-85, 85),
            "latitude" => (36, 39),
            _ if rng.one_in(8) => return rng.choose_bytes(&["x", "-1"]),
            _ => return rng.choose_bytes(&["0", "1", "30.5", "200", "5000", "400000", "9000000"]),
        };
        let millionths = rng.below((to - from) as usize * 1_000_000) as i32 + from * 1_000_000;
        format!("{}", f64::from(millionths) / 1e6).into_bytes()
    }

    /// Generates an argument of a bitmap command. Valid offsets are small, because large ones would
    /// exhaust memory.
    fn bitmap_arg(&mut self, token: &str) -> Vec<u8> {
        let rng = &mut *self.rng;
        match (token, self.name) {
            ("encoding", _) if rng.one_in(30) => rng.choose_bytes(&["u64", "i65", "i0", "x", ""]),
            ("encoding", _) => {
                rng.choose_bytes(&["u1", "u2", "u8", "u16", "u63", "i1", "i5", "i8", "i32", "i64"])
            }
            ("offset", _) if rng.one_in(30) => {
                rng.choose_bytes(&["-1", "x", "4294967296", "#-1", "#"])
            }
            ("offset", "BITFIELD" | "BITFIELD_RO") if rng.one_in(3) => rng.numbered("#", 20),
            ("offset", _) => rng.numbered("", 900),
            ("value", "BITFIELD") if rng.one_in(3) => rng.choose_bytes(&INTEGERS),
            ("value", "BITFIELD") => rng.numbered("", 300),
            _ if rng.one_in(30) => b"2".to_vec(),
            _ => rng.choose_bytes(&["0", "1"]),
        }
    }

    /// Generates a field or member that is likely to exist in the current key.
    fn member(&mut self) -> Vec<u8> {
        let rng = &mut *self.rng;
        match (self.key.as_slice(), self.name) {
            (_, "HINCRBY" | "HINCRBYFLOAT") if rng.one_in(4) => rng.numbered("t", 3),
            (_, "HINCRBY") => rng.numbered("n", 4),
            (_, "HINCRBYFLOAT") => rng.numbered("d", 4),
            // Always use the same member, so that the test eventually adds `inf` to `-inf`.
            (b"z0", "ZINCRBY") => b"m0".to_vec(),
            (b"hw", _) => rng.numbered("f", 700),
            (b"tw" | b"zw" | b"ew", _) => rng.numbered("m", 700),
            (b"tj", _) => rng.numbered("", 700),
            (b"ti", _) if rng.one_in(30) => rng.choose_bytes(&INTEGERS),
            (b"ti", _) => rng.numbered("", 60),
            (b"to", _) if rng.one_in(20) => {
                let long = "w".repeat(60 + rng.below(10));
                rng.choose_bytes(&["\u{FF}\0\r\n", "", "1", &long])
            }
            ([b'h', ..], _) => match rng.below(7) {
                2 => rng.numbered("t", 3),
                0 => rng.numbered("n", 4),
                1 => rng.numbered("d", 4),
                _ => rng.numbered("f", 12),
            },
            _ => rng.numbered("m", 25),
        }
    }

    fn increment(&mut self) -> Vec<u8> {
        let is_integer = !self.name.ends_with("FLOAT");
        match self.name {
            "ZINCRBY" if self.rng.one_in(2) => self.rng.choose_bytes(&["inf", "-inf"]),
            "ZINCRBY" => self.rng.choose_bytes(&SCORES),
            "DECRBY" if self.rng.one_in(20) => b"-9223372036854775808".to_vec(),
            _ if is_integer && self.rng.one_in(4) => self.rng.choose_bytes(&INTEGERS),
            _ if is_integer => self.rng.numbered("", 100),
            _ => self.rng.choose_bytes(&FRACTIONS),
        }
    }

    fn integer(&mut self) -> Vec<u8> {
        if self.rng.one_in(4) {
            return self.rng.choose_bytes(&INTEGERS);
        }
        (self.rng.below(24) as i64 - 12).to_string().into_bytes()
    }

    /// Generates a rank. `i64::MIN` is excluded, because only Redis 7.0 accepts it.
    fn rank(&mut self) -> Vec<u8> {
        let rank = self.integer();
        if rank == b"-9223372036854775808" { b"0".to_vec() } else { rank }
    }

    fn count(&mut self) -> Vec<u8> {
        if self.name.ends_with("SCAN") {
            return b"100000".to_vec();
        }
        if crate::has_random_reply(self.name) && self.name != "SPOP" {
            return self.rng.choose_bytes(&RANDOM_COUNTS);
        }
        if self.name == "LREM" || self.rng.one_in(10) {
            self.integer()
        } else {
            self.rng.numbered("", 6)
        }
    }

    fn lex_bound(&mut self) -> Vec<u8> {
        let bracket = self.rng.choose(&["[", "("]);
        match self.rng.below(12) {
            0 | 1 => b"-".to_vec(),
            2 | 3 => b"+".to_vec(),
            4 => self.rng.choose_bytes(&["[", "(", "[m", "(n"]),
            _ => self.rng.numbered(&format!("{bracket}m"), 700),
        }
    }

    /// Generates a mid-scan cursor. For SCAN, it encodes a slot and the number of items left in
    /// that slot. For the other scan commands, it is a prefix of a member's hash.
    fn cursor(&mut self) -> Vec<u8> {
        let cursor = match self.name {
            "SCAN" => ((self.rng.below(SLOTS) as u64) << 32) + self.rng.below(4) as u64,
            _ => u64::from(self.rng.next_u64() as u32),
        };
        cursor.to_string().into_bytes()
    }

    /// Generates a TTL in seconds.
    fn seconds(&mut self) -> Vec<u8> {
        // Hash fields are overwritten often, so they need a short TTL to have a chance of expiring.
        if self.name.starts_with('H') && !self.rng.one_in(4) {
            return self.rng.choose_bytes(&["1", "3", "10"]);
        }
        self.rng.choose_bytes(&[
            "1",
            "10",
            "100",
            "100",
            "1000",
            "1000",
            "100000",
            "100000",
            "0",
            "-1",
            "9223372036854775807",
        ])
    }

    fn unix_seconds(&mut self) -> i64 {
        let from_now = [100, 1000, 1000, 100_000, 100_000, 10, -EPOCH_SECONDS, -10];
        EPOCH_SECONDS + self.rng.choose(&from_now)
    }

    /// Generates a BY or GET pattern for SORT. With ALPHA, equal weights have no defined order, so
    /// BY is always `nosort`.
    fn sort_pattern(&mut self, is_weight: bool, is_alpha: bool) -> Vec<u8> {
        match (is_weight, is_alpha) {
            (true, true) => b"nosort".to_vec(),
            (true, false) => {
                self.rng.choose_bytes(&["nosort", "n*", "h*->n1", "*->n1", "n*->", "none*"])
            }
            (false, _) => self.rng.choose_bytes(&["#", "n*", "f*", "*", "h*->f1", "h*->n1", "l*"]),
        }
    }
}

/// Converts seconds to milliseconds and adds 500. Leaves 0 and -1 unchanged.
fn milliseconds(seconds: &[u8]) -> Vec<u8> {
    match seconds {
        b"0" | b"-1" => seconds.to_vec(),
        _ => [seconds, b"500"].concat(),
    }
}
