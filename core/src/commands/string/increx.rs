//! INCREX, which increments a counter within bounds and sets its expiry in one command. Typical
//! uses are fixed-window rate limits and stock counts that must not go negative. See
//! <https://redis.io/commands/increx>. Tests: tests/scripts/string.

use alloc::vec;
use alloc::vec::Vec;

use super::notify_write;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, int_bytes, parse_double, parse_int};
use crate::base::reply::Reply;
use crate::commands::options::expiry::ExpiryArg;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Expiry, Handler, Txn};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[CommandSpec {
        name: "INCREX",
        arity: Arity::AtLeast(2),
        keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
        flags: flags!(FAST | DENY_OOM),
        categories: categories!(WRITE | STRING),
        handler: Handler::Write(increx),
        summary: "Adds to a counter within optional bounds, and can update its expiry.",
        syntax: "key [BYFLOAT float | BYINT integer] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        since: "8.8.0",
        complexity: "O(1)",
    }],
};

const INFINITE: ReplyError = ReplyError::from_static("ERR increment would produce NaN or Infinity");
const INFINITE_INCREMENT: ReplyError =
    ReplyError::from_static("ERR BYFLOAT increment cannot be Infinity");
const INVERTED_BOUNDS: ReplyError =
    ReplyError::from_static("ERR LBOUND can't be greater than UBOUND");

/// The numeric options of INCREX. The values stay unparsed until all options have been read,
/// because BYFLOAT determines whether they are integers or floats.
#[derive(Clone, Copy, Debug, Default)]
struct IncrementOptions<'a> {
    by: Option<&'a [u8]>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// Whether to clamp an out-of-bounds result. If false, an increment that would cross a bound is
    /// skipped.
    saturates: bool,
}

/// The new value and the increment that was actually applied.
struct IncrementResult {
    /// The string to store, or `None` if the key is left unchanged.
    text: Option<Vec<u8>>,
    value: Reply<'static>,
    increment: Reply<'static>,
}

fn increx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (mut options, mut is_float, mut expiry_arg) =
        (IncrementOptions::default(), false, ExpiryArg::Unspecified);
    let mut only_new_expiry = false;
    while args.has_more() {
        let is_by_float = args.consume("BYFLOAT");
        if is_by_float || args.consume("BYINT") {
            if options.by.is_some() {
                return Err(ReplyError::SYNTAX);
            }
            (is_float, options.by) = (is_by_float, Some(args.bytes()?));
        } else if args.consume("LBOUND") {
            options.lower = Some(args.bytes()?);
        } else if args.consume("UBOUND") {
            options.upper = Some(args.bytes()?);
        } else if args.consume("SATURATE") {
            options.saturates = true;
        } else if args.consume("ENX") {
            only_new_expiry = true;
        } else {
            expiry_arg.parse_next(&mut args, "PERSIST")?;
        }
    }
    match expiry_arg {
        ExpiryArg::Unspecified if only_new_expiry => {
            return Err(ReplyError::from_static("ERR ENX flag requires an expiration"));
        }
        ExpiryArg::Keyword if only_new_expiry => return Err(ReplyError::SYNTAX),
        _ => {}
    }
    let mut expiry =
        expiry_arg.expiry(tx.now_with_offset(), "increx", Expiry::Clear, Expiry::Keep)?;
    let old = tx.view().string(key)?;
    let old = old.as_deref().unwrap_or(b"0");
    if is_float {
        tx.view().work().add_float_math(
            [Some(old), options.by, options.lower, options.upper].into_iter().flatten(),
        );
    }
    let result =
        if is_float { options.apply_to_float(old)? } else { options.apply_to_integer(old)? };
    if let Some(text) = result.text {
        if only_new_expiry && tx.view().key_info(key).is_some_and(|it| it.expires_at.is_some()) {
            expiry = Expiry::Keep;
        }
        tx.set_string(key, &text, expiry);
        notify_write(tx, if is_float { "incrbyfloat" } else { "incrby" }, key, expiry);
    }
    Ok(Reply::Array(vec![result.value, result.increment]))
}

impl IncrementOptions<'_> {
    fn apply_to_integer(self, old: &[u8]) -> Result<IncrementResult> {
        let number = |arg: Option<&[u8]>, default, message| {
            arg.map_or(Some(default), parse_int).ok_or_else(|| ReplyError::from_static(message))
        };
        let old = parse_int(old).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let by = number(self.by, 1, "ERR Increment is not an integer or out of range")?;
        let lower = number(self.lower, i64::MIN, "ERR LBOUND is not an integer or out of range")?;
        let upper = number(self.upper, i64::MAX, "ERR UBOUND is not an integer or out of range")?;
        if lower > upper {
            return Err(INVERTED_BOUNDS);
        }
        let sum = i128::from(old) + i128::from(by);
        let new = sum.clamp(i128::from(lower), i128::from(upper));
        if new != sum && !self.saturates {
            return Ok(IncrementResult {
                text: None,
                value: Reply::Int(old),
                increment: Reply::Int(0),
            });
        }
        let overflow = ReplyError::from_static("ERR applied increment would overflow");
        let increment = i64::try_from(new - i128::from(old)).map_err(|_| overflow)?;
        let new = old.wrapping_add(increment); // cannot wrap: the result is within the bounds
        let text = Some(int_bytes(new));
        Ok(IncrementResult { text, value: Reply::Int(new), increment: Reply::Int(increment) })
    }

    fn apply_to_float(self, old: &[u8]) -> Result<IncrementResult> {
        let number = |arg: Option<&[u8]>, message| {
            let parse =
                |input| Extended::parse(input).ok_or_else(|| ReplyError::from_static(message));
            arg.map(parse).transpose()
        };
        let to_reply = |number: Extended| Reply::Decimal(number.print().into());
        let old = Extended::parse(old).ok_or(ReplyError::NOT_A_FLOAT)?;
        let by = self.by.unwrap_or(b"1");
        if parse_double(by).is_some_and(f64::is_infinite) {
            return Err(INFINITE_INCREMENT);
        }
        let by = Extended::parse(by)
            .ok_or(ReplyError::from_static("ERR Increment is not a valid float"))?;
        let lower = number(self.lower, "ERR LBOUND is not a valid float")?;
        let upper = number(self.upper, "ERR UBOUND is not a valid float")?;
        if lower.zip(upper).is_some_and(|(lower, upper)| upper.is_below(lower)) {
            return Err(INVERTED_BOUNDS);
        }
        let sum = old.plus(by).ok_or(INFINITE)?;
        let bound = lower
            .filter(|lower| sum.is_below(*lower))
            .or_else(|| upper.filter(|upper| upper.is_below(sum)));
        let (new, increment) = match bound {
            None => (sum, by),
            Some(_) if !self.saturates => {
                return Ok(IncrementResult {
                    text: None,
                    value: to_reply(old),
                    increment: Reply::Decimal(b"0".into()),
                });
            }
            Some(bound) => (bound, bound.minus(old).ok_or(INFINITE)?),
        };
        Ok(IncrementResult {
            text: Some(new.print()),
            value: to_reply(new),
            increment: to_reply(increment),
        })
    }
}
