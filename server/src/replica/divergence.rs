//! Stops serving clients while this node's state is disputed or has diverged
//! (`replication/src/node/repair.rs`).
//!
//! The node keeps applying the log, but no data from its state may reach a client. It rejects new
//! commands, fails pending ones, and closes connections that receive push messages.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_replication::types::StateHealth;

use super::Replica;
use super::blocked::is_cleanup;
use crate::errors;
use crate::frontend::Frontend;

impl Replica {
    /// Returns whether the state agrees with the other nodes.
    pub(crate) const fn health(&self) -> StateHealth {
        self.health
    }

    /// Checks that the state may be served to clients.
    ///
    /// # Errors
    /// Returns the error reply for commands that need the state.
    #[inline]
    pub(crate) const fn check_health(&self) -> Result<(), ReplyError> {
        match self.health {
            StateHealth::Healthy => Ok(()),
            StateHealth::Disputed | StateHealth::Diverged => Err(errors::LOADING),
        }
    }

    /// Reads the health published by the Raft driver, and stops serving if the state is no longer
    /// healthy.
    #[inline]
    pub(crate) fn update_health(&mut self, front: &mut Frontend) {
        let health = self.status().state_health();
        if std::mem::replace(&mut self.health, health) == StateHealth::Healthy
            && let Err(error) = self.check_health()
        {
            self.stop_serving(front, &error);
        }
    }

    #[cold]
    fn stop_serving(&mut self, front: &mut Frontend, error: &ReplyError) {
        self.expire_unsent_writes(front, Duration::MAX, Some(error));
        self.reads.reject_overdue(front, Duration::MAX, Some(error));
        for to in self.proposals.owners().filter(|to| !is_cleanup(to.ticket)) {
            to.client.replies.borrow_mut().drop_replies_from(to.ticket);
        }
        self.blocked.close_all();
        // a possibly corrupt state must not overwrite the RDB file
        self.snapshots.cancel_file_copy();
        for client in front.clients.iter() {
            // Messages, cached values and a transaction would be based on a state that may be wrong.
            let session = client.session.borrow();
            if client.is_replicated_subscriber()
                || session.tracking.is_some()
                || session.transaction.watched_count() > 0
            {
                client.replies.borrow_mut().mute_and_close();
            }
            if client.is_dumping() {
                client.disconnect();
            }
        }
    }
}
