//! Set commands. Test scripts: tests/scripts/set.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::options::count::{at_least, pop_count, signed_count};
use super::options::no_op::nothing_to_pop;
use super::options::random;
use super::options::reply_limit::{
    COLLECTION_WORK_PER_BYTE, check_difference, check_repeated_keys,
};
use super::options::scan::{self, ScanOptions, ScanTarget};
use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::cost::FREE_PASSES;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, Txn, View};
use crate::types::{Set, SetRef};

/// SPOP rebuilds the set from the remaining members when the ratio of popped to remaining members
/// is at least this value.
const SPOP_REBUILD_RATIO: usize = 5;

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Set,
    commands: &[
        CommandSpec {
            name: "SADD",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | SET),
            handler: Handler::WriteUnlessNoOp { no_op: sadd_no_op, write: sadd },
            summary: "Inserts members into a set, creating it if needed.",
            syntax: "key member [member ...]",
            since: "1.0.0",
            complexity: "O(N) to add N members",
        },
        CommandSpec {
            name: "SCARD",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | SET),
            handler: Handler::Read(scard),
            summary: "Counts the members in a set.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SDIFF",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | SET),
            handler: Handler::Read(sdiff),
            summary: "Lists the members of the first set that are in none of the others.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N members across all sets",
        },
        CommandSpec {
            name: "SDIFFCARD",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(),
            categories: categories!(READ | SET),
            handler: Handler::Read(sdiffcard),
            summary: "Counts the members of the first set that are in none of the others.",
            syntax: "numkeys key [key ...] [LIMIT limit]",
            since: "8.10.0",
            complexity: "O(N) for N members across all sets",
        },
        CommandSpec {
            name: "SDIFFSTORE",
            arity: Arity::AtLeast(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: -1,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | SET),
            handler: Handler::Write(sdiffstore),
            summary: "Computes SDIFF and writes the result to a destination key.",
            syntax: "destination key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N members across all sets",
        },
        CommandSpec {
            name: "SINTER",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | SET),
            handler: Handler::Read(sinter),
            summary: "Lists the members that all given sets have in common.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N*M) for M sets, the smallest of which has N members",
        },
        CommandSpec {
            name: "SINTERCARD",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(),
            categories: categories!(READ | SET),
            handler: Handler::Read(sintercard),
            summary: "Counts the members that all given sets have in common.",
            syntax: "numkeys key [key ...] [LIMIT limit]",
            since: "7.0.0",
            complexity: "O(N*M) for M sets, the smallest of which has N members",
        },
        CommandSpec {
            name: "SINTERSTORE",
            arity: Arity::AtLeast(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: -1,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | SET),
            handler: Handler::Write(sinterstore),
            summary: "Computes SINTER and writes the result to a destination key.",
            syntax: "destination key [key ...]",
            since: "1.0.0",
            complexity: "O(N*M) for M sets, the smallest of which has N members",
        },
        CommandSpec {
            name: "SISMEMBER",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | SET),
            handler: Handler::Read(sismember),
            summary: "Checks whether a set contains a value.",
            syntax: "key member",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SMEMBERS",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | SET),
            handler: Handler::Read(smembers),
            summary: "Lists every member of a set.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(N) for a set of N members",
        },
        CommandSpec {
            name: "SMISMEMBER",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | SET),
            handler: Handler::Read(smismember),
            summary: "Checks, for each given value, whether a set contains it.",
            syntax: "key member [member ...]",
            since: "6.2.0",
            complexity: "O(N) to check N members",
        },
        CommandSpec {
            name: "SMOVE",
            arity: Arity::Exactly(4),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(FAST),
            categories: categories!(WRITE | SET),
            handler: Handler::Write(smove),
            summary: "Atomically transfers a member between two sets.",
            syntax: "source destination member",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SPOP",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(WRITE | SET),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_pop, write: spop },
            summary: "Pops random members from a set. The set is deleted if it becomes empty.",
            syntax: "key [count]",
            since: "1.0.0",
            complexity: "O(N) to return N members",
        },
        CommandSpec {
            name: "SRANDMEMBER",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | SET),
            handler: Handler::Read(srandmember),
            summary: "Picks random members from a set without removing them.",
            syntax: "key [count]",
            since: "1.0.0",
            complexity: "O(N) for a count of N or -N",
        },
        CommandSpec {
            name: "SREM",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | SET),
            handler: Handler::Write(srem),
            summary: "Removes the given members. A set that becomes empty is deleted.",
            syntax: "key member [member ...]",
            since: "1.0.0",
            complexity: "O(N) to remove N members",
        },
        CommandSpec {
            name: "SSCAN",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | SET),
            handler: Handler::Read(sscan),
            summary: "Reads a set in batches, using a cursor.",
            syntax: "key cursor [MATCH pattern] [COUNT count]",
            since: "2.8.0",
            complexity: "O(1) per call",
        },
        CommandSpec {
            name: "SUNION",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | SET),
            handler: Handler::Read(sunion),
            summary: "Lists the members that are in at least one of the given sets.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N members across all sets",
        },
        CommandSpec {
            name: "SUNIONCARD",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(),
            categories: categories!(READ | SET),
            handler: Handler::Read(sunioncard),
            summary: "Counts the members that are in at least one of the given sets.",
            syntax: "numkeys key [key ...] [APPROX] [LIMIT limit]",
            since: "8.10.0",
            complexity: "O(N) for N members across all sets",
        },
        CommandSpec {
            name: "SUNIONSTORE",
            arity: Arity::AtLeast(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: -1,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | SET),
            handler: Handler::Write(sunionstore),
            summary: "Computes SUNION and writes the result to a destination key.",
            syntax: "destination key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N members across all sets",
        },
    ],
};

