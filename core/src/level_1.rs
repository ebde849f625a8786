//! What semantics level 1 (version 0.2.0) does differently from today's code. A log of that level
//! replays only under its own rules, so nothing here may change or go away.

use alloc::string::String;

use crate::base::number::{print_double, print_shortest};
use crate::entry::FIRST_LEVEL;

/// The number of replicated settings, which all count toward the digest.
pub(crate) const SETTINGS: usize = 14;

/// Whether `TIME` gives all requests of a millisecond the same value, and `os.clock` starts at 0.
pub(crate) const fn shares_time(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether a key is left out of an index if the `FILTER` needs more than 1 MiB for it.
pub(crate) const fn skips_large_filter_input(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether a purge keeps the field names of deleted stream entries.
pub(crate) const fn keeps_stream_names(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether eviction protects keys only for the commands that have used them, and not for lacking a
/// TTL (`state/eviction/level_1.rs`). Fewer commands give a role to a key, and a string with any role
/// counts as a lock.
pub(crate) const fn evicts_by_use(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether a blocking pop is final before its reply has been sent, so that no list name is reserved.
pub(crate) const fn pops_at_once(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether a member's flags are applied even if another change has come first.
pub(crate) const fn ignores_expected_values(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether only a shard records how far its fencing tokens are ahead of log time, and not for
/// `FENCEFLOOR`. It does so in its layout.
pub(crate) const fn has_lead_only_for_moves(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether requests lack the names of their clients, which version 0.2.0 cannot decode.
pub const fn omits_client_names(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether an undo knows only the declared keys of the writes during its load. It then takes no
/// removed elements, merges a hash or a set only on request, and `LOAD STATUS` has no fields for it.
pub(crate) const fn records_declared_keys(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether a load has no name, and each one that begins forgets an interrupted one.
pub(crate) const fn forgets_interrupted_loads(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// Whether no string is stored compressed, which version 0.2.0 could not read.
pub const fn lacks_compression(level: u32) -> bool {
    level == FIRST_LEVEL
}

/// A blocking pop marks at most this many of its keys as queues.
pub(crate) const RECORDED_QUEUES_MAX: usize = 256;

/// Prints a score that can become part of the state. Level 1 prints no integer from 2^52 on in full.
pub fn print_score_at(level: u32, score: f64) -> String {
    let is_large = score.is_finite() && score.abs() >= (1_u64 << 52) as f64;
    if level == FIRST_LEVEL && is_large { print_shortest(score) } else { print_double(score) }
}
