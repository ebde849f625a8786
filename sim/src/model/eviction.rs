//! The model of eviction. The leader chooses the victims, and the model decides which of them must
//! stay. If the server evicts one of those, the replies and the final state differ from the model's.

use std::collections::BTreeSet;

use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::machine::control::KeyList;

use super::{Item, Model, PROTECTED_PREFIX, SET_ASIDE_SUFFIX, fields, lists};

/// The bytes that a short string without a TTL uses besides its name and value.
const KEY_BYTES: usize = 32;
/// A lock has at most this many bytes in its name and value. A larger key that was created with `NX` is
/// protected only while memory is within the limit.
const LOCK_BYTES_MAX: usize = 512;
/// The number that stands for `maxmemory` in the first entry of a log.
const MAXMEMORY_ID: u8 = 2;

/// What the log has said about the protection of keys without a TTL.
#[derive(Debug, Clone, Default)]
pub(super) struct EvictionRules {
    maxmemory: u64,
    pub(super) level: u32,
    /// The existing keys that were created with `NX`.
    pub(super) created_with_nx: BTreeSet<Vec<u8>>,
    /// The victims that the server has spared in the current entry.
    spared: Vec<Vec<u8>>,
}

impl EvictionRules {
    pub(super) fn bootstrap(&mut self, settings: &[u8]) {
        let mut values = settings.as_chunks::<9>().0.iter();
        let found = values.find_map(|[id, value @ ..]| (*id == MAXMEMORY_ID).then_some(*value));
        self.maxmemory = found.map_or(0, u64::from_le_bytes);
    }
}

impl Model {
    /// Supplies the victims that the server has spared in the next entry. The model does not count memory
    /// to the byte, so it follows the server for large keys that were created with `NX`, and for no others.
    pub fn set_spared_victims(&mut self, keys: Vec<Vec<u8>>) {
        self.eviction.spared = keys;
    }

    fn is_spared_large_lock(&self, key: &[u8]) -> bool {
        let is_large = |item: &Item| key.len() + item.value.len() > LOCK_BYTES_MAX;
        self.eviction.created_with_nx.contains(key)
            && self.items.get(key).is_some_and(is_large)
            && self.eviction.spared.iter().any(|it| it == key)
    }

    /// Evicts each key that has not changed since the given revision, unless it is protected.
    pub(super) fn evict(&mut self, victims: &KeyList) {
        for (key, revision) in victims.keys() {
            let is_persistent = self.items.get(key).is_some_and(|item| item.deadline.is_none());
            let is_protected = key.starts_with(PROTECTED_PREFIX)
                || key.ends_with(SET_ASIDE_SUFFIX)
                || self.is_spared_large_lock(key)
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

#[cfg(test)]
mod tests {
    use steadfast_core::state::eviction::Victim;

    use super::*;
    use crate::model::Control;

    #[test]
    fn only_a_large_lock_follows_the_server() {
        let (mut model, large) = (Model::default(), [b'x'; 600]);
        let keys: [(&[u8], &[u8], &[u8]); 4] = [
            (b"spared", &large, b"NX"),
            (b"taken", &large, b"NX"),
            (b"small", b"x", b"NX"),
            (b"plain", &large, b"GET"),
        ];
        for (key, value, option) in keys {
            model.set(key, value, &[option, b"PX", b"100"]);
        }
        model.set_spared_victims(["spared", "small", "plain"].map(Vec::from).into());
        let victims =
            keys.map(|(key, ..)| Victim { db: 0, key: key.into(), revision: 1, bytes: 0 });
        let Control::Evict(victims) = Control::evict(&victims) else { unreachable!() };
        model.evict(&victims);
        assert_eq!(model.items.keys().collect::<Vec<_>>(), [b"spared"]);
    }
}
