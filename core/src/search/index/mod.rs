//! One index, and how it follows the changes of its keys.
//!
//! `contents.rs` holds the data: a document per key (`document.rs`), a dictionary (`words.rs`) and
//! compressed posting lists (`postings.rs`). `update.rs` builds a document. Searches use `reader.rs`.

pub(crate) mod backfill;
mod centers;
mod contents;
mod document;
mod field_reader;
mod postings;
mod reader;
mod removed;
mod sparse;
mod update;
mod versions;
mod words;

use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;

pub(crate) use contents::Totals;
pub(crate) use document::{Document, FieldContent, Norms, SharedKey};
pub(crate) use postings::{Posting, Word};
pub(crate) use reader::{IndexReader, NumberScan};
pub(crate) use words::WordScan;

use backfill::Backfill;
use contents::{Contents, DocumentChange};
use document::{DOCUMENT_BYTES, Status};
use update::{FieldChoice, Update};
use words::RetainedWords;

use super::limits::UpdateLimits;
use super::schema::Schema;
use super::source::Source;
use crate::base::cost::Work;
use crate::base::error::Result;
use crate::keyspace::{IndexPart, Location};
use crate::types::FreeQueue;
use crate::types::value::ItemRef;

/// Identifies a document within its index. It is reused after the document is removed.
pub(crate) type DocumentId = u32;
/// Identifies a word or a tag of one field. It is reused after the word is removed.
pub(crate) type WordId = u32;

/// The inverse of a change to a document. Applying it costs as much as the change did.
#[derive(Debug)]
pub(crate) struct DocumentUndo {
    inverse: Inverse,
    /// The memory of `inverse`, in bytes.
    bytes: usize,
    words: Option<Box<RetainedWords>>,
}

#[derive(Debug)]
enum Inverse {
    Remove(Box<[u8]>),
    Restore(Document),
    Metadata { key: Box<[u8]>, revision: u64, expires_at: u64 },
    Nothing,
}

impl DocumentUndo {
    /// Returns the bytes that the inverse retains. A removal releases at least as many.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.words.as_ref().map_or(0, |words| words.bytes())
    }

    /// Returns the part that a rollback of all revisions from `first_revision` on needs. It does not
    /// need data that one of those revisions wrote, because that has recorded an earlier inverse.
    pub(crate) fn needed_part(self, first_revision: u64) -> Option<Self> {
        let is_needed = match &self.inverse {
            Inverse::Remove(_) | Inverse::Nothing => true,
            Inverse::Restore(old) => old.content_revision < first_revision,
            Inverse::Metadata { revision, .. } => *revision < first_revision,
        };
        if is_needed {
            return Some(self);
        }
        Some(Self { inverse: Inverse::Nothing, bytes: DOCUMENT_BYTES, words: Some(self.words?) })
    }
}

/// Frees the removed documents of an index in steps. No result or charge depends on when that happens.
#[derive(Debug)]
pub(crate) struct IndexCleanup {
    schema: Rc<Schema>,
    contents: Weak<RefCell<Contents>>,
}

impl IndexCleanup {
    pub(crate) fn has_same_index(&self, other: &Self) -> bool {
        self.contents.ptr_eq(&other.contents)
    }

    /// Returns the memory that is left to free, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.contents.upgrade().map_or(0, |it| it.borrow().removed_bytes() as u64)
    }

    /// Frees about `bytes`, and subtracts them. A byte takes about as long as freeing a small key.
    pub(crate) fn step(&self, bytes: &mut usize) {
        if let Some(contents) = self.contents.upgrade() {
            contents.borrow_mut().free_removed(&self.schema, bytes);
        }
    }
}

/// One index.
#[derive(Debug)]
pub(crate) struct Index {
    schema: Rc<Schema>,
    /// While the backfill runs, the index covers only the keys that it has passed.
    backfill: Option<Backfill>,
    /// The part of the schema's charge that the rows of the centers have taken over.
    center_row_bytes: usize,
    /// Shared with the readers, which borrow it only within a step.
    contents: Rc<RefCell<Contents>>,
}

impl Index {
    /// Creates an index without documents.
    pub(crate) fn new(schema: Rc<Schema>, backfill: Option<Backfill>) -> Self {
        Self {
            contents: Rc::new(RefCell::new(Contents::new(&schema))),
            schema,
            backfill,
            center_row_bytes: 0,
        }
    }

