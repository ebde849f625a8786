//! What an index keeps for one key. It tells the index which postings to remove when the key
//! changes, and gives queries the positions of words.

use alloc::rc::Rc;
use alloc::vec::Vec;

use super::WordId;
use crate::base::budget::reserved_in_advance;
use crate::base::cost::VISIT;
use crate::base::prefetch::prefetch_prefix;
use crate::search::schema::{Field, FieldKind, Schema};
use crate::types::packed::{PackedIter, put_entry, put_length, size_of_entry, split_length};

/// The estimated memory of a document without its key and its fields, in the index or in the undo list.
pub(super) const DOCUMENT_BYTES: usize = 112;
/// The estimated size of the header of a [`FieldContent`].
const HEADER_BYTES: usize = 6;
/// The estimated memory of a posting of a number, including its share of the tree.
const NUMBER_POSTING_BYTES: usize = 18;
/// The temporary memory that a change needs for each word, and for each distinct word.
const TEMPORARY_BYTES_PER_WORD: usize = 4;
pub(super) const TEMPORARY_BYTES_PER_POSTING: usize = 48;
/// A larger document is not defragmented, because 64 documents are copied at once.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// The encoding of a field whose value does not fit.
pub(super) const INVALID_FIELD: &[u8] = &[0];
/// The encoding of a field whose value exceeds a limit. The other fields still find the key.
pub(super) const SKIPPED_FIELD: &[u8] = &[1];
/// Stands between two values in the words of a field. No word has this id.
pub(super) const NEXT_VALUE: WordId = 0;
/// The distance between the words of two values (`MULTI_TEXT_SLOP` in RediSearch).
const VALUE_DISTANCE: i64 = 100;

/// Whether queries can find a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Searchable,
    /// A value does not fit its field.
    Invalid,
    /// The `FILTER` of the index rejects the key.
    Excluded,
}

/// The numbers about a document that affect its score.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Norms {
    /// The number of words in all text fields, each counted with the weight of its field.
    pub(crate) length: u32,
    /// The highest weighted frequency of a word or a stem.
    pub(crate) max_frequency: u32,
    /// The factor from `SCORE` or `SCORE_FIELD`.
    pub(crate) score: f32,
}

/// A key that an index covers. A clone shares the key and the fields.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    /// The key, one byte for the [`Status`], and one packed entry per field.
    bytes: Rc<[u8]>,
    key_length: u32,
    pub(super) norms: Norms,
    /// The revision at which the value was last written.
    pub(super) revision: u64,
    pub(super) expires_at: u64,
    /// The value of `revision` when `bytes` was built. It differs between replicas once that
    /// revision is committed.
    pub(super) content_revision: u64,
}

/// The key of a document, without a copy.
pub(crate) struct SharedKey(Rc<[u8]>, u32);

impl AsRef<[u8]> for SharedKey {
    fn as_ref(&self) -> &[u8] {
        &self.0[..self.1 as usize]
    }
}

/// What is kept of a removed document until its postings are freed. A deletion is not charged for
/// it, so it is smaller than the [`Document`] that it replaces.
#[derive(Clone, Debug)]
pub(super) struct RemovedDocument {
    bytes: Rc<[u8]>,
    key_length: u32,
    charge: u32,
}

impl RemovedDocument {
    /// `charge` is the memory that freeing the document returns, in bytes. It counts up to 4 GiB.
    pub(super) fn new(document: &Document, charge: usize) -> Self {
        let charge = charge.try_into().unwrap_or(u32::MAX);
        Self { bytes: Rc::clone(&document.bytes), key_length: document.key_length, charge }
    }

    pub(super) const fn charge(&self) -> usize {
        self.charge as usize
    }

    /// Returns the document without norms, revisions or a deadline.
    pub(super) fn into_document(self) -> Document {
        Document::from_bytes(self.bytes, self.key_length)
    }
}

/// The memory that is charged for a document, in bytes. The real size depends on the ids of its
/// words, so these are estimates from counts.
#[derive(Clone, Copy, Default)]
pub(super) struct Charge {
    pub(super) document: usize,
    pub(super) postings: usize,
    /// What it takes to sort the words of a field.
    pub(super) sorting: usize,
    /// What it takes to compute the [`Norms`].
    norms: usize,
}

impl Charge {
    /// Expiry cannot fail, so a large document holds the memory for changing it in reserve.
    pub(super) const fn total(self) -> usize {
        let temporary = 2 * self.document + self.sorting + self.norms;
        self.document + self.postings + reserved_in_advance(temporary)
    }

