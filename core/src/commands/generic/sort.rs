//! SORT and SORT_RO. Test scripts: tests/scripts/generic/sort*.
//!
//! Where Redis leaves the order unspecified (set members, elements of equal weight), we use byte
//! order or the order of the source, so that the result is deterministic.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::base::budget::REPLY_BYTES;
use crate::base::cost::{self, FREE_PASSES, SEARCH};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::number::{parse_double, parse_int};
use crate::base::reply::Reply;
use crate::shard::is_pattern_in_slot;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags, sort_target,
};
use crate::txn::{Handler, Text, Txn, View};
use crate::types::value::CollectionRef;
use crate::types::{Hash, List, ListEnd};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Generic,
    commands: &[
        CommandSpec {
            name: "SORT",
            arity: Arity::AtLeast(2),
            keys: Keys::Sort,
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | SET | SORTED_SET | LIST | DANGEROUS),
            handler: Handler::ReadOrWrite {
                changes: |argv| sort_target(argv).is_some(),
                write: sort,
                read: sort_ro,
            },
            summary: "Orders a list, set or sorted set by value or by external weights, and returns or \
                 stores the result.",
            syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]",
            since: "1.0.0",
            complexity: "O(N*log(N)+M) to sort N elements and return M",
        },
        CommandSpec {
            name: "SORT_RO",
            arity: Arity::AtLeast(2),
            keys: Keys::SortReadOnly,
            flags: flags!(),
            categories: categories!(READ | SET | SORTED_SET | LIST | DANGEROUS),
            handler: Handler::Read(sort_ro),
            summary: "Works like SORT, but is read-only and has no STORE option.",
            syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]",
            since: "7.0.0",
            complexity: "O(N*log(N)+M) to sort N elements and return M",
        },
    ],
};

fn sort(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let query = SortQuery::parse(&mut args, true)?;
    let view = tx.view();
    let found = query.run(&view)?;
    let target = query.store.ok_or(ReplyError::SYNTAX)?;
    let mut list = List::default();
    let elements = found.iter().map(|found| found.as_deref().unwrap_or_default());
    for element in
        elements.take_while(|element| view.budget().try_reserve_element(element.len(), 1))
    {
        list.push(ListEnd::Right, element);
    }
    Ok(Reply::Int(tx.store(target, "sortstore", list) as i64))
}

fn sort_ro<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    SortQuery::parse(&mut args, false)?.run(view).map(reply)
}

fn reply(found: Vec<Option<Cow<'_, [u8]>>>) -> Reply<'_> {
    Reply::Array(found.into_iter().map(|found| found.map_or(Reply::Nil, Reply::Bulk)).collect())
}

/// The maximum total size of GET results while applying a log entry. A pattern can resolve to the
/// same large value for every element, and every node would have to copy all of them.
const GET_RESULT_BYTES_MAX: usize = 256 << 20;
/// Memory reserved per element: the element and its weight in the input, the output and the sort
/// buffer.
const BYTES_PER_SORTED_ELEMENT: usize = 128;

/// The work charged per byte of a pattern or weight.
const WORK_PER_BYTE: usize = 8;

/// The parsed arguments of SORT.
struct SortQuery<'a> {
    key: &'a [u8],
    by: Option<&'a [u8]>,
    /// Set if a BY pattern has no `*`, which disables sorting.
    keeps_order: bool,
    get: Vec<&'a [u8]>,
    start: i64,
    count: i64,
    descending: bool,
    alpha: bool,
    store: Option<&'a [u8]>,
}

/// The sort key of an element.
enum Weight<'a> {
    Score(f64),
    Text(Option<Cow<'a, [u8]>>),
    /// No separate weight: the elements themselves are compared.
    Element,
}