    pub(crate) const fn schema(&self) -> &Rc<Schema> {
        &self.schema
    }

    /// Returns the progress of the backfill, or `None` if it is complete.
    pub(crate) const fn backfill(&self) -> Option<&Backfill> {
        self.backfill.as_ref()
    }

    pub(crate) fn set_backfill(&mut self, progress: Option<Backfill>) {
        self.backfill = progress;
    }

    /// Returns a view of the current contents.
    pub(crate) fn reader(&self) -> IndexReader {
        IndexReader::new(&self.schema, &self.contents)
    }

    /// Makes the paused searches start again, because the index no longer follows the keys.
    pub(super) fn invalidate_readers(&self) {
        self.contents.borrow().readers().for_each(|reader| reader.discard());
    }

    /// Returns the estimated memory of the index, in bytes.
    pub(crate) fn used_bytes(&self) -> u64 {
        (self.schema.used_bytes - self.center_row_bytes) as u64
            + self.contents.borrow().totals().used_bytes
    }

    /// Estimates the memory of all documents but `count`, in bytes.
    pub(crate) fn bytes_beyond(&self, count: u64) -> u64 {
        let contents = self.contents.borrow();
        let (documents, bytes) = (contents.totals().documents, contents.totals().used_bytes);
        bytes.checked_div(documents).map_or(0, |average| average * documents.saturating_sub(count))
    }

    /// Estimates the memory that removing a key would free, in bytes. This includes a share of the
    /// dictionary, because finding the words that only this key has would be slow.
    pub(super) fn bytes_of(&self, key: &[u8]) -> u64 {
        let contents = self.contents.borrow();
        contents.find(key).map_or(0, |(_, document)| {
            let (own, all) = (document.charge(&self.schema).total(), contents.totals().used_bytes);
            (own as u128 * u128::from(all) / u128::from(all - contents.words().used_bytes())) as u64
        })
    }

