//! A stand-in for the log writer on the receiving side of a snapshot transfer.

use std::cell::RefCell;
use std::rc::Rc;

use steadfast_replication::node::io::Input;
use steadfast_replication::storage::{IncomingChunk, IncomingSnapshot, ReceiveOutcome};
use steadfast_replication::transport::PeerEvent;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

/// Receives snapshots as the log writer does. Returns a channel with the index and state of each
/// complete snapshot.
pub(crate) fn receive_snapshots(
    mut events: mpsc::Receiver<PeerEvent>,
) -> mpsc::Receiver<(u64, Vec<u8>)> {
    let (sender, completed) = mpsc::channel(10);
    spawn_local(async move {
        let mut states = Vec::new();
        while let Some(event) = events.recv().await {
            match event {
                PeerEvent::SnapshotIncoming(incoming) => {
                    let state = Rc::new(RefCell::new(Vec::new()));
                    states.push(Rc::clone(&state));
                    spawn_local(receive_state(incoming, states.len() as u64 - 1, state));
                }
                PeerEvent::Input(Input::SnapshotReceived { meta, received, .. }) => {
                    let state = states[received as usize].take();
                    sender.send((meta.index, state)).await.expect("the test should be receiving");
                }
                _ => {}
            }
        }
    });
    completed
}

/// Receives one snapshot and verifies its checksum.
async fn receive_state(mut incoming: IncomingSnapshot, number: u64, state: Rc<RefCell<Vec<u8>>>) {
    while let Some(part) = incoming.chunks.recv().await {
        let mut state = state.borrow_mut();
        let IncomingChunk::Bytes(at, bytes) = part else {
            let is_intact = crc32fast::hash(&state) == incoming.meta.checksum;
            let outcome =
                if is_intact { ReceiveOutcome::Stored(number) } else { ReceiveOutcome::Damaged };
            let _ = incoming.outcome_tx.send(outcome); // the stream may have closed
            return;
        };
        state.truncate(at as usize);
        assert_eq!(state.len(), at as usize, "chunks should have no gaps");
        state.extend(bytes);
    }
}
