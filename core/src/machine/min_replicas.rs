//! `min-replicas-to-write` and `min-replicas-max-lag`: writes are refused while too few nodes follow the leader.
//!
//! The leader logs which nodes it cannot reach, so the count is part of the replicated state and every replica refuses the same writes.

use alloc::vec::Vec;

use super::StateMachine;
use crate::base::error::ReplyError;
use crate::commands::resolve;
use crate::entry::{Body, Call, NODE_ITSELF, Request};
use crate::spec::CommandSpec;

const TRANSACTION_ABORTED: ReplyError = ReplyError::fixed(
    "EXECABORT Transaction discarded because of: NOREPLICAS Not enough good replicas to write.",
);

/// The number of leading arguments that identify a command and satisfy its arity.
const LEADING_ARGUMENTS: usize = 16;

impl StateMachine {
    /// The number of nodes besides the leader that it has reached within `min-replicas-max-lag`, as of the last entry. `None` if writes
    /// need no replicas.
    #[inline]
    pub fn good_replicas(&self) -> Option<u64> {
        self.state.good_replicas()
    }

    /// Whether there are fewer good replicas than `min-replicas-to-write` demands.
    #[inline]
    pub fn lacks_replicas(&self) -> bool {
        self.state.has_too_few_replicas()
    }

    /// Returns the error for a request that writes while replicas are lacking, and notes for its scripts whether they may write.
    #[inline]
    pub(super) fn check_replicas(&mut self, request: &Request<'_>) -> Option<ReplyError> {
        // An import runs before the node serves, when it cannot have replicas yet.
        self.state.check_replicas(request.client == NODE_ITSELF);
        if self.state.lacks_replicas() { refusal(&request.body) } else { None }
    }
}

#[cold]
fn refusal(body: &Body<'_>) -> Option<ReplyError> {
    let writes = |call: Call<'_>| {
        let argv: Vec<&[u8]> = call.arguments().take(LEADING_ARGUMENTS).collect();
        resolve(&argv).is_ok_and(CommandSpec::writes_data)
    };
    match body {
        Body::Command(call) => writes(*call).then_some(ReplyError::NO_REPLICAS),
        Body::Transaction(transaction) => {
            transaction.calls().any(writes).then_some(TRANSACTION_ABORTED)
        }
        Body::Unblock { .. } => None,
    }
}
