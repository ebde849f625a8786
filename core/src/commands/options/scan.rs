//! Cursors, options and the reply format shared by SCAN, HSCAN and SSCAN.

use alloc::vec::Vec;

use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::View;

/// The kind of collection being scanned. Some options are valid for only one kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum ScanTarget {
    Keys,
    Hash,
    Members,
}

/// The parsed options of a scan command.
pub(in crate::commands) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    /// The approximate number of elements to visit.
    pub(crate) count: usize,
    /// The value of the TYPE option.
    pub(in crate::commands) type_filter: Option<&'a [u8]>,
    pub(in crate::commands) no_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(args: &mut Args<'a>, target: ScanTarget) -> Result<Self> {
        let mut options = Self { pattern: None, count: 10, type_filter: None, no_values: false };
        while args.has_more() {
            if args.consume("MATCH") {
                options.pattern = Some(args.bytes()?);
            } else if args.consume("COUNT") {
                let count = args.int()?;
                if count < 1 {
                    return Err(ReplyError::SYNTAX);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if target == ScanTarget::Keys && args.consume("TYPE") {
                options.type_filter = Some(args.bytes()?);
            } else if args.consume("NOVALUES") {
                if target != ScanTarget::Hash {
                    return Err(ReplyError::from_static(
                        "ERR NOVALUES option can only be used in HSCAN",
                    ));
                }
                options.no_values = true;
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        options.pattern.map_or(Ok(()), glob::check)?;
        Ok(options)
    }

    /// Returns whether to include `name` in the reply. It must match the pattern, if there is one,
    /// and fit in the memory budget.
    pub(in crate::commands) fn accepts(&self, view: &View<'_>, name: &[u8]) -> bool {
        // A match needs up to two reply elements and a formatted score.
        self.pattern.is_none_or(|pattern| view.work().matches(pattern, name))
            && view.budget().try_reserve(3 * REPLY_BYTES)
    }
}

/// Builds a scan reply from the next cursor and the matching elements.
pub(in crate::commands) fn reply(next: u64, found: Vec<Reply<'_>>) -> Reply<'_> {
    let next = alloc::format!("{next}").into_bytes();
    Reply::Array([Reply::bulk_owned(next), Reply::Array(found)].into())
}

/// Parses a cursor. Like Redis 7.4, accepts leading whitespace and a plus sign.
pub(in crate::commands) fn cursor(args: &mut Args<'_>) -> Result<u64> {
    let number = core::str::from_utf8(args.bytes()?).ok();
    let number = number.and_then(|text| text.trim_start_matches([' ', '\t']).parse().ok());
    number.ok_or(ReplyError::from_static("ERR invalid cursor"))
}
