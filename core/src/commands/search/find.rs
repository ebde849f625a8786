//! FT.SEARCH (<https://redis.io/docs/latest/commands/ft.search/>), and FT.EXPLAIN, which has the
//! same options.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::find_index;
use super::highlight::Highlighting;
use super::request::{Request, charge_options, limit, named_fields, without_at};
use super::results::{Format, SearchResults};
use super::scope::SearchScope;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::base::number::print_digits;
use crate::base::reply::Reply;
use crate::search::aggregate::{NamedField, Row, Sorter, unknown_property};
use crate::search::execute::fields::FieldLoader;
use crate::search::execute::ranking::{Order, Ranked, Ranking};
use crate::search::execute::score::Scoring;
use crate::search::execute::select::Matches;
use crate::search::execute::{Access, Searcher};
use crate::search::index::DocumentId;
use crate::search::parts::{INVALID_PART, MergedRows, PartWriter};
use crate::search::query::{Query, QueryVector};
use crate::search::rows::{ResultRow, ResultRows};
use crate::search::scalar::{PRINT_WORK, Scalar};
use crate::search::source::Property;
use crate::spec::args::{Args, keyword};
use crate::txn::View;

const DEFAULT_LIMIT: usize = 10;

#[derive(Default)]
struct Search<'r> {
    request: Request<'r>,
    omits_content: bool,
    has_scores: bool,
    has_sort_keys: bool,
    /// `RETURN`. Without it, a result has its distances, its sort field and all fields of its key.
    returned: Option<Vec<NamedField<'r>>>,
    highlighting: Highlighting<'r>,
    /// The name to sort by, and whether the order is descending.
    sort: Option<(&'r [u8], bool)>,
    offset: usize,
    limit: usize,
}

/// The named fields of a result.
#[derive(Default)]
struct Projection<'p> {
    distances: Vec<(Rc<[u8]>, &'p QueryVector<'p>)>,
    names: Vec<Rc<[u8]>>,
    loaders: Vec<FieldLoader<'p>>,
}

pub(super) async fn run(
    searcher: &Searcher<'_>,
    args: Args<'_>,
    scope: &SearchScope,
) -> Result<SearchResults> {
    let (mut search, meter) = (Search::parse(args)?, searcher.meter());
    let query = search.request.parse_query(searcher.schema(), meter)?;
    search.highlighting.check(searcher.schema())?;
    let is_part = match scope {
        SearchScope::Merge(parts) => return merge(searcher, &search, &query, parts).await,
        SearchScope::Part => true,
        SearchScope::Whole => false,
    };
    if is_part && search.limit > 0 {
        // Any of the nearest documents may remain once those of other shards have displaced some.
        let end = query.nearest.map_or_else(|| search.end(), |(count, _)| count);
        (search.offset, search.limit) = (0, end);
    }
    let (projection, matches) =
        (search.projection(searcher, &query)?, searcher.find(&query).await?);
    let (total, end) = (matches.documents.len() as usize, search.end());
    if search.limit == 0 && is_part {
        return Ok(SearchResults::from_part(PartWriter::default().finish(total)));
    } else if search.limit == 0 {
        return Ok(SearchResults::new(total, ResultRows::default(), Format::Rows));
    }
    let mut scoring = None;
    if search.sort.is_none() || search.has_scores || search.highlighting.is_on() {
        scoring = Some(Scoring::new(searcher, &matches, search.request.scorer, true).await?);
    }
    let first = match (search.sort, &scoring) {
        (Some(sort), _) => sorted(searcher, (&query, &matches), sort, end).await?,
        (None, Some(scoring)) => {
            scoring.best(end).await?.iter().map(|it| (it.id, Scalar::number(it.value))).collect()
        }
        (None, None) => unreachable!("results without SORTBY are scored"),
    };
    let mut rows = ResultRows::default();
    for (id, rank) in first.iter().skip(search.offset) {
        let (id, sort_value) = (*id, search.sort.map_or(Scalar::Missing, |_| rank.clone()));
        searcher.spend(2 * SEARCH).await?;
        let reserved = meter.reserved();
        let mut row = ResultRow {
            key: Some(Scalar::text(searcher.document(id).key(), meter)?),
            score: scoring
                .as_ref()
                .filter(|_| search.has_scores)
                .map(|it| it.score(id))
                .transpose()?,
            sort_key: search.has_sort_keys.then(|| sort_key(&sort_value, searcher)).transpose()?,
            fields: None,
        };
        if !search.omits_content {
            let fields =
                row.fields.insert(search.fields(searcher, &projection, id, sort_value).await?);
            if let Some(scoring) = scoring.as_ref().filter(|_| search.highlighting.is_on()) {
                search.highlighting.apply(searcher, fields, &scoring.matched_words(id)?).await?;
            }
        }
        meter.release_to(reserved);
        rows.push(row, is_part, meter)?;
    }
    if is_part {
        return to_part(searcher, &matches, first, &rows).await.map(SearchResults::from_part);
    }
    Ok(SearchResults::new(total, rows, Format::Rows))
}

