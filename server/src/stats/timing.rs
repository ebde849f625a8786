//! Times the commands that this node answers itself. The clock is read once per command, at its end, which is where the next command of
//! the same connection begins. It is not read for a logged command, which is timed where it is applied (`replica/apply.rs`).

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;

use super::{Activity, Finished, Running, nanos};
use crate::client::packed::PackedCommands;
use crate::client::{Client, WaitingRead};
use crate::env::Env;

/// A read that could not run when it arrived, and has run now.
pub(crate) struct LateRead {
    command: Running,
    db: usize,
    /// The arguments, if the slow log or a monitor needs them.
    argv: Option<PackedCommands>,
    took: Duration,
    error: Option<ReplyError>,
}

impl Activity {
    /// Starts the timer for a run of commands from one connection.
    #[inline]
    pub(crate) fn begin_commands(&mut self, env: &Env) {
        (self.began, self.is_behind) = (env.now(), false);
    }

    /// A recent reading of the monotonic clock: when the running command began, or the logged commands before it.
    #[inline]
    pub(crate) const fn began(&self) -> Duration {
        self.began
    }

    /// Names the command that [`Self::end_command`] records.
    #[inline]
    pub(crate) const fn begin_command(&mut self, command: Running) {
        self.running = Some(command);
    }

    /// Keeps [`Self::end_command`] from recording the running command, because it finishes later.
    #[inline]
    pub(crate) const fn leave_untimed(&mut self) {
        self.running = None;
    }

    /// Restarts the timer if untimed commands have run since it was started.
    #[inline]
    pub(crate) fn catch_up(&mut self, env: &Env) {
        if std::mem::take(&mut self.is_behind) {
            self.began = env.now();
        }
    }

    /// Records the running command, unless it finishes later or was refused.
    #[inline]
    pub(crate) fn end_command(
        &mut self,
        env: &Env,
        client: &Client,
        argv: &[&[u8]],
        has_failed: bool,
    ) {
        let Some(command) = self.running.take() else {
            self.is_behind = true;
            return;
        };
        self.catch_up(env); // for a write that failed before it was proposed
        let now = env.now();
        let began = std::mem::replace(&mut self.began, now);
        if self.count(command.name, nanos(now).saturating_sub(nanos(began)), has_failed) {
            let (db, took) = (client.session.borrow().db, now.saturating_sub(began));
            let finished = Finished { command, argv, db, took, has_failed };
            self.look_closer(client, &finished, now, env.config().output_limits);
        }
    }

    /// Counts an error of the running command. If the command was refused before it began, `name` looks it up.
    pub(crate) fn note_command_error(
        &mut self,
        error: &ReplyError,
        name: impl FnOnce() -> Option<&'static str>,
    ) {
        match self.running {
            Some(_) => self.commands.note_error(error),
            None => self.refuse(name(), error),
        }
    }

    /// Records a node-local command of a transaction.
    pub(crate) fn note_local(
        &mut self,
        env: &Env,
        client: &Client,
        command: Running,
        argv: &[&[u8]],
        reply: &Reply<'_>,
    ) {
        let now = env.now();
        let took = now.saturating_sub(std::mem::replace(&mut self.began, now));
        let has_failed = matches!(reply, Reply::Error(_));
        if let Reply::Error(error) = reply {
            self.commands.note_error(error);
        }
        let db = client.session.borrow().db;
        let finished = Finished { command, argv, db, took, has_failed };
        self.finish(client, &finished, now, env.config().output_limits);
    }

    /// Measures a read that has waited. Returns `None` for WATCH, which was recorded when it arrived.
    pub(crate) fn late_read(
        &self,
        env: &Env,
        read: &WaitingRead,
        argv: &[&[u8]],
        reply: &Reply<'_>,
        began: Duration,
    ) -> Option<LateRead> {
        let spec = commands::resolve(argv).ok().filter(|_| read.purpose.is_answered())?;
        let took = env.now().saturating_sub(began);
        let argv = self.wants_words(took).then(|| read.command.clone());
        let error = if let Reply::Error(error) = reply { Some(error.clone()) } else { None };
        let command = Running { name: spec.name, flags: spec.flags };
        Some(LateRead { command, db: read.db, argv, took, error })
    }

    /// Records a read that [`Self::late_read`] has measured.
    pub(crate) fn note_late(&mut self, env: &Env, client: &Client, read: &LateRead) {
        if let Some(error) = &read.error {
            self.commands.note_error(error);
        }
        let argv = read.argv.as_ref().map_or_else(Vec::new, PackedCommands::first);
        let LateRead { command, db, took, .. } = *read;
        let finished =
            Finished { command, argv: &argv, db, took, has_failed: read.error.is_some() };
        self.finish(client, &finished, env.now(), env.config().output_limits);
    }
}
