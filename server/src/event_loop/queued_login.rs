//! `AUTH` and `HELLO` inside a transaction. They run on this node after the log has applied the other commands, all under the user that
//! sent `EXEC`. Redis also checks each command against the user that is logged in when it runs, so that check is made ahead here.

use steadfast_core::acl::{Asked, DEFAULT, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_replication::ports::Clock;

use super::Shell;
use crate::client::session::Session;
use crate::commands::{Found, Login, NodeFacts, authenticate, say_hello};
use crate::config::Config;

/// Follows who will be logged in at each command of a transaction.
pub(crate) struct QueuedLogin {
    /// A scratch session, which is authenticated once a queued command has logged in.
    session: Session,
}

impl QueuedLogin {
    /// Starts before the first queued command of `session`.
    pub(crate) fn new(session: &Session) -> Self {
        Self { session: Session::new(session.id, session.ends.clone(), false, 0) }
    }

    /// Takes the next queued command.
    ///
    /// # Errors
    /// An earlier command logs in as a user who may not run this one.
    pub(crate) fn admit<C: Clock>(
        &mut self,
        shell: &Shell<C>,
        found: Found,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        // A login that fails changes nothing, and gets its error when it runs.
        match found.name() {
            "AUTH" => drop(authenticate(&mut self.session, &mut DryRun(shell), argv)),
            "HELLO" => drop(say_hello(&mut self.session, &mut DryRun(shell), argv)),
            _ if self.session.authenticated => {
                let user = self.session.user.as_deref().unwrap_or(DEFAULT);
                shell.check(user, &found.asked(argv)).map_err(Asked::refusal_in_exec)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks a password without logging a failure.
struct DryRun<'a>(&'a (dyn NodeFacts + 'a));

impl Login for DryRun<'_> {
    fn config(&self) -> &Config {
        Login::config(self.0)
    }

    fn users(&self) -> &Users {
        self.0.users()
    }

    fn log_time(&self) -> UnixMillis {
        Login::log_time(self.0)
    }

    fn is_replica(&self) -> bool {
        Login::is_replica(self.0)
    }

    fn check_serving(&self) -> Result<(), ReplyError> {
        self.0.check_serving()
    }

    fn note_wrong_password(&mut self, _: &Session, _: &[u8]) {}
}
