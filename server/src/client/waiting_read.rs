//! A read that could not run when it arrived.

use std::time::Duration;

use steadfast_core::base::stamp::UnixMillis;

use super::login::{Credential, UserName};
use super::packed::PackedCommands;
use super::session::Consistency;
use crate::resp::Protocol;

/// A read that waits for its read index, for earlier commands of its connection, or for a tick.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) protocol: Protocol,
    pub(crate) db: usize,
    /// Who asks.
    pub(crate) user: UserName,
    /// The login under which it was sent. The connection may have another one by now.
    pub(crate) credential: Credential,
    pub(crate) command: PackedCommands,
    /// What it may miss.
    pub(crate) consistency: Consistency,
    /// What is done when its turn has come.
    pub(crate) purpose: Purpose,
    /// Whether its client keeps what it answers, and is to be told when that is old.
    pub(crate) is_kept: bool,
    /// The applied index that it needs, once its read round has been answered.
    pub(crate) index: Option<u64>,
    /// What it was last found to wait for.
    pub(crate) tick: Option<AwaitedTick>,
}

impl WaitingRead {
    /// The memory of the read, including its entry in the read round.
    pub(super) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.command.bytes() + 64
    }
}

/// What a read that has waited is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Its command runs, and answers.
    Answer,
    /// A read-only script, which runs and answers (`event_loop/script_reads.rs`).
    Script,
    /// WATCH, whose answer is a precondition kept in the session.
    Watch,
    /// SYNC: all that was acknowledged before it is in the state now, and so will be in a dump that begins
    /// (`crate::replica::snapshot::rdb_stream`).
    Dump,
}

impl Purpose {
    /// Whether the read runs its command and answers with the result.
    pub(crate) const fn is_answered(self) -> bool {
        matches!(self, Self::Answer | Self::Script)
    }
}

/// A read that met something that is due, and that the log has not ended yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AwaitedTick {
    /// The log's time must come to this.
    pub(super) stamp: UnixMillis,
    /// Until when it may wait.
    pub(super) deadline: Duration,
    /// The time that it goes by, since it first ran: nothing that ends later holds it up again.
    pub(crate) clock: UnixMillis,
}
