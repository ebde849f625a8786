//! Runs a command's handler, along with the memory accounting, key tracking and notifications that
//! all commands share.

use super::written_keys::FinishedCommand;
use super::{BlockHandler, Blocking, Handler, Txn};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, Flags, KeyFlags, Keys};
use crate::state::load::{KeyId, LaterWrite, RecordedWrite};
use crate::state::notify::{EventClass, check_notification_work};
use crate::types::value::TypeName;

/// The maximum reply size for a read that goes through the log. The size is limited because the
/// reply has to be copied.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// The error for a reply that is too large to copy. Replies are copied in scripts, in transactions,
/// and for reads that are logged together with a later write.
const REPLY_TOO_LONG: ReplyError = ReplyError::from_static(
    "ERR the reply is too large for a read that goes through the log. Read less at a time, or \
     send the read separately from writes",
);

impl Txn<'_> {
    /// Runs one command, allowing it to block. `is_top_level` is false in a transaction.
    #[inline]
    pub(crate) fn run_blocking(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        is_top_level: bool,
    ) -> Result<Blocking> {
        self.is_top_level = is_top_level;
        self.track_reads(spec, argv);
        match spec.handler {
            Handler::Block { run, .. } => {
                if self.settings().events().is_on() {
                    self.check_notification_work(spec, argv)?;
                }
                self.run_charged(spec, argv, |txn| txn.block(spec, run, argv))
            }
            _ => self.run(spec, argv).map(Blocking::Done),
        }
    }

    fn block(
        &mut self,
        spec: &CommandSpec<Handler>,
        run: BlockHandler,
        argv: &[&[u8]],
    ) -> Result<Blocking> {
        self.view().count_read_keys(spec, argv);
        let outcome = run(self, Args::new(argv))?;
        if let Handler::Block { kind: TypeName::List | TypeName::Zset, .. } = spec.handler {
            self.record_queues(spec.keys.extract(argv));
        }
        if self.state.local.writes.is_on() {
            self.record_writes(spec, argv, None);
        }
        Ok(outcome)
    }

    /// Runs one command without allowing it to block.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and its arguments and result are large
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
        if self.settings().notifies_misses() && !self.is_local() {
            self.notify_misses(spec, argv);
        }
        let after_misses = self.state.mark();
        let outcome = self.run_charged(spec, argv, |txn| txn.handle(spec, handler, argv));
        // Exceeding the budget does not count as a rejection. Read budgets differ between replicas,
        // but all replicas must publish the same notifications.
        let is_rejected = || outcome.is_err() && !self.state.budget().is_exceeded();
        if after_misses != mark && is_rejected() && self.state.mark() == after_misses {
            // the command failed before it looked up its keys, so undo the `keymiss` events
            self.state.roll_back(mark);
        }
        outcome
    }

    fn handle(
        &mut self,
        spec: &CommandSpec<Handler>,
        handler: Handler,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>> {
        match handler {
            Handler::Read(read) => {
                let reply = read(&self.view().counting_lookups(true), Args::new(argv))?;
                if reply.bytes() > REPLY_BYTES_MAX {
                    return Err(REPLY_TOO_LONG);
                }
                Ok(self.state.budget().to_owned_reply(reply))
            }
            Handler::Write(write)
            | Handler::ReadOrWrite { write, .. }
            | Handler::Script { write, .. }
            | Handler::WriteUnlessNoOp { write, .. } => {
                self.view().count_read_keys(spec, argv);
                let outcome = write(self, Args::new(argv));
                if self.state.local.writes.is_on() {
                    self.record_outcome(spec, argv, outcome.as_ref().ok());
                }
                outcome
            }
            // A command cannot block inside a script or a transaction.
            Handler::Block { run, empty_reply, .. } => Ok(match self.block(spec, run, argv)? {
                Blocking::Done(reply) => reply,
                Blocking::Wait(_) => empty_reply.reply(),
            }),
        }
    }

    /// Records a write for an undo. `reply` is `None` if it has failed.
    #[cold]
    fn record_outcome(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        reply: Option<&Reply<'_>>,
    ) {
        match (spec.keys, spec.handler, reply) {
            (Keys::Fenced { .. }, ..) => self.record_missing_keys(&mut core::iter::once(argv[1])),
            (_, _, None) => {}
            (_, Handler::Script { .. }, _) => {
                self.record_missing_keys(&mut spec.keys.extract(argv));
            }
            _ => self.record_writes(spec, argv, reply),
        }
    }

    #[cold]
    fn record_writes(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        reply: Option<&Reply<'_>>,
    ) {
        let (db, now_ms) = (self.db, self.state.stamp.wall_ms());
        FinishedCommand { spec, argv, db, now_ms, reply }.record(&mut self.state.local.writes);
    }

    /// Records for an undo which of `keys` a script has looked for in vain.
    #[cold]
    pub(super) fn record_missing_keys(&mut self, keys: &mut dyn Iterator<Item = &[u8]>) {
        for key in keys {
            if !self.is_local() && self.state.keyspace.live(self.db, key, self.now.0).is_none() {
                let key = KeyId::new(self.db as u64, key);
                self.state.local.writes.push(RecordedWrite::Key(key, LaterWrite::Read.into()));
            }
        }
    }

    /// Records the keys of a read for client-side caching.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and usually only tests a flag
    pub(super) fn track_reads(&mut self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
        if self.state.local.tracking.is_enabled() && !spec.handler.is_write() {
            spec.keys.extract(argv).for_each(|key| self.state.local.tracking.read(key));
        }
    }

    /// Checks that the notifications for a command's keys would stay within the work limit. Called
    /// before the command runs.
    #[cold]
    fn check_notification_work(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Result<()> {
        if !spec.handler.is_write() && !self.settings().notifies_misses() {
            return Ok(());
        }
        check_notification_work(self.state, || spec.keys.extract(argv))
    }

    /// Sends a `keymiss` event for each missing key that a command is about to read. No events are
    /// sent for keys that SORT looks up through its patterns.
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
                self.notify(EventClass::Missed, "keymiss", argv[at]);
            }
        }
    }
}
