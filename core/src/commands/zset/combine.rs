//! Union, intersection and difference of sorted sets. Plain sets are also accepted as inputs, with
//! a score of 1 for each member.

use alloc::borrow::Cow;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::range::members_reply;
use crate::base::budget::Budget;
use crate::base::cost::{FREE_PASSES, Work};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_double;
use crate::base::reply::Reply;
use crate::commands::options::count::at_least;
use crate::commands::options::reply_limit::{
    COLLECTION_WORK_PER_BYTE, check_difference, check_repeated_keys,
};
use crate::spec::args::{Args, keyword};
use crate::txn::{Txn, View};
use crate::types::value::CollectionRef;
use crate::types::{SetRef, Zset, ZsetRef};

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// Whether the result is returned, stored or counted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CombineOutput {
    Reply,
    Store,
    Count,
}

/// How a member's scores from several inputs are combined.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

/// Members with their scores.
type Members<'a> = Vec<(Cow<'a, [u8]>, f64)>;

/// Memory reserved per result member: its slot in [`Members`] and in the sort buffer, and its reply
/// elements.
const MEMBER_BYTES: usize = 96;

/// The value of an input key.
#[derive(Clone, Copy)]
enum SourceValue<'a> {
    Missing,
    Set(SetRef<'a>),
    Zset(ZsetRef<'a>),
}

#[derive(Clone, Copy)]
struct WeightedSource<'a> {
    content: SourceValue<'a>,
    weight: f64,
    work: &'a Work,
    budget: &'a Budget,
}

/// The parsed arguments of ZUNION, ZINTER, ZDIFF or one of their variants.
struct CombineQuery<'a> {
    sources: Vec<WeightedSource<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The LIMIT of ZINTERCARD, or 0 for no limit.
    limit: usize,
    budget: &'a Budget,
}

impl Aggregate {
    /// Combines two scores. A sum that is NaN (infinity minus infinity) becomes 0.
    fn combine(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum if (one + other).is_nan() => 0.0,
            Self::Sum => one + other,
            Self::Min if other < one => other,
            Self::Max if other > one => other,
            Self::Min | Self::Max => one,
        }
    }
}

impl<'a> WeightedSource<'a> {
    fn lookup(view: &View<'a>, key: &[u8]) -> Result<Self> {
        let content = match view.collection(key)? {
            None => SourceValue::Missing,
            Some(CollectionRef::Set(set)) => SourceValue::Set(set),
            Some(CollectionRef::Zset(zset)) => SourceValue::Zset(zset),
            Some(_) => return Err(ReplyError::WRONG_TYPE),
        };
        Ok(Self { content, weight: 1.0, work: view.work(), budget: view.budget() })
    }

