//! The options of XADD and XTRIM: trimming, and the ID of a new entry.

use alloc::vec::Vec;

use super::delete::{DeleteOutcome, RefPolicy};
use super::{StreamId, parse_id};
use crate::base::error::{ReplyError, Result};
use crate::spec::args::Args;
use crate::txn::View;
use crate::types::{ConsumerGroup, NodeLimits, Stream};

/// Without LIMIT, approximate trimming removes at most this many full nodes.
const DEFAULT_LIMIT_NODES: u64 = 100;
/// The default LIMIT when nodes have no entry limit. Otherwise the default is derived from the node
/// size and capped at `DEFAULT_LIMIT_ENTRIES_MAX`.
const DEFAULT_LIMIT_ENTRIES: u64 = 10_000;
const DEFAULT_LIMIT_ENTRIES_MAX: u64 = 1_000_000;

/// The maximum number of still-referenced entries that trimming skips.
const SKIPPED_ENTRIES_MAX: usize = 10_000;

/// Which entries trimming keeps.
#[derive(Clone, Copy, Debug)]
enum TrimThreshold {
    /// MAXLEN: keep this many of the newest entries.
    MaxLen(usize),
    /// MINID: keep the entries with this ID or a greater one.
    MinId(StreamId),
}

/// The parsed options of XADD or XTRIM.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrimOptions {
    /// NOMKSTREAM: do not create a missing stream.
    pub(super) only_existing: bool,
    threshold: Option<TrimThreshold>,
    is_approximate: bool,
    /// The maximum number of entries to remove, or 0 for no limit.
    limit: Option<usize>,
    ref_policy: Option<RefPolicy>,
}

/// The ID argument of XADD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestedId {
    /// `*`: generate the ID from the current time.
    Auto,
    /// `<ms>-*`: generate only the sequence number.
    AutoSequence(u64),
    Explicit(StreamId),
}

impl RequestedId {
    fn parse(arg: &[u8]) -> Result<Self> {
        Ok(match arg.strip_suffix(b"-*") {
            Some(millis) if !millis.contains(&b'-') => Self::AutoSequence(parse_id(millis)?.ms),
            _ => Self::Explicit(parse_id(arg)?),
        })
    }

    /// Returns the ID for the new entry, or `None` if it would not be greater than `last`.
    pub(super) fn resolve(self, last: StreamId, wall_ms: u64) -> Option<StreamId> {
        match self {
            Self::Auto => last.next_at(wall_ms),
            Self::AutoSequence(ms) if ms == last.ms => {
                last.successor().filter(|next| next.ms == ms)
            }
            Self::AutoSequence(ms) => Some(StreamId { ms, seq: 0 }).filter(|id| *id > last),
            Self::Explicit(id) => Some(id).filter(|id| *id > last),
        }
    }
}

impl TrimOptions {
    /// Parses the options of XADD and the ID that follows them.
    pub(super) fn parse_xadd(
        args: &mut Args<'_>,
        node_limits: NodeLimits,
    ) -> Result<(Self, Option<RequestedId>)> {
        let (mut options, mut id) = (Self::default(), None);
        while id.is_none() && args.has_more() {
            if args.consume("*") {
                id = Some(RequestedId::Auto);
            } else if args.consume("NOMKSTREAM") {
                options.only_existing = true;
            } else if !options.parse_trim_option(args)? && !options.parse_ref_policy(args) {
                id = Some(RequestedId::parse(args.bytes()?)?);
            }
        }
        Ok((options.validate(node_limits)?, id))
    }

