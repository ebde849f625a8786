//! What clients get from a node whose state is disputed or has diverged (`replication/src/node/repair.rs`).
//!
//! The node goes on applying the log, so it must make sure that nothing from its state reaches a client: it refuses new commands, answers
//! the pending ones, and closes the connections that receive data without asking.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_replication::types::StateHealth;

use super::Replica;
use crate::errors;
use crate::frontend::Frontend;

impl Replica {
    /// Whether the state agrees with that of the other nodes.
    pub(crate) const fn health(&self) -> StateHealth {
        self.health
    }

    /// Whether clients may see the state.
    ///
    /// # Errors
    /// The reply to a command that needs the state.
    #[inline]
    pub(crate) const fn check_health(&self) -> Result<(), ReplyError> {
        match self.health {
            StateHealth::Healthy => Ok(()),
            StateHealth::Disputed => Err(errors::STATE_DISPUTED),
            StateHealth::Diverged => Err(errors::STATE_DIVERGED),
        }
    }

    /// Takes over the health that replication has published, and stops serving if the state is no longer healthy.
    #[inline]
    pub(crate) fn follow_state_health(&mut self, front: &mut Frontend) {
        let health = self.status().state_health();
        if std::mem::replace(&mut self.health, health) == StateHealth::Healthy
            && let Err(error) = self.check_health()
        {
            self.stop_serving(front, &error);
        }
    }

    #[cold]
    fn stop_serving(&mut self, front: &mut Frontend, error: &ReplyError) {
        let unknown = errors::reply_untrusted(self.health);
        self.expire_writes(front, Duration::MAX, error, &unknown);
        self.reads.refuse_overdue(front, Duration::MAX, &Reply::Error(error.clone()));
        self.blocked.disconnect_all(&front.clients, &unknown);
        self.snapshots.cancel_file_copy(); // a state that may be wrong must not replace the RDB file
        for client in front.clients.iter() {
            // The transaction would be based on values that may be wrong.
            let mut session = client.session.borrow_mut();
            session.watch_refused |= !session.watched.is_empty();
            if client.is_dumping() {
                client.disconnect();
            }
        }
    }
}
