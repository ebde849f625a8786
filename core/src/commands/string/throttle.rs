//! CL.THROTTLE, a rate limiter compatible with the redis-cell module
//! (<https://github.com/brandur/redis-cell>). It uses the generic cell rate algorithm: the key
//! stores the log time, in nanoseconds, at which the leaky bucket will be empty, and expires at
//! that time. Tests: tests/scripts/string.

use alloc::vec;

use super::set_value;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Expiry, Handler, Txn};

const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_MILLI: i128 = 1_000_000;

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[CommandSpec {
        name: "CL.THROTTLE",
        arity: Arity::AtLeast(5),
        keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
        flags: flags!(FAST | DENY_OOM),
        categories: categories!(WRITE | STRING),
        handler: Handler::Write(throttle),
        summary: "Checks an action against a rate limit, and counts it if it is allowed.",
        syntax: "key max-burst count-per-period period [quantity]",
        since: "0.3.0",
        complexity: "O(1)",
    }],
};

/// Converts nanoseconds to a reply in whole seconds, rounding up.
fn ceil_seconds(nanos: i128) -> Reply<'static> {
    let ceil_seconds = (nanos.max(0) + NANOS_PER_SECOND - 1) / NANOS_PER_SECOND;
    Reply::Int(i64::try_from(ceil_seconds).unwrap_or(i64::MAX))
}

/// Replies with five integers: whether the action is rejected, the total limit, the remaining
/// limit, the seconds until a retry can succeed (-1 if the action is allowed), and the seconds
/// until the limit is fully reset.
fn throttle(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (burst, count, period) = (args.int()?, args.int()?, args.int()?);
    let quantity = if args.has_more() { args.int()? } else { 1 };
    args.end()?;
    if burst < 0 || quantity < 0 || count <= 0 || period <= 0 {
        return Err(ReplyError::from_static(
            "ERR max_burst and quantity can't be negative, count per period and period must be positive",
        ));
    }
    let now = i128::from(tx.now().0) * NANOS_PER_MILLI;
    let empty_at = match tx.view().string(key)? {
        Some(value) => i128::from(parse_int(&value).ok_or(ReplyError::NOT_AN_INTEGER)?),
        None => now,
    };
    // An imported value is relative to another server's clock. The key's deadline was converted to
    // log time during the import, so use the deadline as an upper bound.
    let deadline = tx.view().key_info(key).and_then(|info| info.expires_at);
    let empty_at = deadline.map_or(empty_at, |at| empty_at.min(i128::from(at.0) * NANOS_PER_MILLI));
    let interval = (i128::from(period) * NANOS_PER_SECOND / i128::from(count)).max(1);
    let limit = i128::from(burst) + 1;
    // Saturate, because an extremely low rate would overflow.
    let cost = interval.saturating_mul(i128::from(quantity));
    let capacity = interval.saturating_mul(limit);
    // A move between shards converts only the deadline, and the other shard's clock may be behind.
    // A deadline beyond the capacity was set by another command.
    let lower_bound = deadline.map(|at| (i128::from(at.0) - 1) * NANOS_PER_MILLI);
    let lower_bound = lower_bound.filter(|at| tx.view().shard().is_some() && at - now <= capacity);
    let empty_at = empty_at.max(lower_bound.unwrap_or(now)).max(now);
    let new_empty_at = empty_at.saturating_add(cost);
    let excess = new_empty_at.saturating_sub(now).saturating_sub(capacity);
    let overflow =
        ReplyError::from_static("ERR the rate is too low: its reset time would overflow");
    let (empty_at, retry) = if excess > 0 {
        // A quantity above the bucket's capacity can never succeed, so it has no retry time.
        (empty_at, if cost <= capacity { ceil_seconds(excess) } else { Reply::Int(-1) })
    } else {
        if quantity > 0 {
            let value = i64::try_from(new_empty_at).map_err(|_| overflow)?;
            let until = (value as u64).div_ceil(NANOS_PER_MILLI as u64);
            set_value(tx, key, &int_bytes(value), Expiry::At(UnixMillis(until)));
        }
        (new_empty_at, Reply::Int(-1))
    };
    let remaining = (capacity.saturating_sub(empty_at - now) / interval).max(0);
    Ok(Reply::Array(vec![
        Reply::flag(excess > 0),
        Reply::Int(i64::try_from(limit).unwrap_or(i64::MAX)),
        Reply::Int(i64::try_from(remaining).unwrap_or(i64::MAX)),
        retry,
        ceil_seconds(empty_at - now),
    ]))
}
