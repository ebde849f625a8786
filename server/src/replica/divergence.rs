//! What clients get from a node whose state is disputed or has diverged (`replication/src/node/repair.rs`).
//!
//! The node goes on applying the log, so it must make sure that nothing from its state reaches a client: it refuses new commands, answers
//! the pending ones, and closes the connections that receive data without asking.

use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::Flags;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::StateHealth;

use crate::commands::Found;
use crate::errors;
use crate::event_loop::Shell;

impl<C: Clock> Shell<C> {
    /// Whether clients may see the state.
    ///
    /// # Errors
    /// The reply to a command that needs the state.
    #[inline]
    pub(crate) const fn check_state_health(&self) -> Result<(), ReplyError> {
        match self.state_health {
            StateHealth::Healthy => Ok(()),
            StateHealth::Disputed => Err(errors::STATE_DISPUTED),
            StateHealth::Diverged => Err(errors::STATE_DIVERGED),
        }
    }

    /// Refuses a command unless it needs no data. An operator ends a dispute by removing a dead voter, so `RAFT` commands still run.
    #[cold]
    pub(crate) fn admit_while_unhealthy(&mut self, found: Found) -> Result<(), ReplyError> {
        if found.flags().contains(Flags::STALE)
            || found.name().starts_with("RAFT|")
            || is_planted(Canary::DivergedNodeServes)
        {
            return Ok(());
        }
        self.figures.refused += 1;
        self.check_state_health()
    }

    /// Takes over the health that replication has published, and stops serving if the state is no longer healthy.
    #[inline]
    pub(crate) fn follow_state_health(&mut self) {
        let health = self.status.state_health();
        if std::mem::replace(&mut self.state_health, health) == StateHealth::Healthy
            && let Err(error) = self.check_state_health()
        {
            self.stop_serving(&error);
        }
    }

    #[cold]
    fn stop_serving(&mut self, error: &ReplyError) {
        let unknown = errors::reply_untrusted(self.state_health);
        self.expire_writes(Duration::MAX, error, &unknown);
        self.refuse_reads(Duration::MAX, false, &Reply::Error(error.clone()));
        self.disconnect_waiters_and_listeners(&unknown);
        self.snapshot_copies.cancel_file(); // a state that may be wrong must not replace the RDB file
        for client in self.clients.values() {
            // The transaction would be based on values that may be wrong.
            let mut session = client.session.borrow_mut();
            session.watch_refused |= !session.watched.is_empty();
            if client.dump.borrow().is_some() {
                let mut line = client.line.borrow_mut();
                line.abandon();
                line.wake();
            }
        }
    }
}
