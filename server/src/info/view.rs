//! A read-only view of a node, for INFO, the metrics, and the commands that describe the cluster.

use std::time::Duration;

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;

use crate::config::Config;
use crate::frontend::{Access, Frontend};
use crate::replica::sandbox::LuaSandbox;
use crate::replica::{DeferredCommands, RdbSaves, Replica};

/// Shared references to the parts of a node.
#[derive(Clone, Copy)]
pub(crate) struct NodeView<'a> {
    pub(crate) front: &'a Frontend,
    pub(crate) replica: &'a Replica,
    pub(crate) deferred_commands: &'a DeferredCommands,
    pub(crate) rdb_saves: &'a RdbSaves,
    pub(crate) sandbox: &'a LuaSandbox,
}

impl<'a> NodeView<'a> {
    pub(crate) const fn config(self) -> &'a Config {
        self.front.env.config()
    }

    pub(crate) const fn machine(self) -> &'a StateMachine {
        self.replica.machine()
    }

    /// Returns the status published by the Raft driver.
    pub(crate) fn status(self) -> &'a Status {
        self.replica.status()
    }

    pub(crate) fn log_time(self) -> UnixMillis {
        self.replica.log_time(&self.front.env)
    }

    /// Returns the Unix time in microseconds.
    pub(crate) fn wall_us(self) -> u64 {
        self.front.stats.activity.wall_us(self.front.env.now())
    }

    pub(crate) fn uptime(self) -> Duration {
        self.front.env.now().saturating_sub(self.front.stats.samples().started)
    }

    /// Returns the parts that decide what a client may do.
    #[inline]
    pub(crate) fn access(self) -> Access<'a> {
        self.front.access(self.status(), self.machine())
    }

    /// Returns the number of clients that are blocked on a key, in WAIT or WAITAOF, or by CLIENT
    /// PAUSE.
    pub(super) fn blocked_count(self) -> usize {
        self.replica.blocked_count()
            + self.deferred_commands.blocked_count()
            + self.front.clients.paused_count()
    }
}
