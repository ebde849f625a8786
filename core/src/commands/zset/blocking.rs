//! The commands that wait for a member. Table first; handlers below in the same order. Scripts: tests/scripts/sortedset.

use super::pop::{Extreme, MultiPop, first_of, pop, reply_with_key};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::list::blocking::deadline;
use crate::spec::args::Args;
use crate::spec::{Arity, Awaits, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{BlockHandler, Blocking, Handler, NothingCame, Txn};
use crate::types::value::TypeName;

const fn block(run: BlockHandler) -> Handler {
    let (awaits, nothing) = (Awaits::All, NothingCame::NilArray);
    Handler::Block { run, read: None, kind: TypeName::Zset, awaits, nothing }
}

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::SortedSet,
    commands: &[
        CommandSpec {
            name: "BZMPOP",
            arity: Arity::AtLeast(5),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: block(bzmpop),
            summary: "Removes and returns members by score from one or more sorted sets. Blocks until a member is available otherwise.",
            syntax: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
            since: "7.0.0",
            complexity: "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, \
                             and M being the number of elements popped",
        },
        CommandSpec {
            name: "BZPOPMAX",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(FAST | BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: block(bzpopmax),
            summary: "Removes and returns the member with the highest score from one or more sorted sets. Blocks until a member is available otherwise.",
            syntax: "key [key ...] timeout",
            since: "5.0.0",
            complexity: "O(log(N)) with N being the number of elements in the sorted set",
        },
        CommandSpec {
            name: "BZPOPMIN",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(FAST | BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: block(bzpopmin),
            summary: "Removes and returns the member with the lowest score from one or more sorted sets. Blocks until a member is available otherwise.",
            syntax: "key [key ...] timeout",
            since: "5.0.0",
            complexity: "O(log(N)) with N being the number of elements in the sorted set",
        },
    ],
};

fn bzmpop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (timeout, MultiPop { keys, end, count }) = (args.bytes()?, MultiPop::parse(&mut args)?);
    let until = deadline(tx, timeout)?;
    let Some(key) = first_of(&tx.view(), keys)? else { return Ok(Blocking::wait(until)) };
    Ok(Blocking::Done(reply_with_key(key, pop(tx, key, end, count)?)))
}

fn bzpopmax(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, Extreme::Highest)
}

fn bzpopmin(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, Extreme::Lowest)
}

/// Of the first sorted set that there is: its key, the member, the score.
fn pop_first(tx: &mut Txn<'_>, mut args: Args<'_>, end: Extreme) -> Result<Blocking> {
    let Some((timeout, keys)) = args.rest().split_last() else { return Err(ReplyError::SYNTAX) };
    let until = deadline(tx, timeout)?;
    let Some(key) = first_of(&tx.view(), keys)? else { return Ok(Blocking::wait(until)) };
    let mut found = alloc::vec![Reply::bulk_owned(key)];
    for (member, score) in pop(tx, key, end, 1)? {
        found.extend([Reply::bulk_owned(member), Reply::Double(score)]);
    }
    Ok(Blocking::Done(Reply::Array(found)))
}
