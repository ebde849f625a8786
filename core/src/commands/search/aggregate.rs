//! FT.AGGREGATE (<https://redis.io/docs/latest/commands/ft.aggregate/>), and the parser of the steps
//! that it shares with FT.HYBRID.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::request::{Request, count, limit, named_fields, without_at};
use super::results::{CursorOptions, Format, SearchResults};
use super::scope::SearchScope;
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::search::aggregate::{
    Arrangement, Pipeline, PropertyKind, Reducer, Reduction, Step, Steps,
};
use crate::search::execute::Searcher;
use crate::search::execute::score::{Scorer, Scoring};
use crate::search::expression::MATCHED_TERMS;
use crate::search::parts::MergedRows;
use crate::search::query::Query;
use crate::search::scalar::Scalar;
use crate::search::schema::parse_count;
use crate::spec::args::{Args, keyword};

pub(super) const SCORE: &[u8] = b"__score";
/// `MAXIDLE` can only lower this time.
const DEFAULT_CURSOR: CursorOptions = CursorOptions { count: 1000, idle_ms: 300_000 };
const SAMPLE_MAX: usize = 1000;
const STEPS_MAX: usize = 1024;

pub(super) async fn run(
    searcher: &Searcher<'_>,
    mut args: Args<'_>,
    seed: u64,
    scope: &SearchScope,
) -> Result<SearchResults> {
    let (mut request, mut steps, meter) =
        (Request::new(args.bytes()?, 1), Steps::default(), searcher.meter());
    let (mut adds_scores, mut format) = (false, Format::Rows);
    while let Some(option) = args.next_arg() {
        match (keyword(option).as_slice(), &mut format) {
            (b"ADDSCORES", _) => adds_scores = true,
            (b"WITHCURSOR", _) => format = Format::Cursor(DEFAULT_CURSOR),
            (b"COUNT", Format::Cursor(cursor)) => cursor.count = positive(args.bytes()?)?,
            (b"MAXIDLE", Format::Cursor(cursor)) => {
                cursor.idle_ms = DEFAULT_CURSOR.idle_ms.min(positive(args.bytes()?)? as u64);
            }
            _ if parse_step(&mut steps, option, &mut args, meter)? => {}
            _ => request.parse_option(option, &mut args)?,
        }
    }
    if let Format::Cursor(cursor) = format {
        steps.page_rows = Some(cursor.count);
    }
    let query = request.parse_query(searcher.schema(), meter)?;
    let mut properties: Vec<_> =
        query.distances().map(|(name, _)| (name, PropertyKind::Explicit)).collect();
    properties.extend(adds_scores.then_some((SCORE, PropertyKind::Explicit)));
    properties.push((MATCHED_TERMS, PropertyKind::Hidden));
    let mut pipeline =
        Pipeline::new(searcher, (&properties, &steps), request.returns_all_matches, seed)?;
    let nearest = query.nearest.map(|(count, _)| count);
    let total = if let SearchScope::Merge(parts) = scope {
        pipeline.begin_merge(nearest.is_some());
        let mut rows = MergedRows::new(searcher, parts, nearest).await?;
        while let Some(row) = rows.next().await?
            && pipeline.add_row(row).await?
        {}
        rows.total()
    } else {
        let is_part = matches!(scope, SearchScope::Part);
        if is_part {
            pipeline.begin_part(nearest.is_some());
        }
        let columns = Columns { count: properties.len(), adds_scores, is_part };
        let total = add_matches(searcher, (&query, request.scorer), columns, &mut pipeline).await?;
        if is_part {
            return pipeline.finish_part(total).await.map(SearchResults::from_part);
        }
        total
    };
    let (total, rows) = pipeline.finish(total).await?;
    Ok(SearchResults::new(total, rows, format))
}

/// The cells with which each match starts.
#[derive(Clone, Copy)]
struct Columns {
    count: usize,
    adds_scores: bool,
    /// If set, the distance of `KNN` precedes them.
    is_part: bool,
}

/// Adds the matches of a query to a pipeline, and returns their number.
async fn add_matches(
    searcher: &Searcher<'_>,
    (query, scorer): (&Query<'_>, Scorer),
    Columns { count, adds_scores, is_part }: Columns,
    pipeline: &mut Pipeline<'_>,
) -> Result<usize> {
    let (matches, mut scoring, meter) = (searcher.find(query).await?, None, searcher.meter());
    if adds_scores || pipeline.uses_hidden_properties() {
        scoring = Some(Scoring::new(searcher, &matches, scorer, true).await?);
    }
    let ids = match &matches.nearest {
        Some(nearest) => nearest.iter().map(|it| it.id).collect(),
        None => searcher.in_order(&matches.documents).await?,
    };
    for (position, &id) in ids.iter().enumerate() {
        let mut cells = Vec::new();
        for (_, vector) in query.distances() {
            cells
                .push(searcher.distance(vector, id).await?.map_or(Scalar::Missing, Scalar::number));
        }
        if let Some(scoring) = scoring.as_ref().filter(|_| adds_scores) {
            cells.push(Scalar::number(scoring.score(id)?));
        }
        if let Some(scoring) = scoring.as_ref().filter(|_| pipeline.uses_hidden_properties()) {
            let words = meter.temporarily(|| scoring.matched_words(id))?.into_keys();
            cells.push(Scalar::List(words.map(|word| Scalar::Text(word.into())).collect()));
        }
        cells.resize(count, Scalar::Missing);
        if let Some(nearest) = matches.nearest.as_ref().filter(|_| is_part) {
            cells.insert(0, Scalar::number(nearest[position].value));
        }
        if !pipeline.add(id, cells).await? {
            break;
        }
    }
    Ok(ids.len())
}

pub(super) fn positive(text: &[u8]) -> Result<usize> {
    Some(parse_count(text)?).filter(|it| *it > 0).ok_or(ReplyError::NOT_AN_INTEGER)
}

/// If `option` starts a step, parses its arguments and returns true.
pub(super) fn parse_step<'r>(
    steps: &mut Steps<'r>,
    option: &[u8],
    args: &mut Args<'r>,
    meter: &Meter<'_>,
) -> Result<bool> {
    match keyword(option).as_slice() {
        b"LOAD" if args.consume("*") => steps.loads_all = true,
        b"LOAD" => steps.list.push(Step::Load(named_fields(args)?)),
        b"APPLY" => {
            let expression = args.bytes()?;
            let name = if args.consume("AS") { args.bytes()? } else { expression };
            steps.list.push(Step::Apply { expression, name });
        }
        b"FILTER" => steps.list.push(Step::Filter(args.bytes()?)),
        b"GROUPBY" => {
            let (properties, mut reductions) =
                (args.counted()?.iter().map(|it| without_at(it)).collect(), Vec::new());
            while args.consume("REDUCE") {
                reductions.push(parse_reduction(args, meter)?);
            }
            steps.list.push(Step::Group { properties, reductions });
        }
        b"SORTBY" => parse_sort(steps, args)?,
        b"LIMIT" => {
            let ((offset, count), arrangement) = (limit(args)?, arrangement(steps));
            (arrangement.offset, arrangement.count) = (offset, Some(count));
        }
        _ => return Ok(false),
    }
    if steps.list.len() > STEPS_MAX {
        return Err(ReplyError::new(format!("ERR the command has more than {STEPS_MAX} steps")));
    }
    Ok(true)
}

