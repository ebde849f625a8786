//! Lets the node serve its clients while a script runs, and kill a script that runs outside the log. The node cannot change the state here.

use super::Handler;
use crate::acl::Users;
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::script::ScriptEngine;
use crate::spec::{CommandSpec, Flags, Keys, Table};
use crate::state::State;
use crate::state::pubsub::Subscriber;

/// What the machine needs of its surroundings while it applies: an interpreter, and a net under panics.
pub trait Surroundings {
    /// Runs `work` with the interpreter and a monitor; answers false if it panicked. With it a panic of one command becomes that command's
    /// error reply, after its writes were undone, instead of a crash loop of every replica (`std::panic::catch_unwind`).
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool;
}

/// Gets control at the metering points of a script.
pub trait ScriptMonitor {
    /// Called about every half millisecond of a script's work.
    ///
    /// # Errors
    /// The error with which the script is to end. The core ignores it for a script that every replica runs.
    fn poll(&mut self, script: &RunningScript<'_>) -> Result<()>;
}

/// The monitor of a program without clients.
impl ScriptMonitor for () {
    fn poll(&mut self, _: &RunningScript<'_>) -> Result<()> {
        Ok(())
    }
}

/// What a [`ScriptMonitor`] may know about the script that is running.
#[derive(Clone, Copy)]
pub struct RunningScript<'a> {
    pub(super) state: &'a State,
    pub(super) table: &'static Table<Handler>,
    pub(super) command: &'a [&'a [u8]],
}

impl<'a> RunningScript<'a> {
    /// The ACL users.
    pub const fn users(&self) -> &'a Users {
        &self.state.replicated().users
    }

    /// Whether a client has subscribed to any channel or pattern in the log.
    pub fn has_subscriptions(&self, client: Subscriber) -> bool {
        !self.state.subscriptions.counts_of(client).is_empty()
    }

    /// Whether the code belongs to a library of functions rather than to an `EVAL` or a `SCRIPT LOAD`.
    pub fn is_function(&self) -> bool {
        self.unfenced().is_some_and(|(spec, _)| spec.flags.contains(Flags::RUNS_LIBRARY))
    }

    /// The reply to `FUNCTION STATS`, for a function that has run for `duration_ms`.
    pub fn function_stats(&self, duration_ms: u64) -> Reply<'a> {
        let text = |text: &'static str| Reply::bulk(text.as_bytes());
        let running = match self.unfenced() {
            // FUNCTION LOAD and RESTORE run the code of a library, but no function.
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

    /// The entry and the argv of the command, without a leading `FENCED key token`.
    fn unfenced(&self) -> Option<(&'static CommandSpec<Handler>, &'a [&'a [u8]])> {
        let is_fenced = matches!(self.table.identify(self.command)?.keys, Keys::Fenced { .. });
        let argv = &self.command[if is_fenced { Keys::FENCED_AT } else { 0 }..];
        Some((self.table.identify(argv)?, argv))
    }
}
