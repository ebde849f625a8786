//! No-op checks that several commands share. See `StateMachine::no_op_reply`.

use alloc::vec::Vec;

use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::View;

/// The no-op check for LPOP, RPOP and SPOP without a count: replies nil if the key does not exist.
pub(in crate::commands) fn nothing_to_pop(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    let [key] = args.rest() else { return None };
    view.key_info(key).is_none().then_some(Reply::Nil)
}

/// The no-op check for ZPOPMIN and ZPOPMAX: replies with an empty array if the key does not exist.
pub(in crate::commands) fn no_member_to_pop(
    view: &View<'_>,
    args: Args<'_>,
) -> Option<Reply<'static>> {
    nothing_to_pop(view, args).map(|_| Reply::Array(Vec::new()))
}

/// The no-op check for RPOPLPUSH, which ignores the destination if the source does not exist. The
/// first poll is logged, so that eviction learns the name of the queue.
pub(in crate::commands) fn nothing_to_move(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    let key = args.next_arg()?;
    (view.key_info(key).is_none() && !view.is_unknown_queue(key)).then_some(Reply::Nil)
}

/// The no-op check for DEL and UNLINK: replies 0 if none of the keys exists.
pub(in crate::commands) fn nothing_to_delete(
    view: &View<'_>,
    mut args: Args<'_>,
) -> Option<Reply<'static>> {
    let is_missing = |key: &&[u8]| view.key_info(key).is_none();
    args.rest().iter().all(is_missing).then_some(Reply::Int(0))
}
