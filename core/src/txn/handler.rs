//! The types of command handlers. The kind of handler decides whether a command goes through the log.

use alloc::vec::Vec;

use super::{Txn, View};
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::spec::{Awaits, CommandSpec, Table};
use crate::types::value::TypeName;

/// Runs a command that only reads. A `View` has no way to write.
pub type ReadHandler = for<'a> fn(&View<'a>, Args<'_>) -> Result<Reply<'a>>;

/// Runs a command that may change the state.
pub type WriteHandler = fn(&mut Txn<'_>, Args<'_>) -> Result<Reply<'static>>;

/// Returns the reply of a write if the write would neither change anything, nor send a notification, nor fail.
pub type NoOpHandler = fn(&View<'_>, Args<'_>) -> Option<Reply<'static>>;

/// Runs a command that may block.
pub type BlockHandler = fn(&mut Txn<'_>, Args<'_>) -> Result<Blocking>;

/// The code that runs a command of the state machine.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Served from applied state.
    Read(ReadHandler),
    /// Goes through the log.
    Write(WriteHandler),
    /// Goes through the log only if its arguments ask for a change.
    Either {
        /// Whether this argv asks for a change.
        changes: fn(&[&[u8]]) -> bool,
        /// Runs a call that asks for a change.
        write: WriteHandler,
        /// Serves any other call from applied state.
        read: ReadHandler,
    },
    /// Goes through the log, unless applied state shows that it would change nothing (`machine/no_op.rs`).
    Unless {
        /// Answers a call that would change nothing.
        no_op: NoOpHandler,
        /// Runs the call in the log.
        write: WriteHandler,
    },
    /// Runs a script. A read-only script is served from applied state, and any other goes through the log (`machine/script_reads.rs`).
    Script {
        /// Whether the script that the first argument gives or names cannot write.
        is_read_only: fn(&View<'_>, &[u8]) -> bool,
        /// Runs the script in either case.
        write: WriteHandler,
    },
    /// Goes through the log, and blocks there if its keys have nothing for it.
    Block {
        /// Runs the call, at first and whenever one of its keys may be ready.
        run: BlockHandler,
        /// Serves a call without `BLOCK` from applied state, if the command changes nothing.
        read: Option<ReadHandler>,
        /// The type of key that can unblock the command.
        kind: TypeName,
        /// Which of its keys it waits for.
        awaits: Awaits,
        /// The reply where the command cannot block.
        nothing: NothingCame,
    },
}

impl Handler {
    /// Whether some calls of the command may change the state.
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::Read(_) | Self::Block { read: Some(_), .. })
    }

    /// Whether this call may block. Stream commands do so only with the option `BLOCK`.
    #[inline]
    pub fn may_wait(&self, argv: &[&[u8]]) -> bool {
        matches!(self, Self::Block { kind, .. } if *kind != TypeName::Stream || has_block(argv))
    }

    /// The function that serves this call from applied state, or `None` if the call has to go through the log.
    #[inline]
    pub fn reader(&self, argv: &[&[u8]]) -> Option<ReadHandler> {
        match *self {
            Self::Read(read) => Some(read),
            Self::Block { read, .. } => read.filter(|_| !has_block(argv)),
            Self::Either { changes, read, .. } => Some(read).filter(|_| !changes(argv)),
            Self::Write(_) | Self::Unless { .. } | Self::Script { .. } => None,
        }
    }
}

/// Whether XREAD or XREADGROUP has the option `BLOCK`.
fn has_block(argv: &[&[u8]]) -> bool {
    let options = argv.iter().take_while(|word| !word.eq_ignore_ascii_case(b"STREAMS"));
    options.skip(1).any(|word| word.eq_ignore_ascii_case(b"BLOCK"))
}

/// The commands that a running script or `FENCED` can find by name.
#[derive(Debug)]
pub(crate) struct Callable {
    pub(crate) table: &'static Table<Handler>,
    /// The versions of node-local commands that scripts get.
    pub(crate) script_only: &'static [CommandSpec<ReadHandler>],
}

/// The result of a command that may block.
#[derive(Debug)]
pub enum Blocking {
    /// The command has ended with this reply.
    Done(Reply<'static>),
    /// The command blocks.
    Wait(Wait),
}

/// How a command waits.
#[derive(Debug, Default)]
pub struct Wait {
    /// The log time at which the command times out, if it does.
    pub until: Option<UnixMillis>,
    /// The log time at which the command is retried even if its keys have not changed.
    pub again: Option<UnixMillis>,
    /// The argv for retries, if it differs from the original one.
    pub words: Option<Vec<Vec<u8>>>,
}

impl Blocking {
    /// Blocks until this log time, or for ever.
    pub const fn wait(until: Option<UnixMillis>) -> Self {
        Self::Wait(Wait { until, again: None, words: None })
    }
}

/// The reply of a blocking command that finds nothing in a transaction or a script, where it cannot block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NothingCame {
    /// `$-1`
    Nil,
    /// `*-1`
    NilArray,
}

impl NothingCame {
    pub(crate) const fn reply(self) -> Reply<'static> {
        match self {
            Self::Nil => Reply::Nil,
            Self::NilArray => Reply::NilArray,
        }
    }
}
