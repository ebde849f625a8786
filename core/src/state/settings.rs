//! Settings that are part of the replicated state, for they change what is replied or published on every node: one row each in `TABLE`,
//! which CONFIG GET and CONFIG SET, snapshots and the digest read. What concerns one node alone is none of them (`server/src/config/`).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::State;
use super::eviction::{KeyPatterns, Order, Policy};
use super::local::lru::Noted;
use super::notify::{Class, Classes};
use super::undo::Undo;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{parse_int, parse_memory};
use crate::spec::args::keyword;
use crate::types::NodeLimits;
use crate::types::hyperloglog::SPARSE_BYTES_MAX;

/// Instructions that a script may be allowed: some minutes, in which no node does anything else.
const SCRIPT_INSTRUCTIONS_MAX: i64 = 50_000_000_000;

/// The highest number of databases: the log and snapshots store a database's number in 16 bits. A higher setting means this number.
pub const DATABASES_MAX: usize = 1 << 16;
/// The one setting whose value is text, and so has no row in [`TABLE`].
const PROTECTED_KEYS: &str = "evict-protect-keys";
/// Its number in snapshots and in the bootstrap entry. The text is stored as consecutive values, the last one padded with zeros.
const PROTECTED_KEYS_NUMBER: u8 = 132;

/// Why a setting cannot have a value. Most texts are those of Redis.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error("argument couldn't be parsed into an integer")]
    NotAnInteger,
    #[error("argument must be between {least} and {most} inclusive")]
    OutOfRange { least: i64, most: i64 },
    #[error("argument must be a memory value")]
    NotMemory,
    #[error("argument must be 'yes' or 'no'")]
    NotYesOrNo,
    #[error("argument(s) must be one of the following: {}", .0.join(", "))]
    NotOneOf(Vec<&'static str>),
    #[error("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")]
    UnknownEventClass,
    #[error("the patterns must not exceed {bytes_max} bytes")]
    PatternsTooLong { bytes_max: usize },
    #[error("the patterns must be UTF-8 without NUL; use ? for other bytes")]
    PatternsNotText,
    #[error("the pattern '{0}' is too complex")]
    PatternTooComplex(String),
}

/// A setting. Its value is a number, whatever people write.
struct Setting {
    name: &'static str,
    default: u64,
    parse: fn(&[u8]) -> Result<u64, InvalidValue>,
    show: fn(u64) -> String,
}

/// Snapshots know a setting by its place here: a new one goes to the end.
const TABLE: [Setting; 13] = [
    Setting {
        name: "notify-keyspace-events",
        default: 0,
        parse: |letters| Ok(Classes::parse(letters)?.bits()),
        show: |bits| Classes::from_bits_retain(bits).show(),
    },
    Setting {
        name: "script-instructions-max",
        default: 1_000_000_000,
        parse: |text| number(text, 1, SCRIPT_INSTRUCTIONS_MAX),
        show: |count| count.to_string(),
    },
    Setting { name: "maxmemory", default: 0, parse: memory, show: |bytes| bytes.to_string() },
    Setting {
        name: "maxmemory-policy",
        default: Policy::DEFAULT,
        parse: Policy::parse,
        show: Policy::name,
    },
    Setting { name: "evict-protect", default: 1, parse: yes_or_no, show: |is| yes_no(is == 1) },
    Setting {
        name: "lfu-log-factor",
        default: 10,
        parse: |text| number(text, 0, i64::from(i32::MAX)),
        show: |factor| factor.to_string(),
    },
    Setting {
        name: "lfu-decay-time",
        default: 1,
        parse: |text| number(text, 0, i64::from(i32::MAX)),
        show: |minutes| minutes.to_string(),
    },
    Setting {
        name: "databases",
        default: 16,
        parse: |text| Ok(number(text, 1, i64::from(i32::MAX))?.min(DATABASES_MAX as u64)),
        show: |count| count.to_string(),
    },
    Setting {
        name: "min-replicas-to-write",
        default: 0,
        parse: |text| number(text, 0, i64::from(i32::MAX)),
        show: |value| value.to_string(),
    },
    Setting {
        name: "min-replicas-max-lag",
        default: 10,
        parse: |text| number(text, 0, i64::from(i32::MAX)),
        show: |value| value.to_string(),
    },
    Setting {
        name: "stream-node-max-entries",
        default: NodeLimits::DEFAULT.entries,
        parse: |text| number(text, 0, i64::MAX),
        show: |value| value.to_string(),
    },
    Setting {
        name: "stream-node-max-bytes",
        default: NodeLimits::DEFAULT.bytes,
        parse: memory,
        show: |value| value.to_string(),
    },
    Setting {
        name: "hll-sparse-max-bytes",
        default: SPARSE_BYTES_MAX as u64,
        parse: memory,
        show: |value| value.to_string(),
    },
];

