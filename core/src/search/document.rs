//! The values that an index keeps for one key. Queries are evaluated against them, and they tell
//! the index which postings to remove when the key changes.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::schema::{Field, FieldFlags, FieldKind, Schema, VectorField};
use super::source::Source;
use super::text::{lower_case, stem};
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::types::geo::Point;
use crate::types::json::Node;
use crate::types::packed::{PackedIter, put_entry};

/// Marks a value that does not fit its field. No client sees this error.
const INVALID: ReplyError = ReplyError::from_static("a value does not fit its field");

/// A key that an index covers.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) key: Rc<[u8]>,
    /// The revision at which the value was last written.
    pub(super) revision: u64,
    pub(super) expires_at: u64,
    /// `None` if a value does not fit its field. No query finds such a key.
    pub(super) content: Option<Content>,
    /// The memory that is charged for the document and its postings, in bytes.
    pub(super) used_bytes: u64,
}

impl Document {
    /// Breaks ties between results: the key that was written first comes first, as in RediSearch.
    pub(crate) fn order(&self) -> (u64, &[u8]) {
        (self.revision, &self.key)
    }
}

/// The indexed fields of a key.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// One packed entry per field, which holds that field's values as packed entries. A number is
    /// encoded by [`sortable_bits`], a point as two such numbers, and a vector as an empty value.
    values: Box<[u8]>,
    /// The components of all vectors, or nothing if there is none. A missing vector is all NaN.
    vectors: Box<[f32]>,
    /// The number of words in all text fields.
    pub(super) word_count: usize,
}

/// Maps a double to an integer with the same order. Both zeros are equal.
pub(super) fn sortable_bits(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Reads an integer that [`sortable_bits`] has returned from the start of a value.
pub(super) fn stored_bits(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The inverse of [`sortable_bits`], for the start of a value.
pub(super) fn stored_number(value: &[u8]) -> f64 {
    let bits = stored_bits(value);
    f64::from_bits(if bits >> 63 == 1 { bits ^ 1 << 63 } else { !bits })
}

impl Content {
    /// Reads the fields of a schema from a key's value. Also returns whether every value fits its
    /// field. The other values are left out.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(super) fn extract(
        schema: &Schema,
        source: &Source<'_>,
        meter: &Meter<'_>,
    ) -> Result<(Self, bool)> {
        let (mut values, mut vectors, mut word_count) = (Vec::new(), Vec::new(), 0);
        let mut is_valid = true;
        for field in &schema.fields {
            let mut writer = FieldWriter { field, meter, values: Vec::new(), vector: None };
            match writer.add_from(source) {
                Err(error) if error == INVALID => is_valid = false,
                outcome => outcome?,
            }
            if let (FieldKind::Vector(VectorField { offset, .. }), Some(vector)) =
                (&field.kind, writer.vector)
            {
                if vectors.is_empty() {
                    meter.allocate(size_of::<f32>() * schema.vector_components())?;
                    vectors = alloc::vec![f32::NAN; schema.vector_components()];
                }
                vectors[*offset..][..vector.len()].copy_from_slice(&vector);
            }
            if let FieldKind::Text { .. } = field.kind {
                let texts = PackedIter::from_rank(&writer.values, 0);
                word_count += texts.flat_map(|text| schema.stop_words.words(text)).count();
            }
            put_entry(&mut values, &writer.values);
        }
        Ok((Self { values: values.into(), vectors: vectors.into(), word_count }, is_valid))
    }

    /// Returns the values of the field with this number.
    pub(super) fn values(&self, field: usize) -> PackedIter<'_> {
        PackedIter::from_rank(
            PackedIter::from_rank(&self.values, field).next().unwrap_or_default(),
            0,
        )
    }

    /// Returns the work of calling [`Self::values`], which steps over all earlier fields.
    pub(super) const fn lookup_work(field: usize) -> usize {
        VISIT + 8 * field
    }

    /// Returns the number of searchable words and other values. Each needs about one posting.
    pub(super) fn term_count(&self, schema: &Schema) -> usize {
        let count = |(field, values): (&Field, &[u8])| {
            let values = PackedIter::from_rank(values, 0);
            match field.kind {
                _ if !field.is_searchable() => 0,
                FieldKind::Text { .. } => {
                    values.map(|text| schema.stop_words.words(text).count().max(1)).sum()
                }
                _ => values.count(),
            }
        };
        schema.fields.iter().zip(PackedIter::from_rank(&self.values, 0)).map(count).sum()
    }

    pub(super) fn vector(&self, field: &VectorField) -> Option<&[f32]> {
        self.vector_slot(field).filter(|vector| !vector[0].is_nan())
    }

    /// Like [`Self::vector`], but does not read the vector to see whether it is missing.
    pub(super) fn vector_slot(&self, field: &VectorField) -> Option<&[f32]> {
        self.vectors.get(field.offset..field.offset + field.space.dimensions)
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.values.len() + size_of_val(&*self.vectors)
    }

    /// Returns whether both contents have the same postings.
    pub(super) fn has_terms_of(&self, other: &Self) -> bool {
        self.values == other.values
    }

    /// Calls `visit` with the number of a field and a term, for each term under which the document
    /// must be found. A term may repeat.
    pub(super) fn for_each_term(
        &self,
        schema: &Schema,
        visit: &mut dyn FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let fields = schema.fields.iter().zip(PackedIter::from_rank(&self.values, 0)).enumerate();
        for (number, (field, values)) in fields.filter(|(_, (field, _))| field.is_searchable()) {
            for value in PackedIter::from_rank(values, 0) {
                match field.kind {
                    FieldKind::Text { .. } if value.is_empty() => visit(number, value)?,
                    FieldKind::Text { .. } => {
                        for word in schema.stop_words.words(value) {
                            visit(number, &word)?;
                            let stem =
                                if field.is_stemmed() { stem(&word) } else { Cow::from(&*word) };
                            if stem != word {
                                visit(number, &stem)?;
                            }
                        }
                    }
                    FieldKind::Tag { .. } => visit(number, &field.comparable(value))?,
                    FieldKind::Numeric => visit(number, value)?,
                    FieldKind::Geo | FieldKind::Vector(_) => {}
                }
            }
        }
        Ok(())
    }
}

impl Field {
    pub(super) const fn is_searchable(&self) -> bool {
        !self.flags.contains(FieldFlags::NOINDEX)
    }

    pub(super) const fn is_stemmed(&self) -> bool {
        !self.flags.contains(FieldFlags::NOSTEM)
    }

    /// Returns the form in which a tag is compared.
    pub(super) fn comparable<'t>(&self, tag: &'t [u8]) -> Cow<'t, [u8]> {
        if self.flags.contains(FieldFlags::CASESENSITIVE) { tag.into() } else { lower_case(tag) }
    }
}

/// Collects the values of one field.
struct FieldWriter<'w> {
    field: &'w Field,
    meter: &'w Meter<'w>,
    values: Vec<u8>,
    vector: Option<Vec<f32>>,
}

impl FieldWriter<'_> {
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
            FieldKind::Text { .. } => {
                // Splitting the text into words and stemming them.
                self.meter.spend(128 * bytes.len()).and_then(|()| self.push(bytes))
            }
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
