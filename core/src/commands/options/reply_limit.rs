//! Limits the reply size and the work of commands that repeat the same argument many times.
//!
//! Duplicate arguments can make a reply far larger than the data set. Every node builds the reply
//! to a write, and builds it again when it replays the log at startup. Without a limit, one such
//! command could put every node into a crash loop.

use alloc::vec::Vec;

use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::txn::View;

/// Replies up to this size are allowed regardless of repetition.
const REPEATED_BYTES_MAX: u64 = 16 << 20;

/// How many times a name may occur before the size limit applies. Two occurrences are allowed
/// because a consumer may name a stream twice, to read both pending and new entries.
const OCCURRENCES_MAX: usize = 2;

/// Fails if a name occurs more than `OCCURRENCES_MAX` times and the reply size, estimated by
/// `bytes`, exceeds the limit. Without duplicates, the reply is bounded by the size of the data
/// set.
pub(in crate::commands) fn check_repetition<T: Ord>(
    names: impl Iterator<Item = T>,
    bytes: impl FnOnce() -> u64,
) -> Result<()> {
    let mut names: Vec<T> = names.collect();
    names.sort_unstable();
    let is_repeated = names.windows(OCCURRENCES_MAX + 1).any(|group| group.first() == group.last());
    if !is_repeated || bytes() <= REPEATED_BYTES_MAX {
        return Ok(());
    }
    Err(ReplyError::from_static(
        "ERR the reply would be too large because an argument is repeated too often; the command \
         was not applied",
    ))
}

/// The work charged per byte for merging sets or sorted sets. The next constant is the equivalent
/// for bitmaps and HyperLogLogs.
pub(in crate::commands) const COLLECTION_WORK_PER_BYTE: usize = 128;
pub(in crate::commands) const STRING_WORK_PER_BYTE: usize = 8;
/// How many times a command may name a key before further occurrences count as excess work.
const FREE_OCCURRENCES: usize = 4;

/// Checks that duplicate keys do not push a command over the work limit. For use by commands that
/// read the whole value of every key in `keys`.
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
        keys.chunk_by(|one, other| one == other).filter(|group| group.len() > FREE_OCCURRENCES);
    let bytes = repeated.map(|group| {
        let bytes = view.used_bytes(group[0]).unwrap_or(0) as usize + view.expansion_work(group[0]);
        bytes.saturating_mul(group.len() - FREE_OCCURRENCES)
    });
    cost::check_excess(
        bytes.fold(0, usize::saturating_add),
        work_per_byte,
        "it repeats the same keys",
    )
}

/// Checks that a set difference stays within the work limit. `lengths` yields the number of members
/// of each set in `keys`. Long members of the first set are expensive, because they are hashed
/// again for every set they are looked up in.
pub(in crate::commands) fn check_difference(
    view: &View<'_>,
    keys: &[&[u8]],
    mut lengths: impl Iterator<Item = usize>,
) -> Result<()> {
    let (Some(key), Some(first @ 1..)) = (keys.first(), lengths.next()) else { return Ok(()) };
    // When the other sets are small, the lookup is reversed: their members are looked up in the
    // first set.
    let probed = keys.len().min(2 * lengths.sum::<usize>() / first);
    let Some(passes @ 1..) = probed.checked_sub(FREE_PASSES) else { return Ok(()) };
    let bytes = view.used_bytes(key).unwrap_or(0) as usize;
    let long_bytes = bytes.saturating_sub(first * cost::VISIT);
    cost::check_excess(passes, long_bytes, "it looks up long members in many sets")?;
    view.work().add_bytes(passes * long_bytes);
    Ok(())
}
