//! The JSON commands on arrays. A negative index counts from the end.

use alloc::vec::Vec;

use super::NO_KEY;
use super::read::{Found, describe_matches};
use super::write::{Edited, Expected, edit_matches};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::{Txn, View};
use crate::types::json::Node;

const ARRAY: Expected = ("an array", |node| matches!(node, Node::Array(_)));
const OUT_OF_BOUNDS: ReplyError =
    ReplyError::from_static("ERR index out of bounds; the document was not changed");

/// Converts an index to one that counts from the start. The result may be out of bounds.
const fn from_start(index: i64, elements: &[Node]) -> i64 {
    if index < 0 { index + elements.len() as i64 } else { index }
}

fn optional_int(args: &mut Args<'_>, default: i64) -> Result<i64> {
    if args.has_more() { args.int() } else { Ok(default) }
}

pub(super) fn append(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let target = (args.bytes()?, args.bytes()?);
    insert_values(tx, target, ("json.arrappend", None), args.rest())
}

pub(super) fn insert(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (target, index) = ((args.bytes()?, args.bytes()?), args.int()?);
    insert_values(tx, target, ("json.arrinsert", Some(index)), args.rest())
}

/// Inserts values before `index`, or at the end.
fn insert_values(
    tx: &mut Txn<'_>,
    target: (&[u8], &[u8]),
    (event, index): (&str, Option<i64>),
    texts: &[&[u8]],
) -> Result<Reply<'static>> {
    let meter = &tx.view().meter();
    let values: Vec<_> = texts.iter().map(|it| Node::parse(it, meter)).collect::<Result<_>>()?;
    let bytes = values.iter().map(Node::used_bytes).sum();
    let lengths = edit_matches(tx, target, (event, ARRAY), &|node, meter| {
        let Node::Array(elements) = node else { unreachable!("the type was checked") };
        let position = index.map_or(elements.len() as i64, |index| from_start(index, elements));
        let position = usize::try_from(position).ok().filter(|it| *it <= elements.len());
        let position = position.ok_or(OUT_OF_BOUNDS)?;
        meter.allocate(bytes)?;
        elements.splice(position..position, values.iter().cloned());
        Edited::changed(elements.len() as i64)
    })?;
    Ok(lengths.into_reply(Reply::Int))
}

pub(super) fn index<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let target = (args.bytes()?, args.bytes()?);
    let wanted = Node::parse(args.bytes()?, &view.meter())?;
    let (start, stop) = (optional_int(&mut args, 0)?, optional_int(&mut args, 0)?);
    args.end()?;
    let found = describe_matches(view, target, ARRAY.0, &|node, meter| {
        let Node::Array(elements) = node else { return Ok(None) };
        meter.spend(node.used_bytes())?;
        let bound = |index| from_start(index, elements).clamp(0, elements.len() as i64) as usize;
        let mut positions = bound(start)..if stop == 0 { elements.len() } else { bound(stop) };
        // Every comparison of two objects sorts the members of both.
        if wanted.len() > 0 {
            meter.spend(wanted.used_bytes().saturating_mul(positions.len()))?;
        }
        let position = positions.find(|position| elements[*position] == wanted);
        Ok(Some(Reply::Int(position.map_or(-1, |position| position as i64))))
    })?;
    if matches!(found, Found::NoKey { .. }) { Err(NO_KEY) } else { found.into_reply() }
}

pub(super) fn pop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let target = (args.bytes()?, args.next_arg().unwrap_or(b"."));
    let index = optional_int(&mut args, -1)?;
    args.end()?;
    let popped = edit_matches(tx, target, ("json.arrpop", ARRAY), &|node, meter| {
        let Node::Array(elements) = node else { unreachable!("the type was checked") };
        if elements.is_empty() {
            return Ok(Edited { result: Reply::Nil, has_changed: false });
        }
        let position = from_start(index, elements).clamp(0, elements.len() as i64 - 1);
        Edited::changed(Reply::bulk_owned(elements.remove(position as usize).print(meter)?))
    })?;
    Ok(popped.into_reply(|reply| reply))
}

pub(super) fn trim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (target, start, stop) = ((args.bytes()?, args.bytes()?), args.int()?, args.int()?);
    let lengths = edit_matches(tx, target, ("json.arrtrim", ARRAY), &|node, _| {
        let Node::Array(elements) = node else { unreachable!("the type was checked") };
        let (start, stop) = (from_start(start, elements).max(0), from_start(stop, elements).max(0));
        elements.truncate(stop as usize + 1);
        elements.drain(..elements.len().min(start as usize));
        Edited::changed(elements.len() as i64)
    })?;
    Ok(lengths.into_reply(Reply::Int))
}
