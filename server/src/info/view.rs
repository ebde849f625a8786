//! A read-only view of a node, for INFO, the metrics, and the commands that describe the cluster.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;

use super::topology;
use crate::client::session::{Connections, Session};
use crate::config::Config;
use crate::errors;
use crate::frontend::Frontend;
use crate::replica::sandbox::LuaSurroundings;
use crate::replica::{RdbSaves, Replica, Waits};

/// Shared references to the parts of a node.
#[derive(Clone, Copy)]
pub(crate) struct NodeView<'a> {
    pub(crate) front: &'a Frontend,
    pub(crate) replica: &'a Replica,
    pub(crate) waits: &'a Waits,
    pub(crate) rdb_saves: &'a RdbSaves,
    pub(crate) sandbox: &'a LuaSurroundings,
}

impl<'a> NodeView<'a> {
    pub(crate) const fn config(self) -> &'a Config {
        self.front.env.config()
    }

    pub(crate) const fn machine(self) -> &'a StateMachine {
        self.replica.machine()
    }

    /// What the Raft driver publishes.
    pub(crate) fn status(self) -> &'a Status {
        self.replica.status()
    }

    pub(crate) fn log_time(self) -> UnixMillis {
        self.replica.log_time(&self.front.env)
    }

    /// Unix time in microseconds.
    pub(crate) fn wall_us(self) -> u64 {
        self.front.stats.activity.wall_us(self.front.env.now())
    }

    pub(crate) fn uptime(self) -> Duration {
        self.front.env.now().saturating_sub(self.front.stats.samples().started)
    }

    /// Fails with `LOADING` until the node serves clients.
    pub(crate) fn check_serving(self) -> Result<(), ReplyError> {
        if self.front.lifecycle.is_serving() {
            Ok(())
        } else {
            Err(errors::loading(&self.status().waiting()))
        }
    }

    /// Whether the node reports itself as a replica.
    pub(crate) fn is_replica(self) -> bool {
        topology::is_replica(self.config(), self.status(), self.replica.node_id())
    }

    /// The number of clients that wait for a key, for disks, or for the end of a pause.
    pub(super) fn blocked_count(self) -> usize {
        self.replica.blocked_count()
            + self.waits.blocked_count()
            + self.front.clients.paused_count()
    }

    /// Totals over all connections. `caller` is the session of the running command, if there is one.
    pub(super) fn connections(self, caller: Option<&Session>) -> Connections {
        self.front.connections(self.machine(), caller)
    }
}
