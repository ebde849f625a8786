//! Converts the value of one field into the form that an index keeps.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec;
use alloc::vec::Vec;
use core::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use super::document::{FieldContent, NEXT_VALUE};
use super::postings::Word;
use super::words::Words;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::base::xxh3::xxh3_64;
use crate::search::quantizer::Quantizer;
use crate::search::scalar::parse_point;
use crate::search::schema::{Field, FieldFlags, FieldKind, Schema, VectorField};
use crate::search::source::Source;
use crate::search::text::shorten;
use crate::types::json::Node;
use crate::types::packed::put_length;

/// Marks a value that does not fit its field. No client sees this error.
pub(super) const INVALID: ReplyError = ReplyError::from_static("a value does not fit its field");
/// A shorter text in a JSON document is stored for sorting. A longer one gets a hash instead.
const SHORT_TEXT_BYTES: usize = 64;
/// The estimated memory of a word in a map, without its text, and of one occurrence.
const DISTINCT_WORD_BYTES: usize = 80;
const OCCURRENCE_BYTES: usize = 16;
/// The work of splitting a text into words, per byte, and of finding or adding one word.
const WORK_PER_TEXT_BYTE: usize = 64;
const WORK_PER_WORD: usize = 4 * SEARCH;

/// The values of one field of a key.
pub(super) struct FieldValues<'v> {
    field: &'v Field,
    /// The values of a text or a tag field.
    strings: Vec<&'v [u8]>,
    /// The values of any other field, as in [`FieldContent`], and their number.
    bytes: Vec<u8>,
    count: usize,
}

impl<'v> FieldValues<'v> {
    /// Returns `None` if the key lacks the field.
    ///
    /// # Errors
    /// A value does not fit the field, or `meter` is exhausted.
    pub(super) fn read(
        field: &'v Field,
        source: &'v Source<'_>,
        meter: &Meter<'_>,
    ) -> Result<Option<Self>> {
        let mut values = Self { field, strings: Vec::new(), bytes: Vec::new(), count: 0 };
        if let (Some(path), Some(root)) = (&field.path, source.root(meter)?) {
            let matches = path.select(root, meter)?;
            matches.iter().try_for_each(|it| values.add_node(it.node, true, meter))?;
            return Ok((!matches.is_empty()).then_some(values));
        }
        let bytes = source.hash_field(&field.identifier, meter)?;
        bytes.map(|bytes| values.add_bytes(bytes, meter).map(|()| values)).transpose()
    }

    fn push(&mut self, value: Option<&[u8]>, meter: &Meter<'_>) -> Result<()> {
        let value = value.ok_or(INVALID)?;
        meter.allocate(3 * value.len())?;
        self.bytes.extend_from_slice(value);
        self.count += 1;
        Ok(())
    }

    fn push_number(&mut self, number: Option<f64>, meter: &Meter<'_>) -> Result<()> {
        self.push(Some(&number.ok_or(INVALID)?.to_le_bytes()), meter)
    }

