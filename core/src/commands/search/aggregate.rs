//! FT.AGGREGATE (<https://redis.io/docs/latest/commands/ft.aggregate/>). The matches of a query
//! become the rows of a table, and each step of the command transforms that table.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::request::{
    NamedField, PRINT_WORK, Request, ResultRow, Results, count, named_fields, print_number,
    without_at,
};
use crate::base::cost::VISIT;
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::search::document::Document;
use crate::search::execute::Searcher;
use crate::search::expression::Expression;
use crate::search::query::Query;
use crate::search::scalar::Scalar;
use crate::search::schema::FieldKind;
use crate::search::source::{FieldLocator, FieldValue};
use crate::spec::args::{Args, keyword};
use crate::txn::View;

const COLUMNS_MAX: usize = 512;
/// The estimated memory of a row without its cells, and of a cell without its text.
const ROW_BYTES: usize = 64;
const CELL_BYTES: usize = 64;
/// The work of converting a text to a number, per byte.
const TEXT_WORK_PER_BYTE: usize = 8;
/// The name under which `LOAD` reads the key.
const KEY: &[u8] = b"__key";

enum Step<'r> {
    Load(Vec<NamedField<'r>>),
    Apply {
        expression: &'r [u8],
        name: &'r [u8],
    },
    Filter(&'r [u8]),
    Group {
        properties: &'r [&'r [u8]],
        reductions: Vec<Reduction<'r>>,
    },
    /// Each property comes with whether its order is descending.
    Sort(Vec<(&'r [u8], bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
}

/// One `REDUCE` of a `GROUPBY`.
struct Reduction<'r> {
    reducer: Reducer,
    /// The name of the reducer.
    function: &'r [u8],
    property: Option<&'r [u8]>,
    alias: Option<&'r [u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reducer {
    Count,
    Sum,
    Min,
    Max,
    Average,
}

impl Reducer {
    const NAMES: [(&str, Self); 5] = [
        ("COUNT", Self::Count),
        ("SUM", Self::Sum),
        ("MIN", Self::Min),
        ("MAX", Self::Max),
        ("AVG", Self::Average),
    ];

    /// Reduces a group of `rows` rows. `numbers` are the values of the property that are numbers.
    fn reduce(self, rows: usize, numbers: impl Iterator<Item = f64> + Clone) -> Scalar<'static> {
        let sum = || numbers.clone().fold(0.0, |sum, number| sum + number);
        Scalar::number(match self {
            Self::Count => rows as f64,
            Self::Sum => sum(),
            Self::Min => numbers.min_by(f64::total_cmp).unwrap_or(f64::NAN),
            Self::Max => numbers.max_by(f64::total_cmp).unwrap_or(f64::NAN),
            Self::Average => sum() / numbers.clone().count() as f64,
        })
    }
}

impl<'r> Reduction<'r> {
    fn parse(args: &mut Args<'r>) -> Result<Self> {
        let function = args.clone().bytes()?;
        let reducer = args.choice("reducer", &Reducer::NAMES)?;
        let property = match (reducer == Reducer::Count, args.counted()?) {
            (true, []) => None,
            (false, [property]) => Some(without_at(property)),
            _ => {
                return Err(ReplyError::from_static(
                    "ERR COUNT takes no argument, and the other reducers take one",
                ));
            }
        };
        let alias = args.consume("AS").then(|| args.bytes()).transpose()?;
        Ok(Self { reducer, function, property, alias })
    }

    /// Returns the name of the column for the results.
    fn name(&self) -> Cow<'r, [u8]> {
        let parts = [b"__generated_alias", self.function, self.property.unwrap_or_default()];
        self.alias.map_or_else(|| parts.concat().to_ascii_lowercase().into(), Cow::Borrowed)
    }
}

struct Aggregation<'r> {
    request: Request<'r>,
    steps: Vec<Step<'r>>,
    adds_scores: bool,
    loads_all: bool,
    has_cursor: bool,
}

