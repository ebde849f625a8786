//! The compressed posting lists of all words and tags.
//!
//! A list is a sequence of blocks in one B+ tree. A block starts with the id of its word and an upper
//! bound on its documents, so one search finds the block of any posting. Each posting is the varint
//! of its distance from the previous one, followed by its frequency unless that is 1.
//!
//! The last block of a list has the highest possible bound, and also describes the word. Most words
//! are rare, and need only that one entry.

use alloc::vec::Vec;

use super::{DocumentId, WordId};
use crate::types::packed::{put_entry, put_length, split_length};
use crate::types::{FreeQueue, Tree};

const KEY_BYTES: usize = 8;
const LAST_BLOCK: DocumentId = DocumentId::MAX;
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

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.documents.to_le_bytes());
        out.push(self.field as u8);
        put_entry(out, self.text);
        // Most stems are a prefix of their word, and need only their length.
        let own_stem = self.own_stem();
        put_length(out, self.stem.len() << 1 | usize::from(!own_stem.is_empty()));
        out.extend_from_slice(own_stem);
    }

    /// The inverse of [`Self::encode`]. Also returns the number of bytes after the word.
    pub(super) fn decode(bytes: &'w [u8]) -> (Self, usize) {
        let (&[count @ .., field], rest) = bytes.split_first_chunk::<5>().expect("a word is here");
        let (text, rest) =
            split_length(rest).map(|(length, it)| it.split_at(length)).unwrap_or_default();
        let (stem, rest) = split_length(rest).unwrap_or_default();
        let (stem, rest) =
            if stem & 1 == 0 { (&text[..stem >> 1], rest) } else { rest.split_at(stem >> 1) };
        let word = Self { documents: u32::from_le_bytes(count), field: field.into(), text, stem };
        (word, rest.len())
    }
}

fn key(word: WordId, bound: DocumentId) -> [u8; KEY_BYTES] {
    (u64::from(word) << 32 | u64::from(bound)).to_be_bytes()
}

fn bound_of(block: &[u8]) -> DocumentId {
    u64::from_be_bytes(*block.first_chunk().expect("a block starts with its key")) as DocumentId
}

/// Appends the postings of a block to `out`, and returns the part of the block before them.
fn decode<'b>(block: &'b [u8], out: &mut Vec<Posting>) -> &'b [u8] {
    let body = &block[KEY_BYTES..];
    let length = if bound_of(block) == LAST_BLOCK { Word::decode(body).1 } else { body.len() };
    let ((header, mut bytes), mut document) = (block.split_at(block.len() - length), 0);
    while let Some((first, rest)) = split_length(bytes) {
        let frequency;
        (frequency, bytes) =
            if first & 1 == 0 { (1, rest) } else { split_length(rest).unwrap_or_default() };
        document += (first >> 1) as DocumentId;
        out.push((document, frequency as u32));
    }
    header
}

fn encode(postings: &[Posting], out: &mut Vec<u8>) {
    let mut previous = 0;
    for &(document, frequency) in postings {
        put_length(out, ((document - previous) as usize) << 1 | usize::from(frequency > 1));
        if frequency > 1 {
            put_length(out, frequency as usize);
        }
        previous = document;
    }
}

/// The posting lists of one index.
#[derive(Debug, Default)]
pub(super) struct Postings(Tree);

/// The memory that a series of calls to [`Postings::change`] reuses.
#[derive(Default)]
pub(super) struct Buffers {
    block: Vec<u8>,
    postings: Vec<Posting>,
}

impl Postings {
    fn block(&self, word: WordId, document: DocumentId) -> (usize, &[u8]) {
        let (rank, block) = self.0.seek(&key(word, document));
        (rank, block.filter(|it| it.starts_with(&word.to_be_bytes())).expect("the word exists"))
    }

    /// Returns a word, which must exist.
    pub(super) fn word(&self, id: WordId) -> Word<'_> {
        Word::decode(&self.block(id, LAST_BLOCK).1[KEY_BYTES..]).0
    }

    /// Adds an empty list.
    pub(super) fn add_list(&mut self, id: WordId, word: Word<'_>) {
        let mut block = key(id, LAST_BLOCK).to_vec();
        word.encode(&mut block);
        self.0.insert(self.0.seek(&block).0, &block);
    }

    /// Removes a list, which must be empty.
    pub(super) fn remove_list(&mut self, id: WordId) {
        self.0.remove(self.block(id, LAST_BLOCK).0);
    }

    /// Adds a new posting, or removes an existing one if its frequency is 0. Returns the word as it
    /// is afterwards.
    pub(super) fn change<'b>(
        &mut self,
        word: WordId,
        posting @ (document, frequency): Posting,
        Buffers { block, postings }: &'b mut Buffers,
    ) -> Word<'b> {
        let (mut rank, old) = self.block(word, document);
        let copy = |from: &[u8], to: &mut Vec<u8>| {
            to.clear();
            to.extend_from_slice(from);
        };
        postings.clear();
        copy(decode(old, postings), block);
        match (postings.binary_search_by_key(&document, |it| it.0), frequency) {
            (Ok(position), 0) => drop(postings.remove(position)),
            (Err(position), 1..) => postings.insert(position, posting),
            _ => unreachable!("the postings match their documents"),
        }
        if postings.len() < BLOCK_POSTINGS_MIN && bound_of(block) != LAST_BLOCK {
            self.0.remove(rank);
            copy(decode(self.block(word, document).1, postings), block);
        }
        if postings.len() > BLOCK_POSTINGS_MAX {
            // New documents mostly have the highest id, so a list grows by full blocks.
            let is_append = bound_of(block) == LAST_BLOCK && postings.last() == Some(&posting);
            let length = if is_append { BLOCK_POSTINGS_MAX } else { postings.len() / 2 };
            let mut front = key(word, postings[length - 1].0).to_vec();
            encode(postings.drain(..length).as_slice(), &mut front);
            self.0.insert(rank, &front);
            rank += 1;
        }
        encode(postings, block);
        if bound_of(block) != LAST_BLOCK {
            self.0.replace(rank, block, &mut |_| {});
            let last;
            (rank, last) = self.block(word, LAST_BLOCK);
            copy(last, block);
        }
        let documents = Word::decode(&block[KEY_BYTES..]).0.documents;
        let documents = if frequency > 0 { documents + 1 } else { documents - 1 };
        block[KEY_BYTES..][..4].copy_from_slice(&documents.to_le_bytes());
        self.0.replace(rank, block, &mut |_| {});
        Word::decode(&block[KEY_BYTES..]).0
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
        let blocks = self.0.iter_from(self.0.seek(&key(word, first)).0).take(BLOCKS_PER_READ);
        let mut bound = LAST_BLOCK;
        for block in blocks.take_while(|it| it.starts_with(&word.to_be_bytes())) {
            bound = bound_of(decode(block, out));
        }
        out.drain(..out.partition_point(|it| it.0 < first));
        bound.checked_add(1)
    }

    pub(super) fn free_later(&mut self, queue: &mut FreeQueue) {
        queue.defer_free(core::mem::take(&mut self.0));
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
                    let word = postings.change(2, (document, frequency), &mut buffers);
                    assert_eq!(word.documents as usize, model.len());
                }
            }
            let (mut all, mut batch, mut next) = (Vec::new(), Vec::new(), Some(0));
            while let Some(first) = next {
                next = postings.read(2, first, &mut batch);
                all.append(&mut batch);
            }
            assert_eq!(all, Vec::from_iter(model.clone()));
            assert!(postings.0.len() <= 3 + model.len() / BLOCK_POSTINGS_MIN);
        }
    }
}
