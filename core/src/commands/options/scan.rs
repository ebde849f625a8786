//! What SCAN, HSCAN and SSCAN have in common: cursors, options and the shape of the reply.

use alloc::vec::Vec;

use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::View;

/// What is scanned: some options are for one thing only.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum Scanned {
    Keys,
    Hash,
    Members,
}

/// Options of a scan.
pub(in crate::commands) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    /// About how many are visited.
    pub(crate) count: usize,
    /// TYPE.
    pub(in crate::commands) wanted: Option<&'a [u8]>,
    pub(in crate::commands) no_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(args: &mut Args<'a>, scanned: Scanned) -> Result<Self> {
        let mut options = Self { pattern: None, count: 10, wanted: None, no_values: false };
        while args.has_more() {
            if args.eat("MATCH") {
                options.pattern = Some(args.bytes()?);
            } else if args.eat("COUNT") {
                let count = args.int()?;
                if count < 1 {
                    return Err(ReplyError::SYNTAX);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if scanned == Scanned::Keys && args.eat("TYPE") {
                options.wanted = Some(args.bytes()?);
            } else if args.eat("NOVALUES") {
                if scanned != Scanned::Hash {
                    return Err(ReplyError::fixed("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.no_values = true;
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        options.pattern.map_or(Ok(()), glob::check)?;
        Ok(options)
    }

    /// Whether the pattern, if there is one, matches.
    pub(in crate::commands) fn fits(&self, view: &View<'_>, word: &[u8]) -> bool {
        // A match takes up to two elements of the reply, and a score in digits.
        self.pattern.is_none_or(|pattern| view.work().matches(pattern, word))
            && view.budget().admits(3 * REPLY_BYTES)
    }
}

/// The next cursor, and what was found.
pub(in crate::commands) fn reply(next: u64, found: Vec<Reply<'_>>) -> Reply<'_> {
    let next = alloc::format!("{next}").into_bytes();
    Reply::Array([Reply::bulk_owned(next), Reply::Array(found)].into())
}

/// A number that blanks and a plus may stand in front of, as Redis 7.4 reads it.
pub(in crate::commands) fn cursor(args: &mut Args<'_>) -> Result<u64> {
    let number = core::str::from_utf8(args.bytes()?).ok();
    let number = number.and_then(|text| text.trim_start_matches([' ', '\t']).parse().ok());
    number.ok_or(ReplyError::fixed("ERR invalid cursor"))
}
