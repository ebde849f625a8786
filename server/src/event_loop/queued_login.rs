//! Handles `AUTH` and `HELLO` inside a transaction. They run on this node after the state machine
//! has applied the other commands. Those commands all run as the user that sent `EXEC`. Redis,
//! however, also checks each command against whichever user is logged in at that point in the
//! transaction. This module performs that check in advance.

use steadfast_core::acl::AclContext;
use steadfast_core::base::error::ReplyError;

use crate::client::login::Login;
use crate::client::session::Session;
use crate::commands::{ResolvedCommand, authenticate, run_hello};
use crate::frontend::Access;

/// Tracks which user will be logged in at each command of a transaction.
pub(super) struct QueuedLogin {
    /// A scratch session, which is authenticated once a queued command has logged in.
    session: Session,
}

impl QueuedLogin {
    /// Creates the tracker for the transaction queued in `session`.
    pub(super) fn new(session: &Session) -> Self {
        Self { session: Session::new(session.id, session.endpoints.clone(), Login::default(), 0) }
    }

    /// Processes the next queued command.
    ///
    /// # Errors
    /// Fails if an earlier command logs in as a user that is not allowed to run this command.
    pub(super) fn admit(
        &mut self,
        access: Access<'_>,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let access = Access { acl_log: None, ..access };
        // A failed login changes nothing. Its error is reported when the command actually runs.
        match found.name() {
            "AUTH" => drop(authenticate(&mut self.session, access, argv)),
            "HELLO" => drop(run_hello(&mut self.session, access, argv)),
            _ if self.session.login.is_authenticated() => {
                access.authorize(&self.session, &found.acl_request(argv), AclContext::Multi)?;
            }
            _ => {}
        }
        Ok(())
    }
}
