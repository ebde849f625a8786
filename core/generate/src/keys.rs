//! Names of keys that say what is kept there, so that most commands find what they are for, and some names where all types meet.

use steadfast_core::commands::TABLE;
use steadfast_core::spec::{CommandSpec, Group};
use steadfast_core::txn::Handler;

use crate::Dice;

/// What is kept under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Strings of any bytes.
    Text,
    /// Integers.
    Number,
    /// Numbers with a fraction.
    Fraction,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Sorted sets of any scores.
    Sorted,
    /// Sorted sets whose scores are all 0: only of these does Redis promise ranges of members.
    Flat,
    /// HyperLogLogs. Redis keeps an estimate in them that we do not, so nobody else reads them.
    Sketch,
    /// Sorted sets of places.
    Places,
    /// Streams.
    Stream,
    /// Whatever was written last.
    Any,
}

/// Classes of the commands that take every type; the collections as often as the strings.
const ALL: [Class; 10] = [
    Class::Text,
    Class::Number,
    Class::Fraction,
    Class::Hash,
    Class::List,
    Class::Set,
    Class::Sorted,
    Class::Flat,
    Class::Any,
    Class::Stream,
];

impl Class {
    /// Its names; `w` is for wide ones, which grow large.
    const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Text => &["s0", "s1", "s2", "s3"],
            Self::Number => &["n0", "n1", "n2"],
            Self::Fraction => &["f0", "f1"],
            Self::Hash => &["h0", "h1", "h2", "hw"],
            Self::List => &["l0", "l1", "l2", "lw"],
            Self::Set => &["t0", "t1", "ti", "to", "tj", "tw"],
            Self::Sorted => &["z0", "z1", "zw"],
            Self::Flat => &["e0", "e1", "ew"],
            Self::Sketch => &["p0", "p1", "p2", "pw"],
            Self::Places => &["g0", "g1", "g2", "gw"],
            Self::Stream => &["q0", "q1", "q2", "qw"],
            Self::Any => &["x", "y", "{x}"],
        }
    }

    /// The class of the keys that a command is for. `by_member` says that it asks for a range of members.
    pub(crate) fn of(dice: &mut Dice<'_>, spec: &CommandSpec<Handler>, by_member: bool) -> Self {
        let group = TABLE.group_of(spec.name).expect("the command is in the table");
        let choices: &[Self] = match (group, spec.name) {
            (_, "SORT" | "SORT_RO") => &[Self::List, Self::List, Self::Set, Self::Sorted],
            (Group::String, "INCR" | "DECR" | "INCRBY" | "DECRBY") => &[Self::Number],
            (Group::String, "INCRBYFLOAT") => &[Self::Fraction],
            (Group::String, "APPEND" | "SETRANGE") | (Group::Bitmap, _) => &[Self::Text],
            (Group::String, "LCS") => &[Self::Text, Self::Text, Self::Text, Self::Any],
            (Group::String, _) => &[Self::Text, Self::Text, Self::Number, Self::Fraction],
            (Group::Geo, _) => &[Self::Places],
            (Group::Hash, _) => &[Self::Hash],
            (Group::HyperLogLog, _) => &[Self::Sketch],
            (Group::List, _) => &[Self::List],
            (Group::Set, _) => &[Self::Set],
            (Group::SortedSet, _) if by_member => &[Self::Flat],
            (Group::SortedSet, "ZADD" | "ZREM") => &[Self::Sorted, Self::Flat],
            (Group::SortedSet, _) => &[Self::Sorted, Self::Sorted, Self::Sorted, Self::Flat],
            (Group::Stream, _) => &[Self::Stream],
            // Redis 7.4 forgets how many entries a stream has had when it copies one.
            (_, "COPY") => ALL.split_last().expect("there are some").1,
            _ => &ALL,
        };
        *choices.get(dice.below(choices.len())).expect("none is empty")
    }

    /// A key of this class where much is kept.
    pub(crate) fn wide(self, dice: &mut Dice<'_>) -> Vec<u8> {
        let names: &[&str] = match self {
            Self::Set => &["tj", "tw"],
            _ => self.names().last_chunk::<1>().expect("every class has names"),
        };
        dice.word(names)
    }

    /// A key of this class; now and then one where another type may stand.
    pub(crate) fn key(self, dice: &mut Dice<'_>) -> Vec<u8> {
        let stays = matches!(self, Self::Any | Self::Flat | Self::Places | Self::Sketch);
        let strays = !stays && dice.one_in(20);
        if strays { Self::Any.own_key(dice) } else { self.own_key(dice) }
    }

    /// A key of this class.
    pub(crate) fn own_key(self, dice: &mut Dice<'_>) -> Vec<u8> {
        dice.word(self.names())
    }
}
