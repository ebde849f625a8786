//! Finds the one slot that a command or a key pattern belongs to.

use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::{hash_tag, slot_of};
use crate::spec::{CommandSpec, Flags, Keys};

/// Redis's error for a request whose keys are in several slots.
pub const CROSS_SLOT: ReplyError =
    ReplyError::from_static("CROSSSLOT Keys in request don't hash to the same slot");
/// The error of a shard to which no slots are assigned. It begins like that of Redis.
pub const NO_SLOTS: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN Hash slot not served; the command was not applied. This shard has no slots: see \
     `steadfast shard create`",
);
const UNSUPPORTED: ReplyError = ReplyError::from_static(
    "ERR this command is not allowed with shards; it was not applied. See docs/sharding.md",
);
const NOT_ON_ITS_OWN: ReplyError = ReplyError::from_static(
    "ERR with shards, this command needs all of them, and cannot be part of a transaction or of \
     FENCED; it was not run. Send it on its own",
);

/// Why a request was not applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The client gets this error.
    Error(ReplyError),
    /// This slot is moving or belongs to another shard. The state machine does not know the address
    /// that `MOVED` needs, so the gateway builds the reply.
    NotServed(u16),
}

impl From<ReplyError> for Rejection {
    fn from(error: ReplyError) -> Self {
        Self::Error(error)
    }
}

impl Rejection {
    /// Returns the error for a client that cannot be redirected.
    #[cold]
    pub fn into_error(self) -> ReplyError {
        match self {
            Self::Error(error) => error,
            Self::NotServed(slot) => ReplyError::new(alloc::format!(
                "TRYAGAIN this shard does not serve slot {slot} now; the command was not applied. \
                 Retry it"
            )),
        }
    }
}

/// Returns the slot of a command's keys or shard channels. Returns `None` if there are none, or if
/// the arguments are so malformed that the handler rejects them. `argv` must satisfy the arity.
///
/// # Errors
/// The keys are in several slots, or one shard cannot run the command.
#[inline]
pub fn slot_of_command<H>(spec: &CommandSpec<H>, argv: &[&[u8]]) -> Result<Option<u16>> {
    match only_key(&spec.keys, argv) {
        Some(key) => Ok(Some(slot_of(key))),
        None => slot_of_keys(spec.keys, spec.flags, argv),
    }
}

/// Returns the first argument of a command, if that is its only key.
#[inline]
pub(crate) fn only_key<'a>(keys: &Keys, argv: &[&'a [u8]]) -> Option<&'a [u8]> {
    matches!(keys, Keys::Range { first: 1, last: 1, .. } | Keys::Variable { .. }).then(|| argv[1])
}

#[inline(never)]
fn slot_of_keys(keys: Keys, flags: Flags, argv: &[&[u8]]) -> Result<Option<u16>> {
    let merge = |slot, key: &[u8]| merge_slots(slot, Some(slot_of(key)));
    match keys {
        _ if flags.contains(Flags::NO_SHARDS) => Err(UNSUPPORTED),
        _ if flags.contains(Flags::ALL_SHARDS) => Err(NOT_ON_ITS_OWN),
        // A gateway ends all subscriptions of a closed connection with one command.
        _ if flags.contains(Flags::UNSUBSCRIBES) => Ok(None),
        // `extract` would allocate, and a DEL may have millions of keys.
        Keys::Range { first, last: -1, step, .. } => {
            argv.iter().copied().skip(first).step_by(step).try_fold(None, merge)
        }
        // The inner command may have been renamed, in which case `extract` finds no key.
        Keys::Fenced { .. } => keys.extract(argv).try_fold(Some(slot_of(argv[1])), merge),
        _ => keys.extract(argv).try_fold(None, merge),
    }
}

/// Returns the slot of a request whose two parts have these slots.
///
/// # Errors
/// The slots differ.
pub fn merge_slots(one: Option<u16>, other: Option<u16>) -> Result<Option<u16>> {
    if one.is_some() && other.is_some() && one != other {
        Err(CROSS_SLOT)
    } else {
        Ok(one.or(other))
    }
}

/// Returns whether all keys that match `pattern` are in `slot`. `special` lists the bytes that do
/// not stand for themselves.
pub(crate) fn is_pattern_in_slot(pattern: &[u8], special: &[u8], slot: u16) -> bool {
    match pattern.iter().position(|byte| special.contains(byte)) {
        Some(end) => hash_tag(&pattern[..end]).is_some() && slot_of(&pattern[..end]) == slot,
        None => slot_of(pattern) == slot,
    }
}
