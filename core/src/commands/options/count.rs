//! The counts and indexes that commands on several types of collection share.

use core::ops::Range;

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::spec::args::Args;

/// Parses a count of at least `min`. Fails with `error` if it is smaller or not an integer.
pub(in crate::commands) fn at_least(min: i64, arg: &[u8], error: &'static str) -> Result<usize> {
    let count = parse_int(arg).filter(|count| *count >= min);
    let count = count.ok_or_else(|| ReplyError::from_static(error))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Parses the count of LPOP, SPOP, ZPOPMIN or one of their variants.
pub(in crate::commands) fn pop_count(arg: &[u8]) -> Result<usize> {
    at_least(0, arg, "ERR value is out of range, must be positive")
}

/// Parses a count whose sign has a meaning. `i64::MIN` is rejected, because it cannot be negated.
pub(in crate::commands) fn signed_count(args: &mut Args<'_>) -> Result<i64> {
    let out_of_range = ReplyError::from_static(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    );
    Some(args.int()?).filter(|count| *count != i64::MIN).ok_or(out_of_range)
}

/// Converts inclusive indexes to a range of ranks below `length`. A negative index counts from the
/// end.
pub(in crate::commands) fn rank_range(start: i64, stop: i64, length: usize) -> Range<usize> {
    let from_end = |index: i64| if index < 0 { index + length as i64 } else { index };
    let start = usize::try_from(from_end(start).max(0)).unwrap_or(usize::MAX);
    let end = usize::try_from(from_end(stop).saturating_add(1)).unwrap_or(0).min(length);
    if start < end { start..end } else { 0..0 }
}

/// The parsed arguments of LMPOP, ZMPOP or their blocking variants.
pub(in crate::commands) struct MultiPop<'a, End> {
    pub(in crate::commands) keys: &'a [&'a [u8]],
    pub(in crate::commands) end: End,
    pub(in crate::commands) count: usize,
}

impl<'a, End: Copy> MultiPop<'a, End> {
    /// Parses `numkeys key [key ...] end [COUNT count]`, which must be the last arguments. `ends`
    /// names the ends of the collection.
    pub(in crate::commands) fn parse(mut args: Args<'a>, ends: &[(&str, End)]) -> Result<Self> {
        let key_count = at_least(1, args.bytes()?, "ERR numkeys should be greater than 0")?;
        let keys = args.next_n(key_count).ok_or(ReplyError::SYNTAX)?;
        let end = args.consume_one_of(ends).ok_or(ReplyError::SYNTAX)?;
        let count = if args.consume("COUNT") {
            at_least(1, args.bytes()?, "ERR count should be greater than 0")?
        } else {
            1
        };
        args.end()?;
        Ok(Self { keys, end, count })
    }
}
