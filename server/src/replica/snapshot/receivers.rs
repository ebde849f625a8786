//! Further receivers of the bytes of the snapshot in progress: the thread that writes an RDB file, and, on a node without persistence,
//! clients that have asked for a dump. The snapshot is encoded no faster than its slowest receiver takes it, which bounds their memory.

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::PIECES_MAX;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::event_loop::SharedShell;

/// How often a snapshot that waits for a receiver checks whether it should stop waiting.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// How long clients' dumps may make writes wait, in total, during one snapshot.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(5);

/// The receivers. One whose channel closes before the last bytes knows that the snapshot is incomplete.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCopies {
    file: Option<mpsc::Sender<Bytes>>,
    clients: Vec<mpsc::Sender<Bytes>>,
    write_delay: Duration,
}

impl SnapshotCopies {
    pub(crate) fn add_for_file(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        self.file = Some(sender);
        receiver
    }

    pub(crate) fn add_for_client(&mut self) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        self.clients.push(sender);
        receiver
    }

    pub(crate) fn cancel_file(&mut self) {
        self.file = None;
    }

    /// Closes all channels.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Sends the next bytes to all receivers. [`wait_for_capacity`] must have returned since the last call.
    pub(crate) fn send(&mut self, bytes: &Bytes) {
        self.file.take_if(|file| file.try_send(bytes.clone()).is_err());
        self.clients.retain(|client| client.try_send(bytes.clone()).is_ok());
    }

    fn is_full(sender: &mpsc::Sender<Bytes>) -> bool {
        sender.capacity() == 0 && !sender.is_closed()
    }

    /// Records that writes have waited for the snapshot, and drops slow clients once that has been too long.
    fn note_write_delay(&mut self, delay: Duration) {
        self.write_delay += delay;
        if self.write_delay > WRITE_DELAY_MAX {
            self.clients.retain(|client| !Self::is_full(client));
        }
    }
}

/// Waits until all receivers can take the next bytes.
pub(crate) async fn wait_for_capacity<C: Clock>(shell: &SharedShell<C>) {
    loop {
        let (full, began) = {
            let shell = shell.borrow();
            let copies = &shell.snapshot_copies;
            let mut senders = copies.file.iter().chain(&copies.clients);
            let Some(full) = senders.find(|sender| SnapshotCopies::is_full(sender)) else { return };
            (full.clone(), shell.clock.monotonic())
        };
        drop(timeout(CHECK_EVERY, full.reserve()).await);
        let mut shell = shell.borrow_mut();
        if shell.snapshot_strain() >= 1.0 || shell.closing {
            let waited = shell.clock.monotonic().saturating_sub(began);
            shell.snapshot_copies.note_write_delay(waited);
        }
    }
}
