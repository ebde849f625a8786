//! Decides which slots move where, and checks that they fit. Nothing here contacts a node.

use std::collections::BTreeMap;
use std::ops::Range;

use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::shard::{SLOT_BYTES_MAX, SlotSet};
use steadfast_core::state::memory::slot_bytes_max;
use steadfast_ops::import::report::format_bytes;
use steadfast_status::ShardMemory;

use super::error::ShardError;
use crate::progress::table;

/// A rebalance leaves a slot alone if it has more bytes than this, and than [`LARGE_SLOT_FACTOR`]
/// average slots. Its requests would wait much longer than those of other slots.
const LARGE_SLOT_BYTES: u64 = 1 << 20;
const LARGE_SLOT_FACTOR: u64 = 16;

/// What a plan must know about one shard.
pub(super) struct ShardUsage {
    pub(super) name: String,
    pub(super) slots: SlotSet,
    /// The slots that hold the stream of a feed. They move only as the last slots of the shard.
    pub(super) feed_slots: SlotSet,
    pub(super) memory: ShardMemory,
}

/// Slots that go from one shard to another. Both are positions in [`Usage::shards`].
#[derive(Debug)]
pub(super) struct Move {
    pub(super) source: usize,
    pub(super) target: usize,
    pub(super) slots: SlotSet,
}

/// The slots and the memory of all shards.
pub(super) struct Usage {
    pub(super) shards: Vec<ShardUsage>,
    /// The estimated size of each slot.
    pub(super) slot_bytes: Vec<u64>,
}

impl Usage {
    /// Plans to give `slots` to `target`.
    pub(super) fn gather(&self, slots: &SlotSet, target: usize) -> Result<Vec<Move>, ShardError> {
        let mut moves = Vec::new();
        for (source, shard) in self.shards.iter().enumerate().filter(|(at, _)| *at != target) {
            let slots = slots.intersection(&shard.slots);
            let feeds = slots.intersection(&shard.feed_slots);
            if !feeds.is_empty() && slots != shard.slots {
                return Err(ShardError::FeedSlots { name: shard.name.clone(), slots: feeds });
            }
            moves.extend((!slots.is_empty()).then_some(Move { source, target, slots }));
        }
        Ok(moves)
    }

    /// Plans the fewest moves that give all shards equally many slots. The slots of feeds, large
    /// slots and those in `pinned` stay.
    pub(super) fn rebalance(&self, pinned: &SlotSet) -> Vec<Move> {
        let average = self.slot_bytes.iter().sum::<u64>() / SLOTS as u64;
        let large = (LARGE_SLOT_FACTOR * average).clamp(LARGE_SLOT_BYTES, SLOT_BYTES_MAX);
        let large = self.slots_above(large);
        let movable = |it: &ShardUsage| {
            it.slots.difference(&it.feed_slots).difference(&large).difference(pinned)
        };
        let movable: Vec<SlotSet> = self.shards.iter().map(movable).collect();
        let mut spare: Vec<usize> = movable.iter().map(SlotSet::len).collect();
        let (mut counts, all) = (self.counts(), 0..self.shards.len());
        while let Some(fullest) =
            all.clone().filter(|at| spare[*at] > 0).max_by_key(|at| counts[*at])
            && let Some(emptiest) = all.clone().min_by_key(|at| counts[*at])
            && counts[fullest] > counts[emptiest] + 1
        {
            spare[fullest] -= 1;
            counts[fullest] -= 1;
            counts[emptiest] += 1;
        }
        self.moves_to(&self.choose_owners(&counts, movable))
    }

    /// Plans to give all slots of `source` to the other shards, beginning with those that have the
    /// fewest.
    pub(super) fn drain(&self, source: usize) -> Vec<Move> {
        let mut counts = self.counts();
        let others = (0..self.shards.len()).filter(|at| *at != source);
        while counts[source] > 0
            && let Some(emptiest) = others.clone().min_by_key(|at| counts[*at])
        {
            counts[source] -= 1;
            counts[emptiest] += 1;
        }
        let movable = self.shards.iter().map(|shard| shard.slots.clone()).collect();
        let mut owners = self.choose_owners(&counts, movable);
        // The last move must take all slots that have a feed.
        let feeds: Vec<usize> = self.shards[source].feed_slots.iter().map(usize::from).collect();
        for slot in &feeds {
            owners[*slot] = owners[feeds[0]];
        }
        self.moves_to(&owners)
    }

    fn counts(&self) -> Vec<usize> {
        self.shards.iter().map(|shard| shard.slots.len()).collect()
    }

    fn slots_above(&self, bytes: u64) -> SlotSet {
        (0..SLOTS as u16).filter(|slot| self.slot_bytes[usize::from(*slot)] > bytes).collect()
    }