impl<'q> SortQuery<'q> {
    fn parse(args: &mut Args<'q>, may_store: bool) -> Result<Self> {
        let mut query = Self {
            key: args.bytes()?,
            by: None,
            keeps_order: false,
            get: Vec::new(),
            start: 0,
            count: -1,
            descending: false,
            alpha: false,
            store: None,
        };
        while args.has_more() {
            if args.consume("ASC") {
                query.descending = false;
            } else if args.consume("DESC") {
                query.descending = true;
            } else if args.consume("ALPHA") {
                query.alpha = true;
            } else if args.consume("LIMIT") {
                let (start, count) = (args.bytes()?, args.bytes()?);
                let int = |arg| parse_int(arg).ok_or(ReplyError::NOT_AN_INTEGER);
                (query.start, query.count) = (int(start)?, int(count)?);
            } else if may_store && args.consume("STORE") {
                query.store = Some(args.bytes()?);
            } else if args.consume("BY") {
                let pattern = args.bytes()?;
                query.by = Some(pattern);
                query.keeps_order |= star_position(pattern).is_none();
            } else if args.consume("GET") {
                query.get.push(args.bytes()?);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(query)
    }

    /// Checks that the patterns can only name keys in the slot of the sorted key. The errors are
    /// those of Redis Cluster.
    fn check_slots(&self) -> Result<()> {
        let leaves_slot = |pattern: &[u8]| {
            star_position(pattern).is_some()
                && !is_pattern_in_slot(pattern, b"*", slot_of(self.key))
        };
        let option = match () {
            () if self.by.is_some_and(leaves_slot) => "BY",
            () if self.get.iter().copied().any(leaves_slot) => "GET",
            () => return Ok(()),
        };
        Err(ReplyError::new(alloc::format!(
            "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may \
             be in different slots."
        )))
    }

    /// Returns the sorted elements. If there are GET patterns, returns their results for each
    /// element instead.
    fn run<'a>(&self, view: &View<'a>) -> Result<Vec<Option<Cow<'a, [u8]>>>> {
        if view.shard().is_some() {
            self.check_slots()?;
        }
        let elements = self.elements(view)?;
        if self.get.is_empty() {
            return Ok(elements.into_iter().map(Some).collect());
        }
        check_lookups(view, &elements, &self.get)?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        for element in elements {
            for pattern in &self.get {
                let value = look_up(view, pattern, &element);
                bytes += size_of_val(&value) + value.as_ref().map_or(0, |text| text.len());
                if bytes > GET_RESULT_BYTES_MAX && view.is_applying() {
                    return Err(ReplyError::from_static(
                        "ERR the results of the GET patterns are too large; nothing was stored",
                    ));
                }
                view.budget().reserve(2 * REPLY_BYTES)?;
                found.push(value);
            }
        }
        Ok(found)
    }

