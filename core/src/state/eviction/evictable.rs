//! Finds all keys that eviction could take, which an undo may therefore leave out.

use alloc::vec::Vec;

use super::groups::{Group, SampledKey, weight};
use super::protection::{Pool, Protection, ProtectionLimits};
use crate::base::key_hash::SLOTS;
use crate::keyspace::Location;
use crate::state::Replicated;

/// About this many keys of a pool decide which groups it has.
const SAMPLE_KEYS: u64 = 4096;

impl Replicated {
    /// Calls `visit` with the database and the name of each key that could go if a cache filled the
    /// memory, and if other keys without a TTL took `other_bytes`. Visits all keys, so it is for tools.
    pub fn visit_evictable_keys(&self, other_bytes: u64, visit: &mut dyn FnMut(usize, &[u8])) {
        let limits = ProtectionLimits::preferred(self);
        let mut pools = Pool::ALL.map(|pool| {
            let (groups, spare) = self.losing_groups(&limits, pool);
            let other_bytes = if pool == Pool::Persistent { other_bytes } else { 0 };
            (limits.strata_of(pool), groups, spare.saturating_sub(other_bytes))
        });
        for location in self.locations() {
            let item = self.keyspace.item(location);
            let stratum = self.keyspace.eviction_data(location).stratum();
            let is_kept = match pools.iter_mut().find(|(strata, ..)| strata.contains(stratum)) {
                _ if limits.of_key(self, location) != Protection::Evictable => true,
                Some((_, groups, spare)) if groups.iter().any(|it| it.contains(&item)) => {
                    spare.checked_sub(item.used_bytes()).map(|rest| *spare = rest).is_some()
                }
                pool => pool.is_some(),
            };
            if !is_kept {
                visit(location.db, item.key);
            }
        }
    }

    fn locations(&self) -> impl Iterator<Item = Location> {
        let slots =
            self.databases_in_use().flat_map(|db| (0..SLOTS as u16).map(move |it| (db, it)));
        slots.flat_map(|(db, slot)| {
            (0..self.keyspace.items(db, slot).len()).map(move |position| Location {
                db,
                slot,
                position,
            })
        })
    }

    /// Returns the largest groups, without which a pool is within its share, and what is then left of it.
    fn losing_groups(&self, limits: &ProtectionLimits, pool: Pool) -> (Vec<Group>, u64) {
        let (surplus, strata) = (limits.surplus(pool), limits.strata_of(pool));
        let step = limits.usage(strata).bytes / SAMPLE_KEYS + 1;
        let (mut sample, mut bytes) = (Vec::new(), 0);
        for location in self.locations().take_while(|_| surplus > 0) {
            let stratum = self.keyspace.eviction_data(location).stratum();
            if strata.contains(stratum) {
                let item = self.keyspace.item(location);
                bytes += item.used_bytes();
                sample.extend(
                    (bytes >= step).then(|| SampledKey::new(&item, stratum, bytes / step * step)),
                );
                bytes %= step;
            }
        }
        let (mut groups, mut lost) = (Vec::new(), 0);
        while lost < surplus
            && let Some((group, keys)) =
                Group::take_largest(&mut sample).filter(|it| !it.1.is_empty())
        {
            lost += weight(&keys);
            groups.push(group);
        }
        (groups, lost.saturating_sub(surplus))
    }
}
