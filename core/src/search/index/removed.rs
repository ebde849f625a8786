//! The documents that have been removed from an index, but whose words still have their postings.
//!
//! Freeing those takes most of the time of a deletion, so each node does it later, in steps. Readers
//! skip the postings, and the ids of the documents are not reused until then.

use alloc::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::DocumentId;
use super::document::Document;

#[derive(Debug, Default)]
pub(super) struct RemovedDocuments {
    /// Each document, with the memory that was charged for it.
    documents: BTreeMap<DocumentId, (Document, usize)>,
    ids: RoaringBitmap,
    bytes: usize,
}

impl RemovedDocuments {
    pub(super) const fn ids(&self) -> &RoaringBitmap {
        &self.ids
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, id: DocumentId, document: Document, bytes: usize) {
        self.documents.insert(id, (document, bytes));
        self.ids.insert(id);
        self.bytes += bytes;
    }

    /// Takes the document with the lowest id, and its charge.
    pub(super) fn pop(&mut self) -> Option<(DocumentId, Document, usize)> {
        let (id, (document, bytes)) = self.documents.pop_first()?;
        self.ids.remove(id);
        self.bytes -= bytes;
        Some((id, document, bytes))
    }
}
