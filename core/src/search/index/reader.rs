//! Reads an index as it was at one point in the log, while writes continue.
//!
//! Documents, words and values always come in their old version. Postings come from the current
//! index. They are correct for every document that has not changed, so a search reads them first,
//! and then examines [`IndexReader::changed_documents`] one by one.

use alloc::collections::BTreeMap;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::ops::{Range, RangeInclusive};

use roaring::RoaringBitmap;

use super::contents::{Contents, Totals, document_of, number_posting};
use super::document::Document;
use super::postings::{Posting, Word};
use super::versions::OldVersions;
use super::words::WordScan;
use super::{DocumentId, WordId};
use crate::keyspace::Keyspace;
use crate::search::quantizer::{Candidate, QuantizedQuery, Quantizer};
use crate::search::schema::Schema;
use crate::types::value::Value;

/// The number of postings that [`IndexReader::scan_numbers`] reads in one call.
const NUMBERS_PER_SCAN: usize = 1024;

/// The postings of a numeric range that have not been read yet.
pub(crate) struct NumberScan([[u8; 13]; 2]);

impl NumberScan {
    /// `bounds` are encoded by `sortable_bits`.
    pub(crate) fn new(field: usize, bounds: &RangeInclusive<u64>) -> Self {
        let end = number_posting(field, *bounds.end(), DocumentId::MAX);
        Self([number_posting(field, *bounds.start(), 0), end])
    }
}

/// A view of one index at the time when the reader was created.
#[derive(Debug)]
pub(crate) struct IndexReader {
    contents: Rc<RefCell<Contents>>,
    old: Rc<OldVersions>,
    totals: Totals,
    quantizers: BTreeMap<usize, Rc<Quantizer>>,
}

impl IndexReader {
    pub(super) fn new(schema: &Rc<Schema>, shared: &Rc<RefCell<Contents>>) -> Self {
        let contents = shared.borrow();
        let quantizers =
            contents.codes().iter().filter_map(|(field, it)| Some((*field, it.quantizer.clone()?)));
        Self {
            contents: Rc::clone(shared),
            old: Rc::new(OldVersions::new(Rc::clone(schema), contents.id_sets().clone())),
            totals: contents.totals(),
            quantizers: quantizers.collect(),
        }
    }

    /// Keeps the reader valid while the state changes, using at most `bytes_max` bytes.
    pub(crate) fn keep_old_versions(&self, keyspace: &Keyspace, bytes_max: usize) {
        self.old.limit(bytes_max);
        if Rc::weak_count(&self.old) == 0 {
            let old: Weak<OldVersions> = Rc::downgrade(&self.old);
            self.contents.borrow_mut().add_reader(old.clone());
            keyspace.add_observer(old);
        }
    }

    /// Returns the memory of the old versions. Returns `None` if the reader must not be used any
    /// more, because they have exceeded their limit or the index was dropped.
    pub(crate) fn retained_bytes(&self) -> Option<usize> {
        self.old.bytes()
    }

    pub(crate) fn schema(&self) -> &Schema {
        self.old.schema()
    }

    pub(crate) const fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the documents that queries can find.
    pub(crate) fn searchable(&self) -> &Rc<RoaringBitmap> {
        &self.old.id_sets()[0]
    }

    /// Returns the documents that are invalid or excluded. They have postings too.
    pub(crate) fn unsearchable(&self) -> &RoaringBitmap {
        &self.old.id_sets()[1]
    }

    /// Returns whether any document has been added, changed or removed.
    pub(crate) fn has_changes(&self) -> bool {
        self.old.has_changes()
    }

    /// Returns whether scans skip the entries of removed documents. This differs between replicas.
    pub(crate) fn skips_entries(&self) -> bool {
        self.contents.borrow().removed_bytes() > 0
    }

    /// Returns the documents whose current postings do not apply.
    pub(crate) fn changed_documents(&self) -> RoaringBitmap {
        self.old.replaced().document_ids.clone()
    }

