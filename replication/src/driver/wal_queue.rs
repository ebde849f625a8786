//! Orders the requests to the log writer. An update that changes only the commit index is deferred
//! until the next request or tick, so that it does not wake the writer. The writer would not
//! persist it before the next record anyway. The stored commit index is only a hint, so losing it
//! in a crash is safe.

use tokio::sync::mpsc::{self, error::TrySendError};

use crate::api::FatalError;
use crate::storage::LogRequest;
use crate::types::HardState;

/// Capacity of the channels between the driver and the log writer.
pub(super) const LOG_MESSAGES_MAX: usize = 16 * 1024;

/// The driver's end of the channel to the log writer.
pub(super) struct WalQueue {
    requests: mpsc::Sender<LogRequest>,
    /// The latest deferred hard state and its request number.
    hint: Option<(u64, HardState)>,
    is_closed: bool,
}

impl WalQueue {
    pub(super) const fn new(requests: mpsc::Sender<LogRequest>) -> Self {
        Self { requests, hint: None, is_closed: false }
    }

    /// Whether `Close` has been sent. Later requests are dropped and never acknowledged.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Defers a commit index update. See `Output::CommitHint`.
    pub(super) const fn defer_hint(&mut self, number: u64, hard_state: HardState) {
        self.hint = Some((number, hard_state));
    }

    /// Sends the deferred hint, if any. Fails if the writer's queue is full.
    pub(super) fn send_hint(&mut self) -> Result<(), FatalError> {
        let Some((number, hard_state)) = self.hint.take() else { return Ok(()) };
        let (entries, hard_state) = (Vec::new(), Some(hard_state));
        self.send(LogRequest::Append { number, entries, hard_state, must_sync: false })
    }

    /// Sends the deferred hint and then `request`, without blocking.
    ///
    /// # Errors
    /// Fails if the writer's queue is full.
    pub(super) fn submit(&mut self, mut request: LogRequest) -> Result<(), FatalError> {
        // An append carries the hint, which would otherwise wake the writer just before it.
        if let LogRequest::Append { hard_state, .. } = &mut request {
            *hard_state = hard_state.or(self.hint.take().map(|(_, hint)| hint));
        }
        self.send_hint()?;
        self.send(request)
    }

    fn send(&mut self, request: LogRequest) -> Result<(), FatalError> {
        if self.is_closed {
            return Ok(());
        }
        self.is_closed = matches!(request, LogRequest::Close);
        match self.requests.try_send(request) {
            // A stopped writer is detected through its last message or its closed response channel.
            Ok(()) | Err(TrySendError::Closed(_)) => Ok(()),
            Err(TrySendError::Full(_)) => Err(FatalError::WriterQueueFull(LOG_MESSAGES_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the latest hint is sent, once, before the next request. Nothing is sent after `Close`.
    #[test]
    fn hints_wait_for_the_next_request() {
        let (requests, mut received) = mpsc::channel(8);
        let mut queue = WalQueue::new(requests);
        let mut drain = || {
            let describe = |request| match request {
                LogRequest::Append { hard_state: Some(state), .. } => state.commit.to_string(),
                other => format!("{other:?}"),
            };
            std::iter::from_fn(|| received.try_recv().ok().map(describe)).collect::<Vec<_>>()
        };
        let at = |commit| HardState { term: 1, vote: 1, commit };
        queue.defer_hint(1, at(1));
        queue.defer_hint(2, at(2));
        assert_eq!(drain(), [""; 0]);
        queue.send_hint().expect("the queue has capacity");
        queue.send_hint().expect("the queue has capacity");
        assert_eq!(drain(), ["2"]);
        for (own, carried) in [(None, "2"), (Some(at(3)), "3")] {
            queue.defer_hint(2, at(2));
            let append = LogRequest::Append {
                number: 3,
                entries: Vec::new(),
                hard_state: own,
                must_sync: false,
            };
            queue.submit(append).expect("the queue has capacity");
            assert_eq!(drain(), [carried]);
        }
        queue.defer_hint(3, at(3));
        queue.submit(LogRequest::Close).expect("the queue has capacity");
        queue.defer_hint(4, at(4));
        queue.submit(LogRequest::Sync { index: 4 }).expect("the queue has capacity");
        assert_eq!(drain(), ["3", "Close"]);
    }
}
