//! The model of eviction. The leader chooses the victims, and the model decides which of them must
//! stay. If the server evicts one of those, the replies and the final state differ from the model's.

use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::machine::control::KeyList;

use super::{Model, PROTECTED_PREFIX, SET_ASIDE_SUFFIX, fields, lists};

/// The bytes that a short string without a TTL uses besides its name and value.
const KEY_BYTES: usize = 32;
/// The number that stands for `maxmemory` in the first entry of a log.
const MAXMEMORY_ID: u8 = 2;

/// What the log has said about the protection of keys without a TTL.
#[derive(Debug, Clone, Default)]
pub(super) struct EvictionRules {
    maxmemory: u64,
    pub(super) level: u32,
}

impl EvictionRules {
    pub(super) fn bootstrap(&mut self, settings: &[u8]) {
        let mut values = settings.as_chunks::<9>().0.iter();
        let found = values.find_map(|[id, value @ ..]| (*id == MAXMEMORY_ID).then_some(*value));
        self.maxmemory = found.map_or(0, u64::from_le_bytes);
    }
}

impl Model {
    /// Evicts each key that has not changed since the given revision, unless it is protected.
    pub(super) fn evict(&mut self, victims: &KeyList) {
        for (key, revision) in victims.keys() {
            let is_persistent = self.items.get(key).is_some_and(|item| item.deadline.is_none());
            let is_protected = key.starts_with(PROTECTED_PREFIX)
                || key.ends_with(SET_ASIDE_SUFFIX)
                || is_persistent
                    && (key.starts_with(lists::PREFIX) || self.keeps_persistent_keys());
            let fields = fields::FIELDS.map(|field| fields::item_key(key, field));
            // The expiry of a field changes its hash.
            let has_changed = self.has_changed_since(key, revision)
                || !self.changes(&fields, self.index_of(revision), u64::MAX).is_empty();
            if !is_protected && !has_changed {
                self.delete(key);
            }
        }
    }

    /// Returns whether the keys without a TTL use at most a quarter of the limit. That is exact for the
    /// workloads that come near it, which have only short strings and a few queues.
    fn keeps_persistent_keys(&self) -> bool {
        let persistent = self.items.iter().filter(|(key, item)| {
            item.deadline.is_none()
                && !key.starts_with(lists::PREFIX)
                && !key.starts_with(PROTECTED_PREFIX)
        });
        let bytes: usize = persistent.map(|(key, it)| KEY_BYTES + key.len() + it.value.len()).sum();
        self.eviction.level > FIRST_LEVEL && bytes as u64 <= self.eviction.maxmemory / 4
    }
}
