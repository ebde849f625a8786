//! Tracks whether a client is blocked, and on what. The states are mutually exclusive, because a
//! connection runs commands only in the `Running` state.

use std::cell::Cell;

/// The position of a request in this node's proposals: the sequence number of its batch, and its
/// index in that batch.
pub(crate) type RequestId = (u64, u32);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum BlockPhase {
    #[default]
    Running,
    /// CLIENT PAUSE is delaying the next command.
    Paused,
    /// A command that may block has been proposed. Other nodes may already have applied it and
    /// blocked the client.
    Proposed { ticket: u64 },
    /// The command is blocked on keys in the replicated state.
    OnKeys { ticket: u64, request: RequestId },
    /// SAVE or SYNC is in progress, or WAIT is queued behind other commands.
    Deferred,
    /// WAIT or WAITAOF is waiting for nodes to persist the client's writes.
    OnDurability,
}

/// The blocking state of a client.
#[derive(Debug, Default)]
pub(crate) struct BlockState {
    phase: Cell<BlockPhase>,
    has_proposed: Cell<bool>,
}

impl BlockState {
    /// Returns true if the client is blocked, as reported by CLIENT LIST.
    pub(crate) fn is_blocked(&self) -> bool {
        matches!(self.phase.get(), BlockPhase::OnKeys { .. } | BlockPhase::OnDurability)
    }

    /// Returns true if the client may have to wait indefinitely for its reply.
    #[inline]
    pub(crate) fn may_block(&self) -> bool {
        !matches!(self.phase.get(), BlockPhase::Running | BlockPhase::Paused)
    }

    /// Returns true if CLIENT PAUSE, a move of slots or startup delayed the last attempt to run the
    /// next command.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.phase.get(), BlockPhase::Paused)
    }

    pub(crate) fn pause(&self) {
        self.phase.set(BlockPhase::Paused);
    }

    #[inline]
    pub(crate) fn resume(&self) {
        if self.is_paused() {
            self.phase.set(BlockPhase::Running);
        }
    }

    /// Returns the ticket of the command that is, or may become, blocked on keys.
    #[inline]
    pub(crate) fn blocking_ticket(&self) -> Option<u64> {
        match self.phase.get() {
            BlockPhase::Proposed { ticket } | BlockPhase::OnKeys { ticket, .. } => Some(ticket),
            _ => None,
        }
    }

    /// Returns the request that the state machine has blocked on keys.
    pub(crate) fn blocked_request(&self) -> Option<RequestId> {
        if let BlockPhase::OnKeys { request, .. } = self.phase.get() { Some(request) } else { None }
    }

    /// Records that a command that may block was proposed.
    pub(crate) fn propose(&self, ticket: u64) {
        self.phase.set(BlockPhase::Proposed { ticket });
        self.has_proposed.set(true);
    }

    /// Returns true if the client has ever proposed a blocking command. It may then be blocked, or
    /// hold a pending job.
    pub(crate) fn has_proposed(&self) -> bool {
        self.has_proposed.get()
    }

    pub(crate) fn block_on_keys(&self, ticket: u64, request: RequestId) {
        self.phase.set(BlockPhase::OnKeys { ticket, request });
    }

    /// Records that the proposed command is no longer blocked on keys, or finished without
    /// blocking.
    pub(crate) fn unblock_from_keys(&self) {
        if self.blocking_ticket().is_some() {
            self.phase.set(BlockPhase::Running);
        }
    }

    /// Returns true if the reply to WAIT, WAITAOF, SAVE or SYNC is outstanding.
    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self.phase.get(), BlockPhase::Deferred | BlockPhase::OnDurability)
    }

    pub(crate) fn defer(&self) {
        self.phase.set(BlockPhase::Deferred);
    }

    pub(crate) fn block_on_durability(&self) {
        self.phase.set(BlockPhase::OnDurability);
    }

    /// Records that the deferred command has finished.
    pub(crate) fn end_deferred(&self) {
        self.phase.set(BlockPhase::Running);
    }
}
