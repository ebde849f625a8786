//! Further receivers of the bytes of the snapshot in progress: the thread that writes an RDB file, and, on a node without persistence,
//! clients that have asked for a dump. The snapshot is encoded no faster than its slowest receiver takes it, which bounds their memory.

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::storage::PIECES_MAX;
use tokio::sync::mpsc;

/// How long clients' dumps may make writes wait, in total, during one snapshot.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(5);

/// The receivers. One whose channel closes before the last bytes knows that the snapshot is incomplete.
#[derive(Debug, Default)]
pub(super) struct SnapshotCopies {
    file: Option<mpsc::Sender<Bytes>>,
    clients: Vec<mpsc::Sender<Bytes>>,
    write_delay: Duration,
}

impl SnapshotCopies {
    pub(super) fn add_for_file(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        self.file = Some(sender);
        receiver
    }

    pub(super) fn add_for_client(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        self.clients.push(sender);
        receiver
    }

    pub(super) fn cancel_file(&mut self) {
        self.file = None;
    }

    /// Closes all channels.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Sends the next bytes to all receivers. One that is full is dropped, so wait for [`Self::full_receiver`] first.
    pub(super) fn send(&mut self, bytes: &Bytes) {
        self.file.take_if(|file| file.try_send(bytes.clone()).is_err());
        self.clients.retain(|client| client.try_send(bytes.clone()).is_ok());
    }

    /// A receiver that cannot take the next bytes yet.
    pub(super) fn full_receiver(&self) -> Option<&mpsc::Sender<Bytes>> {
        self.file.iter().chain(&self.clients).find(|sender| Self::is_full(sender))
    }

    fn is_full(sender: &mpsc::Sender<Bytes>) -> bool {
        sender.capacity() == 0 && !sender.is_closed()
    }

    /// Records that writes have waited for the snapshot, and drops slow clients once that has been too long.
    pub(super) fn note_write_delay(&mut self, delay: Duration) {
        self.write_delay += delay;
        if self.write_delay > WRITE_DELAY_MAX {
            self.clients.retain(|client| !Self::is_full(client));
        }
    }
}
