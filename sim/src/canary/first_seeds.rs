//! The seed at which the search for an injected bug starts.
//!
//! Some bugs are exposed by only a few seeds. The search starts at the seed that last exposed the
//! bug and wraps around, so every seed in the budget is still tried. If a search becomes slow,
//! update this table with the seed that `canary run` reports.

use super::CanarySpec;

const FIRST_SEEDS: &[(&str, u64)] = &[
    ("reply-before-apply", 77),
    ("ghost-waiters", 11),
    ("cancellation-ignores-learners", 30),
    ("old-hold-report-counts", 76),
    ("history-keeps-diverged", 429),
    ("install-not-saved", 31),
    ("sample-delay-ignored", 82),
    ("lease-at-election", 5),
    ("lease-starts-at-response", 8),
    ("sequence-reused", 35),
    ("stale-samples-trusted", 114),
    ("read-before-applied", 150),
    ("early-pre-vote-dropped", 31),
    ("unreadable-snapshot-kept", 114),
    ("removed-leader-stays", 269),
    ("serves-too-early", 44),
    ("subscribers-kept", 93),
    ("vote-after-start", 53),
    ("vote-rejection-lost", 11),
    ("waiters-last-in-first-out", 90),
    ("restore-loses-sequences", 63),
    ("joint-consensus-skipped", 69),
    ("flush-during-move", 38),
    ("waiter-survives-move", 6),
    ("read-past-deadline", 18),
    ("snapshot-lacks-parts", 3),
    ("parts-kept", 2),
    ("snapshot-lacks-batch", 12),
    ("recovered-shard-serves", 12),
    ("no-op-ignores-move", 32),
    ("shard-copy-serves", 20),
    ("shard-address-unchecked", 18),
    ("batch-staged-after-discard", 9),
    ("conflict-keeps-one", 12),
    ("disk-space-not-reserved", 8),
    ("exits-before-removal-confirmed", 16),
    ("removal-sent-early", 27),
    ("expiry-events-dropped", 12),
    ("latest-ignored", 8),
    ("level-raised-unchecked", 18),
    ("lost-log-still-counts", 9),
    ("mark-removal-not-synced", 11),
    ("rejoins-after-one-reply", 21),
    ("startup-settings-not-replicated", 9),
    ("vote-before-fsync", 12),
    ("vote-not-persisted", 10),
    ("watch-ignores-move", 8),
];

impl CanarySpec {
    /// Returns the seeds in this bug's budget, in search order.
    pub fn seeds(&self) -> impl Iterator<Item = u64> {
        let found = FIRST_SEEDS.iter().find(|(name, _)| *name == self.name);
        let first = found.map_or(0, |(_, seed)| *seed);
        (first..self.budget).chain(0..first)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ALL, named};
    use super::*;

    #[test]
    fn every_seed_in_the_budget_is_tried() {
        for (name, first) in FIRST_SEEDS {
            let entry = named(name).expect("the name belongs to an injected bug");
            assert_eq!(entry.seeds().next(), Some(*first));
        }
        for entry in ALL {
            let mut seeds: Vec<u64> = entry.seeds().collect();
            seeds.sort_unstable();
            assert!(seeds.into_iter().eq(0..entry.budget), "{}", entry.name);
        }
    }
}
