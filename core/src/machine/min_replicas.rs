//! `min-replicas-to-write` and `min-replicas-max-lag`: writes are rejected while too few followers
//! are connected to the leader.
//!
//! The leader records unreachable nodes in the log, so the count is part of the replicated state
//! and every replica rejects the same writes.

use alloc::vec::Vec;

use crate::base::error::ReplyError;
use crate::commands::resolve;
use crate::entry::{Call, INTERNAL_CLIENT, Request, RequestBody};
use crate::spec::CommandSpec;
use crate::state::State;

const TRANSACTION_ABORTED: ReplyError = ReplyError::from_static(
    "EXECABORT Transaction discarded because of: NOREPLICAS Not enough good replicas to write.",
);

/// This many leading arguments are enough to identify any command and satisfy its arity.
const LEADING_ARGUMENTS: usize = 16;

#[cold]
fn reject_if_write(body: &RequestBody<'_>) -> Option<ReplyError> {
    let writes = |call: Call<'_>| {
        let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
        resolve(&argv).is_ok_and(CommandSpec::writes_data)
    };
    match body {
        RequestBody::Command(call) => writes(*call).then_some(ReplyError::NO_REPLICAS),
        RequestBody::Transaction(transaction) => {
            transaction.calls().any(writes).then_some(TRANSACTION_ABORTED)
        }
        RequestBody::Unblock { .. } => None,
    }
}

/// Returns an error if the request writes and there are too few replicas. Also records whether
/// the request's scripts may write.
#[inline]
pub(super) fn check_replicas(state: &mut State, request: &Request<'_>) -> Option<ReplyError> {
    // Imports are exempt: they run before the node serves clients, when it has no replicas yet.
    state.request.lacks_replicas =
        state.has_too_few_replicas() && request.client != INTERNAL_CLIENT;
    if state.request.lacks_replicas { reject_if_write(&request.body) } else { None }
}