pub(super) fn run<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let request = Request::begin(view, &mut args)?;
    let mut aggregation = Aggregation {
        request,
        steps: Vec::new(),
        adds_scores: false,
        loads_all: false,
        has_cursor: false,
    };
    while let Some(option) = args.next_arg() {
        aggregation.parse_option(option, &mut args)?;
    }
    let reply = aggregation.request.run(view, |searcher, query| {
        let mut table = Table::of_matches(view, searcher, query, &aggregation)?;
        aggregation.steps.iter().try_for_each(|step| table.apply(step))?;
        table.into_reply()
    })?;
    // The first reply has all rows, so the cursor is 0 and no node has to remember one.
    Ok(if aggregation.has_cursor { Reply::Array(vec![reply, Reply::Int(0)]) } else { reply })
}

impl<'r> Aggregation<'r> {
    fn parse_option(&mut self, option: &[u8], args: &mut Args<'r>) -> Result<()> {
        match keyword(option).as_slice() {
            b"ADDSCORES" => self.adds_scores = true,
            b"WITHCURSOR" => self.has_cursor = true,
            b"COUNT" | b"MAXIDLE" if self.has_cursor => drop(count(args)?),
            b"LOAD" if args.consume("*") => self.loads_all = true,
            b"LOAD" => self.steps.push(Step::Load(named_fields(args)?)),
            b"APPLY" => {
                let expression = args.bytes()?;
                let name = if args.consume("AS") { args.bytes()? } else { expression };
                self.steps.push(Step::Apply { expression, name });
            }
            b"FILTER" => self.steps.push(Step::Filter(args.bytes()?)),
            b"GROUPBY" => {
                let (properties, mut reductions) = (args.counted()?, Vec::new());
                while args.consume("REDUCE") {
                    reductions.push(Reduction::parse(args)?);
                }
                self.steps.push(Step::Group { properties, reductions });
            }
            b"SORTBY" => {
                let mut keys: Vec<(&[u8], bool)> = Vec::new();
                for arg in args.counted()? {
                    match (keyword(arg).as_slice(), keys.last_mut()) {
                        (order @ (b"ASC" | b"DESC"), Some(key)) => key.1 = order == b"DESC",
                        _ => keys.push((without_at(arg), false)),
                    }
                }
                self.steps.push(Step::Sort(keys));
                if args.consume("MAX")
                    && let count @ 1.. = count(args)?
                {
                    self.steps.push(Step::Limit { offset: 0, count });
                }
            }
            b"LIMIT" => self.steps.push(Step::Limit { offset: count(args)?, count: count(args)? }),
            _ => self.request.parse_option(option, args)?,
        }
        Ok(())
    }
}

struct Row<'a> {
    /// `None` for a group.
    document: Option<&'a Document>,
    cells: Vec<Scalar<'a>>,
}

#[derive(Clone)]
struct Column {
    name: Vec<u8>,
    /// The field from which the cells were loaded, or `None` if they were computed.
    source: Option<Vec<u8>>,
}

struct Table<'a, 't> {
    view: &'t View<'a>,
    searcher: &'t Searcher<'a, 't>,
    aggregation: &'t Aggregation<'t>,
    columns: Vec<Column>,
    rows: Vec<Row<'a>>,
    is_grouped: bool,
    /// The number of rows before they were last limited.
    total: usize,
}

