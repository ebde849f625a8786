//! Converts the value of one field into the form that an index keeps, and finds its terms.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::document::sortable_bits;
use super::schema::{Field, FieldFlags, FieldKind, Schema};
use super::source::Source;
use super::text::stem;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::types::geo::Point;
use crate::types::json::Node;
use crate::types::packed::{PackedIter, put_entry, put_length};

/// Marks a value that does not fit its field. No client sees this error.
const INVALID: ReplyError = ReplyError::from_static("a value does not fit its field");
/// A posting holds at most this much of its term.
pub(super) const TERM_BYTES_MAX: usize = 128;
/// The estimated memory of a term in a set, without its text.
const TERM_BYTES: usize = 40;
/// The work of splitting a text into words, per byte, and of stemming and sorting one term.
const WORK_PER_TEXT_BYTE: usize = 128;
const WORK_PER_TERM: usize = 4 * SEARCH;

impl Field {
    /// Returns the packed values of the field, and its vector if it has one.
    ///
    /// # Errors
    /// A value does not fit the field, or `meter` is exhausted.
    pub(super) fn read(
        &self,
        source: &Source<'_>,
        meter: &Meter<'_>,
    ) -> Result<(Vec<u8>, Option<Vec<f32>>)> {
        let mut reader = FieldReader { field: self, meter, values: Vec::new(), vector: None };
        reader.add_from(source).map(|()| (reader.values, reader.vector))
    }

    /// Returns the number of words in packed `values`, followed by their distinct terms as packed
    /// entries. Returns nothing if there are no values.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(super) fn terms(
        &self,
        values: &[u8],
        schema: &Schema,
        meter: &Meter<'_>,
    ) -> Result<Vec<u8>> {
        let (mut terms, mut stems, mut words) = (BTreeSet::new(), BTreeSet::new(), 0);
        let mut add = |term, is_stemmed: bool| -> Result<()> {
            let term = self.stored_term(term);
            if !self.is_searchable() {
                return Ok(());
            }
            meter.spend(WORK_PER_TERM)?;
            if !terms.contains(&term) {
                meter.allocate(TERM_BYTES + term.len())?;
                if let Some(stem) = is_stemmed.then(|| stem(&term)).filter(|it| *it != term) {
                    meter.allocate(TERM_BYTES + 2 * stem.len())?;
                    stems.insert(Cow::Owned(stem.into_owned()));
                }
                terms.insert(term);
            }
            Ok(())
        };
        for value in PackedIter::from_rank(values, 0) {
            match self.kind {
                FieldKind::Text { .. } if !value.is_empty() => {
                    meter.spend(WORK_PER_TEXT_BYTE * value.len())?;
                    for word in schema.stop_words.words(value) {
                        words += 1;
                        add(word, self.is_stemmed())?;
                    }
                }
                FieldKind::Tag { .. } => {
                    meter.spend(8 * value.len())?;
                    add(self.comparable(value), false)?;
                }
                FieldKind::Text { .. } | FieldKind::Numeric => add(value.into(), false)?,
                FieldKind::Geo | FieldKind::Vector(_) => {}
            }
        }
        let mut packed = Vec::new();
        if !values.is_empty() {
            put_length(&mut packed, words);
        }
        terms.union(&stems).for_each(|term| put_entry(&mut packed, term));
        Ok(packed)
    }

    /// Returns the form of a term in a posting, where a zero byte follows it. Words and tags that
    /// differ only in zero bytes or after [`TERM_BYTES_MAX`] bytes share their postings.
    pub(super) fn stored_term<'t>(&self, term: Cow<'t, [u8]>) -> Cow<'t, [u8]> {
        let is_plain = term.len() <= TERM_BYTES_MAX && !term.contains(&0);
        if is_plain || matches!(self.kind, FieldKind::Numeric) {
            return term;
        }
        term.iter().take(TERM_BYTES_MAX).map(|byte| 1.max(*byte)).collect()
    }
}

/// Collects the values of one field.
struct FieldReader<'w> {
    field: &'w Field,
    meter: &'w Meter<'w>,
    values: Vec<u8>,
    vector: Option<Vec<f32>>,
}

impl FieldReader<'_> {
    fn add_from(&mut self, source: &Source<'_>) -> Result<()> {
        if let (Some(path), Some(root)) = (&self.field.path, source.root(self.meter)?) {
            let matches = path.select(root, self.meter)?;
            return matches.iter().try_for_each(|it| self.add_node(it.node, true));
        }
        let value = source.hash_field(&self.field.identifier, self.meter)?;
        value.map_or(Ok(()), |bytes| self.add_bytes(bytes))
    }

    fn push(&mut self, value: &[u8]) -> Result<()> {
        self.meter.allocate(2 * (value.len() + 4))?;
        put_entry(&mut self.values, value);
        Ok(())
    }

    fn push_number(&mut self, number: Option<f64>) -> Result<()> {
        self.push(&sortable_bits(number.ok_or(INVALID)?).to_be_bytes())
    }

    /// A field has at most one vector.
    fn push_vector(&mut self, vector: Option<Vec<f32>>) -> Result<()> {
        self.vector.replace(vector.ok_or(INVALID)?).map_or_else(|| self.push(b""), |_| Err(INVALID))
    }

    /// Adds the value of a hash field, or a JSON string.
    fn add_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.meter.spend(8 * bytes.len())?;
        let keeps_empty = self.field.flags.contains(FieldFlags::INDEXEMPTY);
        match &self.field.kind {
            FieldKind::Text { .. } => self.push(bytes),
            FieldKind::Tag { separator } => {
                let tags = bytes.split(|byte| Some(*byte) == *separator).map(<[u8]>::trim_ascii);
                tags.filter(|tag| keeps_empty || !tag.is_empty()).try_for_each(|tag| self.push(tag))
            }
            FieldKind::Numeric => self.push_number(parse_double(bytes)),
            FieldKind::Geo => {
                let parts =
                    bytes.split(|byte| matches!(byte, b',' | b' ')).filter(|it| !it.is_empty());
                let numbers: Vec<_> = parts.take(3).map(parse_double).collect();
                let [Some(longitude), Some(latitude)] = numbers[..] else { return Err(INVALID) };
                Point::new(longitude, latitude).ok_or(INVALID)?;
                self.push(
                    [longitude, latitude].map(|it| sortable_bits(it).to_be_bytes()).as_flattened(),
                )
            }
            FieldKind::Vector(field) => self.push_vector(field.space.decode(bytes)),
        }
    }

    /// Adds a JSON value. If `may_be_list` is set, an array stands for its elements.
    fn add_node(&mut self, node: &Node, may_be_list: bool) -> Result<()> {
        self.meter.spend(VISIT * (1 + node.len()))?;
        match (&self.field.kind, node) {
            (_, Node::Null) => Ok(()),
            (FieldKind::Vector(field), Node::Array(elements)) => {
                let components = elements.iter().map(|it| it.as_f64().map(|it| it as f32));
                self.push_vector(
                    components.collect::<Option<_>>().and_then(|it| field.space.prepare(it)),
                )
            }
            (_, Node::Array(elements)) if may_be_list => {
                elements.iter().try_for_each(|element| self.add_node(element, false))
            }
            (FieldKind::Numeric, _) => self.push_number(node.as_f64()),
            (FieldKind::Tag { .. }, Node::Bool(value)) => {
                self.push(if *value { b"true" } else { b"false" })
            }
            (
                FieldKind::Text { .. } | FieldKind::Tag { .. } | FieldKind::Geo,
                Node::String(text),
            ) => self.add_bytes(text.as_bytes()),
            _ => Err(INVALID),
        }
    }
}
