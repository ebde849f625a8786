//! Finds the words that a term of a query stands for, and reads their postings.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::{BATCH, Searcher};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId, FieldContent, Posting, Word, WordId, WordScan};
use crate::search::query::{Term, TermKind};
use crate::search::text::Pattern;

/// The work of reading one posting, and of testing one word of a document.
const POSTING_WORK: usize = 48;
pub(super) const WORD_WORK: usize = 24;
/// From this many postings on, merging them into a set is faster than inserting each.
const MERGED_POSTINGS_MIN: usize = 32;
/// The estimated memory of a [`Variant`] and of its group, without its text.
const VARIANT_BYTES: usize = 96;

/// A word of one field that a term stands for.
#[derive(Clone, Copy)]
pub(super) struct Variant {
    pub(super) word: WordId,
    /// The variants of a group are scored as one word: they have the same text, or the same stem.
    /// Groups are numbered in alphabetical order.
    pub(super) group: u32,
    /// False if the word is in a field that the query excludes. As in RediSearch, it then adds to
    /// the frequency, but is not a match by itself.
    pub(super) is_in_fields: bool,
    weight: u32,
    documents: u32,
}

/// A term with its words.
pub(super) struct TermWords<'q> {
    pub(super) term: &'q Term,
    /// Sorted by their words.
    variants: Vec<Variant>,
    groups: usize,
    /// Whether the numbers of documents in `variants` are those that the search sees.
    has_exact_counts: bool,
}

/// The occurrences of a group in a document.
#[derive(Clone, Copy)]
pub(super) struct Hit {
    pub(super) document: DocumentId,
    pub(super) group: u32,
    /// The sum of their weights.
    pub(super) frequency: u32,
    is_in_fields: bool,
}

impl Variant {
    const fn hit(self, document: DocumentId, count: u32) -> Hit {
        let Self { group, is_in_fields, weight, .. } = self;
        Hit { document, group, frequency: count.saturating_mul(weight), is_in_fields }
    }
}

impl TermWords<'_> {
    #[inline]
    pub(super) fn variant(&self, word: WordId) -> Option<&Variant> {
        self.variants.binary_search_by_key(&word, |it| it.word).ok().map(|it| &self.variants[it])
    }

    /// Returns whether a word makes its document match.
    #[inline]
    pub(super) fn matches(&self, word: WordId) -> bool {
        self.variant(word).is_some_and(|it| it.is_in_fields)
    }

    /// Returns the work of [`Self::variant`].
    pub(super) fn word_work(&self) -> usize {
        WORD_WORK + 8 * self.variants.len().max(1).ilog2() as usize
    }

    pub(super) fn postings(&self) -> usize {
        self.variants.iter().map(|it| it.documents as usize).sum()
    }
}

