//! The compressed posting lists of all words and tags.
//!
//! Each word has a record in an array, which holds its text and its last postings. Most words are
//! rare and need no more, and most new postings are appended there. Earlier postings are in blocks
//! in one B+ tree. A block starts with the id of its word and an upper bound on its documents, so
//! one search finds the block of any posting. Each posting is the varint of its distance from the
//! previous one, followed by its frequency unless that is 1.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::sparse::SparseArray;
use super::{DocumentId, WordId};
use crate::base::prefetch::{prefetch, prefetch_prefix};
use crate::keyspace::IndexPart;
use crate::types::packed::{put_entry, put_length, split_length};
use crate::types::{FreeQueue, Tree};

const KEY_BYTES: usize = 8;
/// A block with more postings is split. One with fewer than the minimum is merged into the next.
const BLOCK_POSTINGS_MAX: usize = 64;
const BLOCK_POSTINGS_MIN: usize = 16;
/// The number of blocks that [`Postings::read`] decodes in one call.
const BLOCKS_PER_READ: usize = 32;

/// A document, and how often it has a word.
pub(crate) type Posting = (DocumentId, u32);

/// A word of a text field, or a tag.
#[derive(Clone, Copy)]
pub(crate) struct Word<'w> {
    /// The number of documents that have the word in this field.
    pub(crate) documents: u32,
    pub(crate) field: usize,
    pub(crate) text: &'w [u8],
    /// Empty if the word is not stemmed, or is its own stem.
    pub(crate) stem: &'w [u8],
}

impl<'w> Word<'w> {
    /// Returns the stem, unless it is a prefix of the word.
    pub(super) fn own_stem(&self) -> &[u8] {
        if self.text.starts_with(self.stem) { &[] } else { self.stem }
    }

    /// Encodes everything but the number of documents.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.field as u8);
        put_entry(out, self.text);
        // Most stems are a prefix of their word, and need only their length.
        let own_stem = self.own_stem();
        put_length(out, self.stem.len() << 1 | usize::from(!own_stem.is_empty()));
        out.extend_from_slice(own_stem);
    }

    /// The inverse of [`Self::encode`]. Also returns the bytes after the word.
    pub(super) fn decode(bytes: &'w [u8]) -> (Self, &'w [u8]) {
        let (&field, rest) = bytes.split_first().expect("a word is here");
        let (text, rest) = split_length(rest).map_or_default(|(length, it)| it.split_at(length));
        let (stem, rest) = split_length(rest).unwrap_or_default();
        let (stem, rest) =
            if stem & 1 == 0 { (&text[..stem >> 1], rest) } else { rest.split_at(stem >> 1) };
        (Self { documents: 0, field: field.into(), text, stem }, rest)
    }
}

fn key(word: WordId, bound: DocumentId) -> [u8; KEY_BYTES] {
    (u64::from(word) << 32 | u64::from(bound)).to_be_bytes()
}

fn bound_of(block: &[u8]) -> DocumentId {
    u64::from_be_bytes(*block.first_chunk().expect("a block starts with its key")) as DocumentId
}

/// Appends encoded postings to `out`.
fn decode(mut bytes: &[u8], out: &mut Vec<Posting>) {
    let mut document = 0;
    while let Some((first, rest)) = split_length(bytes) {
        let frequency;
        (frequency, bytes) =
            if first & 1 == 0 { (1, rest) } else { split_length(rest).unwrap_or_default() };
        document += (first >> 1) as DocumentId;
        out.push((document, frequency as u32));
    }
}

/// Encodes postings that follow the document `previous`.
fn encode(mut previous: DocumentId, postings: &[Posting], out: &mut Vec<u8>) {
    for &(document, frequency) in postings {
        put_length(out, ((document - previous) as usize) << 1 | usize::from(frequency > 1));
        if frequency > 1 {
            put_length(out, frequency as usize);
        }
        previous = document;
    }
}

/// A word and its last postings.
#[derive(Clone, Debug)]
struct WordRecord {
    /// `number of postings u8 · word · postings`
    bytes: Box<[u8]>,
    /// The document of the last of those postings, or 0 if there is none.
    last: DocumentId,
    documents: u32,
}

impl WordRecord {
    fn encoded_postings(&self) -> &[u8] {
        Word::decode(&self.bytes[1..]).1
    }

