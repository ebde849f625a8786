//! FT.SEARCH (<https://redis.io/docs/latest/commands/ft.search/>).

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::request::{
    NamedField, PRINT_WORK, Request, ResultRow, Results, count, named_fields, print_number,
    without_at,
};
use crate::base::cost::VISIT;
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::search::document::Document;
use crate::search::execute::{Searcher, keep_first};
use crate::search::query::Query;
use crate::search::scalar::Scalar;
use crate::search::source::{FieldLocator, FieldValue};
use crate::spec::args::{Args, keyword};
use crate::txn::View;

const DEFAULT_LIMIT: usize = 10;
/// The memory that sorting needs per match, in bytes.
const MATCH_BYTES: usize = 48;

struct Search<'r> {
    request: Request<'r>,
    has_content: bool,
    has_scores: bool,
    /// `RETURN`. Without it, a result has its distances and all fields of its key.
    returned: Option<Vec<NamedField<'r>>>,
    /// The name to sort by, and whether the order is descending.
    sort: Option<(&'r [u8], bool)>,
    offset: usize,
    limit: usize,
}

/// Where a returned field comes from.
enum Origin<'s> {
    /// See [`Query::distance`].
    Distance(usize),
    Key(FieldLocator<'s>),
}

pub(super) fn run<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let search = Search::parse(view, args)?;
    search.request.run(view, |searcher, query| search.run(view, searcher, query))
}

impl<'r> Search<'r> {
    fn parse(view: &View<'_>, mut args: Args<'r>) -> Result<Self> {
        let mut search = Self {
            request: Request::begin(view, &mut args)?,
            has_content: true,
            has_scores: false,
            returned: None,
            sort: None,
            offset: 0,
            limit: DEFAULT_LIMIT,
        };
        while let Some(option) = args.next_arg() {
            match keyword(option).as_slice() {
                b"NOCONTENT" => search.has_content = false,
                b"WITHSCORES" => search.has_scores = true,
                b"WITHCOUNT" => {} // the total is always exact
                b"RETURN" => {
                    search.returned.get_or_insert_default().extend(named_fields(&mut args)?);
                }
                b"SORTBY" => {
                    let name = without_at(args.bytes()?);
                    search.sort = Some((name, !args.consume("ASC") && args.consume("DESC")));
                }
                b"LIMIT" => (search.offset, search.limit) = (count(&mut args)?, count(&mut args)?),
                _ => search.request.parse_option(option, &mut args)?,
            }
        }
        if let Some(returned) = &mut search.returned {
            let mut names = BTreeSet::new();
            returned.retain(|field| names.insert(field.name));
            search.has_content &= !returned.is_empty();
        }
        Ok(search)
    }

