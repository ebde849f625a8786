//! `GROUPBY` and its reducers. A group keeps only what its reducers need, and not its rows.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::Row;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::rng::Rng;
use crate::search::execute::Searcher;
use crate::search::scalar::Scalar;

/// The estimated memory of a group, of the state of one reducer, and of an element in a set.
const GROUP_BYTES: usize = 128;
const STATE_BYTES: usize = 112;
const ELEMENT_BYTES: usize = 24;
/// The memory of the first node of a set.
const SET_BYTES: usize = 288;
/// Below this many values, RediSearch's estimate of a quantile follows a fixed rule.
const QUANTILE_RESOLUTION: usize = 500;

/// The function of a `REDUCE`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Reducer {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    /// Of a sample, and so with n - 1 degrees of freedom.
    StandardDeviation,
    Quantile(f64),
    /// The distinct values.
    ToList,
    /// A second property, if there is one, decides which row is first.
    FirstValue {
        is_descending: bool,
    },
    RandomSample(usize),
}

/// The state of one reducer for one group. Each reducer uses only some of the fields.
#[derive(Clone, Default)]
struct State {
    count: u64,
    /// A sum, an extreme or a mean.
    number: f64,
    /// The sum of the squared differences from the mean (Welford, 1962).
    squares: f64,
    numbers: Vec<f64>,
    values: Vec<Scalar>,
    distinct: BTreeSet<Scalar>,
    /// The memory of the three collections, in bytes.
    bytes: usize,
}

impl State {
    fn reserve(&mut self, added: usize, removed: usize, meter: &Meter<'_>) -> Result<()> {
        meter.allocate(added)?;
        meter.release(removed);
        self.bytes = self.bytes + added - removed;
        Ok(())
    }

    /// Stores a value at a position of `values`, or directly after the last one.
    fn store(&mut self, position: usize, value: &Scalar, meter: &Meter<'_>) -> Result<()> {
        let bytes = |it: &Scalar| ELEMENT_BYTES + it.used_bytes();
        self.reserve(bytes(value), self.values.get(position).map_or(0, bytes), meter)?;
        self.values.resize(self.values.len().max(position + 1), Scalar::Missing);
        self.values[position] = value.clone();
        Ok(())
    }

    fn add_distinct(&mut self, value: &Scalar, meter: &Meter<'_>) -> Result<()> {
        meter.spend(2 * SEARCH)?;
        let first = if self.distinct.is_empty() { SET_BYTES } else { 0 };
        if !value.is_missing() && self.distinct.insert(value.clone()) {
            self.reserve(first + ELEMENT_BYTES + value.used_bytes(), 0, meter)?;
        }
        Ok(())
    }

    fn add_number(&mut self, reducer: Reducer, number: f64, meter: &Meter<'_>) -> Result<()> {
        self.count += 1;
        match reducer {
            Reducer::Min | Reducer::Max if self.count == 1 => self.number = number,
            Reducer::Min => self.number = self.number.min(number),
            Reducer::Max => self.number = self.number.max(number),
            Reducer::StandardDeviation => {
                let difference = number - self.number;
                self.number += difference / self.count as f64;
                self.squares += difference * (number - self.number);
            }
            Reducer::Quantile(_) => {
                self.reserve(2 * size_of::<f64>(), 0, meter)?;
                self.numbers.push(number);
            }
            _ => self.number += number,
        }
        Ok(())
    }

    /// Adds the value of a row. `order` is the value of the second property.
    fn add(
        &mut self,
        reducer: Reducer,
        [value, order]: [&Scalar; 2],
        rng: &mut Rng,
        meter: &Meter<'_>,
    ) -> Result<()> {
        meter.spend(4 * (value.used_bytes() + order.used_bytes()))?;
        let is_null = |it: &Scalar| matches!(it.plain(), Scalar::Null | Scalar::Missing);
        match reducer {
            Reducer::Count => self.count += 1,
            Reducer::CountDistinct if is_null(value) => {}
            Reducer::CountDistinct => self.add_distinct(value, meter)?,
            Reducer::ToList => {
                value.elements().iter().try_for_each(|it| self.add_distinct(it, meter))?;
            }
            Reducer::FirstValue { is_descending } => {
                let comes_before =
                    |best| is_null(best) || if is_descending { order > best } else { order < best };
                if self.values.get(1).is_none_or(|best| !is_null(order) && comes_before(best)) {
                    self.store(0, value, meter)?;
                    self.store(1, order, meter)?;
                }
            }
            Reducer::RandomSample(_) if value.is_missing() => {}
            // Reservoir sampling (Vitter, 1985).
            Reducer::RandomSample(size) => {
                self.count += 1;
                let position = if self.values.len() < size {
                    self.values.len()
                } else {
                    rng.below(self.count) as usize
                };
                if position < size {
                    self.store(position, value, meter)?;
                }
            }
            Reducer::StandardDeviation | Reducer::Quantile(_) => {
                let mut numbers = value.elements().iter().filter_map(Scalar::to_number);
                numbers.try_for_each(|number| self.add_number(reducer, number, meter))?;
            }
            Reducer::Sum | Reducer::Min | Reducer::Max | Reducer::Average => {
                value
                    .to_number()
                    .map_or(Ok(()), |number| self.add_number(reducer, number, meter))?;
            }
        }
        Ok(())
    }

