//! The kinds of reads, and a read that could not run when it arrived.

use std::cell::Cell;
use std::time::Duration;

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::{Handler, ReadHandler};

use super::login::Login;
use super::packed::PackedCommands;
use super::session::Consistency;
use crate::resp::Protocol;

/// An entry of the core's command table.
pub(crate) type CoreSpec = &'static CommandSpec<Handler>;

/// The settings of a connection at the time when one of its commands arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallSettings {
    pub(crate) protocol: Protocol,
    pub(crate) db: usize,
    pub(crate) consistency: Consistency,
    /// Whether CLIENT NO-TOUCH is on.
    pub(crate) no_touch: bool,
    /// Whether the client caches what this command reads (CLIENT TRACKING).
    pub(crate) is_tracked: bool,
}

impl Default for CallSettings {
    fn default() -> Self {
        let (protocol, consistency) = (Protocol::Resp2, Consistency::Linearizable);
        Self { protocol, db: 0, consistency, no_touch: false, is_tracked: false }
    }
}

/// How a command is answered from the applied state, once that state is recent enough and the
/// earlier commands of its connection have finished.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadRoute {
    /// Call the handler.
    Command(CoreSpec, ReadHandler),
    /// Run a read-only script (`event_loop/script_reads.rs`).
    Script(CoreSpec),
    /// Run a search in steps (`event_loop/searches.rs`).
    Search(CoreSpec, SearchTarget),
    /// Publish a message. Unlike a read, the command is never logged with a later write. Its index
    /// is `None` while it waits for a subscription (`replica/publish.rs`).
    Publish(CoreSpec),
    /// WATCH: store the preconditions in the session.
    Watch,
    /// SYNC: start a dump (`replica/snapshot/rdb_stream.rs`).
    Dump,
}

impl ReadRoute {
    /// Returns the command's table entry, unless the command is node-local.
    pub(crate) const fn spec(self) -> Option<CoreSpec> {
        match self {
            Self::Command(spec, _)
            | Self::Script(spec)
            | Self::Search(spec, _)
            | Self::Publish(spec) => Some(spec),
            Self::Watch | Self::Dump => None,
        }
    }
}

/// The keys that a search covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchTarget {
    /// All keys of a cluster without shards.
    Cluster,
    /// The keys of all shards, whose parts this node collects (`event_loop/shard/search.rs`).
    AllShards,
    /// The keys of this shard, as one of those parts.
    ThisShard,
}

/// A read that waits for its read index, for earlier commands of its connection, or for a tick.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) route: ReadRoute,
    pub(crate) command: PackedCommands,
    pub(crate) settings: CallSettings,
    /// The login under which the read was sent. The connection may have logged in again since.
    pub(crate) login: Login,
    /// The read index, once the read round has completed.
    pub(crate) index: Cell<Option<u64>>,
    /// The tick that the read last had to wait for.
    pub(super) tick: Cell<Option<AwaitedTick>>,
}

impl WaitingRead {
    /// Copies a command into a read that has no read index yet.
    pub(crate) fn new(
        route: ReadRoute,
        argv: &[&[u8]],
        mut settings: CallSettings,
        login: Login,
    ) -> Self {
        if matches!(route, ReadRoute::Watch | ReadRoute::Dump) {
            // A stale precondition would make EXEC fail, and a stale backup could miss acknowledged
            // writes.
            settings.consistency = Consistency::Linearizable;
        }
        let (command, (index, tick)) = (PackedCommands::from_argv(argv), Default::default());
        Self { route, command, settings, login, index, tick }
    }

    /// Returns the log time of the read's first run, if it has had to wait for a tick.
    pub(crate) fn first_clock(&self) -> Option<UnixMillis> {
        self.tick.get().map(|tick| tick.clock)
    }

    pub(super) const fn is_publish(&self) -> bool {
        matches!(self.route, ReadRoute::Publish(_))
    }

    /// Returns the memory used by the read, including its entry in the read round.
    pub(super) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.command.bytes() + 64
    }
}

/// The tick that a read is waiting for. A read waits if it finds data whose expiry time has passed
/// but that has not yet been expired by a log entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct AwaitedTick {
    /// The log time to wait for.
    pub(super) stamp: UnixMillis,
    /// When the read times out.
    pub(super) deadline: Duration,
    /// The time of the read's first run. Retries use it too, so that later expirations cannot delay
    /// the read again.
    pub(super) clock: UnixMillis,
}
