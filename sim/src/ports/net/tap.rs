//! Reports the frames between nodes to `check::persistence` and to the world's tap. Only complete
//! frames are reported, in the order in which they were written to or read from the network.
//! Also records the bytes that nodes write to their clients.

use std::sync::{Arc, Mutex, MutexGuard};

use steadfast_replication::transport::auth::Challenge;

/// An observer of the frames between nodes.
pub trait Tap: Send + Sync {
    /// Called when a node has written a complete frame. By then, any bytes that follow the frame in
    /// the same write have also been written.
    fn sent(&self, from: u64, to: u64, body: &[u8]);
    /// Called when a node has read a complete frame.
    fn received(&self, from: u64, to: u64, body: &[u8]);
}

/// All bytes that each client's socket has taken from its node. Clones share the same record.
#[derive(Debug, Clone, Default)]
pub struct ClientOutputs(Arc<Mutex<Vec<Vec<u8>>>>);

impl ClientOutputs {
    /// Returns the bytes of each stream.
    pub fn streams(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns the number of a new stream.
    pub(super) fn open(&self) -> usize {
        let (_owner, mut streams) = (crate::base::heap::untracked(), self.streams());
        streams.push(Vec::new());
        streams.len() - 1
    }

    pub(super) fn wrote(&self, stream: usize, bytes: &[u8]) {
        self.streams()[stream].extend_from_slice(bytes);
    }
}

/// Reassembles frames from the bytes of one direction.
#[derive(Default)]
struct FrameBuffer(Vec<u8>);

impl FrameBuffer {
    fn add(&mut self, bytes: &[u8], mut on_frame: impl FnMut(&[u8])) {
        self.0.extend_from_slice(bytes);
        let mut rest = self.0.as_slice();
        while let Some((prefix, tail)) = rest.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*prefix) as usize;
            // The second half of the frame header is the checksum.
            let Some(body) = tail.get(4..4 + length) else { break };
            on_frame(body);
            rest = tail.get(4 + length..).unwrap_or_default();
        }
        let consumed = self.0.len() - rest.len();
        self.0.drain(..consumed);
    }
}

/// Observes one stream between nodes.
pub(super) struct StreamMonitor {
    /// The id of the local node.
    node: u64,
    /// The id of the remote node. On an accepted stream, it is taken from the challenge.
    peer: Option<u64>,
    persistence: Option<Arc<dyn Tap>>,
    tap: Option<Arc<dyn Tap>>,
    outgoing: FrameBuffer,
    incoming: FrameBuffer,
}

impl StreamMonitor {
    /// Creates a monitor for an outgoing stream. Its frames are also reported to `persistence`.
    pub(super) fn dialled(
        node: u64,
        host: &str,
        persistence: Arc<dyn Tap>,
        tap: Option<Arc<dyn Tap>>,
    ) -> Self {
        let peer = host.strip_prefix('n').and_then(|id| id.parse().ok());
        let (outgoing, incoming) = (FrameBuffer::default(), FrameBuffer::default());
        Self { node, peer, persistence: Some(persistence), tap, outgoing, incoming }
    }

    /// Creates a monitor for an accepted stream, or returns `None` if there is no tap.
    pub(super) fn accepted(node: u64, tap: Option<Arc<dyn Tap>>) -> Option<Self> {
        let (outgoing, incoming) = (FrameBuffer::default(), FrameBuffer::default());
        tap.map(|tap| Self {
            node,
            peer: None,
            persistence: None,
            tap: Some(tap),
            outgoing,
            incoming,
        })
    }

    pub(super) fn wrote(&mut self, bytes: &[u8]) {
        let Self { node, peer, persistence, tap, outgoing, .. } = self;
        outgoing.add(bytes, |body| {
            if let Some(checker) = persistence {
                checker.sent(*node, peer.unwrap_or(0), body);
            }
            if let Some(tap) = tap {
                tap.sent(*node, peer.unwrap_or(0), body);
            }
        });
    }

    pub(super) fn read(&mut self, bytes: &[u8]) {
        let Self { node, peer, tap, incoming, .. } = self;
        let Some(tap) = tap else { return };
        incoming.add(bytes, |body| {
            let from = *peer.get_or_insert_with(|| {
                Challenge::from_bytes(body.to_vec().into()).map_or(0, |challenge| challenge.from)
            });
            tap.received(from, *node, body);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_replication::transport::frame;

    #[derive(Default)]
    struct FrameLog(Mutex<Vec<String>>);

    impl Tap for FrameLog {
        fn sent(&self, from: u64, to: u64, body: &[u8]) {
            self.0
                .lock()
                .expect("the mutex is not poisoned")
                .push(format!("{from}>{to} {}", body.len()));
        }

        fn received(&self, from: u64, to: u64, body: &[u8]) {
            self.0
                .lock()
                .expect("the mutex is not poisoned")
                .push(format!("{to}<{from} {}", body.len()));
        }
    }

    /// The peer is identified by the host name or by the challenge.
    #[test]
    fn frames_are_reported_once_regardless_of_chunking() {
        let mut bytes = Vec::new();
        let hello = Challenge { from: 2, to: 1, ..Challenge::default() }.to_bytes();
        for body in [&hello[..], &[7; 300], &[]] {
            frame::encode(&mut bytes, body);
        }
        let lengths = [hello.len(), 300, 0];
        for chunk_size in [1, 3, 8, 100, bytes.len()] {
            let frames = Arc::new(FrameLog::default());
            let tap: Arc<dyn Tap> = Arc::<FrameLog>::clone(&frames);
            let mut dialled = StreamMonitor::dialled(
                2,
                "n1",
                Arc::new(FrameLog::default()),
                Some(Arc::clone(&tap)),
            );
            let mut accepted = StreamMonitor::accepted(1, Some(tap)).expect("there is a tap");
            bytes.chunks(chunk_size).for_each(|bytes| dialled.wrote(bytes));
            bytes.chunks(chunk_size).for_each(|bytes| accepted.read(bytes));
            accepted.wrote(&bytes);
            let lines = |prefix: &str| lengths.map(|length| format!("{prefix} {length}")).to_vec();
            let expected = [lines("2>1"), lines("1<2"), lines("1>2")].concat();
            assert_eq!(
                *frames.0.lock().expect("the mutex is not poisoned"),
                expected,
                "by {chunk_size}"
            );
        }
    }
}
