//! Serves reads from the applied state, without a log entry.

use super::local_memory::READ_TOO_LARGE;
use super::{ReadOutcome, StateMachine, WatchOutcome};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::resolve;
use crate::commands::search::results::SearchResults;
use crate::commands::search::stepped::{SearchOrigin, StepLimits, SteppedSearch};
use crate::entry::{Principal, WatchedKey};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::spec::CommandSpec;
use crate::spec::args::Args;
use crate::state::State;
use crate::txn::{Handler, NoOpHandler, ReadHandler, View, temporary_bytes};

/// A read that consists of only a command name and a key, such as GET, does not copy its arguments
/// and is not charged for them.
const UNCHARGED_ARGUMENTS_MAX: usize = 2;

/// Everything besides the command and the state that a read depends on.
#[derive(Clone, Copy, Debug)]
pub struct ReadContext<'a> {
    /// The ACL user. A search finds only the keys that this user may read.
    pub user: &'a [u8],
    /// The selected database.
    pub db: usize,
    /// The node's estimate of log time.
    pub clock: UnixMillis,
    /// The seed for random choices.
    pub seed: u64,
    /// The bytes that the read may allocate for its reply and temporary tables. A read that needs
    /// more fails with an `OOM` error.
    pub bytes_max: u64,
    /// Whether the read leaves the LRU and LFU data of its keys unchanged (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// Whether the client caches the reply (`CLIENT TRACKING`). A script then reports its keys.
    pub is_tracked: bool,
}

impl<'a> ReadContext<'a> {
    /// Returns the context of a read that has all permissions and no memory limit.
    #[inline]
    pub const fn unrestricted(db: usize, clock: UnixMillis, seed: u64) -> Self {
        let (user, bytes_max) = (Principal::INTERNAL.user, u64::MAX);
        Self { user, db, clock, seed, bytes_max, no_touch: false, is_tracked: false }
    }

    /// Starts the read, and returns what its handler sees.
    #[inline]
    pub(super) fn begin(&self, state: &'a State) -> View<'a> {
        state.local.lru.set_no_touch(self.no_touch);
        read_view(state, self.db, self.clock, self.seed).with_user(self.user)
    }
}

/// The result of one step of a search.
#[derive(Debug)]
pub enum SearchOutcome {
    /// The search needs more steps.
    Paused,
    /// The search has ended with these results.
    Done(SearchResults, SearchOrigin),
    /// The search has ended with this error reply.
    Failed(ReplyError),
    /// As in [`ReadOutcome::AwaitStamp`].
    AwaitStamp(UnixMillis),
}

impl StateMachine {
    /// Hints that these `(database, key)` pairs will be read next, in this order. Prefetches the
    /// first `PREFETCHED_KEYS_MAX` of them. Does not affect any reply.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (usize, &'k [u8])>) {
        self.state.keyspace.prefetch(PrefetchIntent::Read, keys);
    }