impl Searcher<'_> {
    /// Returns whether the frequency of a term counts its occurrences in a field.
    fn counts_field(&self, term: &Term, field: usize) -> bool {
        if term.kind == TermKind::Tag {
            term.fields == [field]
        } else {
            self.schema().fields[field].is_text()
        }
    }

    /// Looks a term up in the dictionary.
    pub(super) async fn find_words<'q>(&self, term: &'q Term) -> Result<TermWords<'q>> {
        let (ids, mut bytes) = (self.word_ids(term).await?, 0);
        for id in &ids {
            self.spend(SEARCH).await?;
            bytes += VARIANT_BYTES + self.reader.with_word(id, |word| word.text.len());
        }
        self.meter.allocate(bytes)?;
        let (mut variants, is_stem) = (Vec::new(), term.pattern.is_stem());
        let mut groups: BTreeMap<Box<[u8]>, u32> = BTreeMap::new();
        for word in &ids {
            self.spend(3 * SEARCH).await?;
            variants.push(self.reader.with_word(word, |Word { documents, field, text, stem }| {
                let next = groups.len() as u32;
                Variant {
                    word,
                    group: *groups.entry(if is_stem { stem } else { text }.into()).or_insert(next),
                    is_in_fields: term.fields.binary_search(&field).is_ok(),
                    weight: self.schema().fields[field].frequency_weight(is_stem),
                    documents: if self.is_restricted { 0 } else { documents },
                }
            }));
        }
        let mut ranks = vec![0; groups.len()];
        for (rank, group) in groups.into_values().enumerate() {
            self.spend(VISIT).await?;
            ranks[group as usize] = rank as u32;
        }
        variants.iter_mut().for_each(|it| it.group = ranks[it.group as usize]);
        let has_exact_counts = !self.reader.has_changes();
        Ok(TermWords { term, variants, groups: ranks.len(), has_exact_counts })
    }

    async fn word_ids(&self, term: &Term) -> Result<RoaringBitmap> {
        let (mut ids, visible) = (RoaringBitmap::new(), self.visible_words().await?);
        let removed;
        let untested = if let Some(visible) = visible.filter(|_| term.pattern.is_wildcard()) {
            visible
        } else {
            self.spend(VISIT + 8 * self.schema().fields.len()).await?;
            for field in (0..self.schema().fields.len()).filter(|it| self.counts_field(term, *it)) {
                self.scan_field(&term.pattern, field, &mut ids).await?;
            }
            removed = self.reader.removed_words();
            ids -= &removed;
            &removed
        };
        for id in untested {
            let mut work = SEARCH;
            let matches = |word: Word<'_>| {
                let text = if term.pattern.is_stem() { word.stem } else { word.text };
                self.counts_field(term, word.field) && term.pattern.matches(text, &mut work)
            };
            ids.extend(self.reader.with_word(id, matches).then_some(id));
            self.spend(work).await?;
        }
        visible.into_iter().for_each(|visible| ids &= visible);
        Ok(ids)
    }

    /// Adds the current words of a field that match a pattern to `ids`.
    async fn scan_field(
        &self,
        pattern: &Pattern,
        field: usize,
        ids: &mut RoaringBitmap,
    ) -> Result<()> {
        let (text, tags) = match pattern {
            Pattern::OneOf(tags) => (None, Some(tags)),
            Pattern::Exact(text) | Pattern::Stem(text) | Pattern::Prefix(text) => {
                (Some(&text[..]), None)
            }
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => (Some(&[][..]), None),
        };
        for text in text.into_iter().chain(tags.into_iter().flatten().map(Vec::as_slice)) {
            self.spend(2 * SEARCH + 8 * text.len()).await?;
            let mut scan = if pattern.is_wildcard() {
                WordScan::with_prefix(field, text)
            } else {
                WordScan::exact(field, pattern.is_stem(), text)
            };
            let mut has_more = true;
            while has_more {
                let mut work = 0;
                has_more = self.reader.scan_words(&mut scan, &mut |text, id| {
                    ids.extend(pattern.matches(text, &mut work).then_some(id));
                });
                self.count_skipped_entries();
                // The charge would tell a restricted client whether another key has the word.
                self.spend(if self.is_restricted { 0 } else { work }).await?;
            }
        }
        Ok(())
    }

    /// Returns the words and tags that a restricted client may know of.
    async fn visible_words(&self) -> Result<Option<&RoaringBitmap>> {
        if self.is_restricted && self.visible_words.get().is_none() {
            let (mut words, fields) = (RoaringBitmap::new(), &self.schema().fields);
            let mut collect = |document: &Document| {
                for field in (0..fields.len()).filter(|it| fields[*it].has_words()) {
                    let content = document.field(field).unwrap_or_default();
                    self.meter.spend(Document::lookup_work(field) + VISIT * content.count())?;
                    words.extend(content.words());
                }
                Ok(false)
            };
            self.filter(&self.visible, &mut collect).await?;
            self.meter.allocate(2 * words.len() as usize)?;
            self.visible_words.get_or_init(|| words);
        }
        Ok(self.visible_words.get())
    }

    /// Returns the words of a document that a term counts, and charges for testing them.
    pub(super) fn words_of<'d>(
        &'d self,
        words: &TermWords<'_>,
        document: &'d Document,
    ) -> Result<impl Iterator<Item = WordId> + use<'d>> {
        let tag_field =
            words.term.fields.first().copied().filter(|_| words.term.kind == TermKind::Tag);
        let contents = move || {
            let texts = tag_field.is_none().then(|| document.texts(self.schema()));
            texts.into_iter().flatten().chain(tag_field.and_then(|field| document.field(field)))
        };
        let count: usize = contents().map(|content| content.count()).sum();
        self.meter.spend(
            Document::lookup_work(4 * self.schema().fields.len()) + words.word_work() * count,
        )?;
        Ok(contents().flat_map(FieldContent::words))
    }

    /// Returns whether examining some documents is cheaper than reading the postings of a term.
    fn prefers_documents(&self, words: &TermWords<'_>, documents: u64) -> bool {
        let is_text = words.term.kind != TermKind::Tag;
        let length = if is_text { self.totals.length / self.totals.documents.max(1) } else { 0 };
        documents.saturating_mul(8 + length / 2) < words.postings() as u64
    }

    /// Passes the current postings of a word to `visit`, a few at a time.
    async fn read_postings(&self, word: WordId, visit: &mut dyn FnMut(&[Posting])) -> Result<()> {
        let (mut next, mut postings) = (Some(0), Vec::new());
        self.meter.spend(2 * SEARCH)?;
        while let Some(first) = next {
            next = self.reader.read_postings(word, first, &mut postings);
            visit(&postings);
            self.count_skipped_entries();
            self.spend(POSTING_WORK * postings.len()).await?;
        }
        Ok(())
    }

    /// Returns the candidates that have a term.
    pub(super) async fn with_term(
        &self,
        words: &TermWords<'_>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut test =
            |it: &Document| Ok(self.words_of(words, it)?.any(|word| words.matches(word)));
        let mut found = RoaringBitmap::new();
        if words.variants.is_empty() {
            return Ok(found);
        }
        if self.is_restricted || self.prefers_documents(words, candidates.len()) {
            return self.filter(candidates, &mut test).await;
        }
        let mut add = |postings: &[Posting]| {
            let ids = postings.iter().map(|it| it.0);
            if postings.len() < MERGED_POSTINGS_MIN {
                found.extend(ids);
            } else {
                found |= RoaringBitmap::from_sorted_iter(ids).expect("postings are sorted");
            }
        };
        for variant in words.variants.iter().filter(|it| it.is_in_fields) {
            self.read_postings(variant.word, &mut add).await?;
        }
        self.recheck_changed(found, candidates, &mut test).await
    }

    /// Returns the hits of a term in `documents`, sorted by document and group. Also returns for
    /// each group the number of visible documents that have it.
    pub(super) async fn hits(
        &self,
        words: &TermWords<'_>,
        documents: &RoaringBitmap,
    ) -> Result<(Vec<Hit>, Vec<u32>)> {
        let (mut hits, mut counts, hidden) =
            (Vec::new(), vec![0; words.groups], self.reader.unsearchable());
        // The dictionary has the count of a group only if it has one variant.
        let uses_dictionary = words.has_exact_counts
            && words.groups == words.variants.len()
            && self.prefers_documents(words, documents.len() + hidden.len());
        let examined = if words.variants.is_empty() {
            return Ok((hits, counts));
        } else if self.is_restricted {
            RoaringBitmap::clone(&self.visible)
        } else if uses_dictionary {
            words.variants.iter().for_each(|it| counts[it.group as usize] = it.documents);
            documents | hidden
        } else {
            self.meter.allocate(size_of::<Hit>() * words.postings())?;
            hits.reserve_exact(words.postings());
            for variant in &words.variants {
                let mut add = |it: &[Posting]| {
                    hits.extend(it.iter().map(|it| variant.hit(it.0, it.1)));
                };
                self.read_postings(variant.word, &mut add).await?;
            }
            let changed = self.reader.changed_documents();
            if !changed.is_empty() {
                self.retain(&mut hits, |_, hit| !changed.contains(hit.document)).await?;
            }
            changed
        };
        self.add_hits(words, &examined, &mut hits).await?;
        if words.variants.len() > 1 || !examined.is_empty() {
            let key = |hit: &Hit| (hit.document, hit.group);
            self.sort(&mut hits, 16, |one, other| key(one).cmp(&key(other))).await?;
            let is_first = |last: Option<&mut Hit>, hit: Hit| {
                let Some(last) = last.filter(|last| key(last) == key(&hit)) else { return true };
                last.frequency = last.frequency.saturating_add(hit.frequency);
                last.is_in_fields |= hit.is_in_fields;
                false
            };
            self.retain(&mut hits, is_first).await?;
        }
        let is_wanted = |_: Option<&mut Hit>, hit: Hit| {
            match (self.visible.contains(hit.document), uses_dictionary) {
                (true, false) => counts[hit.group as usize] += 1,
                (false, true) => counts[hit.group as usize] -= 1,
                _ => {}
            }
            hit.is_in_fields && documents.contains(hit.document)
        };
        self.retain(&mut hits, is_wanted).await?;
        Ok((hits, counts))
    }

    /// Appends one hit for each occurrence of a term in some documents.
    async fn add_hits(
        &self,
        words: &TermWords<'_>,
        documents: &RoaringBitmap,
        hits: &mut Vec<Hit>,
    ) -> Result<()> {
        let count = |document: &Document| {
            self.words_of(words, document)
                .map_or(0, |all| all.filter_map(|it| words.variant(it)).count())
        };
        let count = self.sum(documents, &count).await?;
        self.meter.spend(VISIT).and_then(|()| self.meter.allocate(size_of::<Hit>() * count))?;
        hits.reserve_exact(count);
        for id in documents {
            self.spend(VISIT).await?;
            let document = self.document(id);
            let variants = self.words_of(words, &document)?.filter_map(|word| words.variant(word));
            hits.extend(variants.map(|variant| variant.hit(id, 1)));
        }
        Ok(())
    }

    /// Like [`Vec::retain`], but can pause. `keeps` also gets the last hit that it has kept.
    async fn retain(
        &self,
        hits: &mut Vec<Hit>,
        mut keeps: impl FnMut(Option<&mut Hit>, Hit) -> bool,
    ) -> Result<()> {
        let mut kept = 0;
        for start in (0..hits.len()).step_by(BATCH) {
            let batch = start..hits.len().min(start + BATCH);
            self.spend(POSTING_WORK * batch.len()).await?;
            for position in batch {
                let hit = hits[position];
                if keeps(hits[..kept].last_mut(), hit) {
                    hits[kept] = hit;
                    kept += 1;
                }
            }
        }
        hits.truncate(kept);
        Ok(())
    }
}