    /// Returns the words whose current entries in the dictionary do not apply.
    pub(crate) fn removed_words(&self) -> RoaringBitmap {
        self.old.replaced().word_ids.clone()
    }

    #[inline]
    pub(crate) fn with_document<T>(&self, id: DocumentId, read: impl FnOnce(&Document) -> T) -> T {
        let (replaced, contents) = (self.old.replaced(), self.contents.borrow());
        read(replaced.documents.get(&id).unwrap_or_else(|| contents.document(id)))
    }

    pub(crate) fn document(&self, id: DocumentId) -> Document {
        self.with_document(id, Document::clone)
    }

    /// The number of documents of the word is exact only if [`Self::has_changes`] is false.
    pub(crate) fn with_word<T>(&self, id: WordId, read: impl FnOnce(Word<'_>) -> T) -> T {
        let (replaced, contents) = (self.old.replaced(), self.contents.borrow());
        let old = replaced.words.get(&id).map(|bytes| Word::decode(bytes).0);
        read(old.unwrap_or_else(|| contents.words().postings().word(id)))
    }

    /// Returns the value of a key if it has changed.
    pub(crate) fn old_value(&self, key: &[u8]) -> Option<Value> {
        self.old.replaced().values.get(key).cloned()
    }

    /// Looks a key up in the current index.
    pub(crate) fn find(&self, key: &[u8]) -> Option<DocumentId> {
        self.contents.borrow().find(key).map(|(id, _)| id)
    }

    /// Visits the next few entries of the current dictionary. Returns whether there are more.
    pub(crate) fn scan_words(
        &self,
        scan: &mut WordScan,
        visit: &mut dyn FnMut(&[u8], WordId),
    ) -> bool {
        self.contents.borrow().words().scan(scan, visit)
    }

    /// Replaces `out` with the next few current postings of a word. Returns where to continue.
    pub(crate) fn read_postings(
        &self,
        word: WordId,
        first: DocumentId,
        out: &mut Vec<Posting>,
    ) -> Option<DocumentId> {
        self.contents.borrow().read_postings(word, first, out)
    }

    /// Returns the number of current postings that a scan has left.
    pub(crate) fn count_numbers(&self, scan: &NumberScan) -> usize {
        let [start, end] = scan.0.map(|it| self.contents.borrow().numbers().seek(&it).0);
        end.saturating_sub(start)
    }

    /// Adds the documents of the next few current postings to `out`, and returns the number of postings.
    pub(crate) fn scan_numbers(&self, scan: &mut NumberScan, out: &mut RoaringBitmap) -> usize {
        let (contents, [next, end]) = (self.contents.borrow(), &mut scan.0);
        let postings = contents.numbers().iter_from(contents.numbers().seek(next).0);
        let (mut postings, mut count) = (postings.take_while(|it| **it < end[..]), 0);
        for posting in postings.by_ref().take(NUMBERS_PER_SCAN) {
            out.insert(document_of(posting));
            count += 1;
        }
        next.copy_from_slice(postings.next().unwrap_or(end));
        count
    }

    /// Returns `None` if a vector field has no codes.
    pub(in crate::search) fn quantizer(&self, field: usize) -> Option<&Quantizer> {
        self.quantizers.get(&field).map(|it| &**it)
    }

    /// Of the documents in `ranges`, appends those whose lower bound is at most `limit` to `out`.
    pub(in crate::search) fn scan_codes(
        &self,
        (field, query): (usize, &QuantizedQuery),
        ranges: &[Range<DocumentId>],
        limit: f32,
        out: &mut Vec<Candidate>,
    ) {
        let (replaced, contents) = (self.old.replaced(), self.contents.borrow());
        let (current, mut groups) = (&contents.codes()[&field].codes, Vec::with_capacity(32));
        for mut ids in ranges.iter().cloned() {
            for (&id, old) in replaced.documents.range(ids.clone()) {
                current.groups(ids.start..id, &mut groups);
                groups.push((id, old.field(field).unwrap_or_default().code));
                ids.start = id + 1;
            }
            current.groups(ids, &mut groups);
        }
        query.scan(&groups, limit, out);
    }
}
