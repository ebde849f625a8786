//! What XADD and XTRIM are told beside the entry: how much of a stream stays, and which id comes next.

use alloc::vec::Vec;

use super::delete::{Deleted, References};
use super::{Id, id};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::spec::args::Args;
use crate::txn::View;
use crate::types::{Group, NodeLimits, Stream};

/// Without LIMIT, approximate trimming removes at most the entries of this many full nodes.
const DEFAULT_LIMIT_NODES: u64 = 100;
/// The default LIMIT if the entries of a node are not limited, and its upper bound otherwise.
const DEFAULT_LIMIT_ENTRIES: u64 = 10_000;
const DEFAULT_LIMIT_ENTRIES_MAX: u64 = 1_000_000;

/// So many entries that have to stay are passed over at the most.
const PASSED_OVER_MAX: usize = 10_000;

/// What stays of a stream.
#[derive(Clone, Copy, Debug)]
enum Threshold {
    /// So many entries, the last ones.
    Length(usize),
    /// From this id on.
    From(Id),
}

/// See the file's head.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// NOMKSTREAM: nothing is added where there is no stream.
    pub(super) only_existing: bool,
    threshold: Option<Threshold>,
    is_rough: bool,
    /// So many entries go at the most; 0 stands for any number.
    limit: Option<usize>,
    references: Option<References>,
}

/// The id that a new entry is to have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AskedId {
    /// The next one as of now.
    Next,
    /// The next one of this millisecond.
    Of(u64),
    Whole(Id),
}

impl AskedId {
    fn parse(word: &[u8]) -> Result<Self> {
        Ok(match word.strip_suffix(b"-*") {
            Some(millis) if !millis.contains(&b'-') => Self::Of(id(millis)?.ms),
            _ => Self::Whole(id(word)?),
        })
    }

    /// The id itself, behind the last one; none if it is not behind that.
    pub(super) fn behind(self, last: Id, wall_ms: u64) -> Option<Id> {
        match self {
            Self::Next if wall_ms > last.ms => Some(Id { ms: wall_ms, seq: 0 }),
            Self::Next => last.next(),
            Self::Of(ms) if ms == last.ms => last.next().filter(|next| next.ms == ms),
            Self::Of(ms) => Some(Id { ms, seq: 0 }).filter(|id| *id > last),
            Self::Whole(id) => Some(id).filter(|id| *id > last),
        }
    }
}

impl Options {
    /// Those of XADD, and the id behind them.
    pub(super) fn of_add(
        args: &mut Args<'_>,
        nodes: NodeLimits,
    ) -> Result<(Self, Option<AskedId>)> {
        let mut options = Self::default();
        while args.has_more() {
            if args.eat("*") {
                return options.checked(nodes).map(|options| (options, Some(AskedId::Next)));
            }
            if options.eat(args)? {
                continue;
            }
            if args.eat("NOMKSTREAM") {
                options.only_existing = true;
                continue;
            }
            if options.eat_references(args) {
                continue;
            }
            let asked = AskedId::parse(args.bytes()?)?;
            return options.checked(nodes).map(|options| (options, Some(asked)));
        }
        options.checked(nodes).map(|options| (options, None))
    }

