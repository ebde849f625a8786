//! Finds the indexes that have a prefix of a key, without visiting the others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Bound::{Included, Unbounded};

/// The names of the indexes, by prefix.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    names: BTreeMap<Rc<[u8]>, BTreeSet<Rc<[u8]>>>,
    /// A prefix counts as often as it was given.
    count: usize,
}

impl Prefixes {
    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) fn add(&mut self, name: &Rc<[u8]>, prefixes: &[Rc<[u8]>]) {
        self.count += prefixes.len();
        for prefix in prefixes {
            self.names.entry(Rc::clone(prefix)).or_default().insert(Rc::clone(name));
        }
    }

    pub(super) fn remove(&mut self, name: &[u8], prefixes: &[Rc<[u8]>]) {
        self.count -= prefixes.len();
        for prefix in prefixes {
            if self.names.get_mut(prefix).is_some_and(|it| it.remove(name) && it.is_empty()) {
                self.names.remove(prefix);
            }
        }
    }

    /// Returns the names of the indexes that have a prefix of `key`, in order.
    pub(super) fn matching(&self, key: &[u8]) -> Vec<Rc<[u8]>> {
        let (mut found, mut rest) = (Vec::new(), Some(key));
        // No prefix of `key` lies between it and its predecessor, so the others are prefixes of both.
        while let Some(key) = rest
            && let Some((prefix, names)) =
                self.names.range::<[u8], _>((Unbounded, Included(key))).next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
            rest = Some(&key[..common]);
            if common == prefix.len() {
                found.extend(names.iter().cloned());
                rest = common.checked_sub(1).map(|length| &key[..length]);
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn matching_agrees_with_a_scan_of_all_indexes() {
        let mut rng = Rng::seeded(3);
        let word = |rng: &mut Rng| -> Rc<[u8]> {
            (0..rng.below(6)).map(|_| b'a' + rng.below(3) as u8).collect()
        };
        let (mut prefixes, mut model) = (Prefixes::default(), BTreeMap::<Rc<[u8]>, Vec<_>>::new());
        for _ in 0..3000 {
            let name: Rc<[u8]> = Rc::from([rng.below(20) as u8]);
            if let Some(old) = model.remove(&name) {
                prefixes.remove(&name, &old);
            } else {
                let new: Vec<_> = (0..=rng.below(3)).map(|_| word(&mut rng)).collect();
                prefixes.add(&name, &new);
                model.insert(name, new);
            }
            let key = word(&mut rng);
            let expected = model.iter().filter(|(_, all)| all.iter().any(|it| key.starts_with(it)));
            assert!(prefixes.matching(&key).iter().eq(expected.map(|(name, _)| name)));
            assert_eq!(prefixes.count(), model.values().map(Vec::len).sum::<usize>());
        }
    }
}
