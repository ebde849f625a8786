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
        let (lookups, accesses) = (self.lookups(), &self.keyspace.accesses);
        let look = || no_op(&self.view(db, clock, 0), Args::new(argv));
        // A use of its keys counts once: where it is applied, or else here.
        let was_blind = accesses.is_blind.replace(true);
        let reply = look().filter(|_| self.overdue().is_none());
        accesses.is_blind.set(was_blind);
        if reply.is_some() && accesses.is_on() {
            look();
        }
        self.keyspace.telling.forget_lookups(lookups); // those of writes are neither hits nor misses
        reply
    }
}
