//! The contents of one index: its documents, and the postings that lead from terms to documents.

use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::mem::replace;
use core::ops::Range;

use super::backfill::Backfill;
use super::document::{Content, Document, FieldChoice, unpack_terms};
use super::field_reader::TERM_BYTES_MAX;
use super::limits::UpdateLimits;
use super::schema::Schema;
use super::source::Source;
use super::store::{DocumentId, DocumentStore};
use crate::base::cost::Work;
use crate::base::error::Result;
use crate::keyspace::Location;
use crate::types::value::ItemRef;
use crate::types::{FreeQueue, Tree};

/// The estimated memory of a document in both maps, without its key and its values.
const DOCUMENT_BYTES: usize = 296;
/// The estimated memory of a posting without its term, including its share of the tree.
const POSTING_BYTES: usize = 18;
/// The estimated memory of a [`DocumentUndo`], without its key and its values.
const UNDO_BYTES: usize = 192;

/// The inverse of a change to a document. Applying it costs as much as the change did.
#[derive(Debug)]
pub(crate) enum DocumentUndo {
    Added(Rc<[u8]>),
    /// The document was replaced or removed.
    Replaced(Document),
    Metadata {
        key: Rc<[u8]>,
        revision: u64,
        expires_at: u64,
    },
}

impl DocumentUndo {
    /// Returns the bytes that the inverse retains. They are fewer than a removal releases.
    pub(crate) fn bytes(&self) -> usize {
        UNDO_BYTES
            + match self {
                Self::Added(key) | Self::Metadata { key, .. } => key.len(),
                Self::Replaced(old) => old.key.len() + old.content.used_bytes(),
            }
    }

    /// Returns whether a rollback of all revisions from `first_revision` on needs this inverse. It
    /// does not if one of those revisions wrote the old data, and so has recorded an earlier inverse.
    pub(crate) const fn is_needed(&self, first_revision: u64) -> bool {
        match self {
            Self::Added(_) => true,
            Self::Replaced(old) => old.content_revision < first_revision,
            Self::Metadata { revision, .. } => *revision < first_revision,
        }
    }
}

/// Totals over the documents of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) documents: u64,
    /// The keys that have a value that does not fit its field.
    pub(crate) failures: u64,
    pub(super) words: u64,
    pub(crate) used_bytes: u64,
}

impl Totals {
    fn count(&mut self, document: &Document, is_added: bool) {
        let change =
            |total: &mut u64, by: u64| *total = if is_added { *total + by } else { *total - by };
        change(&mut self.used_bytes, document.used_bytes);
        let Some(content) = document.valid_content() else { return change(&mut self.failures, 1) };
        change(&mut self.documents, 1);
        change(&mut self.words, content.word_count.into());
    }
}

/// One index.
#[derive(Debug)]
pub(crate) struct Index {
    schema: Rc<Schema>,
    /// While the backfill runs, the index covers only the keys that it has passed.
    backfill: Option<Backfill>,
    ids: BTreeMap<Rc<[u8]>, DocumentId>,
    documents: DocumentStore,
    next_id: DocumentId,
    /// Sorted entries of the form `field number · term · 0 · document id`. Only valid documents have them.
    postings: Tree,
    totals: Totals,
}

impl Index {
    /// Creates an index without documents.
    pub(crate) fn new(schema: Rc<Schema>, backfill: Option<Backfill>) -> Self {
        Self {
            schema,
            backfill,
            ids: BTreeMap::new(),
            documents: DocumentStore::default(),
            next_id: 0,
            postings: Tree::default(),
            totals: Totals::default(),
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

    pub(crate) const fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the estimated memory of the index, in bytes.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.schema.used_bytes as u64 + self.totals.used_bytes
    }

    pub(super) fn posting_bytes(&self) -> usize {
        self.postings.bytes()
    }

    /// Returns the totals over the documents whose keys `includes` accepts.
    pub(super) fn totals_of(&self, includes: &dyn Fn(&[u8]) -> Result<bool>) -> Result<Totals> {
        let mut totals = Totals::default();
        for document in self.documents.iter() {
            if includes(&document.key)? {
                totals.count(document, true);
            }
        }
        Ok(totals)
    }

    /// Returns the keys that queries can find, in byte order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Rc<[u8]>> {
        self.ids
            .iter()
            .filter(|(_, id)| self.documents.get(**id).valid_content().is_some())
            .map(|(key, _)| key)
    }

    pub(super) fn document(&self, key: &[u8]) -> Option<&Document> {
        self.ids.get(key).map(|id| self.documents.get(*id))
    }

    pub(super) const fn documents(&self) -> &DocumentStore {
        &self.documents
    }

