//! Where commands are watched that this node answers by itself: how long each took, whether it failed, and who wants to see it. What goes
//! through the log is watched where it is applied (`replica/apply.rs`).

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_replication::ports::Clock;

use super::{Finished, Running, nanos};
use crate::client::packed::PackedCommands;
use crate::client::{Client, WaitingRead};
use crate::commands::known_name;
use crate::event_loop::Shell;
use crate::ports::Process;

/// A read that could not run when it came, and has run now.
pub(crate) struct LateRead {
    command: Running,
    db: usize,
    argv: PackedCommands,
    took: Duration,
    error: Option<ReplyError>,
}

impl<C: Clock> Shell<C> {
    /// This is the process that the node runs in.
    pub(crate) fn begin_as(&mut self, process: Rc<dyn Process>) {
        self.activity.startup_bytes = process.usage().resident_bytes;
        self.process = process;
    }

    /// Commands of a connection run now, one behind the other.
    pub(crate) fn begin_commands(&mut self) {
        self.end_rest();
        self.activity.began = self.clock.monotonic();
        self.activity.is_behind = false;
    }

    /// Runs one, or sends it on. The clock is read once, where it ends: there the next one begins. It is not read for what is timed where
    /// it is applied, but before what comes next and is not.
    #[inline]
    pub(crate) fn run_command(&mut self, client: &Rc<Client>, argv: &[&[u8]]) {
        self.dispatch(client, argv);
        let has_failed = client.line.borrow().error.is_some();
        if has_failed {
            self.note_error(client, argv);
        }
        let Some(command) = self.activity.running.take() else {
            self.activity.is_behind = true;
            return;
        };
        self.catch_up(); // it was refused before it went anywhere
        let now = self.clock.monotonic();
        let began = std::mem::replace(&mut self.activity.began, now);
        if self.activity.count(command.name, nanos(now).saturating_sub(nanos(began)), has_failed) {
            let (db, took) = (client.session.borrow().db, now.saturating_sub(began));
            let finished = Finished { command, argv, db, took, has_failed };
            self.activity.look_closer(client, &finished, now, self.config.output_limits);
        }
    }

    /// A command begins that is timed here.
    pub(crate) fn catch_up(&mut self) {
        if std::mem::take(&mut self.activity.is_behind) {
            self.activity.began = self.clock.monotonic();
        }
    }

    /// A command was refused, or has failed.
    #[cold]
    fn note_error(&mut self, client: &Client, argv: &[&[u8]]) {
        let Some(error) = client.line.borrow_mut().error.take() else { return };
        match self.activity.running {
            Some(_) => self.activity.commands.note_error(&error),
            None => self.activity.refuse(known_name(argv), &error),
        }
    }

    /// The same of a command of a transaction that the log has no part in.
    pub(crate) fn note_local(
        &mut self,
        client: &Client,
        command: Running,
        argv: &[&[u8]],
        reply: &Reply<'_>,
    ) {
        let now = self.clock.monotonic();
        let took = now.saturating_sub(std::mem::replace(&mut self.activity.began, now));
        let has_failed = matches!(reply, Reply::Error(_));
        if let Reply::Error(error) = reply {
            self.activity.commands.note_error(error);
        }
        let db = client.session.borrow().db;
        let finished = Finished { command, argv, db, took, has_failed };
        self.activity.finish(client, &finished, now, self.config.output_limits);
    }

    /// What there is to note of a read that has waited; nothing of a WATCH, which counted when it came.
    pub(crate) fn late_read(
        &self,
        read: &WaitingRead,
        argv: &[&[u8]],
        reply: &Reply<'_>,
        began: Duration,
    ) -> Option<LateRead> {
        let spec = commands::resolve(argv).ok().filter(|_| read.purpose.is_answered())?;
        let took = self.clock.monotonic().saturating_sub(began);
        let argv = if self.activity.wants_words(took) {
            read.command.clone()
        } else {
            PackedCommands::default()
        };
        let error = if let Reply::Error(error) = reply { Some(error.clone()) } else { None };
        let command = Running { name: spec.name, flags: spec.flags };
        Some(LateRead { command, db: read.db, argv, took, error })
    }

    /// Notes it.
    pub(crate) fn note_late(&mut self, client: &Client, read: &LateRead) {
        if let Some(error) = &read.error {
            self.activity.commands.note_error(error);
        }
        let argv = read.argv.first();
        let LateRead { command, db, took, .. } = *read;
        let finished =
            Finished { command, argv: &argv, db, took, has_failed: read.error.is_some() };
        self.activity.finish(client, &finished, self.clock.monotonic(), self.config.output_limits);
    }

    /// Looks at what is known by looks.
    pub(crate) fn look_at_activity(&mut self, now: Duration) {
        let (activity, status) = (&mut self.activity, &self.status);
        let traffic = Rc::clone(&activity.traffic);
        let counts = [self.figures.commands_received, traffic.received.get(), traffic.sent.get()];
        activity.rates.iter_mut().zip(counts).for_each(|(rate, count)| rate.look(count, now));
        activity.peak_bytes = activity.peak_bytes.max(self.machine.used_bytes());
        let synced = self.process.take_longest_sync();
        self.figures.note_sync(synced);
        activity.note_event("aof-fsync-always", synced, now);
        let is_saving = self.snapshot.is_some() || status.is_saving();
        activity.saves.look(is_saving, status.last_save_ms(), now);
    }
}