/// Encodes the rows of one shard. `ranks` has the document of each, with its score or sort value.
async fn to_part(
    searcher: &Searcher<'_>,
    matches: &Matches<'_>,
    ranks: Vec<(DocumentId, Scalar)>,
    rows: &ResultRows,
) -> Result<Vec<u8>> {
    let (meter, mut part) = (searcher.meter(), PartWriter::default());
    let nearest = matches.nearest.iter().flatten();
    meter.allocate(VISIT * matches.nearest.as_ref().map_or(0, Vec::len))?;
    let distances: BTreeMap<_, _> = nearest.map(|it| (it.id, Scalar::number(it.value))).collect();
    for ((id, rank), encoded) in ranks.into_iter().zip(rows.encoded()) {
        searcher.spend(SEARCH).await?;
        let cells = distances.get(&id).cloned().into_iter().chain([rank]).collect();
        let fetched = vec![meter.temporarily(|| Scalar::text(encoded, meter))?];
        part.push(&Row { document: None, cells, fetched }, meter)?;
    }
    Ok(part.finish(matches.documents.len() as usize))
}

/// Merges the results of [`to_part`]. Equal rows keep the order of their shards, so that the pages of
/// a search neither overlap nor leave out a row.
async fn merge(
    searcher: &Searcher<'_>,
    search: &Search<'_>,
    query: &Query<'_>,
    parts: &[Vec<u8>],
) -> Result<SearchResults> {
    let (meter, mut rows) = (searcher.meter(), ResultRows::default());
    let mut merged = MergedRows::new(searcher, parts, query.nearest.map(|it| it.0)).await?;
    let is_descending = search.sort.is_none_or(|(_, is_descending)| is_descending);
    let mut sorter = Sorter::new(vec![(0, is_descending)], search.end());
    while let Some(row) = merged.next().await? {
        sorter.add(row, meter)?;
    }
    for position in 0.. {
        let Some(row) = sorter.pop(meter) else { break };
        searcher.spend(SEARCH).await?;
        if position >= search.offset {
            let encoded = row.fetched.first().and_then(Scalar::as_text).ok_or(INVALID_PART)?;
            rows.push_encoded(encoded, false, meter)?;
        }
    }
    Ok(SearchResults::new(merged.total(), rows, Format::Rows))
}

/// Returns the first `count` matches in the order of `SORTBY`, each with the value that it is sorted by.
async fn sorted(
    searcher: &Searcher<'_>,
    (query, Matches { documents, .. }): (&Query<'_>, &Matches<'_>),
    (name, is_descending): (&[u8], bool),
    count: usize,
) -> Result<Vec<(DocumentId, Scalar)>> {
    let meter = searcher.meter();
    let vector = query.distance_named(name, meter)?;
    let number = match searcher.schema().field(name) {
        _ if vector.is_some() => 0,
        Some((number, field)) if field.is_numeric() => number,
        Some((number, _)) => {
            let (loaders, mut first) = ([searcher.sort_loader(number)?], Vec::new());
            let mut sorter = Sorter::new(vec![(0, is_descending)], count);
            for id in searcher.in_order(documents).await? {
                let reserved = meter.reserved();
                let cells = searcher.load(id, &loaders, Access::Examined).await?;
                meter.release_to(reserved);
                sorter.add(Row::new(Some(id), cells), meter)?;
            }
            while let Some(Row { document, mut cells, .. }) = sorter.pop(meter) {
                searcher.spend(2 * VISIT).await?;
                meter.allocate(Scalar::total_bytes(&cells))?;
                first.extend(document.zip(cells.pop()));
            }
            return Ok(first);
        }
        None => return Err(unknown_property(name)),
    };
    let order = if is_descending { Order::Descending } else { Order::Ascending };
    let mut ranking = Ranking::new(searcher, order, count, documents.len())?;
    for id in &**documents {
        let value = match vector {
            Some(vector) => searcher.distance(vector, id).await?.unwrap_or(f64::NAN),
            None => searcher.first_number(id, number)?,
        };
        ranking.add(Ranked { id, value }, 0).await?;
    }
    let scalar = |value: f64| if value.is_nan() { Scalar::Missing } else { Scalar::number(value) };
    Ok(ranking.finish().await?.iter().map(|it| (it.id, scalar(it.value))).collect())
}

