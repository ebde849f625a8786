//! Import errors.
#![allow(missing_docs)] // the messages document the variants

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use steadfast_core::base::error::{Code, ReplyError};
use steadfast_server::redis_format::ReadError;
use thiserror::Error;

use super::report::format_bytes;

/// An error reading from the source or writing to the target node.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("{}: {source}", .path.display())]
    Read { path: PathBuf, source: ReadError },
    #[error(
        "{}: found commands after the end of the RDB data, at byte {at}. If this is an \
         append-only file, import it under a name that does not end in .rdb",
        .path.display()
    )]
    CommandsAfterRdb { path: PathBuf, at: u64 },
    /// The verification pass before the import failed.
    #[error("{0}. Nothing was changed")]
    Verification(#[source] Box<Self>),
    /// Copying from a running server failed.
    #[error("cannot copy from {address}: {source}")]
    Primary { address: String, source: Box<dyn Error + Send + Sync> },
    #[error("cannot start a thread: {0}. Nothing was changed")]
    Thread(#[source] io::Error),
    #[error("lost the connection to the target node: {0}")]
    ConnectionLost(#[source] io::Error),
    #[error("the target node sent an invalid reply")]
    Protocol,
    #[error(
        "the target node requires a password (NOAUTH). Nothing was changed. Pass it with -a, or \
         set REDIS_PASSWORD"
    )]
    NoPassword,
    #[error("the target node refused {command}: {}", .error.trim_end_matches(['.', ' ']))]
    Refused { command: String, error: String },
    #[error(
        "the target has no LOAD command, so it is not a Steadfast node, or has renamed the command. \
         Nothing was changed. Check -h and -p"
    )]
    NoLoadCommand,
    #[error(
        "the target node holds {0} keys, and nothing was changed. If they are left over from an \
         earlier import or are not needed, use --empty-first to replace them. To add the \
         keys of an RDB file instead, use `steadfast import FILE --keep`"
    )]
    NotEmpty(u64),
    #[error(
        "the target node has not answered for {} s. Check it with `steadfast status`",
        .0.as_secs()
    )]
    NoReply(Duration),
    #[error(
        "the target node has not restored the expiry times of an import within {} s. Check it with \
         `steadfast status`",
        .0.as_secs()
    )]
    ExpiryTimes(Duration),
    #[error(
        "the data needs {} of memory, and the target has room for {}. Raise `maxmemory`, or give \
         the smallest node more memory{}",
        format_bytes(*.needed),
        format_bytes(*.available),
        if *.can_evict {
            ". To load it anyway and evict keys, add --evict"
        } else {
            ". Its maxmemory-policy evicts no keys"
        }
    )]
    TooLarge { needed: u64, available: u64, can_evict: bool },
    #[error(
        "the keys that eviction must not take need {}, but the target has room for {}. Raise `maxmemory`, \
         delete keys, or select fewer with --match",
        format_bytes(*.needed),
        format_bytes(*.available)
    )]
    NoRoomForUndo { needed: u64, available: u64 },
    #[error(
        "the data does not fit beside the {} of keys that were created with NX, and that stay because they \
         may be locks. To delete them, add --with-locks",
        format_bytes(*.0)
    )]
    NoRoomBesideLocks(u64),
    #[error(
        "the data needs {needed} databases, and the target has {available}. Raise the setting `databases`"
    )]
    TooFewDatabases { needed: u64, available: u64 },
    #[error(
        "the target node is out of memory (OOM), and cannot store {0}. Raise `maxmemory`, or give \
         the smallest node more memory"
    )]
    Full(String),
    #[error(
        "the data does not fit into the target node, which has no room for {0}. Raise \
         `maxmemory`, or give the smallest node more memory. To let it evict keys, first name \
         long-held locks in `evict-protect-keys`, and add --evict"
    )]
    WouldEvict(String),
    #[error(
        "Redis has added data from {evicted} to {destination}, but the target had evicted the \
         first key. Name it in `evict-protect-keys`, or give the target more memory. For an \
         append-only file, you can run BGREWRITEAOF in Redis instead"
    )]
    EvictedInput { evicted: String, destination: String },
    #[error(
        "shards cannot run the source's command `{0}`, whose keys are not in one slot. Import an RDB \
         file instead"
    )]
    NotForShards(String),
    #[error(
        "slots are moving between the shards. Wait until `steadfast shard status` shows no move"
    )]
    SlotsMoving,
    #[error("the load was ended by LOAD ABORT, a flush, SWAPDB or too many writes during an undo")]
    Aborted,
}

impl ImportError {
    /// Returns whether the target had too little memory for a key or a command.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        match self {
            Self::Refused { error, .. } => {
                Code::of_cause(error.as_bytes()) == Some(Code::OutOfMemory)
            }
            _ => matches!(self, Self::Full(_)),
        }
    }

    /// Returns the code of the error with which the target has rejected a command.
    pub(super) fn code(&self) -> Option<Code> {
        let Self::Refused { error, .. } = self else { return None };
        Code::of(error.as_bytes())
    }

    /// Returns whether the target has rejected a command with exactly this error.
    pub(super) fn is_reply(&self, reply: &ReplyError) -> bool {
        matches!(self, Self::Refused { error, .. } if ReplyError::new(error.as_str()) == *reply)
    }

    pub(super) fn refused(command: String, error: &ReplyError) -> Self {
        Self::Refused { command, error: String::from_utf8_lossy(error.text()).into_owned() }
    }
}
