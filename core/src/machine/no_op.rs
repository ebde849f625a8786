//! Serves no-op writes as reads, so that they need no log entry or disk sync. Examples are trying
//! to acquire a lock that is already held, and popping from an empty queue. The tests in
//! `tests/machine` check that each reply matches what the log would have produced.

use super::StateMachine;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::txn::NoOpHandler;

impl StateMachine {
    /// Returns the reply to a write if it is a no-op in the applied state, or `None` if it must go
    /// through the log. `clock` is the node's estimate of log time. Also returns `None` if a key
    /// has expired according to `clock` but not yet in log time.
    pub fn no_op_reply(
        &self,
        no_op: NoOpHandler,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> Option<Reply<'static>> {
        let (lookups, lru) = (self.lookups(), &self.state.local.lru);
        let evaluate = || no_op(&self.view(db, clock, 0), Args::new(argv));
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
