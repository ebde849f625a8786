//! Answers a write that would change nothing, such as taking a lock that is held or popping an empty queue, as if it were a read. It then
//! takes no room in the log and waits for no disk (`docs/decisions/2026-12-25-no-ops-are-reads.md`).
//! `no_ops.rs` and `twins.rs` in `tests/machine` compare each such reply with the one that the log would have produced.

use super::StateMachine;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::txn::NoOpHandler;

impl StateMachine {
    /// What a write answers if it is a no-op in applied state; none if it has to go through the log. `clock` is log time by the node's
    /// estimate: a key that is due by that has to be ended by the log first.
    pub fn answer_no_op(
        &self,
        no_op: NoOpHandler,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> Option<Reply<'static>> {
        let (lookups, lru) = (self.lookups(), &self.state.local.lru);
        let look = || no_op(&self.view(db, clock, 0), Args::new(argv));
        // A use of its keys counts once: where it is applied, or else here.
        let was_blind = lru.set_no_touch(true);
        let reply = look().filter(|_| self.state.local.overdue().is_none());
        lru.set_no_touch(was_blind);
        if reply.is_some() && lru.is_on() {
            look();
        }
        self.state.local.stats.forget_lookups(lookups); // those of writes are neither hits nor misses
        reply
    }
}
