//! A counter with bounds and a deadline in one command: what limits requests in a window of time, and keeps stocks above zero.
//! <https://redis.io/commands/increx>. Scripts: tests/scripts/string.

use alloc::vec;
use alloc::vec::Vec;

use super::tell;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, int_bytes, parse_double, parse_int};
use crate::base::reply::Reply;
use crate::commands::options::expiry::Lifetime;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Expiry, Handler, Txn};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::String,
    commands: &[CommandSpec {
        name: "INCREX",
        arity: Arity::AtLeast(2),
        keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
        flags: flags!(FAST | DENY_OOM),
        categories: categories!(WRITE | STRING),
        handler: Handler::Write(increx),
        summary: "Increments the number at a key within bounds, and sets its expiration time.",
        syntax: "key [BYFLOAT increment | BYINT increment] [LBOUND lowerbound] [UBOUND upperbound] [SATURATE] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        since: "8.8.0",
        complexity: "O(1)",
    }],
};

const INFINITE: ReplyError = ReplyError::fixed("ERR increment would produce NaN or Infinity");
const INFINITE_INCREMENT: ReplyError =
    ReplyError::fixed("ERR BYFLOAT increment cannot be Infinity");
const CROSSED: ReplyError = ReplyError::fixed("ERR LBOUND can't be greater than UBOUND");

/// What is asked of the number. Words are read when it is known whether they are integers.
#[derive(Clone, Copy, Debug, Default)]
struct Asked<'a> {
    by: Option<&'a [u8]>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// Whether what would go beyond a bound stops there, instead of not happening.
    saturates: bool,
}

/// What comes of it.
struct Counted {
    /// None if it stays.
    text: Option<Vec<u8>>,
    value: Reply<'static>,
    increment: Reply<'static>,
}

fn increx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (mut asked, mut is_float, mut lifetime) = (Asked::default(), false, Lifetime::Unsaid);
    let mut only_new_expiry = false;
    while args.has_more() {
        let is_by_float = args.eat("BYFLOAT");
        if is_by_float || args.eat("BYINT") {
            if asked.by.is_some() {
                return Err(ReplyError::SYNTAX);
            }
            (is_float, asked.by) = (is_by_float, Some(args.bytes()?));
        } else if args.eat("LBOUND") {
            asked.lower = Some(args.bytes()?);
        } else if args.eat("UBOUND") {
            asked.upper = Some(args.bytes()?);
        } else if args.eat("SATURATE") {
            asked.saturates = true;
        } else if args.eat("ENX") {
            only_new_expiry = true;
        } else {
            lifetime.eat(&mut args, "PERSIST")?;
        }
    }
    match lifetime {
        Lifetime::Unsaid if only_new_expiry => {
            return Err(ReplyError::fixed("ERR ENX flag requires an expiration"));
        }
        Lifetime::Word if only_new_expiry => return Err(ReplyError::SYNTAX),
        _ => {}
    }
    let mut expiry = lifetime.expiry(tx.present(), "increx", Expiry::Clear, Expiry::Keep)?;
    let old = tx.view().string(key)?;
    let old = old.as_deref().unwrap_or(b"0");
    if is_float {
        tx.view()
            .work()
            .calculate([Some(old), asked.by, asked.lower, asked.upper].into_iter().flatten());
    }
    let counted = if is_float { asked.count_floats(old)? } else { asked.count_integers(old)? };
    if let Some(text) = counted.text {
        if only_new_expiry && tx.view().facts(key).is_some_and(|it| it.expires_at.is_some()) {
            expiry = Expiry::Keep;
        }
        tx.set_string(key, &text, expiry);
        tell(tx, if is_float { "incrbyfloat" } else { "incrby" }, key, expiry);
    }
    Ok(Reply::Array(vec![counted.value, counted.increment]))
}

impl Asked<'_> {
    fn count_integers(self, old: &[u8]) -> Result<Counted> {
        let number = |word: Option<&[u8]>, otherwise, wrong| {
            word.map_or(Some(otherwise), parse_int).ok_or_else(|| ReplyError::fixed(wrong))
        };
        let old = parse_int(old).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let by = number(self.by, 1, "ERR Increment is not an integer or out of range")?;
        let lower = number(self.lower, i64::MIN, "ERR LBOUND is not an integer or out of range")?;
        let upper = number(self.upper, i64::MAX, "ERR UBOUND is not an integer or out of range")?;
        if lower > upper {
            return Err(CROSSED);
        }
        let sum = i128::from(old) + i128::from(by);
        let new = sum.clamp(i128::from(lower), i128::from(upper));
        if new != sum && !self.saturates {
            return Ok(Counted { text: None, value: Reply::Int(old), increment: Reply::Int(0) });
        }
        let overflow = ReplyError::fixed("ERR applied increment would overflow");
        let increment = i64::try_from(new - i128::from(old)).map_err(|_| overflow)?;
        let new = old.wrapping_add(increment); // it lies between the bounds
        let text = Some(int_bytes(new));
        Ok(Counted { text, value: Reply::Int(new), increment: Reply::Int(increment) })
    }

    fn count_floats(self, old: &[u8]) -> Result<Counted> {
        let number = |word: Option<&[u8]>, wrong| {
            let read = |word| Extended::parse(word).ok_or_else(|| ReplyError::fixed(wrong));
            word.map(read).transpose()
        };
        let shown = |number: Extended| Reply::Decimal(number.print().into());
        let old = Extended::parse(old).ok_or(ReplyError::NOT_A_FLOAT)?;
        let by = self.by.unwrap_or(b"1");
        if parse_double(by).is_some_and(f64::is_infinite) {
            return Err(INFINITE_INCREMENT);
        }
        let by =
            Extended::parse(by).ok_or(ReplyError::fixed("ERR Increment is not a valid float"))?;
        let lower = number(self.lower, "ERR LBOUND is not a valid float")?;
        let upper = number(self.upper, "ERR UBOUND is not a valid float")?;
        if lower.zip(upper).is_some_and(|(lower, upper)| upper.is_below(lower)) {
            return Err(CROSSED);
        }
        let sum = old.plus(by).ok_or(INFINITE)?;
        let bound = lower
            .filter(|lower| sum.is_below(*lower))
            .or_else(|| upper.filter(|upper| upper.is_below(sum)));
        let (new, increment) = match bound {
            None => (sum, by),
            Some(_) if !self.saturates => {
                return Ok(Counted {
                    text: None,
                    value: shown(old),
                    increment: Reply::Decimal(b"0".into()),
                });
            }
            Some(bound) => (bound, bound.minus(old).ok_or(INFINITE)?),
        };
        Ok(Counted { text: Some(new.print()), value: shown(new), increment: shown(increment) })
    }
}
