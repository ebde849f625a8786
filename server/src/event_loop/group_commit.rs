//! Where turns of the event loop end, and what came in them is handed to replication together (group commit). It never waits for a request:
//! it takes along those that are in their sockets already (`docs/decisions/2026-12-25-writes-gather-while-more-come.md`).

use std::time::Duration;

use steadfast_replication::types::PARCEL_BYTES_MAX;

use tokio::task::yield_now;

use super::{EventLoop, SharedEventLoop};

/// Further turns in which writes gather, at the most; and for how long further ones begin.
pub(super) const GATHERING_TURNS_MAX: usize = 4;
const GATHERING_MAX: Duration = Duration::from_millis(2);

/// Ends each turn in which requests came.
pub(super) async fn flush(event_loop: SharedEventLoop) {
    let wanted = event_loop.borrow().front.env.flush_requested();
    loop {
        let has_more = {
            let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
            let (tracking, cx) = front.split_tracking(replica.machine());
            tracking.needs_trim(&cx)
        };
        if has_more {
            yield_now().await; // others have their turn between two pieces
        } else {
            wanted.notified().await;
        }
        let until = event_loop.borrow().front.env.now() + GATHERING_MAX;
        gather(&event_loop, until).await;
        event_loop.borrow_mut().flush();
    }
}

/// Lets connections run for as long as each turn brings more writes, and the parcel has room for them; no turn begins after `until`.
pub(super) async fn gather(event_loop: &SharedEventLoop, until: Duration) {
    let mut bytes = 0;
    for _ in 0..GATHERING_TURNS_MAX {
        {
            let mut event_loop = event_loop.borrow_mut();
            let before =
                std::mem::replace(&mut bytes, event_loop.replica.proposals().waiting_bytes());
            let grows = before < bytes && bytes < PARCEL_BYTES_MAX;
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
