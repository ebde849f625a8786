//! Expiry options that several commands share. Relative times are resolved against the entry's
//! stamp, and times that overflow are rejected.

use alloc::format;

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::stamp::{Now, UnixMillis};
use crate::spec::args::Args;
use crate::txn::Expiry;

/// An option that takes an expiry time: EX, PX, EXAT or PXAT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::commands) enum ExpiryOption {
    Ex,
    Px,
    ExAt,
    PxAt,
}

impl ExpiryOption {
    const ALL: [(&'static str, Self); 4] =
        [("EX", Self::Ex), ("PX", Self::Px), ("EXAT", Self::ExAt), ("PXAT", Self::PxAt)];

    /// Returns the option with the given name, ignoring case.
    pub(in crate::commands) fn from_name(arg: &[u8]) -> Option<Self> {
        let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        Self::ALL.into_iter().find(|(name, _)| is(name)).map(|(_, option)| option)
    }

    /// Consumes the next argument if it is the name of an option.
    pub(in crate::commands) fn parse_next(args: &mut Args<'_>) -> Option<Self> {
        Self::ALL.into_iter().find(|(name, _)| args.consume(name)).map(|(_, option)| option)
    }
}

/// The expiry argument of commands such as SET and GETEX. An option may be repeated, and its last
/// value applies. Two different options are a syntax error.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands) enum ExpiryArg<'a> {
    /// No expiry option was given.
    Unspecified,
    /// The option that takes no value: KEEPTTL for SET, PERSIST for GETEX.
    Keyword,
    /// An option and its unparsed value. Redis checks the syntax of all arguments before it
    /// validates numbers.
    Timed(ExpiryOption, &'a [u8]),
}

impl<'a> ExpiryArg<'a> {
    /// Consumes `keyword`, or an option and its value.
    ///
    /// # Errors
    /// The next argument is neither of these, has no value, or conflicts with an earlier option.
    pub(in crate::commands) fn parse_next(
        &mut self,
        args: &mut Args<'a>,
        keyword: &str,
    ) -> Result<()> {
        *self = match *self {
            Self::Unspecified | Self::Keyword if args.consume(keyword) => Self::Keyword,
            Self::Keyword => return Err(ReplyError::SYNTAX),
            previous => {
                let option = ExpiryOption::parse_next(args).ok_or(ReplyError::SYNTAX)?;
                if matches!(previous, Self::Timed(other, _) if other != option) {
                    return Err(ReplyError::SYNTAX);
                }
                Self::Timed(option, args.bytes()?)
            }
        };
        Ok(())
    }

    /// Returns the key's new expiry. This is `keyword` for KEEPTTL or PERSIST, and `default` if no
    /// option was given.
    pub(in crate::commands) fn expiry(
        self,
        now: Now,
        command: &str,
        keyword: Expiry,
        default: Expiry,
    ) -> Result<Expiry> {
        Ok(match self {
            Self::Unspecified => default,
            Self::Keyword => keyword,
            Self::Timed(option, number) => Expiry::At(deadline(now, option, number, command)?),
        })
    }
}

/// Converts an option and its value to a deadline in log time. The value must be positive.
pub(in crate::commands) fn deadline(
    now: Now,
    option: ExpiryOption,
    number: &[u8],
    command: &str,
) -> Result<UnixMillis> {
    let value = parse_int(number).ok_or(ReplyError::NOT_AN_INTEGER)?;
    if value <= 0 {
        return Err(invalid_expire_time(command));
    }
    deadline_or_past(now, option, number, command)
}

/// Like [`deadline`], but also accepts zero and negative values. The EXPIRE commands use these to
/// delete the key.
pub(in crate::commands) fn deadline_or_past(
    now: Now,
    option: ExpiryOption,
    number: &[u8],
    command: &str,
) -> Result<UnixMillis> {
    let value = parse_int(number).ok_or(ReplyError::NOT_AN_INTEGER)?;
    let millis = match option {
        ExpiryOption::Ex | ExpiryOption::ExAt => value.checked_mul(1000),
        ExpiryOption::Px | ExpiryOption::PxAt => Some(value),
    };
    let at = match option {
        ExpiryOption::Ex | ExpiryOption::Px => {
            millis.and_then(|ms| ms.checked_add(now.wall_ms() as i64))
        }
        ExpiryOption::ExAt | ExpiryOption::PxAt => millis,
    };
    let at = at.ok_or_else(|| invalid_expire_time(command))?;
    Ok(now.wall_offset.to_log(u64::try_from(at).unwrap_or(0)))
}

pub(in crate::commands) fn invalid_expire_time(command: &str) -> ReplyError {
    ReplyError::new(format!("ERR invalid expire time in '{command}' command"))
}
