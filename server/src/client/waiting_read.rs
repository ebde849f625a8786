//! A read that could not run when it arrived.

use std::time::Duration;

use steadfast_core::base::stamp::UnixMillis;

use super::login::Login;
use super::packed::PackedCommands;
use super::session::Consistency;
use crate::resp::Protocol;

/// A read that waits for its read index, for earlier commands of its connection, or for a tick.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) protocol: Protocol,
    pub(crate) db: usize,
    /// The login under which the read was sent. The connection may have logged in again since.
    pub(crate) login: Login,
    pub(crate) command: PackedCommands,
    pub(crate) consistency: Consistency,
    pub(crate) purpose: ReadPurpose,
    /// Whether the keys are tracked for client-side caching.
    pub(crate) is_tracked: bool,
    /// The read index, once the read round has completed.
    pub(crate) index: Option<u64>,
    /// The tick that the read last had to wait for.
    pub(crate) tick: Option<AwaitedTick>,
}

impl WaitingRead {
    /// Returns the memory used by the read, including its entry in the read round.
    pub(super) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.command.bytes() + 64
    }
}

/// The action to take when a waiting read becomes runnable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// Run an ordinary read command.
    Command,
    /// Run a read-only script (`event_loop/script_reads.rs`).
    Script,
    /// Run a search in steps (`event_loop/searches.rs`).
    Search,
    /// Collect the parts of a search from all shards, and merge them (`event_loop/shard/search.rs`).
    SearchAllShards,
    /// Run this shard's part of a search.
    SearchPart,
    /// WATCH: store the preconditions in the session.
    Watch,
    /// SYNC: start a dump. By this point the state includes every write that was acknowledged
    /// before the command (`crate::replica::snapshot::rdb_stream`).
    Dump,
    /// Publish a message. Unlike a read, the command is never logged with a later write. Its index
    /// is `None` while it waits for a subscription (`replica/publish.rs`).
    Publish,
}

impl ReadPurpose {
    /// Returns true if the read runs its command and replies with the result.
    pub(crate) const fn runs_command(self) -> bool {
        matches!(self, Self::Command | Self::Script) || self.is_search()
    }

    pub(crate) const fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchAllShards | Self::SearchPart)
    }
}

/// The tick that a read is waiting for. A read waits if it finds data whose expiry time has passed
/// but that has not yet been expired by a log entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AwaitedTick {
    /// The log time to wait for.
    pub(super) stamp: UnixMillis,
    /// When the read times out.
    pub(super) deadline: Duration,
    /// The time of the read's first run. Retries use it too, so that later expirations cannot delay
    /// the read again.
    pub(crate) clock: UnixMillis,
}