    /// Returns whether the index must have a document for the item at `location`.
    pub(super) fn covers(&self, item: &ItemRef<'_>, location: Location) -> bool {
        self.schema.covers(item) && self.backfill().is_none_or(|it| it.has_passed(location))
    }

    /// Copies the revision and the deadline of an item to its document, if it has one.
    pub(super) fn set_metadata(&mut self, item: &ItemRef<'_>) -> Option<DocumentUndo> {
        let document = self.documents.get_mut(*self.ids.get(item.key)?);
        Some(DocumentUndo::Metadata {
            key: Rc::clone(&document.key),
            revision: replace(&mut document.revision, item.record.fencing_token),
            expires_at: replace(&mut document.expires_at, item.record.expires_at),
        })
    }

    /// Adds or updates the document for an item, whose value is `source`.
    ///
    /// # Errors
    /// The memory budget is exceeded, or `reads` fails. Nothing has changed.
    pub(super) fn put(
        &mut self,
        item: &ItemRef<'_>,
        source: &Source<'_>,
        limits: &UpdateLimits<'_>,
        reads: FieldChoice<'_>,
    ) -> Result<DocumentUndo> {
        let UpdateLimits { budget, work, .. } = limits;
        source.prepare(limits)?; // the tree outlives the temporary reservations below
        work.write(item.key.len());
        let (old, empty) = (self.document(item.key), Content::default());
        let old_content = old.map_or(&empty, |old| &old.content);
        let updated = || old_content.updated(&self.schema, source, limits, reads);
        let Some(content) = budget.temporarily(updated)? else {
            return Ok(self.set_metadata(item).expect("only an existing document is unchanged"));
        };
        let used_bytes = charge(&self.schema, item.key, &content);
        // The old postings are freed, but the undo list keeps the old content.
        let freed = old.map_or(0, |old| old.used_bytes as usize - old.content.used_bytes());
        budget.reserve((used_bytes as usize).saturating_sub(freed).max(content.used_bytes()))?;
        let key = old.map_or_else(|| item.key.into(), |old| Rc::clone(&old.key));
        let (revision, expires_at) = (item.record.fencing_token, item.record.expires_at);
        let new =
            Document { key, revision, expires_at, content_revision: revision, content, used_bytes };
        // If removing its postings counted, the largest document could never be replaced.
        Ok(limits.exempt(|| self.insert(new, work)))
    }

    /// Adds or replaces a document.
    fn insert(&mut self, new: Document, work: &Work) -> DocumentUndo {
        let Self { schema, ids, documents, postings, totals, next_id, .. } = self;
        work.insert(2);
        totals.count(&new, true);
        if let Some(&id) = ids.get(&new.key) {
            let old = documents.get_mut(id);
            totals.count(old, false);
            Postings { tree: postings, id, work }.replace(
                schema,
                old.valid_content(),
                new.valid_content(),
            );
            // After a rollback, `new` may have its own copy of the key.
            let key = Rc::clone(&old.key);
            return DocumentUndo::Replaced(replace(old, Document { key, ..new }));
        }
        *next_id += 1;
        let (id, key) = (*next_id, Rc::clone(&new.key));
        Postings { tree: postings, id, work }.replace(schema, None, new.valid_content());
        ids.insert(Rc::clone(&key), id);
        documents.insert(id, new);
        DocumentUndo::Added(key)
    }

    /// Removes the document of a key, if there is one.
    pub(super) fn remove(&mut self, key: &[u8], work: &Work) -> Option<DocumentUndo> {
        let id = self.ids.remove(key)?;
        let (old, postings) = (self.documents.remove(id), &mut self.postings);
        work.insert(2);
        Postings { tree: postings, id, work }.replace(&self.schema, old.valid_content(), None);
        self.totals.count(&old, false);
        Some(DocumentUndo::Replaced(old))
    }

    /// Removes the fields that a hash has lost from its document. This cannot be undone.
    pub(super) fn remove_missing_fields(&mut self, item: &ItemRef<'_>, work: &Work) {
        self.set_metadata(item);
        let Self { schema, ids, documents, postings, totals, .. } = self;
        let Some((&id, source)) = ids.get(item.key).zip(Source::of(item.record.value)) else {
            return;
        };
        let (document, mut postings) =
            (documents.get_mut(id), Postings { tree: postings, id, work });
        let (was_valid, mut is_removed) = (document.valid_content().is_some(), Vec::new());
        work.visit(schema.fields.len());
        for (field, terms) in document.content.terms(schema).enumerate() {
            let name = &schema.fields[field].identifier;
            is_removed.push(!terms.is_empty() && source.lacks_field(name, work));
            if was_valid && is_removed[field] {
                postings.change(field, terms, false);
            }
        }
        if is_removed.contains(&true) {
            work.write(document.content.used_bytes());
            totals.count(document, false);
            document.content.remove_fields(schema, &is_removed);
            document.used_bytes = charge(schema, item.key, &document.content);
            totals.count(document, true);
            postings.replace(schema, None, document.valid_content().filter(|_| !was_valid));
        }
    }

