//! LMOVEM and BLMOVEM (Redis 8.10), which move several list elements at once. Test scripts:
//! tests/scripts/list.

use alloc::vec::Vec;

use super::blocking::{deadline, done_or_wait};
use super::{bulk_array, parse_end, pop_event, pop_many, push_event};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::options::count::at_least;
use crate::spec::args::Args;
use crate::spec::{
    Arity, AwaitedKeys, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::EventClass;
use crate::txn::{Blocking, EmptyReply, Handler, Txn};
use crate::types::value::TypeName;
use crate::types::{List, ListEnd};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::List,
    commands: &[
        CommandSpec {
            name: "BLMOVEM",
            arity: Arity::AtLeast(6),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM | BLOCKING),
            categories: categories!(WRITE | LIST),
            handler: Handler::Block {
                run: blmovem,
                read: None,
                kind: TypeName::List,
                awaits: AwaitedKeys::First,
                empty_reply: EmptyReply::NilArray,
            },
            summary: "Transfers a batch of elements between lists, waiting until the source has enough.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
            since: "8.10.0",
            complexity: "O(N) to move N elements",
        },
        CommandSpec {
            name: "LMOVEM",
            arity: Arity::AtLeast(5),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lmovem),
            summary: "Transfers a batch of elements between lists and replies with the batch.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
            since: "8.10.0",
            complexity: "O(N) to move N elements",
        },
    ],
};

fn blmovem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let list_move = ListMove::parse(&mut args)?;
    let until = deadline(tx, args.bytes()?)?;
    done_or_wait(list_move.run(tx, &MoveCount::parse(args.rest())?)?, until)
}

fn lmovem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let list_move = ListMove::parse(&mut args)?;
    Ok(list_move.run(tx, &MoveCount::parse(args.rest())?)?.unwrap_or(Reply::NilArray))
}

/// The source and destination of a move.
struct ListMove<'a> {
    from: &'a [u8],
    to: &'a [u8],
    from_end: ListEnd,
    to_end: ListEnd,
}

/// How many elements to move, and in which order.
struct MoveCount {
    /// Nothing is moved if the source has fewer elements than this.
    min: usize,
    max: usize,
    /// OBO: move the elements one at a time. This reverses their order in a head-to-head or
    /// tail-to-tail move.
    one_by_one: bool,
}

impl MoveCount {
    fn parse(options: &[&[u8]]) -> Result<Self> {
        let [selector, count, order] = options else {
            let is_one = options.is_empty();
            let one = Self { min: 1, max: 1, one_by_one: true };
            return is_one.then_some(one).ok_or(ReplyError::SYNTAX);
        };
        let is = |arg: &[u8], option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
        let is_exact = is(selector, "EXACTLY");
        if !is_exact && !is(selector, "COUNT") {
            return Err(ReplyError::SYNTAX);
        }
        let max = at_least(1, count, "ERR count should be greater than 0")?;
        let one_by_one = is(order, "OBO");
        if !one_by_one && !is(order, "BULK") {
            return Err(ReplyError::SYNTAX);
        }
        Ok(Self { min: if is_exact { max } else { 1 }, max, one_by_one })
    }
}

impl<'a> ListMove<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let (from, to) = (args.bytes()?, args.bytes()?);
        Ok(Self { from, to, from_end: parse_end(args)?, to_end: parse_end(args)? })
    }

    /// Moves the elements and returns them in the order they have in the destination. Returns
    /// `None` if the source has too few elements.
    fn run(&self, tx: &mut Txn<'_>, amount: &MoveCount) -> Result<Option<Reply<'static>>> {
        let Self { from, to, from_end, to_end } = *self;
        let Some(list) = tx.get::<List>(from)? else {
            tx.record_empty_queue(from);
            return Ok(None);
        };
        let length = list.len();
        if length < amount.min {
            return Ok(None);
        }
        let count = amount.max.min(length);
        let first = if from_end == ListEnd::Left { 0 } else { length - count };
        let budget = tx.view().budget();
        let fits = |element: &&[u8]| {
            budget.try_reserve_copy(element) && budget.try_reserve_element(element.len(), 1)
        };
        let mut moved: Vec<Vec<u8>> =
            list.iter_from(first).take(count).take_while(fits).map(<[u8]>::to_vec).collect();
        if amount.one_by_one && from_end == to_end {
            moved.reverse();
        }
        tx.get::<List>(to)?;
        tx.view().work().insert(count);
        let push_all = |list: &mut List| match to_end {
            ListEnd::Left => moved.iter().rev().for_each(|element| list.push(to_end, element)),
            ListEnd::Right => moved.iter().for_each(|element| list.push(to_end, element)),
        };
        if from == to {
            // Use a single edit. Otherwise the list could be deleted between the pop and the push,
            // and would lose its TTL.
            tx.edit(from, push_event(to_end), |list: &mut List| {
                match from_end {
                    ListEnd::Left => list.trim(count, length),
                    ListEnd::Right => list.trim(0, length - count),
                }
                push_all(list);
                ((), true)
            })?;
            tx.notify(EventClass::List, pop_event(from_end), from);
        } else {
            tx.edit(to, push_event(to_end), |list: &mut List| (push_all(list), true))?;
            pop_many(tx, from, from_end, count)?;
            tx.wake(to);
        }
        tx.record_queues([from, to]);
        Ok(Some(bulk_array(moved)))
    }
}
