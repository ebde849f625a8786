//! The replicated settings, which affect replies or published messages on every node. Each has a
//! row in `TABLE`, which CONFIG GET, CONFIG SET, snapshots and the digest all use. Node-local
//! settings are in `server/src/config/`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::eviction::{EvictionOrder, EvictionPolicy, KeyPatterns};
use super::local::lru::LruMode;
use super::notify::{EventClass, EventClasses};
use crate::base::error::{ReplyError, Result};
use crate::base::number::{parse_int, parse_memory};
use crate::entry::{FIRST_LEVEL, SEMANTICS_LEVEL};
use crate::level_1;
use crate::spec::args::keyword;
use crate::types::NodeLimits;
use crate::types::hyperloglog::SPARSE_BYTES_MAX;

/// The maximum value of the instruction limit for scripts. A script that ran this many instructions
/// would block every node for several minutes.
const SCRIPT_INSTRUCTIONS_MAX: i64 = 50_000_000_000;

/// The maximum number of databases, because the log and snapshots store a database number in 16
/// bits, and the last number is reserved for loads. A higher setting is clamped to this.
pub const DATABASES_MAX: usize = crate::keyspace::STAGING_DB;
/// The only setting with a string value. It therefore has no row in [`TABLE`].
const PROTECTED_KEYS: &str = "evict-protect-keys";
/// The id of `evict-protect-keys` in snapshots and in the bootstrap entry. The string is split
/// across consecutive values, and the last value is padded with zeros.
const PROTECTED_KEYS_NUMBER: u8 = 132;

/// The reason why a setting's value is rejected. Most messages match Redis.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSettingValue {
    #[error("argument couldn't be parsed into an integer")]
    NotAnInteger,
    #[error("argument must be between {min} and {max} inclusive")]
    OutOfRange { min: i64, max: i64 },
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

/// The values of `compression`, which says when gateways and tools compress strings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    /// Under an evicting policy, once the data uses half of the limit.
    Auto,
    /// Always.
    Yes,
    /// Never.
    No,
}

impl Compression {
    const ALL: [(&str, Self); 3] = [("auto", Self::Auto), ("yes", Self::Yes), ("no", Self::No)];

    fn from_index(index: u64) -> (&'static str, Self) {
        Self::ALL.get(index as usize).copied().unwrap_or(Self::ALL[0])
    }
}

/// A replicated setting. Its value is stored as a number, regardless of its text format.
struct Setting {
    name: &'static str,
    default: u64,
    parse: fn(&[u8]) -> Result<u64, InvalidSettingValue>,
    show: fn(u64) -> String,
}

/// How many rows of [`TABLE`] each semantics level has. At a lower level, a setting keeps its
/// default, and is no part of the digest or of snapshots.
const ROWS_BY_LEVEL: [usize; SEMANTICS_LEVEL as usize] = [level_1::SETTINGS, TABLE.len()];

/// Snapshots identify a setting by its index in this table, so new settings must be appended.
const TABLE: &[Setting] = &[
    Setting {
        name: "notify-keyspace-events",
        default: 0,
        parse: |letters| Ok(EventClasses::parse(letters)?.bits()),
        show: |bits| EventClasses::from_bits_retain(bits).show(),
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
        default: EvictionPolicy::DEFAULT,
        parse: EvictionPolicy::parse,
        show: EvictionPolicy::name,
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
    Setting {
        name: "once-window",
        default: 300,
        parse: |text| number(text, 1, i64::from(i32::MAX)),
        show: |seconds| seconds.to_string(),
    },
    Setting {
        name: "compression",
        default: Compression::Auto as u64,
        parse: |text| {
            let found = Compression::ALL
                .iter()
                .position(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes()));
            let names = || InvalidSettingValue::NotOneOf(Compression::ALL.map(|it| it.0).into());
            found.map(|at| at as u64).ok_or_else(names)
        },
        show: |index| Compression::from_index(index).0.to_string(),
    },
    #[cfg(test)]
    Setting { name: "new-setting", default: 7, parse: memory, show: |value| value.to_string() },
];

fn rows_at(level: u32) -> usize {
    ROWS_BY_LEVEL.get(level.saturating_sub(FIRST_LEVEL) as usize).copied().unwrap_or(TABLE.len())
}

const DATABASES: usize = position("databases");

/// Returns the index of a setting in the table. Call it in a `const` block, so that an unknown name
/// is a compile error.
const fn position(name: &str) -> usize {
    let mut index = 0;
    while !TABLE[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    index
}

/// The values of all replicated settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    values: [u64; TABLE.len()],
    protected_keys: KeyPatterns,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            values: core::array::from_fn(|row| TABLE[row].default),
            protected_keys: KeyPatterns::default(),
        }
    }
}

impl Settings {
    /// `notify-keyspace-events`.
    pub(crate) const fn events(&self) -> EventClasses {
        EventClasses::from_bits_retain(self.values[0])
    }

