//! The log's part in a snapshot's way from peer to peer.

use std::cell::RefCell;
use std::rc::Rc;

use steadfast_replication::storage::{Arrival, Part, Verdict};
use steadfast_replication::transport::PeerEvent;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

/// Takes what comes, as the log does; answers index and state of what is whole.
pub(crate) fn snapshots_of(
    mut events: mpsc::Receiver<PeerEvent>,
) -> mpsc::Receiver<(u64, Vec<u8>)> {
    let (sender, whole) = mpsc::channel(10);
    spawn_local(async move {
        let mut states = Vec::new();
        while let Some(event) = events.recv().await {
            match event {
                PeerEvent::SnapshotComes(arrival) => {
                    let state = Rc::new(RefCell::new(Vec::new()));
                    states.push(Rc::clone(&state));
                    spawn_local(take_state(arrival, states.len() as u64 - 1, state));
                }
                PeerEvent::SnapshotReceived { meta, received, .. } => {
                    let state = states[received as usize].take();
                    sender.send((meta.index, state)).await.expect("somebody waits for it");
                }
                _ => {}
            }
        }
    });
    whole
}

/// What the log does with one.
async fn take_state(mut arrival: Arrival, number: u64, state: Rc<RefCell<Vec<u8>>>) {
    while let Some(part) = arrival.parts.recv().await {
        let mut state = state.borrow_mut();
        let Part::Bytes(at, bytes) = part else {
            let is_whole = crc32fast::hash(&state) == arrival.meta.checksum;
            let verdict = if is_whole { Verdict::Whole(number) } else { Verdict::Damaged };
            let _ = arrival.verdict.send(verdict); // its stream may have ended
            return;
        };
        state.truncate(at as usize);
        assert_eq!(state.len(), at as usize, "there are no gaps");
        state.extend(bytes);
    }
}
