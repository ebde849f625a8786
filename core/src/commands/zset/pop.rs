//! ZPOPMIN, ZPOPMAX and ZMPOP. The blocking variants share `pop` and the reply helpers.

use alloc::vec::Vec;

use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::options::count::{MultiPop, pop_count};
use crate::spec::args::Args;
use crate::txn::{Txn, View};
use crate::types::Zset;

/// The end of a sorted set to pop from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum ZsetEnd {
    Lowest,
    Highest,
}

pub(super) const ENDS: [(&str, ZsetEnd); 2] = [("MIN", ZsetEnd::Lowest), ("MAX", ZsetEnd::Highest)];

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
    let popped = tx.edit(key, event, |zset: &mut Zset| {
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
    })?;
    if !popped.is_empty() {
        tx.record_pop(key);
    }
    Ok(popped)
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

pub(super) fn zmpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let MultiPop { keys, end, count } = MultiPop::parse(args, &ENDS)?;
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
        [arg] => Some(pop_count(arg)?),
        _ => return Err(ReplyError::SYNTAX),
    };
    let popped = pop(tx, key, end, count.unwrap_or(1))?.into_iter();
    let popped = popped.map(|(member, score)| (Reply::bulk_owned(member), Reply::Double(score)));
    Ok(match count {
        None => Reply::Array(popped.flat_map(<[_; 2]>::from).collect()),
        Some(_) => Reply::Pairs(popped.collect()),
    })
}
