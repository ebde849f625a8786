//! What goes to the log writer, in its order. A commit index that has moved by itself wakes nobody: it waits for the next request, or for
//! the next tick. The log would not write it any sooner than with its next record, and all that a crash can take is a hint.

use tokio::sync::mpsc::{self, error::TrySendError};

use crate::api::FatalError;
use crate::storage::LogRequest;
use crate::types::HardState;

/// Messages between driver and log writer at the most.
pub(super) const LOG_MESSAGES_MAX: usize = 16 * 1024;

/// See the file's head.
pub(super) struct LogLink {
    requests: mpsc::Sender<LogRequest>,
    /// The newest that the writer does not know, and its number.
    hint: Option<(u64, HardState)>,
    is_closed: bool,
}

impl LogLink {
    pub(super) const fn new(requests: mpsc::Sender<LogRequest>) -> Self {
        Self { requests, hint: None, is_closed: false }
    }

    /// Whether the writer was told to close: what comes now was promised to nobody, and is dropped.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// See `Output::Hint`.
    pub(super) const fn hold_hint(&mut self, number: u64, hard_state: HardState) {
        self.hint = Some((number, hard_state));
    }

    /// Hands over the hint that waits, if one does. Errors as of `ask`.
    pub(super) fn send_hint(&mut self) -> Result<(), FatalError> {
        let Some((number, hard_state)) = self.hint.take() else { return Ok(()) };
        let (entries, hard_state) = (Vec::new(), Some(hard_state));
        self.send(LogRequest::Append { number, entries, hard_state, vital: false })
    }

    /// Hands over a request, and does not wait.
    ///
    /// # Errors
    /// The writer's queue is full.
    pub(super) fn ask(&mut self, request: LogRequest) -> Result<(), FatalError> {
        self.send_hint()?;
        self.send(request)
    }

    fn send(&mut self, request: LogRequest) -> Result<(), FatalError> {
        if self.is_closed {
            return Ok(());
        }
        self.is_closed = matches!(request, LogRequest::Close);
        match self.requests.try_send(request) {
            // An ended writer says why in its last report, or by the end of its reports.
            Ok(()) | Err(TrySendError::Closed(_)) => Ok(()),
            Err(TrySendError::Full(_)) => Err(FatalError::WriterBehind(LOG_MESSAGES_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of hints that follow each other the last one is handed over, once, and before what came behind it; nothing is behind the close.
    #[test]
    fn hints_wait_for_the_next_request() {
        let (requests, mut received) = mpsc::channel(8);
        let mut link = LogLink::new(requests);
        let mut taken = || {
            let tell = |request| match request {
                LogRequest::Append { hard_state: Some(state), .. } => state.commit.to_string(),
                other => format!("{other:?}"),
            };
            std::iter::from_fn(|| received.try_recv().ok().map(tell)).collect::<Vec<_>>()
        };
        let at = |commit| HardState { term: 1, vote: 1, commit };
        link.hold_hint(1, at(1));
        link.hold_hint(2, at(2));
        assert_eq!(taken(), [""; 0]);
        link.send_hint().expect("there is room");
        link.send_hint().expect("there is room");
        assert_eq!(taken(), ["2"]);
        link.hold_hint(3, at(3));
        link.ask(LogRequest::Close).expect("there is room");
        link.hold_hint(4, at(4));
        link.ask(LogRequest::Sync { index: 4 }).expect("there is room");
        assert_eq!(taken(), ["3", "Close"]);
    }
}