fn sadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, members) = (args.bytes()?, args.rest());
    let create = || Set::for_members(members[0], members.len());
    let added = tx.edit_or_create(key, "sadd", create, |set: &mut Set| {
        set.reserve(members.len());
        let added = members.iter().filter(|member| set.add(member)).count();
        (added, added > 0)
    })?;
    Ok(Reply::Int(added as i64))
}

fn sadd_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    let set = view.get::<Set>(args.next_arg()?).ok()??;
    args.rest().iter().all(|member| set.contains(member)).then_some(Reply::Int(0))
}

fn scard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.get::<Set>(args.bytes()?)?.map_or(0, |set| set.len() as i64)))
}

fn sdiff<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(owned_reply(
        &difference(&lookup_for_difference(view, args.rest())?, view.budget()),
        view.budget(),
    ))
}

fn sdiffcard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (keys, limit) = parse_keys_and_limit(&mut args, "")?;
    let sets = lookup_for_difference(view, keys)?;
    if sets.len() > FREE_PASSES {
        // Looking up every member in every other set would be quadratic.
        return Ok(Reply::Int(difference(&sets, view.budget()).len().min(limit) as i64));
    }
    let Some((Some(first), others)) = sets.split_first() else { return Ok(Reply::Int(0)) };
    let is_in_difference =
        |member: &Cow<'_, [u8]>| !others.iter().flatten().any(|other| other.contains(member));
    let members = first.iter().take_while(|member| view.budget().try_reserve_lookup(member));
    Ok(Reply::Int(members.filter(is_in_difference).take(limit).count() as i64))
}

fn sdiffstore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (to, keys) = (args.bytes()?, args.rest());
    let result = difference(&lookup_for_difference(&tx.view(), keys)?, tx.view().budget());
    Ok(Reply::Int(tx.store(to, "sdiffstore", result) as i64))
}

fn sinter<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let sets = lookup_for_intersection(view, args.rest())?.unwrap_or_default();
    Ok(Reply::Set(
        view.budget().collect(Set::common_members(&sets, view.budget()).map(Reply::Bulk)),
    ))
}

fn sintercard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (keys, limit) = parse_keys_and_limit(&mut args, "")?;
    let sets = lookup_for_intersection(view, keys)?.unwrap_or_default();
    Ok(Reply::Int(Set::common_members(&sets, view.budget()).take(limit).count() as i64))
}

fn sinterstore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (to, keys) = (args.bytes()?, args.rest());
    let result = match lookup_for_intersection(&tx.view(), keys)? {
        Some(sets) => Set::intersection(&sets, tx.view().budget()),
        None => Set::default(),
    };
    Ok(Reply::Int(tx.store(to, "sinterstore", result) as i64))
}

fn sismember<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, member) = (args.bytes()?, args.bytes()?);
    Ok(Reply::flag(view.get::<Set>(key)?.is_some_and(|set| set.contains(member))))
}

fn smembers<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let set = view.get::<Set>(args.bytes()?)?;
    view.budget().reserve_each(set.map_or(0, SetRef::len), REPLY_BYTES)?;
    Ok(Reply::Set(set.into_iter().flat_map(SetRef::iter).map(Reply::Bulk).collect()))
}

