//! The part of a search's results that one shard sends to the gateway, which merges all parts.
//! Unlike a reply, a part keeps the types of its values, because the gateway sorts and computes
//! with them.
//!
//! ```text
//! part    = (cells · fetched)* · total u64 · range* · ranges u16 · definition u64 · format u8
//! range   = first slot u16 · end slot u16
//! cells   = fetched = a list of values
//! value   = type u8 · nothing, or a double, or length · bytes, or count · value*
//! ```
//!
//! Lengths and counts are varints, and all other numbers are little-endian.

use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use super::aggregate::{Row, Sorter};
use super::execute::Searcher;
use super::scalar::Scalar;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::SLOTS;
use crate::base::meter::Meter;
use crate::types::packed::{put_length, split_length};

/// Raise this with any change to the rows of a part, because shards are upgraded one by one.
const FORMAT: u8 = 1;

const NULL: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;
const LIST: u8 = 3;
const RETURNED_AS: u8 = 4;
const MISSING: u8 = 5;
/// Lists are nested less deeply than this, because JSON documents are.
const DEPTH_MAX: usize = 512;

pub(crate) const INVALID_PART: ReplyError = ReplyError::from_static(
    "ERR another shard has sent invalid search results. Run the same release on all shards",
);
const INCOMPLETE: ReplyError = ReplyError::from_static(
    "TRYAGAIN slots have moved between the shards during every attempt of the search. Send it again",
);
const DEFINITIONS_DIFFER: ReplyError = ReplyError::from_static(
    "TRYAGAIN a change to the index has not reached all shards yet. Send the search again",
);

/// What a part covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Coverage {
    pub(crate) slots: Vec<Range<u16>>,
    /// A hash of the name and the definition of the index.
    pub(crate) definition: u64,
}

impl Coverage {
    /// Completes the bytes from [`PartWriter::finish`].
    pub(crate) fn append_to(&self, part: &mut Vec<u8>) {
        let bounds = self.slots.iter().flat_map(|slots| [slots.start, slots.end]);
        part.extend(bounds.chain([self.slots.len() as u16]).flat_map(u16::to_le_bytes));
        part.extend(self.definition.to_le_bytes());
        part.push(FORMAT);
    }
}

/// Encodes the rows of a part.
#[derive(Default)]
pub(crate) struct PartWriter(Vec<u8>);

impl PartWriter {
    /// Appends a row, and reserves its memory.
    pub(crate) fn push(&mut self, row: &Row, meter: &Meter<'_>) -> Result<()> {
        let lists = [&row.cells, &row.fetched];
        // An encoded value is smaller than its estimated memory.
        let bytes: usize = lists.iter().map(|list| Scalar::total_bytes(list)).sum();
        meter.spend(bytes)?;
        if self.0.capacity() - self.0.len() < bytes {
            let more = bytes.max(self.0.capacity() / 4);
            meter.reserve(more)?;
            self.0.reserve_exact(self.0.capacity() - self.0.len() + more);
        }
        lists.into_iter().for_each(|list| self.list(list));
        Ok(())
    }

    /// Returns the rows, followed by the number of matches that they were chosen from.
    pub(crate) fn finish(mut self, total: usize) -> Vec<u8> {
        self.0.reserve_exact(3 * size_of::<u64>());
        self.0.extend((total as u64).to_le_bytes());
        self.0
    }

    fn list(&mut self, values: &[Scalar]) {
        put_length(&mut self.0, values.len());
        values.iter().for_each(|value| self.value(value));
    }

    fn value(&mut self, value: &Scalar) {
        match value {
            Scalar::Null => self.0.push(NULL),
            Scalar::Missing => self.0.push(MISSING),
            Scalar::Number(number) => {
                self.0.push(NUMBER);
                self.0.extend(number.to_le_bytes());
            }
            Scalar::Text(text) => {
                self.0.push(TEXT);
                put_length(&mut self.0, text.len());
                self.0.extend_from_slice(text);
            }
            Scalar::List(elements) => {
                self.0.push(LIST);
                self.list(elements);
            }
            Scalar::ReturnedAs(pair) => {
                self.0.push(RETURNED_AS);
                self.list(&**pair);
            }
        }
    }
}

/// Decodes a part.
pub(crate) struct Part<'p> {
    /// The rows that have not been read.
    rows: &'p [u8],
    total: usize,
    coverage: Coverage,
}

impl<'p> Part<'p> {
    pub(crate) fn new(bytes: &'p [u8]) -> Result<Self> {
        let parse = || {
            let (rest, definition) = bytes.strip_suffix(&[FORMAT])?.split_last_chunk()?;
            let (rest, count) = rest.split_last_chunk()?;
            let length = 4 * usize::from(u16::from_le_bytes(*count));
            let (rest, ranges) = rest.split_at(rest.len().checked_sub(length)?);
            let (rows, total) = rest.split_last_chunk()?;
            let range =
                |[a, b, c, d]: &[u8; 4]| u16::from_le_bytes([*a, *b])..u16::from_le_bytes([*c, *d]);
            let slots = ranges.as_chunks().0.iter().map(range).collect();
            let coverage = Coverage { slots, definition: u64::from_le_bytes(*definition) };
            Some(Self { rows, total: u64::from_le_bytes(*total) as usize, coverage })
        };
        parse().ok_or(INVALID_PART)
    }