    /// Returns whether `keymiss` notifications are enabled (`m` in `notify-keyspace-events`). Only
    /// reads that go through the log produce them.
    pub const fn notifies_misses(&self) -> bool {
        self.events().has(EventClass::Missed)
    }

    /// The maximum number of instructions that a script may execute.
    pub(crate) const fn script_instructions_max(&self) -> u64 {
        self.values[1]
    }

    /// The memory limit for data in bytes, or 0 for no limit.
    pub const fn maxmemory(&self) -> u64 {
        self.values[2]
    }

    /// `maxmemory-policy`.
    pub(crate) fn policy(&self) -> EvictionPolicy {
        EvictionPolicy::from_index(self.values[3])
    }

    /// `evict-protect`: whether locks and queues are protected from eviction.
    pub(crate) const fn protects_locks_and_queues(&self) -> bool {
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

    /// Returns the bytes that the settings use on the heap.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.protected_keys.text().len()
    }

    /// Returns the usage data that the eviction policy needs for each key.
    pub(crate) fn lru_mode(&self) -> LruMode {
        match self.policy().order {
            EvictionOrder::LeastFrequentlyUsed => {
                LruMode::Frequency { log_factor: self.values[5], decay_minutes: self.values[6] }
            }
            EvictionOrder::LeastRecentlyUsed
            | EvictionOrder::Random
            | EvictionOrder::SoonestDeadline => LruMode::Time,
        }
    }

    /// Returns `(min-replicas-to-write, min-replicas-max-lag in seconds)`, or `None` if either is
    /// 0, which disables the check.
    #[inline]
    pub(crate) const fn min_replicas(&self) -> Option<(u64, u64)> {
        let count = self.values[const { position("min-replicas-to-write") }];
        let lag_seconds = self.values[const { position("min-replicas-max-lag") }];
        if count > 0 && lag_seconds > 0 { Some((count, lag_seconds)) } else { None }
    }

    /// `compression`.
    pub fn compression(&self) -> Compression {
        Compression::from_index(self.values[const { position("compression") }]).1
    }

    /// The size limits of a stream node.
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

    /// How long a `ONCE` session is kept after its last use, in milliseconds of log time.
    pub(crate) const fn once_window_ms(&self) -> u64 {
        self.values[const { position("once-window") }].saturating_mul(1000)
    }

    /// Returns all names and values, formatted as in CONFIG GET.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.all_at(SEMANTICS_LEVEL)
    }

    /// Like [`Self::all`], but without the settings that a semantics level lacks.
    pub fn all_at(&self, level: u32) -> impl Iterator<Item = (&'static str, String)> {
        let rows = TABLE.iter().zip(self.values).take(rows_at(level));
        let numbers = rows.map(|(setting, value)| (setting.name, (setting.show)(value)));
        numbers.chain([(PROTECTED_KEYS, self.protected_keys.text().into())])
    }

    /// Parses and sets a value, as in CONFIG SET. Returns `None` if `name` is not a replicated
    /// setting.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Option<Result<()>> {
        self.set_at(SEMANTICS_LEVEL, name, value)
    }

    /// Like [`Self::set`], but knows only the settings of a semantics level.
    pub(crate) fn set_at(&mut self, level: u32, name: &[u8], value: &[u8]) -> Option<Result<()>> {
        if name.eq_ignore_ascii_case(PROTECTED_KEYS.as_bytes()) {
            let patterns = KeyPatterns::parse(value)
                .map_err(|reason| invalid_value_error(PROTECTED_KEYS, &reason.to_string()));
            return Some(patterns.map(|patterns| self.protected_keys = patterns));
        }
        let mut rows = TABLE.iter().zip(&mut self.values).take(rows_at(level));
        let (setting, slot) =
            rows.find(|(setting, _)| setting.name.as_bytes().eq_ignore_ascii_case(name))?;
        Some(match (setting.parse)(value) {
            Ok(value) => {
                *slot = value;
                Ok(())
            }
            Err(reason) => Err(invalid_value_error(setting.name, &reason.to_string())),
        })
    }

    /// The values of a semantics level, for the digest.
    pub(crate) fn values(&self, level: u32) -> &[u64] {
        &self.values[..rows_at(level)]
    }

    /// Resets the settings that a semantics level lacks.
    pub fn limit_to(&mut self, level: u32) {
        let rows = rows_at(level);
        self.values[rows..].copy_from_slice(&Self::default().values[rows..]);
    }

    /// Appends the settings of a semantics level in the snapshot format: a one-byte index followed by
    /// the value.
    pub(crate) fn write(&self, level: u32, into: &mut Vec<u8>) {
        self.write_filtered(into, |row, _| row < rows_at(level));
    }

    /// Encodes the settings that differ from their defaults, for the first entry of a log.
    pub fn encode_changed(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write_filtered(&mut bytes, |number, value| TABLE[number].default != value);
        bytes
    }

    fn write_filtered(&self, into: &mut Vec<u8>, filter: impl Fn(usize, u64) -> bool) {
        for (number, value) in self.values.iter().enumerate() {
            if filter(number, *value) {
                into.push(number as u8);
                into.extend_from_slice(&value.to_le_bytes());
            }
        }
        for chunk in self.protected_keys.text().as_bytes().chunks(size_of::<u64>()) {
            into.push(PROTECTED_KEYS_NUMBER);
            into.extend(chunk.iter().copied().chain([0; 8]).take(size_of::<u64>()));
        }
    }

    /// Decodes the output of [`Self::write`]. Returns false if it is malformed or contains an
    /// unknown setting.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> bool {
        let (values, rest) = bytes.as_chunks::<9>();
        let mut is_known = rest.is_empty();
        let mut patterns = Vec::new();
        for [number, value @ ..] in values {
            if *number == PROTECTED_KEYS_NUMBER {
                patterns.extend(value.iter().filter(|byte| **byte != 0));
                continue;
            }
            let slot = self.values.get_mut(usize::from(*number));
            is_known &= slot.map(|slot| *slot = u64::from_le_bytes(*value)).is_some();
        }
        let patterns = KeyPatterns::parse(&patterns);
        patterns.map(|patterns| self.protected_keys = patterns).is_ok() && is_known
    }
}

