//! Key specifications in the format of Redis 7. Cluster clients use them to find the keys of a
//! command.

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{KeyFlags, Keys};

use super::replies::{integer, map};

/// Builds a `begin_search` or `find_keys` step. Both have the same layout.
fn step(kind: &'static str, spec: Reply<'static>) -> Reply<'static> {
    map([("type", Reply::bulk(kind.as_bytes())), ("spec", spec)])
}

/// Returns the flags of a key as a reply.
pub(super) fn flag_names(flags: KeyFlags) -> Reply<'static> {
    Reply::Set(flags.names().map(Reply::status).collect())
}

fn spec(flags: KeyFlags, begin: Reply<'static>, find: Reply<'static>) -> Reply<'static> {
    map([("flags", flag_names(flags)), ("begin_search", begin), ("find_keys", find)])
}

fn at(index: usize) -> Reply<'static> {
    step("index", map([("index", integer(index))]))
}

/// The keys follow the keyword `token`. The search for the keyword starts at index `from`.
fn keyword(token: &'static str, from: usize) -> Reply<'static> {
    let name = Reply::bulk(token.as_bytes());
    step("keyword", map([("keyword", name), ("startfrom", integer(from))]))
}

/// Every `keystep`-th argument up to `last` is a key. `last` is relative to the first key, or to
/// the end if it is negative.
fn range(last: i64, keystep: usize) -> Reply<'static> {
    let (keystep, limit) = (integer(keystep), Reply::Int(0));
    step("range", map([("lastkey", Reply::Int(last)), ("keystep", keystep), ("limit", limit)]))
}

/// The first half of the remaining arguments are keys.
fn first_half() -> Reply<'static> {
    let (last, limit) = (Reply::Int(-1), Reply::Int(2));
    step("range", map([("lastkey", last), ("keystep", Reply::Int(1)), ("limit", limit)]))
}

/// A key count is followed by the keys.
fn counted(keystep: usize) -> Reply<'static> {
    let (count, first) = (Reply::Int(0), Reply::Int(1));
    step("keynum", map([("keynumidx", count), ("firstkey", first), ("keystep", integer(keystep))]))
}

/// The keys cannot be found from argument positions.
fn unknown(flags: KeyFlags) -> Reply<'static> {
    spec(flags, step("unknown", map([])), step("unknown", map([])))
}

/// Returns the key specifications of a command.
pub(super) fn key_specs(keys: Keys) -> Vec<Reply<'static>> {
    let (flags, other_flags) = (keys.flags(0), keys.flags(1));
    let single_key = |index| spec(flags, at(index), range(0, 1));
    let last_key =
        |first: usize, last: isize| last as i64 - if last < 0 { 0 } else { first as i64 };
    match keys {
        Keys::None => Vec::new(),
        Keys::Range { first, last, step, .. } => {
            vec![spec(flags, at(first), range(last_key(first, last), step))]
        }
        Keys::FirstAndRest { first, last, .. } => {
            vec![
                single_key(first),
                spec(other_flags, at(first + 1), range(last_key(first + 1, last), 1)),
            ]
        }
        Keys::Counted { at: count, .. } => vec![spec(flags, at(count), counted(1))],
        Keys::CountedPairs { at: count } => vec![spec(flags, at(count), counted(2))],
        Keys::Variable { .. } => vec![single_key(1)],
        Keys::Fenced { .. } | Keys::SortReadOnly => vec![single_key(1), unknown(other_flags)],
        Keys::Streams { from } => vec![spec(flags, keyword("STREAMS", from), first_half())],
        // BY and GET read keys whose names are built from the elements. STORE can appear at any
        // position.
        Keys::Sort => vec![single_key(1), unknown(flags), unknown(other_flags)],
        Keys::Radius { from } => {
            let after = |option| spec(other_flags, keyword(option, from), range(0, 1));
            vec![single_key(1), after("STORE"), after("STOREDIST")]
        }
        Keys::FirstAndCounted { at: count } => {
            vec![single_key(1), spec(other_flags, at(count), counted(1))]
        }
    }
}
