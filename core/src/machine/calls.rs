//! The commands of a request, for the checks that look at them before the request runs.

use alloc::vec::Vec;

use super::handler::AbortReason;
use crate::base::error::{ReplyError, Result};
use crate::entry::{Call, RequestBody};
use crate::state::State;

/// Returns `error` if any command of a request is rejected. A transaction is rejected as a whole.
#[cold]
pub(super) fn reject_if_any(
    body: &RequestBody<'_>,
    error: ReplyError,
    is_rejected: impl FnMut(Call<'_>) -> bool,
) -> Option<ReplyError> {
    let is_transaction = matches!(body, RequestBody::Transaction(_));
    body.calls()
        .any(is_rejected)
        .then(|| if is_transaction { error.to_exec_abort() } else { error })
}

/// Reserves capacity in `argv` for the call with the most arguments.
///
/// # Errors
/// The budget does not allow it.
#[inline]
pub(super) fn reserve_argv<'e>(
    state: &State,
    calls: impl Iterator<Item = Call<'e>>,
    argv: &mut Vec<&'e [u8]>,
) -> Result<(), AbortReason> {
    // Only a multipart request can have enough arguments to affect the budget.
    if state.gateways.partial_bytes() == 0 {
        return Ok(());
    }
    let count = calls.map(|call| call.arguments().count()).max().unwrap_or(0);
    if !state.budget().try_reserve(count * size_of::<&[u8]>()) {
        return Err(AbortReason::OutOfMemory);
    }
    argv.clear();
    argv.reserve_exact(count);
    Ok(())
}