/// As in RediSearch, all `SORTBY` and `LIMIT` between two groupings form one step, at the position
/// of the first.
pub(super) fn arrangement<'s, 'r>(
    Steps { list, .. }: &'s mut Steps<'r>,
) -> &'s mut Arrangement<'r> {
    let last = list.iter().rfind(|step| matches!(step, Step::Arrange(_) | Step::Group { .. }));
    if !matches!(last, Some(Step::Arrange(_))) {
        list.push(Step::Arrange(Arrangement::default()));
    }
    let found = list
        .iter_mut()
        .rev()
        .find_map(|it| if let Step::Arrange(it) = it { Some(it) } else { None });
    found.expect("the step was found or added")
}

fn parse_sort<'r>(steps: &mut Steps<'r>, args: &mut Args<'r>) -> Result<()> {
    let mut keys: Vec<(&[u8], bool)> = Vec::new();
    for arg in args.counted()? {
        match (keyword(arg).as_slice(), keys.last_mut()) {
            (order @ (b"ASC" | b"DESC"), Some(key)) => key.1 = order == b"DESC",
            _ => keys.push((without_at(arg), false)),
        }
    }
    if !keys.is_empty() && !core::mem::replace(&mut arrangement(steps).keys, keys).is_empty() {
        return Err(ReplyError::from_static(
            "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step",
        ));
    }
    if args.consume("MAX")
        && let count @ 1.. = count(args)?
    {
        arrangement(steps).count = Some(count);
    }
    Ok(())
}

fn parse_reduction<'r>(args: &mut Args<'r>, meter: &Meter<'_>) -> Result<Reduction<'r>> {
    let (function, arguments) = (args.bytes()?, args.counted()?);
    let (reducer, properties) = reducer(function, arguments).ok_or_else(|| {
        ReplyError::new(format!(
            "ERR the reducer '{}' is unknown, or its arguments are invalid",
            excerpt(function)
        ))
    })?;
    let name = if args.consume("AS") {
        args.bytes()?.into()
    } else {
        meter.allocate(3 * arguments.iter().map(|it| it.len()).sum::<usize>())?;
        let arguments = arguments.iter().map(|it| without_at(it)).collect::<Vec<_>>().join(&b',');
        [b"__generated_alias", function, &arguments].concat().to_ascii_lowercase().into()
    };
    Ok(Reduction { reducer, properties: properties.into_iter().map(without_at).collect(), name })
}

/// Returns a reducer and the properties that it reads.
fn reducer<'r>(function: &[u8], arguments: &'r [&'r [u8]]) -> Option<(Reducer, Vec<&'r [u8]>)> {
    let reducer = match (keyword(function).as_slice(), arguments) {
        (b"COUNT", []) => Reducer::Count,
        // RediSearch only estimates the second of these.
        (b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH", [_]) => Reducer::CountDistinct,
        (b"SUM", [_]) => Reducer::Sum,
        (b"MIN", [_]) => Reducer::Min,
        (b"MAX", [_]) => Reducer::Max,
        (b"AVG", [_]) => Reducer::Average,
        (b"STDDEV", [_]) => Reducer::StandardDeviation,
        (b"TOLIST", [_]) => Reducer::ToList,
        (b"QUANTILE", [_, fraction] | [_, fraction, _]) => {
            Reducer::Quantile(parse_double(fraction).filter(|it| (0.0..=1.0).contains(it))?)
        }
        (b"RANDOM_SAMPLE", [_, size]) => {
            Reducer::RandomSample(parse_count(size).ok().filter(|it| *it <= SAMPLE_MAX)?)
        }
        (b"FIRST_VALUE", [_]) => Reducer::FirstValue { is_descending: false },
        (b"FIRST_VALUE", [property, ..]) => {
            let mut args = Args::new(arguments);
            let order = args.consume("BY").then(|| args.next_arg())??;
            let is_descending = !args.consume("ASC") && args.consume("DESC");
            return (!args.has_more())
                .then(|| (Reducer::FirstValue { is_descending }, vec![*property, order]));
        }
        _ => return None,
    };
    Some((reducer, arguments.iter().take(1).copied().collect()))
}
