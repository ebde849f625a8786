//! Group commit: ends event loop iterations and passes their requests to the replication layer as a
//! batch. It never waits for new requests. It only collects those that have already arrived on a
//! socket.

use std::time::Duration;

use steadfast_replication::types::PROPOSAL_BYTES_MAX;

use tokio::task::yield_now;

use super::{EventLoop, SharedEventLoop};

/// Limits on batching: the maximum number of extra iterations, and the delay after which no further
/// iteration starts.
pub(super) const BATCH_ITERATIONS_MAX: usize = 4;
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);

/// Flushes after each iteration in which requests arrived.
pub(super) async fn flush(event_loop: SharedEventLoop) {
    let flush_requested = event_loop.borrow().front.env.flush_requested();
    loop {
        let has_more = {
            let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
            let (tracking, cx) = front.split_tracking(replica.machine());
            tracking.needs_trim(&cx)
        };
        if has_more {
            yield_now().await; // let other tasks run between two trimming steps
        } else {
            flush_requested.notified().await;
        }
        let until = event_loop.borrow().front.env.now() + BATCH_DELAY_MAX;
        collect_batch(&event_loop, until).await;
        event_loop.borrow_mut().flush();
    }
}

/// Lets connections run as long as each iteration brings more writes and the proposal is not full.
/// No iteration starts after `until`.
pub(super) async fn collect_batch(event_loop: &SharedEventLoop, until: Duration) {
    let mut bytes = 0;
    for _ in 0..BATCH_ITERATIONS_MAX {
        {
            let mut event_loop = event_loop.borrow_mut();
            let before =
                std::mem::replace(&mut bytes, event_loop.replica.proposals().waiting_bytes());
            let grows = before < bytes && bytes < PROPOSAL_BYTES_MAX;
            let is_urgent =
                event_loop.buffers.is_output_held() || event_loop.front.env.now() > until;
            if !grows || is_urgent || event_loop.front.clients.count() < 2 {
                return;
            }
            event_loop.replica.begin_read_round(); // reads gain nothing by waiting
        }
        yield_now().await;
    }
}
