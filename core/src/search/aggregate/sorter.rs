//! Keeps the first rows in the order of some of their values.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Row;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::search::scalar::Scalar;

/// The estimated memory of a row in the map, and of one of its sort keys, without the values.
const ROW_BYTES: usize = 128;
const KEY_BYTES: usize = 32;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Ascending(Scalar),
    Descending(Reverse<Scalar>),
    /// Comes last in both directions.
    Missing,
}

/// The first rows of those that were added.
pub(crate) struct Sorter {
    /// The columns to sort by, each with whether its order is descending.
    columns: Vec<(usize, bool)>,
    count: usize,
    /// The second part of a key is the position of the row among equal ones.
    rows: BTreeMap<(Vec<SortKey>, i64), Row>,
    added: i64,
}

impl Sorter {
    pub(crate) const fn new(columns: Vec<(usize, bool)>, count: usize) -> Self {
        Self { columns, count, rows: BTreeMap::new(), added: 0 }
    }

    fn bytes_of(&self, row: &Row) -> usize {
        ROW_BYTES + KEY_BYTES * self.columns.len() + row.used_bytes()
    }

    /// Adds a row, and reserves its memory for as long as it is kept. As in RediSearch, equal keys
    /// come in the direction of the last column.
    pub(crate) fn add(&mut self, row: Row, meter: &Meter<'_>) -> Result<()> {
        let key_bytes: usize = self.columns.iter().map(|it| row.cells[it.0].used_bytes()).sum();
        meter.spend((VISIT + key_bytes) * (4 + (self.rows.len() + 1).ilog2() as usize))?;
        meter.allocate(self.bytes_of(&row))?;
        let keys = self.columns.iter().map(|&(column, is_descending)| match &row.cells[column] {
            value if value.is_missing() => SortKey::Missing,
            value if is_descending => SortKey::Descending(Reverse(value.clone())),
            value => SortKey::Ascending(value.clone()),
        });
        let is_reversed = row.document.is_some() && self.columns.last().is_some_and(|it| it.1);
        self.added += if is_reversed { -1 } else { 1 };
        self.rows.insert((keys.collect(), self.added), row);
        if self.rows.len() > self.count
            && let Some((_, last)) = self.rows.pop_last()
        {
            meter.release(self.bytes_of(&last));
        }
        Ok(())
    }

    /// Takes the first row, and releases its memory.
    pub(crate) fn pop(&mut self, meter: &Meter<'_>) -> Option<Row> {
        let (_, row) = self.rows.pop_first()?;
        meter.release(self.bytes_of(&row));
        Some(row)
    }
}
