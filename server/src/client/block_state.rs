//! Whether a client is blocked, and on what. A connection runs no further command in any state but `Running`, so the states exclude each
//! other.

use std::cell::Cell;

/// The position of a request in this node's proposals: the sequence number of its batch, and its index in that batch.
pub(crate) type RequestId = (u64, u32);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    /// CLIENT PAUSE holds back the next command.
    Paused,
    /// A command that may block was proposed. It may already be blocked in the state of other nodes.
    Proposed { ticket: u64 },
    /// The command is blocked on keys in the replicated state.
    OnKeys { ticket: u64, request: RequestId },
    /// SAVE or SYNC is in progress, or WAIT is queued behind other commands.
    Deferred,
    /// WAIT or WAITAOF waits for disks.
    OnDisks,
}

/// What a client waits for.
#[derive(Debug, Default)]
pub(crate) struct BlockState(Cell<State>);

impl BlockState {
    /// Whether the client's command has begun to block, as CLIENT LIST shows it.
    pub(crate) fn is_blocked(&self) -> bool {
        matches!(self.0.get(), State::OnKeys { .. } | State::OnDisks)
    }

    /// Whether a reply may take arbitrarily long.
    #[inline]
    pub(crate) fn may_take_long(&self) -> bool {
        !matches!(self.0.get(), State::Running | State::Paused)
    }

    /// Whether the next command was held back by CLIENT PAUSE when it was last tried.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.0.get(), State::Paused)
    }

    pub(crate) fn pause(&self) {
        self.0.set(State::Paused);
    }

    #[inline]
    pub(crate) fn resume(&self) {
        if self.is_paused() {
            self.0.set(State::Running);
        }
    }

    /// The ticket of the command that is blocked on keys, or may be.
    #[inline]
    pub(crate) fn blocking_ticket(&self) -> Option<u64> {
        match self.0.get() {
            State::Proposed { ticket } | State::OnKeys { ticket, .. } => Some(ticket),
            _ => None,
        }
    }

    /// The request that the state machine has blocked on keys.
    pub(crate) fn blocked_request(&self) -> Option<RequestId> {
        if let State::OnKeys { request, .. } = self.0.get() { Some(request) } else { None }
    }

    /// Records that a command that may block was proposed.
    pub(crate) fn propose(&self, ticket: u64) {
        self.0.set(State::Proposed { ticket });
    }

    pub(crate) fn block_on_keys(&self, ticket: u64, request: RequestId) {
        self.0.set(State::OnKeys { ticket, request });
    }

    /// Records that the proposed command is not blocked on keys, and never will be.
    pub(crate) fn unblock_from_keys(&self) {
        if self.blocking_ticket().is_some() {
            self.0.set(State::Running);
        }
    }

    /// Whether the command is WAIT, WAITAOF, SAVE or SYNC, which this node answers later.
    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self.0.get(), State::Deferred | State::OnDisks)
    }

    pub(crate) fn defer(&self) {
        self.0.set(State::Deferred);
    }

    pub(crate) fn block_on_disks(&self) {
        self.0.set(State::OnDisks);
    }

    /// Records that the deferred command has finished.
    pub(crate) fn end_deferred(&self) {
        self.0.set(State::Running);
    }
}
