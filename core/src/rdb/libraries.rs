//! Function libraries in RDB encoding: the payload of FUNCTION DUMP and FUNCTION RESTORE.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::read::RdbDecoder;
use super::{VERSION_WRITTEN, append_footer, body, write};
use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::base::error::ReplyError;

/// The opcode that precedes a library.
const OPCODE_FUNCTION: u8 = 245;
/// The opcode used by the Redis 7.0 release candidates.
const OPCODE_FUNCTION_PRE_GA: u8 = 246;

/// Returns a payload that contains the given library sources.
pub(crate) fn dump<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in sources {
        out.push(OPCODE_FUNCTION);
        write::put_bytes(&mut out, text);
    }
    append_footer(&mut out, VERSION_WRITTEN);
    out
}

/// Returns an iterator over the library sources in a payload.
///
/// # Errors
/// Fails if the payload's version or checksum is wrong. The iterator yields an error for a
/// malformed library, and must not be advanced after that. The error texts match Redis.
pub(crate) fn restore<'a>(
    payload: &'a [u8],
    budget: &'a Budget,
    work: &'a Work,
) -> Result<impl Iterator<Item = Result<Vec<u8>, ReplyError>> + use<'a>, ReplyError> {
    let mut reader = RdbDecoder::new(body(payload)?, budget, work);
    Ok(core::iter::from_fn(move || {
        let text = match reader.byte()? {
            OPCODE_FUNCTION => reader.string().ok_or("ERR Failed loading library payload"),
            OPCODE_FUNCTION_PRE_GA => Err("ERR Pre-GA function format not supported"),
            _ => Err("ERR given type is not a function"),
        };
        Some(text.map(Cow::into_owned).map_err(ReplyError::from_static))
    }))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn dump_and_restore_round_trip() {
        let long = vec![7; 20_000];
        let sources = [&b"#!lua name=a\n"[..], b"17", &long];
        let payload = dump(sources.into_iter());
        let restored: Result<Vec<_>, _> = restore(&payload, &Budget::unlimited(), &Work::default())
            .expect("the payload is valid")
            .collect();
        assert_eq!(restored.expect("the libraries are valid"), sources);
        for cut in 0..payload.len() {
            assert!(
                restore(&payload[..cut], &Budget::unlimited(), &Work::default()).is_err(),
                "{cut}"
            );
        }
    }
}
