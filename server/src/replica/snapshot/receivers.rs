//! Additional receivers of the snapshot in progress: the thread that writes an RDB file and, on a
//! node without persistence, clients that requested a dump. The snapshot is encoded no faster than
//! its slowest receiver reads it, which limits how much data is buffered.

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::storage::CHUNKS_MAX;
use tokio::sync::mpsc;

/// The total time that client dumps may delay writes during one snapshot.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(5);

/// The channels to the receivers. A channel that closes before the last bytes signals an incomplete
/// snapshot.
#[derive(Debug, Default)]
pub(super) struct SnapshotCopies {
    file: Option<mpsc::Sender<Bytes>>,
    clients: Vec<mpsc::Sender<Bytes>>,
    write_delay: Duration,
}

impl SnapshotCopies {
    pub(super) fn add_for_file(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        self.file = Some(sender);
        receiver
    }

    pub(super) fn add_for_client(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        self.clients.push(sender);
        receiver
    }

    pub(super) const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn cancel_file(&mut self) {
        self.file = None;
    }

    /// Closes all channels.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Sends the next bytes to all receivers. A receiver whose channel is full is dropped, so the
    /// caller must first wait until [`Self::full_receiver`] returns `None`.
    pub(super) fn send(&mut self, bytes: &Bytes) {
        self.file.take_if(|file| file.try_send(bytes.clone()).is_err());
        self.clients.retain(|client| client.try_send(bytes.clone()).is_ok());
    }

    /// Returns a channel that is full, if there is one.
    pub(super) fn full_receiver(&self) -> Option<&mpsc::Sender<Bytes>> {
        self.file.iter().chain(&self.clients).find(|sender| Self::is_full(sender))
    }

    fn is_full(sender: &mpsc::Sender<Bytes>) -> bool {
        sender.capacity() == 0 && !sender.is_closed()
    }

    /// Records that the snapshot has delayed writes, and drops slow clients once the total exceeds
    /// the limit.
    pub(super) fn record_write_delay(&mut self, delay: Duration) {
        self.write_delay += delay;
        if self.write_delay > WRITE_DELAY_MAX {
            self.clients.retain(|client| !Self::is_full(client));
        }
    }
}