const DATABASES: usize = position("databases");

/// The index of a setting in the table. Call it in a `const` block, so that an unknown name does not compile.
const fn position(name: &str) -> usize {
    let mut index = 0;
    while !TABLE[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    index
}

/// All of them, with their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    values: [u64; TABLE.len()],
    protected_keys: KeyPatterns,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            values: TABLE.map(|setting| setting.default),
            protected_keys: KeyPatterns::default(),
        }
    }
}

impl Settings {
    /// Which events of keys are published.
    pub(crate) const fn events(&self) -> Classes {
        Classes::from_bits_retain(self.values[0])
    }

    /// Whether it is told that a key was read which is not there: reads go through the log then.
    pub(crate) const fn hears_misses(&self) -> bool {
        self.events().has(Class::Missed)
    }

    /// Instructions that a script may take.
    pub(crate) const fn script_instructions_max(&self) -> u64 {
        self.values[1]
    }

    /// Bytes that all data may take; 0 for no limit.
    pub const fn maxmemory(&self) -> u64 {
        self.values[2]
    }

    /// What is evicted when memory is full.
    pub(crate) fn policy(&self) -> Policy {
        Policy::numbered(self.values[3])
    }

    /// Whether locks and queues are spared.
    pub(crate) const fn protects(&self) -> bool {
        self.values[4] == 1
    }

    /// The number of databases that clients may use.
    pub const fn databases(&self) -> usize {
        self.values[DATABASES] as usize
    }

    /// Raises the number of databases to at least `count`.
    pub(crate) fn raise_databases(&mut self, count: usize) {
        self.values[DATABASES] = self.values[DATABASES].max(count as u64);
    }

    /// Patterns for keys that are never evicted.
    pub(crate) const fn protected_keys(&self) -> &KeyPatterns {
        &self.protected_keys
    }

    /// Bytes that the settings take beyond their fixed size.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.protected_keys.text().len()
    }

    /// What has to be noted of keys that are used.
    pub(crate) fn noted(&self) -> Noted {
        match self.policy().order {
            Order::LeastFrequentlyUsed => {
                Noted::Frequency { log_factor: self.values[5], decay_minutes: self.values[6] }
            }
            Order::LeastRecentlyUsed | Order::Random | Order::SoonestDeadline => Noted::Time,
        }
    }

    /// `min-replicas-to-write` and `min-replicas-max-lag` in seconds, or `None` if either is 0, which turns the check off.
    #[inline]
    pub(crate) const fn min_replicas(&self) -> Option<(u64, u64)> {
        let count = self.values[const { position("min-replicas-to-write") }];
        let lag_seconds = self.values[const { position("min-replicas-max-lag") }];
        if count > 0 && lag_seconds > 0 { Some((count, lag_seconds)) } else { None }
    }

    /// When a node of a stream is full.
    pub(crate) const fn stream_node_limits(&self) -> NodeLimits {
        NodeLimits {
            entries: self.values[const { position("stream-node-max-entries") }],
            bytes: self.values[const { position("stream-node-max-bytes") }],
        }
    }

    /// The size above which a HyperLogLog becomes dense.
    pub(crate) const fn hll_sparse_bytes_max(&self) -> usize {
        self.values[const { position("hll-sparse-max-bytes") }] as usize
    }

    /// Names and values, as CONFIG GET tells them.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, String)> {
        let rows = TABLE.iter().zip(self.values);
        let numbers = rows.map(|(setting, value)| (setting.name, (setting.show)(value)));
        numbers.chain([(PROTECTED_KEYS, self.protected_keys.text().into())])
    }

    /// Sets one to what CONFIG SET says; none if its name is none of these.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Option<Result<()>> {
        if name.eq_ignore_ascii_case(PROTECTED_KEYS.as_bytes()) {
            let patterns =
                KeyPatterns::parse(value).map_err(|why| refusal(PROTECTED_KEYS, &why.to_string()));
            return Some(patterns.map(|patterns| self.protected_keys = patterns));
        }
        let mut rows = TABLE.iter().zip(&mut self.values);
        let (setting, own) =
            rows.find(|(setting, _)| setting.name.as_bytes().eq_ignore_ascii_case(name))?;
        Some(match (setting.parse)(value) {
            Ok(value) => {
                *own = value;
                Ok(())
            }
            Err(why) => Err(refusal(setting.name, &why.to_string())),
        })
    }

    /// The values, for the digest.
    pub(crate) const fn values(&self) -> &[u64] {
        &self.values
    }

    /// Writes each value behind its number, a byte: as snapshots have them.
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        self.write_some(into, |_, _| true);
    }

    /// Encodes the settings that differ from their defaults, for the first entry of a log.
    pub fn encode_changed(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write_some(&mut bytes, |number, value| TABLE[number].default != value);
        bytes
    }

    fn write_some(&self, into: &mut Vec<u8>, is_wanted: impl Fn(usize, u64) -> bool) {
        for (number, value) in self.values.iter().enumerate() {
            if is_wanted(number, *value) {
                into.push(number as u8);
                into.extend_from_slice(&value.to_le_bytes());
            }
        }
        for chunk in self.protected_keys.text().as_bytes().chunks(size_of::<u64>()) {
            into.push(PROTECTED_KEYS_NUMBER);
            into.extend(chunk.iter().copied().chain([0; 8]).take(size_of::<u64>()));
        }
    }

    /// Takes back what was written; whether all of it is known.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> bool {
        let (values, rest) = bytes.as_chunks::<9>();
        let mut is_known = rest.is_empty();
        let mut patterns = Vec::new();
        for [number, value @ ..] in values {
            if *number == PROTECTED_KEYS_NUMBER {
                patterns.extend(value.iter().filter(|byte| **byte != 0));
                continue;
            }
            let own = self.values.get_mut(usize::from(*number));
            is_known &= own.map(|own| *own = u64::from_le_bytes(*value)).is_some();
        }
        let patterns = KeyPatterns::parse(&patterns);
        patterns.map(|patterns| self.protected_keys = patterns).is_ok() && is_known
    }
}

