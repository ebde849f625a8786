//! The two halves of a search across shards. Each shard searches its own keys and returns a part
//! (`search/parts.rs`). The gateway then runs the same command again, on the parts.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;

use super::find_index;
use crate::base::error::Result;
use crate::base::xxh3::xxh3_128_with_seed;
use crate::txn::View;

/// What a search reads, and what it returns.
#[derive(Clone, Debug, Default)]
pub enum SearchScope {
    /// The search reads all keys, and returns the reply.
    #[default]
    Whole,
    /// The search reads the keys of this shard, and returns its part as a bulk string.
    Part,
    /// The search reads the parts of all shards, and returns the reply.
    Merge(Rc<[Vec<u8>]>),
}

/// Returns the slots that a search in this scope must report, if it begins now.
pub(super) fn searched_slots(view: &View<'_>, scope: &SearchScope) -> Vec<Range<u16>> {
    let layout = view.shard().filter(|_| matches!(scope, SearchScope::Part));
    layout.map_or_else(Vec::new, |layout| layout.served_slots().ranges().collect())
}

/// Returns a hash of the index with this name or alias.
pub(super) fn definition_hash(view: &View<'_>, index: &[u8]) -> Result<u64> {
    let definition =
        view.meter().temporarily(|| view.index_definition(find_index(view, index)?.0))?;
    Ok(definition.iter().fold(0, |hash, it| xxh3_128_with_seed(it, hash) as u64))
}
