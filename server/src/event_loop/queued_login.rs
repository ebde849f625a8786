//! Handles `AUTH` and `HELLO` inside a transaction. They run on this node after the state machine
//! has applied the other commands. Those commands all run as the user that sent `EXEC`. Redis,
//! however, also checks each command against whichever user is logged in at that point in the
//! transaction. This module performs that check in advance.

use steadfast_core::acl::{AclRequest, DEFAULT, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;

use super::EventLoop;
use crate::client::session::Session;
use crate::commands::{AuthContext, ResolvedCommand, authenticate, run_hello};
use crate::config::Config;
use crate::info::NodeView;

/// Tracks which user will be logged in at each command of a transaction.
pub(super) struct QueuedLogin {
    /// A scratch session, which is authenticated once a queued command has logged in.
    session: Session,
}

impl QueuedLogin {
    /// Creates the tracker for the transaction queued in `session`.
    pub(super) fn new(session: &Session) -> Self {
        Self { session: Session::new(session.id, session.endpoints.clone(), false, 0) }
    }

    /// Processes the next queued command.
    ///
    /// # Errors
    /// Fails if an earlier command logs in as a user that is not allowed to run this command.
    pub(super) fn admit(
        &mut self,
        event_loop: &EventLoop,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        // A failed login changes nothing. Its error is reported when the command actually runs.
        match found.name() {
            "AUTH" => drop(authenticate(&mut self.session, &mut DryRun(event_loop.view()), argv)),
            "HELLO" => drop(run_hello(&mut self.session, &mut DryRun(event_loop.view()), argv)),
            _ if self.session.authenticated => {
                let user = self.session.user.as_deref().unwrap_or(DEFAULT);
                event_loop
                    .machine()
                    .users()
                    .check(user, &found.acl_request(argv))
                    .map_err(AclRequest::error_in_exec)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// An authentication context that does not log failed attempts.
struct DryRun<'a>(NodeView<'a>);

impl AuthContext for DryRun<'_> {
    fn config(&self) -> &Config {
        self.0.config()
    }

    fn users(&self) -> &Users {
        self.0.machine().users()
    }

    fn log_time(&self) -> UnixMillis {
        self.0.log_time()
    }

    fn is_replica(&self) -> bool {
        self.0.is_replica()
    }

    fn check_serving(&self) -> Result<(), ReplyError> {
        self.0.check_serving()
    }

    fn record_auth_failure(&mut self, _: &Session, _: &[u8]) {}
}
