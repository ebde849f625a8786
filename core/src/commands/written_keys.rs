//! Tells from the arguments of a command what it does to its keys. An undo uses this for the writes
//! in the log, and the state machine for those that arrive during the undo.

use super::generic::expires_at_once;
use crate::spec::{CommandSpec, KeyAccess, KeyFlags, Keys};
use crate::state::load::LaterWrite;
use crate::txn::Handler;

/// Returns the declared keys that a command writes, each with the effect on it. The command runs at
/// the Unix time `now_ms`.
pub fn written_keys<'a>(
    spec: &'a CommandSpec<Handler>,
    argv: &'a [&'a [u8]],
    now_ms: u64,
) -> impl Iterator<Item = (&'a [u8], LaterWrite)> {
    let expires = expires_at_once(spec, argv, now_ms);
    // The options of EXPIRE are conditions.
    let is_conditional = matches!(spec.keys, Keys::Fenced { .. }) || expires && argv.len() > 3;
    let deletion = if is_conditional { LaterWrite::MaybeDeleted } else { LaterWrite::Deleted };
    spec.keys.with_flags(argv).into_iter().flatten().filter_map(move |(at, flags)| {
        if flags.contains(KeyFlags::RM) || expires {
            Some((argv[at], deletion))
        } else if flags.contains(KeyFlags::OW) {
            Some((argv[at], LaterWrite::MaybeDeleted))
        } else {
            flags.access().contains(KeyAccess::WRITE).then_some((argv[at], LaterWrite::Named))
        }
    })
}
