//! Where turns of the event loop end, and what came in them is handed to replication together (group commit). It never waits for a request:
//! it takes along those that are in their sockets already (`docs/decisions/2026-12-25-writes-gather-while-more-come.md`).

use std::rc::Rc;
use std::time::Duration;

use steadfast_replication::ports::Clock;
use steadfast_replication::types::PARCEL_BYTES_MAX;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::SharedShell;

/// Further turns in which writes gather, at the most; and for how long further ones begin.
pub(crate) const GATHERING_TURNS_MAX: usize = 4;
const GATHERING_MAX: Duration = Duration::from_millis(2);

/// Ends each turn in which requests came.
pub(crate) async fn flush<C: Clock>(shell: SharedShell<C>, wanted: Rc<Notify>) {
    loop {
        let has_more = shell.borrow().must_tend_copies();
        if has_more {
            yield_now().await; // others have their turn between two pieces
        } else {
            wanted.notified().await;
        }
        let until = shell.borrow().clock.monotonic() + GATHERING_MAX;
        gather(&shell, until).await;
        shell.borrow_mut().flush();
    }
}

/// Lets connections run for as long as each turn brings more writes, and the parcel has room for them; no turn begins after `until`.
pub(crate) async fn gather<C: Clock>(shell: &SharedShell<C>, until: Duration) {
    let mut bytes = 0;
    for _ in 0..GATHERING_TURNS_MAX {
        {
            let mut shell = shell.borrow_mut();
            let before = std::mem::replace(&mut bytes, shell.batches.waiting_bytes());
            let grows = before < bytes && bytes < PARCEL_BYTES_MAX;
            let is_urgent = shell.is_output_held || shell.clock.monotonic() > until;
            if !grows || is_urgent || shell.clients.len() < 2 {
                return;
            }
            shell.begin_read_round(); // reads gain nothing by waiting
        }
        yield_now().await;
    }
}
