//! Checks for the definitions of queue rules and feeds, and replies that describe such objects.

use alloc::format;
use alloc::vec::Vec;

use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;

/// The maximum length of a key or a pattern in a definition.
const NAME_BYTES_MAX: usize = 256;

/// Checks the length of a key or a pattern. `description` names the argument in the error.
pub(in crate::commands) fn check_name<'a>(description: &str, name: &'a [u8]) -> Result<&'a [u8]> {
    if name.len() > NAME_BYTES_MAX {
        return Err(ReplyError::new(format!(
            "ERR the {description} must not exceed {NAME_BYTES_MAX} bytes; nothing was changed"
        )));
    }
    Ok(name)
}

/// Checks the length and the complexity of a glob pattern.
pub(in crate::commands) fn check_pattern(pattern: &[u8]) -> Result<&[u8]> {
    glob::check(check_name("pattern", pattern)?).map(|()| pattern)
}

/// Checks that the value of `option` is not negative.
pub(in crate::commands) fn non_negative(option: &str, value: i64) -> Result<u64> {
    u64::try_from(value).map_err(|_| {
        ReplyError::new(format!("ERR {option} must not be negative; nothing was changed"))
    })
}

/// Returns a map with fixed names.
pub(in crate::commands) fn fields<'a>(fields: Vec<(&'static str, Reply<'a>)>) -> Reply<'a> {
    let pairs = fields.into_iter().map(|(name, value)| (Reply::bulk(name.as_bytes()), value));
    Reply::Map(pairs.collect())
}
