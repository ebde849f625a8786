//! Runs the handler of one command, with the charges, key tracking and notifications that all commands share.

use super::{BlockHandler, Blocking, Handler, Txn};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, Flags, KeyFlags};
use crate::state::notify::Class;

/// The largest reply of a read in the log, where each node copies it.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// A reply is copied in a script, in a transaction, and where a read is logged with a later write.
const REPLY_TOO_LONG: ReplyError = ReplyError::fixed(
    "ERR the reply would be too long for the log: ask for less at once, or not together with writes",
);

impl Txn<'_> {
    /// Runs one command that may wait if it finds nothing.
    #[inline]
    pub(crate) fn run_blocking(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> Result<Blocking> {
        self.track_reads(spec, argv);
        match spec.handler {
            Handler::Block { run, .. } => {
                if self.settings().events().is_on() {
                    self.check_notification_work(spec, argv)?;
                }
                self.charged(spec, argv, |txn| txn.block(run, argv))
            }
            _ => self.run(spec, argv).map(Blocking::Done),
        }
    }

    fn block(&mut self, run: BlockHandler, argv: &[&[u8]]) -> Result<Blocking> {
        self.unheard(|txn| run(txn, Args::new(argv)))
    }

    /// What a write looks up is not told of, but for what a script calls.
    fn unheard<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        let lookups = self.state.local.stats.lookups();
        let outcome = write(self);
        let was_script = self.engine.is_some() && self.script.calls > 0;
        if !was_script {
            self.state.local.stats.forget_lookups(lookups);
        }
        outcome
    }

    /// Runs one command with this access.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every write runs it, and its arguments and result are large
    pub(super) fn run(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>> {
        let handler = spec.handler.reader(argv).map_or(spec.handler, Handler::Read);
        if self.settings().events().is_on() {
            self.check_notification_work(spec, argv)?;
        }
        let mark = self.state.mark();
        if self.settings().hears_misses() && !self.is_local() {
            self.notify_misses(spec, argv);
        }
        let told = self.state.mark();
        let outcome = self.charged(spec, argv, |txn| txn.handle(handler, argv));
        // Replicas have different budgets for reads, and must publish the same notifications.
        let is_refused = || outcome.is_err() && !self.state.budget().is_exceeded();
        if told != mark && is_refused() && self.state.mark() == told {
            self.state.roll_back(mark); // it was refused before it looked
        }
        outcome
    }

    fn handle(&mut self, handler: Handler, argv: &[&[u8]]) -> Result<Reply<'static>> {
        match handler {
            Handler::Read(read) => {
                let reply = read(&self.view(), Args::new(argv))?;
                if reply.bytes() > REPLY_BYTES_MAX {
                    return Err(REPLY_TOO_LONG);
                }
                Ok(self.state.budget().own(reply))
            }
            Handler::Write(write)
            | Handler::Either { write, .. }
            | Handler::Script { write, .. }
            | Handler::Unless { write, .. } => self.unheard(|txn| write(txn, Args::new(argv))),
            // In a script or a transaction it can't wait.
            Handler::Block { run, nothing, .. } => Ok(match self.block(run, argv)? {
                Blocking::Done(reply) => reply,
                Blocking::Wait(_) => nothing.reply(),
            }),
        }
    }

    /// Records the keys of a read for client-side caching.
    #[inline]
    pub(super) fn track_reads(&mut self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
        if self.state.tracks_keys() && !spec.handler.is_write() {
            self.state.track_reads(spec.keys.of(argv));
        }
    }

    /// Checks, before a command runs, that the notifications for its keys stay within the limit on work.
    #[cold]
    fn check_notification_work(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Result<()> {
        if !spec.handler.is_write() && !self.settings().hears_misses() {
            return Ok(());
        }
        self.state.check_notification_work(spec.keys, argv)
    }

    /// Sends a `keymiss` event for each missing key that a command is about to read. Keys that SORT finds by its patterns get none.
    #[cold]
    fn notify_misses(&mut self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
        let is_write = spec.handler.is_write();
        if spec.flags.contains(Flags::HIDES_MISSES)
            || is_write && !spec.flags.contains(Flags::NOTIFIES_MISSES)
        {
            return;
        }
        for (at, flags) in spec.keys.with_flags(argv).into_iter().flatten() {
            if (!is_write || flags.contains(KeyFlags::ACCESS)) && self.live(argv[at]).is_none() {
                self.notify(Class::Missed, "keymiss", argv[at]);
            }
        }
    }
}