    fn elements<'a>(&self, view: &View<'a>) -> Result<Vec<Cow<'a, [u8]>>> {
        let collection = view.collection(self.key)?;
        let length = match collection {
            None => return Ok(Vec::new()),
            Some(CollectionRef::List(list)) => list.len(),
            Some(CollectionRef::Set(set)) => set.len(),
            Some(CollectionRef::Zset(zset)) => zset.len(),
            Some(_) => return Err(ReplyError::WRONG_TYPE),
        };
        let start = usize::try_from(self.start.max(0)).unwrap_or(usize::MAX).min(length);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(length - start);
        // If no sorting is needed, collect only the LIMIT range.
        let (from, gathered) = if self.keeps_order { (start, count) } else { (0, length) };
        let (forward, back) = (!self.descending || !self.keeps_order, length - from);
        view.work().visit(gathered);
        let is_set = matches!(collection, Some(CollectionRef::Set(_)));
        view.budget()
            .reserve_each(if is_set { length } else { gathered }, BYTES_PER_SORTED_ELEMENT)?;
        let elements = match collection {
            Some(CollectionRef::List(list)) => {
                let elements =
                    if forward { list.iter_from(from) } else { list.iter_back_from(back) };
                elements.take(gathered).map(Cow::Borrowed).collect()
            }
            Some(CollectionRef::Zset(zset)) => {
                let members =
                    if forward { zset.iter_from(from) } else { zset.iter_back_from(back) };
                members.take(gathered).map(|(member, _)| Cow::Borrowed(member)).collect()
            }
            Some(CollectionRef::Set(set)) => {
                let members = set.iter().collect();
                // Sets are unordered, so sort the members alphabetically. Redis does the same when
                // the result must be deterministic.
                let (by, alpha) =
                    if self.keeps_order { (None, true) } else { (self.by, self.alpha) };
                return self
                    .sorted(view, members, by, alpha)
                    .map(|members| apply_limit(members, start, count));
            }
            _ => Vec::new(),
        };
        if self.keeps_order {
            return Ok(elements);
        }
        self.sorted(view, elements, self.by, self.alpha)
            .map(|elements| apply_limit(elements, start, count))
    }

    fn sorted<'a>(
        &self,
        view: &View<'a>,
        elements: Vec<Cow<'a, [u8]>>,
        by: Option<&[u8]>,
        alpha: bool,
    ) -> Result<Vec<Cow<'a, [u8]>>> {
        if alpha {
            view.work().visit(8 * elements.len()); // each element is compared many times
        }
        check_lookups(view, &elements, by.as_slice())?;
        let looked_up = by
            .into_iter()
            .flat_map(|by| elements.iter().map(move |element| look_up(view, by, element)));
        let looked_up: Vec<_> = looked_up.collect();
        check_weights(view, &looked_up)?;
        let mut looked_up = looked_up.into_iter();
        let weigh = |element: &Cow<'a, [u8]>| {
            view.work().add_bytes(WORK_PER_BYTE * element.len());
            let weight = match by {
                Some(_) => looked_up.next().flatten(),
                None if alpha => return Ok(Weight::Element),
                None => Some(element.clone()),
            };
            Ok(match weight {
                weight if alpha => Weight::Text(weight),
                None => Weight::Score(0.0),
                Some(text) => Weight::Score(parse_score(&text).ok_or(ReplyError::from_static(
                    "ERR One or more scores can't be converted into double",
                ))?),
            })
        };
        let weights: Result<Vec<Weight<'a>>> = elements.iter().map(weigh).collect();
        let mut weighted: Vec<_> = weights?.into_iter().zip(elements).collect();
        weighted.sort_by(|one, other| {
            let order = compare(one, other);
            if self.descending { order.reverse() } else { order }
        });
        Ok(weighted.into_iter().map(|(_, element)| element).collect())
    }
}

/// Checks that building and looking up a key for each element and pattern stays within the work
/// limit.
fn check_lookups(view: &View<'_>, elements: &[Cow<'_, [u8]>], patterns: &[&[u8]]) -> Result<()> {
    let cause = "it applies many or long patterns to each element";
    let pattern_work: usize =
        patterns.iter().map(|pattern| SEARCH + WORK_PER_BYTE * pattern.len()).sum();
    cost::check_excess(
        elements.len(),
        pattern_work.saturating_sub(2 * FREE_PASSES * SEARCH),
        cause,
    )?;
    let element_bytes: usize = elements.iter().map(|element| element.len()).sum();
    cost::check_excess(
        patterns.len().saturating_sub(FREE_PASSES),
        WORK_PER_BYTE * element_bytes,
        cause,
    )?;
    // The lookups themselves are charged separately.
    view.work().add_bytes(
        elements.len() * (pattern_work - patterns.len() * SEARCH)
            + patterns.len() * WORK_PER_BYTE * element_bytes,
    );
    Ok(())
}