    fn finish(mut self, reducer: Reducer) -> Scalar {
        let count = self.count as f64;
        Scalar::number(match (reducer, self.count) {
            (Reducer::ToList, _) => return Scalar::List(self.distinct.into_iter().collect()),
            (Reducer::RandomSample(_), _) => return Scalar::List(self.values.into()),
            (Reducer::FirstValue { .. }, _) => return or_null(self.values.first()),
            (Reducer::Count, _) => count,
            (Reducer::CountDistinct, _) => self.distinct.len() as f64,
            (Reducer::StandardDeviation, 0 | 1) => 0.0,
            (Reducer::StandardDeviation, _) => libm::sqrt(self.squares / (count - 1.0)),
            (Reducer::Min, 0) => f64::INFINITY,
            (Reducer::Max, 0) => f64::NEG_INFINITY,
            (_, 0) => f64::NAN,
            (Reducer::Sum | Reducer::Min | Reducer::Max, _) => self.number,
            (Reducer::Average, _) => self.number / count,
            (Reducer::Quantile(fraction), _) => {
                let (rank, length) = (libm::ceil(fraction * count) as usize, self.numbers.len());
                let rank = if length < QUANTILE_RESOLUTION { rank + rank / 100 } else { rank };
                *self.numbers.select_nth_unstable_by(rank.clamp(1, length) - 1, f64::total_cmp).1
            }
        })
    }
}

fn or_null(value: Option<&Scalar>) -> Scalar {
    value.filter(|it| !it.is_missing()).cloned().unwrap_or(Scalar::Null)
}

/// The groups of one `GROUPBY`.
pub(super) struct Groups {
    columns: Vec<usize>,
    /// Each reducer with the columns of its properties.
    reducers: Vec<(Reducer, Vec<usize>)>,
    states: BTreeMap<Vec<Scalar>, Vec<State>>,
    rng: Rng,
}

impl Groups {
    pub(super) const fn new(
        columns: Vec<usize>,
        reducers: Vec<(Reducer, Vec<usize>)>,
        seed: u64,
    ) -> Self {
        Self { columns, reducers, states: BTreeMap::new(), rng: Rng::seeded(seed) }
    }

    pub(super) fn len(&self) -> usize {
        self.states.len()
    }

    fn bytes_of(&self, key: &[Scalar]) -> usize {
        GROUP_BYTES + STATE_BYTES * self.reducers.len() + Scalar::total_bytes(key)
    }

    /// Adds a row to its group. With lists, it has one group for each combination of their elements.
    pub(super) async fn add(&mut self, cells: &[Scalar], searcher: &Searcher<'_>) -> Result<()> {
        let lengths = self.columns.iter().map(|column| cells[*column].elements().len().max(1));
        for mut combination in 0..lengths.fold(1, usize::saturating_mul) {
            let element = |column: &usize| {
                let elements = cells[*column].elements();
                let position = combination % elements.len().max(1);
                combination /= elements.len().max(1);
                or_null(elements.get(position))
            };
            let key: Vec<_> = self.columns.iter().map(element).collect();
            let (bytes, depth) = (self.bytes_of(&key), 2 + (self.len() + 1).ilog2() as usize);
            searcher.spend(depth * (VISIT + Scalar::total_bytes(&key))).await?;
            let entry = self.states.entry(key);
            if matches!(entry, Entry::Vacant(_)) {
                searcher.meter().allocate(bytes)?;
            }
            let states = entry.or_insert_with(|| vec![State::default(); self.reducers.len()]);
            for (state, (reducer, columns)) in states.iter_mut().zip(&self.reducers) {
                let values =
                    [0, 1].map(|it| columns.get(it).map_or(&Scalar::Missing, |it| &cells[*it]));
                state.add(*reducer, values, &mut self.rng, searcher.meter())?;
            }
        }
        Ok(())
    }

    /// Takes the first group, and releases its memory.
    pub(super) fn pop(&mut self, meter: &Meter<'_>) -> Option<Row> {
        let (mut cells, states) = self.states.pop_first()?;
        meter.release(self.bytes_of(&cells) + states.iter().map(|it| it.bytes).sum::<usize>());
        cells.extend(states.into_iter().zip(&self.reducers).map(|(state, it)| state.finish(it.0)));
        Some(Row::new(None, cells))
    }
}