    fn len(&self) -> usize {
        match self.content {
            SourceValue::Missing => 0,
            SourceValue::Set(set) => set.len(),
            SourceValue::Zset(zset) => zset.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        self.work.search(1);
        self.work.write(member.len());
        self.budget.try_reserve_lookup(member).then_some(())?;
        match self.content {
            SourceValue::Missing => None,
            SourceValue::Set(set) => set.contains(member).then_some(1.0),
            SourceValue::Zset(zset) => zset.score(member),
        }
    }

    /// Iterates over the members and their unweighted scores.
    fn iter(&self) -> impl Iterator<Item = (Cow<'a, [u8]>, f64)> + use<'a> {
        let (set, zset) = match self.content {
            SourceValue::Missing => (None, None),
            SourceValue::Set(set) => (Some(set), None),
            SourceValue::Zset(zset) => (None, Some(zset)),
        };
        let from_set = set.into_iter().flat_map(SetRef::iter).map(|member| (member, 1.0));
        let from_zset = zset.into_iter().flat_map(|zset| zset.iter_from(0));
        let work = self.work;
        let all = from_set.chain(from_zset.map(|(member, score)| (Cow::Borrowed(member), score)));
        all.inspect(|(member, _)| work.read(member))
    }

    /// Applies the weight. Infinity times 0 becomes 0.
    fn weighted(&self, score: f64) -> f64 {
        let weighted = self.weight * score;
        if weighted.is_nan() { 0.0 } else { weighted }
    }
}

impl<'a> CombineQuery<'a> {
    /// Parses `numkeys` and all arguments after it.
    fn parse(
        view: &View<'a>,
        args: &mut Args<'_>,
        operation: SetOperation,
        mode: CombineOutput,
    ) -> Result<Self> {
        let (name, count) = (args.argv()[0], args.int()?);
        if count < 1 {
            let name = alloc::string::String::from_utf8_lossy(name).to_ascii_lowercase();
            let text = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(ReplyError::new(text));
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let (keys, options) = args.rest().split_at_checked(count).ok_or(ReplyError::SYNTAX)?;
        let sources =
            keys.iter().map(|key| WeightedSource::lookup(view, key)).collect::<Result<_>>()?;
        let mut query = Self {
            sources,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
            budget: view.budget(),
        };
        query.parse_options(options, operation, mode)?;
        check_repeated_keys(view, keys, COLLECTION_WORK_PER_BYTE)?;
        if operation == SetOperation::Difference {
            check_difference(view, keys, query.sources.iter().map(WeightedSource::len))?;
        }
        Ok(query)
    }

    fn parse_options(
        &mut self,
        options: &[&[u8]],
        operation: SetOperation,
        mode: CombineOutput,
    ) -> Result<()> {
        let counts = mode == CombineOutput::Count;
        let aggregates = operation != SetOperation::Difference && !counts;
        let (mut remaining, keys) = (options, self.sources.len());
        while let [arg, rest @ ..] = remaining {
            remaining = match (keyword(arg).as_slice(), rest) {
                (b"WEIGHTS", _) if aggregates && rest.len() >= keys => {
                    let (weights, rest) = rest.split_at(keys);
                    for (source, weight) in self.sources.iter_mut().zip(weights) {
                        let error = ReplyError::from_static("ERR weight value is not a float");
                        source.weight = parse_double(weight).ok_or(error)?;
                    }
                    rest
                }
                (b"AGGREGATE", [arg, rest @ ..]) if aggregates => {
                    self.aggregate = match keyword(arg).as_slice() {
                        b"SUM" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        _ => return Err(ReplyError::SYNTAX),
                    };
                    rest
                }
                (b"WITHSCORES", _) if mode == CombineOutput::Reply => {
                    self.with_scores = true;
                    rest
                }
                (b"LIMIT", [limit, rest @ ..]) if counts => {
                    self.limit = at_least(0, limit, "ERR LIMIT can't be negative")?;
                    rest
                }
                _ => return Err(ReplyError::SYNTAX),
            };
        }
        Ok(())
    }

    /// Returns the inputs, smallest first. The order must match Redis's, because floating-point
    /// sums depend on it.
    fn by_size(&self) -> Vec<WeightedSource<'a>> {
        let mut sources = self.sources.clone();
        sources.sort_by_key(WeightedSource::len);
        sources
    }

    fn union(&self) -> Members<'a> {
        let mut combined: BTreeMap<Cow<'a, [u8]>, f64> = BTreeMap::new();
        for source in self.by_size() {
            source.work.insert(source.len());
            for (member, score) in source.iter() {
                let score = source.weighted(score);
                match combined.entry(member) {
                    Entry::Vacant(entry) if self.budget.try_reserve(2 * MEMBER_BYTES) => {
                        entry.insert(score);
                    }
                    Entry::Vacant(_) => return Vec::new(),
                    Entry::Occupied(mut entry) => {
                        let sum = self.aggregate.combine(*entry.get(), score);
                        entry.insert(sum);
                    }
                }
            }
        }
        combined.into_iter().collect()
    }

    /// Computes the intersection lazily, so that ZINTERCARD can stop at its limit.
    fn intersection(&self) -> impl Iterator<Item = (Cow<'a, [u8]>, f64)> + use<'a> {
        let (sources, aggregate) = (self.by_size(), self.aggregate);
        let first = sources.first().copied();
        first.into_iter().flat_map(|first| first.iter().map(move |pair| (first, pair))).filter_map(
            move |(first, (member, score))| {
                let mut combined = first.weighted(score);
                for other in sources.iter().skip(1) {
                    // As in Redis, infinity times 0 stays NaN here. SUM then yields 0, and MIN and
                    // MAX ignore it.
                    combined = aggregate.combine(combined, other.score(&member)? * other.weight);
                }
                Some((member, combined))
            },
        )
    }

    fn difference(&self) -> Members<'a> {
        let Some((first, others)) = self.sources.split_first() else { return Vec::new() };
        // Looking up every member of the first set in many small sets would be quadratic. Instead,
        // look up the small sets' members in the first set.
        let length = if others.len() > FREE_PASSES { first.len() } else { 0 };
        let (small, large): (Vec<&WeightedSource<'a>>, Vec<_>) =
            others.iter().partition(|other| other.len() < length);
        let members = small.iter().flat_map(|other| other.iter()).map(|(member, _)| member);
        let removed: BTreeSet<_> = members
            .filter(|member| first.score(member).is_some() && self.budget.try_reserve(MEMBER_BYTES))
            .collect();
        let is_in_difference = |member: &[u8]| {
            !removed.contains(member) && large.iter().all(|other| other.score(member).is_none())
        };
        let difference = first.iter().filter(|(member, _)| is_in_difference(member));
        difference.take_while(|_| self.budget.try_reserve(MEMBER_BYTES)).collect()
    }

    /// Returns the result, sorted by score and then by member.
    fn run(&self, operation: SetOperation) -> Members<'a> {
        let mut members = match operation {
            SetOperation::Union => self.union(),
            SetOperation::Intersection => {
                self.intersection().take_while(|_| self.budget.try_reserve(MEMBER_BYTES)).collect()
            }
            SetOperation::Difference => self.difference(),
        };
        members.sort_by(|(one, score), (other, other_score)| {
            let by_score = score.partial_cmp(other_score).unwrap_or(Ordering::Equal);
            by_score.then_with(|| one.cmp(other))
        });
        members
    }
}

pub(super) fn zdiff<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_members(view, args, SetOperation::Difference)
}

