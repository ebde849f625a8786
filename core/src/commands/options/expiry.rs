//! The expiry options that commands share, made absolute by the stamp. Seconds and milliseconds that overflow are refused.

use alloc::format;

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::stamp::{Now, UnixMillis};
use crate::spec::args::Args;
use crate::txn::Expiry;

/// EX, PX, EXAT, PXAT.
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

    /// The one of this name.
    pub(in crate::commands) fn of(word: &[u8]) -> Option<Self> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        Self::ALL.into_iter().find(|(name, _)| is(name)).map(|(_, option)| option)
    }

    /// Eats an option's name.
    pub(in crate::commands) fn eat(args: &mut Args<'_>) -> Option<Self> {
        Self::ALL.into_iter().find(|(name, _)| args.eat(name)).map(|(_, option)| option)
    }
}

/// What SET and GETEX are told about the deadline. An option may come again, and the last number counts; two different ones
/// contradict each other.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands) enum Lifetime<'a> {
    /// Nothing.
    Unsaid,
    /// The word without a number: KEEPTTL of SET, PERSIST of GETEX.
    Word,
    /// An option and its number, not looked at yet: Redis reads all words before it judges numbers.
    Until(ExpiryOption, &'a [u8]),
}

impl<'a> Lifetime<'a> {
    /// Eats `word`, or an option with its number.
    ///
    /// # Errors
    /// The next word is neither, lacks its number, or contradicts what was said.
    pub(in crate::commands) fn eat(&mut self, args: &mut Args<'a>, word: &str) -> Result<()> {
        *self = match *self {
            Self::Unsaid | Self::Word if args.eat(word) => Self::Word,
            Self::Word => return Err(ReplyError::SYNTAX),
            said => {
                let option = ExpiryOption::eat(args).ok_or(ReplyError::SYNTAX)?;
                if matches!(said, Self::Until(other, _) if other != option) {
                    return Err(ReplyError::SYNTAX);
                }
                Self::Until(option, args.bytes()?)
            }
        };
        Ok(())
    }

    /// What it makes of a key's deadline; `word` is what the word without a number does, `otherwise` what silence does.
    pub(in crate::commands) fn expiry(
        self,
        now: Now,
        command: &str,
        word: Expiry,
        otherwise: Expiry,
    ) -> Result<Expiry> {
        Ok(match self {
            Self::Unsaid => otherwise,
            Self::Word => word,
            Self::Until(option, number) => Expiry::At(deadline(now, option, number, command)?),
        })
    }
}

/// The deadline in log time that an option and its number name; the number must be positive.
pub(in crate::commands) fn deadline(
    now: Now,
    option: ExpiryOption,
    number: &[u8],
    command: &str,
) -> Result<UnixMillis> {
    let value = parse_int(number).ok_or(ReplyError::NOT_AN_INTEGER)?;
    if value <= 0 {
        return Err(invalid(command));
    }
    deadline_or_past(now, option, number, command)
}

/// The same for the EXPIRE family, where a time in the past deletes.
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
    let at = at.ok_or_else(|| invalid(command))?;
    Ok(now.wall_offset.to_log(u64::try_from(at).unwrap_or(0)))
}

pub(in crate::commands) fn invalid(command: &str) -> ReplyError {
    ReplyError::made(format!("ERR invalid expire time in '{command}' command"))
}
