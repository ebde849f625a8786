//! A rate limiter in one command, as the module redis-cell has it (<https://github.com/brandur/redis-cell>): the generic cell rate
//! algorithm. A key holds the nanosecond of log time at which a bucket that drips would be empty again, and ends then.
//! Scripts: tests/scripts/string.

use alloc::vec;

use super::set_value;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Expiry, Handler, Txn};

const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_MILLI: i128 = 1_000_000;

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::String,
    commands: &[CommandSpec {
        name: "CL.THROTTLE",
        arity: Arity::AtLeast(5),
        keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
        flags: flags!(FAST | DENY_OOM),
        categories: categories!(WRITE | STRING),
        handler: Handler::Write(throttle),
        summary: "Says whether an action is allowed by a rate, and counts it if it is.",
        syntax: "key max-burst count-per-period period [quantity]",
        since: "0.3.0",
        complexity: "O(1)",
    }],
};

/// Whole seconds after which a time has passed.
fn seconds(nanos: i128) -> Reply<'static> {
    let seconds = (nanos.max(0) + NANOS_PER_SECOND - 1) / NANOS_PER_SECOND;
    Reply::Int(i64::try_from(seconds).unwrap_or(i64::MAX))
}

/// Answers whether it is refused, how many there may be at once, how many are left, and the seconds until it may be tried again (-1 if it
/// is allowed) and until all are left again.
fn throttle(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (burst, count, period) = (args.int()?, args.int()?, args.int()?);
    let quantity = if args.has_more() { args.int()? } else { 1 };
    args.end()?;
    if burst < 0 || quantity < 0 || count <= 0 || period <= 0 {
        return Err(ReplyError::fixed(
            "ERR max_burst and quantity can't be negative, count per period and period must be positive",
        ));
    }
    let now = i128::from(tx.now().0) * NANOS_PER_MILLI;
    let empty_at = match tx.view().string(key)? {
        Some(value) => i128::from(parse_int(&value).ok_or(ReplyError::NOT_AN_INTEGER)?),
        None => now,
    };
    // A value that was imported counts in the time of another server. The key's deadline was converted, and so bounds it.
    let deadline = tx.view().facts(key).and_then(|facts| facts.expires_at);
    let empty_at = deadline.map_or(empty_at, |at| empty_at.min(i128::from(at.0) * NANOS_PER_MILLI));
    let empty_at = empty_at.max(now);
    let interval = (i128::from(period) * NANOS_PER_SECOND / i128::from(count)).max(1);
    let limit = i128::from(burst) + 1;
    // A rate of one in many ages would overflow.
    let taken = interval.saturating_mul(i128::from(quantity));
    let room = interval.saturating_mul(limit);
    let then = empty_at.saturating_add(taken);
    let too_early = then.saturating_sub(now).saturating_sub(room);
    let too_late = ReplyError::fixed("ERR the rate is too low for its times to be counted");
    let (empty_at, retry) = if too_early > 0 {
        // Nobody needs to come again with more than there can ever be.
        (empty_at, if taken <= room { seconds(too_early) } else { Reply::Int(-1) })
    } else {
        if quantity > 0 {
            let value = i64::try_from(then).map_err(|_| too_late)?;
            let until = (value as u64).div_ceil(NANOS_PER_MILLI as u64);
            set_value(tx, key, &int_bytes(value), Expiry::At(UnixMillis(until)));
        }
        (then, Reply::Int(-1))
    };
    let left = (room.saturating_sub(empty_at - now) / interval).max(0);
    Ok(Reply::Array(vec![
        Reply::flag(too_early > 0),
        Reply::Int(i64::try_from(limit).unwrap_or(i64::MAX)),
        Reply::Int(i64::try_from(left).unwrap_or(i64::MAX)),
        retry,
        seconds(empty_at - now),
    ]))
}
