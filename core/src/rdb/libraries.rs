//! Libraries of functions as RDB files have them, which is what FUNCTION DUMP answers and FUNCTION RESTORE takes.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::read::Reader;
use super::{Refusal, VERSION_WRITTEN, body, finish, write};
use crate::base::budget::Budget;
use crate::base::error::ReplyError;

/// What stands in front of a library.
const LIBRARY: u8 = 245;
/// The same as release candidates of Redis 7.0 had it.
const EARLY_LIBRARY: u8 = 246;

/// The payload of these libraries.
pub(crate) fn dump<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.push(LIBRARY);
        write::put_bytes(&mut out, text);
    }
    finish(&mut out, VERSION_WRITTEN);
    out
}

/// The texts of a payload's libraries, one by one.
///
/// # Errors
/// Redis's texts for what is none: here for the payload, and later for what stands in it, behind which nothing comes.
pub(crate) fn restore<'a>(
    payload: &'a [u8],
    budget: &'a Budget,
) -> Result<impl Iterator<Item = Result<Vec<u8>, ReplyError>> + use<'a>, ReplyError> {
    let mut reader = Reader::new(body(payload).map_err(Refusal::error)?, budget);
    Ok(core::iter::from_fn(move || {
        let text = match reader.byte()? {
            LIBRARY => reader.string().ok_or("ERR Failed loading library payload"),
            EARLY_LIBRARY => Err("ERR Pre-GA function format not supported"),
            _ => Err("ERR given type is not a function"),
        };
        Some(text.map(Cow::into_owned).map_err(ReplyError::fixed))
    }))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn what_was_dumped_is_restored() {
        let long = vec![7; 20_000];
        let texts = [&b"#!lua name=a\n"[..], b"17", &long];
        let payload = dump(texts.into_iter());
        let restored: Result<Vec<_>, _> =
            restore(&payload, &Budget::default()).expect("it was just dumped").collect();
        assert_eq!(restored.expect("they are libraries"), texts);
        for cut in 0..payload.len() {
            assert!(restore(&payload[..cut], &Budget::default()).is_err(), "{cut}");
        }
    }
}
