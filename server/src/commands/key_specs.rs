//! Where a command's keys stand, in the form of Redis 7's key specifications: clients of a cluster find them by it.

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{KeyFlags, Keys};

/// A map whose names are fixed.
fn map<const N: usize>(fields: [(&'static str, Reply<'static>); N]) -> Reply<'static> {
    let fields = fields.into_iter().map(|(name, value)| (Reply::bulk(name.as_bytes()), value));
    Reply::Map(fields.collect())
}

/// `begin_search` and `find_keys` have the same form.
fn step(kind: &'static str, spec: Reply<'static>) -> Reply<'static> {
    map([("type", Reply::bulk(kind.as_bytes())), ("spec", spec)])
}

/// The flags of a key as a reply.
pub(super) fn flag_names(flags: KeyFlags) -> Reply<'static> {
    Reply::Set(flags.names().map(Reply::status).collect())
}

fn spec(flags: KeyFlags, begin: Reply<'static>, find: Reply<'static>) -> Reply<'static> {
    map([("flags", flag_names(flags)), ("begin_search", begin), ("find_keys", find)])
}

fn int(number: usize) -> Reply<'static> {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn at(index: usize) -> Reply<'static> {
    step("index", map([("index", int(index))]))
}

/// Behind this word, which is looked for from an index on.
fn keyword(word: &'static str, from: usize) -> Reply<'static> {
    let word = Reply::bulk(word.as_bytes());
    step("keyword", map([("keyword", word), ("startfrom", int(from))]))
}

/// Every `keystep`-th word up to `last`, which counts from the first key, or from the end if it is negative.
fn range(last: i64, keystep: usize) -> Reply<'static> {
    let limit = Reply::Int(0);
    step("range", map([("lastkey", Reply::Int(last)), ("keystep", int(keystep)), ("limit", limit)]))
}

/// The first half of all words that are left.
fn half() -> Reply<'static> {
    let (last, limit) = (Reply::Int(-1), Reply::Int(2));
    step("range", map([("lastkey", last), ("keystep", int(1)), ("limit", limit)]))
}

/// A count, and the keys behind it.
fn counted(keystep: usize) -> Reply<'static> {
    step("keynum", map([("keynumidx", int(0)), ("firstkey", int(1)), ("keystep", int(keystep))]))
}

/// Keys that can't be found by counting words.
fn unknown(flags: KeyFlags) -> Reply<'static> {
    spec(flags, step("unknown", map([])), step("unknown", map([])))
}

/// The specifications of a command's keys.
pub(super) fn key_specs(keys: Keys) -> Vec<Reply<'static>> {
    let (flags, other_flags) = (keys.flags(0), keys.flags(1));
    let only = |index| spec(flags, at(index), range(0, 1));
    let until = |first: usize, last: isize| last as i64 - if last < 0 { 0 } else { first as i64 };
    match keys {
        Keys::None => Vec::new(),
        Keys::Range { first, last, step, .. } => {
            vec![spec(flags, at(first), range(until(first, last), step))]
        }
        Keys::FirstAndRest { first, last, .. } => {
            vec![only(first), spec(other_flags, at(first + 1), range(until(first + 1, last), 1))]
        }
        Keys::Counted { at: count, .. } => vec![spec(flags, at(count), counted(1))],
        Keys::CountedPairs { at: count } => vec![spec(flags, at(count), counted(2))],
        Keys::Variable { .. } => vec![only(1)],
        Keys::Fenced { .. } | Keys::SortReadOnly => vec![only(1), unknown(other_flags)],
        Keys::Streams { from } => vec![spec(flags, keyword("STREAMS", from), half())],
        // By BY and GET it reads keys whose names are made from elements; STORE may stand anywhere.
        Keys::Sort => vec![only(1), unknown(flags), unknown(other_flags)],
        Keys::Radius { from } => {
            let after = |option| spec(other_flags, keyword(option, from), range(0, 1));
            vec![only(1), after("STORE"), after("STOREDIST")]
        }
        Keys::FirstAndCounted { at: count } => {
            vec![only(1), spec(other_flags, at(count), counted(1))]
        }
    }
}
