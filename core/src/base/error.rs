//! Error replies of the state machine. The first word of each is the error code that clients match
//! on. Errors are deterministic: every replica returns the same one.

use alloc::borrow::Cow;
use alloc::vec::Vec;

/// An error reply: a code, a space and a message, without the leading `-` or line breaks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplyError(Cow<'static, [u8]>);

/// The result type of command handlers.
pub type Result<T, E = ReplyError> = core::result::Result<T, E>;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $word:literal;)*) => {
        /// The error codes that Steadfast returns (docs/errors.md). Code that reacts to an error
        /// compares these, and never the message. A script can return an error with any code.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Code { $($(#[$doc])* $name,)* }

        impl Code {
            /// Returns the code that is the first word of `text`, unless Steadfast has no such code.
            pub fn of(text: &[u8]) -> Option<Self> {
                match text.split(|byte| *byte == b' ').next()? {
                    $($word => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

codes! {
    /// A script is running, so the command was not applied.
    Busy = b"BUSY";
    /// The consumer group already exists.
    BusyGroup = b"BUSYGROUP";
    /// The target key of RESTORE exists.
    BusyKey = b"BUSYKEY";
    /// The ONCE request was cancelled.
    Cancelled = b"CANCELLED";
    /// A shard that the command needs is not serving.
    ClusterDown = b"CLUSTERDOWN";
    /// The keys are in different slots.
    CrossSlot = b"CROSSSLOT";
    /// Protected mode rejected a remote client.
    Denied = b"DENIED";
    /// An error that has no code of its own.
    Generic = b"ERR";
    /// The transaction was discarded.
    ExecAbort = b"EXECABORT";
    /// The fencing token is stale.
    Fenced = b"FENCED";
    /// A HyperLogLog value is corrupted.
    InvalidObject = b"INVALIDOBJ";
    /// The node is not serving, so the command was not applied.
    Loading = b"LOADING";
    /// Another shard owns the key.
    Moved = b"MOVED";
    /// The client has not authenticated.
    NoAuth = b"NOAUTH";
    /// The stream or the consumer group does not exist.
    NoGroup = b"NOGROUP";
    /// Another client has ended the restore or import.
    NoLoad = b"NOLOAD";
    /// ACL rules deny the command, a key or a channel.
    NoPermission = b"NOPERM";
    /// HELLO requested an unsupported protocol version.
    NoProtocol = b"NOPROTO";
    /// SENTINEL CKQUORUM found no leader or no majority.
    NoQuorum = b"NOQUORUM";
    /// Too few nodes are available for `min-replicas-to-write`.
    NoReplicas = b"NOREPLICAS";
    /// The ONCE request was applied, but its reply is no longer stored.
    NoReply = b"NOREPLY";
    /// The script is not cached.
    NoScript = b"NOSCRIPT";
    /// No script is running.
    NotBusy = b"NOTBUSY";
    /// The data or the node has too little free memory.
    OutOfMemory = b"OOM";
    /// The command was not applied, and may succeed later.
    TryAgain = b"TRYAGAIN";
    /// CLIENT UNBLOCK ended a blocking command.
    Unblocked = b"UNBLOCKED";
    /// The running script is in the log, and cannot be killed.
    Unkillable = b"UNKILLABLE";
    /// The command may or may not have been applied.
    Unknown = b"UNKNOWN";
    /// The credentials are wrong, or the user is disabled.
    WrongPassword = b"WRONGPASS";
    /// The key holds a value of a different type.
    WrongType = b"WRONGTYPE";
}

/// The start of the reply to an EXEC that was itself rejected. Redis defines this text.
const EXEC_ABORT_PREFIX: &[u8] = b"EXECABORT Transaction discarded because of: ";

impl Code {
    /// Like [`Self::of`], but for a rejected EXEC, returns the code of the error that rejected it.
    pub fn of_cause(text: &[u8]) -> Option<Self> {
        Self::of(text.trim_prefix(EXEC_ABORT_PREFIX))
    }
}

macro_rules! texts {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        impl ReplyError { $($(#[$doc])* pub const $name: Self = Self::from_static($text);)* }
    };
}

texts! {
    /// The options could not be parsed.
    SYNTAX = "ERR syntax error";
    /// The key holds a value of a different type.
    WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value";
    /// The frame of a stored string cannot be expanded.
    DAMAGED_VALUE = "ERR the compressed value is damaged, and cannot be read. Delete or overwrite the \
                     key, and check the memory of this node";
    /// An argument or value is not a 64-bit integer.
    NOT_AN_INTEGER = "ERR value is not an integer or out of range";
    /// An argument or value is not a finite number.
    NOT_A_FLOAT = "ERR value is not a valid float";
    /// The command may allocate memory, but the data has reached `maxmemory`.
    OUT_OF_MEMORY = "OOM command not allowed when used memory > 'maxmemory'.";
    /// OBJECT FREQ was called without an LFU eviction policy.
    FREQUENCY_NOT_TRACKED = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";
    /// OBJECT IDLETIME was called with an LFU eviction policy.
    IDLE_TIME_NOT_TRACKED = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";
    /// The source key of a command such as RENAME does not exist.
    NO_SUCH_KEY = "ERR no such key";
    /// FT.INFO, FT.ALTER or FT.DROPINDEX names a missing index. Libraries compare the whole text.
    UNKNOWN_INDEX = "Unknown index name";
    /// FT.CREATE names an existing index. Libraries compare the whole text.
    INDEX_EXISTS = "Index already exists";
    /// A write was not applied because of `min-replicas-to-write`.
    NO_REPLICAS = "NOREPLICAS Not enough good replicas to write.";
    /// EVALSHA was called with an unknown script. redis-py's fallback depends on the error code.
    NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL.";
}

impl ReplyError {
    /// Creates an error from a static message.
    pub const fn from_static(text: &'static str) -> Self {
        Self(Cow::Borrowed(text.as_bytes()))
    }

    /// Creates an error from a message built at run time. Line breaks become spaces, so the message
    /// cannot break the protocol.
    pub fn new(text: impl Into<Vec<u8>>) -> Self {
        let mut text: Vec<u8> = text.into();
        for byte in &mut text {
            if matches!(*byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        Self(Cow::Owned(text))
    }

    /// Returns the reply to an EXEC whose whole transaction was rejected with this error.
    pub(crate) fn to_exec_abort(&self) -> Self {
        Self::new([EXEC_ABORT_PREFIX, self.text()].concat())
    }

    /// Returns the full text, including the error code.
    pub fn text(&self) -> &[u8] {
        &self.0
    }

    /// Returns the error code, unless the first word is not one of Steadfast's codes.
    pub fn code(&self) -> Option<Code> {
        Code::of(self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_whole_first_word() {
        assert_eq!(ReplyError::OUT_OF_MEMORY.code(), Some(Code::OutOfMemory));
        assert_eq!(ReplyError::UNKNOWN_INDEX.code(), None);
        assert_eq!(Code::of(b"BUSY"), Some(Code::Busy));
        assert_eq!(Code::of(b"BUSYKEY Target key name already exists."), Some(Code::BusyKey));
        assert_eq!(Code::of(b"BUSYBODY here"), None);
        assert_eq!(Code::of(b""), None);
    }

    #[test]
    fn rejected_exec_keeps_code_of_cause() {
        let aborted = ReplyError::OUT_OF_MEMORY.to_exec_abort();
        assert_eq!(aborted.code(), Some(Code::ExecAbort));
        assert_eq!(Code::of_cause(aborted.text()), Some(Code::OutOfMemory));
    }
}
