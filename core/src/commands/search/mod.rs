//! The search commands (<https://redis.io/docs/latest/commands/?group=search>), with the replies of
//! RediSearch 2.10. See docs/search.md. Tests: tests/scripts/search.

mod aggregate;
mod find;
mod info;
mod request;

use alloc::format;
use alloc::vec::Vec;

use super::lookup;
use crate::acl::{AclRequest, KeyPermissions};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::search::execute::{KeyTest, Searcher};
use crate::search::index::Index;
use crate::search::schema::Schema;
use crate::spec::args::{Args, unsupported};
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyAccess, Keys, categories, flags,
};
use crate::txn::{Handler, Txn, View};

/// Every changed key is compared with the prefixes of all indexes.
const INDEXES_MAX: usize = 1024;
const TOTAL_PREFIXES_MAX: usize = 2048;

/// Client libraries each look for another part of this text.
const NO_INDEX: ReplyError =
    ReplyError::from_static("Unknown index name: no such index (index not found)");
const INDEX_EXISTS: ReplyError = ReplyError::from_static("Index already exists");
const UNREADABLE_PREFIX: ReplyError = ReplyError::from_static(
    "NOPERM the user may not read all keys that the index would cover; the index was not created. \
     Use a PREFIX that the user's key patterns include",
);

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Search,
    commands: &[
        CommandSpec {
            name: "FT.AGGREGATE",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(aggregate::run),
            summary: "Groups, computes and sorts the fields of the keys that match a query.",
            syntax: "index query [ADDSCORES] [LOAD count field] [APPLY expression AS name] \
                     [GROUPBY count property REDUCE reducer count property AS name] \
                     [FILTER expression] [SORTBY count property] [LIMIT offset num] \
                     [PARAMS count name value]",
            since: "0.1.0",
            complexity: "O(N) for N candidate keys",
        },
        CommandSpec {
            name: "FT.CREATE",
            arity: Arity::AtLeast(5),
            keys: Keys::None,
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(create),
            summary: "Creates an index over hashes or JSON documents.",
            syntax: "index [ON <HASH | JSON>] [PREFIX count prefix] SCHEMA field <TEXT | TAG | \
                     NUMERIC | GEO | VECTOR <FLAT | HNSW> count TYPE type DIM dimensions \
                     DISTANCE_METRIC metric> [SORTABLE] [field <TEXT | TAG | NUMERIC>]",
            since: "0.1.0",
            complexity: "O(1); the existing keys are indexed in steps afterwards",
        },
        CommandSpec {
            name: "FT.DROPINDEX",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(ONLY_DELETES),
            categories: categories!(WRITE | DANGEROUS | SEARCH),
            handler: Handler::Write(drop_index),
            summary: "Drops an index. With DD, also deletes its keys.",
            syntax: "index [DD]",
            since: "0.1.0",
            complexity: "O(1), or O(N) for N keys with DD",
        },
        CommandSpec {
            name: "FT.INFO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(info::run),
            summary: "Returns the definition and the statistics of an index.",
            syntax: "index",
            since: "0.1.0",
            complexity: "O(1), or O(N) for N keys if the user may read only some of them",
        },
        CommandSpec {
            name: "FT.SEARCH",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(find::run),
            summary: "Returns the keys that match a query, with their fields.",
            syntax: "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [RETURN count field] \
                     [SORTBY field [ASC | DESC]] [LIMIT offset num] [PARAMS count name value]",
            since: "0.1.0",
            complexity: "O(N) for N candidate keys",
        },
        CommandSpec {
            name: "FT._LIST",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(list),
            summary: "Returns the names of all indexes.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(N) for N indexes",
        },
    ],
};

fn create(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (definition, view) = (args.rest(), tx.view());
    let schema = Schema::parse(definition, &view.meter())?;
    if view.indexes().get(definition[0]).is_some() {
        return Err(INDEX_EXISTS);
    }
    // A JSON path can test a document, and the cost of the backfill would reveal the result.
    if permissions(&view, args, KeyAccess::READ, &schema)?.is_some() {
        return Err(UNREADABLE_PREFIX);
    }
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

/// `DD` deletes only the keys that the user may write, so it reveals nothing about other keys.
fn drop_index(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (name, deletes_keys, view) = (args.bytes()?, args.consume("DD"), tx.view());
    // Some releases of redis-py send an empty argument in place of `DD`.
    if let Some(option) = args.rest().iter().find(|option| !option.is_empty()) {
        return Err(unsupported("option", option));
    }
    let (index, mut keys) = (view.indexes().get(name).ok_or(NO_INDEX)?, Vec::new());
    if deletes_keys {
        view.await_index(index)?;
        let (permissions, meter) =
            (permissions(&view, args, KeyAccess::WRITE, index.schema())?, view.meter());
        view.work().search((index.totals().documents + index.totals().failures) as usize);
        for key in index.keys() {
            if permissions.as_ref().map_or(Ok(true), |it| it.allows(key, &meter))? {
                meter.allocate(size_of_val(key))?;
                keys.push(key.clone());
            }
        }
    }
    tx.drop_index(name, &keys)?;
    Ok(Reply::Ok)
}

fn list<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.work().visit(view.indexes().names().len());
    Ok(Reply::Set(view.budget().collect(view.indexes().names().map(Reply::bulk))))
}

fn permissions<'a>(
    view: &View<'a>,
    args: Args<'_>,
    access: KeyAccess,
    schema: &Schema,
) -> Result<Option<KeyPermissions<'a>>> {
    let spec = lookup(args.argv()[0]).expect("a handler runs only for a command of the table");
    view.key_permissions(&AclRequest::new(spec, args.argv()), access, schema)
}

/// Calls `search` with the client's view of an index.
fn with_searcher<'a>(
    view: &View<'a>,
    args: Args<'_>,
    index: &'a Index,
    search: impl FnOnce(&Searcher<'a, '_>) -> Result<Reply<'a>>,
) -> Result<Reply<'a>> {
    let (permissions, meter) =
        (permissions(view, args, KeyAccess::READ, index.schema())?, &view.meter());
    let may_read = permissions.map(|permissions| move |key: &[u8]| permissions.allows(key, meter));
    let may_read = may_read.as_ref().map(|test| test as KeyTest<'_>);
    search(&Searcher { index, may_read, is_live: &|deadline| view.is_before(deadline), meter })
}
