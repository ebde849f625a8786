//! Commands that count, return, store or remove a range of a sorted set.

use alloc::borrow::Cow;

use super::bound::{RangeBy, ZsetRange};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword};
use crate::txn::{Txn, View};
use crate::types::{Zset, ZsetRef};

/// The properties of a range command that are implied by its name.
#[derive(Clone, Copy)]
struct RangeSyntax {
    /// The type of the bounds, or `None` if the BYSCORE and BYLEX options determine it.
    by: Option<RangeBy>,
    /// Whether the order is descending, or `None` if the REV option determines it.
    is_reverse: Option<bool>,
    /// Whether WITHSCORES is accepted.
    allows_scores: bool,
}

impl RangeSyntax {
    const fn fixed(by: RangeBy, is_reverse: bool) -> Self {
        Self { by: Some(by), is_reverse: Some(is_reverse), allows_scores: true }
    }
}

/// A parsed range with its options.
struct RangeQuery<'a> {
    range: ZsetRange<'a>,
    is_reverse: bool,
    with_scores: bool,
    offset: i64,
    /// Negative for no limit.
    limit: i64,
}

impl<'a> RangeQuery<'a> {
    fn parse(args: &mut Args<'a>, syntax: RangeSyntax) -> Result<Self> {
        let (one, other) = (args.bytes()?, args.bytes()?);
        let RangeSyntax { mut by, mut is_reverse, allows_scores } = syntax;
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        let mut options = args.rest();
        while let [arg, rest @ ..] = options {
            options = rest;
            match (keyword(arg).as_slice(), rest) {
                (b"WITHSCORES", _) if allows_scores => with_scores = true,
                (b"LIMIT", [first, count, rest @ ..]) => {
                    offset = parse_int(first).ok_or(ReplyError::NOT_AN_INTEGER)?;
                    limit = parse_int(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
                    options = rest;
                }
                (b"REV", _) if is_reverse.is_none() => is_reverse = Some(true),
                (b"BYLEX", _) if by.is_none() => by = Some(RangeBy::Member),
                (b"BYSCORE", _) if by.is_none() => by = Some(RangeBy::Score),
                _ => return Err(ReplyError::SYNTAX),
            }
        }
        let (by, is_reverse) = (by.unwrap_or(RangeBy::Index), is_reverse.unwrap_or(false));
        if limit != -1 && by == RangeBy::Index {
            return Err(ReplyError::from_static(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeBy::Member {
            return Err(ReplyError::from_static(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let is_swapped = is_reverse && by != RangeBy::Index;
        let (min, max) = if is_swapped { (other, one) } else { (one, other) };
        let range = ZsetRange::parse(by, min, max)?;
        if by == RangeBy::Index {
            (offset, limit) = (0, -1);
        }
        Ok(Self { range, is_reverse, with_scores, offset, limit })
    }

    /// Iterates over the selected members in reply order.
    fn select<'z>(&self, zset: ZsetRef<'z>) -> impl Iterator<Item = (&'z [u8], f64)> + use<'z> {
        let ranks = self.range.ranks(zset, self.is_reverse);
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let count = ranks.len().saturating_sub(offset).min(limit);
        let selected = match count {
            0 => zset.iter_from(zset.len()),
            _ if self.is_reverse => zset.iter_back_from(ranks.end - offset),
            _ => zset.iter_from(ranks.start + offset),
        };
        selected.take(count)
    }
}

pub(super) fn zcount<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    count(view, args, RangeBy::Score)
}

pub(super) fn zlexcount<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    count(view, args, RangeBy::Member)
}

pub(super) fn zrange<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax { by: None, is_reverse: None, allows_scores: true })
}

pub(super) fn zrangebylex<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax::fixed(RangeBy::Member, false))
}

pub(super) fn zrangebyscore<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax::fixed(RangeBy::Score, false))
}

pub(super) fn zrangestore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (target, source) = (args.bytes()?, args.bytes()?);
    let syntax = RangeSyntax { by: None, is_reverse: None, allows_scores: false };
    let query = RangeQuery::parse(&mut args, syntax)?;
    let mut stored = Zset::default();
    if let Some(zset) = tx.get::<Zset>(source)? {
        let budget = tx.view().budget();
        for (member, score) in
            query.select(zset).take_while(|(member, _)| budget.try_reserve_element(member.len(), 2))
        {
            stored.set(member, score);
        }
    }
    Ok(Reply::Int(tx.store(target, "zrangestore", stored) as i64))
}

pub(super) fn zremrangebylex(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    remove(tx, args, RangeBy::Member, "zremrangebylex")
}

pub(super) fn zremrangebyrank(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    remove(tx, args, RangeBy::Index, "zremrangebyrank")
}

pub(super) fn zremrangebyscore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    remove(tx, args, RangeBy::Score, "zremrangebyscore")
}

pub(super) fn zrevrange<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax::fixed(RangeBy::Index, true))
}

pub(super) fn zrevrangebylex<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax::fixed(RangeBy::Member, true))
}

pub(super) fn zrevrangebyscore<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_range(view, args, RangeSyntax::fixed(RangeBy::Score, true))
}

fn count<'a>(view: &View<'a>, mut args: Args<'_>, by: RangeBy) -> Result<Reply<'a>> {
    let (key, min, max) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let range = ZsetRange::parse(by, min, max)?;
    let zset = view.get::<Zset>(key)?;
    Ok(Reply::Int(zset.map_or(0, |zset| range.ranks(zset, false).len()) as i64))
}

fn reply_with_range<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    syntax: RangeSyntax,
) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let query = RangeQuery::parse(&mut args, syntax)?;
    let Some(zset) = view.get::<Zset>(key)? else { return Ok(Reply::Array([].into())) };
    let bytes = if query.with_scores { 2 * REPLY_BYTES } else { REPLY_BYTES };
    let selected = query.select(zset).take_while(|_| view.budget().try_reserve(bytes));
    Ok(members_reply(selected, query.with_scores))
}

/// Returns the members as an array, or as pairs with their scores.
pub(super) fn members_reply<'a>(
    members: impl IntoIterator<Item = (impl Into<Cow<'a, [u8]>>, f64)>,
    with_scores: bool,
) -> Reply<'a> {
    let members = members.into_iter().map(|(member, score)| (Reply::Bulk(member.into()), score));
    if with_scores {
        Reply::Pairs(members.map(|(member, score)| (member, Reply::Double(score))).collect())
    } else {
        Reply::Array(members.map(|(member, _)| member).collect())
    }
}

fn remove(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    by: RangeBy,
    event: &str,
) -> Result<Reply<'static>> {
    let (key, min, max) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let range = ZsetRange::parse(by, min, max)?;
    let Some(zset) = tx.get::<Zset>(key)? else { return Ok(Reply::Int(0)) };
    let ranks = range.ranks(zset, false);
    if ranks.is_empty() {
        return Ok(Reply::Int(0));
    }
    if ranks.len() < zset.len() {
        // Members are removed from the second tree one at a time, and each removal copies the
        // member as a lookup key.
        let lengths = zset.iter_from(ranks.start).take(ranks.len()).map(|(member, _)| member.len());
        tx.view().budget().reserve(lengths.max().unwrap_or(0))?;
        tx.view().work().search(ranks.len());
        tx.expect_edits(ranks.len());
    }
    let removed = tx.edit(key, event, |zset: &mut Zset| {
        if ranks.len() < zset.len() {
            zset.remove_range(ranks.start, ranks.end);
        } else {
            *zset = Zset::default();
        }
        (ranks.len(), true)
    })?;
    Ok(Reply::Int(removed as i64))
}
