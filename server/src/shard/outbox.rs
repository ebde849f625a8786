//! The published messages that have not been written to every link. The links share one copy, so
//! the memory does not grow with the number of shards. A link that falls too far behind is closed,
//! because one slow node must not delay the messages to all others.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::wire::FRAME_BYTES_MAX;

/// How far a link may always fall behind, in bytes.
const BYTES_GUARANTEED: usize = 2 * FRAME_BYTES_MAX;
/// How far a link may fall behind while there is memory, in bytes. It is Redis's limit for a subscriber.
const BYTES_MAX: usize = 32 << 20;
/// Messages are collected into chunks of about this many bytes while all links are busy.
const CHUNK_BYTES: usize = 64 << 10;
/// The estimated memory of a chunk apart from its frames, in bytes.
const CHUNK_OVERHEAD_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Outbox {
    /// Encoded frames, oldest first.
    chunks: VecDeque<Bytes>,
    /// The number of the first chunk.
    first: u64,
    /// The frames that follow the last chunk.
    open: Vec<u8>,
    chunk_bytes: usize,
    /// For each link, the number of the first chunk that it has not written completely.
    positions: BTreeMap<u64, u64>,
}

impl Outbox {
    /// Adds a link, which gets the messages that are published from now on.
    pub(super) fn add_link(&mut self, link: u64) {
        self.close_chunk();
        self.positions.insert(link, self.first + self.chunks.len() as u64);
    }

    pub(super) fn remove_link(&mut self, link: u64) {
        self.positions.remove(&link);
        self.discard_written();
    }

    /// Returns false if the link was never added, or was removed because it fell behind.
    pub(super) fn has_link(&self, link: u64) -> bool {
        self.positions.contains_key(&link)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.chunk_bytes + self.open.capacity()
    }

    /// Appends the frame that `encode` writes. Returns how many links have fallen behind.
    /// `free_bytes` is the unused memory for clients. It lets the outbox hold the messages of a whole
    /// transaction, which are all added before any link can write.
    pub(super) fn push(&mut self, free_bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        let links = self.positions.len();
        if links > 0 {
            encode(&mut self.open);
        }
        if self.open.len() >= CHUNK_BYTES {
            self.close_chunk();
        }
        while self.chunk_bytes > free_bytes.clamp(BYTES_GUARANTEED, BYTES_MAX) {
            self.positions.retain(|_, position| *position > self.first);
            self.discard_written();
        }
        links - self.positions.len()
    }

    /// Returns the bytes that a link must write next. Call [`Self::advance`] once they are written.
    pub(super) fn next(&mut self, link: u64) -> Option<Bytes> {
        let at = (self.positions.get(&link)? - self.first) as usize;
        if at == self.chunks.len() {
            self.close_chunk();
        }
        self.chunks.get(at).cloned()
    }

    pub(super) fn advance(&mut self, link: u64) {
        self.positions.entry(link).and_modify(|position| *position += 1);
        self.discard_written();
    }

    fn close_chunk(&mut self) {
        if !self.open.is_empty() {
            self.chunk_bytes += self.open.len() + CHUNK_OVERHEAD_BYTES;
            self.chunks.push_back(std::mem::take(&mut self.open).into_boxed_slice().into());
        }
    }

    fn discard_written(&mut self) {
        let needed = self.positions.values().min().copied().unwrap_or(u64::MAX);
        while self.first < needed
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.chunk_bytes -= chunk.len() + CHUNK_OVERHEAD_BYTES;
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &mut Outbox, link: u64) -> Vec<u8> {
        let mut written = Vec::new();
        while let Some(chunk) = outbox.next(link) {
            written.extend_from_slice(&chunk);
            outbox.advance(link);
        }
        written
    }

    #[test]
    fn each_link_gets_the_later_messages_once() {
        let mut outbox = Outbox::default();
        outbox.push(0, |_| panic!("there is no link"));
        outbox.add_link(1);
        outbox.push(0, |out| out.push(b'a'));
        outbox.add_link(2);
        outbox.push(0, |out| out.push(b'b'));
        assert_eq!(drain(&mut outbox, 1), b"ab");
        outbox.push(0, |out| out.push(b'c'));
        assert_eq!(drain(&mut outbox, 2), b"bc");
        assert_eq!(drain(&mut outbox, 1), b"c");
        assert_eq!(outbox.memory_bytes(), 0);
    }

    #[test]
    fn stalled_link_is_removed_and_the_others_lose_nothing() {
        let (mut outbox, mut removed) = (Outbox::default(), 0);
        outbox.add_link(1);
        outbox.add_link(2);
        for byte in 0..100 {
            let message = vec![byte; 100_000];
            removed += outbox.push(0, |out| out.extend(&message));
            assert_eq!(drain(&mut outbox, 2), message);
            assert!(outbox.memory_bytes() <= BYTES_GUARANTEED);
        }
        assert_eq!((removed, outbox.has_link(1), outbox.memory_bytes()), (1, false, 0));
    }
}
