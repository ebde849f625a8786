//! The dictionary of an index, which leads from words, stems and tags to their posting lists.
//!
//! Documents refer to words by id. A word that loses its last document is no longer charged to the
//! index, but it keeps its id for as long as the undo list may bring that document back. It is then
//! *hidden* until the postings of removed documents have been freed. Replicas free those at
//! different times, so nothing may depend on whether a word is hidden or absent.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::document::FieldContent;
use super::postings::{Buffers, Postings, Word};
use super::sparse::IdPool;
use super::{DocumentId, WordId};
use crate::base::xxh3::xxh3_64;
use crate::keyspace::IndexPart;
use crate::types::{FreeQueue, Tree};

/// The size of a word's record and entry, and of the entry for its stem, without their texts.
const WORD_BYTES: usize = 46;
const STEM_BYTES: usize = 8;
/// The number of entries that a scan visits in one call.
const ENTRIES_PER_SCAN: usize = 128;
/// The cache has about one slot for this many words, up to a limit.
const WORDS_PER_SLOT: usize = 4;
const SLOTS_MAX: usize = 1 << 16;
/// Precedes the bytes 0 and 1 of a text, so that a zero byte can end it.
const ESCAPE: u8 = 1;

/// A range of the dictionary, and how much of it has been scanned.
pub(crate) struct WordScan {
    prefix: Vec<u8>,
    next: Option<Vec<u8>>,
}

impl WordScan {
    /// The words of a field that start with `prefix`.
    pub(crate) fn with_prefix(field: usize, prefix: &[u8]) -> Self {
        let mut prefix = key(field, false, prefix);
        prefix.pop();
        Self { prefix, next: None }
    }

    /// The word `text` of a field, or with `is_stem`, the words that have this stem.
    pub(crate) fn exact(field: usize, is_stem: bool, text: &[u8]) -> Self {
        Self { prefix: key(field, is_stem, text), next: None }
    }
}

/// Returns the part of a dictionary entry before its id.
fn key(field: usize, is_stem: bool, text: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(text.len() + 7);
    key.extend([field as u8, is_stem.into()]);
    for &byte in text {
        if byte <= ESCAPE { key.extend([ESCAPE, byte + 1]) } else { key.push(byte) }
    }
    key.push(0);
    key
}

/// Returns the text and the id of a dictionary entry.
fn split_entry(entry: &[u8]) -> (Cow<'_, [u8]>, WordId) {
    let (text, &[_, id @ ..]) = entry[2..].split_last_chunk::<5>().expect("an entry has an id");
    let mut bytes = text.iter();
    let unescaped = core::iter::from_fn(|| match *bytes.next()? {
        ESCAPE => bytes.next().map(|byte| byte - 1),
        byte => Some(byte),
    });
    (
        if text.contains(&ESCAPE) { unescaped.collect() } else { text.into() },
        WordId::from_be_bytes(id),
    )
}

impl Word<'_> {
    /// Returns the estimated memory of the word without its postings, in bytes.
    pub(super) fn used_bytes(&self) -> usize {
        let stem = if self.stem.is_empty() { 0 } else { STEM_BYTES + self.stem.len() };
        Tree::estimated_bytes(WORD_BYTES + 2 * self.text.len() + self.own_stem().len() + stem)
    }

    fn entries(&self, id: WordId) -> Vec<Vec<u8>> {
        let mut entries = vec![key(self.field, false, self.text)];
        entries.extend((!self.stem.is_empty()).then(|| key(self.field, true, self.stem)));
        entries.iter_mut().for_each(|entry| entry.extend(id.to_be_bytes()));
        entries
    }
}

/// Words that have lost their last document, and that the undo list keeps in the dictionary.
#[derive(Debug, Default)]
pub(crate) struct RetainedWords {
    ids: Vec<WordId>,
    bytes: usize,
}

impl RetainedWords {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The words and tags of one index.
#[derive(Debug, Default)]
pub(super) struct Words {
    /// Sorted entries of the form `field number · is a stem · text · 0 · word id`.
    dictionary: Tree,
    postings: Postings,
    ids: IdPool,
    /// For each hash, the word that was last found. Any id may be outdated.
    cache: Vec<WordId>,
    /// The words without a document that the running request may still use.
    unused: RoaringBitmap,
    hidden: RoaringBitmap,
    /// The words of all [`RetainedWords`] of the running request.
    retained: RoaringBitmap,
    used_bytes: u64,
}

impl Words {
    /// Returns the estimated memory of the words that have a document, in bytes.
    pub(super) const fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    pub(super) const fn postings(&self) -> &Postings {
        &self.postings
    }

    /// Returns the id of a word, unless it is hidden.
    pub(super) fn find(&mut self, field: usize, text: &[u8]) -> Option<WordId> {
        let slot = (xxh3_64(text) as usize ^ field) & self.cache.len().checked_sub(1)?;
        let cached = self.postings.get(self.cache[slot]);
        if cached.is_none_or(|word| (word.field, word.text) != (field, text)) {
            self.cache[slot] = self.search(field, text)?;
        }
        Some(self.cache[slot]).filter(|id| !self.hidden.contains(*id))
    }

    /// Asks the CPU to load what [`Self::find`] reads for the words with these XXH3 hashes. Each pass
    /// reads what the previous one has loaded.
    pub(super) fn prefetch(&self, field: usize, hashes: impl Iterator<Item = u32> + Clone) {
        let Some(mask) = self.cache.len().checked_sub(1) else { return };
        let ids = hashes.map(|hash| self.cache[(hash as usize ^ field) & mask]);
        ids.clone().for_each(|id| self.postings.prefetch(id));
        ids.for_each(|id| self.postings.prefetch_text(id));
    }

