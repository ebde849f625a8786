//! What stands for the values of a syntax: `key`, `member`, `seconds`. Any other name gets an integer or a short string.

use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::commands::TABLE;
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::{CommandSpec, Group};
use steadfast_core::txn::Handler;

use crate::grammar::Slot;
use crate::keys::Class;
use crate::payload::payload;
use crate::{DATABASES, Dice, Words, functions, lua, streams};

/// The second from which deadlines in Unix time are counted.
const EPOCH_SECONDS: i64 = 1_700_000_000;

/// A command of more words is a long one.
const LONG: usize = 40;

/// What stands where something else should.
const BAD: [&str; 9] = ["", "x", "1.5", "9223372036854775808", "-", "nan", "(x", "-1", "536870912"];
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
/// None is out of range: once Redis 7.0 has met such a number, SORT refuses every one.
const BOUNDS: [&str; 16] = [
    "-inf", "+inf", "inf", "(inf", "(-inf", "0", "(0", "1", "(1", "2.5", "(2.5", "100", "-8", "",
    "(", "1e300",
];
/// How many to choose by chance: Redis would answer a count far below zero until it is out of memory.
const CHOSEN: [&str; 12] = [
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

/// Of `text` and `b`, as DIGEST answers them, and of nothing.
const DIGESTS: [&str; 3] = ["4769fd1c60e8a611", "575a0b1c44d8843f", "0123456789abcdef"];

/// What SORT may ask for of each element. A list of all that is stored, sorted again, would soon fill all memory.
const GETS_MAX: usize = 9;

/// Where searches of places store, and nobody reads: distances are no places, and those that are equal come in any order.
const STORED: &[u8] = b"stored";

/// What the bounds of a range are, or of what a stream keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Index,
    Member,
    Score,
    Id,
}