/// Checks that parsing or comparing the weights stays within the work limit. The size of the data
/// does not bound this work, because any number of elements may share one long weight.
fn check_weights(view: &View<'_>, weights: &[Option<Cow<'_, [u8]>>]) -> Result<()> {
    let bytes: usize = weights.iter().flatten().map(|weight| weight.len()).sum();
    let shared = bytes.saturating_sub(view.database_bytes() as usize + weights.len() * cost::VISIT);
    cost::check_excess(shared, 2 * WORK_PER_BYTE, "many elements have the same long weight")?;
    view.work().add_bytes(WORK_PER_BYTE * bytes);
    Ok(())
}

fn apply_limit<T>(mut all: Vec<T>, start: usize, count: usize) -> Vec<T> {
    all.truncate(start + count);
    all.drain(..start);
    all
}

type WeightedElement<'a> = (Weight<'a>, Cow<'a, [u8]>);

fn compare(one: &WeightedElement<'_>, other: &WeightedElement<'_>) -> Ordering {
    match (&one.0, &other.0) {
        (Weight::Score(a), Weight::Score(b)) => {
            a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| one.1.cmp(&other.1))
        }
        // `None` sorts first.
        (Weight::Text(a), Weight::Text(b)) => a.cmp(b),
        _ => one.1.cmp(&other.1),
    }
}

/// Truncates `text` at the first NUL, because Redis treats it as a C string.
fn until_nul(text: &[u8]) -> &[u8] {
    memchr::memchr(0, text).map_or(text, |end| &text[..end])
}

/// Returns the position of the first `*` in a pattern.
fn star_position(pattern: &[u8]) -> Option<usize> {
    until_nul(pattern).iter().position(|byte| *byte == b'*')
}

/// Substitutes `element` for the `*` in `pattern` and returns the string at the resulting key. If
/// the pattern contains `->`, returns the named hash field instead. The pattern `#` returns the
/// element itself.
fn look_up<'a>(view: &View<'a>, pattern: &[u8], element: &Cow<'a, [u8]>) -> Option<Cow<'a, [u8]>> {
    if until_nul(pattern) == b"#" {
        return Some(element.clone());
    }
    let (prefix, rest) = pattern.split_at_checked(star_position(pattern)?)?;
    let rest = rest.get(1..)?;
    let arrow = until_nul(rest).windows(2).position(|pair| pair == b"->");
    let (postfix, field) = match arrow {
        Some(at) if until_nul(rest).len() > at + 2 => (rest.get(..at)?, rest.get(at + 2..)),
        _ => (rest, None),
    };
    view.budget().try_reserve_temporary(pattern.len() + element.len()).then_some(())?;
    let key = [prefix, element, postfix].concat();
    match field {
        Some(field) => view.get::<Hash>(&key).ok()??.get(field).map(Cow::Borrowed),
        None => match view.budget().temporarily(|| view.string(&key)) {
            Ok(Some(Text::Stored(bytes))) => Some(Cow::Borrowed(bytes)),
            Ok(Some(Text::Expanded(text))) => {
                view.work().add_bytes(text.len());
                view.budget().try_reserve_copy(&text).then(|| Cow::Owned(text.to_vec()))
            }
            Err(error) if error == ReplyError::DAMAGED_VALUE => {
                view.budget().fail_with("ERR a compressed value that SORT needs is damaged; the command was not applied");
                None
            }
            _ => None,
        },
    }
}

/// Parses a number like C's `strtod`: leading whitespace is skipped, an empty string is zero, and
/// inexact subnormal values are rejected.
fn parse_score(text: &[u8]) -> Option<f64> {
    let text = until_nul(text);
    if text.is_empty() {
        return Some(0.0);
    }
    let is_space = |byte: &u8| matches!(*byte, b' ' | b'\t'..=b'\r');
    let digits = text.get(text.iter().take_while(|byte| is_space(byte)).count()..)?;
    let is_hex = digits.iter().any(|byte| matches!(byte, b'x' | b'X'));
    parse_double(digits).filter(|value| is_hex || !value.is_subnormal())
}
