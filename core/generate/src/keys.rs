//! Generates key names. Most names are reserved for one type, so that commands usually find the
//! type they expect. A few names are shared by all types.

use steadfast_core::commands::TABLE;
use steadfast_core::spec::{CommandGroup, CommandSpec};
use steadfast_core::txn::Handler;

use crate::GeneratorRng;

/// The kind of value that is stored under a set of key names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyClass {
    /// Arbitrary strings.
    Text,
    /// Integers.
    Integer,
    /// Floating-point numbers.
    Float,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Sorted sets with arbitrary scores.
    SortedSet,
    /// Sorted sets whose scores are all 0. Redis defines lexicographic ranges only for equal
    /// scores.
    LexSortedSet,
    /// HyperLogLogs. Redis caches an estimate in the value and Steadfast does not, so only
    /// HyperLogLog commands read these keys.
    HyperLogLog,
    /// Sorted sets of geographic points.
    Geo,
    /// Streams.
    Stream,
    /// Any type.
    Any,
}

/// The classes used by commands that accept any type. They include both strings and collections.
const GENERIC_CLASSES: [KeyClass; 10] = [
    KeyClass::Text,
    KeyClass::Integer,
    KeyClass::Float,
    KeyClass::Hash,
    KeyClass::List,
    KeyClass::Set,
    KeyClass::SortedSet,
    KeyClass::LexSortedSet,
    KeyClass::Any,
    KeyClass::Stream,
];

impl KeyClass {
    /// Returns the key names of this class. Keys whose names end in `w` hold large values.
    const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Text => &["s0", "s1", "s2", "s3"],
            Self::Integer => &["n0", "n1", "n2"],
            Self::Float => &["f0", "f1"],
            Self::Hash => &["h0", "h1", "h2", "hw"],
            Self::List => &["l0", "l1", "l2", "lw"],
            Self::Set => &["t0", "t1", "ti", "to", "tj", "tw"],
            Self::SortedSet => &["z0", "z1", "zw"],
            Self::LexSortedSet => &["e0", "e1", "ew"],
            Self::HyperLogLog => &["p0", "p1", "p2", "pw"],
            Self::Geo => &["g0", "g1", "g2", "gw"],
            Self::Stream => &["q0", "q1", "q2", "qw"],
            Self::Any => &["x", "y", "{x}"],
        }
    }

    /// Chooses a key class that suits the command. `by_lex` is true if the command uses a
    /// lexicographic range.
    pub(crate) fn for_command(
        rng: &mut GeneratorRng<'_>,
        spec: &CommandSpec<Handler>,
        by_lex: bool,
    ) -> Self {
        let group = TABLE.group_of(spec.name).expect("the command is in the table");
        let choices: &[Self] = match (group, spec.name) {
            (_, "SORT" | "SORT_RO") => &[Self::List, Self::List, Self::Set, Self::SortedSet],
            (CommandGroup::String, "INCR" | "DECR" | "INCRBY" | "DECRBY") => &[Self::Integer],
            (CommandGroup::String, "INCRBYFLOAT") => &[Self::Float],
            (CommandGroup::String, "APPEND" | "SETRANGE") | (CommandGroup::Bitmap, _) => {
                &[Self::Text]
            }
            (CommandGroup::String, "LCS") => &[Self::Text, Self::Text, Self::Text, Self::Any],
            (CommandGroup::String, _) => &[Self::Text, Self::Text, Self::Integer, Self::Float],
            (CommandGroup::Geo, _) => &[Self::Geo],
            (CommandGroup::Hash, _) => &[Self::Hash],
            (CommandGroup::HyperLogLog, _) => &[Self::HyperLogLog],
            (CommandGroup::List, _) => &[Self::List],
            (CommandGroup::Set, _) => &[Self::Set],
            (CommandGroup::SortedSet, _) if by_lex => &[Self::LexSortedSet],
            (CommandGroup::SortedSet, "ZADD" | "ZREM") => &[Self::SortedSet, Self::LexSortedSet],
            (CommandGroup::SortedSet, _) => {
                &[Self::SortedSet, Self::SortedSet, Self::SortedSet, Self::LexSortedSet]
            }
            (CommandGroup::Stream, _) => &[Self::Stream],
            // Exclude streams, because COPY in Redis 7.4 does not preserve a stream's
            // `entries-added` counter.
            (_, "COPY") => GENERIC_CLASSES.split_last().expect("the list is not empty").1,
            _ => &GENERIC_CLASSES,
        };
        rng.choose(choices)
    }

    /// Returns a key of this class that holds a large value.
    pub(crate) fn large_key(self, rng: &mut GeneratorRng<'_>) -> Vec<u8> {
        let names: &[&str] = match self {
            Self::Set => &["tj", "tw"],
            _ => self.names().last_chunk::<1>().expect("every class has names"),
        };
        rng.choose_bytes(names)
    }

    /// Returns a key of this class, or occasionally a key that may hold another type.
    pub(crate) fn key(self, rng: &mut GeneratorRng<'_>) -> Vec<u8> {
        let is_strict =
            matches!(self, Self::Any | Self::LexSortedSet | Self::Geo | Self::HyperLogLog);
        let use_any = !is_strict && rng.one_in(20);
        if use_any { Self::Any.exact_key(rng) } else { self.exact_key(rng) }
    }

    /// Returns a key of exactly this class.
    pub(crate) fn exact_key(self, rng: &mut GeneratorRng<'_>) -> Vec<u8> {
        rng.choose_bytes(self.names())
    }
}
