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
use super::parts::{INVALID_PART, PartWriter};
use super::rows::{ResultRow, ResultRows};
use super::scalar::Scalar;
use super::source::Property;
use crate::base::cost::VISIT;
use crate::base::error::Result;

/// A match or a group, with one value for each property that it has so far.
pub(crate) struct Row {
    /// `None` for a group, and for a match on another shard.
    pub(crate) document: Option<DocumentId>,
    pub(crate) cells: Vec<Scalar>,
    /// For a match on another shard, the values that later stages would read from its key. The next
    /// one comes last, and the names and values of `LOAD *` come first.
    pub(crate) fetched: Vec<Scalar>,
}

impl Row {
    pub(crate) const fn new(document: Option<DocumentId>, cells: Vec<Scalar>) -> Self {
        Self { document, cells, fetched: Vec::new() }
    }

    /// Returns the estimated memory of the values, in bytes.
    pub(crate) fn used_bytes(&self) -> usize {
        let fetched = if self.fetched.is_empty() { 0 } else { Scalar::total_bytes(&self.fetched) };
        Scalar::total_bytes(&self.cells) + fetched
    }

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
    /// The stage at which added rows start. The shards have run the earlier ones.
    first_stage: usize,
    part: Option<PartOutput<'p>>,
}

/// Where the rows of one shard go instead of the results.
struct PartOutput<'p> {
    writer: PartWriter,
    /// The loaders of the stages that the gateway runs.
    loaders: Vec<FieldLoader<'p>>,
}

impl Pipeline<'_> {
    /// Returns whether a step reads a property whose kind is [`PropertyKind::Hidden`].
    pub(crate) const fn uses_hidden_properties(&self) -> bool {
        self.uses_hidden_properties
    }

    /// Adds a match, with a value for each of the first properties. Returns false if further
    /// matches cannot change the result.
    pub(crate) async fn add(&mut self, id: DocumentId, cells: Vec<Scalar>) -> Result<bool> {
        self.add_row(Row::new(Some(id), cells)).await
    }

    /// Like [`Self::add`], for a match that may come from another shard.
    pub(crate) async fn add_row(&mut self, row: Row) -> Result<bool> {
        self.run(self.first_stage, row).await?;
        let first = self.stages[self.first_stage..]
            .iter()
            .find(|it| !matches!(it, Stage::Load(..) | Stage::Apply(..)));
        Ok(!matches!(first, Some(Stage::Limit(kept, arrived)) if *arrived >= kept.end))
    }

    /// Returns the first stage that needs the rows of all shards. With `chooses_matches`, that is
    /// the first of all, because the gateway decides which rows of the parts are matches.
    fn first_global_stage(&self, chooses_matches: bool) -> usize {
        let is_local = |stage: &&Stage<'_>| {
            !chooses_matches
                && matches!(stage, Stage::Load(..) | Stage::Apply(..) | Stage::Filter(_))
        };
        self.stages.iter().take_while(is_local).count()
    }

    /// Makes this the pipeline of one shard, which ends with [`Self::finish_part`]. A shard also
    /// applies a `SORTBY` and `LIMIT` that come next, and sends only the rows that can be kept.
    pub(crate) fn begin_part(&mut self, chooses_matches: bool) {
        let later = self.stages.split_off(self.first_global_stage(chooses_matches));
        let mut later = later.into_iter().peekable();
        if !chooses_matches {
            self.stages.extend(later.next_if(|it| matches!(it, Stage::Sort(_))));
            if let Some(Stage::Limit(kept, _)) = later.peek() {
                self.stages.push(Stage::Limit(0..kept.end, 0));
            }
        }
        let loaders =
            later.flat_map(|it| if let Stage::Load(_, all) = it { all } else { Vec::new() });
        self.part = Some(PartOutput { writer: PartWriter::default(), loaders: loaders.collect() });
    }

    /// Makes this the pipeline of the gateway, whose rows come from [`Self::finish_part`].
    pub(crate) fn begin_merge(&mut self, chooses_matches: bool) {
        self.first_stage = self.first_global_stage(chooses_matches);
    }

    /// Returns the part of this shard, given its number of matches.
    pub(crate) async fn finish_part(mut self, total: usize) -> Result<Vec<u8>> {
        let total = self.drain_stages(total).await?;
        Ok(self.part.expect("`begin_part` was called").writer.finish(total))
    }

    /// Returns the number of rows without `LIMIT`, given the number of matches, and the results.
    pub(crate) async fn finish(mut self, total: usize) -> Result<(usize, ResultRows)> {
        Ok((self.drain_stages(total).await?, self.results))
    }

    /// Passes on the rows that stages have held back. Returns the number of rows without `LIMIT`.
    async fn drain_stages(&mut self, mut total: usize) -> Result<usize> {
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
        Ok(total - self.removed)
    }

    /// Passes a row through the stages from `first` on, until one keeps it or drops it.
    async fn run(&mut self, first: usize, mut row: Row) -> Result<()> {
        let (searcher, meter) = (self.searcher, self.searcher.meter());
        let reserved = meter.reserved();
        let release_row = || meter.release_to(reserved);
        meter.allocate(row.used_bytes())?;
        for stage in &mut self.stages[first..] {
            searcher.spend(VISIT).await?;
            let passes = match stage {
                Stage::Load(columns, loaders) => {
                    let values = match row.document {
                        Some(id) => searcher.load(id, loaders, Access::Examined).await?,
                        None => columns
                            .iter()
                            .map(|_| row.fetched.pop().ok_or(INVALID_PART))
                            .collect::<Result<_>>()?,
                    };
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
        if let Some((part, id)) = self.part.as_ref().zip(row.document) {
            let loaded = searcher.load(id, &part.loaders, Access::Examined).await?;
            let all = if self.is_grouped { Vec::new() } else { self.returned_fields(id).await? };
            let all = all.into_iter().flat_map(|(name, value)| [Scalar::Text(name), value]);
            row.fetched = all.chain(loaded.into_iter().rev()).collect();
            release_row();
            return self.part.as_mut().map_or(Ok(()), |part| part.writer.push(&row, meter));
        }
        let result = self.result(row).await?;
        release_row();
        let is_held = self.steps.page_rows.is_some_and(|page| self.results.len() >= page);
        self.results.push(result, is_held, meter)
    }

    /// Counts the key of a returned row as used, and returns the fields of `LOAD *`.
    async fn returned_fields(&self, id: DocumentId) -> Result<Vec<Property>> {
        if self.steps.loads_all {
            return self.searcher.load_all(id, self.has_all_matches).await;
        }
        self.searcher.record_use(id).await.map(|()| Vec::new())
    }

    async fn result(&self, Row { document, cells, fetched }: Row) -> Result<ResultRow> {
        self.searcher.spend(VISIT * (1 + cells.len())).await?;
        let to_property =
            |[name, value]: &[Scalar; 2]| Some((name.as_text()?.into(), value.clone()));
        let all = match document {
            Some(id) => self.returned_fields(id).await?,
            None => fetched.as_chunks().0.iter().filter_map(to_property).collect(),
        };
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