    pub(crate) fn undo(&mut self, undo: DocumentUndo, work: &Work) {
        match undo {
            DocumentUndo::Added(key) => drop(self.remove(&key, work)),
            DocumentUndo::Replaced(old) => drop(self.insert(old, work)),
            DocumentUndo::Metadata { key, revision, expires_at } => {
                // The document is missing if the inverse of its removal was not needed.
                if let Some(document) = self.ids.get(&key).map(|id| self.documents.get_mut(*id)) {
                    (document.revision, document.expires_at) = (revision, expires_at);
                }
            }
        }
    }

    /// Returns the start of a term's postings.
    fn term(&self, field: usize, term: &[u8]) -> Vec<u8> {
        [&[field as u8], &*self.schema.fields[field].stored_term(term.into())].concat()
    }

    /// Returns the ranks of the postings of all terms from `first` to `last`, inclusive.
    pub(super) fn postings_between(&self, field: usize, first: &[u8], last: &[u8]) -> Range<usize> {
        let end = [&self.term(field, last)[..], &[1]].concat();
        let start = self.postings.seek(&self.term(field, first)).0;
        start..self.postings.seek(&end).0.max(start)
    }

    /// Returns the ranks of the postings of all terms that start with `prefix`.
    pub(super) fn postings_with_prefix(&self, field: usize, prefix: &[u8]) -> Range<usize> {
        let prefix = &prefix[..prefix.len().min(TERM_BYTES_MAX)];
        self.postings_between(field, prefix, &[prefix, &[u8::MAX; TERM_BYTES_MAX]].concat())
    }

    /// Returns the documents of the postings with these ranks, each once.
    pub(super) fn documents_of(&self, ranks: &[Range<usize>]) -> Vec<&Document> {
        let postings = ranks.iter().flat_map(|it| self.postings.iter_from(it.start).take(it.len()));
        let ids =
            postings.filter_map(|it| it.last_chunk()).map(|it| DocumentId::from_be_bytes(*it));
        let mut ids: Vec<DocumentId> = ids.collect();
        ids.sort_unstable();
        ids.dedup();
        ids.iter().map(|id| self.documents.get(*id)).collect()
    }

    /// Frees about `documents` documents of a dropped index, and subtracts them from `documents`.
    /// Returns true when everything is freed.
    pub(crate) fn free_step(&mut self, documents: &mut usize, queue: &mut FreeQueue) -> bool {
        queue.defer_free(core::mem::take(&mut self.postings));
        while *documents > 0
            && let Some((_, id)) = self.ids.pop_first()
        {
            self.documents.remove(id);
            *documents -= 1;
        }
        self.ids.is_empty()
    }
}

/// Returns the memory to charge for a document. A hash becomes valid when its invalid field expires,
/// and expiry cannot fail, so an invalid document is also charged for postings.
fn charge(schema: &Schema, key: &[u8], content: &Content) -> u64 {
    let postings = content.terms(schema).flat_map(unpack_terms).map(|it| POSTING_BYTES + it.len());
    (DOCUMENT_BYTES + key.len() + content.used_bytes() + postings.sum::<usize>()) as u64
}

/// Changes the postings of one document.
struct Postings<'p> {
    tree: &'p mut Tree,
    id: DocumentId,
    work: &'p Work,
}

impl Postings<'_> {
    /// Replaces the postings of the fields whose terms differ.
    fn replace(&mut self, schema: &Schema, old: Option<&Content>, new: Option<&Content>) {
        self.work.visit(schema.fields.len());
        let empty = Content::default();
        let [old, new] = [old, new].map(|content| content.unwrap_or(&empty).terms(schema));
        for (field, (old, new)) in old.zip(new).enumerate().filter(|(_, (old, new))| old != new) {
            self.change(field, old, false);
            self.change(field, new, true);
        }
    }

    /// Adds or removes the postings of the packed terms of a field.
    fn change(&mut self, field: usize, terms: &[u8], is_added: bool) {
        let mut posting = Vec::new();
        for term in unpack_terms(terms) {
            posting.clear();
            for part in [&[field as u8], term, &[0], &self.id.to_be_bytes()] {
                posting.extend_from_slice(part);
            }
            let (rank, found) = self.tree.seek(&posting);
            assert!(is_added != (found == Some(&posting)), "the postings match their documents");
            if is_added {
                self.work.search(1); // finding the term was charged most of the cost
                self.tree.insert(rank, &posting);
            } else {
                self.work.insert(1);
                self.tree.remove_range(rank, rank + 1, &mut |_| {});
            }
        }
    }
}