    fn search(&self, field: usize, text: &[u8]) -> Option<WordId> {
        let key = key(field, false, text);
        let id = self.dictionary.seek(&key).1?.strip_prefix(&key[..])?;
        id.try_into().ok().map(WordId::from_be_bytes)
    }

    /// Adds a word without documents, after [`Self::find`] has failed.
    pub(super) fn add(&mut self, word: Word<'_>) -> WordId {
        let hidden = (!self.hidden.is_empty()).then(|| self.search(word.field, word.text));
        let id = hidden.flatten().unwrap_or_else(|| self.insert(word));
        self.hidden.remove(id);
        self.unused.insert(id);
        id
    }

    fn insert(&mut self, word: Word<'_>) -> WordId {
        let id = self.ids.take();
        for entry in word.entries(id) {
            self.dictionary.insert(self.dictionary.seek(&entry).0, &entry);
        }
        self.postings.add_list(id, word);
        self.resize_cache();
        id
    }

    fn resize_cache(&mut self) {
        let slots = (self.dictionary.len() / WORDS_PER_SLOT).next_power_of_two().min(SLOTS_MAX);
        if !(slots..=2 * slots).contains(&self.cache.len()) {
            self.cache = vec![0; slots];
        }
    }

    /// Adds the words of a document's field to their lists.
    pub(super) fn add_postings(&mut self, document: DocumentId, content: FieldContent<'_>) {
        let mut buffers = Buffers::default();
        for (id, frequency) in content.frequencies() {
            self.postings.change(id, (document, frequency), &mut buffers);
            if self.postings.count_document(id, true) == 1 {
                self.unused.remove(id);
                self.used_bytes += self.postings.word(id).used_bytes() as u64;
            }
        }
    }

    /// Subtracts a field from the counts of its words, and adds those that become unused to `retained`.
    /// Its postings stay until [`Self::free_postings`].
    pub(super) fn subtract(&mut self, content: FieldContent<'_>, retained: &mut RetainedWords) {
        content.words().for_each(|id| self.postings.prefetch(id));
        for (id, _) in content.frequencies() {
            if self.postings.count_document(id, false) == 0 {
                let bytes = self.postings.word(id).used_bytes();
                self.used_bytes -= bytes as u64;
                self.unused.insert(id);
                if self.retained.insert(id) {
                    retained.ids.push(id);
                    retained.bytes += bytes;
                }
            }
        }
    }

    /// Removes the words of a document's field from their lists.
    pub(super) fn free_postings(&mut self, document: DocumentId, content: FieldContent<'_>) {
        let mut buffers = Buffers::default();
        for (id, _) in content.frequencies() {
            self.postings.change(id, (document, 0), &mut buffers);
            if self.hidden.contains(id) {
                self.remove_or_hide(id);
            }
        }
    }

    fn remove_or_hide(&mut self, id: WordId) {
        if !self.postings.is_list_empty(id) {
            self.hidden.insert(id);
            return;
        }
        for entry in self.postings.word(id).entries(id) {
            self.dictionary.remove(self.dictionary.seek(&entry).0);
        }
        self.postings.remove_list(id);
        self.hidden.remove(id);
        self.ids.release(id);
        self.resize_cache();
    }

    /// Records that the undo list no longer needs these words.
    pub(super) fn release(&mut self, words: &RetainedWords) {
        words.ids.iter().for_each(|id| _ = self.retained.remove(*id));
    }

    /// Returns whether [`Self::remove_unused`] must run when the request commits.
    pub(super) fn has_unused(&self) -> bool {
        !(self.unused.is_empty() && self.retained.is_empty())
    }

    /// Removes the words that neither a document nor the undo list needs, and passes each to `visit`.
    pub(super) fn remove_unused(&mut self, is_commit: bool, visit: &dyn Fn(WordId, Word<'_>)) {
        if is_commit {
            self.retained.clear();
        }
        for id in &self.unused - &self.retained {
            visit(id, self.postings.word(id));
            self.remove_or_hide(id);
        }
        self.unused &= &self.retained;
    }

    /// Visits the next few words or stems of a scan. Returns whether there are more.
    pub(super) fn scan(&self, scan: &mut WordScan, visit: &mut dyn FnMut(&[u8], WordId)) -> bool {
        let rank = self.dictionary.seek(scan.next.as_ref().unwrap_or(&scan.prefix)).0;
        let mut entries =
            self.dictionary.iter_from(rank).take_while(|entry| entry.starts_with(&scan.prefix));
        for (text, id) in entries.by_ref().take(ENTRIES_PER_SCAN).map(split_entry) {
            if !self.hidden.contains(id) {
                visit(&text, id);
            }
        }
        scan.next = entries.next().map(Vec::from);
        scan.next.is_some()
    }

    pub(super) fn reallocate(&mut self, part: &mut IndexPart) {
        part.reallocate_tree(&mut self.dictionary);
        self.postings.reallocate(part);
    }

    /// Frees about `words` words, and subtracts them. Returns true when nothing is left.
    pub(super) fn free_step(&mut self, words: &mut usize, queue: &mut FreeQueue) -> bool {
        queue.defer_free(core::mem::take(&mut self.dictionary));
        self.postings.free_step(words, queue)
    }
}