    /// Adds the value of a hash field, or a JSON string.
    fn add_bytes(&mut self, bytes: &'v [u8], meter: &Meter<'_>) -> Result<()> {
        meter.spend(8 * bytes.len())?;
        match &self.field.kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                meter.allocate(2 * size_of::<&[u8]>()).map(|()| self.strings.push(bytes))
            }
            FieldKind::Numeric => self.push_number(parse_double(bytes), meter),
            FieldKind::Geo => {
                let point = parse_point(bytes).ok_or(INVALID)?;
                self.push_number(Some(point.longitude), meter)?;
                self.push_number(Some(point.latitude), meter)
            }
            FieldKind::Vector(field) => self.push(field.space.prepare(bytes).as_deref(), meter),
        }
    }

    /// Adds a JSON value. If `may_be_list` is set, an array stands for its elements.
    fn add_node(&mut self, node: &'v Node, may_be_list: bool, meter: &Meter<'_>) -> Result<()> {
        meter.spend(VISIT * (1 + node.len()))?;
        match (&self.field.kind, node) {
            (_, Node::Null) => Ok(()),
            (FieldKind::Vector(field), Node::Array(elements))
                if !matches!(elements.first(), Some(Node::Array(_))) =>
            {
                let vector = field.space.prepare_numbers(elements.iter().map(Node::as_f64));
                self.push(vector.as_deref(), meter)
            }
            (_, Node::Array(elements)) if may_be_list => {
                elements.iter().try_for_each(|element| self.add_node(element, false, meter))
            }
            (FieldKind::Numeric, _) => self.push_number(node.as_f64(), meter),
            (FieldKind::Tag { .. }, Node::Bool(value)) => {
                self.add_bytes(if *value { b"true" } else { b"false" }, meter)
            }
            (
                FieldKind::Text { .. } | FieldKind::Tag { .. } | FieldKind::Geo,
                Node::String(text),
            ) => self.add_bytes(text.as_bytes(), meter),
            _ => Err(INVALID),
        }
    }

    /// Returns a hash of long JSON strings. A hash command names the fields that it writes, but a
    /// JSON command does not.
    pub(super) fn text_hash(&self) -> Option<[u8; 16]> {
        let length: usize = self.strings.iter().map(|text| text.len()).sum();
        (self.field.path.is_some() && length > SHORT_TEXT_BYTES).then(|| {
            let mut hasher = SipHasher13::new();
            for text in &self.strings {
                hasher.write(&(text.len() as u64).to_le_bytes());
                hasher.write(text);
            }
            hasher.finish128().as_bytes()
        })
    }

    /// Encodes a numeric or a geographic field.
    pub(super) fn encode_numbers(&self, meter: &Meter<'_>) -> Result<Vec<u8>> {
        let has_postings = self.field.is_numeric() && self.field.is_searchable();
        let (count, postings) = (self.count, if has_postings { self.count } else { 0 });
        meter.spend(WORK_PER_WORD * postings)?;
        Ok(FieldContent { count, postings, values: &self.bytes, ..FieldContent::default() }
            .encode())
    }

    /// Encodes a vector field.
    pub(super) fn encode_vectors(
        &self,
        field: &VectorField,
        quantizer: Option<&Quantizer>,
        meter: &Meter<'_>,
    ) -> Result<Vec<u8>> {
        if field.is_quantized() {
            meter.spend(Quantizer::work(&field.space))?;
        }
        let code = quantizer.map_or_default(|it| it.encode(&self.bytes));
        // A search reads few vectors of a quantized field, and a hash needs no parsing.
        let is_in_key = field.is_quantized() && self.field.path.is_none();
        let values = if is_in_key { &[][..] } else { &self.bytes };
        Ok(FieldContent { count: self.count, code: &code, values, ..FieldContent::default() }
            .encode())
    }

    /// Encodes a text or a tag field with this number, and adds its new words to the dictionary.
    /// Also returns the memory of those words, in bytes.
    ///
    /// # Errors
    /// `meter` is exhausted. The work does not depend on the dictionary.
    pub(super) fn encode_words(
        &self,
        (schema, field): (&Schema, usize),
        code: &[u8],
        words: &mut Words,
        meter: &Meter<'_>,
    ) -> Result<(Vec<u8>, usize)> {
        let is_stored = |text: &&[u8]| {
            !self.field.is_text() || self.field.is_sortable() || text.len() <= SHORT_TEXT_BYTES
        };
        let first_value = self.strings.first().copied().filter(|_| schema.is_on_json());
        let first_value = first_value.filter(is_stored).unwrap_or_default();
        meter.allocate(first_value.len())?;
        let Occurrences { distinct, sequence } = self.split(schema, meter)?;
        let (mut ids, mut new_bytes) = (vec![NEXT_VALUE; 1 + distinct.len()], 0);
        words.prefetch(field, distinct.keys().map(|(hash, _)| *hash));
        for ((_, text), number) in &distinct {
            ids[*number as usize] = if let Some(id) = words.find(field, text) {
                id
            } else {
                let stem = self.field.is_stemmed().then(|| schema.language.indexed_stem(text));
                let stem = &stem.flatten().unwrap_or_default();
                let word = Word { documents: 0, field, text, stem };
                meter.reserve(word.used_bytes())?;
                new_bytes += word.used_bytes();
                words.add(word)
            };
        }
        let mut values = Vec::with_capacity(3 * sequence.len());
        sequence.iter().for_each(|number| put_length(&mut values, ids[*number as usize] as usize));
        let (count, postings) = (sequence.len(), distinct.len());
        Ok((
            FieldContent { count, postings, code, first_value, values: &values }.encode(),
            new_bytes,
        ))
    }

    fn split(&self, schema: &Schema, meter: &Meter<'_>) -> Result<Occurrences<'v>> {
        let (mut found, field) = (Occurrences::default(), self.field);
        let keeps_empty = field.flags.contains(FieldFlags::INDEXEMPTY);
        for &text in self.strings.iter().filter(|_| field.is_searchable()) {
            meter.spend(WORK_PER_TEXT_BYTE * text.len())?;
            // A word is converted to lower case before its length is known.
            meter.temporarily(|| meter.reserve(2 * text.len()))?;
            if let FieldKind::Tag { separator } = field.kind {
                let tags = text.split(|byte| Some(*byte) == separator).map(<[u8]>::trim_ascii);
                let mut tags = tags.filter(|tag| keeps_empty || !tag.is_empty());
                tags.try_for_each(|tag| found.add(shorten(field.comparable(tag)), meter))?;
                continue;
            }
            found.sequence.extend((!found.sequence.is_empty()).then_some(0));
            if text.is_empty() && keeps_empty {
                found.add(text.into(), meter)?;
            }
            schema.stop_words.words(text).try_for_each(|(_, word)| found.add(word, meter))?;
        }
        Ok(found)
    }
}

/// The words or the tags of a field.
#[derive(Default)]
struct Occurrences<'v> {
    /// Gives each word a number, starting with 1. A hash comes first, because it is faster to compare.
    distinct: BTreeMap<(u32, Cow<'v, [u8]>), u32>,
    /// The numbers of the words in their order, with 0 between two values.
    sequence: Vec<u32>,
}

impl<'v> Occurrences<'v> {
    fn add(&mut self, word: Cow<'v, [u8]>, meter: &Meter<'_>) -> Result<()> {
        meter.spend(WORK_PER_WORD)?;
        meter.allocate(OCCURRENCE_BYTES)?;
        let next = self.distinct.len() as u32 + 1;
        let entry = self.distinct.entry((xxh3_64(&word) as u32, word));
        if matches!(entry, Entry::Vacant(_)) {
            meter.allocate(DISTINCT_WORD_BYTES + entry.key().1.len())?;
        }
        self.sequence.push(*entry.or_insert(next));
        Ok(())
    }
}
