//! Keeps the documents, words and values that writes replace while a search is paused.
//!
//! This memory belongs to one node. It never affects a write: when it exceeds its limit, it is
//! freed, and the search starts again.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, Ref, RefCell};

use roaring::RoaringBitmap;

use super::document::Document;
use super::postings::Word;
use super::{DocumentId, WordId};
use crate::base::canary::{Canary, is_injected};
use crate::keyspace::changed_keys::KeyObserver;
use crate::search::schema::Schema;
use crate::types::value::{ItemRef, Value};

/// The estimated memory of an entry in one of the maps, without its contents.
const ENTRY_BYTES: usize = 96;

/// The first replaced version of everything that has changed.
#[derive(Debug, Default)]
pub(super) struct Replaced {
    pub(super) documents: BTreeMap<DocumentId, Document>,
    /// The encoded words that were removed. Their ids may have been reused.
    pub(super) words: BTreeMap<WordId, Vec<u8>>,
    pub(super) values: BTreeMap<Box<[u8]>, Value>,
    /// The keys of `documents` and of `words`.
    pub(super) document_ids: RoaringBitmap,
    pub(super) word_ids: RoaringBitmap,
}

/// What one search needs in addition to the current state, to see the state in which it began.
#[derive(Debug)]
pub(super) struct OldVersions {
    schema: Rc<Schema>,
    /// The searchable and the other documents at the start.
    id_sets: [Rc<RoaringBitmap>; 2],
    replaced: RefCell<Replaced>,
    has_changes: Cell<bool>,
    /// The memory of `replaced`, or `None` once it has been discarded.
    bytes: Cell<Option<usize>>,
    bytes_max: Cell<usize>,
}

impl OldVersions {
    pub(super) fn new(schema: Rc<Schema>, id_sets: [Rc<RoaringBitmap>; 2]) -> Self {
        let (replaced, has_changes, bytes_max) = Default::default();
        Self { schema, id_sets, replaced, has_changes, bytes: Cell::new(Some(0)), bytes_max }
    }

    pub(super) fn schema(&self) -> &Schema {
        &self.schema
    }

    pub(super) const fn id_sets(&self) -> &[Rc<RoaringBitmap>; 2] {
        &self.id_sets
    }

    #[inline]
    pub(super) fn replaced(&self) -> Ref<'_, Replaced> {
        self.replaced.borrow()
    }

    pub(super) const fn has_changes(&self) -> bool {
        self.has_changes.get()
    }

    pub(super) const fn bytes(&self) -> Option<usize> {
        self.bytes.get()
    }

    pub(super) fn limit(&self, bytes: usize) {
        self.bytes_max.set(bytes);
    }

    pub(super) fn discard(&self) {
        self.bytes.set(None);
        self.replaced.take();
    }

    fn try_reserve(&self, bytes: usize) -> bool {
        let total = self.bytes.get().map(|used| used + ENTRY_BYTES + bytes);
        match total.filter(|total| *total <= self.bytes_max.get()) {
            None => self.discard(),
            total => self.bytes.set(total),
        }
        self.bytes.get().is_some()
    }

    /// Called before a document changes. `old` is `None` for a new document.
    pub(super) fn keep_document(&self, id: DocumentId, old: Option<&Document>) {
        self.has_changes.set(true);
        let is_needed = self.id_sets.iter().any(|set| set.contains(id))
            && (!self.replaced().documents.contains_key(&id)
                || is_injected(Canary::SearchSeesLaterDocument));
        if let Some(old) = old.filter(|_| is_needed)
            && self.try_reserve(old.charge(&self.schema).document)
        {
            self.replaced.borrow_mut().documents.insert(id, old.clone());
            self.replaced.borrow_mut().document_ids.insert(id);
        }
    }

    /// Called before a word is removed.
    pub(super) fn keep_word(&self, id: WordId, word: Word<'_>) {
        let is_needed = !self.replaced().words.contains_key(&id);
        if is_needed && self.try_reserve(word.used_bytes()) {
            word.encode(self.replaced.borrow_mut().words.entry(id).or_default());
            self.replaced.borrow_mut().word_ids.insert(id);
        }
    }
}

impl KeyObserver for OldVersions {
    fn keep_old_value(&self, old: &ItemRef<'_>) {
        let is_needed = self.schema.covers(old) && !self.replaced().values.contains_key(old.key);
        if is_needed && self.try_reserve(old.used_bytes() as usize) {
            self.replaced.borrow_mut().values.insert(old.key.into(), old.record.value.to_value());
        }
    }
}
