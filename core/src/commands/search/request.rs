//! The options and the reply format that FT.SEARCH and FT.AGGREGATE share.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::{NO_INDEX, with_searcher};
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::print_double;
use crate::base::reply::Reply;
use crate::commands::options::definition::fields;
use crate::search::execute::Searcher;
use crate::search::query::{Query, QueryOptions};
use crate::search::schema::parse_language;
use crate::search::score::Scorer;
use crate::spec::args::{Args, keyword, unsupported};
use crate::txn::View;

/// The work of [`print_number`].
pub(super) const PRINT_WORK: usize = 8 * VISIT;

/// A query and the options that affect how it runs.
pub(super) struct Request<'r> {
    /// All arguments of the command.
    args: Args<'r>,
    index: &'r [u8],
    query: &'r [u8],
    options: QueryOptions<'r>,
    pub(super) scorer: Scorer,
    /// Whether a JSON path returns an array of all its matches, as it does from dialect 3 on.
    pub(super) returns_all_matches: bool,
}

/// A field to return, and its name in the reply.
#[derive(Clone, Copy)]
pub(super) struct NamedField<'r> {
    pub(super) source: &'r [u8],
    pub(super) name: &'r [u8],
}

impl<'r> Request<'r> {
    /// Parses the name of the index and the query, and charges for parsing the options. Their names
    /// are sorted, and compared with the fields of the schema.
    pub(super) fn begin(view: &View<'_>, args: &mut Args<'r>) -> Result<Self> {
        view.meter().spend(args.argv().iter().map(|arg| 2 * VISIT + 8 * arg.len()).sum())?;
        Ok(Self {
            args: *args,
            index: args.bytes()?,
            query: args.bytes()?,
            options: QueryOptions { is_dialect_1: true, ..QueryOptions::default() },
            scorer: Scorer::default(),
            returns_all_matches: false,
        })
    }

    /// Parses an option that both commands have. `args` is positioned after its name.
    pub(super) fn parse_option(&mut self, option: &[u8], args: &mut Args<'r>) -> Result<()> {
        match keyword(option).as_slice() {
            b"PARAMS" => {
                let (pairs, []) = args.counted()?.as_chunks::<2>() else {
                    return Err(ReplyError::from_static(
                        "ERR PARAMS needs pairs of a name and a value",
                    ));
                };
                self.options.parameters.extend(pairs.iter().map(|[name, value]| (*name, *value)));
            }
            b"DIALECT" => match args.int()? {
                dialect @ 1..=4 => {
                    self.options.is_dialect_1 = dialect == 1;
                    self.returns_all_matches = dialect >= 3;
                }
                _ => return Err(ReplyError::from_static("ERR DIALECT must be from 1 to 4")),
            },
            b"SCORER" => self.scorer = args.choice("scorer", &Scorer::NAMES)?,
            b"VERBATIM" => self.options.is_verbatim = true,
            b"INFIELDS" => {
                self.options.text_fields = Some(args.counted()?).filter(|names| !names.is_empty());
            }
            b"SLOP" => self.options.proximity.slop = usize::try_from(args.int()?).ok(),
            b"INORDER" => self.options.proximity.is_ordered = true,
            b"LANGUAGE" => parse_language(args)?,
            // A search is limited by its work, which is the same on every replica, and not by time.
            b"TIMEOUT" => drop(count(args)?),
            _ => return Err(unsupported("option", option)),
        }
        Ok(())
    }

    /// Waits for the index, parses the query, and calls `search`.
    pub(super) fn run<'a>(
        &self,
        view: &View<'a>,
        search: impl FnOnce(&Searcher<'a, '_>, &Query<'a>) -> Result<Reply<'a>>,
    ) -> Result<Reply<'a>> {
        let index = view.indexes().get(self.index).ok_or(NO_INDEX)?;
        with_searcher(view, self.args, index, |searcher| {
            let query = Query::parse(self.query, index.schema(), &self.options, searcher.meter)?;
            view.await_index(index)?;
            search(searcher, &query)
        })
    }
}

/// Parses an offset or a number of results.
pub(super) fn count(args: &mut Args<'_>) -> Result<usize> {
    usize::try_from(args.int()?).map_err(|_| ReplyError::NOT_AN_INTEGER)
}

/// Parses `count field [AS name] ...`.
pub(super) fn named_fields<'r>(args: &mut Args<'r>) -> Result<Vec<NamedField<'r>>> {
    let (mut rest, mut fields) = (args.counted()?, Vec::new());
    loop {
        let (source, name);
        (source, name, rest) = match rest {
            [source, word, name, rest @ ..] if word.eq_ignore_ascii_case(b"AS") => {
                (source, name, rest)
            }
            [source, rest @ ..] => (source, source, rest),
            [] => return Ok(fields),
        };
        fields.push(NamedField { source: without_at(source), name: without_at(name) });
    }
}

/// Removes the `@` that may precede the name of a field.
pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

/// Prints a number as RediSearch does: an integer exactly, and any other number with 12 digits.
pub(super) fn print_number(number: f64) -> String {
    let is_whole = libm::modf(number).0 == 0.0;
    if is_whole && number.abs() < i64::MAX as f64 {
        return format!("{}", number as i64);
    }
    let rounded = if is_whole { Ok(number) } else { format!("{number:.11e}").parse() };
    print_double(rounded.unwrap_or(number))
}

/// One result of a search or an aggregation.
#[derive(Default)]
pub(super) struct ResultRow<'a> {
    pub(super) key: Option<&'a [u8]>,
    pub(super) score: Option<f64>,
    pub(super) fields: Option<Vec<(Reply<'a>, Reply<'a>)>>,
}

/// Builds a reply from results. It is a flat array in RESP2, and a map in RESP3.
#[derive(Default)]
pub(super) struct Results<'a> {
    resp2: Vec<Reply<'a>>,
    resp3: Vec<Reply<'a>>,
}

impl<'a> Results<'a> {
    pub(super) fn push(&mut self, row: ResultRow<'a>, meter: &Meter<'_>) -> Result<()> {
        let parts = [
            ("id", row.key.map(Reply::bulk)),
            ("score", row.score.map(Reply::Double)),
            ("extra_attributes", row.fields.map(Reply::Map)),
        ];
        let mut parts: Vec<_> =
            parts.into_iter().filter_map(|(name, part)| Some((name, part?))).collect();
        let bytes: usize = parts.iter().map(|(_, part)| part.allocated_bytes()).sum();
        meter.allocate(2 * bytes + 512)?;
        self.resp2.extend(parts.iter().map(|(_, part)| part.clone()));
        parts.push(("values", Reply::Array(Vec::new())));
        self.resp3.push(fields(parts));
        Ok(())
    }

    /// Returns the reply. `total` counts all matches, including those that `LIMIT` has left out.
    pub(super) fn finish(mut self, total: usize) -> Reply<'a> {
        self.resp2.insert(0, Reply::Int(total as i64));
        let resp3 = fields(vec![
            ("attributes", Reply::Array(Vec::new())),
            ("total_results", Reply::Int(total as i64)),
            ("format", Reply::status("STRING")),
            ("results", Reply::Array(self.resp3)),
            ("warning", Reply::Array(Vec::new())),
        ]);
        Reply::by_protocol(Reply::Array(self.resp2), resp3)
    }
}
