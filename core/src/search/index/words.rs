//! The dictionary of an index, which leads from words, stems and tags to their posting lists.
//!
//! Documents refer to words by id. A word that loses its last document is no longer charged to the
//! index, but it keeps its id for as long as the undo list may bring that document back.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::WordId;
use super::postings::{Buffers, Posting, Postings, Word};
use super::sparse::IdPool;
use crate::base::cost::Work;
use crate::types::{FreeQueue, Tree};

/// The size of a word's entries in both trees, and of the entry for its stem, without their texts.
const WORD_BYTES: usize = 26;
const STEM_BYTES: usize = 8;
/// The number of entries that a scan visits in one call.
const ENTRIES_PER_SCAN: usize = 128;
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
    /// Returns the estimated memory of the word without its postings, in bytes. The nodes of a tree
    /// add a fifth to its entries.
    pub(super) fn used_bytes(&self) -> usize {
        let stem = if self.stem.is_empty() { 0 } else { STEM_BYTES + self.stem.len() };
        (WORD_BYTES + 2 * self.text.len() + self.own_stem().len() + stem) * 6 / 5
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
    /// The words without a document.
    unused: RoaringBitmap,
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

    pub(super) fn find(&self, field: usize, text: &[u8]) -> Option<WordId> {
        let key = key(field, false, text);
        let id = self.dictionary.seek(&key).1?.strip_prefix(&key[..])?;
        id.try_into().ok().map(WordId::from_be_bytes)
    }

    /// Adds a new word without documents.
    pub(super) fn add(&mut self, word: Word<'_>) -> WordId {
        let id = self.ids.take();
        for entry in word.entries(id) {
            self.dictionary.insert(self.dictionary.seek(&entry).0, &entry);
        }
        self.postings.add_list(id, word);
        self.unused.insert(id);
        id
    }

    /// Adds postings, and removes those whose frequency is 0. Adds the words that become unused to
    /// `retained`.
    pub(super) fn change(
        &mut self,
        changes: &mut dyn Iterator<Item = (WordId, Posting)>,
        retained: &mut RetainedWords,
        work: &Work,
    ) {
        let mut buffers = Buffers::default();
        for (id, posting) in changes {
            let word = self.postings.change(id, posting, &mut buffers);
            // This also covers `remove_unused`. A separate charge would reveal whether another key
            // has the word.
            work.insert(1);
            work.add_bytes(8 * word.text.len());
            if word.documents == 0 {
                self.used_bytes -= word.used_bytes() as u64;
                self.unused.insert(id);
                if self.retained.insert(id) {
                    retained.ids.push(id);
                    retained.bytes += word.used_bytes();
                }
            } else if word.documents == 1 && self.unused.remove(id) {
                self.used_bytes += word.used_bytes() as u64;
            }
        }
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
            let word = self.postings.word(id);
            visit(id, word);
            for entry in word.entries(id) {
                self.dictionary.remove(self.dictionary.seek(&entry).0);
            }
            self.postings.remove_list(id);
            self.ids.release(id);
        }
        self.unused &= &self.retained;
    }

    /// Visits the next few words or stems of a scan. Returns whether there are more.
    pub(super) fn scan(&self, scan: &mut WordScan, visit: &mut dyn FnMut(&[u8], WordId)) -> bool {
        let rank = self.dictionary.seek(scan.next.as_ref().unwrap_or(&scan.prefix)).0;
        let mut entries =
            self.dictionary.iter_from(rank).take_while(|entry| entry.starts_with(&scan.prefix));
        for (text, id) in entries.by_ref().take(ENTRIES_PER_SCAN).map(split_entry) {
            visit(&text, id);
        }
        scan.next = entries.next().map(Vec::from);
        scan.next.is_some()
    }

    pub(super) fn free_later(&mut self, queue: &mut FreeQueue) {
        queue.defer_free(core::mem::take(&mut self.dictionary));
        self.postings.free_later(queue);
    }
}