    /// Returns an owner for each slot, so that the shards have `wanted` slots. Only the `movable`
    /// slots of each shard get another owner. A range goes to a neighbour where that is possible.
    fn choose_owners(&self, wanted: &[usize], movable: Vec<SlotSet>) -> Vec<usize> {
        let (mut counts, mut owners) = (self.counts(), vec![0; SLOTS]);
        for (at, shard) in self.shards.iter().enumerate() {
            shard.slots.iter().for_each(|slot| owners[usize::from(slot)] = at);
        }
        for (source, mut movable) in movable.into_iter().enumerate() {
            while counts[source] > wanted[source] {
                let is_short = |at: &usize| counts[*at] < wanted[*at];
                let short_owner =
                    |slot: u16| owners.get(usize::from(slot)).copied().filter(is_short);
                // The range, its target, and whether the target takes from its start.
                let to_neighbour = |range: Range<u16>| {
                    let before = range.start.checked_sub(1).and_then(short_owner);
                    let target = before.or_else(|| short_owner(range.end))?;
                    Some((range, target, before.is_some()))
                };
                let to_any =
                    || Some((movable.ranges().last()?, (0..wanted.len()).find(is_short)?, false));
                let next = movable.ranges().find_map(to_neighbour).or_else(to_any);
                let (range, target, from_start) = next.expect("the counts can be reached");
                let count = (counts[source] - wanted[source]).min(wanted[target] - counts[target]);
                let count = count.min(range.len());
                let start = if from_start { range.start } else { range.end - count as u16 };
                movable.set(start..start + count as u16, false);
                owners[usize::from(start)..][..count].fill(target);
                counts[source] -= count;
                counts[target] += count;
            }
        }
        owners
    }

    fn moves_to(&self, owners: &[usize]) -> Vec<Move> {
        let mut moves: BTreeMap<_, SlotSet> = BTreeMap::new();
        for (source, shard) in self.shards.iter().enumerate() {
            for slot in shard.slots.iter().filter(|slot| owners[usize::from(*slot)] != source) {
                let target = owners[usize::from(slot)];
                moves.entry((source, target)).or_default().set(slot..slot + 1, true);
            }
        }
        moves.into_iter().map(|((source, target), slots)| Move { source, target, slots }).collect()
    }

    fn bytes_of(&self, slots: &SlotSet) -> u64 {
        slots.iter().map(|slot| self.slot_bytes[usize::from(slot)]).sum()
    }

    /// Returns the slots of `moves` that are too large for their source or their target. The source
    /// has more memory once its small slots have left, and the target may have got all others.
    pub(super) fn large_slots(&self, moves: &[Move]) -> SlotSet {
        let mut large = SlotSet::default();
        for Move { source, target, slots } in moves {
            let [from, to] = [source, target].map(|at| self.shards[*at].memory);
            let staying = self.slots_above(slot_bytes_max(from.stored, from.capacity));
            let leaving = moves.iter().filter(|it| it.source == *source);
            let freed: u64 = leaving.map(|it| self.bytes_of(&it.slots.difference(&staying))).sum();
            let source_max = slot_bytes_max(from.stored.saturating_sub(freed), from.capacity);
            let arriving = moves.iter().filter(|it| it.target == *target);
            let arriving: u64 = arriving.map(|it| self.bytes_of(&it.slots)).sum();
            let free = to.limit.map_or(u64::MAX, |limit| limit.saturating_sub(to.used));
            for slot in slots.iter() {
                let bytes = self.slot_bytes[usize::from(slot)];
                let stored = to.stored + (arriving - bytes).min(free);
                if bytes > source_max.min(slot_bytes_max(stored, to.capacity)) {
                    large.set(slot..slot + 1, true);
                }
            }
        }
        large
    }

    /// Checks that each target has room for its new keys.
    pub(super) fn check(&self, moves: &[Move], may_evict: bool) -> Result<(), ShardError> {
        for (at, ShardUsage { name, memory, .. }) in self.shards.iter().enumerate() {
            let Some(limit) = memory.limit else { continue };
            let (mut needed, mut kept) = (memory.used, memory.kept_of(memory.used));
            for planned in moves.iter().filter(|it| it.target == at) {
                let bytes = self.bytes_of(&planned.slots);
                needed += bytes;
                kept += self.shards[planned.source].memory.kept_of(bytes);
            }
            let fits_by_eviction = kept <= limit;
            if needed > limit.max(memory.used) && !(may_evict && fits_by_eviction) {
                let name = name.clone();
                return Err(ShardError::NoRoom { name, needed, limit, fits_by_eviction });
            }
        }
        Ok(())
    }