impl By {
    fn of(name: &str, has: impl Fn(&'static str) -> bool) -> Self {
        match name {
            _ if name.contains("LEX") || has("BYLEX") => Self::Member,
            _ if name.contains("BYSCORE") || name == "ZCOUNT" || has("BYSCORE") => Self::Score,
            _ if has("MINID") => Self::Id,
            _ => Self::Index,
        }
    }
}

/// Fills the slots of one command in.
struct Writer<'a, 'b> {
    dice: &'a mut Dice<'b>,
    name: &'static str,
    class: Class,
    by: By,
    /// Whether there are many words: then wide keys are meant.
    is_long: bool,
    /// The last key and the last field, which say what may stand behind them.
    key: Vec<u8>,
    field: Vec<u8>,
}

/// The words for these slots, which may come to be others.
pub(crate) fn fill(
    dice: &mut Dice<'_>,
    spec: &CommandSpec<Handler>,
    slots: &mut Vec<Slot>,
) -> Words {
    let name = spec.name;
    settle(dice, name, slots);
    let has = |word| slots.contains(&Slot::Option(word));
    let by = By::of(name, has);
    let class = Class::of(dice, spec, by == By::Member);
    let count = |word| slots.iter().filter(|slot| **slot == Slot::Value(word)).count();
    let (keys, fields, ids) = (count("key"), count("field"), count("id"));
    let (is_alpha, is_absolute) = (has("ALPHA"), has("ABSTTL"));
    let (key, field) = (Vec::new(), Vec::new());
    let is_long = slots.len() > LONG;
    let mut writer = Writer { dice, name, class, by, is_long, key, field };
    let (mut argv, mut before) = (Words::new(), "");
    for slot in slots.iter() {
        argv.push(match slot {
            Slot::Option(word) if writer.dice.one_in(8) => word.to_lowercase().into_bytes(),
            Slot::Option(word) => word.as_bytes().to_vec(),
            Slot::Value("numkeys") if !writer.dice.one_in(30) => keys.to_string().into_bytes(),
            Slot::Value("numfields") if !writer.dice.one_in(30) => fields.to_string().into_bytes(),
            Slot::Value("numids") if !writer.dice.one_in(30) => ids.to_string().into_bytes(),
            Slot::Value("pattern") if name.starts_with("SORT") => {
                writer.sort_pattern(before == "BY", is_alpha)
            }
            Slot::Value("ttl") if is_absolute => writer.value("unix-time-milliseconds"),
            Slot::Value(word) => writer.value(word),
        });
        if let Slot::Option(word) = slot {
            before = word;
        }
    }
    if name.starts_with("SORT") && argv.iter().any(|word| word == b"nosort") {
        // Redis has sets in no order, and would then answer in none.
        argv[0] = writer.dice.word(&["l0", "l1", "lw", "z0", "zw"]);
    }
    argv
}

/// Options without which the answer would be open: a scan ends at its first step.
fn settle(dice: &mut Dice<'_>, name: &str, slots: &mut Vec<Slot>) {
    if name.ends_with("SCAN") && !slots.contains(&Slot::Option("COUNT")) {
        slots.extend([Slot::Option("COUNT"), Slot::Value("count")]);
    }
    if name == "ZADD" && slots.len() > LONG {
        // Many members come at once where none was: these refuse them.
        slots.retain(|slot| !["INCR", "XX"].map(Slot::Option).contains(slot));
    }
    while let Some(at) = slots.iter().rposition(|slot| *slot == Slot::Option("GET"))
        && slots.get(at + 1) == Some(&Slot::Value("pattern"))
        && slots.iter().filter(|slot| **slot == Slot::Option("GET")).count() > GETS_MAX
    {
        slots.drain(at..at + 2);
    }
    if name.starts_with("XREAD") && !dice.one_in(40) {
        // As many ids as keys.
        let count = |word| slots.iter().filter(|slot| **slot == Slot::Value(word)).count();
        let (keys, ids) = (count("key"), count("id"));
        slots.truncate(slots.len() - ids);
        slots.extend(std::iter::repeat_n(Slot::Value("id"), keys));
    }
    let by_member = slots.contains(&Slot::Option("BYLEX"));
    if by_member && !dice.one_in(3) {
        slots.retain(|slot| *slot != Slot::Option("WITHSCORES"));
    }
    // A range by index has no LIMIT.
    if name.starts_with("ZRANGE") && !name.contains("BY") && !dice.one_in(20) {
        let is_range = by_member || slots.contains(&Slot::Option("BYSCORE"));
        if let Some(at) = slots.iter().position(|slot| !is_range && *slot == Slot::Option("LIMIT"))
        {
            slots.drain(at..at + 3);
        }
    }
}

impl Writer<'_, '_> {
    fn value(&mut self, word: &'static str) -> Vec<u8> {
        if TABLE.group_of(self.name) == Some(Group::Stream)
            && let Some(word) =
                streams::word(self.dice, self.name, word, &self.key, self.by == By::Id)
        {
            return word;
        }
        if let Some(word) = functions::word(self.dice, self.name, word) {
            return word;
        }
        match word {
            "key" | "key1" | "key2" | "source" | "sourcekey" | "src" | "newkey" => self.key(),
            "destination" | "dst" | "destkey" => self.destination(),
            "serialized-value" => payload(self.dice, self.class),
            "script" => lua::script(self.dice),
            "sha1" => sha1_hex(lua::caller(self.dice, false).as_bytes()).to_vec(),
            "cursor" if self.dice.one_in(60) => b"x".to_vec(),
            "cursor" if !self.dice.is_judged && self.dice.one_in(2) => self.cursor(),
            "cursor" => b"0".to_vec(),
            "rank" => self.rank(),
            "db" | "destination-db" | "index1" | "index2"
                if self.dice.one_in(if word.starts_with("index") { 3 } else { 8 }) =>
            {
                self.dice.word(&["99", "x", "-1", "2147483648", "-2147483649"])
            }
            "offset" if self.name == "SETRANGE" && self.dice.one_in(12) => {
                self.dice.word(&["-1", "536870912"])
            }
            "bit" | "encoding" | "offset" | "value" if self.is_of_bits() => self.of_bits(word),
            "longitude" | "latitude" | "radius" | "width" | "height" => self.of_places(word),
            // Where ranges of members are asked for, no other score may come.
            "score" | "increment" if self.key.first() == Some(&b'e') => b"0".to_vec(),
            // One bad word among many would undo them all.
            _ if !self.is_long && self.dice.one_in(40) => self.dice.word(&BAD),
            "value" | "message" => self.content(),
            "timeout" => self.dice.word(&["0", "1", "0.5", "100"]),
            "digest" => self.dice.word(&DIGESTS),
            "token" => self.dice.named("", 4000),
            "command" => b"GET".to_vec(),
            "arg" => self.key(),
            "lowerbound" | "upperbound" => self.dice.word(&["0", "1", "100", "-5", "2.5"]),
            "max-burst" | "count-per-period" | "period" | "quantity" => self.dice.named("", 5),
            "member" | "member1" | "member2" | "field" => {
                self.field = self.member();
                self.field.clone()
            }
            "element" | "pivot" => self.element(),
            "increment" | "decrement" => self.increment(),
            "score" if self.dice.one_in(2) => self.dice.named("", 400),
            "score" => self.dice.word(&SCORES),
            "weight" => self.dice.word(&["1", "0", "2", "-1", "0.5", "inf", "-inf"]),
            "min" | "max" | "start" | "stop" if self.by == By::Member => self.bound_of_members(),
            "min" | "max" | "start" | "stop" if self.by == By::Score => self.dice.word(&BOUNDS),
            "offset" if self.name == "SETRANGE" => self.dice.named("", 300),
            // Redis 7.4 looks at no more than 32 bits of it.
            "index" if self.name == "LSET" => self.dice.word(&["0", "1", "-1", "-3", "7", "100"]),
            "min" | "max" | "start" | "stop" | "end" | "index" | "offset" => self.integer(),
            "count" | "limit" | "len" | "num-matches" | "min-match-len" | "numkeys"
            | "numfields" | "exactly" => self.count(),
            "pattern" => self.dice.word(&PATTERNS),
            "type" => self.dice.word(&["string", "list", "set", "zset", "hash", "other"]),
            "db" | "destination-db" | "index1" | "index2" => self.dice.named("", DATABASES.into()),
            "seconds" | "frequency" => self.seconds(),
            "milliseconds" => milliseconds(&self.seconds()),
            "ttl" if self.dice.one_in(7) => b"-1".to_vec(),
            "ttl" if self.dice.one_in(4) => milliseconds(&self.seconds()),
            "ttl" => b"0".to_vec(),
            "unix-time-seconds" => self.unix_seconds().to_string().into_bytes(),
            "unix-time-milliseconds" => (self.unix_seconds() * 1000).to_string().into_bytes(),
            "channel" | "shardchannel" => self.dice.named("channel", 3),
            _ if self.dice.one_in(2) => self.integer(),
            _ => self.element(),
        }
    }

