//! The rows that a search returns. They are stored encoded, so that a cursor can hold many.

use alloc::vec::Vec;

use super::scalar::Scalar;
use super::source::Property;
use crate::base::cost::SEARCH;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::types::Tree;
use crate::types::packed::{put_length, size_of_entry, split_length};

/// The estimated memory that a reply needs for a row, and for each name or value in it.
const ROW_BYTES: usize = 384;
const VALUE_BYTES: usize = 64;

/// An encoded value starts with one of these types in two bits, and its length in the others.
const ABSENT: usize = 0;
const NULL: usize = 1;
const TEXT: usize = 2;
const LIST: usize = 3;

/// One result of a search or an aggregation.
#[derive(Debug, Default)]
pub(crate) struct ResultRow {
    pub(crate) key: Option<Scalar>,
    pub(crate) score: Option<f64>,
    pub(crate) sort_key: Option<Scalar>,
    /// The values are results of [`Scalar::printed`].
    pub(crate) fields: Option<Vec<Property>>,
}

/// Receives the type and the length of a value, and the bytes of a text.
type ValueVisitor<'v> = &'v mut dyn FnMut(usize, usize, &[u8]);

impl ResultRow {
    fn visit(&self, visit: ValueVisitor<'_>) {
        visit_value(self.key.as_ref(), visit);
        match self.score {
            Some(score) => visit(TEXT, size_of::<f64>(), &score.to_le_bytes()),
            None => visit(ABSENT, 0, &[]),
        }
        visit_value(self.sort_key.as_ref(), visit);
        let Some(fields) = &self.fields else { return visit(ABSENT, 0, &[]) };
        visit(LIST, fields.len(), &[]);
        for (name, value) in fields {
            visit(TEXT, name.len(), name);
            visit_value(Some(value), visit);
        }
    }
}

fn visit_value(value: Option<&Scalar>, visit: ValueVisitor<'_>) {
    match value {
        None => visit(ABSENT, 0, &[]),
        Some(Scalar::Text(text)) => visit(TEXT, text.len(), text),
        Some(Scalar::List(elements)) => {
            visit(LIST, elements.len(), &[]);
            elements.iter().for_each(|it| visit_value(Some(it), visit));
        }
        Some(_) => visit(NULL, 0, &[]),
    }
}

/// Decodes one row.
struct RowReader<'r>(&'r [u8]);

impl<'r> RowReader<'r> {
    fn number(&mut self) -> usize {
        let number;
        (number, self.0) = split_length(self.0).expect("a row is complete");
        number
    }

    fn value(&mut self) -> Option<Reply<'r>> {
        let header = self.number();
        match (header & 3, header >> 2) {
            (ABSENT, _) => None,
            (NULL, _) => Some(Reply::Nil),
            (TEXT, length) => self.0.split_off(..length).map(Reply::bulk),
            (_, length) => Some(Reply::Array((0..length).map(|_| self.element()).collect())),
        }
    }

    fn element(&mut self) -> Reply<'r> {
        self.value().expect("an element is never absent")
    }

    fn score(&mut self) -> Option<Reply<'r>> {
        let length = self.number() >> 2;
        self.0.split_off(..length)?.try_into().ok().map(f64::from_le_bytes).map(Reply::Double)
    }

    fn fields(&mut self) -> Option<Reply<'r>> {
        let count = Some(self.number()).filter(|header| *header != ABSENT)? >> 2;
        Some(Reply::Map((0..count).map(|_| (self.element(), self.element())).collect()))
    }
}

/// A list of rows. Each starts with the number of its values.
#[derive(Debug, Default)]
pub(crate) struct ResultRows(Tree);

const fn stored_bytes(row: &[u8]) -> usize {
    Tree::estimated_bytes(size_of_entry(row.len()))
}

fn reply_bytes(row: &[u8]) -> usize {
    ROW_BYTES + VALUE_BYTES * RowReader(row).number().saturating_sub(1)
}

impl ResultRows {
    /// Appends a row and reserves its memory, with that of its reply unless a cursor will hold it.
    pub(crate) fn push(&mut self, row: ResultRow, is_held: bool, meter: &Meter<'_>) -> Result<()> {
        let (mut values, mut bytes) = (0, 0);
        row.visit(&mut |kind, _, text| {
            values += usize::from(kind != ABSENT);
            bytes += size_of::<u64>() + text.len();
        });
        meter.spend(SEARCH)?;
        meter.temporarily(|| meter.allocate(2 * bytes + VALUE_BYTES * values))?;
        let mut encoded = Vec::with_capacity(bytes);
        put_length(&mut encoded, values);
        row.visit(&mut |kind, length, text| {
            put_length(&mut encoded, length << 2 | kind);
            encoded.extend_from_slice(text);
        });
        drop(row);
        self.push_encoded(&encoded, is_held, meter)
    }

    /// Like [`Self::push`], for a row from [`Self::encoded`].
    pub(crate) fn push_encoded(
        &mut self,
        row: &[u8],
        is_held: bool,
        meter: &Meter<'_>,
    ) -> Result<()> {
        meter.allocate(if is_held { 0 } else { reply_bytes(row) })?;
        meter.reserve(stored_bytes(row)).map(|()| self.0.insert(self.len(), row))
    }

    /// Returns the rows in their stored form.
    pub(crate) fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter_from(0)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Estimates the memory of the first `count` rows, in bytes.
    pub(crate) fn stored_bytes(&self, count: usize) -> usize {
        self.0.iter_from(0).take(count).map(stored_bytes).sum()
    }

    /// Estimates the memory of a reply that borrows the first `count` rows, in bytes.
    pub(crate) fn reply_bytes(&self, count: usize) -> usize {
        self.0.iter_from(0).take(count).map(reply_bytes).sum()
    }

    /// Removes the first `count` rows, or all if there are fewer.
    pub(crate) fn remove(&mut self, count: usize) {
        self.0.remove_range(0, count.min(self.len()), &mut |_| {});
    }

    /// Returns the parts of each row, with their names in RESP3.
    pub(crate) fn replies(
        &self,
    ) -> impl Iterator<Item = impl Iterator<Item = (&'static str, Reply<'_>)>> {
        self.0.iter_from(0).map(RowReader).map(|mut row| {
            row.number();
            let parts = [
                ("id", row.value()),
                ("score", row.score()),
                ("sortkey", row.value()),
                ("extra_attributes", row.fields()),
            ];
            parts.into_iter().filter_map(|(name, part)| Some((name, part?)))
        })
    }
}
