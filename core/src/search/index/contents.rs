//! The documents of an index, and everything that leads to them: their keys, the postings of words
//! and numbers, and the codes of vectors.

use alloc::collections::BTreeMap;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;

use roaring::RoaringBitmap;
use siphasher::sip::SipHasher13;

use super::document::{Document, FieldContent, RemovedDocument, SKIPPED_FIELD, Status};
use super::postings::Posting;
use super::removed::RemovedDocuments;
use super::sparse::{IdPool, SparseArray};
use super::versions::OldVersions;
use super::words::{RetainedWords, Words};
use super::{DocumentId, WordId};
use crate::base::cost::Work;
use crate::keyspace::IndexPart;
use crate::search::quantizer::Quantizer;
use crate::search::scalar::sortable_bits;
use crate::search::schema::{FieldKind, Schema};
use crate::types::{FreeQueue, Tree};

/// Totals over the documents of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// The documents that queries can find.
    pub(crate) documents: u64,
    /// The keys that have a value that does not fit its field, or that exceeds a limit.
    pub(crate) failures: u64,
    /// The sum of the lengths of `documents`.
    pub(crate) length: u64,
    pub(crate) used_bytes: u64,
}

impl Totals {
    pub(crate) fn count(&mut self, schema: &Schema, document: &Document, is_added: bool) {
        let change =
            |total: &mut u64, by: u64| *total = if is_added { *total + by } else { *total - by };
        change(&mut self.used_bytes, document.charge(schema).total() as u64);
        match document.status() {
            Status::Searchable => {
                change(&mut self.documents, 1);
                change(&mut self.length, document.norms.length.into());
                let is_partial = document.encoded_fields().any(|it| it == SKIPPED_FIELD);
                change(&mut self.failures, is_partial.into());
            }
            Status::Invalid => change(&mut self.failures, 1),
            Status::Excluded => {}
        }
    }
}

/// What happens to the document of a key.
#[derive(Clone, Copy)]
pub(super) enum DocumentChange<'d> {
    /// Adds or replaces the document.
    Put(&'d Document),
    /// Removes the document. If it was built before `first_revision`, it is freed later. Otherwise the
    /// running request has built it and may use its memory again, so it is freed at once.
    Remove { first_revision: u64 },
}

/// The codes of a quantized vector field.
#[derive(Debug)]
pub(super) struct QuantizedField {
    /// The documents that have a vector.
    pub(super) documents: RoaringBitmap,
    /// `None` until the field has enough vectors for a center. There are no codes until then.
    pub(super) quantizer: Option<Rc<Quantizer>>,
    /// A copy of each document's code. A scan of the documents would miss the cache for each one.
    pub(super) codes: SparseArray<u8>,
}

/// The contents of one index.
#[derive(Debug)]
pub(super) struct Contents {
    documents: SparseArray<Document>,
    ids: IdPool,
    /// Sorted entries of the form `hash of the key · document id`.
    keys: Tree,
    /// The documents that queries can find, and all others. The others have postings too, because
    /// they become searchable when a field expires, and expiry cannot reserve memory.
    id_sets: [Rc<RoaringBitmap>; 2],
    words: Words,
    removed: RemovedDocuments,
    /// Sorted results of [`number_posting`].
    numbers: Tree,
    /// By the number of the field.
    codes: BTreeMap<usize, QuantizedField>,
    totals: Totals,
    readers: Vec<Weak<OldVersions>>,
}

/// Returns `field number · sortable bits of a number · document id`.
pub(super) fn number_posting(field: usize, bits: u64, id: DocumentId) -> [u8; 13] {
    let [_, _, _, posting @ ..] =
        ((field as u128) << 96 | u128::from(bits) << 32 | u128::from(id)).to_be_bytes();
    posting
}

/// Returns the document at the end of an entry of the keys or the numbers.
pub(super) fn document_of(entry: &[u8]) -> DocumentId {
    DocumentId::from_be_bytes(*entry.last_chunk().expect("an entry ends with an id"))
}

fn key_hash(key: &[u8]) -> [u8; 8] {
    SipHasher13::new().hash(key).to_be_bytes()
}

/// Makes a sorted tree contain an entry, or not contain it.
fn set_membership(tree: &mut Tree, entry: &[u8], is_member: bool) {
    let (rank, found) = tree.seek(entry);
    match (found == Some(entry), is_member) {
        (false, true) => tree.insert(rank, entry),
        (true, false) => tree.remove_range(rank, rank + 1, &mut |_| {}),
        _ => {}
    }
}