/// Returns the CONFIG SET error for an invalid value.
pub fn invalid_value_error(name: &str, reason: &str) -> ReplyError {
    ReplyError::new(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}

/// Returns the CONFIG SET error for an unknown setting.
pub fn unknown_setting_error(name: &str) -> ReplyError {
    ReplyError::new(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
}

fn memory(text: &[u8]) -> Result<u64, InvalidSettingValue> {
    parse_memory(text).ok_or(InvalidSettingValue::NotMemory)
}

fn yes_or_no(text: &[u8]) -> Result<u64, InvalidSettingValue> {
    match keyword(text).as_slice() {
        b"YES" => Ok(1),
        b"NO" => Ok(0),
        _ => Err(InvalidSettingValue::NotYesOrNo),
    }
}

fn yes_no(is: bool) -> String {
    if is { "yes" } else { "no" }.into()
}

fn number(text: &[u8], min: i64, max: i64) -> Result<u64, InvalidSettingValue> {
    let number = parse_int(text).ok_or(InvalidSettingValue::NotAnInteger)?;
    let in_range = (min..=max).contains(&number);
    let number = u64::try_from(number).ok().filter(|_| in_range);
    number.ok_or(InvalidSettingValue::OutOfRange { min, max })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::StateMachine;

    /// Also checks that names are case-insensitive.
    #[test]
    fn default_values_round_trip() {
        let mut settings = Settings::default();
        for (name, value) in Settings::default().all() {
            let result = settings.set(name.to_ascii_uppercase().as_bytes(), value.as_bytes());
            assert_eq!(result, Some(Ok(())), "{name}");
        }
        assert_eq!(settings, Settings::default());
        assert_eq!(settings.set(b"maxclients", b"5"), None);
    }

    /// In unit tests, the table has a setting that version 0.2.0 lacks.
    #[test]
    fn new_setting_leaves_the_snapshots_of_level_1_unchanged() {
        let file =
            include_bytes!("../../../server/tests/golden/0.2/alone/1/snapshot-000000000000004d");
        let stored = &file[memchr::memmem::find(file, b"SFSTATE").unwrap()..];
        let machine = StateMachine::restore(&mut core::iter::once(stored)).unwrap();
        let mut written = Vec::new();
        machine.snapshot(&mut |chunk| written.extend(chunk));
        assert!(written == stored, "version 0.2.0 could not read the snapshot after a rollback");

        let mut settings = machine.settings().clone();
        assert_eq!(settings.set_at(machine.level(), b"new-setting", b"8"), None);
        assert_eq!(settings.set(b"new-setting", b"8"), Some(Ok(())));
        assert_eq!(settings.values(SEMANTICS_LEVEL).last(), Some(&8));
        settings.limit_to(machine.level());
        assert_eq!(settings, *machine.settings());
    }

    #[test]
    fn invalid_instruction_limit_is_rejected() {
        let mut settings = Settings::default();
        for (text, reason) in [
            ("0", "argument must be between 1 and 50000000000 inclusive"),
            ("50000000001", "argument must be between 1 and 50000000000 inclusive"),
            ("5s", "argument couldn't be parsed into an integer"),
        ] {
            let result = settings.set(b"script-instructions-max", text.as_bytes());
            assert_eq!(result, Some(Err(invalid_value_error("script-instructions-max", reason))));
        }
        assert_eq!(settings, Settings::default());
    }
}
