//! The parts of a node that a node-local command may use.

use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;

use crate::client::session::Session;
use crate::config::Config;
use crate::frontend::Frontend;
use crate::info::NodeView;
use crate::ports::Reconfigure;
use crate::replica::sandbox::LuaSurroundings;
use crate::replica::{RdbSaves, Replica, Startup, Waits};

/// What a handler gets besides the session of its client. It cannot change the replicated state other than by proposing a request.
pub struct Context<'a> {
    pub(crate) front: &'a mut Frontend,
    pub(crate) replica: &'a mut Replica,
    pub(crate) startup: &'a mut Startup,
    pub(crate) rdb_saves: &'a mut RdbSaves,
    pub(crate) listeners: &'a mut dyn Reconfigure,
    pub(crate) waits: &'a Waits,
    pub(crate) sandbox: &'a LuaSurroundings,
}

impl Context<'_> {
    pub(super) const fn view(&self) -> NodeView<'_> {
        NodeView {
            front: self.front,
            replica: self.replica,
            waits: self.waits,
            rdb_saves: self.rdb_saves,
            sandbox: self.sandbox,
        }
    }

    pub(super) const fn config(&self) -> &Config {
        self.front.env.config()
    }

    pub(super) const fn machine(&self) -> &StateMachine {
        self.replica.machine()
    }

    /// What the Raft driver publishes.
    pub(super) fn status(&self) -> &Status {
        self.replica.status()
    }

    /// A client's line of CLIENT LIST.
    pub(super) fn describe_client(&self, session: &Session) -> String {
        self.front.describe_client(self.machine(), session)
    }

    /// Begins or ends MONITOR for a session. A queued command may run after its connection has ended.
    pub(super) fn set_monitor(&mut self, session: &Session, begins: bool) {
        if let Some(client) = self.front.clients.get(session.id) {
            self.front.stats.activity.monitor(client, begins);
        }
    }

    /// Records that CONFIG REWRITE or ACL SAVE has written a file.
    pub(super) fn note_file_saved(&mut self) {
        self.startup.note_files_synchronized(self.replica, self.front, true);
    }
}