    /// Formats a table of the moves, and one of the shards before and after them.
    pub(super) fn describe(&self, moves: &[Move]) -> String {
        let name = |at: usize| self.shards[at].name.clone();
        let move_rows = moves.iter().map(|Move { source, target, slots }| {
            let data = format_bytes(self.bytes_of(slots));
            [name(*source), name(*target), slots.len().to_string(), data, slots.to_string()]
        });
        let shard_rows = self.shards.iter().enumerate().map(|(at, shard)| {
            let (mut count, mut bytes) = (shard.slots.len(), shard.memory.used);
            for Move { source, target, slots } in moves {
                if *source == at {
                    count -= slots.len();
                    bytes = bytes.saturating_sub(self.bytes_of(slots));
                } else if *target == at {
                    count += slots.len();
                    bytes += self.bytes_of(slots);
                }
            }
            let limit = shard.memory.limit.map_or_else(|| "-".to_owned(), format_bytes);
            let [before, after] = [shard.memory.used, bytes].map(format_bytes);
            [name(at), shard.slots.len().to_string(), count.to_string(), before, after, limit]
        });
        let header =
            ["shard", "slots before", "slots after", "memory before", "memory after", "limit"];
        let moves = table(["from", "to", "count", "data", "slots"], move_rows);
        format!("{moves}\n\n{}\n", table(header, shard_rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(text: &str) -> SlotSet {
        SlotSet::parse(text).expect("the slots are valid")
    }

    /// Returns shards `a`, `b` and so on with these slots. Each slot has 100 bytes.
    fn usage(owned: &[&str]) -> Usage {
        let shards = ('a'..).zip(owned).map(|(name, owned)| ShardUsage {
            name: name.into(),
            slots: slots(owned),
            feed_slots: SlotSet::default(),
            memory: ShardMemory { used: 100 * slots(owned).len() as u64, ..ShardMemory::default() },
        });
        Usage { shards: shards.collect(), slot_bytes: vec![100; SLOTS] }
    }

    fn show(moves: &[Move]) -> String {
        let lines = moves.iter().map(|it| format!("{}>{} {}", it.source, it.target, it.slots));
        lines.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn rebalance_moves_few_slots_in_few_ranges() {
        for (owned, expected) in [
            (&["0-16383", "", ""][..], "0>1 10923-16383; 0>2 5462-10922"),
            (&["0-8191", "8192-16383", ""], "0>2 5462-8191; 1>2 8192-10922"),
            (&["0-99", "100-16383"], "1>0 100-8191"),
            (&["0-5460", "5461-10922", "10923-16383"], ""),
        ] {
            assert_eq!(show(&usage(owned).rebalance(&SlotSet::default())), expected);
        }
    }

    #[test]
    fn rebalance_leaves_feeds_large_slots_and_pinned_slots() {
        let mut usage = usage(&["0-16383", ""]);
        usage.shards[0].feed_slots = slots("16383");
        usage.slot_bytes[16000] = 2 * LARGE_SLOT_BYTES;
        assert_eq!(show(&usage.rebalance(&slots("9000"))), "0>1 8189-8999,9001-15999,16001-16382");
        assert_eq!(show(&usage.rebalance(&slots("10-16383"))), "0>1 0-9");
    }

    #[test]
    fn feed_slots_move_together_and_only_with_all_other_slots() {
        let mut usage = usage(&["0-5460", "5461-10922", "10923-16383"]);
        assert_eq!(show(&usage.drain(1)), "1>0 5461-8191; 1>2 8192-10922");
        usage.shards[1].feed_slots = slots("5461,10000");
        assert_eq!(show(&usage.drain(1)), "1>0 5461-8191,10000; 1>2 8192-9999,10001-10922");
        assert!(matches!(usage.gather(&slots("0-5461"), 2), Err(ShardError::FeedSlots { .. })));
        let moves = usage.gather(&slots("5000-11000"), 2).expect("all of b's slots move");
        assert_eq!(show(&moves), "0>2 5000-5460; 1>2 5461-10922");
    }

    #[test]
    fn eviction_is_offered_only_if_it_makes_enough_room() {
        let mut usage = usage(&["0-99", "100-16383"]);
        let moves = usage.gather(&slots("100-199"), 0).expect("there are no feeds");
        let mut check = |limit, evictable, may_evict| {
            usage.shards[0].memory = ShardMemory {
                used: 10_000,
                limit: Some(limit),
                evictable,
                ..ShardMemory::default()
            };
            match usage.check(&moves, may_evict) {
                Err(ShardError::NoRoom { fits_by_eviction, .. }) => Some(fits_by_eviction),
                result => result.map(|()| None).expect("there is no other error"),
            }
        };
        assert_eq!(check(20_000, 0, false), None);
        assert_eq!(check(15_000, 5_000, false), Some(true));
        assert_eq!(check(15_000, 5_000, true), None);
        assert_eq!(check(15_000, 4_000, true), Some(false));
    }

    #[test]
    fn slot_must_fit_into_the_memory_of_both_shards() {
        const MIB: u64 = 1 << 20;
        let mut usage = usage(&["0-99", "100-16383"]);
        let moves = usage.drain(1);
        (usage.slot_bytes[150], usage.slot_bytes[151]) = (SLOT_BYTES_MAX + 1, 10 * MIB);
        assert_eq!(usage.large_slots(&moves), slots("150"));
        usage.slot_bytes[150] = MIB;
        for (shard, stored, expected) in [(0, 20, ""), (0, 95, "151"), (1, 20, ""), (1, 95, "151")]
        {
            usage.shards.iter_mut().for_each(|it| it.memory.capacity = None);
            let memory = &mut usage.shards[shard].memory;
            (memory.stored, memory.capacity) = (stored * MIB, Some(100 * MIB));
            assert_eq!(usage.large_slots(&moves), slots(expected), "{shard} {stored}");
        }
    }
}
