//! The commands that create, change, name and drop indexes.

use alloc::format;
use alloc::vec::Vec;

use super::{find_index, permissions, with_searcher};
use crate::base::cost::SEARCH;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::search::index::SharedKey;
use crate::search::schema::Schema;
use crate::spec::KeyAccess;
use crate::spec::args::{Args, unsupported};
use crate::txn::{Txn, View};

/// Every changed key is charged for the prefixes of all indexes.
const INDEXES_MAX: usize = 1024;
const TOTAL_PREFIXES_MAX: usize = 2048;

/// The other shards copy the definitions that result from a command, not the command itself.
const DELETES_ON_SHARDS: ReplyError = ReplyError::from_static(
    "ERR with shards, FT.DROPINDEX cannot delete the keys; nothing was changed. Delete the keys that \
     FT.SEARCH finds, and then drop the index without DD",
);

/// Checks that the user may read all keys that an index covers. A JSON path can test a document,
/// and the cost of the backfill would reveal the result.
fn check_readable(view: &View<'_>, args: Args<'_>, schema: &Schema) -> Result<()> {
    match permissions(&view.search_user(), args.argv(), KeyAccess::READ, schema, &view.meter())? {
        None => Ok(()),
        Some(_) => Err(ReplyError::from_static(
            "NOPERM the user may not read all keys that the index covers; the command was not \
             applied. Use a PREFIX that the user's key patterns include",
        )),
    }
}

pub(super) fn create(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (definition, view) = (args.rest(), tx.view());
    let schema = Schema::parse(definition, &view.meter())?;
    if find_index(&view, definition[0]).is_ok() {
        return Err(ReplyError::INDEX_EXISTS);
    }
    check_readable(&view, args, &schema)?;
    if view.indexes().names().len() >= INDEXES_MAX
        || view.indexes().prefix_count() + schema.prefixes.len() > TOTAL_PREFIXES_MAX
    {
        return Err(ReplyError::new(format!(
            "ERR there would be more than {INDEXES_MAX} indexes or {TOTAL_PREFIXES_MAX} prefixes; the \
             index was not created. Drop an index, or let tenants share one with a TAG field"
        )));
    }
    tx.create_index(definition, schema).map(|()| Reply::Ok)
}

/// Replaces the index by one with a longer definition, which then has its own backfill.
pub(super) fn alter(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let view = tx.view();
    let (name, index) = find_index(&view, args.bytes()?).or(Err(ReplyError::UNKNOWN_INDEX))?;
    args.choice("option", &[("SCHEMA", ())])?;
    args.choice("action", &[("ADD", ())])?;
    let (old, added) = (view.index_definition(name)?, args.rest());
    let definition: Vec<_> = old.iter().map(Vec::as_slice).chain(added.iter().copied()).collect();
    let schema = Schema::parse(&definition, &view.meter())?;
    // The first argument could also be read as an option of the last old field.
    if schema.fields.get(index.schema().fields.len()).is_none_or(|it| it.identifier != added[0]) {
        return Err(unsupported("name of a field", added[0]));
    }
    check_readable(&view, args, &schema)?;
    tx.create_index(&definition, schema).map(|()| Reply::Ok)
}

/// `DD` deletes only the keys that the user may write, so it reveals nothing about other keys.
pub(super) fn drop_index(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (name, deletes_keys, view) = (args.bytes()?, args.consume("DD"), tx.view());
    // Some releases of redis-py send an empty argument in place of `DD`.
    if let Some(option) = args.rest().iter().find(|option| !option.is_empty()) {
        return Err(unsupported("option", option));
    }
    let ((name, index), mut documents) =
        (find_index(&view, name).or(Err(ReplyError::UNKNOWN_INDEX))?, Vec::new());
    if deletes_keys {
        if view.shard().is_some() {
            return Err(DELETES_ON_SHARDS);
        }
        view.await_index(index)?;
        documents = with_searcher(&view, args, (index, KeyAccess::WRITE), |searcher| {
            let count = searcher.visible().len() as usize;
            view.budget().reserve_each(count, size_of::<SharedKey>())?;
            view.work().add_bytes(4 * SEARCH * count);
            Ok(searcher.visible().iter().map(|id| searcher.document(id).into_key()).collect())
        })?;
        documents.sort_unstable_by(|one: &SharedKey, other| one.as_ref().cmp(other.as_ref()));
    }
    let name = name.to_vec();
    tx.drop_index(&name, &documents).map(|()| Reply::Ok)
}

pub(super) fn add_alias(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    if tx.view().index_of_alias(args.argv()[1]).is_some() {
        return Err(ReplyError::from_static("Alias already exists"));
    }
    update_alias(tx, args)
}

pub(super) fn update_alias(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (alias, name, view) = (args.bytes()?, args.bytes()?, tx.view());
    let missing = ReplyError::from_static("Unknown index name (or name is an alias itself)");
    check_readable(&view, args, view.indexes().get(name).ok_or(missing)?.schema())?;
    if view.indexes().get(alias).is_some() {
        return Err(ReplyError::from_static("Alias conflicts with an existing index name"));
    }
    if let Ok((_, old)) = find_index(&view, alias) {
        check_readable(&view, args, old.schema())?;
    }
    tx.set_index_alias(alias, Some(name)).map(|()| Reply::Ok)
}

pub(super) fn delete_alias(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (alias, view) = (args.bytes()?, tx.view());
    let name = view.index_of_alias(alias).ok_or(ReplyError::from_static("Alias does not exist"))?;
    check_readable(&view, args, find_index(&view, name)?.1.schema())?;
    tx.set_index_alias(alias, None).map(|()| Reply::Ok)
}