fn smismember<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let set = view.get::<Set>(args.bytes()?)?;
    let is_member = |member: &&[u8]| Reply::flag(set.is_some_and(|set| set.contains(member)));
    Ok(Reply::Array(args.rest().iter().map(is_member).collect()))
}

fn smove(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to, member) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let Some(source) = tx.get::<Set>(from)? else { return Ok(Reply::Int(0)) };
    let is_member = source.contains(member);
    tx.get::<Set>(to)?;
    if !is_member || from == to {
        return Ok(Reply::flag(is_member));
    }
    tx.edit(from, "srem", |set: &mut Set| {
        let was_member = set.remove(member);
        (was_member, was_member)
    })?;
    tx.edit_or_create(
        to,
        "sadd",
        || Set::for_members(member, 1),
        |set: &mut Set| {
            let is_new = set.add(member);
            (is_new, is_new)
        },
    )?;
    Ok(Reply::Int(1))
}

fn spop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let is_counted = args.has_more();
    let count = args.next_arg().unwrap_or(b"1");
    args.end()?;
    let count = pop_count(count)?;
    let mut rng = Rng::seeded(tx.view().seed());
    let budget = tx.budget();
    tx.expect_edits(count);
    let mut popped = tx.edit::<Set, _>(key, "spop", |set| {
        let popped = pop(set, count, &mut rng, &budget);
        let has_changed = !popped.is_empty();
        (popped, has_changed)
    })?;
    Ok(if is_counted { Reply::Set(popped) } else { popped.pop().unwrap_or(Reply::Nil) })
}

fn srandmember<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let mut counted = args;
    args.next_arg();
    args.end()?;
    let count = if counted.has_more() { Some(signed_count(&mut counted)?) } else { None };
    let set = view.get::<Set>(key)?;
    let choose = |count| match set {
        Some(set) => {
            random::choose((view.seed(), view.budget()), count, set.len(), set.iter(), |rank| {
                set.nth(rank)
            })
        }
        None => Ok(Vec::new()),
    };
    Ok(match count {
        Some(count) => Reply::Array(choose(count)?.into_iter().map(Reply::Bulk).collect()),
        None => choose(1)?.pop().map_or(Reply::Nil, Reply::Bulk),
    })
}

fn srem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, members) = (args.bytes()?, args.rest());
    let removed = tx.edit::<Set, _>(key, "srem", |set| {
        let removed = members.iter().filter(|member| set.remove(member)).count();
        (removed, removed > 0)
    })?;
    Ok(Reply::Int(removed as i64))
}

fn sscan<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let cursor = scan::cursor(&mut args)?;
    let Some(set) = view.get::<Set>(key)? else { return Ok(scan::reply(0, Vec::new())) };
    let options = ScanOptions::parse(&mut args, ScanTarget::Members)?;
    let mut found = Vec::new();
    let next = set.scan(cursor, options.count, &mut |member| {
        view.work().visit(1);
        if options.accepts(view, &member) {
            found.push(Reply::Bulk(member));
        }
    });
    Ok(scan::reply(next, found))
}

fn sunion<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let sets: Vec<SetRef<'_>> =
        lookup_for_union(view, args.rest())?.into_iter().flatten().collect();
    Ok(match &sets[..] {
        [one] => Reply::Set(view.budget().collect(one.iter().map(Reply::Bulk))),
        _ => owned_reply(&Set::union(&sets, view.budget()), view.budget()),
    })
}

fn sunioncard<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    // APPROX is ignored: the count is always exact
    let (keys, limit) = parse_keys_and_limit(&mut args, "APPROX")?;
    let sets: Vec<SetRef<'_>> = lookup_for_union(view, keys)?.into_iter().flatten().collect();
    Ok(Reply::Int(Set::union(&sets, view.budget()).len().min(limit) as i64))
}

fn sunionstore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (to, keys) = (args.bytes()?, args.rest());
    let sets: Vec<SetRef<'_>> = lookup_for_union(&tx.view(), keys)?.into_iter().flatten().collect();
    let result = Set::union(&sets, tx.view().budget());
    Ok(Reply::Int(tx.store(to, "sunionstore", result) as i64))
}

