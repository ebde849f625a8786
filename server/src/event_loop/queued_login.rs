//! `AUTH` and `HELLO` inside a transaction. They run on this node after the log has applied the other commands, all under the user that
//! sent `EXEC`. Redis also checks each command against the user that is logged in when it runs, so that check is made ahead here.

use steadfast_core::acl::{Asked, DEFAULT, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;

use super::EventLoop;
use crate::client::session::Session;
use crate::commands::{Found, Login, authenticate, say_hello};
use crate::config::Config;
use crate::info::NodeView;

/// Follows who will be logged in at each command of a transaction.
pub(super) struct QueuedLogin {
    /// A scratch session, which is authenticated once a queued command has logged in.
    session: Session,
}

impl QueuedLogin {
    /// Starts before the first queued command of `session`.
    pub(super) fn new(session: &Session) -> Self {
        Self { session: Session::new(session.id, session.ends.clone(), false, 0) }
    }

    /// Takes the next queued command.
    ///
    /// # Errors
    /// An earlier command logs in as a user who may not run this one.
    pub(super) fn admit(
        &mut self,
        event_loop: &EventLoop,
        found: Found,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        // A login that fails changes nothing, and gets its error when it runs.
        match found.name() {
            "AUTH" => drop(authenticate(&mut self.session, &mut DryRun(event_loop.view()), argv)),
            "HELLO" => drop(say_hello(&mut self.session, &mut DryRun(event_loop.view()), argv)),
            _ if self.session.authenticated => {
                let user = self.session.user.as_deref().unwrap_or(DEFAULT);
                event_loop.check(user, &found.asked(argv)).map_err(Asked::refusal_in_exec)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks a password without logging a failure.
struct DryRun<'a>(NodeView<'a>);

impl Login for DryRun<'_> {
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

    fn note_wrong_password(&mut self, _: &Session, _: &[u8]) {}
}
