//! The node-local commands of a transaction, which run after the state machine has applied the rest.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;

use crate::errors;

/// An EXEC with commands that this node answers itself. They run only once the state machine has said that the transaction
/// ran: a watched key that changed, or a refusal, must leave the connection and the node as they were.
#[derive(Debug, Default)]
pub(crate) struct ExecPlan {
    /// For each queued command, in order, where it runs.
    pub(crate) calls: Vec<Planned>,
    /// Whether the reply of the last one is all that is answered (RESET).
    pub(crate) answers_last: bool,
}

/// Where a queued command runs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Planned {
    /// In the log.
    Logged,
    /// Here, by these words.
    Here(Vec<Vec<u8>>),
    /// Here, behind a part of it that went into the log and was not refused there.
    Behind(Vec<Vec<u8>>),
    /// Nowhere: this error is its reply.
    Refused(ReplyError),
}

impl ExecPlan {
    /// The memory of the commands that the plan holds.
    pub(super) fn memory_bytes(&self) -> usize {
        let arguments = self.calls.iter().flat_map(|call| match call {
            Planned::Logged | Planned::Refused(_) => &[][..],
            Planned::Here(argv) | Planned::Behind(argv) => argv,
        });
        let arguments: usize =
            arguments.map(|argument| argument.len() + 2 * size_of::<Vec<u8>>()).sum();
        arguments + self.calls.len() * size_of::<Planned>()
    }

    /// For each queued command, whether it is refused.
    pub(crate) fn refused(&self) -> Vec<bool> {
        self.calls.iter().map(|call| matches!(call, Planned::Refused(_))).collect()
    }

    /// Runs the local commands by `run`, in order, and puts their replies between those of the state machine.
    pub(crate) fn carry_out(
        self,
        applied: Vec<Reply<'static>>,
        mut run: impl FnMut(&[Vec<u8>]) -> Reply<'static>,
    ) -> Reply<'static> {
        let mut applied = applied.into_iter();
        let mut next = || {
            let lost = || Reply::Error(errors::unknown_outcome());
            applied.next().unwrap_or_else(lost)
        };
        let replies = self.calls.into_iter().map(|call| match call {
            Planned::Logged => next(),
            Planned::Refused(error) => Reply::Error(error),
            Planned::Here(argv) => run(&argv),
            Planned::Behind(argv) => match next() {
                refused @ Reply::Error(_) => refused,
                _ => run(&argv),
            },
        });
        let mut replies: Vec<Reply<'static>> = replies.collect();
        match replies.pop() {
            Some(last) if self.answers_last => last,
            last => {
                replies.extend(last);
                Reply::Array(replies)
            }
        }
    }
}