    fn key(&mut self) -> Vec<u8> {
        // Sets are sorted sets to what combines them.
        let is_mixed = ["ZUNION", "ZINTER", "ZDIFF"].iter().any(|own| self.name.starts_with(own));
        let writes = ["GEOADD", "PFADD", "PFMERGE"].contains(&self.name);
        let class = match self.class {
            _ if is_mixed && self.dice.one_in(8) => Class::Set,
            Class::Flat if self.by == By::Member && self.dice.one_in(25) => Class::Hash,
            Class::Places if !self.key.is_empty() => return STORED.into(),
            // Who writes there would leave a value that others read.
            Class::Places | Class::Sketch if !writes && self.dice.one_in(25) => Class::List,
            class => class,
        };
        // A name keeps its type, or ranges of members would be asked of any scores.
        // SETRANGE pads with NULs, where Redis ends texts when it sorts them: such stay among strings.
        let is_whole = ["COPY", "RENAME", "RENAMENX", "SETRANGE"].contains(&self.name);
        let is_whole = is_whole || self.is_of_bits();
        let asks_for_form = self.name == "OBJECT|ENCODING" && self.dice.one_in(2);
        self.key = match self.is_long || asks_for_form {
            true => class.wide(self.dice),
            false if is_whole || self.by == By::Member => class.own_key(self.dice),
            false => class.key(self.dice),
        };
        self.key.clone()
    }

    /// Where a result goes: not where all scores are 0, unless it is the whole value that goes there.
    fn destination(&mut self) -> Vec<u8> {
        match (self.name, self.class) {
            ("COPY", class) => class.own_key(self.dice),
            ("SORT", _) => Class::List.key(self.dice),
            (_, Class::Flat) => Class::Sorted.key(self.dice),
            (_, Class::Places) => STORED.into(),
            (_, class) => class.key(self.dice),
        }
    }

