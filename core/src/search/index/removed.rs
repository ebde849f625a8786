//! The documents that have been removed from an index, but whose words still have their postings.
//!
//! Freeing those takes most of the time of a deletion, so each node does it later, in steps. Readers
//! skip the postings, and the ids of the documents are not reused until then.

use roaring::RoaringBitmap;

use super::DocumentId;
use super::document::RemovedDocument;
use super::sparse::SparseArray;

#[derive(Debug)]
pub(super) struct RemovedDocuments {
    documents: SparseArray<RemovedDocument>,
    ids: RoaringBitmap,
    bytes: usize,
}

impl RemovedDocuments {
    pub(super) fn new() -> Self {
        Self { documents: SparseArray::new(1), ids: RoaringBitmap::new(), bytes: 0 }
    }

    pub(super) const fn ids(&self) -> &RoaringBitmap {
        &self.ids
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, id: DocumentId, document: RemovedDocument) {
        self.bytes += document.charge();
        self.documents.set(id, &[document]);
        self.ids.insert(id);
    }

    /// Takes the document with the lowest id.
    pub(super) fn pop(&mut self) -> Option<(DocumentId, RemovedDocument)> {
        let id = self.ids.min()?;
        let document = self.documents.get(id).expect("each id has a document")[0].clone();
        self.documents.set(id, &[]);
        self.ids.remove(id);
        self.bytes -= document.charge();
        Some((id, document))
    }
}
