//! The JSON commands that only read.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::{NO_KEY, key_and_path, no_match};
use crate::base::budget::REPLY_BYTES;
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword, unsupported};
use crate::txn::View;
use crate::types::json::{Indentation, Json, JsonPath, Node};

/// Returns the result for one match, or `None` if the node has the wrong type.
type Describe<'d> = &'d dyn Fn(&Node, &Meter<'_>) -> Result<Option<Reply<'static>>>;

/// What a read has found at a path. The commands differ in how they report the last two cases.
pub(super) enum Found<'p> {
    Reply(Reply<'static>),
    NoKey {
        is_legacy: bool,
    },
    /// This legacy path selects nothing.
    NoMatch(&'p [u8]),
}

impl Found<'_> {
    /// Returns the reply that most commands use.
    pub(super) fn into_reply(self) -> Result<Reply<'static>> {
        match self {
            Self::Reply(reply) => Ok(reply),
            Self::NoKey { is_legacy: true } => Ok(Reply::Nil),
            Self::NoKey { is_legacy: false } => Err(NO_KEY),
            Self::NoMatch(path) => Err(no_path(path)),
        }
    }

    /// Like [`Self::into_reply`], but replies with nil if a legacy path selects nothing.
    fn into_reply_or_nil(self) -> Result<Reply<'static>> {
        if matches!(self, Self::NoMatch(_)) { Ok(Reply::Nil) } else { self.into_reply() }
    }
}

/// Returns the error for a legacy path that selects nothing.
fn no_path(path: &[u8]) -> ReplyError {
    ReplyError::new(alloc::format!("ERR Path '{}' does not exist", excerpt(path)))
}

/// Calls `describe` for the matches of a path. `expected` names the type that it accepts.
pub(super) fn describe_matches<'p>(
    view: &View<'_>,
    (key, path_text): (&[u8], &'p [u8]),
    expected: &str,
    describe: Describe<'_>,
) -> Result<Found<'p>> {
    let meter = &view.meter();
    let path = JsonPath::parse(path_text, meter)?;
    let is_legacy = path.is_legacy();
    let Some(document) = view.get::<Json>(key)? else { return Ok(Found::NoKey { is_legacy }) };
    let root = document.parse(meter)?;
    let matches = path.select(&root, meter)?;
    let mut results = matches.iter().map(|found| describe(found.node, meter));
    if is_legacy {
        let Some(first) = results.next() else { return Ok(Found::NoMatch(path_text)) };
        return first?.map(Found::Reply).ok_or_else(|| no_match(path_text, expected));
    }
    let replies = results.map(|result| Ok(result?.unwrap_or(Reply::Nil)));
    Ok(Found::Reply(Reply::Array(replies.collect::<Result<_>>()?)))
}

pub(super) fn get<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, meter) = (args.bytes()?, &view.meter());
    let (mut style, mut paths) = (Indentation::default(), Vec::new());
    while let Some(arg) = args.next_arg() {
        match keyword(arg).as_slice() {
            b"INDENT" => style.indent = args.bytes()?,
            b"NEWLINE" => style.newline = args.bytes()?,
            b"SPACE" => style.space = args.bytes()?,
            b"FORMAT" if args.has_more() => args.choice("format", &[("STRING", ())])?,
            b"NOESCAPE" => {} // only the escapes that JSON requires are ever used
            _ => paths.push((arg, JsonPath::parse(arg, meter)?)),
        }
    }
    if paths.is_empty() {
        paths.push((b".", JsonPath::parse(b".", meter)?));
    }
    let document = view.get::<Json>(key)?;
    document.map_or(Ok(Reply::Nil), |document| print(document, &paths, &style, meter))
}

pub(super) fn get_many<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (path, keys) = args.rest().split_last().ok_or(ReplyError::SYNTAX)?;
    let meter = &view.meter();
    let paths = [(*path, JsonPath::parse(path, meter)?)];
    let reply = |key: &&[u8]| {
        let Ok(Some(document)) = view.get::<Json>(key) else { return Ok(Reply::Nil) };
        match meter.temporarily(|| print(document, &paths, &Indentation::default(), meter)) {
            Ok(reply) => meter.allocate(reply.allocated_bytes()).map(|()| reply),
            Err(error) if error == no_path(path) => Ok(Reply::Nil),
            Err(error) => Err(error),
        }
    };
    keys.iter().map(reply).collect::<Result<_>>().map(Reply::Array)
}

