//! Lists: the commands that move several elements at once, as Redis 8.10 has them. Table first; handlers below in the same order. Scripts:
//! tests/scripts/list.

use alloc::vec::Vec;

use super::blocking::{deadline, done_or};
use super::{bulks, end, pop_some, popped, pushed};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{Arity, Awaits, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::state::notify::Class;
use crate::txn::{Blocking, Handler, NothingCame, Txn};
use crate::types::value::TypeName;
use crate::types::{End, List};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::List,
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
                awaits: Awaits::First,
                nothing: NothingCame::NilArray,
            },
            summary: "Moves up to (or exactly) a number of elements from one list to another and returns them. \
                     Blocks until the elements are available otherwise. Deletes the source list if it becomes empty.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
            since: "8.10.0",
            complexity: "O(N) where N is the number of elements moved.",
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
            summary: "Moves up to (or exactly) a number of elements from one list to another and returns them. \
                     Deletes the source list if it becomes empty.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
            since: "8.10.0",
            complexity: "O(N) where N is the number of elements moved.",
        },
    ],
};

fn blmovem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let way = Way::parse(&mut args)?;
    let until = deadline(tx, args.bytes()?)?;
    done_or(way.go(tx, &HowMany::parse(args.rest())?)?, until)
}

fn lmovem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let way = Way::parse(&mut args)?;
    Ok(way.go(tx, &HowMany::parse(args.rest())?)?.unwrap_or(Reply::NilArray))
}

/// From which end of which list to which end of which other one.
struct Way<'a> {
    from: &'a [u8],
    to: &'a [u8],
    out: End,
    into: End,
}

/// How many elements are moved at once.
struct HowMany {
    /// Fewer are not.
    least: usize,
    most: usize,
    /// Whether each is moved by itself: between two heads, or two tails, they come to stand the other way round.
    one_by_one: bool,
}

impl HowMany {
    fn parse(words: &[&[u8]]) -> Result<Self> {
        let [selector, count, order] = words else {
            let is_one = words.is_empty();
            let one = Self { least: 1, most: 1, one_by_one: true };
            return is_one.then_some(one).ok_or(ReplyError::SYNTAX);
        };
        let is = |word: &[u8], option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let is_exact = is(selector, "EXACTLY");
        if !is_exact && !is(selector, "COUNT") {
            return Err(ReplyError::SYNTAX);
        }
        let count = parse_int(count).filter(|count| *count > 0);
        let count = count.ok_or(ReplyError::fixed("ERR count should be greater than 0"))?;
        let most = usize::try_from(count).unwrap_or(usize::MAX);
        let one_by_one = is(order, "OBO");
        if !one_by_one && !is(order, "BULK") {
            return Err(ReplyError::SYNTAX);
        }
        Ok(Self { least: if is_exact { most } else { 1 }, most, one_by_one })
    }
}

impl<'a> Way<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let (from, to) = (args.bytes()?, args.bytes()?);
        Ok(Self { from, to, out: end(args)?, into: end(args)? })
    }

    /// Moves elements, and answers them as they stand in their new place; none if there are too few.
    fn go(&self, tx: &mut Txn<'_>, how: &HowMany) -> Result<Option<Reply<'static>>> {
        let Self { from, to, out, into } = *self;
        let Some(list) = tx.get::<List>(from)? else { return Ok(None) };
        let length = list.len();
        if length < how.least {
            return Ok(None);
        }
        let count = how.most.min(length);
        let first = if out == End::Left { 0 } else { length - count };
        let budget = tx.view().budget();
        let fits = |element: &&[u8]| {
            budget.admits_copy(element) && budget.admits_element(element.len(), 1)
        };
        let mut moved: Vec<Vec<u8>> =
            list.iter_from(first).take(count).take_while(fits).map(<[u8]>::to_vec).collect();
        if how.one_by_one && out == into {
            moved.reverse();
        }
        tx.get::<List>(to)?;
        tx.view().work().visit(count);
        let put = |list: &mut List| match into {
            End::Left => moved.iter().rev().for_each(|element| list.push(into, element)),
            End::Right => moved.iter().for_each(|element| list.push(into, element)),
        };
        if from == to {
            // In one edit: a list must not go away in between, and its expiry with it.
            tx.edit(from, pushed(into), |list: &mut List| {
                match out {
                    End::Left => list.trim(count, length),
                    End::Right => list.trim(0, length - count),
                }
                put(list);
                ((), true)
            })?;
            tx.notify(Class::List, popped(out), from);
        } else {
            tx.edit(to, pushed(into), |list: &mut List| (put(list), true))?;
            pop_some(tx, from, out, count)?;
            tx.wake(to);
        }
        Ok(Some(bulks(moved)))
    }
}