impl Contents {
    pub(super) fn new(schema: &Schema) -> Self {
        let codes = schema.quantized_fields().map(|(number, field)| {
            let codes = SparseArray::new(field.code_bytes());
            (number, QuantizedField { documents: RoaringBitmap::new(), quantizer: None, codes })
        });
        Self {
            documents: SparseArray::new(1),
            ids: IdPool::default(),
            keys: Tree::default(),
            id_sets: Default::default(),
            words: Words::default(),
            removed: RemovedDocuments::new(),
            numbers: Tree::default(),
            codes: codes.collect(),
            totals: Totals::default(),
            readers: Vec::new(),
        }
    }

    pub(super) const fn totals(&self) -> Totals {
        Totals { used_bytes: self.totals.used_bytes + self.words.used_bytes(), ..self.totals }
    }

    /// Returns the documents that queries can find, and all others.
    pub(super) const fn id_sets(&self) -> &[Rc<RoaringBitmap>; 2] {
        &self.id_sets
    }

    pub(super) const fn words(&self) -> &Words {
        &self.words
    }

    pub(super) const fn words_mut(&mut self) -> &mut Words {
        &mut self.words
    }

    /// Replaces `out` with the next few postings of a word. Returns where to continue.
    pub(super) fn read_postings(
        &self,
        word: WordId,
        first: DocumentId,
        out: &mut Vec<Posting>,
    ) -> Option<DocumentId> {
        let (next, removed) = (self.words.postings().read(word, first, out), self.removed.ids());
        if !removed.is_empty() {
            out.retain(|(document, _)| !removed.contains(*document));
        }
        next
    }

    /// Returns the memory that [`Self::free_removed`] can free, in bytes.
    pub(super) const fn removed_bytes(&self) -> usize {
        self.removed.bytes()
    }

    /// Frees removed documents that were charged about `bytes`, and subtracts their charge.
    pub(super) fn free_removed(&mut self, schema: &Schema, bytes: &mut usize) {
        while *bytes > 0
            && let Some((id, document)) = self.removed.pop()
        {
            *bytes = bytes.saturating_sub(document.charge());
            self.free_document(schema, id, &document.into_document());
        }
    }

    fn free_document(&mut self, schema: &Schema, id: DocumentId, document: &Document) {
        document.fields_with_words(schema).for_each(|it| self.words.free_postings(id, it));
        self.ids.release(id);
    }

    pub(super) const fn numbers(&self) -> &Tree {
        &self.numbers
    }

    pub(super) const fn codes(&self) -> &BTreeMap<usize, QuantizedField> {
        &self.codes
    }

    /// The caller must then give each document of the field its code.
    pub(super) fn set_quantizer(&mut self, field: usize, quantizer: Rc<Quantizer>) {
        self.codes.get_mut(&field).expect("the field is quantized").quantizer = Some(quantizer);
    }

