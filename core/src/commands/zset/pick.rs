//! ZRANDMEMBER and ZSCAN.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::range::members_reply;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::commands::options::count::signed_count;
use crate::commands::options::random::{self, CHOSEN_BYTES, REPEATED_MAX};
use crate::commands::options::scan::{self, ScanOptions, ScanTarget};
use crate::level_1::print_score_at;
use crate::spec::args::Args;
use crate::txn::View;
use crate::types::{Zset, ZsetRef};

/// If the set is at least this many times larger than the sample, members are picked by random rank
/// instead of by scanning the set.
const SPARSE_SAMPLE_RATIO: usize = 3;

pub(super) fn zrandmember<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let mut rng = Rng::seeded(view.seed());
    if !args.has_more() {
        let sampled =
            view.get::<Zset>(key)?.and_then(|zset| zset.nth(random::rank(&mut rng, zset.len())));
        return Ok(sampled.map_or(Reply::Nil, |(member, _)| Reply::bulk(member)));
    }
    let count = signed_count(&mut args)?;
    let with_scores = args.consume("WITHSCORES");
    args.end()?;
    let out_of_range = ReplyError::from_static("ERR value is out of range");
    if with_scores && count.unsigned_abs() > (i64::MAX / 2) as u64 {
        return Err(out_of_range);
    }
    let Some(zset) = view.get::<Zset>(key)? else { return Ok(Reply::Array(Vec::new())) };
    if count < 0 && count.unsigned_abs() > REPEATED_MAX {
        return Err(out_of_range);
    }
    let max = if count < 0 { REPEATED_MAX } else { zset.len() as u64 };
    view.budget().reserve_each(count.unsigned_abs().min(max) as usize, CHOSEN_BYTES)?;
    Ok(members_reply(sample(zset, count, &mut rng), with_scores))
}

pub(super) fn zscan<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let cursor = scan::cursor(&mut args)?;
    let Some(zset) = view.get::<Zset>(key)? else {
        return Ok(scan::reply(0, Vec::new()));
    };
    let options = ScanOptions::parse(&mut args, ScanTarget::Members)?;
    let mut found = Vec::new();
    let next = zset.scan(cursor, options.count, &mut |member, score| {
        view.work().visit(1);
        if options.accepts(view, member) {
            // The score is a bulk string in both RESP2 and RESP3.
            let score = print_score_at(view.level(), score);
            found.extend([Reply::bulk(member), Reply::bulk_owned(score)]);
        }
    });
    Ok(scan::reply(next, found))
}

/// Samples `count` distinct members, or `-count` members with repeats if `count` is negative.
fn sample<'a>(zset: ZsetRef<'a>, count: i64, rng: &mut Rng) -> Vec<(&'a [u8], f64)> {
    let length = zset.len();
    let needed = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 {
        return (0..needed).filter_map(|_| zset.nth(random::rank(rng, length))).collect();
    }
    if needed >= length {
        return zset.iter_back_from(length).collect();
    }
    if needed <= length / SPARSE_SAMPLE_RATIO {
        let (mut seen, mut sampled) = (BTreeSet::new(), Vec::with_capacity(needed));
        while sampled.len() < needed {
            let rank = random::rank(rng, length);
            if seen.insert(rank) {
                sampled.extend(zset.nth(rank));
            }
        }
        return sampled;
    }
    // Selection sampling (Knuth's Algorithm S): choose each member with probability needed /
    // remaining.
    let mut still_needed = needed;
    let chosen = zset.iter_from(0).enumerate().filter(|(rank, _)| {
        let is_chosen = random::rank(rng, length - rank) < still_needed;
        still_needed -= usize::from(is_chosen);
        is_chosen
    });
    chosen.map(|(_, member)| member).collect()
}