impl State {
    /// Changes the replicated settings. `databases` stays high enough to include every database that contains keys.
    pub(crate) fn configure(&mut self, mut settings: Settings) {
        settings.raise_databases(self.keyspace.databases().in_use().last().map_or(0, |db| db + 1));
        self.mutate(|state| {
            // The new settings may allow the eviction of keys that were protected.
            let (old, exhausted_at) = state.adopt(settings, u64::MAX);
            state.pending.undo.push(Undo::Configured(Box::new(old), exhausted_at));
        });
    }

    /// Replaces the settings and `exhausted_at`, which depends on them. Returns the previous values.
    pub(super) fn adopt(&mut self, settings: Settings, exhausted_at: u64) -> (Settings, u64) {
        let Self { replicated, local, .. } = self;
        if local.lru.note(settings.noted()) {
            replicated.keyspace.reset_lru_words(local.lru.first());
        }
        let old = core::mem::replace(&mut replicated.settings, settings);
        (old, core::mem::replace(&mut replicated.exhausted_at, exhausted_at))
    }
}

/// What CONFIG SET answers if a setting can't have a value.
pub fn refusal(name: &str, why: &str) -> ReplyError {
    ReplyError::made(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

/// What CONFIG SET answers if there is no such setting.
pub fn unknown(name: &str) -> ReplyError {
    ReplyError::made(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
}

fn memory(text: &[u8]) -> Result<u64, InvalidValue> {
    parse_memory(text).ok_or(InvalidValue::NotMemory)
}

fn yes_or_no(text: &[u8]) -> Result<u64, InvalidValue> {
    match keyword(text).as_slice() {
        b"YES" => Ok(1),
        b"NO" => Ok(0),
        _ => Err(InvalidValue::NotYesOrNo),
    }
}

fn yes_no(is: bool) -> String {
    if is { "yes" } else { "no" }.into()
}

fn number(text: &[u8], least: i64, most: i64) -> Result<u64, InvalidValue> {
    let number = parse_int(text).ok_or(InvalidValue::NotAnInteger)?;
    let is_within = (least..=most).contains(&number);
    let number = u64::try_from(number).ok().filter(|_| is_within);
    number.ok_or(InvalidValue::OutOfRange { least, most })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every setting takes what it shows, by a name in any case, and has a value that it would take from the start.
    #[test]
    fn settings_take_what_they_show() {
        let mut settings = Settings::default();
        for (name, value) in Settings::default().all() {
            let taken = settings.set(name.to_ascii_uppercase().as_bytes(), value.as_bytes());
            assert_eq!(taken, Some(Ok(())), "{name}");
        }
        assert_eq!(settings, Settings::default());
        assert_eq!(settings.set(b"maxclients", b"5"), None);
    }

    /// A value that is refused changes nothing.
    #[test]
    fn budgets_have_bounds() {
        let mut settings = Settings::default();
        for (text, why) in [
            ("0", "argument must be between 1 and 50000000000 inclusive"),
            ("50000000001", "argument must be between 1 and 50000000000 inclusive"),
            ("5s", "argument couldn't be parsed into an integer"),
        ] {
            let refused = settings.set(b"script-instructions-max", text.as_bytes());
            assert_eq!(refused, Some(Err(refusal("script-instructions-max", why))));
        }
        assert_eq!(settings, Settings::default());
    }
}
