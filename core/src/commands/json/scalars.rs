//! The JSON commands that change numbers, strings and booleans.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde_json::Number;

use super::read::to_reply;
use super::write::{Edited, edit_matches};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::txn::Txn;
use crate::types::json::Node;

const NOT_A_NUMBER: ReplyError = ReplyError::from_static("ERR the argument is not a JSON number");
const NOT_A_STRING: ReplyError = ReplyError::from_static("ERR the argument is not a JSON string");
const NOT_FINITE: ReplyError =
    ReplyError::from_static("ERR the result is not a finite number; the document was not changed");

/// An arithmetic operation. Two integers give an integer if the result fits in 64 bits.
struct Operation {
    event: &'static str,
    on_integers: fn(i128, i128) -> Option<i128>,
    on_doubles: fn(f64, f64) -> f64,
}

impl Operation {
    fn apply(&self, left: &Number, right: &Number) -> Option<Number> {
        let integer = || Number::from_i128((self.on_integers)(left.as_i128()?, right.as_i128()?)?);
        integer().or_else(|| Number::from_f64((self.on_doubles)(left.as_f64()?, right.as_f64()?)))
    }

    fn run(&self, tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
        let target = (args.bytes()?, args.bytes()?);
        let Ok(Node::Number(operand)) = Node::parse(args.bytes()?, &tx.view().meter()) else {
            return Err(NOT_A_NUMBER);
        };
        let results = edit_matches(tx, target, (self.event, "a number"), &|node, _| {
            let Node::Number(number) = node else { return Ok(None) };
            *number = self.apply(number, &operand).ok_or(NOT_FINITE)?;
            Edited::changed(number.clone())
        })?;
        let print = |result: &Option<Number>| {
            result.as_ref().map_or_else(|| "null".into(), Number::to_string)
        };
        let text = if results.is_legacy {
            results.each.iter().rfind(|result| result.is_some()).map(print).unwrap_or_default()
        } else {
            format!("[{}]", results.each.iter().map(print).collect::<Vec<String>>().join(","))
        };
        let numbers =
            results.each.into_iter().map(|it| to_reply(&it.map_or(Node::Null, Node::Number)));
        Ok(Reply::by_protocol(Reply::bulk_owned(text), Reply::Array(numbers.collect())))
    }
}

pub(super) fn increment(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let on_doubles = |left, right| left + right;
    Operation { event: "json.numincrby", on_integers: i128::checked_add, on_doubles }.run(tx, args)
}

pub(super) fn multiply(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let on_doubles = |left, right| left * right;
    Operation { event: "json.nummultby", on_integers: i128::checked_mul, on_doubles }.run(tx, args)
}

pub(super) fn append(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (target, json) = match *args.rest() {
        [key, json] => ((key, &b"."[..]), json),
        [key, path, json] => ((key, path), json),
        _ => return Err(ReplyError::SYNTAX),
    };
    let Node::String(suffix) = Node::parse(json, &tx.view().meter())? else {
        return Err(NOT_A_STRING);
    };
    let lengths = edit_matches(tx, target, ("json.strappend", "a string"), &|node, meter| {
        let Node::String(text) = node else { return Ok(None) };
        meter.allocate(suffix.len())?;
        text.push_str(&suffix);
        Edited::changed(text.len() as i64)
    })?;
    Ok(lengths.into_reply(Reply::Int))
}

pub(super) fn toggle(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let target = (args.bytes()?, args.bytes()?);
    let values = edit_matches(tx, target, ("json.toggle", "a boolean"), &|node, _| {
        let Node::Bool(value) = node else { return Ok(None) };
        *value = !*value;
        Edited::changed(*value)
    })?;
    let as_text = |value: bool| Reply::bulk_owned(value.to_string());
    Ok(if values.is_legacy { values.into_reply(as_text) } else { values.into_reply(Reply::flag) })
}