    pub(super) fn of<'f>(
        schema: &Schema,
        key: &[u8],
        fields: impl Iterator<Item = &'f [u8]>,
    ) -> Self {
        let document = DOCUMENT_BYTES + key.len() + schema.fields.len();
        let mut charge = Self { document, ..Self::default() };
        for (field, content) in schema.fields.iter().zip(fields.map(FieldContent::decode)) {
            let Some(content) = content else { continue };
            charge.document += content.stored_bytes(field);
            charge.postings += match &field.kind {
                FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                    charge.sorting = charge.sorting.max(TEMPORARY_BYTES_PER_WORD * content.count);
                    charge.norms += TEMPORARY_BYTES_PER_POSTING * content.postings;
                    // In English text, a posting takes 1.9 bytes, and 2.5 with its block and leaf.
                    content.postings * 11 / 4
                }
                FieldKind::Numeric | FieldKind::Geo => NUMBER_POSTING_BYTES * content.postings,
                FieldKind::Vector(vector) => vector.code_bytes(),
            };
        }
        charge
    }
}

impl Document {
    /// Creates a document without norms, revisions or a deadline.
    pub(super) fn new(key: &[u8], status: Status, fields: &[&[u8]]) -> Self {
        let length: usize = fields.iter().map(|field| size_of_entry(field.len())).sum();
        let mut bytes = Vec::with_capacity(key.len() + 1 + length);
        bytes.extend_from_slice(key);
        bytes.push(status as u8);
        fields.iter().for_each(|field| put_entry(&mut bytes, field));
        Self::from_bytes(bytes.into(), key.len() as u32)
    }

    fn from_bytes(bytes: Rc<[u8]>, key_length: u32) -> Self {
        Self {
            bytes,
            key_length,
            norms: Norms::default(),
            revision: 0,
            expires_at: 0,
            content_revision: 0,
        }
    }

    /// Returns a copy with other contents in one field.
    pub(super) fn with_field(&self, number: usize, content: &[u8]) -> Self {
        let mut fields: Vec<_> = self.encoded_fields().collect();
        fields[number] = content;
        Self { bytes: Self::new(self.key(), self.status(), &fields).bytes, ..*self }
    }

    /// Returns a copy in a new allocation, unless the document is large or already shared.
    pub(super) fn deep_copy(&self) -> Self {
        if self.bytes.len() > COPIED_BYTES_MAX || Rc::strong_count(&self.bytes) > 1 {
            self.clone()
        } else {
            Self { bytes: Rc::from(&*self.bytes), ..*self }
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_length as usize]
    }

    pub(crate) fn into_key(self) -> SharedKey {
        SharedKey(self.bytes, self.key_length)
    }

    /// Asks the CPU to load the fields, which are about to be read.
    pub(crate) fn prefetch(&self) {
        prefetch_prefix(&*self.bytes, 4096);
    }

    pub(super) fn status(&self) -> Status {
        let all = [Status::Searchable, Status::Invalid, Status::Excluded];
        all[usize::from(self.bytes[self.key_length as usize])]
    }

    pub(crate) const fn norms(&self) -> Norms {
        self.norms
    }

    pub(crate) const fn expires_at(&self) -> u64 {
        self.expires_at
    }

    /// Breaks ties between results: the key that was written first comes first, as in RediSearch.
    pub(crate) fn order(&self) -> (u64, &[u8]) {
        (self.revision, self.key())
    }

    pub(super) fn shares_fields_with(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.bytes, &other.bytes)
    }

    /// Returns the encoding of each field. It is empty if the key lacks the field.
    pub(super) fn encoded_fields(&self) -> PackedIter<'_> {
        PackedIter::from_rank(&self.bytes[self.key_length as usize + 1..], 0)
    }

    /// Returns the field with this number, unless it is missing or invalid.
    pub(crate) fn field(&self, number: usize) -> Option<FieldContent<'_>> {
        FieldContent::decode(self.encoded_fields().nth(number)?)
    }

    /// Returns the work of finding a document and calling [`Self::field`].
    pub(crate) const fn lookup_work(field: usize) -> usize {
        2 * VISIT + 8 * field
    }

    pub(super) fn charge(&self, schema: &Schema) -> Charge {
        Charge::of(schema, self.key(), self.encoded_fields())
    }

    /// Returns the text and tag fields that the key has.
    pub(super) fn fields_with_words<'d>(
        &'d self,
        schema: &'d Schema,
    ) -> impl Iterator<Item = FieldContent<'d>> {
        let fields = schema.fields.iter().zip(self.encoded_fields());
        fields.filter(|(field, _)| field.has_words()).filter_map(|(_, it)| FieldContent::decode(it))
    }

    /// Returns the text fields that the key has.
    pub(crate) fn texts<'d>(
        &'d self,
        schema: &'d Schema,
    ) -> impl Iterator<Item = FieldContent<'d>> {
        let fields = schema.fields.iter().zip(self.encoded_fields());
        fields.filter(|(field, _)| field.is_text()).filter_map(|(_, it)| FieldContent::decode(it))
    }

    /// Returns the position and the id of each word in the text fields. As in RediSearch, the
    /// positions continue from one field to the next.
    pub(crate) fn positions<'d>(
        &'d self,
        schema: &'d Schema,
    ) -> impl Iterator<Item = (i64, WordId)> {
        let mut position = 0;
        self.texts(schema).flat_map(FieldContent::sequence).filter_map(move |id| {
            position += if id == NEXT_VALUE { VALUE_DISTANCE - 1 } else { 1 };
            (id != NEXT_VALUE).then_some((position, id))
        })
    }
}