impl<'a, 't> Table<'a, 't> {
    fn of_matches(
        view: &'t View<'a>,
        searcher: &'t Searcher<'a, 't>,
        query: &Query<'a>,
        aggregation: &'t Aggregation<'t>,
    ) -> Result<Self> {
        let mut documents = searcher.find(query)?;
        searcher.meter.allocate(ROW_BYTES * documents.len())?;
        if !query.has_nearest() {
            searcher.meter.spend(8 * VISIT * documents.len())?;
            documents.sort_unstable_by_key(|document| document.order());
        }
        let rows =
            documents.iter().map(|it| Row { document: Some(it), cells: Vec::new() }).collect();
        let total = documents.len();
        let mut table = Self {
            view,
            searcher,
            aggregation,
            columns: Vec::new(),
            rows,
            is_grouped: false,
            total,
        };
        for name in query.distance_names() {
            let number = query
                .distance_named(name, searcher.meter)?
                .expect("the name is one of the query's");
            let distances = documents.iter().map(|it| query.distance(number, it, searcher.meter));
            table.set_column(name, distances.collect::<Result<_>>()?)?;
        }
        if aggregation.adds_scores {
            let scores = searcher.scores(query, aggregation.request.scorer, &documents)?;
            table.set_column(b"__score", scores.into_iter().map(Scalar::number).collect())?;
        }
        Ok(table)
    }

    /// Returns the position of the column `name`, and adds an empty one if there is none.
    fn add_column(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(column) = self.find_column(name)? {
            return Ok(column);
        }
        if self.columns.len() == COLUMNS_MAX {
            return Err(ReplyError::new(format!(
                "ERR a row would have more than {COLUMNS_MAX} properties"
            )));
        }
        // Building the reply copies the columns, and copies the names for a row before it is charged.
        self.searcher.meter.allocate(3 * name.len() + CELL_BYTES * self.rows.len())?;
        self.rows.iter_mut().for_each(|row| row.cells.push(Scalar::Missing));
        self.columns.push(Column { name: name.into(), source: None });
        Ok(self.columns.len() - 1)
    }

    fn find_column(&self, name: &[u8]) -> Result<Option<usize>> {
        self.searcher.meter.spend(self.columns.len() * (16 + name.len()))?;
        Ok(self.columns.iter().position(|column| column.name == name))
    }

    fn set_column(&mut self, name: &[u8], cells: Vec<Scalar<'a>>) -> Result<()> {
        let column = self.add_column(name)?;
        self.columns[column].source = None;
        self.rows.iter_mut().zip(cells).for_each(|(row, cell)| row.cells[column] = cell);
        Ok(())
    }

