//! The steps of FT.AGGREGATE and FT.HYBRID. Each match becomes a row, and passes through the steps
//! on its own. Only grouping and sorting hold anything back until all rows have arrived.

mod groups;
mod plan;
mod sorter;

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;

pub(crate) use groups::Reducer;
pub(crate) use plan::{Arrangement, NamedField, Reduction, Step, Steps, unknown_property};
pub(crate) use sorter::Sorter;

use groups::Groups;

use super::execute::fields::FieldLoader;
use super::execute::{Access, Searcher};
use super::expression::Expression;
use super::index::DocumentId;
use super::rows::{ResultRow, ResultRows};
use super::scalar::Scalar;
use crate::base::cost::VISIT;
use crate::base::error::Result;

/// A match or a group, with one value for each property that it has so far.
pub(crate) struct Row {
    /// `None` for a group.
    pub(crate) document: Option<DocumentId>,
    pub(crate) cells: Vec<Scalar>,
}

impl Row {
    fn set(&mut self, column: usize, value: Scalar) {
        self.cells.resize(self.cells.len().max(column + 1), Scalar::Missing);
        self.cells[column] = value;
    }
}

/// Where the values of a property come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PropertyKind {
    /// The query, or a step that names the property.
    Explicit,
    /// A field that a step uses without `LOAD`.
    Implicit,
    /// The query. The reply has the property only if `LOAD` names it.
    Hidden,
}

/// A step whose properties are resolved to columns.
enum Stage<'p> {
    Load(Vec<usize>, Vec<FieldLoader<'p>>),
    Apply(usize, Expression),
    Filter(Expression),
    Group(Groups),
    Sort(Sorter),
    /// The positions of the rows that pass, and the number of rows that have arrived.
    Limit(Range<usize>, usize),
}

/// Runs the steps of one command.
pub(crate) struct Pipeline<'p> {
    searcher: &'p Searcher<'p>,
    steps: &'p Steps<'p>,
    stages: Vec<Stage<'p>>,
    /// The properties after the last stage.
    columns: Vec<(Rc<[u8]>, PropertyKind)>,
    is_grouped: bool,
    uses_hidden_properties: bool,
    has_all_matches: bool,
    /// The number of rows that the filters since the last grouping have removed.
    removed: usize,
    results: ResultRows,
}

impl Pipeline<'_> {
    /// Returns whether a step reads a property whose kind is [`PropertyKind::Hidden`].
    pub(crate) const fn uses_hidden_properties(&self) -> bool {
        self.uses_hidden_properties
    }

    /// Adds a match, with a value for each of the first properties. Returns false if further
    /// matches cannot change the result.
    pub(crate) async fn add(&mut self, id: DocumentId, cells: Vec<Scalar>) -> Result<bool> {
        self.run(0, Row { document: Some(id), cells }).await?;
        let first = self.stages.iter().find(|it| !matches!(it, Stage::Load(..) | Stage::Apply(..)));
        Ok(!matches!(first, Some(Stage::Limit(kept, arrived)) if *arrived >= kept.end))
    }

    /// Returns the number of rows without `LIMIT`, given the number of matches, and the results.
    pub(crate) async fn finish(mut self, mut total: usize) -> Result<(usize, ResultRows)> {
        for position in 0..self.stages.len() {
            if let Stage::Group(groups) = &self.stages[position] {
                (total, self.removed) = (groups.len(), 0);
            }
            while let Some(row) = match &mut self.stages[position] {
                Stage::Group(groups) => groups.pop(self.searcher.meter()),
                Stage::Sort(sorter) => sorter.pop(self.searcher.meter()),
                _ => None,
            } {
                self.run(position + 1, row).await?;
            }
        }
        Ok((total - self.removed, self.results))
    }

    /// Passes a row through the stages from `first` on, until one keeps it or drops it.
    async fn run(&mut self, first: usize, mut row: Row) -> Result<()> {
        let (searcher, meter) = (self.searcher, self.searcher.meter());
        let reserved = meter.reserved();
        let release_row = || meter.release_to(reserved);
        meter.allocate(Scalar::total_bytes(&row.cells))?;
        for stage in &mut self.stages[first..] {
            searcher.spend(VISIT).await?;
            let passes = match stage {
                Stage::Load(columns, loaders) => {
                    let id = row.document.expect("fields are loaded before the first grouping");
                    let values = searcher.load(id, loaders, Access::Examined).await?;
                    columns.iter().zip(values).for_each(|(column, value)| row.set(*column, value));
                    true
                }
                Stage::Apply(column, expression) => {
                    row.set(*column, expression.evaluate(&row.cells, meter)?);
                    true
                }
                Stage::Filter(expression) => {
                    let passes = expression.evaluate(&row.cells, meter)?.is_true();
                    self.removed += usize::from(!passes);
                    passes
                }
                Stage::Limit(kept, arrived) => {
                    kept.contains(&core::mem::replace(arrived, *arrived + 1))
                }
                Stage::Group(groups) => {
                    release_row();
                    return groups.add(&row.cells, searcher).await;
                }
                Stage::Sort(sorter) => {
                    release_row();
                    return sorter.add(row, meter);
                }
            };
            if !passes {
                release_row();
                return Ok(());
            }
        }
        let result = self.result(row).await?;
        release_row();
        let is_held = self.steps.page_rows.is_some_and(|page| self.results.len() >= page);
        self.results.push(result, is_held, meter)
    }

    async fn result(&self, Row { document, cells }: Row) -> Result<ResultRow> {
        self.searcher.spend(VISIT * (1 + cells.len())).await?;
        let mut all = Vec::new();
        match document {
            Some(id) if self.steps.loads_all => {
                all = self.searcher.load_all(id, self.has_all_matches).await?;
            }
            Some(id) => self.searcher.record_use(id).await?,
            None => {}
        }
        let mut properties = Vec::new();
        for ((name, kind), value) in self.columns.iter().zip(cells) {
            // `LOAD *` returns a field as the key has it, even if a step has used it.
            self.searcher.meter().spend(all.len() * (8 + name.len()))?;
            let stored = all.iter().find(|it| *kind == PropertyKind::Implicit && it.0 == *name);
            if *kind != PropertyKind::Hidden {
                properties.push(stored.cloned().unwrap_or_else(|| (Rc::clone(name), value)));
            }
        }
        properties.extend(all);
        Ok(ResultRow { fields: Some(self.searcher.printed(properties)?), ..ResultRow::default() })
    }
}
