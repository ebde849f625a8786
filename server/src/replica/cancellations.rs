//! Decides which logged requests the state machine skips: those that the log has cancelled, and
//! those after this node's hold (`replication/src/node/hold.rs`).

use steadfast_core::entry::cancel::{Cancellations, RequestPosition, cancelled_from};

use crate::lifecycle::FatalError;

/// The requests that this node does not run.
#[derive(Debug, Default)]
pub(crate) struct SkippedRequests {
    cancellations: Cancellations,
    /// While the node is on hold, the first request that it skips.
    hold: Option<RequestPosition>,
}

impl SkippedRequests {
    pub(crate) const fn new(cancellations: Cancellations, hold: Option<RequestPosition>) -> Self {
        Self { cancellations, hold }
    }

    pub(super) const fn is_on_hold(&self) -> bool {
        self.hold.is_some()
    }

    /// Prepares for the next entry, which may end the hold. If requests of the entry must be
    /// skipped, returns the position at which the skipping began.
    ///
    /// # Errors
    /// The entry cancels requests that this process has already run.
    pub(super) fn begin_entry(
        &mut self,
        index: u64,
        payload: &[u8],
    ) -> Result<Option<RequestPosition>, FatalError> {
        let hold = self.hold.filter(|from| from.index <= index);
        if let Some(from) = cancelled_from(payload) {
            if hold == Some(from) {
                self.hold = None;
                self.cancellations.append(index, payload);
                return Ok(None);
            }
            if hold.is_none() && self.cancellations.covering(from.index).is_none() {
                return Err(FatalError::RanCancelledRequests { index });
            }
        }
        Ok(hold.or_else(|| Some(self.cancellations.covering(index)?.0)))
    }

    /// Ends the hold if a snapshot at `index` has taken the state past it. Returns whether it did.
    pub(super) fn end_hold_at(&mut self, index: u64) -> bool {
        let ended = self.hold.take_if(|from| from.index <= index);
        if let Some(from) = ended {
            tracing::warn!("another node's snapshot has taken this node past request {from}");
        }
        ended.is_some()
    }
}