/// Parses `numkeys`, the keys and LIMIT. `ignored_option`, if not empty, is accepted and has no
/// effect.
fn parse_keys_and_limit<'a>(
    args: &mut Args<'a>,
    ignored_option: &str,
) -> Result<(&'a [&'a [u8]], usize)> {
    let count = at_least(1, args.bytes()?, "ERR numkeys should be greater than 0")?;
    let keys = args.next_n(count).ok_or(ReplyError::from_static(
        "ERR Number of keys can't be greater than number of args",
    ))?;
    let mut limit = 0;
    while args.has_more() {
        if args.consume("LIMIT") {
            limit = at_least(0, args.bytes()?, "ERR LIMIT can't be negative")?;
        } else if ignored_option.is_empty() || !args.consume(ignored_option) {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok((keys, if limit == 0 { usize::MAX } else { limit }))
}

/// Looks up the set at each key, with `None` for a missing key. A key of the wrong type is an error
/// even if an earlier key is missing.
fn lookup<'a>(view: &View<'a>, keys: &[&[u8]]) -> Result<Vec<Option<SetRef<'a>>>> {
    check_repeated_keys(view, keys, COLLECTION_WORK_PER_BYTE)?;
    keys.iter().map(|key| view.get::<Set>(key)).collect()
}

/// Counts the work of looking up each member of `set` in other sets, `times` times.
fn charge_lookups(view: &View<'_>, set: SetRef<'_>, times: usize) {
    view.work().search(set.len().saturating_mul(times));
    if let SetRef::Large(sorted) = set {
        view.work().write(sorted.entries().bytes().saturating_mul(times));
    }
}

/// Looks up the sets and charges for visiting all of their members.
fn lookup_for_union<'a>(view: &View<'a>, keys: &[&[u8]]) -> Result<Vec<Option<SetRef<'a>>>> {
    let sets = lookup(view, keys)?;
    sets.iter().flatten().for_each(|set| charge_lookups(view, *set, 1));
    Ok(sets)
}

/// Looks up the sets and charges for checking each member of the smallest set against every other
/// set. Returns `None` if a key is missing.
fn lookup_for_intersection<'a>(view: &View<'a>, keys: &[&[u8]]) -> Result<Option<Vec<SetRef<'a>>>> {
    let sets: Option<Vec<SetRef<'_>>> = lookup(view, keys)?.into_iter().collect();
    if let Some(smallest) = sets.iter().flatten().min_by_key(|set| set.len()) {
        charge_lookups(view, *smallest, keys.len());
    }
    Ok(sets)
}

/// Looks up the operands of a difference.
fn lookup_for_difference<'a>(view: &View<'a>, keys: &[&[u8]]) -> Result<Vec<Option<SetRef<'a>>>> {
    let sets = lookup_for_union(view, keys)?;
    check_difference(view, keys, sets.iter().map(|set| set.map_or(0, SetRef::len)))?;
    Ok(sets)
}

fn difference(sets: &[Option<SetRef<'_>>], budget: &Budget) -> Set {
    match sets {
        [Some(first), others @ ..] => {
            let others: Vec<SetRef<'_>> = others.iter().copied().flatten().collect();
            Set::difference(*first, &others, budget)
        }
        _ => Set::default(),
    }
}

fn owned_reply(set: &Set, budget: &Budget) -> Reply<'static> {
    budget.to_owned_reply(Reply::Set(budget.collect(set.iter().map(Reply::Bulk))))
}

/// Removes `count` random members. As in Redis, if only a few members remain, the set is rebuilt
/// with the encoding that suits its new size.
fn pop(set: &mut Set, count: usize, rng: &mut Rng, budget: &Budget) -> Vec<Reply<'static>> {
    if !budget.try_reserve(count.min(set.len()) * 2 * REPLY_BYTES) {
        return Vec::new();
    }
    let reply = |member: Cow<'_, [u8]>| budget.to_owned_reply(Reply::Bulk(member));
    let remaining = set.len().saturating_sub(count);
    if count == 0 || remaining.saturating_mul(SPOP_REBUILD_RATIO) > count {
        let ranks = random::ranks(rng, count, set.len());
        let popped = ranks.iter().filter_map(|rank| set.as_ref().nth(*rank)).map(reply).collect();
        ranks.iter().rev().for_each(|rank| set.remove_at(*rank));
        return popped;
    }
    let mut kept = random::ranks(rng, remaining, set.len());
    let mut new = match set.as_ref() {
        SetRef::Ints(_) => Set::default(),
        SetRef::Small(_) | SetRef::Large(_) => Set::for_members(b"", 0),
    };
    let mut popped = Vec::with_capacity(set.len() - remaining);
    for (rank, member) in set.iter().enumerate() {
        if kept.remove(&rank) {
            if budget.try_reserve_element(member.len(), 1) {
                new.add(&member);
            }
        } else {
            popped.push(reply(member));
        }
    }
    *set = new;
    popped
}
