//! What is named again and again in one command, which would make its reply as much longer than all that there is. What a write answers is
//! copied on every node, and again when the log is read at a start: none would stand it, ever.

use alloc::vec::Vec;

use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::txn::View;

/// Bytes that are answered also where something is named again and again.
const REPEATED_BYTES_MAX: u64 = 16 << 20;

/// How often it may be: a consumer of a stream may ask for what it has and for what is new in one command.
const TIMES_MAX: usize = 2;

/// Refuses names that come more often than that, if all of them together may answer too many bytes. Who names each once gets no more than
/// there is.
pub(in crate::commands) fn refuse_repetition<T: Ord>(
    names: impl Iterator<Item = T>,
    bytes: impl FnOnce() -> u64,
) -> Result<()> {
    let mut names: Vec<T> = names.collect();
    names.sort_unstable();
    let is_repeated = names.windows(TIMES_MAX + 1).any(|same| same.first() == same.last());
    if !is_repeated || bytes() <= REPEATED_BYTES_MAX {
        return Ok(());
    }
    Err(ReplyError::fixed("ERR the same is asked for too often; nothing was changed"))
}

/// The work of merging one byte of a set or sorted set into another, and one byte of a bitmap or HyperLogLog.
pub(in crate::commands) const COLLECTION_WORK_PER_BYTE: usize = 128;
pub(in crate::commands) const STRING_WORK_PER_BYTE: usize = 8;
/// How often a command may name a key before further occurrences count as excess work.
const FREE_OCCURRENCES: usize = 4;

/// For a command that reads the whole value for each of `keys`: checks that repeated keys stay within the limit on work.
pub(in crate::commands) fn check_repeated_keys(
    view: &View<'_>,
    keys: &[&[u8]],
    work_per_byte: usize,
) -> Result<()> {
    if keys.len() <= FREE_OCCURRENCES {
        return Ok(());
    }
    let mut keys = keys.to_vec();
    keys.sort_unstable();
    let repeated =
        keys.chunk_by(|one, other| one == other).filter(|same| same.len() > FREE_OCCURRENCES);
    let bytes = repeated.map(|same| {
        let bytes = view.used_bytes(same[0]).unwrap_or(0) as usize;
        bytes.saturating_mul(same.len() - FREE_OCCURRENCES)
    });
    cost::check_excess(
        bytes.fold(0, usize::saturating_add),
        work_per_byte,
        "it repeats the same keys",
    )
}

/// For the difference of the sets at `keys`, which have `lengths` members: checks that hashing long members of the first set, once for
/// each set in which they are looked up, stays within the limit on work.
pub(in crate::commands) fn check_difference(
    view: &View<'_>,
    keys: &[&[u8]],
    mut lengths: impl Iterator<Item = usize>,
) -> Result<()> {
    let (Some(key), Some(first @ 1..)) = (keys.first(), lengths.next()) else { return Ok(()) };
    // If the other sets are smaller than this, their members are looked up in the first set instead.
    let probed = keys.len().min(2 * lengths.sum::<usize>() / first);
    let Some(passes @ 1..) = probed.checked_sub(FREE_PASSES) else { return Ok(()) };
    let bytes = view.used_bytes(key).unwrap_or(0) as usize;
    let long_bytes = bytes.saturating_sub(first * cost::VISIT);
    cost::check_excess(passes, long_bytes, "it looks up long members in many sets")?;
    view.work().touch(passes * long_bytes);
    Ok(())
}
