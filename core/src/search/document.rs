//! The values that an index keeps for one key. Queries are evaluated against them, and they tell
//! the index which postings to remove when the key changes.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::limits::UpdateLimits;
use super::schema::{Field, FieldFlags, FieldKind, Schema, VectorField};
use super::source::Source;
use super::text::lower_case;
use crate::base::cost::{EXCESS_MAX, VISIT};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::types::packed::{PackedIter, put_entry, size_of_entry, split_length};

/// The work that a JSON path may take: its share of a constant for the whole schema, plus an amount
/// per byte of the parsed document. A document that needs more is left out of the index.
const PATH_WORK: usize = 2 << 20;
const PATH_WORK_PER_BYTE: usize = 32;
/// The terms of a field whose value does not fit. Such a field has no values.
const INVALID_TERMS: &[u8] = &[0];

/// Decides whether to read a field from its key, given the number of the field and whether the old
/// content has it. A field that is not read stays as it is.
pub(super) type FieldChoice<'c> = &'c mut dyn FnMut(usize, bool) -> Result<bool>;

/// A key that an index covers.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) key: Rc<[u8]>,
    /// The revision at which the value was last written.
    pub(super) revision: u64,
    pub(super) expires_at: u64,
    /// The value of `revision` when `content` was built. It differs between replicas once that
    /// revision is committed.
    pub(super) content_revision: u64,
    pub(super) content: Content,
    /// The memory that is charged for the document and its postings, in bytes.
    pub(super) used_bytes: u64,
}

impl Document {
    /// Returns `None` if a value does not fit its field. No query finds such a key.
    pub(super) fn valid_content(&self) -> Option<&Content> {
        self.content.is_valid.then_some(&self.content)
    }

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
    ///
    /// A second entry per field follows, with the result of [`Field::terms`]. Removing or restoring a
    /// document therefore takes time in proportion to its memory, and never splits a text again.
    entries: Box<[u8]>,
    /// The components of all vectors, or nothing if there is none. A missing vector starts with NaN.
    vectors: Box<[f32]>,
    /// The number of words in all text fields.
    pub(super) word_count: u32,
    is_valid: bool,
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

/// One field of a [`Content`]. All parts are empty if the key lacks the field.
#[derive(Default, PartialEq)]
struct FieldContent<'c> {
    values: Cow<'c, [u8]>,
    terms: Cow<'c, [u8]>,
    vector: Option<Cow<'c, [f32]>>,
}

impl FieldContent<'_> {
    /// Reads the field again, and returns whether it has changed. A value whose work exceeds a limit
    /// counts as invalid.
    ///
    /// # Errors
    /// The memory budget is exceeded.
    fn update(
        &mut self,
        (schema, field): (&Schema, &Field),
        (source, read_work_max): (&Source<'_>, u64),
        limits: &UpdateLimits<'_>,
    ) -> Result<bool> {
        let read = || -> Result<Self> {
            let meter = Meter::with_limit(limits.budget, limits.work, read_work_max);
            let (values, vector) = field.read(source, &meter)?;
            let terms = if *self.values == values && !values.is_empty() {
                self.terms.clone()
            } else {
                field.terms(&values, schema, &limits.meter())?.into()
            };
            Ok(Self { values: values.into(), terms, vector: vector.map(Cow::Owned) })
        };
        let invalid = |_| Self { terms: INVALID_TERMS.into(), ..Self::default() };
        let new = limits.budget.temporarily(read).unwrap_or_else(invalid);
        if new == *self {
            return limits.budget.reserve(0).map(|()| false);
        }
        *self = new;
        limits
            .budget
            .reserve(self.entry_bytes() + self.vector.as_deref().map_or(0, size_of_val))?;
        Ok(true)
    }

    fn entry_bytes(&self) -> usize {
        size_of_entry(self.values.len()) + size_of_entry(self.terms.len())
    }
}

impl Content {
    /// Returns the content after the chosen fields were read from `source`, or `None` if that changes
    /// nothing. The content of a new document starts as the default.
    ///
    /// # Errors
    /// The memory budget is exceeded, or `reads` fails.
    pub(super) fn updated(
        &self,
        schema: &Schema,
        source: &Source<'_>,
        limits: &UpdateLimits<'_>,
        reads: FieldChoice<'_>,
    ) -> Result<Option<Self>> {
        limits.work.visit(schema.fields.len());
        let read_work_max = source.prepare(limits)?.map_or(EXCESS_MAX, |root| {
            let bytes = root.used_bytes();
            limits.work.add_bytes(bytes);
            EXCESS_MAX.min((PATH_WORK / schema.fields.len() + PATH_WORK_PER_BYTE * bytes) as u64)
        });
        let (mut parts, mut has_changed) =
            (self.fields(schema).collect::<Vec<_>>(), self.entries.is_empty());
        for (number, (field, part)) in schema.fields.iter().zip(&mut parts).enumerate() {
            if reads(number, !part.terms.is_empty())? {
                has_changed |= part.update((schema, field), (source, read_work_max), limits)?;
            }
        }
        has_changed.then(|| Self::join(schema, &parts, limits)).transpose()
    }