    /// What a string of this key, or this field of a hash, may be.
    fn content(&mut self) -> Vec<u8> {
        let by = if self.name.starts_with('H') { &self.field } else { &self.key };
        match by.first() {
            Some(b'n') if self.dice.one_in(3) => self.dice.word(&INTEGERS),
            Some(b'n') => self.dice.named("", 1000),
            Some(b't') => self.dice.word(&["aa", "text", "b"]),
            Some(b'd') => self.dice.word(&FRACTIONS),
            Some(b'f') if !self.name.starts_with('H') => self.dice.word(&FRACTIONS),
            _ => self.element(),
        }
    }

    /// Mostly one of few, so that elements are found again.
    fn element(&mut self) -> Vec<u8> {
        if self.is_long && self.key == b"lw" {
            // Long numbers, so that the list does not stay packed.
            return vec![b'1' + self.dice.below(9) as u8; self.dice.below(90)];
        }
        match self.dice.below(60) {
            0 => vec![b'L'; 20 + self.dice.below(600)],
            // No NUL: Redis ends texts there when it sorts them.
            1 => vec![1 + self.dice.below(200) as u8; self.dice.below(90)],
            2 => self.dice.bits().cast_signed().to_string().into_bytes(),
            3 => (self.dice.bits().cast_signed() >> self.dice.below(64)).to_string().into_bytes(),
            4 => Vec::new(),
            5 | 6 => self.dice.word(&["aa", "1.5", "-0", "1e1", "0x10", "B", "b"]),
            _ => self.dice.named("", 20),
        }
    }

    /// Whether strings are arrays of bits.
    fn is_of_bits(&self) -> bool {
        TABLE.group_of(self.name) == Some(Group::Bitmap)
    }

    /// Degrees with so many digits that no two places are equally far from a third; most of them lie near each other.
    fn of_places(&mut self, word: &str) -> Vec<u8> {
        let dice = &mut *self.dice;
        let (from, to) = match word {
            _ if dice.one_in(60) => return dice.word(&["x", "-1", "181", "", "nan"]),
            "longitude" if dice.one_in(4) => (-180, 180),
            "longitude" => (12, 16),
            "latitude" if dice.one_in(4) => (-85, 85),
            "latitude" => (36, 39),
            _ if dice.one_in(8) => return dice.word(&["x", "-1"]),
            _ => return dice.word(&["0", "1", "30.5", "200", "5000", "400000", "9000000"]),
        };
        let millionths = dice.below((to - from) as usize * 1_000_000) as i32 + from * 1_000_000;
        format!("{}", f64::from(millionths) / 1e6).into_bytes()
    }

    /// Places and numbers of bits; far ones would make strings that fill all memory.
    fn of_bits(&mut self, word: &str) -> Vec<u8> {
        let dice = &mut *self.dice;
        match (word, self.name) {
            ("encoding", _) if dice.one_in(30) => dice.word(&["u64", "i65", "i0", "x", ""]),
            ("encoding", _) => {
                dice.word(&["u1", "u2", "u8", "u16", "u63", "i1", "i5", "i8", "i32", "i64"])
            }
            ("offset", _) if dice.one_in(30) => dice.word(&["-1", "x", "4294967296", "#-1", "#"]),
            ("offset", "BITFIELD" | "BITFIELD_RO") if dice.one_in(3) => dice.named("#", 20),
            ("offset", _) => dice.named("", 900),
            ("value", "BITFIELD") if dice.one_in(3) => dice.word(&INTEGERS),
            ("value", "BITFIELD") => dice.named("", 300),
            _ if dice.one_in(30) => b"2".to_vec(),
            _ => dice.word(&["0", "1"]),
        }
    }

