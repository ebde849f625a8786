//! Lets the node keep serving clients while a script runs, and kill a script that runs outside the
//! log. These hooks cannot change the state.

use super::Handler;
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::entry::WatchedKey;
use crate::script::ScriptEngine;
use crate::spec::{CommandSpec, Flags, Keys, Table};
use crate::state::State;

/// The environment in which the state machine runs commands. It provides a script engine and
/// catches panics.
pub trait Sandbox {
    /// Runs `work` with the script engine and a monitor, and returns false if it panicked (see
    /// `std::panic::catch_unwind`). The caller then rolls the command back and replies with an
    /// error, so one faulty command cannot put every replica into a crash loop.
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool;
}

/// A hook that is called periodically while a script runs.
pub trait ScriptMonitor {
    /// Called roughly every half millisecond while a script runs.
    ///
    /// # Errors
    /// Returning an error aborts the script with that error. The error is ignored if the script
    /// runs on every replica.
    fn poll(&mut self, script: &RunningScript<'_>) -> Result<()>;
}

/// A no-op monitor, for programs that have no clients.
impl ScriptMonitor for () {
    fn poll(&mut self, _: &RunningScript<'_>) -> Result<()> {
        Ok(())
    }
}

/// The information about a running script that is available to a [`ScriptMonitor`].
#[derive(Clone, Copy)]
pub struct RunningScript<'a> {
    pub(super) state: &'a State,
    pub(super) table: &'static Table<Handler>,
    pub(super) command: &'a [&'a [u8]],
}

impl<'a> RunningScript<'a> {
    /// Returns the state, which includes the changes that the script has made so far.
    pub const fn state(&self) -> &'a State {
        self.state
    }

    /// Returns whether the running code belongs to a function library, rather than to a script from
    /// `EVAL` or `SCRIPT LOAD`.
    pub fn is_function(&self) -> bool {
        self.unfenced().is_some_and(|(spec, _)| spec.flags.contains(Flags::RUNS_LIBRARY))
    }

    /// Serves WATCH: returns a precondition that fails if the running request or a later one changes
    /// the key.
    pub fn watch(&self, db: usize, key: &[u8]) -> WatchedKey {
        let present = self.state.keyspace.live(db, key, self.state.stamp.time.0).is_some();
        let revision = self.state.committed_revision();
        WatchedKey { db: db as u16, present, revision, key: key.to_vec() }
    }

    /// The reply to `FUNCTION STATS`, for a function that has run for `duration_ms`.
    pub fn function_stats(&self, duration_ms: u64) -> Reply<'a> {
        let text = |text: &'static str| Reply::bulk(text.as_bytes());
        let running = match self.unfenced() {
            // FUNCTION LOAD and RESTORE run a library's top-level code, but do not call a function.
            Some((CommandSpec { handler: Handler::Script { .. }, .. }, [_, name, ..])) => {
                let arguments = self.command.iter().map(|argument| Reply::bulk(argument));
                Reply::Map(alloc::vec![
                    (text("name"), Reply::bulk(name)),
                    (text("command"), Reply::Array(arguments.collect())),
                    (text("duration_ms"), Reply::Int(duration_ms as i64)),
                ])
            }
            _ => Reply::Nil,
        };
        self.state.libraries.stats_reply(running)
    }

    /// Returns the command's spec and argv, with any leading `FENCED key token` stripped.
    fn unfenced(&self) -> Option<(&'static CommandSpec<Handler>, &'a [&'a [u8]])> {
        let is_fenced = matches!(self.table.identify(self.command)?.keys, Keys::Fenced { .. });
        let argv = &self.command[if is_fenced { Keys::FENCED_AT } else { 0 }..];
        Some((self.table.identify(argv)?, argv))
    }
}
