//! Commands that work on individual members and their scores and ranks, plus ZCARD.

use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_double;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword};
use crate::spec::wrong_arity;
use crate::txn::{Txn, View};
use crate::types::{Zset, ZsetRef};

/// The options of ZADD.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each field is an independent command flag")]
struct ZaddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

/// The effect of ZADD on one member.
#[derive(Clone, Copy, PartialEq)]
enum ZaddOutcome {
    /// NX, XX, GT or LT prevented the update.
    Skipped,
    /// The member already has this score.
    Unchanged(f64),
    Updated(f64),
    Added(f64),
}

impl ZaddOptions {
    /// Parses the options, and returns them with the remaining score-member arguments.
    fn parse<'a>(remaining: &'a [&'a [u8]]) -> (Self, &'a [&'a [u8]]) {
        let (mut options, mut unparsed) = (Self::default(), remaining);
        while let [arg, rest @ ..] = unparsed {
            match keyword(arg).as_slice() {
                b"NX" => options.only_new = true,
                b"XX" => options.only_existing = true,
                b"GT" => options.only_greater = true,
                b"LT" => options.only_less = true,
                b"CH" => options.counts_changes = true,
                b"INCR" => options.increments = true,
                _ => break,
            }
            unparsed = rest;
        }
        (options, unparsed)
    }

    fn validate(&self, pairs: usize) -> Result<()> {
        let error = if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if [self.only_new, self.only_greater, self.only_less]
            .iter()
            .filter(|is| **is)
            .count()
            > 1
        {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(ReplyError::from_static(error))
    }

    /// Decides the outcome for a member whose current score is `old`. Returns `None` if the new
    /// score would be NaN.
    fn decide(&self, old: Option<f64>, score: f64) -> Option<ZaddOutcome> {
        let Some(old) = old else {
            return Some(if self.only_existing {
                ZaddOutcome::Skipped
            } else {
                ZaddOutcome::Added(score)
            });
        };
        if self.only_new {
            return Some(ZaddOutcome::Skipped);
        }
        let score = if self.increments { old + score } else { score };
        Some(match score.partial_cmp(&old)? {
            Ordering::Less if self.only_greater => ZaddOutcome::Skipped,
            Ordering::Greater if self.only_less => ZaddOutcome::Skipped,
            Ordering::Equal if self.only_less || self.only_greater => ZaddOutcome::Skipped,
            Ordering::Equal => ZaddOutcome::Unchanged(score),
            Ordering::Less | Ordering::Greater => ZaddOutcome::Updated(score),
        })
    }

    fn apply(&self, zset: &mut Zset, member: &[u8], score: f64) -> Option<ZaddOutcome> {
        let mut outcome = None;
        zset.update(member, |old| {
            outcome = self.decide(old, score);
            match outcome {
                Some(ZaddOutcome::Updated(score) | ZaddOutcome::Added(score)) => Some(score),
                _ => None,
            }
        });
        outcome
    }
}

pub(crate) fn zadd(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    add(tx, args, false)
}

pub(super) fn zcard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    Ok(Reply::Int(zset.map_or(0, ZsetRef::len) as i64))
}

pub(super) fn zincrby(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    add(tx, args, true)
}

pub(super) fn zmscore<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    let score = |member: &&[u8]| zset.and_then(|zset| zset.score(member));
    let scores = args.rest().iter().map(|member| score(member).map_or(Reply::Nil, Reply::Double));
    Ok(Reply::Array(scores.collect()))
}

pub(super) fn zrank<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    rank(view, args, "zrank", |_, rank| rank)
}

pub(super) fn zrem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, members) = (args.bytes()?, args.rest());
    let removed = tx.edit(key, "zrem", |zset: &mut Zset| {
        let removed = members.iter().filter(|member| zset.remove(member).is_some()).count();
        (removed, removed > 0)
    })?;
    Ok(Reply::Int(removed as i64))
}

pub(super) fn zrevrank<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    rank(view, args, "zrevrank", |zset, rank| zset.len() - 1 - rank)
}

pub(super) fn zscore<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, member) = (args.bytes()?, args.bytes()?);
    let score = view.get::<Zset>(key)?.and_then(|zset| zset.score(member));
    Ok(score.map_or(Reply::Nil, Reply::Double))
}

/// Implements ZADD and ZINCRBY. ZINCRBY is ZADD with INCR and accepts the same options.
fn add(tx: &mut Txn<'_>, mut args: Args<'_>, increments: bool) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (mut options, score_args) = ZaddOptions::parse(args.rest());
    options.increments |= increments;
    let (pairs, rest) = score_args.as_chunks::<2>();
    let [[_, first], ..] = pairs else { return Err(ReplyError::SYNTAX) };
    if !rest.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    options.validate(pairs.len())?;
    let scores = pairs.iter().map(|[score, _]| parse_double(score).ok_or(ReplyError::NOT_A_FLOAT));
    let scores: Vec<f64> = scores.collect::<Result<_>>()?;
    let create = || Zset::for_members(pairs.len(), first);
    let event = if options.increments { "zincr" } else { "zadd" };
    let (last, added, updated) = tx.edit_or_create(key, event, create, |zset: &mut Zset| {
        zset.reserve(pairs.len());
        let (mut last, mut added, mut updated) = (None, 0, 0);
        for ([_, member], score) in pairs.iter().zip(&scores) {
            last = options.apply(zset, member, *score);
            added += i64::from(matches!(last, Some(ZaddOutcome::Added(_))));
            updated += i64::from(matches!(last, Some(ZaddOutcome::Updated(_))));
        }
        ((last, added, updated), added + updated > 0)
    })?;
    if !options.increments {
        return Ok(Reply::Int(if options.counts_changes { added + updated } else { added }));
    }
    match last {
        // Only INCR can produce NaN, and it takes a single member, so nothing was changed.
        None => Err(ReplyError::from_static("ERR resulting score is not a number (NaN)")),
        Some(ZaddOutcome::Skipped) => Ok(Reply::Nil),
        Some(
            ZaddOutcome::Unchanged(score) | ZaddOutcome::Updated(score) | ZaddOutcome::Added(score),
        ) => Ok(Reply::Double(score)),
    }
}

/// Implements ZRANK and ZREVRANK. `convert` maps the ascending rank to the rank in the reply.
fn rank<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    command: &str,
    convert: fn(ZsetRef<'_>, usize) -> usize,
) -> Result<Reply<'a>> {
    let (key, member) = (args.bytes()?, args.bytes()?);
    let with_score = match args.rest() {
        [] => false,
        [arg] if arg.eq_ignore_ascii_case(b"WITHSCORE") => true,
        [_] => return Err(ReplyError::SYNTAX),
        _ => return Err(wrong_arity(command)),
    };
    let zset = view.get::<Zset>(key)?;
    let found = zset.and_then(|zset| {
        let (rank, score) = zset.rank(member)?;
        Some((Reply::Int(convert(zset, rank) as i64), Reply::Double(score)))
    });
    Ok(match (found, with_score) {
        (None, false) => Reply::Nil,
        (None, true) => Reply::NilArray,
        (Some((rank, _)), false) => rank,
        (Some((rank, score)), true) => Reply::Array([rank, score].into()),
    })
}
