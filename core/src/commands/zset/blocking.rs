//! Blocking sorted set commands. Test scripts: tests/scripts/sortedset.

use super::pop::{ENDS, ZsetEnd, first_existing_key, pop, reply_with_key};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::list::blocking::deadline;
use crate::commands::options::count::MultiPop;
use crate::spec::args::Args;
use crate::spec::{
    Arity, AwaitedKeys, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{BlockHandler, Blocking, EmptyReply, Handler, Txn};
use crate::types::value::TypeName;

const fn pop_handler(run: BlockHandler) -> Handler {
    let (awaits, empty_reply) = (AwaitedKeys::All, EmptyReply::NilArray);
    Handler::Block { run, read: None, kind: TypeName::Zset, awaits, empty_reply }
}

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::SortedSet,
    commands: &[
        CommandSpec {
            name: "BZMPOP",
            arity: Arity::AtLeast(5),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: pop_handler(bzmpop),
            summary: "Pops members from the first non-empty sorted set, waiting if all are empty.",
            syntax: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
            since: "7.0.0",
            complexity: "O(K + M log N) to check K keys and pop M of N members",
        },
        CommandSpec {
            name: "BZPOPMAX",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(FAST | BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: pop_handler(bzpopmax),
            summary: "Pops the highest-scored member of the first non-empty sorted set, waiting if all \
                 are empty.",
            syntax: "key [key ...] timeout",
            since: "5.0.0",
            complexity: "O(log N) for N members",
        },
        CommandSpec {
            name: "BZPOPMIN",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(FAST | BLOCKING),
            categories: categories!(WRITE | SORTED_SET),
            handler: pop_handler(bzpopmin),
            summary: "Pops the lowest-scored member of the first non-empty sorted set, waiting if all \
                 are empty.",
            syntax: "key [key ...] timeout",
            since: "5.0.0",
            complexity: "O(log N) for N members",
        },
    ],
};

fn bzmpop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (timeout, MultiPop { keys, end, count }) = (args.bytes()?, MultiPop::parse(args, &ENDS)?);
    let until = deadline(tx, timeout)?;
    let Some(key) = first_existing_key(&tx.view(), keys)? else { return Ok(Blocking::wait(until)) };
    Ok(Blocking::Done(reply_with_key(key, pop(tx, key, end, count)?)))
}

fn bzpopmax(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, ZsetEnd::Highest)
}

fn bzpopmin(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, ZsetEnd::Lowest)
}

/// Pops from the first non-empty sorted set and replies with its key, the member and the score.
/// Blocks if all are empty.
fn pop_first(tx: &mut Txn<'_>, mut args: Args<'_>, end: ZsetEnd) -> Result<Blocking> {
    let Some((timeout, keys)) = args.rest().split_last() else { return Err(ReplyError::SYNTAX) };
    let until = deadline(tx, timeout)?;
    let Some(key) = first_existing_key(&tx.view(), keys)? else { return Ok(Blocking::wait(until)) };
    let mut found = alloc::vec![Reply::bulk_owned(key)];
    for (member, score) in pop(tx, key, end, 1)? {
        found.extend([Reply::bulk_owned(member), Reply::Double(score)]);
    }
    Ok(Blocking::Done(Reply::Array(found)))
}
