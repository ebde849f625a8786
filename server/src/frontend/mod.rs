//! The client-facing parts of a node, and the operations that involve several of them: admitting,
//! authorizing and limiting clients. Nothing here changes the replicated state. The replica gets
//! the [`Frontend`] as an argument when it has to answer clients.

mod access;
mod admission;
mod cursors;
mod limits;

use std::rc::Rc;

use steadfast_core::entry::INTERNAL_CLIENT;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;

pub(crate) use access::{Access, log_time};
pub(crate) use admission::is_rejected;
pub(crate) use cursors::{Cursor, Cursors};

use crate::client::budget::Budget;
use crate::client::session::Session;
use crate::client::tracking_mode::TrackingMode;
use crate::client::{Client, Clients};
use crate::config::MemoryPlan;
use crate::env::Env;
use crate::lifecycle::Lifecycle;
use crate::shard::Links;
use crate::stats::Stats;
use crate::tracking::{InvalidationContext, Tracking};

/// The parts of a node that do not depend on the replica. Each part keeps its own state private.
pub(crate) struct Frontend {
    pub(crate) env: Env,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) clients: Clients,
    pub(crate) stats: Stats,
    pub(crate) tracking: Tracking,
    pub(crate) cursors: Cursors,
    /// The links to the other shards, if this node is part of a shard.
    pub(crate) links: Option<Rc<Links>>,
}

impl Frontend {
    pub(crate) fn new(env: Env, node: u64) -> Self {
        let client_bytes = env.config().memory_plan().map(MemoryPlan::client_bytes);
        let budget =
            Budget::new(client_bytes, env.config().data_limit_bytes(), env.process().can_spill());
        let (clients, stats) = (Clients::new(node, budget), Stats::new(&env));
        Self {
            env,
            lifecycle: Lifecycle::default(),
            clients,
            stats,
            tracking: Tracking::default(),
            cursors: Cursors::default(),
            links: None,
        }
    }

    /// Returns what is needed to admit and to authorize clients.
    #[inline]
    pub(crate) fn access<'a>(&'a self, status: &'a Status, state: &'a StateMachine) -> Access<'a> {
        let Self { env, lifecycle, clients, stats, .. } = self;
        Access { env, lifecycle, clients, status, state, acl_log: Some(&stats.acl_log) }
    }

    /// Returns the original name of a command that has been renamed with `rename-command`.
    #[inline]
    pub(crate) fn real_name(&self, client: &Client, name: &[u8]) -> Option<Vec<u8>> {
        if client.id == INTERNAL_CLIENT {
            return None; // the internal client always uses the original names
        }
        self.env.config().real_name(name)
    }

    /// Returns the tracking table and the context for sending invalidation messages.
    pub(crate) fn split_tracking<'a>(
        &'a mut self,
        state: &'a StateMachine,
    ) -> (&'a mut Tracking, InvalidationContext<'a>) {
        (&mut self.tracking, InvalidationContext { env: &self.env, clients: &self.clients, state })
    }

    /// Sets the CLIENT TRACKING mode of a session. `None` turns tracking off.
    ///
    /// A queued command may run after its connection has closed. Tracking stays off in that case,
    /// because nothing would ever turn it off again.
    pub(crate) fn set_tracking(&mut self, session: &mut Session, mode: Option<TrackingMode>) {
        let mode = mode.filter(|_| self.clients.get(session.id).is_some());
        let old = std::mem::replace(&mut session.tracking, mode.map(Box::new));
        self.tracking.set_mode(session.id, old.as_deref(), session.tracking.as_deref());
        if old.is_some() {
            self.env.wake(); // the table may have to be freed
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::Config;
    use crate::os::SystemClock;

    /// CLIENT TRACKING in a transaction runs when the transaction is applied, which may be after
    /// its connection has ended.
    #[test]
    fn closed_connection_cannot_enable_tracking() {
        let mut front =
            Frontend::new(Env::new(Config::default(), Arc::new(SystemClock), Rc::new(())), 1);
        let client = front.admit_importer();
        front.set_tracking(&mut client.session.borrow_mut(), Some(TrackingMode::default()));
        assert!(front.tracking.is_on());
        front.remove_client(client.id);
        front.set_tracking(&mut client.session.borrow_mut(), Some(TrackingMode::default()));
        assert!(!front.tracking.is_on());
    }
}
