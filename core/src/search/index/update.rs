//! Builds the document of a key from its value.
//!
//! A key is left out if evaluating a path or a filter for it panics. That can also happen during
//! expiry, which belongs to no request that could be cancelled.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;

use steadfast_base::unwind::catch_panic;

use super::contents::Contents;
use super::document::{
    Charge, Document, FieldContent, INVALID_FIELD, Norms, SKIPPED_FIELD, Status,
    TEMPORARY_BYTES_PER_POSTING,
};
use super::field_reader::{FieldValues, INVALID};
use crate::base::budget::Budget;
use crate::base::cost::EXCESS_MAX;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::xxh3::xxh3_64;
use crate::level_1;
use crate::search::limits::{UpdateCause, UpdateLimits};
use crate::search::scalar::Scalar;
use crate::search::schema::{FieldKind, KeyFilter, Schema};
use crate::search::source::{FieldLocator, Source};
use crate::types::value::ItemRef;

/// The work that a JSON path may take: its share of a constant for the whole schema, plus an amount
/// per byte of the parsed document. A field that needs more is skipped.
const PATH_WORK: usize = 2 << 20;
const PATH_WORK_PER_BYTE: usize = 32;
/// The memory that `FILTER` and `SCORE_FIELD` may take for any key. For a large key, it is doubled
/// until it reaches a multiple of the key's size. The bound is needed because they are also evaluated
/// when a hash field expires, where no request pays for them.
const RULE_BYTES: u64 = 1 << 20;
const RULE_BYTES_PER_KEY_BYTE: u64 = 16;
/// The work that they may take for each byte of that memory.
const RULE_WORK_PER_BYTE: u64 = 16;

const FILTER_TOO_EXPENSIVE: &str = "ERR the FILTER of a search index needs too much memory or \
    work for this key; the request was not applied. Create the index with a simpler filter";

/// Decides whether to read a field from its key, given the number of the field and whether the old
/// document has it. A field that is not read stays as it is.
pub(crate) type FieldChoice<'c> = &'c mut dyn FnMut(usize, bool) -> Result<bool>;

/// An update of the document of one key.
pub(super) struct Update<'u> {
    pub(super) schema: &'u Schema,
    pub(super) contents: &'u mut Contents,
    pub(super) item: &'u ItemRef<'u>,
    pub(super) source: &'u Source<'u>,
    pub(super) limits: &'u UpdateLimits<'u>,
}