/// Returns the reply of JSON.GET. Each path comes with its text.
fn print<'a>(
    document: &'a Json,
    paths: &[(&[u8], JsonPath)],
    style: &Indentation<'_>,
    meter: &Meter<'_>,
) -> Result<Reply<'a>> {
    let is_compact = *style == Indentation::default();
    let is_legacy = paths.iter().all(|(_, path)| path.is_legacy());
    if is_compact && matches!(paths, [(_, path)] if path.is_root()) {
        if is_legacy {
            return Ok(Reply::bulk(document.text()));
        }
        return document.in_array(meter).map(Reply::bulk_owned);
    }
    let root = document.parse(meter)?;
    // The paths become the names of an object's members, which must be unique.
    let (mut results, mut seen) = (Vec::new(), BTreeSet::new());
    for (text, path) in paths.iter().filter(|(text, _)| seen.insert(*text)) {
        let matches = path.select(&root, meter)?;
        let mut copies = matches.iter().map(|found| found.node.copy(meter));
        let result = if is_legacy {
            copies.next().ok_or_else(|| no_path(text))??
        } else {
            Node::Array(copies.collect::<Result<_>>()?)
        };
        results.push((String::from_utf8_lossy(text).into_owned(), result));
    }
    let result = if paths.len() == 1 { results.remove(0).1 } else { Node::Object(results) };
    if is_compact {
        return result.print(meter).map(Reply::bulk_owned);
    }
    let mut text = Vec::new();
    result.print_indented((style, 0), &mut text, meter)?;
    Ok(Reply::bulk_owned(text))
}

pub(super) fn type_name<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let name = |node: &Node, _: &Meter<'_>| Ok(Some(Reply::bulk(node.type_name().as_bytes())));
    let reply = match describe_matches(view, key_and_path(args)?, "a value", &name)? {
        Found::Reply(reply) => reply,
        Found::NoKey { .. } | Found::NoMatch(_) => Reply::Nil,
    };
    Ok(Reply::by_protocol(reply.clone(), Reply::Array(vec![reply])))
}

pub(super) fn array_length<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    describe_matches(view, key_and_path(args)?, "an array", &|node, _| {
        Ok(matches!(node, Node::Array(_)).then(|| Reply::Int(node.len() as i64)))
    })?
    .into_reply()
}

pub(super) fn object_length<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    describe_matches(view, key_and_path(args)?, "an object", &|node, _| {
        Ok(matches!(node, Node::Object(_)).then(|| Reply::Int(node.len() as i64)))
    })?
    .into_reply_or_nil()
}

pub(super) fn object_names<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    describe_matches(view, key_and_path(args)?, "an object", &|node, meter| {
        let Node::Object(members) = node else { return Ok(None) };
        meter.allocate(members.iter().map(|(name, _)| 2 * REPLY_BYTES + name.len()).sum())?;
        Ok(Some(Reply::Array(members.iter().map(|(name, _)| Reply::bulk_owned(&**name)).collect())))
    })?
    .into_reply_or_nil()
}

pub(super) fn string_length<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    describe_matches(view, key_and_path(args)?, "a string", &|node, _| {
        Ok(if let Node::String(text) = node { Some(Reply::Int(text.len() as i64)) } else { None })
    })?
    .into_reply()
}

pub(super) fn memory<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    if !args.consume("MEMORY") {
        return Err(unsupported("subcommand", args.bytes()?));
    }
    let size = |node: &Node, meter: &Meter<'_>| {
        meter.temporarily(|| node.print(meter)).map(|text| Some(Reply::Int(text.len() as i64)))
    };
    match describe_matches(view, key_and_path(args)?, "a value", &size)? {
        Found::NoKey { is_legacy: true } => Ok(Reply::Int(0)),
        Found::NoKey { is_legacy: false } => Ok(Reply::Array(Vec::new())),
        found => found.into_reply(),
    }
}

pub(super) fn as_replies<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let convert = |node: &Node, meter: &Meter<'_>| {
        meter.allocate(node.used_bytes()).map(|()| Some(to_reply(node)))
    };
    match describe_matches(view, key_and_path(args)?, "a value", &convert)? {
        Found::NoKey { .. } => Ok(Reply::Nil),
        found => found.into_reply(),
    }
}

/// Converts a node as JSON.RESP does.
pub(super) fn to_reply(node: &Node) -> Reply<'static> {
    let container = |bracket, items: &mut dyn Iterator<Item = Reply<'static>>| {
        Reply::Array(core::iter::once(Reply::status(bracket)).chain(items).collect())
    };
    match node {
        Node::Null => Reply::Nil,
        Node::Bool(value) => Reply::status(if *value { "true" } else { "false" }),
        Node::Number(number) => number
            .as_i64()
            .map_or_else(|| node.as_f64().map_or(Reply::Nil, Reply::Double), Reply::Int),
        Node::String(text) => Reply::bulk_owned(&**text),
        Node::Array(elements) => container("[", &mut elements.iter().map(to_reply)),
        Node::Object(members) => {
            let member =
                |(name, value): &(String, Node)| [Reply::bulk_owned(&**name), to_reply(value)];
            container("{", &mut members.iter().flat_map(member))
        }
    }
}
