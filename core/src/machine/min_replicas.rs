//! `min-replicas-to-write` and `min-replicas-max-lag`: writes are rejected while too few followers
//! are connected to the leader.
//!
//! The leader records unreachable nodes in the log, so the count is part of the replicated state
//! and every replica rejects the same writes.

use alloc::vec::Vec;

use super::calls::reject_if_any;
use crate::base::error::ReplyError;
use crate::commands::resolve;
use crate::entry::{INTERNAL_CLIENT, Request, RequestBody};
use crate::spec::CommandSpec;
use crate::state::State;

/// This many leading arguments are enough to identify any command and satisfy its arity.
const LEADING_ARGUMENTS: usize = 16;

#[cold]
fn reject_if_write(body: &RequestBody<'_>) -> Option<ReplyError> {
    reject_if_any(body, ReplyError::NO_REPLICAS, |call| {
        let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
        resolve(&argv).is_ok_and(CommandSpec::writes_data)
    })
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