    fn join(
        schema: &Schema,
        parts: &[FieldContent<'_>],
        limits: &UpdateLimits<'_>,
    ) -> Result<Self> {
        let has_vectors = parts.iter().any(|part| part.vector.is_some());
        let components = if has_vectors { schema.vector_components() } else { 0 };
        let length: usize = parts.iter().map(FieldContent::entry_bytes).sum();
        let bytes = length + size_of::<f32>() * components;
        limits.budget.reserve(bytes)?;
        limits.work.write(bytes);
        let (mut entries, mut vectors) =
            (Vec::with_capacity(length), alloc::vec![f32::NAN; components]);
        for (field, part) in schema.fields.iter().zip(parts) {
            put_entry(&mut entries, &part.values);
            if let Some((field, vector)) = field.vector().zip(part.vector.as_ref()) {
                vectors[field.offset..][..vector.len()].copy_from_slice(vector);
            }
        }
        parts.iter().for_each(|part| put_entry(&mut entries, &part.terms));
        let mut content =
            Self { entries: entries.into(), vectors: vectors.into(), ..Self::default() };
        content.summarize(schema);
        Ok(content)
    }

    fn summarize(&mut self, schema: &Schema) {
        let words = |part: FieldContent<'_>| split_length(&part.terms).map_or(0, |it| it.0 as u32);
        self.word_count = self.fields(schema).map(words).fold(0, u32::saturating_add);
        let is_valid = self.fields(schema).all(|it| it.values.is_empty() == it.terms.is_empty());
        self.is_valid = is_valid;
    }

    fn fields<'c>(&'c self, schema: &'c Schema) -> impl Iterator<Item = FieldContent<'c>> {
        let mut values = PackedIter::from_rank(&self.entries, 0);
        schema.fields.iter().zip(self.terms(schema)).map(move |(field, terms)| FieldContent {
            values: values.next().unwrap_or_default().into(),
            terms: terms.into(),
            vector: field.vector().and_then(|it| self.vector(it)).map(Cow::Borrowed),
        })
    }

    /// Returns the result of [`Field::terms`] for each field.
    pub(super) fn terms<'c>(&'c self, schema: &Schema) -> impl Iterator<Item = &'c [u8]> + use<'c> {
        let count = schema.fields.len();
        PackedIter::from_rank(&self.entries, count).chain(core::iter::repeat(&[][..])).take(count)
    }

    /// Removes the fields that are marked in `is_removed`, without allocating a second copy.
    pub(super) fn remove_fields(&mut self, schema: &Schema, is_removed: &[bool]) {
        let mut entries = core::mem::take(&mut self.entries).into_vec();
        let (mut read, mut written) = (0, 0);
        for is_removed in is_removed.iter().chain(is_removed) {
            let (length, _) = split_length(&entries[read..]).expect("each field has two entries");
            let size = size_of_entry(length);
            if *is_removed {
                entries[written] = 0;
                written += 1;
            } else {
                entries.copy_within(read..read + size, written);
                written += size;
            }
            read += size;
        }
        entries.truncate(written);
        self.entries = entries.into();
        for (field, _) in schema.fields.iter().zip(is_removed).filter(|(_, it)| **it) {
            if let Some(first) = field.vector().and_then(|it| self.vectors.get_mut(it.offset)) {
                *first = f32::NAN;
            }
        }
        if self.fields(schema).all(|part| part.vector.is_none()) {
            self.vectors = Box::default();
        }
        self.summarize(schema);
    }

    /// Returns the values of the field with this number.
    pub(super) fn values(&self, field: usize) -> PackedIter<'_> {
        PackedIter::from_rank(
            PackedIter::from_rank(&self.entries, field).next().unwrap_or_default(),
            0,
        )
    }

    /// Returns the work of calling [`Self::values`], which steps over all earlier fields.
    pub(super) const fn lookup_work(field: usize) -> usize {
        VISIT + 8 * field
    }

    pub(super) fn vector(&self, field: &VectorField) -> Option<&[f32]> {
        self.vector_slot(field).filter(|vector| !vector[0].is_nan())
    }

    /// Like [`Self::vector`], but does not read the vector to see whether it is missing.
    pub(super) fn vector_slot(&self, field: &VectorField) -> Option<&[f32]> {
        self.vectors.get(field.offset..field.offset + field.space.dimensions)
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.entries.len() + size_of_val(&*self.vectors)
    }
}

/// Returns the terms in a result of [`Field::terms`].
pub(super) fn unpack_terms(packed: &[u8]) -> PackedIter<'_> {
    PackedIter::from_rank(split_length(packed).unwrap_or_default().1, 0)
}

impl Field {
    pub(super) const fn vector(&self) -> Option<&VectorField> {
        if let FieldKind::Vector(vector) = &self.kind { Some(vector) } else { None }
    }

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
