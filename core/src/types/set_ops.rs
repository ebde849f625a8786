//! Unions, differences and intersections of sets.
//!
//! The encoding of a stored result is part of the replicated state and must match Redis. Each
//! result therefore starts in the same encoding as in Redis, and members are added in the same
//! order.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::INTSET_ENTRIES_MAX;
use super::intset::IntSet;
use super::packed::Packed;
use super::set::{Set, SetRef};
use crate::base::budget::Budget;
use crate::base::number::parse_int;

impl Set {
    /// Returns the union of `sets`.
    pub(crate) fn union(sets: &[SetRef<'_>], budget: &Budget) -> Self {
        // If an input is too big for the compact encodings, the result is large regardless of
        // insertion order. In that case, start from a clone of the biggest input.
        let base = sets.iter().enumerate().filter(|(_, set)| set.forces_large_encoding());
        let base_index = base.max_by_key(|(_, set)| set.len()).map(|(at, _)| at);
        let mut result = match base_index.and_then(|at| sets.get(at)) {
            // The clone shares its nodes with the original, but edits may end up copying all of
            // them.
            Some(SetRef::Large(sorted)) if budget.try_reserve(sorted.entries().bytes()) => {
                Self::from_sorted((*sorted).clone())
            }
            _ => Self::default(),
        };
        for (at, set) in sets.iter().enumerate() {
            if Some(at) != base_index {
                result.add_all(set.iter(), budget);
            }
        }
        result
    }

    /// Returns the members of `first` that are in none of `others`.
    pub(crate) fn difference(first: SetRef<'_>, others: &[SetRef<'_>], budget: &Budget) -> Self {
        if others.iter().any(|other| other.ptr_eq(first)) {
            return Self::default();
        }
        let lookup_cost = first.len() * (others.len() + 1) / 2;
        let removal_cost = first.len() + others.iter().map(|other| other.len()).sum::<usize>();
        if lookup_cost <= removal_cost {
            let mut others = others.to_vec();
            // larger sets are more likely to contain a member
            others.sort_by_key(|other| Reverse(other.len()));
            let is_kept = |member: &Cow<'_, [u8]>| !others.iter().any(|it| it.contains(member));
            let mut result = Self::default();
            let members = first.iter().take_while(|member| budget.try_reserve_lookup(member));
            result.add_all(members.filter(is_kept), budget);
            return result;
        }
        let mut result = Self::union(&[first], budget);
        for other in others {
            if result.len() == 0 {
                break;
            }
            for member in other.iter().take_while(|member| budget.try_reserve_lookup(member)) {
                result.remove(&member);
            }
        }
        result
    }

    /// Returns an iterator over the members common to all `sets`, in the iteration order of the
    /// smallest set.
    pub(crate) fn common_members<'a>(
        sets: &[SetRef<'a>],
        budget: &Budget,
    ) -> impl Iterator<Item = Cow<'a, [u8]>> {
        let mut sets = sets.to_vec();
        sets.sort_by_key(|set| set.len());
        let smallest = sets.first().copied();
        sets.retain(|set| smallest.is_some_and(|smallest| !set.ptr_eq(smallest)));
        let members = smallest.into_iter().flat_map(SetRef::iter);
        members
            .take_while(|member| budget.try_reserve_lookup(member))
            .filter(move |member| sets.iter().all(|set| set.contains(member)))
    }

    /// Returns the intersection of `sets`.
    pub(crate) fn intersection(sets: &[SetRef<'_>], budget: &Budget) -> Self {
        let smallest = sets.iter().min_by_key(|set| set.len());
        let mut result = match smallest {
            Some(SetRef::Ints(_)) => Self::default(),
            _ => Self::Small(Packed::default()),
        };
        result.add_all(Self::common_members(sets, budget), budget);
        result.try_convert_to_intset();
        result
    }

    fn add_all<'a>(&mut self, members: impl Iterator<Item = Cow<'a, [u8]>>, budget: &Budget) {
        for member in members.take_while(|member| budget.try_reserve_temporary(2 * member.len())) {
            if self.add(&member) {
                budget.try_reserve_element(member.len(), 1);
            }
        }
    }

    /// Converts the set to an intset if it contains only integers and is small enough.
    fn try_convert_to_intset(&mut self) {
        if matches!(self.as_ref(), SetRef::Ints(_)) || self.len() > INTSET_ENTRIES_MAX {
            return;
        }
        let numbers: Option<Vec<i64>> = self.iter().map(|member| parse_int(&member)).collect();
        let Some(mut numbers) = numbers else { return };
        numbers.sort_unstable();
        let mut ints = IntSet::default();
        for number in numbers {
            ints.add(number);
        }
        *self = Self::from_intset(ints);
    }
}