    /// Returns the position of a column. A field of the schema is loaded on first use, and so is
    /// any field of a hash after `LOAD *`.
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(column) = self.find_column(name)? {
            return Ok(column);
        }
        let schema = self.searcher.index.schema();
        let is_loadable = name == KEY
            || schema.field(name).is_some()
            || self.aggregation.loads_all && !schema.is_on_json();
        if self.is_grouped || !is_loadable {
            return Err(ReplyError::new(format!(
                "ERR Property `{}` not loaded nor in schema",
                excerpt(name)
            )));
        }
        self.load(&[NamedField { source: name, name }], false).map(|()| self.columns.len() - 1)
    }

    /// Fills columns from the keys. The steps compute with doubles and with the first match of a JSON
    /// path. With `is_for_reply`, a number keeps its stored text, and a path follows the dialect.
    fn load(&mut self, fields: &[NamedField<'_>], is_for_reply: bool) -> Result<()> {
        let all_matches = is_for_reply && self.aggregation.request.returns_all_matches;
        let (schema, meter, mut loaded) =
            (self.searcher.index.schema(), self.searcher.meter, Vec::new());
        for field in fields {
            let is_number = !is_for_reply
                && schema
                    .field(field.source)
                    .is_some_and(|(_, it)| matches!(it.kind, FieldKind::Numeric));
            let locator = (field.source != KEY)
                .then(|| FieldLocator::new(schema, field.source, meter))
                .transpose()?;
            let column = self.add_column(field.name)?;
            meter.allocate(2 * field.source.len())?;
            self.columns[column].source = Some(field.source.into());
            loaded.push((column, locator, is_number));
        }
        for Row { document, cells } in &mut self.rows {
            let Some(document) = *document else { continue };
            let source = self.view.indexed_value(&document.key, meter)?;
            let bytes = meter.temporarily(|| -> Result<usize> {
                loaded.iter().try_fold(0, |bytes, (column, locator, is_number)| {
                    meter.spend(VISIT)?;
                    let key = || Ok(FieldValue::Text(Cow::Borrowed(&document.key)));
                    let value = locator
                        .as_ref()
                        .map_or_else(key, |it| source.field(it, all_matches, meter))?;
                    let FieldValue::Text(text) = value else { return Ok(bytes) };
                    let (length, text) = (text.len(), Scalar::Text(text));
                    meter.spend(TEXT_WORK_PER_BYTE * length)?;
                    let number = is_number.then(|| text.to_number()).filter(|it| !it.is_nan());
                    cells[*column] = number.map_or(text, Scalar::number);
                    Ok(bytes + length)
                })
            })?;
            meter.allocate(bytes)?;
        }
        Ok(())
    }

    fn evaluate(&mut self, text: &[u8]) -> Result<Vec<Scalar<'a>>> {
        let meter = self.searcher.meter;
        let mut columns = Vec::new();
        let expression = Expression::parse(text, meter, &mut |name| {
            self.column(name).inspect(|it| columns.push(*it))
        })?;
        let work = Expression::work(text);
        let evaluate = |row: &Row<'_>| {
            meter.spend(work + TEXT_WORK_PER_BYTE * text_bytes(row, &columns))?;
            Ok(match expression.evaluate(&row.cells) {
                Scalar::Text(text) => {
                    meter.allocate(text.len()).map(|()| Scalar::Text(text.into_owned().into()))?
                }
                Scalar::Number(number) => Scalar::Number(number),
                Scalar::Missing => Scalar::Missing,
            })
        };
        self.rows.iter().map(evaluate).collect()
    }

    /// Sorts the rows, and returns the column of each key. Equal rows keep their order.
    fn sort(&mut self, keys: &[(&[u8], bool)]) -> Result<Vec<usize>> {
        let columns: Vec<_> =
            keys.iter().map(|(name, _)| self.column(name)).collect::<Result<_>>()?;
        for row in &self.rows {
            self.searcher.meter.spend(8 * (VISIT * columns.len() + text_bytes(row, &columns)))?;
        }
        self.rows.sort_by(|one, other| {
            let order = |(column, key): (&usize, &(&[u8], bool))| {
                one.cells[*column].compare(&other.cells[*column], key.1)
            };
            columns
                .iter()
                .zip(keys)
                .map(order)
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        });
        Ok(columns)
    }

    fn group(&mut self, properties: &[&[u8]], reductions: &[Reduction<'_>]) -> Result<()> {
        let inputs =
            reductions.iter().map(|it| it.property.map(|name| self.column(name)).transpose());
        let inputs: Vec<Option<usize>> = inputs.collect::<Result<_>>()?;
        let keys: Vec<_> = properties.iter().map(|name| (without_at(name), false)).collect();
        let (columns, rows) = (self.sort(&keys)?, core::mem::take(&mut self.rows));
        let is_same = |one: &Row<'_>, other: &Row<'_>| {
            columns.iter().all(|it| one.cells[*it].compare(&other.cells[*it], false).is_eq())
        };
        let groups: Vec<&[Row<'a>]> = rows.chunk_by(is_same).collect();
        self.rows = groups.iter().map(|_| Row { document: None, cells: Vec::new() }).collect();
        (self.columns, self.is_grouped) = (Vec::new(), true);
        for ((name, _), column) in keys.iter().zip(&columns) {
            self.searcher
                .meter
                .allocate(groups.iter().map(|it| text_bytes(&it[0], &[*column])).sum())?;
            self.set_column(
                name,
                groups.iter().map(|group| group[0].cells[*column].clone()).collect(),
            )?;
        }
        for (reduction, input) in reductions.iter().zip(inputs) {
            self.searcher.meter.spend(
                rows.iter()
                    .map(|row| VISIT + TEXT_WORK_PER_BYTE * text_bytes(row, input.as_slice()))
                    .sum(),
            )?;
            let reduce = |group: &&[Row<'_>]| {
                let numbers = group.iter().filter_map(|row| Some(row.cells[input?].to_number()));
                reduction.reducer.reduce(group.len(), numbers.filter(|number| !number.is_nan()))
            };
            self.set_column(&reduction.name(), groups.iter().map(reduce).collect())?;
        }
        Ok(())
    }

    fn apply(&mut self, step: &Step<'_>) -> Result<()> {
        self.searcher.meter.spend(VISIT * (1 + self.rows.len()))?;
        match step {
            Step::Load(_) if self.is_grouped => {
                return Err(ReplyError::from_static("ERR LOAD must come before GROUPBY"));
            }
            Step::Load(fields) => self.load(fields, false)?,
            Step::Apply { expression, name } => {
                let cells = self.evaluate(expression)?;
                self.set_column(name, cells)?;
            }
            Step::Filter(expression) => {
                let mut results = self.evaluate(expression)?.into_iter();
                self.rows.retain(|_| results.next().is_some_and(|result| result.is_true()));
                self.total = self.rows.len();
            }
            Step::Group { properties, reductions } => {
                self.group(properties, reductions)?;
                self.total = self.rows.len();
            }
            Step::Sort(keys) => drop(self.sort(keys)?),
            Step::Limit { offset, count } => {
                self.rows.truncate(offset.saturating_add(*count));
                self.rows.drain(..self.rows.len().min(*offset));
            }
        }
        Ok(())
    }

    fn into_reply(mut self) -> Result<Reply<'a>> {
        let columns = self.columns.clone();
        if self.aggregation.request.returns_all_matches || self.aggregation.loads_all {
            let loaded = columns
                .iter()
                .filter_map(|it| Some(NamedField { source: it.source.as_ref()?, name: &it.name }));
            self.load(&loaded.collect::<Vec<_>>(), true)?;
        }
        let names: BTreeSet<&[u8]> = columns.iter().map(|column| &*column.name).collect();
        let (mut results, meter) = (Results::default(), self.searcher.meter);
        for Row { document, cells } in self.rows {
            let numbers = cells.iter().filter(|cell| matches!(cell, Scalar::Number(_)));
            meter.spend(PRINT_WORK * numbers.count())?;
            let cells = columns.iter().zip(cells).filter_map(|(Column { name, .. }, cell)| {
                let value = match cell {
                    Scalar::Number(number) => Reply::bulk_owned(print_number(number)),
                    Scalar::Text(text) => Reply::Bulk(text),
                    Scalar::Missing if self.is_grouped => Reply::Nil,
                    Scalar::Missing => return None,
                };
                Some((Reply::bulk_owned(&**name), value))
            });
            let (mut fields, mut stored) = (cells.collect::<Vec<_>>(), Vec::new());
            if let Some(document) = document.filter(|_| self.aggregation.loads_all) {
                let (source, request) =
                    (self.view.indexed_value(&document.key, meter)?, &self.aggregation.request);
                meter.temporarily(|| {
                    source.append_all_fields(&mut stored, request.returns_all_matches, meter)
                })?;
            }
            stored
                .retain(|(name, _)| !matches!(name, Reply::Bulk(name) if names.contains(&**name)));
            fields.extend(stored);
            results.push(ResultRow { fields: Some(fields), ..ResultRow::default() }, meter)?;
        }
        Ok(results.finish(self.total))
    }
}

/// Returns the total length of the texts in some columns of a row.
fn text_bytes(row: &Row<'_>, columns: &[usize]) -> usize {
    columns
        .iter()
        .map(|it| if let Scalar::Text(text) = &row.cells[*it] { text.len() } else { 0 })
        .sum()
}
