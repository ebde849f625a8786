//! Stores the documents of an index next to each other. A vector search reads all of them, and in a
//! tree it would spend a quarter of its time on cache misses.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::document::Document;

/// Documents are stored in chunks, so that adding one never copies the whole index.
const CHUNK_LENGTH: usize = 1024;

pub(super) type DocumentId = u64;

/// A map from ids to documents. Its order depends on its history, so it differs between replicas.
#[derive(Debug, Default)]
pub(super) struct DocumentStore {
    /// No chunk is empty, and all but the last one are full.
    chunks: Vec<Vec<(DocumentId, Document)>>,
    positions: BTreeMap<DocumentId, usize>,
}

impl DocumentStore {
    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Document> {
        self.chunks.iter().flatten().map(|(_, document)| document)
    }

    /// Returns a document, which must exist.
    pub(super) fn get(&self, id: DocumentId) -> &Document {
        let position = self.positions[&id];
        &self.chunks[position / CHUNK_LENGTH][position % CHUNK_LENGTH].1
    }

    /// Returns a document, which must exist.
    pub(super) fn get_mut(&mut self, id: DocumentId) -> &mut Document {
        &mut self.entry_at(self.positions[&id]).1
    }

    fn entry_at(&mut self, position: usize) -> &mut (DocumentId, Document) {
        &mut self.chunks[position / CHUNK_LENGTH][position % CHUNK_LENGTH]
    }

    /// Adds a document with a new id.
    pub(super) fn insert(&mut self, id: DocumentId, document: Document) {
        let end = self.len();
        self.positions.insert(id, end);
        self.chunks.resize_with(end / CHUNK_LENGTH + 1, Vec::new);
        self.chunks[end / CHUNK_LENGTH].push((id, document));
    }

    /// Removes a document, which must exist. The last document takes its position.
    pub(super) fn remove(&mut self, id: DocumentId) -> Document {
        let position = self.positions.remove(&id).expect("the document exists");
        let end = self.len();
        let chunk = &mut self.chunks[end / CHUNK_LENGTH];
        let mut entry = chunk.pop().expect("no chunk is empty");
        chunk.shrink_to((2 * chunk.len()).next_power_of_two());
        self.chunks.truncate(end.div_ceil(CHUNK_LENGTH));
        if position < end {
            self.positions.insert(entry.0, position);
            core::mem::swap(self.entry_at(position), &mut entry);
        }
        entry.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::document::Content;

    fn document(revision: u64) -> Document {
        Document {
            key: [].into(),
            revision,
            expires_at: 0,
            content_revision: 0,
            content: Content::default(),
            used_bytes: 0,
        }
    }

    #[test]
    fn documents_keep_their_ids_when_they_move_between_chunks() {
        let count = 2 * CHUNK_LENGTH as u64 + 1;
        let mut store = DocumentStore::default();
        (0..count).for_each(|id| store.insert(id, document(0)));
        (0..count).for_each(|id| store.get_mut(id).revision = id);
        let mut sum: u64 = (0..count).sum();
        for id in (0..count).step_by(2).chain((1..count).step_by(2)) {
            assert_eq!(store.get(id).revision, id);
            assert_eq!(store.remove(id).revision, id);
            sum -= id;
            assert_eq!(store.iter().map(|document| document.revision).sum::<u64>(), sum);
        }
        assert!(store.chunks.is_empty());
    }
}
