//! Where to look first. Some planted bugs show in few seeds; the search for them begins at the one that showed it last, goes on from there
//! to the end, and then from the first seed on. That only saves time: each bug is searched for in all of its seeds. Whoever finds that one
//! takes long again writes down the seed that `canary run` names.

use super::Entry;

const LAST_FOUND: &[(&str, u64)] = &[
    ("answers-ahead", 76),
    ("ghost-waiters", 11),
    ("install-not-saved", 31),
    ("late-words-count", 51),
    ("lease-at-election", 18),
    ("lease-from-answer", 133),
    ("number-rebound", 29),
    ("old-words-believed", 27),
    ("read-before-applied", 17),
    ("refused-counts-as-logged", 203),
    ("removed-leader-stays", 330),
    ("serves-too-early", 24),
    ("subscribers-kept", 93),
    ("vote-after-start", 51),
    ("vote-refusal-lost", 50),
    ("waiters-last-in-first-out", 18),
];

impl Entry {
    /// All seeds in which it may be found, in the order in which they are tried.
    pub fn seeds(&self) -> impl Iterator<Item = u64> {
        let found = LAST_FOUND.iter().find(|(name, _)| *name == self.name);
        let first = found.map_or(0, |(_, seed)| *seed);
        (first..self.budget).chain(0..first)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ALL, named};
    use super::*;

    /// Each name is that of a planted bug, and whatever is tried first, all seeds are tried.
    #[test]
    fn no_seed_is_left_out() {
        for (name, first) in LAST_FOUND {
            let entry = named(name).expect("there is such a planted bug");
            assert_eq!(entry.seeds().next(), Some(*first));
        }
        for entry in ALL {
            let mut seeds: Vec<u64> = entry.seeds().collect();
            seeds.sort_unstable();
            assert!(seeds.into_iter().eq(0..entry.budget), "{}", entry.name);
        }
    }
}
