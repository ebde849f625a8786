//! Writes that would change nothing are reads: a lock that is taken, a queue that is empty. Where applied state may answer a read it
//! answers these, and they take no room in the log and wait for no disk (`docs/decisions/2026-12-25-no-ops-are-reads.md`).
//! tests/no_ops.rs and the random commands of tests/twins hold each answer to what the log would have made of the command.

use alloc::vec::Vec;

use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::NoOpHandler;
use crate::machine::StateMachine;
use crate::spec::args::Args;
use crate::txn::View;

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

/// Of a command that takes one element from a key that is not there: LPOP, RPOP, SPOP.
pub(in crate::commands) fn nothing_to_pop(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    let [key] = args.rest() else { return None };
    view.facts(key).is_none().then_some(Reply::Nil)
}

/// The same of ZPOPMIN and ZPOPMAX.
pub(in crate::commands) fn no_member_to_pop(
    view: &View<'_>,
    args: Args<'_>,
) -> Option<Reply<'static>> {
    nothing_to_pop(view, args).map(|_| Reply::Array(Vec::new()))
}

/// The same of RPOPLPUSH, which does not look at its destination then.
pub(in crate::commands) fn nothing_to_move(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    view.facts(args.maybe()?).is_none().then_some(Reply::Nil)
}

/// Of DEL and UNLINK.
pub(in crate::commands) fn nothing_to_delete(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    args.rest().iter().all(|key| view.facts(key).is_none()).then_some(Reply::Int(0))
}
