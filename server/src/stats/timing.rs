//! Times the commands that this node answers locally. The clock is read once per command: the end
//! time of one command is the start time of the connection's next command. Logged commands do not
//! read the clock here, because they are timed when they are applied (`replica/apply.rs`).

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;

use super::{Activity, FinishedCommand, RunningCommand, nanos};
use crate::client::{Client, CoreSpec};
use crate::env::Env;

impl Activity {
    /// Starts the timer for a batch of commands from one connection.
    #[inline]
    pub(crate) fn begin_commands(&mut self, env: &Env) {
        (self.began, self.is_began_stale) = (env.now(), false);
    }

    /// Returns the monotonic time at which the running command began. The value may be slightly
    /// early, because logged commands do not update it.
    #[inline]
    pub(crate) const fn began(&self) -> Duration {
        self.began
    }

    /// Sets the command that [`Self::end_command`] records.
    #[inline]
    pub(crate) const fn begin_command(&mut self, command: RunningCommand) {
        self.running = Some(command);
    }

    /// Keeps [`Self::end_command`] from recording the running command, because it finishes later.
    #[inline]
    pub(crate) const fn leave_untimed(&mut self) {
        (self.running, self.is_began_stale) = (None, true);
    }

    /// Restarts the timer if untimed commands have run since it was started.
    #[inline]
    pub(crate) fn restart_timer_if_stale(&mut self, env: &Env) {
        if std::mem::take(&mut self.is_began_stale) {
            self.began = env.now();
        }
    }

    /// Records the running command, unless it finishes later or was rejected.
    #[inline]
    pub(crate) fn end_command(
        &mut self,
        env: &Env,
        client: &Client,
        argv: &[&[u8]],
        has_failed: bool,
    ) {
        let Some(command) = self.running.take() else { return };
        self.restart_timer_if_stale(env); // for a write that failed before it was proposed
        let now = env.now();
        let began = std::mem::replace(&mut self.began, now);
        if self.count(command.name, nanos(now).saturating_sub(nanos(began)), has_failed) {
            let (db, took) = (client.session.borrow().db, now.saturating_sub(began));
            let finished = FinishedCommand { command, argv, db, took, has_failed };
            self.record_details(client, &finished, now, env.config().output_limits);
        }
    }

    /// Counts an error from the running command. If the command was rejected before it began,
    /// `name` is called to get its name.
    pub(crate) fn record_command_error(
        &mut self,
        error: &ReplyError,
        name: impl FnOnce() -> Option<&'static str>,
    ) {
        if self.running.is_some() {
            return self.commands.record_error(error);
        }
        self.leave_untimed();
        self.record_rejection(name(), error);
    }

    /// Records a node-local command of a transaction.
    pub(crate) fn record_local_command(
        &mut self,
        env: &Env,
        client: &Client,
        command: RunningCommand,
        argv: &[&[u8]],
        reply: &Reply<'_>,
    ) {
        let now = env.now();
        let took = now.saturating_sub(std::mem::replace(&mut self.began, now));
        let has_failed = matches!(reply, Reply::Error(_));
        if let Reply::Error(error) = reply {
            self.commands.record_error(error);
        }
        let db = client.session.borrow().db;
        let finished = FinishedCommand { command, argv, db, took, has_failed };
        self.finish(client, &finished, now, env.config().output_limits);
    }

    /// Records a read that has just been answered, and starts the timer of the next command. `began`
    /// is a monotonic time.
    #[inline]
    pub(crate) fn record_read(
        &mut self,
        env: &Env,
        client: &Client,
        (spec, argv, db): (CoreSpec, &[&[u8]], usize),
        began: Duration,
        error: Option<&ReplyError>,
    ) {
        let (now, has_failed) = (env.now(), error.is_some());
        self.began = now;
        if let Some(error) = error {
            self.commands.record_error(error);
        }
        if self.count(spec.name, nanos(now).saturating_sub(nanos(began)), has_failed) {
            let command = RunningCommand { name: spec.name, flags: spec.flags };
            let took = now.saturating_sub(began);
            let finished = FinishedCommand { command, argv, db, took, has_failed };
            self.record_details(client, &finished, now, env.config().output_limits);
        }
    }
}
