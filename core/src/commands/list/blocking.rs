//! Blocking list commands. Each behaves like its non-blocking variant if an element is available.
//! Otherwise its handler returns the deadline to wait until. Test scripts: tests/scripts/list.

use super::{ENDS, move_one, multi_pop, parse_end, pop_one};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_double;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::options::count::MultiPop;
use crate::spec::args::Args;
use crate::spec::{
    Arity, AwaitedKeys, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{BlockHandler, Blocking, EmptyReply, Handler, Txn};
use crate::types::ListEnd;
use crate::types::value::TypeName;

/// Builds the handler of a blocking pop, which waits on all of its keys.
const fn pop_handler(run: BlockHandler) -> Handler {
    let (awaits, empty_reply) = (AwaitedKeys::All, EmptyReply::NilArray);
    Handler::Block { run, read: None, kind: TypeName::List, awaits, empty_reply }
}

/// Builds the handler of a blocking move, which waits on its first key.
const fn move_handler(run: BlockHandler) -> Handler {
    let (awaits, empty_reply) = (AwaitedKeys::First, EmptyReply::Nil);
    Handler::Block { run, read: None, kind: TypeName::List, awaits, empty_reply }
}

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::List,
    commands: &[
        CommandSpec {
            name: "BLMOVE",
            arity: Arity::Exactly(6),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM | BLOCKING),
            categories: categories!(WRITE | LIST),
            handler: move_handler(blmove),
            summary: "Moves an element from one list to another, waiting if the source is empty.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "BLMPOP",
            arity: Arity::AtLeast(5),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(BLOCKING),
            categories: categories!(WRITE | LIST),
            handler: pop_handler(blmpop),
            summary: "Pops elements from the first non-empty list, waiting if all are empty.",
            syntax: "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
            since: "7.0.0",
            complexity: "O(N+M) to check N keys and return M elements",
        },
        CommandSpec {
            name: "BLPOP",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(BLOCKING | POPS_JOB),
            categories: categories!(WRITE | LIST),
            handler: pop_handler(blpop),
            summary: "Pops the head of the first non-empty list, waiting if all are empty.",
            syntax: "key [key ...] timeout",
            since: "2.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "BRPOP",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(BLOCKING | POPS_JOB),
            categories: categories!(WRITE | LIST),
            handler: pop_handler(brpop),
            summary: "Pops the tail of the first non-empty list, waiting if all are empty.",
            syntax: "key [key ...] timeout",
            since: "2.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "BRPOPLPUSH",
            arity: Arity::Exactly(4),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM | BLOCKING),
            categories: categories!(WRITE | LIST),
            handler: move_handler(brpoplpush),
            summary: "Moves the tail of one list to the head of another, waiting if the source is \
                 empty.",
            syntax: "source destination timeout",
            since: "2.2.0",
            complexity: "O(1)",
        },
    ],
};

fn blmove(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let (from_end, to_end) = (parse_end(&mut args)?, parse_end(&mut args)?);
    let until = deadline(tx, args.bytes()?)?;
    done_or_wait(move_one(tx, from, from_end, to, to_end)?.map(Reply::bulk_owned), until)
}

fn blmpop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (timeout, pop) = (args.bytes()?, MultiPop::parse(args, &ENDS)?);
    let until = deadline(tx, timeout)?;
    tx.begin_blocking_pop(pop.keys, pop.end);
    done_or_wait(multi_pop(tx, &pop)?, until)
}

fn blpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, ListEnd::Left)
}

fn brpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    pop_first(tx, args, ListEnd::Right)
}

fn brpoplpush(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let until = deadline(tx, args.bytes()?)?;
    done_or_wait(
        move_one(tx, from, ListEnd::Right, to, ListEnd::Left)?.map(Reply::bulk_owned),
        until,
    )
}

/// Pops from the first non-empty list, or blocks.
fn pop_first(tx: &mut Txn<'_>, mut args: Args<'_>, end: ListEnd) -> Result<Blocking> {
    let Some((timeout, keys)) = args.rest().split_last() else { return Err(ReplyError::SYNTAX) };
    let until = deadline(tx, timeout)?;
    tx.acknowledge_job_before_pop(keys);
    tx.begin_blocking_pop(keys, end);
    for key in keys {
        if let Some(element) = pop_one(tx, key, end)? {
            tx.hold_job(key, end, &element)?;
            let found = [Reply::bulk_owned(*key), Reply::bulk_owned(element)];
            return Ok(Blocking::Done(Reply::Array(found.into())));
        }
    }
    Ok(Blocking::wait(until))
}

pub(super) fn done_or_wait(
    found: Option<Reply<'static>>,
    until: Option<UnixMillis>,
) -> Result<Blocking> {
    Ok(found.map_or_else(|| Blocking::wait(until), Blocking::Done))
}

/// Parses a timeout in seconds and returns the deadline. A timeout of 0 means no deadline.
///
/// # Errors
/// Fails with Redis's error message if the timeout is negative, out of range, or not a number.
pub(in crate::commands) fn deadline(tx: &Txn<'_>, seconds: &[u8]) -> Result<Option<UnixMillis>> {
    let seconds = parse_double(seconds)
        .ok_or(ReplyError::from_static("ERR timeout is not a float or out of range"))?;
    let out_of_range = ReplyError::from_static("ERR timeout is out of range");
    let millis = seconds * 1000.0;
    if millis <= -1.0 {
        return Err(ReplyError::from_static("ERR timeout is negative"));
    }
    let millis = ceil(millis).ok_or_else(|| out_of_range.clone())?;
    if millis == 0 {
        return Ok(None);
    }
    let until = millis.checked_add(tx.now().0 as i64).ok_or(out_of_range)?;
    Ok(Some(UnixMillis(until as u64)))
}

/// Rounds up to an integer. Returns `None` if the result exceeds `i64::MAX`.
fn ceil(value: f64) -> Option<i64> {
    const LIMIT: f64 = 9_223_372_036_854_775_807.0;
    if value >= LIMIT {
        return None;
    }
    let whole = value as i64;
    Some(if (whole as f64) < value { whole + 1 } else { whole })
}