    /// Replaces the bytes from `offset` on. The record then has `count` postings up to `last`.
    fn replace_end(&mut self, offset: usize, end: &[u8], count: usize, last: DocumentId) {
        let mut bytes = core::mem::take(&mut self.bytes).into_vec();
        bytes.truncate(offset);
        bytes.reserve_exact(end.len());
        bytes.extend_from_slice(end);
        bytes[0] = count as u8;
        (self.bytes, self.last) = (bytes.into(), last);
    }
}

/// The posting lists of one index.
#[derive(Debug)]
pub(super) struct Postings {
    records: SparseArray<WordRecord>,
    blocks: Tree,
}

impl Default for Postings {
    fn default() -> Self {
        Self { records: SparseArray::new(1), blocks: Tree::default() }
    }
}

/// The memory that a series of calls to [`Postings::change`] reuses.
#[derive(Default)]
pub(super) struct Buffers {
    bytes: Vec<u8>,
    postings: Vec<Posting>,
}

impl Postings {
    fn record(&self, id: WordId) -> Option<&WordRecord> {
        self.records.get(id)?.first()
    }

    fn record_mut(&mut self, id: WordId) -> &mut WordRecord {
        &mut self.records.get_mut(id).expect("the word exists")[0]
    }

    /// Returns the rank of the block for a document. There is no block if it belongs to the record.
    fn block(&self, word: WordId, document: DocumentId) -> (usize, Option<&[u8]>) {
        let (rank, block) = self.blocks.seek(&key(word, document));
        (rank, block.filter(|it| it.starts_with(&word.to_be_bytes())))
    }