    /// Returns the next row. The caller must reserve its memory in order to keep it.
    pub(crate) fn next_row(&mut self, meter: &Meter<'_>) -> Result<Option<Row>> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        meter.temporarily(|| {
            let (cells, fetched) = (self.list(meter, 0)?, self.list(meter, 0)?);
            Ok(Some(Row { document: None, cells, fetched }))
        })
    }

    fn length(&mut self) -> Result<usize> {
        let length;
        (length, self.rows) = split_length(self.rows).ok_or(INVALID_PART)?;
        Some(length).filter(|it| *it <= self.rows.len()).ok_or(INVALID_PART)
    }

    fn bytes(&mut self, length: usize) -> Result<&'p [u8]> {
        self.rows.split_off(..length).ok_or(INVALID_PART)
    }

    fn list(&mut self, meter: &Meter<'_>, depth: usize) -> Result<Vec<Scalar>> {
        let count = self.length()?;
        meter.allocate(2 * size_of::<Scalar>() * count)?;
        (0..count).map(|_| self.value(meter, depth + 1)).collect()
    }

    fn value(&mut self, meter: &Meter<'_>, depth: usize) -> Result<Scalar> {
        Ok(match self.bytes(1)?[0] {
            _ if depth > DEPTH_MAX => return Err(INVALID_PART),
            NULL => Scalar::Null,
            MISSING => Scalar::Missing,
            NUMBER => {
                let bytes = self.bytes(size_of::<f64>())?.try_into().or(Err(INVALID_PART))?;
                Scalar::number(f64::from_le_bytes(bytes))
            }
            TEXT => {
                let length = self.length()?;
                Scalar::text(self.bytes(length)?, meter)?
            }
            LIST => Scalar::List(self.list(meter, depth)?.into()),
            RETURNED_AS => {
                let pair = self.list(meter, depth)?.try_into().or(Err(INVALID_PART))?;
                Scalar::ReturnedAs(Rc::new(pair))
            }
            _ => return Err(INVALID_PART),
        })
    }
}

/// Returns whether the parts of a search cover each slot exactly once. They do not if slots have
/// moved between the times at which two shards were searched.
pub fn covers_all_slots(parts: &[Vec<u8>]) -> bool {
    let parts = parts.iter().filter_map(|part| Part::new(part).ok());
    let mut ranges: Vec<_> = parts.flat_map(|part| part.coverage.slots).collect();
    ranges.sort_unstable_by_key(|slots| slots.start);
    let end = ranges.iter().try_fold(0, |end, slots| (slots.start == end).then_some(slots.end));
    end == Some(SLOTS as u16) || is_injected(Canary::SearchIgnoresSlots)
}

/// Checks that the parts cover each slot once, and come from the index with this
/// [`Coverage::definition`].
pub(crate) fn check_coverage(parts: &[Vec<u8>], definition: u64) -> Result<()> {
    for part in parts {
        if Part::new(part)?.coverage.definition != definition {
            return Err(DEFINITIONS_DIFFER);
        }
    }
    if covers_all_slots(parts) { Ok(()) } else { Err(INCOMPLETE) }
}

/// The rows of all parts.
pub(crate) struct MergedRows<'p> {
    searcher: &'p Searcher<'p>,
    /// The parts that have more rows, in reverse order.
    parts: Vec<Part<'p>>,
    /// For `KNN`, the nearest rows that have not been returned.
    nearest: Option<Sorter>,
    total: usize,
}

impl<'p> MergedRows<'p> {
    /// If `nearest` is given, each row starts with its distance. Only that many of the nearest rows
    /// are then returned, in order and without that cell.
    pub(crate) async fn new(
        searcher: &'p Searcher<'p>,
        parts: &'p [Vec<u8>],
        nearest: Option<usize>,
    ) -> Result<Self> {
        let parts: Vec<_> = parts.iter().rev().map(|it| Part::new(it)).collect::<Result<_>>()?;
        let total =
            parts.iter().map(|it| it.total).sum::<usize>().min(nearest.unwrap_or(usize::MAX));
        let mut rows = Self { searcher, parts, nearest: None, total };
        if let Some(count) = nearest {
            let mut sorter = Sorter::new(vec![(0, false)], count);
            while let Some(row) = rows.next().await? {
                sorter.add(row, searcher.meter())?;
            }
            rows.nearest = Some(sorter);
        }
        Ok(rows)
    }

    /// Returns the number of matches on all shards.
    pub(crate) const fn total(&self) -> usize {
        self.total
    }

    /// Returns the next row. The caller must reserve its memory in order to keep it.
    pub(crate) async fn next(&mut self) -> Result<Option<Row>> {
        self.searcher.spend(VISIT).await?;
        if let Some(sorter) = &mut self.nearest {
            let mut row = sorter.pop(self.searcher.meter());
            row.iter_mut().for_each(|row| drop(row.cells.remove(0)));
            return Ok(row);
        }
        while let Some(part) = self.parts.last_mut() {
            if let Some(row) = part.next_row(self.searcher.meter())? {
                return Ok(Some(row));
            }
            self.parts.pop();
        }
        Ok(None)
    }
}