/// Returns the value of `WITHSORTKEYS`, whose first byte tells a number from a text.
fn sort_key(value: &Scalar, searcher: &Searcher<'_>) -> Result<Scalar> {
    searcher.meter().allocate(PRINT_WORK + value.used_bytes())?;
    let text = match value {
        Scalar::Number(number) => [b"#", print_digits(*number, 17).as_bytes()].concat(),
        Scalar::Text(text) => [b"$", &**text].concat(),
        _ => return Ok(Scalar::Null),
    };
    Scalar::text(&text, searcher.meter())
}

impl<'r> Search<'r> {
    /// Returns the position after the last result to return.
    const fn end(&self) -> usize {
        self.offset.saturating_add(self.limit)
    }

    /// Parses the arguments after the name of the index.
    fn parse(mut args: Args<'r>) -> Result<Self> {
        let request = Request::new(args.bytes()?, 1);
        let mut search = Self { request, limit: DEFAULT_LIMIT, ..Self::default() };
        while let Some(option) = args.next_arg() {
            match keyword(option).as_slice() {
                b"NOCONTENT" => search.omits_content = true,
                b"WITHSCORES" => search.has_scores = true,
                b"WITHSORTKEYS" => search.has_sort_keys = true,
                b"RETURN" => {
                    search.returned.get_or_insert_default().extend(named_fields(&mut args)?);
                }
                b"HIGHLIGHT" => search.highlighting.parse_highlight(&mut args)?,
                b"SUMMARIZE" => search.highlighting.parse_summarize(&mut args)?,
                b"SORTBY" => {
                    let name = without_at(args.bytes()?);
                    search.sort = Some((name, !args.consume("ASC") && args.consume("DESC")));
                }
                b"LIMIT" => (search.offset, search.limit) = limit(&mut args)?,
                _ => search.request.parse_option(option, &mut args)?,
            }
        }
        if let Some(returned) = &mut search.returned {
            let mut names = BTreeSet::new();
            returned.retain(|field| names.insert(field.name));
            // RediSearch returns the sort field first.
            let sorted =
                returned.iter().position(|it| search.sort.is_some_and(|sort| sort.0 == it.name));
            sorted.into_iter().for_each(|position| returned[..=position].rotate_right(1));
            search.omits_content |= returned.is_empty();
            search.highlighting.set_returned(returned);
        }
        Ok(search)
    }

    fn projection<'p>(
        &self,
        searcher: &Searcher<'p>,
        query: &'p Query<'p>,
    ) -> Result<Projection<'p>> {
        let mut projection = Projection::default();
        let copy =
            |name: &[u8]| searcher.meter().allocate(VISIT + name.len()).map(|()| name.into());
        let Some(returned) = &self.returned else {
            let distances = query.distances().map(|(name, vector)| Ok((copy(name)?, vector)));
            return Ok(Projection { distances: distances.collect::<Result<_>>()?, ..projection });
        };
        for NamedField { source, name } in returned {
            if let Some(vector) = query.distance_named(source, searcher.meter())? {
                projection.distances.push((copy(name)?, vector));
            } else {
                projection.names.push(copy(name)?);
                projection.loaders.push(searcher.loader(source, self.request.returns_all_matches)?);
            }
        }
        Ok(projection)
    }

    async fn fields(
        &self,
        searcher: &Searcher<'_>,
        Projection { distances, names, loaders }: &Projection<'_>,
        id: DocumentId,
        sort_value: Scalar,
    ) -> Result<Vec<Property>> {
        let mut fields = Vec::new();
        for (name, vector) in distances {
            fields.extend(
                searcher
                    .distance(vector, id)
                    .await?
                    .map(|it| (Rc::clone(name), Scalar::number(it))),
            );
        }
        if self.returned.is_some() {
            fields.extend(
                names.iter().cloned().zip(searcher.load(id, loaders, Access::Returned).await?),
            );
        } else {
            let all = searcher.load_all(id, self.request.returns_all_matches).await?;
            fields.extend(self.sort.map(|(name, _)| {
                all.iter()
                    .find(|it| *it.0 == *name)
                    .cloned()
                    .unwrap_or_else(|| (name.into(), sort_value))
            }));
            fields.extend(all);
        }
        searcher.printed(fields)
    }
}

/// Returns the lines of the query's tree, followed by an empty one.
fn explain_lines(view: &View<'_>, mut args: Args<'_>) -> Result<Vec<String>> {
    let (schema, meter) = (find_index(view, args.bytes()?)?.1.schema(), &view.meter());
    charge_options(args.argv(), meter)?;
    let mut lines =
        Search::parse(args)?.request.parse_query(schema, meter)?.explain(schema, meter)?;
    lines.push(String::new());
    Ok(lines)
}

pub(super) fn explain<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::bulk_owned(explain_lines(view, args)?.join("\n")))
}

pub(super) fn explain_cli<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let status = |line: String| Reply::Status(line.replace(['\r', '\n'], " ").into_bytes().into());
    Ok(Reply::Array(explain_lines(view, args)?.into_iter().map(status).collect()))
}
