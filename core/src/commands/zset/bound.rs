//! Sorted set ranges by index, by score or in lexicographic order. Every range is resolved to a
//! range of ranks.

use core::ops;

use crate::base::error::{ReplyError, Result};
use crate::base::number::{parse_double_loosely, parse_int};
use crate::commands::options::count::rank_range;
use crate::types::ZsetRef;

/// The type of a range's bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeBy {
    Index,
    Score,
    Member,
}

/// A parsed range.
pub(super) enum ZsetRange<'a> {
    /// Both bounds are inclusive. Negative indexes count from the end.
    Indexes {
        start: i64,
        stop: i64,
    },
    Scores {
        min: ScoreBound,
        max: ScoreBound,
    },
    Members {
        min: MemberBound<'a>,
        max: MemberBound<'a>,
    },
}

/// A score bound. The prefix `(` makes it exclusive.
pub(super) struct ScoreBound {
    score: f64,
    is_exclusive: bool,
}

/// A lexicographic bound: `-`, `+`, `[member` or `(member`.
pub(super) enum MemberBound<'a> {
    Lowest,
    Highest,
    At { member: &'a [u8], is_exclusive: bool },
}

impl ScoreBound {
    fn parse(arg: &[u8]) -> Option<Self> {
        let (is_exclusive, number) = match arg {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, arg),
        };
        parse_double_loosely(number).map(|score| Self { score, is_exclusive })
    }
}

impl<'a> MemberBound<'a> {
    fn parse(arg: &'a [u8]) -> Option<Self> {
        match arg {
            [b'-'] | [b'-', 0, ..] => Some(Self::Lowest),
            [b'+'] | [b'+', 0, ..] => Some(Self::Highest),
            [b'[', member @ ..] => Some(Self::At { member, is_exclusive: false }),
            [b'(', member @ ..] => Some(Self::At { member, is_exclusive: true }),
            _ => None,
        }
    }

    /// Returns the first rank in the range for a lower bound, or the first rank past the range for
    /// an upper bound.
    fn rank(&self, zset: ZsetRef<'_>, is_upper: bool) -> usize {
        match self {
            Self::Lowest => 0,
            Self::Highest => zset.len(),
            Self::At { member, is_exclusive } => {
                zset.count_lex_below(member, *is_exclusive != is_upper)
            }
        }
    }
}

impl<'a> ZsetRange<'a> {
    /// Parses the lower and upper bound of a range.
    pub(super) fn parse(by: RangeBy, min: &'a [u8], max: &'a [u8]) -> Result<Self> {
        match by {
            RangeBy::Index => {
                let index = |arg| parse_int(arg).ok_or(ReplyError::NOT_AN_INTEGER);
                Ok(Self::Indexes { start: index(min)?, stop: index(max)? })
            }
            RangeBy::Score => {
                let bounds = ScoreBound::parse(min).zip(ScoreBound::parse(max));
                let (min, max) =
                    bounds.ok_or(ReplyError::from_static("ERR min or max is not a float"))?;
                Ok(Self::Scores { min, max })
            }
            RangeBy::Member => {
                let bounds = MemberBound::parse(min).zip(MemberBound::parse(max));
                let error = ReplyError::from_static("ERR min or max not valid string range item");
                let (min, max) = bounds.ok_or(error)?;
                Ok(Self::Members { min, max })
            }
        }
    }

    /// Returns the ranks in the range. If `is_reverse` is set, indexes count from the highest
    /// member.
    pub(super) fn ranks(&self, zset: ZsetRef<'_>, is_reverse: bool) -> ops::Range<usize> {
        let length = zset.len();
        let ranks = match self {
            Self::Indexes { start, stop } => {
                let ops::Range { start: from, end: to } = rank_range(*start, *stop, length);
                if is_reverse { length - to..length - from } else { from..to }
            }
            Self::Scores { min, max } => {
                zset.count_below(min.score, min.is_exclusive)
                    ..zset.count_below(max.score, !max.is_exclusive)
            }
            Self::Members { min, max } => min.rank(zset, false)..max.rank(zset, true),
        };
        if ranks.start < ranks.end { ranks } else { 0..0 }
    }
}
