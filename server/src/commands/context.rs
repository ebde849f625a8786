//! The parts of a node that a node-local command may use.

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;

use crate::client::Client;
use crate::client::session::Session;
use crate::config::Config;
use crate::frontend::Frontend;
use crate::info::NodeView;
use crate::ports::Reconfigure;
use crate::replica::sandbox::LuaSandbox;
use crate::replica::{DeferredCommands, RdbSaves, Replica, Startup};

/// The node state that a handler receives in addition to the client's session. A handler can change
/// the replicated state only by proposing a request.
pub struct Context<'a> {
    pub(crate) front: &'a mut Frontend,
    pub(crate) replica: &'a mut Replica,
    pub(crate) startup: &'a mut Startup,
    pub(crate) rdb_saves: &'a mut RdbSaves,
    pub(crate) listeners: &'a mut dyn Reconfigure,
    pub(crate) waits: &'a DeferredCommands,
    pub(crate) sandbox: &'a LuaSandbox,
    /// Set by a handler that closes the caller's connection.
    pub(crate) closing: Option<Closing>,
}

/// How a command closes its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closing {
    AfterReply,
    WithoutReply,
}

/// Sends the reply of a node-local command, and closes the connection if the command does that.
pub(crate) fn send_local_reply(client: &Client, reply: &Reply<'_>, closing: Option<Closing>) {
    let protocol = client.session.borrow().reply_protocol(); // HELLO replies in the new protocol
    let mut replies = client.replies.borrow_mut();
    if closing != Some(Closing::WithoutReply) {
        replies.reply(protocol, reply);
    }
    if closing.is_some() {
        replies.close_after_replies();
    }
}

impl Context<'_> {
    pub(super) const fn view(&self) -> NodeView<'_> {
        NodeView {
            front: self.front,
            replica: self.replica,
            deferred_commands: self.waits,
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

    /// Returns the status that the Raft driver publishes.
    pub(super) fn status(&self) -> &Status {
        self.replica.status()
    }

    /// Starts or stops MONITOR for a session. Does nothing if the client is gone, because a queued
    /// command may run after its connection has closed.
    pub(super) fn set_monitor(&mut self, session: &Session, enabled: bool) {
        if let Some(client) = self.front.clients.get(session.id) {
            self.front.stats.activity.set_monitor(client, enabled);
        }
    }

    /// Records that CONFIG REWRITE or ACL SAVE has written a file.
    pub(super) fn record_file_saved(&mut self) {
        self.startup.record_files_synchronized(self.replica, self.front);
    }
}
