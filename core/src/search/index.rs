//! The contents of one index: its documents, and the postings that lead from terms to documents.

use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;

use super::document::{Content, Document};
use super::limits::UpdateLimits;
use super::schema::{FieldKind, Schema};
use super::source::Source;
use super::store::{DocumentId, DocumentStore};
use crate::base::budget::Budget;
use crate::base::cost::EXCESS_MAX;
use crate::base::error::Result;
use crate::base::key_hash::SLOTS;
use crate::base::meter::Meter;
use crate::keyspace::Location;
use crate::types::value::ItemRef;
use crate::types::{FreeQueue, Tree};

/// The estimated memory of a document in both maps, without its key and its values.
const DOCUMENT_BYTES: usize = 288;
/// The estimated memory of a posting besides its own bytes: its length, and its share of the tree.
const POSTING_BYTES: usize = 8;
/// A posting holds at most this much of its term.
const TERM_BYTES_MAX: usize = 128;
/// The work that the paths of a schema may take: a constant, plus an amount per byte of the JSON
/// document. A document that needs more is left out of the index.
const PATH_WORK: u64 = 2 << 20;
const PATH_WORK_PER_BYTE: u64 = 1024;

/// The progress of indexing the keys that existed before an index.
///
/// Within a slot, the backfill runs from the last key to the first. A deletion moves the last key
/// into the gap, so it can remove a key from the indexed part but never add one. Expiry and eviction
/// therefore need no memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backfill {
    /// All earlier slots are indexed.
    pub(crate) slot: u16,
    /// The number of positions at the start of `slot` that are not indexed. It may exceed the number
    /// of keys in the slot.
    pub(crate) keys_left: usize,
}

impl Backfill {
    /// Returns a backfill that has indexed only the slots before `slot`, or `None` if it is complete.
    pub(crate) fn at_slot(slot: u16) -> Option<Self> {
        (usize::from(slot) < SLOTS).then_some(Self { slot, keys_left: u32::MAX as usize })
    }

    const fn has_passed(self, Location { slot, position, .. }: Location) -> bool {
        slot < self.slot || slot == self.slot && position >= self.keys_left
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
        let Some(content) = &document.content else { return change(&mut self.failures, 1) };
        change(&mut self.documents, 1);
        change(&mut self.words, content.word_count as u64);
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
    /// Sorted entries of the form `field number · term · document id`. See [`Self::term`].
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
    pub(crate) const fn backfill(&self) -> Option<Backfill> {
        self.backfill
    }

    pub(super) const fn set_backfill(&mut self, progress: Option<Backfill>) {
        self.backfill = progress;
    }

    pub(crate) const fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the estimated memory of the index, in bytes.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.schema.used_bytes as u64 + self.totals.used_bytes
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
            .filter(|(_, id)| self.documents.get(**id).content.is_some())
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
        item.record.value.type_name() == self.schema.key_type
            && self.schema.has_prefix_of(item.key)
            && self.backfill.is_none_or(|backfill| backfill.has_passed(location))
    }

    /// Records a key's new deadline. Returns false if the index has no document for the key.
    pub(super) fn set_deadline(&mut self, item: &ItemRef<'_>) -> bool {
        let document = self.ids.get(item.key).map(|id| self.documents.get_mut(*id));
        document.map(|document| document.expires_at = item.record.expires_at).is_some()
    }

    /// Adds or replaces the document for an item, whose value is `source`.
    ///
    /// # Errors
    /// A limit is exceeded. The key's document is then outdated or missing.
    pub(super) fn put(
        &mut self,
        item: &ItemRef<'_>,
        source: &Source<'_>,
        limits: &UpdateLimits<'_>,
    ) -> Result<()> {
        let UpdateLimits { budget, work, .. } = limits;
        let (content, content_bytes) = budget.temporarily(|| self.extract(source, limits));
        limits.check_work()?;
        let own_bytes = DOCUMENT_BYTES + item.key.len() + content_bytes;
        budget.reserve(own_bytes)?;
        work.insert(2);
        let mut document = Document {
            key: item.key.into(),
            revision: item.record.fencing_token,
            expires_at: item.record.expires_at,
            content,
            used_bytes: own_bytes as u64,
        };
        let unchanged = self.ids.get(item.key).copied().filter(|id| {
            let contents = self.documents.get(*id).content.as_ref().zip(document.content.as_ref());
            contents.is_some_and(|(old, new)| old.has_terms_of(new))
        });
        let id = if let Some(id) = unchanged {
            let old = self.documents.get(id);
            (document.key, document.used_bytes) = (Rc::clone(&old.key), old.used_bytes);
            self.totals.count(old, false);
            id
        } else {
            work.insert(self.term_count(&document));
            limits.check_work()?;
            self.remove(item.key, limits);
            self.next_id += 1;
            document.used_bytes += self.add_postings(self.next_id, &document, budget)?;
            self.ids.insert(Rc::clone(&document.key), self.next_id);
            self.next_id
        };
        self.totals.count(&document, true);
        self.documents.insert(id, document);
        Ok(())
    }

