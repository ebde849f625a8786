//! ZPOPMIN, ZPOPMAX and ZMPOP. The blocking variants share `pop` and the reply helpers.

use alloc::vec::Vec;

use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::{Txn, View};
use crate::types::Zset;

/// The end of a sorted set to pop from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum ZsetEnd {
    Lowest,
    Highest,
}

/// Members with their scores, in pop order.
pub(in crate::commands) type PoppedMembers = Vec<(Vec<u8>, f64)>;

/// Pops up to `count` members of the sorted set at `key`. The result is empty if the key does not
/// exist.
///
/// # Errors
/// WRONGTYPE if the key holds another type.
pub(in crate::commands) fn pop(
    tx: &mut Txn<'_>,
    key: &[u8],
    end: ZsetEnd,
    count: usize,
) -> Result<PoppedMembers> {
    let event = if end == ZsetEnd::Lowest { "zpopmin" } else { "zpopmax" };
    let budget = tx.budget();
    tx.expect_edits(count);
    tx.edit(key, event, |zset: &mut Zset| {
        let (length, count) = (zset.len(), count.min(zset.len()));
        let members = match end {
            ZsetEnd::Lowest => zset.as_ref().iter_from(0),
            ZsetEnd::Highest => zset.as_ref().iter_back_from(length),
        };
        // Each member is copied twice: once for the reply, and once as a key for the lookup in the
        // second tree.
        let fits = |member: &[u8]| {
            budget.try_reserve_copy(member)
                && budget.try_reserve(2 * REPLY_BYTES)
                && budget.try_reserve_lookup(member)
        };
        let members = members.take(count).take_while(|(member, _)| fits(member));
        let popped: PoppedMembers =
            members.map(|(member, score)| (member.to_vec(), score)).collect();
        let count = popped.len();
        let from = if end == ZsetEnd::Lowest { 0 } else { length - count };
        zset.remove_range(from, from + count);
        (popped, count > 0)
    })
}

/// Returns the first of `keys` that exists.
///
/// # Errors
/// WRONGTYPE if that key is not a sorted set.
pub(in crate::commands) fn first_existing_key<'k>(
    view: &View<'_>,
    keys: &[&'k [u8]],
) -> Result<Option<&'k [u8]>> {
    for key in keys {
        if view.get::<Zset>(key)?.is_some() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Builds the reply of ZMPOP: the key and an array of member-score arrays, in both RESP2 and RESP3.
pub(in crate::commands) fn reply_with_key(key: &[u8], popped: PoppedMembers) -> Reply<'static> {
    let pair = |(member, score): (Vec<u8>, f64)| {
        Reply::Array([Reply::bulk_owned(member), Reply::Double(score)].into())
    };
    let members = Reply::Array(popped.into_iter().map(pair).collect());
    Reply::Array([Reply::bulk_owned(key), members].into())
}

/// The parsed arguments of ZMPOP or BZMPOP.
pub(in crate::commands) struct ZsetMultiPop<'a> {
    pub(in crate::commands) keys: &'a [&'a [u8]],
    pub(in crate::commands) end: ZsetEnd,
    pub(in crate::commands) count: usize,
}

impl<'a> ZsetMultiPop<'a> {
    /// Parses `numkeys key [key ...] <MIN | MAX> [COUNT count]` and rejects any further arguments.
    pub(in crate::commands) fn parse(args: &mut Args<'a>) -> Result<Self> {
        let positive = |arg: &[u8], error: ReplyError| {
            let number = parse_int(arg).filter(|number| *number > 0);
            let number = number.and_then(|number| usize::try_from(number).ok());
            number.ok_or(error)
        };
        let count = positive(
            args.bytes()?,
            ReplyError::from_static("ERR numkeys should be greater than 0"),
        )?;
        let (keys, options) = args.rest().split_at_checked(count).ok_or(ReplyError::SYNTAX)?;
        let (end, after_end) = match options {
            [arg, rest @ ..] if arg.eq_ignore_ascii_case(b"MIN") => (ZsetEnd::Lowest, rest),
            [direction, rest @ ..] if direction.eq_ignore_ascii_case(b"MAX") => {
                (ZsetEnd::Highest, rest)
            }
            _ => return Err(ReplyError::SYNTAX),
        };
        let (count, rest) = match after_end {
            [arg, count, rest @ ..] if arg.eq_ignore_ascii_case(b"COUNT") => (
                positive(count, ReplyError::from_static("ERR count should be greater than 0"))?,
                rest,
            ),
            _ => (1, after_end),
        };
        if rest.is_empty() { Ok(Self { keys, end, count }) } else { Err(ReplyError::SYNTAX) }
    }
}

pub(super) fn zmpop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ZsetMultiPop { keys, end, count } = ZsetMultiPop::parse(&mut args)?;
    let Some(key) = first_existing_key(&tx.view(), keys)? else { return Ok(Reply::NilArray) };
    Ok(reply_with_key(key, pop(tx, key, end, count)?))
}

pub(super) fn zpopmax(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    zpop(tx, args, ZsetEnd::Highest)
}

pub(super) fn zpopmin(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    zpop(tx, args, ZsetEnd::Lowest)
}

fn zpop(tx: &mut Txn<'_>, mut args: Args<'_>, end: ZsetEnd) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let count = match args.rest() {
        [] => None,
        [arg] => {
            let count = parse_int(arg).filter(|count| *count >= 0);
            let error = ReplyError::from_static("ERR value is out of range, must be positive");
            Some(usize::try_from(count.ok_or(error)?).unwrap_or(usize::MAX))
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    let popped = pop(tx, key, end, count.unwrap_or(1))?.into_iter();
    let popped = popped.map(|(member, score)| (Reply::bulk_owned(member), Reply::Double(score)));
    Ok(match count {
        None => Reply::Array(popped.flat_map(<[_; 2]>::from).collect()),
        Some(_) => Reply::Pairs(popped.collect()),
    })
}