pub(super) fn zdiffstore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    store(tx, args, SetOperation::Difference, "zdiffstore")
}

pub(super) fn zinter<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_members(view, args, SetOperation::Intersection)
}

pub(super) fn zintercard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let query =
        CombineQuery::parse(view, &mut args, SetOperation::Intersection, CombineOutput::Count)?;
    let limit = if query.limit == 0 { usize::MAX } else { query.limit };
    Ok(Reply::Int(query.intersection().take(limit).count() as i64))
}

pub(super) fn zinterstore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    store(tx, args, SetOperation::Intersection, "zinterstore")
}

pub(super) fn zunion<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    reply_with_members(view, args, SetOperation::Union)
}

pub(super) fn zunionstore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    store(tx, args, SetOperation::Union, "zunionstore")
}

fn reply_with_members<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    operation: SetOperation,
) -> Result<Reply<'a>> {
    let query = CombineQuery::parse(view, &mut args, operation, CombineOutput::Reply)?;
    Ok(members_reply(query.run(operation), query.with_scores))
}

fn store(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    operation: SetOperation,
    event: &str,
) -> Result<Reply<'static>> {
    let target = args.bytes()?;
    let mut stored = Zset::default();
    let query = CombineQuery::parse(&tx.view(), &mut args, operation, CombineOutput::Store)?;
    for (member, score) in query.run(operation) {
        if query.budget.try_reserve_element(member.len(), 2) {
            stored.set(&member, score);
        }
    }
    Ok(Reply::Int(tx.store(target, event, stored) as i64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Set;

    fn outcome(query: &CombineQuery<'_>, operation: SetOperation) -> Vec<(Vec<u8>, f64)> {
        let members = query.run(operation).into_iter();
        members.map(|(member, score)| (member.into_owned(), score)).collect()
    }

    /// Covers sets of integers and sets of strings.
    #[test]
    fn plain_set_members_have_score_one() {
        let number_bytes = |number: u32| format!("{number}").into_bytes();
        let (mut ints, mut strings, mut zset) = (Set::default(), Set::default(), Zset::default());
        strings.add(b"word");
        for number in 0..300 {
            ints.add(&number_bytes(number));
            strings.add(&number_bytes(2 * number));
            zset.set(&number_bytes(3 * number), f64::from(number));
        }
        let (work, budget) = (Work::default(), Budget::unlimited());
        let source =
            |content, weight| WeightedSource { content, weight, work: &work, budget: &budget };
        let sources = [
            source(SourceValue::Zset(zset.as_ref()), 2.0),
            source(SourceValue::Set(ints.as_ref()), 3.0),
            source(SourceValue::Set(strings.as_ref()), 5.0),
        ];
        let mut query = CombineQuery {
            sources: sources.into(),
            budget: &budget,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let expected: Vec<_> =
            (0..50).map(|at| (number_bytes(6 * at), f64::from(4 * at) + 8.0)).collect();
        assert_eq!(outcome(&query, SetOperation::Intersection), expected);
        let union = outcome(&query, SetOperation::Union);
        let is_in =
            |at: &u32| *at < 300 || at.is_multiple_of(3) || (at.is_multiple_of(2) && *at < 600);
        assert_eq!(union.len(), 1 + (0..900).filter(is_in).count());
        query.aggregate = Aggregate::Max;
        assert!(outcome(&query, SetOperation::Union).contains(&(b"word".to_vec(), 5.0)));
        query.sources.reverse();
        let difference = outcome(&query, SetOperation::Difference);
        assert!(difference.iter().all(|(_, score)| score.total_cmp(&1.0).is_eq()));
        assert_eq!(
            difference.len(),
            1 + (300..600).filter(|at| at % 2 == 0 && at % 3 != 0).count()
        );
    }
}
