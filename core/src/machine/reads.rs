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
use crate::spec::args::Args;
use crate::state::State;
use crate::txn::{NoOpHandler, ReadHandler, View, temporary_bytes};

/// A read that consists of only a command name and a key, such as GET, does not copy its arguments
/// and is not charged for them.
const UNCHARGED_ARGUMENTS_MAX: usize = 2;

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

    /// Serves a read-only command with all permissions. `clock` is the node's estimate of log time.
    pub fn read(&self, db: usize, argv: &[&[u8]], clock: UnixMillis, seed: u64) -> ReadOutcome<'_> {
        self.read_as(Principal::INTERNAL.user, db, argv, clock, seed)
    }

    /// Like [`Self::read`], for the client of an ACL user. The caller must have checked that the
    /// user may run the command. A search finds only the keys that the user may read.
    pub fn read_as<'a>(
        &'a self,
        user: &'a [u8],
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
        seed: u64,
    ) -> ReadOutcome<'a> {
        let reader = match resolve(argv) {
            Ok(spec) => spec.handler.reader(argv),
            Err(error) => return ReadOutcome::Reply(Reply::Error(error)),
        };
        let Some(read) = reader else {
            let text = "ERR internal error: a write was sent to a reader";
            return ReadOutcome::Reply(Reply::Error(ReplyError::from_static(text)));
        };
        self.read_with(read, user, db, argv, clock, seed)
    }

    /// Like [`Self::read_as`], for a command that is already resolved. `argv` must satisfy the
    /// handler's arity.
    #[inline]
    pub fn read_with<'a>(
        &'a self,
        handler: ReadHandler,
        user: &'a [u8],
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
        seed: u64,
    ) -> ReadOutcome<'a> {
        let lookups = self.stats().lookups();
        let view = read_view(&self.state, db, clock, seed).with_user(user);
        let budget = view.budget();
        self.memory.begin_read(budget);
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

    /// Runs one step of a command that has the flag `ALL_SHARDS`, for the client of an ACL user. Entries
    /// may be applied between two steps. The results equal those of [`Self::read_as`] at the time of
    /// one of the steps, usually the first. All steps must get the same command and `clock`, and
    /// `argv` must satisfy the command's arity.
    pub fn step_search(
        &self,
        search: &mut SteppedSearch,
        (user, argv): (&[u8], &[&[u8]]),
        clock: UnixMillis,
        seed: u64,
        limits: StepLimits,
    ) -> SearchOutcome {
        let view =
            read_view(&self.state, 0, clock.max(self.state.stamp.time), seed).with_user(user);
        self.memory.begin_read(view.budget());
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
    /// through the log. `clock` is the node's estimate of log time. Also returns `None` if a key
    /// has expired according to `clock` but not yet in log time.
    ///
    /// Examples are trying to acquire a lock that is already held, and popping from an empty queue.
    /// The tests in `tests/machine` check that each reply matches what the log would have produced.
    pub fn no_op_reply(
        &self,
        no_op: NoOpHandler,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> Option<Reply<'static>> {
        let (lookups, lru) = (self.stats().lookups(), &self.state.local.lru);
        let evaluate = || no_op(&read_view(&self.state, db, clock, 0), Args::new(argv));
        // Each key access must be counted exactly once: here if the write is a no-op, or during
        // apply otherwise.
        let was_no_touch = lru.set_no_touch(true);
        let reply = evaluate().filter(|_| self.state.local.overdue().is_none());
        lru.set_no_touch(was_no_touch);
        if reply.is_some() && lru.is_on() {
            evaluate();
        }
        // lookups by writes count as neither hits nor misses
        self.state.local.stats.reset_lookups(lookups);
        reply
    }
}

pub(super) fn read_view(state: &State, db: usize, clock: UnixMillis, seed: u64) -> View<'_> {
    state.local.begin_read(clock);
    View::new(state, db, state.stamp.now(), clock, seed)
}