    /// Like [`Self::read_as`], with [`ReadContext::unrestricted`].
    #[inline]
    pub fn read(&self, db: usize, argv: &[&[u8]], clock: UnixMillis, seed: u64) -> ReadOutcome<'_> {
        self.read_as(&ReadContext::unrestricted(db, clock, seed), argv)
    }

    /// Looks up a read-only command and serves it. The caller must have checked that the user may
    /// run the command.
    #[inline]
    pub fn read_as<'a>(&'a self, context: &ReadContext<'a>, argv: &[&[u8]]) -> ReadOutcome<'a> {
        let reader = match resolve(argv) {
            Ok(spec) => spec.handler.reader(argv),
            Err(error) => return ReadOutcome::Reply(Reply::Error(error)),
        };
        let Some(read) = reader else {
            let text = "ERR internal error: a write was sent to a reader";
            return ReadOutcome::Reply(Reply::Error(ReplyError::from_static(text)));
        };
        self.read_with(context, read, argv)
    }

    /// Like [`Self::read_as`], for a command that is already resolved. `argv` must satisfy the
    /// handler's arity.
    #[inline]
    pub fn read_with<'a>(
        &'a self,
        context: &ReadContext<'a>,
        handler: ReadHandler,
        argv: &[&[u8]],
    ) -> ReadOutcome<'a> {
        let lookups = self.stats().lookups();
        let view = context.begin(&self.state).counting_lookups(true);
        let budget = view.budget();
        self.memory.begin_read(budget, context.bytes_max);
        if argv.len() > UNCHARGED_ARGUMENTS_MAX && !budget.try_reserve(temporary_bytes(argv)) {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        let reply = handler(&view, Args::new(argv)).unwrap_or_else(Reply::Error);
        if budget.is_exceeded() {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        match self.state.local.overdue() {
            Some(at) => {
                // the retry will count these lookups
                self.state.local.stats.reset_lookups(lookups);
                ReadOutcome::AwaitStamp(at)
            }
            None => ReadOutcome::Reply(reply),
        }
    }

    /// Runs one step of a command that has the flag `ALL_SHARDS`. Entries may be applied between two
    /// steps. The results equal those of [`Self::read_as`] at the time of one of the steps, usually
    /// the first. All steps must get the same command, user and clock, and `argv` must satisfy the
    /// command's arity.
    pub fn step_search(
        &self,
        search: &mut SteppedSearch,
        context: &ReadContext<'_>,
        argv: &[&[u8]],
        limits: StepLimits,
    ) -> SearchOutcome {
        let clock = context.clock.max(self.state.stamp.time);
        let view =
            ReadContext { db: 0, clock, ..*context }.begin(&self.state).counting_lookups(true);
        self.memory.begin_read(view.budget(), context.bytes_max);
        let outcome = search.step(&view, argv, limits);
        match (self.state.local.overdue(), outcome) {
            _ if view.budget().is_exceeded() => SearchOutcome::Failed(READ_TOO_LARGE),
            (Some(at), _) => SearchOutcome::AwaitStamp(at),
            (None, Ok(Some((results, origin)))) => SearchOutcome::Done(results, origin),
            (None, Ok(None)) => SearchOutcome::Paused,
            (None, Err(error)) => SearchOutcome::Failed(error),
        }
    }

    /// Returns whether `user` has begun a search of `index`, and neither has changed since.
    pub fn is_current_origin(&self, origin: &SearchOrigin, user: &[u8], index: &[u8]) -> bool {
        let now = self.state.stamp.now();
        origin.is_current(&View::new(&self.state, 0, now, now.time, 0).with_user(user), index)
    }

    /// Serves WATCH: returns the precondition to send with EXEC.
    pub fn watch(&self, db: usize, key: &[u8], clock: UnixMillis) -> WatchOutcome {
        let present = read_view(&self.state, db, clock, 0).key_info(key).is_some();
        match self.state.local.overdue() {
            Some(at) => WatchOutcome::AwaitStamp(at),
            None => WatchOutcome::Token(WatchedKey {
                db: db as u16,
                present,
                revision: self.state.revision,
                key: key.to_vec(),
            }),
        }
    }

    /// Returns the reply to a write if it is a no-op in the applied state, or `None` if it must go
    /// through the log. Also returns `None` if a key has expired according to the context's clock,
    /// but not yet in log time.
    ///
    /// Examples are trying to acquire a lock that is already held, and popping from an empty queue.
    /// The tests in `tests/machine` check that each reply matches what the log would have produced.
    pub fn no_op_reply(
        &self,
        context: &ReadContext<'_>,
        (spec, no_op): (&CommandSpec<Handler>, NoOpHandler),
        argv: &[&[u8]],
    ) -> Option<Reply<'static>> {
        let evaluate = |no_touch| {
            no_op(&ReadContext { no_touch, ..*context }.begin(&self.state), Args::new(argv))
        };
        // Each key access must be counted exactly once: here if the write is a no-op, or during
        // apply otherwise.
        let reply = evaluate(true).filter(|_| self.state.local.overdue().is_none())?;
        if !context.no_touch {
            evaluate(false);
        }
        context.begin(&self.state).count_read_keys(spec, argv);
        Some(reply)
    }
}

pub(super) fn read_view(state: &State, db: usize, clock: UnixMillis, seed: u64) -> View<'_> {
    state.local.begin_read(clock);
    View::new(state, db, state.stamp.now(), clock, seed)
}