    /// Passes each word and tag of a key to `visit`, with its part of [`Self::used_bytes`].
    pub(crate) fn visit_words(&self, key: &[u8], visit: &mut dyn FnMut(Word<'_>, u64)) {
        let contents = self.contents.borrow();
        let Some((_, document)) = contents.find(key) else { return };
        for (id, _) in document.fields_with_words(&self.schema).flat_map(FieldContent::frequencies)
        {
            let word = contents.words().postings().word(id);
            visit(word, word.used_bytes() as u64);
        }
    }

    /// Returns whether the document of a key has all fields that the key had when it last changed.
    pub(super) fn has_fields_of(&self, key: &[u8]) -> bool {
        self.schema.filter.is_none()
            || self.contents.borrow().find(key).is_none_or(|it| it.1.status() != Status::Excluded)
    }

    /// Returns the keys whose documents have an invalid field, or on which the filter has failed.
    pub(super) fn invalid_keys(&self) -> Vec<Vec<u8>> {
        let contents = self.contents.borrow();
        let [_, hidden] = contents.id_sets();
        let documents = hidden.iter().map(|id| contents.document(id));
        documents.filter(|it| it.status() == Status::Invalid).map(|it| it.key().to_vec()).collect()
    }

    /// Returns whether the index must have a document for the item at `location`.
    pub(super) fn covers(&self, item: &ItemRef<'_>, location: Location) -> bool {
        self.schema.covers(item) && self.backfill().is_none_or(|it| it.has_passed(location))
    }

    /// Sets the revision and the deadline of a key's document, if it has one.
    pub(super) fn set_metadata(
        &mut self,
        key: &[u8],
        metadata: (u64, u64),
        work: &Work,
    ) -> Option<DocumentUndo> {
        let mut contents = self.contents.borrow_mut();
        let mut document = contents.find(key)?.1.clone();
        let Document { revision, expires_at, .. } = document;
        (document.revision, document.expires_at) = metadata;
        contents.set(&self.schema, key, DocumentChange::Put(&document), work);
        let inverse = Inverse::Metadata { key: key.into(), revision, expires_at };
        Some(DocumentUndo { inverse, bytes: DOCUMENT_BYTES + key.len(), words: None })
    }

    /// Adds or updates the document for an item, whose value is `source`.
    ///
    /// # Errors
    /// The memory budget is exceeded, or `reads` fails. No document has changed.
    pub(super) fn put(
        &mut self,
        item @ ItemRef { key, record }: &ItemRef<'_>,
        source: &Source<'_>,
        limits: &UpdateLimits<'_>,
        reads: FieldChoice<'_>,
    ) -> Result<DocumentUndo> {
        let UpdateLimits { budget, work, .. } = limits;
        source.prepare(limits)?; // the tree outlives the temporary reservations below
        work.write(4 * key.len());
        let new = budget.temporarily(|| {
            let contents = &mut self.contents.borrow_mut();
            Update { schema: &self.schema, contents, item, source, limits }.build(reads)
        })?;
        let before = self.used_bytes();
        let undo = match new {
            None => self.set_metadata(key, (record.fencing_token, record.expires_at), work),
            // If removing its postings counted, the largest document could never be replaced.
            Some(new) => limits.exempt(|| self.set(key, DocumentChange::Put(&new), work)),
        };
        let undo = undo.expect("the key has a document");
        // If this fails, the caller rolls the change back.
        budget
            .try_reserve((self.used_bytes() + undo.bytes() as u64).saturating_sub(before) as usize);
        Ok(undo)
    }

    /// Removes the document of a key, if there is one. `first_revision` is the first revision of the
    /// running request.
    pub(super) fn remove(
        &mut self,
        key: &[u8],
        first_revision: u64,
        work: &Work,
    ) -> Option<DocumentUndo> {
        self.set(key, DocumentChange::Remove { first_revision }, work)
    }

    fn set(&mut self, key: &[u8], change: DocumentChange<'_>, work: &Work) -> Option<DocumentUndo> {
        let (old, words) = self.contents.borrow_mut().set(&self.schema, key, change, work);
        let (bytes, inverse) = match (old, change) {
            (Some(old), _) => (old.charge(&self.schema).document, Inverse::Restore(old)),
            (None, DocumentChange::Put(_)) => {
                (DOCUMENT_BYTES + key.len(), Inverse::Remove(key.into()))
            }
            (None, DocumentChange::Remove { .. }) => return None,
        };
        Some(DocumentUndo { inverse, bytes, words: (words.bytes() > 0).then(|| Box::new(words)) })
    }

    pub(crate) fn undo(&mut self, undo: DocumentUndo, work: &Work) {
        let redo = match undo.inverse {
            // The request has added the document, even if a backfill has built it from an old key.
            Inverse::Remove(key) => self.remove(&key, 0, work),
            Inverse::Restore(old) => self.set(old.key(), DocumentChange::Put(&old), work),
            // The document is missing if the inverse of its removal was not needed.
            Inverse::Metadata { key, revision, expires_at } => {
                self.set_metadata(&key, (revision, expires_at), work)
            }
            Inverse::Nothing => None,
        };
        for words in [undo.words, redo.and_then(|it| it.words)].into_iter().flatten() {
            self.contents.borrow_mut().words_mut().release(&words);
        }
    }

    /// Returns whether [`Self::remove_unused`] must run when the request commits.
    pub(super) fn has_unused(&self) -> bool {
        let contents = self.contents.borrow();
        contents.words().has_unused() || contents.removed_bytes() > 0
    }

    /// Removes the words that neither a document nor the undo list needs. Returns the work that is left.
    pub(super) fn remove_unused(&mut self, is_commit: bool) -> IndexCleanup {
        self.contents.borrow_mut().remove_unused_words(is_commit);
        IndexCleanup { schema: Rc::clone(&self.schema), contents: Rc::downgrade(&self.contents) }
    }

    /// Moves a part of the index to new allocations.
    pub(super) fn reallocate(&mut self, part: &mut IndexPart) {
        self.contents.borrow_mut().reallocate(part);
    }

    /// Frees about `documents` documents of a dropped index, and subtracts them from `documents`.
    /// Returns true when everything is freed.
    pub(crate) fn free_step(&mut self, documents: &mut usize, queue: &mut FreeQueue) -> bool {
        self.contents.borrow_mut().free_step(documents, queue)
    }
}