    pub(super) fn get(&self, id: WordId) -> Option<Word<'_>> {
        let WordRecord { bytes, documents, .. } = self.record(id)?;
        Some(Word { documents: *documents, ..Word::decode(&bytes[1..]).0 })
    }

    /// Returns a word, which must exist.
    pub(super) fn word(&self, id: WordId) -> Word<'_> {
        self.get(id).expect("the word exists")
    }

    /// Asks the CPU to load what [`Self::count_document`] changes.
    pub(super) fn prefetch(&self, id: WordId) {
        self.record(id).into_iter().for_each(|record| prefetch(&record.documents));
    }

    /// Asks the CPU to load what [`Self::get`] reads besides the record.
    pub(super) fn prefetch_text(&self, id: WordId) {
        self.record(id).into_iter().for_each(|record| prefetch_prefix(&*record.bytes, 32));
    }

    /// Changes the number of documents of a word by one, and returns it.
    pub(super) fn count_document(&mut self, id: WordId, is_added: bool) -> u32 {
        let documents = &mut self.record_mut(id).documents;
        *documents = if is_added { *documents + 1 } else { *documents - 1 };
        *documents
    }

    pub(super) fn is_list_empty(&self, id: WordId) -> bool {
        self.record(id).is_some_and(|it| it.bytes[0] == 0) && self.block(id, 0).1.is_none()
    }

    /// Adds an empty list.
    pub(super) fn add_list(&mut self, id: WordId, word: Word<'_>) {
        let mut bytes = alloc::vec![0];
        word.encode(&mut bytes);
        self.records.set(id, &[WordRecord { bytes: bytes.into(), last: 0, documents: 0 }]);
    }

    /// Removes a list, which must be empty.
    pub(super) fn remove_list(&mut self, id: WordId) {
        self.records.set(id, &[]);
    }

    /// Appends the postings of the block or the record for a document to `out`. Returns the rank, and
    /// the bound if it is a block.
    fn read_part(
        &self,
        word: WordId,
        document: DocumentId,
        out: &mut Vec<Posting>,
    ) -> (usize, Option<DocumentId>) {
        let (rank, block) = self.block(word, document);
        let in_record = || self.record(word).expect("the word exists").encoded_postings();
        decode(block.map_or_else(in_record, |it| &it[KEY_BYTES..]), out);
        (rank, block.map(bound_of))
    }

    /// Adds a new posting, or removes an existing one if its frequency is 0.
    pub(super) fn change(
        &mut self,
        word: WordId,
        posting @ (document, frequency): Posting,
        Buffers { bytes, postings }: &mut Buffers,
    ) {
        bytes.clear();
        postings.clear();
        let record = self.record_mut(word);
        let count = usize::from(record.bytes[0]);
        if document > record.last && (1..BLOCK_POSTINGS_MAX).contains(&count) && frequency > 0 {
            encode(record.last, &[posting], bytes);
            return record.replace_end(record.bytes.len(), bytes, count + 1, document);
        }
        let (mut rank, mut bound) = self.read_part(word, document, postings);
        match (postings.binary_search_by_key(&document, |it| it.0), frequency) {
            (Ok(position), 0) => drop(postings.remove(position)),
            (Err(position), 1..) => postings.insert(position, posting),
            _ => unreachable!("the postings match their documents"),
        }
        if postings.len() < BLOCK_POSTINGS_MIN && bound.is_some() {
            self.blocks.remove(rank);
            (_, bound) = self.read_part(word, document, postings);
        }
        if postings.len() > BLOCK_POSTINGS_MAX {
            // New documents mostly have the highest id, so a list grows by full blocks.
            let is_append = bound.is_none() && postings.last() == Some(&posting);
            let length = if is_append { BLOCK_POSTINGS_MAX } else { postings.len() / 2 };
            let mut front = key(word, postings[length - 1].0).to_vec();
            encode(0, postings.drain(..length).as_slice(), &mut front);
            self.blocks.insert(rank, &front);
            rank += 1;
        }
        bytes.extend(bound.iter().flat_map(|bound| key(word, *bound)));
        encode(0, postings, bytes);
        if bound.is_some() {
            return self.blocks.replace(rank, bytes, &mut |_| {});
        }
        let (record, last) = (self.record_mut(word), postings.last().map_or(0, |it| it.0));
        let offset = record.bytes.len() - record.encoded_postings().len();
        record.replace_end(offset, bytes, postings.len(), last);
    }

    /// Replaces `out` with the next postings of a word, from the document `first` on. Returns where
    /// to continue, or `None` at the end. The list may change or disappear between two calls.
    pub(super) fn read(
        &self,
        word: WordId,
        first: DocumentId,
        out: &mut Vec<Posting>,
    ) -> Option<DocumentId> {
        out.clear();
        let blocks = self.blocks.iter_from(self.block(word, first).0);
        let own = blocks.take_while(|it| it.starts_with(&word.to_be_bytes()));
        let last = own.inspect(|it| decode(&it[KEY_BYTES..], out)).nth(BLOCKS_PER_READ - 1);
        if last.is_none() {
            decode(self.record(word)?.encoded_postings(), out);
        }
        out.drain(..out.partition_point(|it| it.0 < first));
        last.map(|block| bound_of(block) + 1)
    }

    pub(super) fn reallocate(&mut self, part: &mut IndexPart) {
        self.records.reallocate(part, WordRecord::clone);
        part.reallocate_tree(&mut self.blocks);
    }

    /// Frees about `words` words, and subtracts them. Returns true when nothing is left.
    pub(super) fn free_step(&mut self, words: &mut usize, queue: &mut FreeQueue) -> bool {
        queue.defer_free(core::mem::take(&mut self.blocks));
        self.records.free_step(words)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn list_matches_a_map_and_stays_compact_while_it_grows_and_shrinks() {
        let (mut postings, mut model) = (Postings::default(), BTreeMap::new());
        let (mut rng, mut buffers) = (Rng::seeded(1), Buffers::default());
        for id in 1..=3 {
            postings.add_list(id, Word { documents: 0, field: 0, text: b"word", stem: b"" });
        }
        for percent in [100, 50, 5, 90, 0] {
            for document in (0..5000).map(|it| if percent == 100 { it } else { it * 7 % 5000 }) {
                let frequency = u32::from(rng.below(100) < percent) * (1 + document % 200);
                if (frequency > 0) != model.contains_key(&document) {
                    if model.remove(&document).is_none() {
                        model.insert(document, frequency);
                    }
                    postings.change(2, (document, frequency), &mut buffers);
                    assert_eq!(postings.is_list_empty(2), model.is_empty());
                }
            }
            let (mut all, mut batch, mut next) = (Vec::new(), Vec::new(), Some(0));
            while let Some(first) = next {
                next = postings.read(2, first, &mut batch);
                all.append(&mut batch);
            }
            assert_eq!(all, Vec::from_iter(model.clone()));
            assert!(postings.blocks.len() <= model.len() / BLOCK_POSTINGS_MIN);
        }
    }
}