    pub(super) fn of_trim(args: &mut Args<'_>, nodes: NodeLimits) -> Result<Self> {
        let mut options = Self::default();
        while args.has_more() {
            if !options.eat(args)? && !options.eat_references(args) {
                return Err(ReplyError::SYNTAX);
            }
        }
        let is_lacking = options.threshold.is_none() && options.limit.unwrap_or(0) == 0;
        if is_lacking {
            return Err(ReplyError::fixed(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        options.checked(nodes)
    }

    /// Takes the word that says what entries are deleted with, which may come once.
    fn eat_references(&mut self, args: &mut Args<'_>) -> bool {
        if self.references.is_some() {
            return false;
        }
        self.references = References::eat(args);
        self.references.is_some()
    }

    /// Takes one option about trimming, if it is one.
    fn eat(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if args.left() < 2 {
            return Ok(false);
        }
        let by_length = args.eat("MAXLEN");
        if by_length || args.eat("MINID") {
            if self.threshold.is_some() {
                return Err(ReplyError::fixed(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            self.is_rough = args.left() > 1 && args.eat("~");
            if !self.is_rough && args.left() > 1 {
                args.eat("=");
            }
            self.threshold = Some(if by_length {
                let length = usize::try_from(args.int()?);
                let negative = ReplyError::fixed("ERR The MAXLEN argument must be >= 0.");
                Threshold::Length(length.map_err(|_| negative)?)
            } else {
                Threshold::From(id(args.bytes()?)?)
            });
            return Ok(true);
        }
        let has_limit = args.eat("LIMIT");
        if has_limit {
            let limit = parse_int(args.bytes()?).ok_or(ReplyError::NOT_AN_INTEGER)?;
            let negative = ReplyError::fixed("ERR The LIMIT argument must be >= 0.");
            self.limit = Some(usize::try_from(limit).map_err(|_| negative)?);
        }
        Ok(has_limit)
    }

    /// Rejects contradictory options, and supplies the default LIMIT.
    fn checked(self, nodes: NodeLimits) -> Result<Self> {
        if self.threshold.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(ReplyError::fixed(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.limit.is_some() && !self.is_rough {
            return Err(ReplyError::fixed(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let default = match nodes.entries.saturating_mul(DEFAULT_LIMIT_NODES) {
            0 => DEFAULT_LIMIT_ENTRIES,
            entries => entries.min(DEFAULT_LIMIT_ENTRIES_MAX),
        };
        Ok(Self { limit: self.limit.or_else(|| self.is_rough.then_some(default as usize)), ..self })
    }

    /// Returns the consumer groups that [`Self::trim`] needs after the entry `added`, if any, was appended to `stream`.
    ///
    /// # Errors
    /// Consulting every group for every trimmed entry would exceed the limit on work.
    pub(super) fn groups(
        &self,
        view: &View<'_>,
        stream: Option<&Stream>,
        added: Option<Id>,
    ) -> Result<Vec<Group>> {
        let (Some(stream), Some(references)) = (stream, self.references) else {
            return Ok(Vec::new());
        };
        let count = self.surplus(stream, added);
        let by_length = matches!(self.threshold, Some(Threshold::Length(_)));
        let may_skip = count > 0 && by_length && references == References::MustBeNone;
        let skipped = if may_skip { PASSED_OVER_MAX.min(stream.len()) } else { 0 };
        if count > 0 && references != References::Stay {
            // The ids are listed, and removing them one by one may copy the whole ledger.
            view.budget()
                .reserve((count + skipped) * size_of::<Id>() + stream.ledger.records().bytes())?;
        }
        references.groups(view, stream, count + skipped)
    }

    /// The most entries to trim after the entry `added`, if any, was appended to `stream`. Approximate trimming may remove fewer.
    fn surplus(&self, stream: &Stream, added: Option<Id>) -> usize {
        let length = stream.len() + usize::from(added.is_some());
        let beyond = match self.threshold {
            None => 0,
            Some(Threshold::Length(most)) => length.saturating_sub(most),
            Some(Threshold::From(id)) => {
                stream.rank(id) + usize::from(added.is_some_and(|added| added < id))
            }
        };
        self.limit.filter(|limit| *limit > 0).map_or(beyond, |limit| beyond.min(limit))
    }

    /// Takes out what is too much; answers how many entries that was.
    pub(super) fn trim(&self, stream: &mut Stream, groups: &[Group]) -> usize {
        let count = self.surplus(stream, None);
        let count = if self.is_rough { stream.entries_in_whole_nodes(count) } else { count };
        let references = self.references.unwrap_or_default();
        if references != References::Stay {
            return self.trim_each(stream, groups, count, references);
        }
        if count > 0 {
            stream.trim(count);
        }
        count
    }

    /// The same where groups are asked about each entry: one that has to stay is passed over, and by length another one goes in its place.
    fn trim_each(
        &self,
        stream: &mut Stream,
        groups: &[Group],
        count: usize,
        references: References,
    ) -> usize {
        if count == 0 {
            return 0;
        }
        let by_id = matches!(self.threshold, Some(Threshold::From(_)));
        let candidates = stream.range(Id::MIN, Id::MAX).map(|entry| entry.id);
        let ids: Vec<Id> =
            candidates.take(if by_id { count } else { count + PASSED_OVER_MAX }).collect();
        let gone =
            ids.into_iter().filter(|id| references.delete(stream, groups, *id) == Deleted::Yes);
        gone.take(count).count()
    }
}