    pub(super) fn parse_xtrim(args: &mut Args<'_>, node_limits: NodeLimits) -> Result<Self> {
        let mut options = Self::default();
        while args.has_more() {
            if !options.parse_trim_option(args)? && !options.parse_ref_policy(args) {
                return Err(ReplyError::SYNTAX);
            }
        }
        let is_missing_strategy = options.threshold.is_none() && options.limit.unwrap_or(0) == 0;
        if is_missing_strategy {
            return Err(ReplyError::from_static(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        options.validate(node_limits)
    }

    /// Parses KEEPREF, DELREF or ACKED, of which only one is allowed. Returns true if it consumed
    /// an argument.
    fn parse_ref_policy(&mut self, args: &mut Args<'_>) -> bool {
        if self.ref_policy.is_some() {
            return false;
        }
        self.ref_policy = RefPolicy::parse(args);
        self.ref_policy.is_some()
    }

    /// Parses MAXLEN, MINID or LIMIT. Returns false if the next argument is none of them.
    fn parse_trim_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if args.remaining() < 2 {
            return Ok(false);
        }
        let by_length = args.consume("MAXLEN");
        if by_length || args.consume("MINID") {
            if self.threshold.is_some() {
                return Err(ReplyError::from_static(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            self.is_approximate = args.remaining() > 1 && args.consume("~");
            if !self.is_approximate && args.remaining() > 1 {
                args.consume("=");
            }
            self.threshold = Some(if by_length {
                let length = usize::try_from(args.int()?);
                let negative = ReplyError::from_static("ERR The MAXLEN argument must be >= 0.");
                TrimThreshold::MaxLen(length.map_err(|_| negative)?)
            } else {
                TrimThreshold::MinId(parse_id(args.bytes()?)?)
            });
            return Ok(true);
        }
        let has_limit = args.consume("LIMIT");
        if has_limit {
            let negative = ReplyError::from_static("ERR The LIMIT argument must be >= 0.");
            self.limit = Some(usize::try_from(args.int()?).map_err(|_| negative)?);
        }
        Ok(has_limit)
    }

    /// Rejects contradictory options, and supplies the default LIMIT.
    fn validate(self, node_limits: NodeLimits) -> Result<Self> {
        if self.threshold.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(ReplyError::from_static(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.limit.is_some() && !self.is_approximate {
            return Err(ReplyError::from_static(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let default = match node_limits.entries.saturating_mul(DEFAULT_LIMIT_NODES) {
            0 => DEFAULT_LIMIT_ENTRIES,
            entries => entries.min(DEFAULT_LIMIT_ENTRIES_MAX),
        };
        Ok(Self {
            limit: self.limit.or_else(|| self.is_approximate.then_some(default as usize)),
            ..self
        })
    }

    /// Returns the consumer groups to pass to [`Self::trim`]. `added` is the ID of an entry that
    /// will be appended to `stream` before trimming, if any.
    ///
    /// # Errors
    /// Checking every group for every trimmed entry would exceed the work limit.
    pub(super) fn groups(
        &self,
        view: &View<'_>,
        stream: Option<&Stream>,
        added: Option<StreamId>,
    ) -> Result<Vec<ConsumerGroup>> {
        let (Some(stream), Some(ref_policy)) = (stream, self.ref_policy) else {
            return Ok(Vec::new());
        };
        let count = self.excess_entries(stream, added);
        let by_length = matches!(self.threshold, Some(TrimThreshold::MaxLen(_)));
        let may_skip = count > 0 && by_length && ref_policy == RefPolicy::RequireAcked;
        let skipped = if may_skip { SKIPPED_ENTRIES_MAX.min(stream.len()) } else { 0 };
        if count > 0 && ref_policy != RefPolicy::Keep {
            // Reserve memory for the list of IDs. Removing them one by one may copy all of the
            // stream metadata, so reserve memory for that copy too.
            view.budget().reserve(
                (count + skipped) * size_of::<StreamId>() + stream.metadata.records().bytes(),
            )?;
        }
        ref_policy.groups(view, stream, count + skipped)
    }

    /// Returns the maximum number of entries to trim. `added` is the ID of an entry that will be
    /// appended to `stream` first, if any. Approximate trimming may remove fewer entries.
    fn excess_entries(&self, stream: &Stream, added: Option<StreamId>) -> usize {
        let length = stream.len() + usize::from(added.is_some());
        let excess = match self.threshold {
            None => 0,
            Some(TrimThreshold::MaxLen(max_len)) => length.saturating_sub(max_len),
            Some(TrimThreshold::MinId(id)) => {
                stream.rank(id) + usize::from(added.is_some_and(|added| added < id))
            }
        };
        self.limit.filter(|limit| *limit > 0).map_or(excess, |limit| excess.min(limit))
    }

    /// Trims the stream and returns the number of entries removed.
    pub(super) fn trim(&self, stream: &mut Stream, groups: &[ConsumerGroup]) -> usize {
        let count = self.excess_entries(stream, None);
        let count = if self.is_approximate { stream.entries_in_whole_nodes(count) } else { count };
        let ref_policy = self.ref_policy.unwrap_or_default();
        if ref_policy != RefPolicy::Keep {
            return self.trim_each(stream, groups, count, ref_policy);
        }
        if count > 0 {
            stream.trim(count);
        }
        count
    }

    /// Trims one entry at a time, applying the reference policy to each. Entries that are still
    /// referenced are skipped. With MAXLEN, later entries are removed in their place.
    fn trim_each(
        &self,
        stream: &mut Stream,
        groups: &[ConsumerGroup],
        count: usize,
        ref_policy: RefPolicy,
    ) -> usize {
        if count == 0 {
            return 0;
        }
        let by_id = matches!(self.threshold, Some(TrimThreshold::MinId(_)));
        let candidates = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
        let ids: Vec<StreamId> =
            candidates.take(if by_id { count } else { count + SKIPPED_ENTRIES_MAX }).collect();
        let deleted = ids
            .into_iter()
            .filter(|id| ref_policy.delete(stream, groups, *id) == DeleteOutcome::Deleted);
        deleted.take(count).count()
    }
}
