//! Turns the steps of a command into the stages of a pipeline, and resolves their properties.

use alloc::borrow::Cow;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::{Groups, Pipeline, PropertyKind, Reducer, Sorter, Stage};
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::search::execute::Searcher;
use crate::search::execute::fields::FieldLoader;
use crate::search::expression::Expression;
use crate::search::source::KEY;

const COLUMNS_MAX: usize = 512;
/// Each grouping can put lists into lists, and their depth must be bounded.
const GROUPINGS_MAX: usize = 16;
const STAGE_BYTES: usize = 512;
/// The number of rows that `SORTBY` keeps without `MAX` or `LIMIT`.
const SORTED_ROWS: usize = 10;

/// A field to return, and its name in the reply.
#[derive(Clone, Copy)]
pub(crate) struct NamedField<'r> {
    pub(crate) source: &'r [u8],
    pub(crate) name: &'r [u8],
}

/// The steps of a command.
#[derive(Default)]
pub(crate) struct Steps<'r> {
    pub(crate) list: Vec<Step<'r>>,
    /// `LOAD *`.
    pub(crate) loads_all: bool,
    /// With `WITHCURSOR`, the number of rows in the first reply.
    pub(crate) page_rows: Option<usize>,
}

pub(crate) enum Step<'r> {
    Load(Vec<NamedField<'r>>),
    Apply { expression: &'r [u8], name: &'r [u8] },
    Filter(&'r [u8]),
    Group { properties: Vec<&'r [u8]>, reductions: Vec<Reduction<'r>> },
    Arrange(Arrangement<'r>),
}

/// `SORTBY`, `MAX` and `LIMIT`.
#[derive(Default)]
pub(crate) struct Arrangement<'r> {
    /// Each property comes with whether its order is descending.
    pub(crate) keys: Vec<(&'r [u8], bool)>,
    pub(crate) offset: usize,
    pub(crate) count: Option<usize>,
}

/// One `REDUCE` of a `GROUPBY`.
pub(crate) struct Reduction<'r> {
    pub(crate) reducer: Reducer,
    pub(crate) properties: Vec<&'r [u8]>,
    pub(crate) name: Cow<'r, [u8]>,
}

pub(crate) fn unknown_property(name: &[u8]) -> ReplyError {
    ReplyError::new(format!("Property `{}` not loaded nor in schema", excerpt(name)))
}

impl<'p> Pipeline<'p> {
    /// Prepares the steps for rows that start with `properties`. With `has_all_matches`, a JSON path
    /// returns all its matches. `seed` is for `RANDOM_SAMPLE`.
    ///
    /// # Errors
    /// An expression is invalid, a property is unknown, or a limit is exceeded.
    pub(crate) fn new(
        searcher: &'p Searcher<'p>,
        (properties, steps): (&[(&[u8], PropertyKind)], &'p Steps<'p>),
        has_all_matches: bool,
        seed: u64,
    ) -> Result<Self> {
        if steps.list.iter().filter(|it| matches!(it, Step::Group { .. })).count() > GROUPINGS_MAX {
            return Err(ReplyError::new(format!(
                "ERR there are more than {GROUPINGS_MAX} GROUPBY steps"
            )));
        }
        let (stages, columns, is_grouped, removed, results) = Default::default();
        let mut pipeline = Self {
            searcher,
            steps,
            stages,
            columns,
            is_grouped,
            uses_hidden_properties: false,
            has_all_matches,
            removed,
            results,
            first_stage: 0,
            part: None,
        };
        for (name, kind) in properties {
            pipeline.add_column(name, *kind)?;
        }
        steps.list.iter().try_for_each(|step| pipeline.add_step(step, seed))?;
        Ok(pipeline)
    }

    fn add_step(&mut self, step: &'p Step<'p>, seed: u64) -> Result<()> {
        let meter = self.searcher.meter();
        meter.allocate(STAGE_BYTES)?;
        let stage = match step {
            Step::Load(_) if self.is_grouped => {
                return Err(ReplyError::from_static(
                    "LOAD cannot be applied after projectors or reducers",
                ));
            }
            Step::Load(fields) => return fields.iter().try_for_each(|field| self.load(*field)),
            Step::Apply { expression, name } => {
                let expression = Expression::parse(expression, meter, &mut |it| self.column(it))?;
                Stage::Apply(self.explicit_column(name)?, expression)
            }
            Step::Filter(text) => {
                Stage::Filter(Expression::parse(text, meter, &mut |it| self.column(it))?)
            }
            Step::Group { properties, reductions } => {
                let mut resolve = |names: &[&[u8]]| -> Result<Vec<usize>> {
                    names.iter().map(|name| self.column(name)).collect()
                };
                let keys = resolve(properties)?;
                let reducers =
                    reductions.iter().map(|it| Ok((it.reducer, resolve(&it.properties)?)));
                let groups = Groups::new(keys, reducers.collect::<Result<_>>()?, seed);
                (self.columns, self.is_grouped) = (Vec::new(), true);
                for name in properties.iter().copied().chain(reductions.iter().map(|it| &*it.name))
                {
                    self.add_column(name, PropertyKind::Explicit)?;
                }
                Stage::Group(groups)
            }
            Step::Arrange(Arrangement { keys, offset, count }) => {
                let end = offset.saturating_add(count.unwrap_or(SORTED_ROWS));
                if !keys.is_empty() {
                    let columns = keys.iter().map(|(name, order)| Ok((self.column(name)?, *order)));
                    let sorter = Sorter::new(columns.collect::<Result<_>>()?, end);
                    self.stages.push(Stage::Sort(sorter));
                }
                Stage::Limit(*offset..end, 0)
            }
        };
        self.stages.push(stage);
        Ok(())
    }

    fn find_column(&self, name: &[u8]) -> Result<Option<usize>> {
        self.searcher.meter().spend(self.columns.len() * (16 + name.len()))?;
        Ok(self.columns.iter().position(|column| *column.0 == *name))
    }

    fn add_column(&mut self, name: &[u8], kind: PropertyKind) -> Result<usize> {
        if self.find_column(name)?.is_some() {
            return Err(ReplyError::new(format!(
                "Property `{}` specified more than once",
                excerpt(name)
            )));
        }
        if self.columns.len() == COLUMNS_MAX {
            return Err(ReplyError::new(format!(
                "ERR a row would have more than {COLUMNS_MAX} properties"
            )));
        }
        self.searcher.meter().allocate(2 * name.len())?;
        self.columns.push((name.into(), kind));
        Ok(self.columns.len() - 1)
    }

    /// Returns the column of a property that a step sets, and adds one if there is none.
    fn explicit_column(&mut self, name: &[u8]) -> Result<usize> {
        let Some(column) = self.find_column(name)? else {
            return self.add_column(name, PropertyKind::Explicit);
        };
        self.columns[column].1 = PropertyKind::Explicit;
        Ok(column)
    }

    /// Returns the column of a property that a step reads. A field of the schema is loaded on first
    /// use, and so is any field of a hash after `LOAD *`.
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(column) = self.find_column(name)? {
            self.uses_hidden_properties |= self.columns[column].1 == PropertyKind::Hidden;
            return Ok(column);
        }
        let schema = self.searcher.schema();
        let has_hash = self.steps.loads_all && !schema.is_on_json();
        let loader = match schema.field(name) {
            _ if self.is_grouped => return Err(unknown_property(name)),
            _ if has_hash || name == KEY => self.searcher.loader(name, false)?,
            Some((number, _)) => self.searcher.sort_loader(number)?,
            None => return Err(unknown_property(name)),
        };
        let column = self.add_column(name, PropertyKind::Implicit)?;
        self.add_loader(column, loader);
        Ok(column)
    }

    /// Handles a field of `LOAD`. A property that was loaded or computed before keeps its value.
    fn load(&mut self, NamedField { source, name }: NamedField<'_>) -> Result<()> {
        let is_new =
            self.find_column(name)?.is_none_or(|it| self.columns[it].1 == PropertyKind::Implicit);
        let column = self.explicit_column(name)?;
        if is_new {
            self.add_loader(column, self.searcher.loader(source, self.has_all_matches)?);
        }
        Ok(())
    }

    /// Consecutive loaders share a stage, so that a JSON document is parsed only once.
    fn add_loader(&mut self, column: usize, loader: FieldLoader<'p>) {
        if let Some(Stage::Load(columns, loaders)) = self.stages.last_mut() {
            columns.push(column);
            loaders.push(loader);
        } else {
            self.stages.push(Stage::Load(vec![column], vec![loader]));
        }
    }
}
