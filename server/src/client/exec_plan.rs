//! The node-local commands of a transaction, which run after the state machine has applied the
//! rest.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;

use crate::errors;

/// The plan for an EXEC that contains node-local commands. These commands run only after the state
/// machine has executed the transaction. If the transaction is rejected, or aborted because a
/// watched key changed, it must not affect the connection or the node.
#[derive(Debug, Default)]
pub(crate) struct ExecPlan {
    /// Where each queued command runs, in order.
    pub(crate) calls: Vec<PlannedCall>,
    /// Whether only the last command's reply is sent (RESET).
    pub(crate) only_last_reply: bool,
}

/// Where a queued command runs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PlannedCall {
    /// In the state machine.
    Logged,
    /// On this node, with these arguments.
    Local(Vec<Vec<u8>>),
    /// On this node, after the logged part of the command has succeeded.
    LoggedThenLocal(Vec<Vec<u8>>),
    /// The command does not run. Its reply is this error.
    Refused(ReplyError),
}

impl ExecPlan {
    /// Returns the memory used by the plan's commands.
    pub(super) fn memory_bytes(&self) -> usize {
        let arguments = self.calls.iter().flat_map(|call| match call {
            PlannedCall::Logged | PlannedCall::Refused(_) => &[][..],
            PlannedCall::Local(argv) | PlannedCall::LoggedThenLocal(argv) => argv,
        });
        let arguments: usize =
            arguments.map(|argument| argument.len() + 2 * size_of::<Vec<u8>>()).sum();
        arguments + self.calls.len() * size_of::<PlannedCall>()
    }

    /// Returns, for each queued command, whether it is rejected.
    pub(crate) fn refused(&self) -> Vec<bool> {
        self.calls.iter().map(|call| matches!(call, PlannedCall::Refused(_))).collect()
    }

    /// Runs the local commands in order with `run`, and merges their replies with the state
    /// machine's replies in `applied`.
    pub(crate) fn execute(
        self,
        applied: Vec<Reply<'static>>,
        mut run: impl FnMut(&[Vec<u8>]) -> Reply<'static>,
    ) -> Reply<'static> {
        let mut applied = applied.into_iter();
        // ONCE returns the recorded reply of any transaction with the same hash.
        let mut next = || applied.next().unwrap_or(Reply::Error(errors::REPLY_MISSING));
        let replies = self.calls.into_iter().map(|call| match call {
            PlannedCall::Logged => next(),
            PlannedCall::Refused(error) => Reply::Error(error),
            PlannedCall::Local(argv) => run(&argv),
            PlannedCall::LoggedThenLocal(argv) => match next() {
                refused @ Reply::Error(_) => refused,
                _ => run(&argv),
            },
        });
        let mut replies: Vec<Reply<'static>> = replies.collect();
        replies.pop_if(|_| self.only_last_reply).unwrap_or(Reply::Array(replies))
    }
}
