//! The JSON commands that set and delete values, and the parts that all JSON writes share. A write
//! computes the whole new document before it stores anything, so a failure changes nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{NO_KEY, key_and_path, no_match};
use crate::base::cost::VISIT;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword, unsupported};
use crate::spec::wrong_arity;
use crate::txn::Txn;
use crate::types::json::{Json, JsonPath, Node, Pointer};

const NOT_AT_ROOT: ReplyError =
    ReplyError::from_static("ERR new objects must be created at the root");
const CANNOT_ADD: ReplyError = ReplyError::from_static(
    "ERR the path selects nothing, and does not name a single member that could be added; the \
     document was not changed",
);
const NO_PARENT: ReplyError = ReplyError::from_static(
    "ERR the parent of a path is missing or is not an object; no document was changed",
);

/// The work of moving one element of an array.
const WORK_PER_ELEMENT: usize = 32;

/// The type of the nodes that a write changes: its name in errors, and a test for it.
pub(super) type Expected = (&'static str, fn(&Node) -> bool);

/// The result of a write for one match.
pub(super) struct Edited<T> {
    pub(super) result: T,
    pub(super) has_changed: bool,
}

impl<T> Edited<T> {
    pub(super) const fn changed(result: T) -> Result<Self> {
        Ok(Self { result, has_changed: true })
    }
}

/// Changes one match, which has the [`Expected`] type.
pub(super) type Edit<'e, T> = &'e dyn Fn(&mut Node, &Meter<'_>) -> Result<Edited<T>>;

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

/// Calls `edit` for each match of a path that has the expected type, the innermost first,
/// and stores the document if it has changed. `event` is the keyspace event.
pub(super) fn edit_matches<T>(
    tx: &mut Txn<'_>,
    (key, path_text): (&[u8], &[u8]),
    (event, (expected, is_expected)): (&str, Expected),
    edit: Edit<'_, T>,
) -> Result<Results<T>> {
    let meter = &tx.view().meter();
    let path = JsonPath::parse(path_text, meter)?;
    let mut root = tx.get::<Json>(key)?.ok_or(NO_KEY)?.parse(meter)?;
    let matches = path.select(&root, meter)?;
    let (mut each, mut has_changed): (Vec<_>, _) = (matches.iter().map(|_| None).collect(), false);
    let wanted = matches.into_iter().enumerate().filter(|(_, it)| is_expected(it.node));
    let mut wanted: Vec<_> = wanted.map(|(number, it)| (number, it.location)).collect();
    // An edit can move only the matches inside its node.
    wanted.sort_unstable_by_key(|(number, location)| (Reverse(location.len()), *number));
    for (number, location) in wanted {
        let node = root.at_mut(&location);
        meter.spend(VISIT * (1 + location.len()) + WORK_PER_ELEMENT * node.len())?;
        let edited = edit(node, meter)?;
        has_changed |= edited.has_changed;
        each[number] = Some(edited.result);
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

/// Returns the sorted locations of the matches that are not inside another match.
fn outermost(path: &JsonPath, root: &Node, meter: &Meter<'_>) -> Result<Vec<Vec<usize>>> {
    let matches = path.select(root, meter)?;
    meter.spend(matches.iter().map(|it| VISIT + 32 * it.location.len()).sum())?;
    let mut locations: Vec<_> = matches.into_iter().map(|it| it.location).collect();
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
    let has_matches = match mode {
        Mode::Merge => merge_matches(&path, &mut root, &value, meter)?,
        Mode::Set | Mode::OnlyReplace => replace_matches(&path, &mut root, &value, meter)?,
        Mode::OnlyAdd if path.select(&root, meter)?.is_empty() => false,
        Mode::OnlyAdd => return Ok(None),
    };
    if !has_matches {
        if mode == Mode::OnlyReplace {
            return Ok(None);
        }
        let (parent, name) = path.into_member().ok_or(CANNOT_ADD)?;
        let Some(location) = outermost(&parent, &root, meter)?.pop() else { return Ok(None) };
        let Node::Object(members) = root.at_mut(&location) else { return Ok(None) };
        members.push((name, value));
    }
    Json::new(&root, meter).map(Some)
}

/// Replaces the matches of a path with `value`, and returns whether there are any.
fn replace_matches(
    path: &JsonPath,
    root: &mut Node,
    value: &Node,
    meter: &Meter<'_>,
) -> Result<bool> {
    let locations = outermost(path, root, meter)?;
    for location in &locations {
        *root.at_mut(location) = value.copy(meter)?;
    }
    Ok(!locations.is_empty())
}

/// Applies `patch` to the matches of a path in their order, and returns whether there are any. A
/// match that an earlier merge has removed is skipped.
fn merge_matches(
    path: &JsonPath,
    root: &mut Node,
    patch: &Node,
    meter: &Meter<'_>,
) -> Result<bool> {
    let matches = path.select(root, meter)?.into_iter();
    let pointers: Vec<_> =
        matches.map(|it| Pointer::new(root, &it.location, meter)).collect::<Result<_>>()?;
    for pointer in &pointers {
        if let Some(node) = pointer.find(root, meter)? {
            meter.allocate(patch.used_bytes())?;
            node.merge(patch, meter)?;
        }
    }
    Ok(!pointers.is_empty())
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
            Node::Number(number) if number.as_f64() != Some(0.0) => *number = 0.into(),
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