impl Update<'_> {
    /// Returns the new document, and reserves the memory for adding it. Returns `None` if only its
    /// revision and its deadline would change.
    ///
    /// # Errors
    /// The memory budget is exceeded, or `reads` fails. The dictionary may have new, unused words.
    pub(super) fn build(mut self, reads: FieldChoice<'_>) -> Result<Option<Document>> {
        let (schema, limits, ItemRef { key, record }) = (self.schema, self.limits, self.item);
        let old = self.contents.find(key).map(|(_, old)| old.clone());
        let mut fields: Vec<_> =
            old.iter().flat_map(Document::encoded_fields).map(Cow::Borrowed).collect();
        fields.resize(schema.fields.len(), Cow::default());
        limits.work.visit(fields.len());
        let path_work_max = self.path_work_max()?;
        let was_invalid = old.as_ref().is_some_and(|old| old.status() == Status::Invalid);
        let (mut status, score) = catch_panic(AssertUnwindSafe(|| self.apply_rules(was_invalid)))
            .unwrap_or(Ok((Status::Invalid, 0.0)))?;
        // A key with expiring fields may come to pass the filter when it cannot be indexed.
        let needs_fields = status != Status::Excluded || record.value.as_ttl_hash().is_some();
        let (mut has_changed, mut has_new_text) = (false, false);
        for (number, content) in fields.iter_mut().enumerate() {
            let new = match (reads(number, !content.is_empty())?, needs_fields) {
                (_, false) => Some(Vec::new()),
                (true, true) => self.read_field(number, content, path_work_max)?,
                (false, true) => None,
            };
            if let Some(new) = new.filter(|new| **new != **content) {
                (*content, has_changed) = (new.into(), true);
                has_new_text |= schema.fields[number].is_text();
            }
        }
        let fields: Vec<&[u8]> = fields.iter().map(|it| &**it).collect();
        if status == Status::Searchable && fields.contains(&INVALID_FIELD) {
            status = Status::Invalid;
        }
        let before = old.as_ref().map(|old| (old.status(), old.norms.score.to_bits()));
        if !has_changed && before == Some((status, score.to_bits())) {
            return Ok(None);
        }
        let charge = Charge::of(schema, key, fields.iter().copied());
        let freed = old.as_ref().map_or_default(|old| old.charge(schema));
        let growth = charge.postings.saturating_sub(freed.postings);
        limits.budget.reserve(2 * charge.document + charge.sorting.max(freed.sorting) + growth)?;
        limits.work.write(charge.document);
        let mut new = Document::new(key, status, &fields);
        let norms = match &old {
            Some(old) if !has_new_text => old.norms,
            _ => limits.exempt(|| self.norms(&new))?,
        };
        (new.norms, new.expires_at) = (Norms { score, ..norms }, record.expires_at);
        (new.revision, new.content_revision) = (record.fencing_token, record.fencing_token);
        Ok(Some(new))
    }

    fn path_work_max(&self) -> Result<u64> {
        Ok(self.source.prepare(self.limits)?.map_or(EXCESS_MAX, |root| {
            let (bytes, share) = (root.used_bytes(), PATH_WORK / self.schema.fields.len());
            self.limits.work.add_bytes(bytes);
            EXCESS_MAX.min((share + PATH_WORK_PER_BYTE * bytes) as u64)
        }))
    }

    /// Evaluates `FILTER` and `SCORE_FIELD`. The result depends only on the item and the level.
    ///
    /// # Errors
    /// The memory budget is exceeded, or a write would leave its key out of the index.
    fn apply_rules(&self, was_invalid: bool) -> Result<(Status, f32)> {
        let &UpdateLimits { budget, level, cause, .. } = self.limits;
        let mut bytes = RULE_BYTES;
        loop {
            let (status, score) = self.apply_rules_within(bytes);
            if status != Status::Invalid || level_1::skips_large_filter_input(level) {
                return Ok((status, score));
            }
            if bytes >= RULE_BYTES_PER_KEY_BYTE * self.item.record.value.used_bytes() as u64 {
                if cause != UpdateCause::Write || was_invalid {
                    return Ok((status, score));
                }
                budget.fail_with(FILTER_TOO_EXPENSIVE);
                return Err(Budget::EXCEEDED);
            }
            bytes *= 2;
            if cause != UpdateCause::Upkeep {
                budget.temporarily(|| budget.reserve(bytes as usize))?;
            }
        }
    }

    /// Returns [`Status::Invalid`] if the filter needs more than `bytes_max`, or too much work.
    fn apply_rules_within(&self, bytes_max: u64) -> (Status, f32) {
        let (schema, budget) = (self.schema, Budget::default());
        budget.start(0, bytes_max);
        let work_max = EXCESS_MAX.min(RULE_WORK_PER_BYTE * bytes_max);
        let meter = &Meter::with_limit(&budget, self.limits.work, work_max);
        let read = |name: &Vec<u8>| {
            let locator = FieldLocator::new(schema, name, meter)?;
            self.source.field(self.item.key, &locator, false, meter)
        };
        let passes =
            schema.filter.as_ref().is_none_or(|KeyFilter { expression, names, .. }| {
                let row: Result<Vec<Scalar>> = names.iter().map(read).collect();
                row.is_ok_and(|row| expression.is_true_for(&row, meter))
            });
        let status = match passes {
            _ if meter.allocate(1).is_err() => Status::Invalid,
            true => Status::Searchable,
            false => Status::Excluded,
        };
        let score = schema.score_field.as_ref().and_then(|name| read(name).ok()?.to_number());
        let score = score.map(|it| it as f32).filter(|it| it.is_finite());
        (status, score.unwrap_or(schema.default_score as f32))
    }

    /// Returns the new encoding of a field, or `None` if it is known to equal `old`. A value whose
    /// work exceeds a limit is skipped.
    fn read_field(&mut self, number: usize, old: &[u8], work_max: u64) -> Result<Option<Vec<u8>>> {
        let (field, limits, mut word_bytes) = (&self.schema.fields[number], self.limits, 0);
        let read = || -> Result<Option<Vec<u8>>> {
            let meter = Meter::with_limit(limits.budget, limits.work, work_max);
            let values =
                catch_panic(AssertUnwindSafe(|| FieldValues::read(field, self.source, &meter)));
            let Some(values) = values.ok_or(INVALID)?? else {
                return Ok(Some(Vec::new()));
            };
            let meter = &limits.meter();
            Ok(Some(match &field.kind {
                FieldKind::Numeric | FieldKind::Geo => values.encode_numbers(meter)?,
                FieldKind::Vector(vector) => {
                    let codes = self.contents.codes().get(&number);
                    values.encode_vectors(
                        vector,
                        codes.and_then(|it| it.quantizer.as_deref()),
                        meter,
                    )?
                }
                FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                    let hash = values.text_hash();
                    let hash = hash.as_slice().as_flattened();
                    if !hash.is_empty()
                        && FieldContent::decode(old).is_some_and(|it| it.code == hash)
                    {
                        return Ok(None);
                    }
                    let (words, new) = (self.contents.words_mut(), (self.schema, number));
                    let (content, bytes) = values.encode_words(new, hash, words, meter)?;
                    word_bytes = bytes;
                    content
                }
            }))
        };
        let new = limits.budget.temporarily(read).unwrap_or_else(|error| {
            Some(if error == INVALID { INVALID_FIELD } else { SKIPPED_FIELD }.into())
        });
        let content = new.as_deref().and_then(FieldContent::decode);
        limits.budget.reserve(word_bytes + content.map_or(0, |it| it.stored_bytes(field)))?;
        Ok(new)
    }

    /// Computes the length and the highest frequency. Equal words of different fields count as one.
    fn norms(&self, document: &Document) -> Result<Norms> {
        let UpdateLimits { budget, work, .. } = self.limits;
        let postings: usize = document.texts(self.schema).map(|it| it.postings).sum();
        budget.reserve(TEMPORARY_BYTES_PER_POSTING * postings)?;
        work.search(postings);
        let (mut length, mut frequencies) = (0, Vec::with_capacity(2 * postings));
        let texts = document.texts(self.schema).inspect(|it| work.visit(it.count));
        for (id, count) in texts.flat_map(FieldContent::frequencies) {
            let word = self.contents.words().postings().word(id);
            work.add_bytes(word.text.len());
            let mut add = |text, is_stem: bool| {
                let weight = self.schema.fields[word.field].frequency_weight(is_stem);
                let frequency = u64::from(count) * u64::from(weight);
                frequencies.push((xxh3_64(text) ^ u64::from(is_stem), frequency));
                frequency
            };
            length += add(word.text, false);
            if !word.stem.is_empty() {
                add(word.stem, true);
            }
        }
        frequencies.sort_unstable();
        let groups = frequencies.chunk_by(|one, other| one.0 == other.0);
        let highest = groups.map(|group| group.iter().map(|it| it.1).sum()).max().unwrap_or(0);
        let [length, max_frequency] = [length, highest].map(|it| it.try_into().unwrap_or(u32::MAX));
        Ok(Norms { length, max_frequency, score: 0.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::cost::Work;
    use crate::base::stamp::NEVER;
    use crate::entry::SEMANTICS_LEVEL;
    use crate::types::value::{InlineValue, RecordRef, ValueRef};

    #[test]
    fn key_is_left_out_if_reading_it_panics() {
        let (budget, work) = (Budget::unlimited(), Work::default());
        let limits = &UpdateLimits::new(&budget, &work, SEMANTICS_LEVEL, UpdateCause::Write);
        let record = RecordRef {
            value: ValueRef::Inline(InlineValue::Hash(b"\x01a\x041234")),
            expires_at: NEVER,
            modified_revision: 1,
            fencing_token: 1,
            role: None,
        };
        let (item, source) = (&ItemRef { key: b"k", record }, &Source::of(record.value).unwrap());
        let status = |damage: fn(&mut Schema)| {
            let line = "i FILTER @a>0 SCHEMA a VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
            let definition: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            let schema = &mut Schema::parse(&definition, &limits.meter()).unwrap();
            let contents = &mut Contents::new(schema);
            damage(schema);
            let update = Update { schema, contents, item, source, limits };
            update.build(&mut |_, _| Ok(true)).unwrap().unwrap().status()
        };
        let lose_column = |it: &mut Schema| it.filter.as_mut().unwrap().names.clear();
        let overflow_length = |it: &mut Schema| {
            let FieldKind::Vector(vector) = &mut it.fields[0].kind else { unreachable!() };
            vector.space.dimensions = usize::MAX;
        };
        assert_eq!(status(|_| {}), Status::Searchable);
        assert_eq!([status(lose_column), status(overflow_length)], [Status::Invalid; 2]);
    }
}