    fn run<'a>(
        &self,
        view: &View<'a>,
        searcher: &Searcher<'a, '_>,
        query: &Query<'a>,
    ) -> Result<Reply<'a>> {
        let (mut documents, meter) = (searcher.find(query)?, searcher.meter);
        let total = documents.len();
        self.keep_page(&mut documents, searcher, query)?;
        let scores = self
            .has_scores
            .then(|| searcher.scores(query, self.request.scorer, &documents))
            .transpose()?;
        let origins = self.origins(searcher, query)?;
        let mut results = Results::default();
        for (position, document) in documents.iter().enumerate() {
            let read =
                || meter.temporarily(|| self.fields(view, document, &origins, (query, meter)));
            let row = ResultRow {
                key: Some(&document.key),
                score: scores.as_ref().map(|scores| scores[position]),
                fields: self.has_content.then(read).transpose()?,
            };
            results.push(row, meter)?;
        }
        Ok(results.finish(total))
    }

    /// Sorts the matches, and keeps those that `LIMIT` selects.
    fn keep_page<'a>(
        &self,
        documents: &mut Vec<&'a Document>,
        searcher: &Searcher<'a, '_>,
        query: &Query<'a>,
    ) -> Result<()> {
        let end = documents.len().min(self.offset.saturating_add(self.limit));
        if self.limit > 0 && (self.sort.is_some() || !query.has_nearest()) {
            searcher.meter.allocate(MATCH_BYTES * documents.len())?;
            searcher.meter.spend(VISIT * (documents.len() + 16 * end))?;
            let (values, is_descending) = self.sort_values(documents, searcher, query)?;
            let mut positions: Vec<usize> = (0..documents.len()).collect();
            keep_first(&mut positions, end, |one, other| {
                let order = values[*one].compare(&values[*other], is_descending);
                order.then_with(|| documents[*one].order().cmp(&documents[*other].order()))
            });
            *documents = positions.into_iter().map(|position| documents[position]).collect();
        }
        documents.truncate(end);
        documents.drain(..self.offset.min(end));
        Ok(())
    }

    /// Returns the value by which each document is sorted, and whether the order is descending.
    fn sort_values<'a>(
        &self,
        documents: &[&'a Document],
        searcher: &Searcher<'a, '_>,
        query: &Query<'a>,
    ) -> Result<(Vec<Scalar<'a>>, bool)> {
        let Some((name, is_descending)) = self.sort else {
            let scores = searcher.scores(query, self.request.scorer, documents)?;
            return Ok((scores.into_iter().map(Scalar::number).collect(), true));
        };
        let values = if let Some(number) = query.distance_named(name, searcher.meter)? {
            let distance = |document: &&Document| query.distance(number, document, searcher.meter);
            documents.iter().map(distance).collect::<Result<_>>()?
        } else if let Some((field, _)) = searcher.index.schema().field(name) {
            searcher.sort_values(field, documents)?
        } else {
            let name = excerpt(name);
            return Err(ReplyError::new(format!("ERR Property `{name}` not loaded nor in schema")));
        };
        Ok((values, is_descending))
    }

    /// Resolves the fields to return, except for the fields of the key when `RETURN` is absent.
    fn origins<'s>(
        &'s self,
        searcher: &Searcher<'s, '_>,
        query: &'s Query<'_>,
    ) -> Result<Vec<(&'s [u8], Origin<'s>)>> {
        let origin = |field: NamedField<'s>| {
            let origin = match query.distance_named(field.source, searcher.meter)? {
                Some(number) => Origin::Distance(number),
                None => Origin::Key(FieldLocator::new(
                    searcher.index.schema(),
                    field.source,
                    searcher.meter,
                )?),
            };
            Ok((field.name, origin))
        };
        match &self.returned {
            Some(returned) => returned.iter().copied().map(origin).collect(),
            None => query
                .distance_names()
                .map(|name| origin(NamedField { source: name, name }))
                .collect(),
        }
    }

    fn fields<'a>(
        &self,
        view: &View<'a>,
        document: &Document,
        origins: &[(&[u8], Origin<'_>)],
        (query, meter): (&Query<'_>, &Meter<'_>),
    ) -> Result<Vec<(Reply<'a>, Reply<'a>)>> {
        let (source, mut fields) = (view.indexed_value(&document.key, meter)?, Vec::new());
        for (name, origin) in origins {
            meter.allocate(2 * size_of::<Reply<'_>>() + name.len())?;
            let value = match origin {
                Origin::Distance(number) => match query.distance(*number, document, meter)? {
                    Scalar::Number(distance) => {
                        meter.spend(PRINT_WORK)?;
                        Reply::bulk_owned(print_number(distance))
                    }
                    _ => continue,
                },
                Origin::Key(locator) => {
                    match source.field(locator, self.request.returns_all_matches, meter)? {
                        FieldValue::Text(text) => Reply::Bulk(text),
                        FieldValue::Null => Reply::Nil,
                        FieldValue::Missing => continue,
                    }
                }
            };
            fields.push((Reply::bulk_owned(*name), value));
        }
        if self.returned.is_none() {
            source.append_all_fields(&mut fields, self.request.returns_all_matches, meter)?;
        }
        Ok(fields)
    }
}
