//! The JSON commands that set and delete values, and the parts that all JSON writes share. A write
//! computes the whole new document before it stores anything, so a failure changes nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{NO_KEY, key_and_path, no_match};
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword, unsupported};
use crate::spec::wrong_arity;
use crate::txn::Txn;
use crate::types::json::{Json, JsonPath, Node};

const NOT_AT_ROOT: ReplyError =
    ReplyError::from_static("ERR new objects must be created at the root");
const CANNOT_ADD: ReplyError = ReplyError::from_static(
    "ERR the path selects nothing, and does not name a single member that could be added; the \
     document was not changed",
);
const NO_PARENT: ReplyError = ReplyError::from_static(
    "ERR the parent of a path is missing or is not an object; no document was changed",
);

/// The result of a write for one match.
pub(super) struct Edited<T> {
    pub(super) result: T,
    pub(super) has_changed: bool,
}

impl<T> Edited<T> {
    pub(super) const fn changed(result: T) -> Result<Option<Self>> {
        Ok(Some(Self { result, has_changed: true }))
    }
}

/// Changes one match, or returns `None` if the node has the wrong type.
pub(super) type Edit<'e, T> = &'e dyn Fn(&mut Node, &Meter<'_>) -> Result<Option<Edited<T>>>;

/// The results of a write, in the order of the matches.
pub(super) struct Results<T> {
    /// `None` stands for a match of the wrong type.
    pub(super) each: Vec<Option<T>>,
    pub(super) is_legacy: bool,
}

impl<T> Results<T> {
    /// Returns the last result for a legacy path, and an array otherwise.
    pub(super) fn into_reply(self, convert: impl Fn(T) -> Reply<'static>) -> Reply<'static> {
        let mut results = self.each.into_iter();
        if self.is_legacy {
            results.rfind(Option::is_some).flatten().map_or(Reply::Nil, convert)
        } else {
            Reply::Array(results.map(|result| result.map_or(Reply::Nil, &convert)).collect())
        }
    }
}

/// Calls `edit` once for each distinct match of a path, and stores the document if it has changed.
/// `expected` names the type that `edit` accepts, and `event` is the keyspace event.
pub(super) fn edit_matches<T>(
    tx: &mut Txn<'_>,
    (key, path_text): (&[u8], &[u8]),
    (event, expected): (&str, &str),
    edit: Edit<'_, T>,
) -> Result<Results<T>> {
    let meter = &tx.view().meter();
    let path = JsonPath::parse(path_text, meter)?;
    let mut root = tx.get::<Json>(key)?.ok_or(NO_KEY)?.parse(meter)?;
    let mut positions = BTreeMap::new();
    for location in locations(&path, &root, meter)? {
        let next = positions.len();
        positions.entry(location).or_insert(next);
    }
    let mut each: Vec<Option<T>> = positions.iter().map(|_| None).collect();
    let mut has_changed = false;
    // In this order, an edit cannot move a node that has yet to be edited.
    for (location, position) in positions.iter().rev() {
        if let Some(edited) = edit(root.at_mut(location), meter)? {
            has_changed |= edited.has_changed;
            each[*position] = Some(edited.result);
        }
    }
    if path.is_legacy() && each.iter().all(Option::is_none) {
        return Err(no_match(path_text, expected));
    }
    if has_changed {
        let document = Json::new(&root, meter)?;
        store(tx, key, event, document)?;
    }
    Ok(Results { each, is_legacy: path.is_legacy() })
}

/// Stores a document. An existing key keeps its deadline.
fn store(tx: &mut Txn<'_>, key: &[u8], event: &str, document: Json) -> Result<()> {
    tx.edit::<Json, _>(key, event, |stored| (*stored = document, true))
}

/// Returns the locations of the matches of a path, and charges for sorting them.
fn locations(path: &JsonPath, root: &Node, meter: &Meter<'_>) -> Result<Vec<Vec<usize>>> {
    let matches = path.select(root, meter)?;
    meter.spend(matches.iter().map(|it| VISIT + 32 * it.location.len()).sum())?;
    Ok(matches.into_iter().map(|it| it.location).collect())
}

/// Returns the sorted locations of the matches that are not inside another match.
fn outermost(path: &JsonPath, root: &Node, meter: &Meter<'_>) -> Result<Vec<Vec<usize>>> {
    let mut locations = locations(path, root, meter)?;
    locations.sort_unstable();
    locations.dedup_by(|later, earlier| later.starts_with(earlier));
    Ok(locations)
}

/// How a value is written at a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    /// `NX`
    OnlyAdd,
    /// `XX`
    OnlyReplace,
    Merge,
}

/// Returns `document` after `json` was written at a path, or `None` if nothing was written.
fn write_at(
    document: Option<&Json>,
    (path, json): (&[u8], &[u8]),
    mode: Mode,
    meter: &Meter<'_>,
) -> Result<Option<Json>> {
    let (path, value) = (JsonPath::parse(path, meter)?, Node::parse(json, meter)?);
    let mut root = match document {
        None if mode == Mode::OnlyReplace => return Ok(None),
        None if !path.is_root() => return Err(NOT_AT_ROOT),
        None => return Json::new(&value, meter).map(Some),
        Some(_) if path.is_root() && mode == Mode::OnlyAdd => return Ok(None),
        Some(_) if path.is_root() && mode != Mode::Merge => {
            return Json::new(&value, meter).map(Some);
        }
        Some(document) => document.parse(meter)?,
    };
    let is_removal = mode == Mode::Merge && value == Node::Null && !path.is_root();
    let mut locations = outermost(&path, &root, meter)?;
    if locations.is_empty() && !is_removal {
        if mode == Mode::OnlyReplace {
            return Ok(None);
        }
        let (parent, name) = path.into_member().ok_or(CANNOT_ADD)?;
        let Some(mut location) = outermost(&parent, &root, meter)?.pop() else { return Ok(None) };
        let Node::Object(members) = root.at_mut(&location) else { return Ok(None) };
        location.push(members.len());
        members.push((name, Node::Null));
        locations.push(location);
    } else if mode == Mode::OnlyAdd {
        return Ok(None);
    }
    if is_removal {
        root.remove_all(&core::mem::take(&mut locations));
    }
    for location in &locations {
        meter.allocate(value.used_bytes())?;
        let node = root.at_mut(location);
        if mode == Mode::Merge { node.merge(&value) } else { node.clone_from(&value) }
    }
    Json::new(&root, meter).map(Some)
}

fn write_one(tx: &mut Txn<'_>, args: [&[u8]; 3], mode: Mode) -> Result<Reply<'static>> {
    let ([key, path, json], meter) = (args, &tx.view().meter());
    let written = write_at(tx.get::<Json>(key)?, (path, json), mode, meter)?;
    let Some(document) = written else { return Ok(Reply::Nil) };
    let event = if mode == Mode::Merge { "json.merge" } else { "json.set" };
    store(tx, key, event, document).map(|()| Reply::Ok)
}

pub(super) fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let required = [args.bytes()?, args.bytes()?, args.bytes()?];
    let mode = if args.consume("NX") {
        Mode::OnlyAdd
    } else if args.consume("XX") {
        Mode::OnlyReplace
    } else {
        Mode::Set
    };
    if let Some(option) = args.next_arg() {
        let is_repeated = matches!(keyword(option).as_slice(), b"NX" | b"XX");
        return Err(if is_repeated { ReplyError::SYNTAX } else { unsupported("option", option) });
    }
    write_one(tx, required, mode)
}

pub(super) fn merge(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    write_one(tx, [args.bytes()?, args.bytes()?, args.bytes()?], Mode::Merge)
}

pub(super) fn set_many(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (triples, []) = args.rest().as_chunks::<3>() else { return Err(wrong_arity("JSON.MSET")) };
    let meter = &tx.view().meter();
    let mut written: BTreeMap<&[u8], Json> = BTreeMap::new();
    for [key, path, json] in triples {
        let stored = tx.get::<Json>(key)?;
        let write = || write_at(written.get(key).or(stored), (path, json), Mode::Set, meter);
        let document = meter.temporarily(write)?.ok_or(NO_PARENT)?;
        meter.allocate(document.text().len())?;
        written.insert(key, document);
    }
    for [key, ..] in triples {
        if let Some(document) = written.remove(key) {
            store(tx, key, "json.mset", document)?;
        }
    }
    Ok(Reply::Ok)
}

pub(super) fn delete(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, path), meter) = (key_and_path(args)?, &tx.view().meter());
    let path = JsonPath::parse(path, meter)?;
    let Some(document) = tx.get::<Json>(key)? else { return Ok(Reply::Int(0)) };
    if path.is_root() {
        return Ok(Reply::flag(tx.delete(key)));
    }
    let mut root = document.parse(meter)?;
    let locations = outermost(&path, &root, meter)?;
    if !locations.is_empty() {
        root.remove_all(&locations);
        let document = Json::new(&root, meter)?;
        store(tx, key, "json.del", document)?;
    }
    Ok(Reply::Int(locations.len() as i64))
}

pub(super) fn clear(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, path), meter) = (key_and_path(args)?, &tx.view().meter());
    let path = JsonPath::parse(path, meter)?;
    let (mut root, mut cleared) = (tx.get::<Json>(key)?.ok_or(NO_KEY)?.parse(meter)?, 0);
    for location in outermost(&path, &root, meter)? {
        match root.at_mut(&location) {
            Node::Array(elements) if !elements.is_empty() => elements.clear(),
            Node::Object(members) if !members.is_empty() => members.clear(),
            Node::Number(number) if number.as_i64() != Some(0) => *number = 0.into(),
            _ => continue,
        }
        cleared += 1;
    }
    if cleared > 0 {
        let document = Json::new(&root, meter)?;
        store(tx, key, "json.clear", document)?;
    }
    Ok(Reply::Int(cleared))
}