impl SetRef<'_> {
    /// Returns whether every superset of this set has the large encoding, regardless of insertion
    /// order.
    fn forces_large_encoding(self) -> bool {
        matches!(self, Self::Large(_)) && self.len() > INTSET_ENTRIES_MAX
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::base::number::int_bytes;
    use crate::base::rng::Rng;

    fn refs<'a>(sets: &[&'a Set]) -> Vec<SetRef<'a>> {
        sets.iter().map(|set| set.as_ref()).collect()
    }

    fn set_of(members: impl IntoIterator<Item = Vec<u8>>) -> Set {
        let mut set = Set::for_members(b"1", 1);
        set.add_all(members.into_iter().map(Cow::Owned), &Budget::unlimited());
        set
    }

    fn numbers(range: core::ops::Range<i64>) -> impl Iterator<Item = Vec<u8>> {
        range.map(int_bytes)
    }

    fn sorted(set: &Set) -> BTreeSet<Vec<u8>> {
        set.iter().map(Cow::into_owned).collect()
    }

    #[test]
    fn results_match_btree_set() {
        let mut rng = Rng::seeded(5);
        for _ in 0..100 {
            let sets: Vec<Set> = (0..=rng.below(4))
                .map(|_| {
                    let (size, non_integers) = (rng.below(900), rng.below(3) == 0);
                    let member = |rng: &mut Rng| {
                        let mut member = int_bytes(rng.below(1000) as i64);
                        member.extend(non_integers.then_some(b'x'));
                        member
                    };
                    set_of((0..size).map(|_| member(&mut rng)))
                })
                .collect();
            let borrowed = refs(&sets.iter().collect::<Vec<_>>());
            let models: Vec<BTreeSet<Vec<u8>>> = sets.iter().map(sorted).collect();
            let union = models.iter().flatten().cloned().collect();
            let common = models[0]
                .iter()
                .filter(|member| models.iter().all(|model| model.contains(*member)))
                .cloned()
                .collect();
            let difference = models[0]
                .iter()
                .filter(|member| !models[1..].iter().any(|model| model.contains(*member)))
                .cloned()
                .collect();
            assert_eq!(sorted(&Set::union(&borrowed, &Budget::unlimited())), union);
            assert_eq!(sorted(&Set::intersection(&borrowed, &Budget::unlimited())), common);
            assert_eq!(
                sorted(&Set::difference(borrowed[0], &borrowed[1..], &Budget::unlimited())),
                difference
            );
            assert_eq!(Set::difference(borrowed[0], &[borrowed[0]], &Budget::unlimited()).len(), 0);
        }
    }

    /// Checks the encodings that SINTERSTORE, SUNIONSTORE and SDIFFSTORE produce.
    #[test]
    fn result_encodings_match_redis() {
        let non_integers = |count: i64| numbers(0..count).map(|number| [b"w", &*number].concat());
        let (few, many) = (set_of(numbers(0..10)), set_of(numbers(0..600)));
        let (some, more) = (set_of(non_integers(128)), set_of(non_integers(129)));
        assert_eq!(
            [&few, &many, &some, &more].map(Set::encoding),
            ["intset", "hashtable", "listpack", "hashtable"]
        );
        for (sets, expected) in [
            (&[&few, &few][..], "intset"),
            (&[&few, &many], "hashtable"),
            (&[&few, &some], "hashtable"),
            (&[&some], "listpack"),
            (&[&more], "hashtable"),
        ] {
            assert_eq!(Set::union(&refs(sets), &Budget::unlimited()).encoding(), expected);
        }
        let both = set_of(non_integers(20).chain(numbers(0..20)));
        for (sets, expected) in [
            (&[&many, &set_of(numbers(0..513))][..], "hashtable"),
            (&[&many, &set_of(numbers(88..1000))], "intset"),
            (&[&both, &many], "intset"),
            (&[&both, &some], "listpack"),
            (&[&more], "hashtable"),
            (&[&more, &some], "listpack"),
        ] {
            assert_eq!(Set::intersection(&refs(sets), &Budget::unlimited()).encoding(), expected);
        }
        for (first, others, expected) in [
            (&many, &[&few][..], "hashtable"),
            (&many, &[&set_of(numbers(0..100))], "intset"),
            // Subtracting many small sets from a large set keeps the large encoding.
            (&many, &[&set_of(numbers(0..100)), &few, &few, &few], "hashtable"),
            (&both, &[&few], "listpack"),
            (&both, &[&some], "intset"),
        ] {
            assert_eq!(
                Set::difference(first.as_ref(), &refs(others), &Budget::unlimited()).encoding(),
                expected
            );
        }
    }
}
