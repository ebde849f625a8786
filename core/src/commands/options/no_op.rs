//! No-op checks that several commands share. See `machine/no_op.rs`.

use alloc::vec::Vec;

use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::View;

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
