//! Looks up scripts in the replicated cache and in the node-local cache.

use alloc::sync::Arc;

use super::{Replicated, State};
use crate::script::cache::{ScriptSha, parse_sha};

/// Returns the body of a script from the replicated cache or the node-local cache.
pub(crate) fn any_script<'s>(state: &'s State, sha: &ScriptSha) -> Option<&'s Arc<[u8]>> {
    state.scripts.get(sha).or_else(|| state.local.scripts.get(sha))
}

/// Whether the replicated cache has the script with this hex SHA-1.
pub(crate) fn has_replicated_script(state: &Replicated, sha: &[u8]) -> bool {
    parse_sha(sha).is_some_and(|sha| state.scripts.get(&sha).is_some())
}