    /// Returns a document, which must exist.
    #[inline]
    pub(super) fn document(&self, id: DocumentId) -> &Document {
        &self.documents.get(id).expect("the document exists")[0]
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<(DocumentId, &Document)> {
        let hash = key_hash(key);
        let (rank, first) = self.keys.seek(&hash);
        let entries = first.into_iter().chain((rank + 1..).map_while(|it| self.keys.get(it)));
        let ids = entries.take_while(|entry| entry.starts_with(&hash)).map(document_of);
        ids.map(|id| (id, self.document(id))).find(|(_, document)| document.key() == key)
    }

    /// Returns the id for a new document. First frees as much as that document and its new words need,
    /// so that a stream of writes and deletions cannot fill the memory.
    fn take_id(&mut self, schema: &Schema, new: &Document) -> DocumentId {
        if self.removed.bytes() > 0 {
            let ids = new.fields_with_words(schema).flat_map(FieldContent::frequencies);
            let words =
                ids.map(|(id, _)| self.words.postings().word(id)).filter(|it| it.documents == 0);
            let word_bytes: usize = words.map(|word| word.used_bytes()).sum();
            self.free_removed(schema, &mut (new.charge(schema).total() + word_bytes));
        }
        self.ids.take()
    }

    /// Gives `reader` the old version of each document and word that changes from now on.
    pub(super) fn add_reader(&mut self, reader: Weak<OldVersions>) {
        self.readers.retain(|it| it.strong_count() > 0);
        self.readers.push(reader);
    }

    pub(super) fn readers(&self) -> impl Iterator<Item = Rc<OldVersions>> {
        self.readers.iter().filter_map(Weak::upgrade)
    }

    /// Changes the document of a key. Returns the old document, and the words that have become unused.
    pub(super) fn set(
        &mut self,
        schema: &Schema,
        key: &[u8],
        change: DocumentChange<'_>,
        work: &Work,
    ) -> (Option<Document>, RetainedWords) {
        let new = if let DocumentChange::Put(new) = change { Some(new) } else { None };
        let mut retained = RetainedWords::default();
        let (id, old) = match (self.find(key), new) {
            (Some((id, old)), _) => (id, Some(old.clone())),
            (None, Some(new)) => (self.take_id(schema, new), None),
            (None, None) => return (None, retained),
        };
        self.readers().for_each(|reader| reader.keep_document(id, old.as_ref()));
        self.documents.set(id, new.map_or(&[], core::slice::from_ref));
        if old.as_ref().zip(new).is_some_and(|(old, new)| old.shares_fields_with(new)) {
            return (old, retained);
        }
        old.iter().for_each(Document::prefetch);
        work.insert(2);
        work.visit(2 * schema.fields.len());
        let entry = [&key_hash(key)[..], &id.to_be_bytes()].concat();
        set_membership(&mut self.keys, &entry, new.is_some());
        for (document, is_added) in [(old.as_ref(), false), (new, true)] {
            let Some(document) = document else { continue };
            self.totals.count(schema, document, is_added);
            let set = &mut self.id_sets[usize::from(document.status() != Status::Searchable)];
            _ = if is_added { Rc::make_mut(set).insert(id) } else { Rc::make_mut(set).remove(id) };
        }
        let mut fields = [old.as_ref(), new].map(|it| it.map(Document::encoded_fields));
        for (number, field) in schema.fields.iter().enumerate() {
            let versions = fields.each_mut().map(|it| it.as_mut().and_then(Iterator::next));
            if versions[0] != versions[1] {
                let versions =
                    versions.map(|it| it.and_then(FieldContent::decode).unwrap_or_default());
                if field.has_words() && new.is_some() {
                    self.words.free_postings(id, versions[0]);
                }
                self.replace_postings(id, (number, &field.kind), versions, &mut retained, work);
            }
        }
        if let (Some(old), DocumentChange::Remove { first_revision }) = (&old, change) {
            if old.content_revision < first_revision {
                let charge = old.charge(schema).total() + retained.bytes();
                self.removed.push(id, RemovedDocument::new(old, charge));
            } else {
                self.free_document(schema, id, old);
            }
        }
        (old, retained)
    }

    fn replace_postings(
        &mut self,
        id: DocumentId,
        (field, kind): (usize, &FieldKind),
        [old, new]: [FieldContent<'_>; 2],
        retained: &mut RetainedWords,
        work: &Work,
    ) {
        match kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                work.visit(old.count + new.count);
                // This also covers removing a word. A separate charge would reveal whether another
                // key has the word.
                work.insert(old.postings + new.postings);
                self.words.subtract(old, retained);
                self.words.add_postings(id, new);
            }
            FieldKind::Numeric | FieldKind::Geo => {
                work.insert(old.postings + new.postings);
                for (content, is_added) in [(old, false), (new, true)] {
                    for bits in content.numbers().take(content.postings).map(sortable_bits) {
                        set_membership(
                            &mut self.numbers,
                            &number_posting(field, bits, id),
                            is_added,
                        );
                    }
                }
            }
            FieldKind::Vector(vector) => {
                if let Some(QuantizedField { documents, codes, .. }) = self.codes.get_mut(&field) {
                    work.add_bytes(32 * vector.code_bytes());
                    _ = if new.count > 0 { documents.insert(id) } else { documents.remove(id) };
                    codes.set(id, new.code);
                }
            }
        }
    }

    /// Removes the words that nothing needs, after a rollback or a commit.
    pub(super) fn remove_unused_words(&mut self, is_commit: bool) {
        let readers: Vec<_> = self.readers().collect();
        self.words.remove_unused(is_commit, &|id, word| {
            readers.iter().for_each(|reader| reader.keep_word(id, word));
        });
    }

    /// Moves a part of the contents to new allocations.
    pub(super) fn reallocate(&mut self, part: &mut IndexPart) {
        self.documents.reallocate(part, Document::deep_copy);
        part.reallocate_tree(&mut self.keys);
        part.reallocate_tree(&mut self.numbers);
        self.words.reallocate(part);
        self.codes.values_mut().for_each(|it| it.codes.reallocate(part, u8::clone));
    }

    /// Frees about `documents` documents, and subtracts them. Returns true when nothing is left.
    pub(super) fn free_step(&mut self, documents: &mut usize, queue: &mut FreeQueue) -> bool {
        while *documents > 0 && self.removed.pop().is_some() {
            *documents -= 1;
        }
        queue.defer_free(core::mem::take(&mut self.keys));
        queue.defer_free(core::mem::take(&mut self.numbers));
        self.removed.bytes() == 0
            && self.words.free_step(documents, queue)
            && self.documents.free_step(documents)
            && self.codes.values_mut().all(|it| it.codes.free_step(documents))
    }
}