    /// A field or member that the key may have.
    fn member(&mut self) -> Vec<u8> {
        let dice = &mut *self.dice;
        match (self.key.as_slice(), self.name) {
            (_, "HINCRBY" | "HINCRBYFLOAT") if dice.one_in(4) => dice.named("t", 3),
            (_, "HINCRBY") => dice.named("n", 4),
            (_, "HINCRBYFLOAT") => dice.named("d", 4),
            // One, so that infinity meets its opposite there.
            (b"z0", "ZINCRBY") => b"m0".to_vec(),
            (b"hw", _) => dice.named("f", 700),
            (b"tw" | b"zw" | b"ew", _) => dice.named("m", 700),
            (b"tj", _) => dice.named("", 700),
            (b"ti", _) if dice.one_in(30) => dice.word(&INTEGERS),
            (b"ti", _) => dice.named("", 60),
            (b"to", _) if dice.one_in(20) => {
                let long = "w".repeat(60 + dice.below(10));
                dice.word(&["\u{FF}\0\r\n", "", "1", &long])
            }
            ([b'h', ..], _) => match dice.below(7) {
                2 => dice.named("t", 3),
                0 => dice.named("n", 4),
                1 => dice.named("d", 4),
                _ => dice.named("f", 12),
            },
            _ => dice.named("m", 25),
        }
    }

    fn increment(&mut self) -> Vec<u8> {
        let is_whole = !self.name.ends_with("FLOAT");
        match self.name {
            "ZINCRBY" if self.dice.one_in(2) => self.dice.word(&["inf", "-inf"]),
            "ZINCRBY" => self.dice.word(&SCORES),
            "DECRBY" if self.dice.one_in(20) => b"-9223372036854775808".to_vec(),
            _ if is_whole && self.dice.one_in(4) => self.dice.word(&INTEGERS),
            _ if is_whole => self.dice.named("", 100),
            _ => self.dice.word(&FRACTIONS),
        }
    }

    fn integer(&mut self) -> Vec<u8> {
        if self.dice.one_in(4) {
            return self.dice.word(&INTEGERS);
        }
        (self.dice.below(24) as i64 - 12).to_string().into_bytes()
    }

    /// The same without the least one, which only Redis 7.0 takes for a rank.
    fn rank(&mut self) -> Vec<u8> {
        let rank = self.integer();
        if rank == b"-9223372036854775808" { b"0".to_vec() } else { rank }
    }

    fn count(&mut self) -> Vec<u8> {
        if self.name.ends_with("SCAN") {
            return b"100000".to_vec();
        }
        if crate::is_by_chance(self.name) && self.name != "SPOP" {
            return self.dice.word(&CHOSEN);
        }
        if self.name == "LREM" || self.dice.one_in(10) {
            self.integer()
        } else {
            self.dice.named("", 6)
        }
    }

    fn bound_of_members(&mut self) -> Vec<u8> {
        let bracket = self.dice.of(&["[", "("]);
        match self.dice.below(12) {
            0 | 1 => b"-".to_vec(),
            2 | 3 => b"+".to_vec(),
            4 => self.dice.word(&["[", "(", "[m", "(n"]),
            _ => self.dice.named(&format!("{bracket}m"), 700),
        }
    }

    /// One from the middle of a scan: a slot and how many of its items are left, or where the hash of a member begins.
    fn cursor(&mut self) -> Vec<u8> {
        let place = match self.name {
            "SCAN" => ((self.dice.below(SLOTS) as u64) << 32) + self.dice.below(4) as u64,
            _ => u64::from(self.dice.bits() as u32),
        };
        place.to_string().into_bytes()
    }

    /// Whole seconds from now.
    fn seconds(&mut self) -> Vec<u8> {
        // Hashes are long-lived, and change: their fields have to end soon to end at all.
        if self.name.starts_with('H') && !self.dice.one_in(4) {
            return self.dice.word(&["1", "3", "10"]);
        }
        self.dice.word(&[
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
        EPOCH_SECONDS + from_now.get(self.dice.below(8)).expect("there are eight")
    }

    /// Patterns of SORT. Equal weights have no order among texts.
    fn sort_pattern(&mut self, is_weight: bool, is_alpha: bool) -> Vec<u8> {
        match (is_weight, is_alpha) {
            (true, true) => b"nosort".to_vec(),
            (true, false) => self.dice.word(&["nosort", "n*", "h*->n1", "*->n1", "n*->", "none*"]),
            (false, _) => self.dice.word(&["#", "n*", "f*", "*", "h*->f1", "h*->n1", "l*"]),
        }
    }
}

/// The same time in milliseconds, and a half of a second.
fn milliseconds(seconds: &[u8]) -> Vec<u8> {
    match seconds {
        b"0" | b"-1" => seconds.to_vec(),
        _ => [seconds, b"500"].concat(),
    }
}