/// The values of one field of a document.
#[derive(Clone, Copy, Default)]
pub(crate) struct FieldContent<'c> {
    /// The number of words, tags, numbers or vectors.
    pub(super) count: usize,
    /// The number of distinct words or tags, or of numbers that have a posting.
    pub(super) postings: usize,
    /// The quantized code of a vector. For a long text in a JSON document, a hash that shows whether
    /// a write has changed it.
    pub(super) code: &'c [u8],
    /// The first string of a JSON field, so that sorting need not parse the document. Empty if it
    /// is not stored.
    pub(super) first_value: &'c [u8],
    /// Words and tags are the varints of their ids. A number is eight little-endian bytes, and a
    /// point is two numbers. Vectors are in the form of `VectorSpace::prepare`.
    pub(super) values: &'c [u8],
}

impl<'c> FieldContent<'c> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let length = self.code.len() + self.first_value.len() + self.values.len();
        let mut bytes = Vec::with_capacity(length + 2 * HEADER_BYTES);
        put_length(&mut bytes, self.count);
        put_length(&mut bytes, self.postings);
        put_entry(&mut bytes, self.code);
        put_entry(&mut bytes, self.first_value);
        bytes.extend_from_slice(self.values);
        bytes
    }

    /// Returns `None` for a missing or an invalid field.
    pub(super) fn decode(bytes: &'c [u8]) -> Option<Self> {
        let (count, rest) = split_length(bytes)?;
        let (postings, rest) = split_length(rest)?;
        let mut entries = PackedIter::from_rank(rest, 0);
        let (code, first_value) = (entries.next()?, entries.next()?);
        let values = &rest[rest.len() - entries.bytes_left()..];
        Some(Self { count, postings, code, first_value, values })
    }

    pub(super) const fn stored_bytes(&self, field: &Field) -> usize {
        let values = match &field.kind {
            // Most words of a text are common, and have an id of two bytes.
            FieldKind::Text { .. } | FieldKind::Tag { .. } => self.code.len() + self.count * 9 / 4,
            FieldKind::Numeric | FieldKind::Geo => self.values.len(),
            // The code is charged before it exists, because computing the center cannot fail.
            FieldKind::Vector(vector) => vector.code_bytes() + self.values.len(),
        };
        HEADER_BYTES + self.first_value.len() + values
    }

    /// Returns the number of words, tags, numbers or vectors.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn first_value(&self) -> Option<&'c [u8]> {
        Some(self.first_value).filter(|it| !it.is_empty())
    }

    /// Returns the prepared vectors, or nothing if only the key has them.
    pub(crate) const fn vectors(&self) -> &'c [u8] {
        self.values
    }

    pub(crate) fn numbers(self) -> impl Iterator<Item = f64> + use<'c> {
        self.values.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes))
    }

    fn sequence(self) -> impl Iterator<Item = WordId> + use<'c> {
        let mut rest = self.values;
        core::iter::from_fn(move || {
            let id;
            (id, rest) = split_length(rest)?;
            Some(id as WordId)
        })
    }

    /// Returns the words or the tags in their order, with repetitions.
    pub(crate) fn words(self) -> impl Iterator<Item = WordId> + use<'c> {
        self.sequence().filter(|id| *id != NEXT_VALUE)
    }

    /// Returns the distinct words or tags, each with its frequency.
    pub(super) fn frequencies(self) -> impl Iterator<Item = (WordId, u32)> + use<> {
        let mut ids = Vec::with_capacity(self.count);
        ids.extend(self.words());
        ids.sort_unstable();
        let mut ids = ids.into_iter().peekable();
        core::iter::from_fn(move || {
            let id = ids.next()?;
            Some((id, 1 + core::iter::from_fn(|| ids.next_if_eq(&id)).count() as u32))
        })
    }
}
