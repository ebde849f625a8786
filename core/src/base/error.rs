//! Error replies of the state machine. The first word of each is the error code that clients match
//! on. Errors are deterministic: every replica returns the same one.

use alloc::borrow::Cow;
use alloc::vec::Vec;

/// An error reply: a code, a space and a message, without the leading `-` or line breaks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplyError(Cow<'static, [u8]>);

/// The result type of command handlers.
pub type Result<T, E = ReplyError> = core::result::Result<T, E>;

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
        Self::new([b"EXECABORT Transaction discarded because of: ", self.text()].concat())
    }

    /// Returns the full text, including the error code.
    pub fn text(&self) -> &[u8] {
        &self.0
    }
}
