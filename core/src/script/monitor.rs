//! Lets the node serve its clients while a script runs, and kill a script that runs outside the log. The node cannot change the state here.

use crate::acl::Users;
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::commands::function_stats;
use crate::state::Keyspace;
use crate::state::pubsub::Subscriber;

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
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) command: &'a [&'a [u8]],
}

impl<'a> RunningScript<'a> {
    /// The ACL users.
    pub const fn users(&self) -> &'a Users {
        &self.keyspace.acl.users
    }

    /// Whether a client has subscribed to any channel or pattern in the log.
    pub fn has_subscriptions(&self, client: Subscriber) -> bool {
        !self.keyspace.pubsub.counts_of(client).is_empty()
    }

    /// Whether the code belongs to a library of functions rather than to an `EVAL` or a `SCRIPT LOAD`.
    pub fn is_function(&self) -> bool {
        let name = self.unfenced().first().copied().unwrap_or_default();
        ["FCALL", "FCALL_RO", "FUNCTION"]
            .iter()
            .any(|own| name.eq_ignore_ascii_case(own.as_bytes()))
    }

    /// The reply to `FUNCTION STATS`, for a function that has run for `duration_ms`.
    pub fn function_stats(&self, duration_ms: u64) -> Reply<'a> {
        let text = |text: &'static str| Reply::bulk(text.as_bytes());
        let running = match self.unfenced() {
            // FUNCTION LOAD and RESTORE run the code of a library, but no function.
            [command, name, ..] if !command.eq_ignore_ascii_case(b"FUNCTION") => {
                let arguments = self.command.iter().map(|argument| Reply::bulk(argument));
                Reply::Map(alloc::vec![
                    (text("name"), Reply::bulk(name)),
                    (text("command"), Reply::Array(arguments.collect())),
                    (text("duration_ms"), Reply::Int(duration_ms as i64)),
                ])
            }
            _ => Reply::Nil,
        };
        function_stats(&self.keyspace.libraries, running)
    }

    /// The command without a leading `FENCED key token`.
    fn unfenced(&self) -> &'a [&'a [u8]] {
        match self.command {
            [name, _, _, rest @ ..] if name.eq_ignore_ascii_case(b"FENCED") => rest,
            command => command,
        }
    }
}