    /// Returns the indexed fields of a value if they are valid, and the memory to charge for them.
    fn extract(&self, source: &Source<'_>, limits: &UpdateLimits<'_>) -> (Option<Content>, usize) {
        let UpdateLimits { budget, work, .. } = limits;
        let work_max = match source {
            // If a hash exceeds the limit, the write fails. Leaving the hash out would not be safe,
            // because the expiry of a field could add it to the index later.
            Source::Hash(_) => limits.work_left(),
            Source::Json(json, _) => {
                EXCESS_MAX.min(PATH_WORK + PATH_WORK_PER_BYTE * json.text().len() as u64)
            }
        };
        let meter = &Meter::with_limit(budget, work, work_max);
        let Ok((content, is_valid)) = Content::extract(&self.schema, source, meter) else {
            return (None, 0);
        };
        let mut bytes = content.used_bytes();
        if is_valid {
            return (Some(content), bytes);
        }
        // A hash becomes valid when its invalid field expires, and expiry cannot fail. So the memory and
        // the work for the other fields are charged in advance.
        work.insert(content.term_count(&self.schema));
        let counted = content.for_each_term(&self.schema, &mut |field, term| {
            bytes += Self::posting(&self.schema, field, term, 0).len() + POSTING_BYTES;
            Ok(())
        });
        counted.expect("counting cannot fail");
        (None, bytes)
    }

    /// Removes the document of a key, if there is one.
    pub(super) fn remove(&mut self, key: &[u8], limits: &UpdateLimits<'_>) {
        let Some(id) = self.ids.remove(key) else { return };
        let document = self.documents.remove(id);
        limits.count_removals(self.term_count(&document));
        self.remove_postings(id, &document);
        self.totals.count(&document, false);
    }

    fn term_count(&self, document: &Document) -> usize {
        document.content.as_ref().map_or(0, |content| content.term_count(&self.schema))
    }

    /// Returns the bytes that the new postings use. Adds none if the budget is exceeded.
    fn add_postings(
        &mut self,
        id: DocumentId,
        document: &Document,
        budget: &Budget,
    ) -> Result<u64> {
        let mut used_bytes = 0;
        let added = self.for_each_posting(id, document, &mut |postings, rank, posting, exists| {
            if !exists {
                budget.reserve(posting.len() + POSTING_BYTES)?;
                used_bytes += (posting.len() + POSTING_BYTES) as u64;
                postings.insert(rank, posting);
            }
            Ok(())
        });
        added.inspect_err(|_| self.remove_postings(id, document)).map(|()| used_bytes)
    }

    fn remove_postings(&mut self, id: DocumentId, document: &Document) {
        let removed = self.for_each_posting(id, document, &mut |postings, rank, _, exists| {
            postings.remove_range(rank, rank + usize::from(exists), &mut |_| {});
            Ok(())
        });
        removed.expect("removing a posting cannot fail");
    }

    /// Calls `visit` with the tree, and with the rank, the bytes and the presence of each posting.
    fn for_each_posting(
        &mut self,
        id: DocumentId,
        document: &Document,
        visit: PostingVisitor<'_>,
    ) -> Result<()> {
        let Some(content) = &document.content else { return Ok(()) };
        let Self { schema, postings, .. } = self;
        content.for_each_term(schema, &mut |field, term| {
            let posting = Self::posting(schema, field, term, id);
            let (rank, found) = postings.seek(&posting);
            let exists = found == Some(&posting[..]);
            visit(postings, rank, &posting, exists)
        })
    }

    fn posting(schema: &Schema, field: usize, term: &[u8], id: DocumentId) -> Vec<u8> {
        let mut posting = Self::term(schema, field, term);
        posting.push(0);
        posting.extend(id.to_be_bytes());
        posting
    }

    /// Returns the start of a term's postings. In a posting, a zero byte follows. Words and tags
    /// that differ only in zero bytes or after [`TERM_BYTES_MAX`] bytes share their postings.
    fn term(schema: &Schema, field: usize, term: &[u8]) -> Vec<u8> {
        let lowest = u8::from(!matches!(schema.fields[field].kind, FieldKind::Numeric));
        let mut start =
            Vec::with_capacity(TERM_BYTES_MAX.min(term.len()) + 2 + size_of::<DocumentId>());
        start.push(field as u8);
        start.extend(term.iter().take(TERM_BYTES_MAX).map(|byte| lowest.max(*byte)));
        start
    }

    /// Returns the ranks of the postings of all terms from `first` to `last`, inclusive.
    pub(super) fn postings_between(&self, field: usize, first: &[u8], last: &[u8]) -> Range<usize> {
        let end = [&Self::term(&self.schema, field, last)[..], &[1]].concat();
        let start = self.postings.seek(&Self::term(&self.schema, field, first)).0;
        start..self.postings.seek(&end).0.max(start)
    }

    /// Returns the ranks of the postings of all terms that start with `prefix`.
    pub(super) fn postings_with_prefix(&self, field: usize, prefix: &[u8]) -> Range<usize> {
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

type PostingVisitor<'v> = &'v mut dyn FnMut(&mut Tree, usize, &[u8], bool) -> Result<()>;
