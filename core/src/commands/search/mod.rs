//! The search commands (<https://redis.io/docs/latest/commands/?group=search>), with the replies of
//! RediSearch. See docs/search.md. Tests: tests/scripts/search.

mod aggregate;
mod definitions;
mod find;
mod highlight;
mod hybrid;
mod info;
mod request;
pub(crate) mod results;
pub(crate) mod scope;
pub(crate) mod stepped;

use alloc::format;

use super::lookup;
use crate::acl::{AclRequest, KeyPermissions};
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::search::execute::Searcher;
use crate::search::index::Index;
use crate::search::schema::Schema;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyAccess, Keys, categories, flags,
};
use crate::txn::{Handler, SearchUser, View};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Search,
    commands: &[
        CommandSpec {
            name: "FT.AGGREGATE",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ALL_SHARDS),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(stepped::run),
            summary: "Groups, computes and sorts the fields of the keys that match a query.",
            syntax: "index query [ADDSCORES] [LOAD count field] [APPLY expression AS name] \
                     [GROUPBY count property REDUCE reducer count property AS name] \
                     [FILTER expression] [SORTBY count property] [LIMIT offset num] \
                     [WITHCURSOR [COUNT count]] [PARAMS count name value]",
            since: "0.1.0",
            complexity: "O(N) for N candidate keys",
        },
        CommandSpec {
            name: "FT.ALIASADD",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(DENY_OOM | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(definitions::add_alias),
            summary: "Gives an index another name.",
            syntax: "alias index",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FT.ALIASDEL",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ONLY_DELETES | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(definitions::delete_alias),
            summary: "Removes an alias of an index.",
            syntax: "alias",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FT.ALIASUPDATE",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(DENY_OOM | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(definitions::update_alias),
            summary: "Creates an alias, or moves it to another index.",
            syntax: "alias index",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FT.ALTER",
            arity: Arity::AtLeast(6),
            keys: Keys::None,
            flags: flags!(DENY_OOM | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(definitions::alter),
            summary: "Adds fields to an index.",
            syntax: "index SCHEMA ADD field <TEXT | TAG | NUMERIC | GEO> [SORTABLE]",
            since: "0.1.0",
            complexity: "O(1); all keys are indexed again in steps afterwards",
        },
        CommandSpec {
            name: "FT.CREATE",
            arity: Arity::AtLeast(5),
            keys: Keys::None,
            flags: flags!(DENY_OOM | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | SEARCH),
            handler: Handler::Write(definitions::create),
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
            flags: flags!(ONLY_DELETES | CHANGES_DEFINITIONS),
            categories: categories!(WRITE | DANGEROUS | SEARCH),
            handler: Handler::Write(definitions::drop_index),
            summary: "Drops an index. With DD, also deletes its keys.",
            syntax: "index [DD]",
            since: "0.1.0",
            complexity: "O(1), or O(N) for N keys with DD",
        },
        CommandSpec {
            name: "FT.EXPLAIN",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(find::explain),
            summary: "Returns the tree of a parsed query as one text.",
            syntax: "index query [DIALECT dialect]",
            since: "0.1.0",
            complexity: "O(N) in the length of the query",
        },
        CommandSpec {
            name: "FT.EXPLAINCLI",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(find::explain_cli),
            summary: "Returns the tree of a parsed query as an array of lines.",
            syntax: "index query [DIALECT dialect]",
            since: "0.1.0",
            complexity: "O(N) in the length of the query",
        },
        CommandSpec {
            name: "FT.HYBRID",
            arity: Arity::AtLeast(7),
            keys: Keys::None,
            flags: flags!(ALL_SHARDS),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(stepped::run),
            summary: "Fuses the best matches of a text query with the nearest vectors.",
            syntax: "index SEARCH query VSIM field vector [KNN count K num] [FILTER query] \
                     [COMBINE <RRF | LINEAR> count WINDOW num] [LOAD count field] [LIMIT offset \
                     num] PARAMS count name value",
            since: "0.1.0",
            complexity: "O(N) for N postings and vectors",
        },
        CommandSpec {
            name: "FT.INFO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ALL_SHARDS),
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
            flags: flags!(ALL_SHARDS),
            categories: categories!(READ | SEARCH),
            handler: Handler::Read(stepped::run),
            summary: "Returns the keys that match a query, with their fields.",
            syntax: "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [RETURN count field] \
                     [FILTER field min max] [INKEYS count name] [SUMMARIZE] [HIGHLIGHT] [SLOP slop] \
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

fn list<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.work().visit(view.indexes().names().len());
    Ok(Reply::Set(view.budget().collect(view.indexes().names().map(Reply::bulk))))
}

/// Returns the index with this name or alias, and its name. The error is that of a search in
/// RediSearch 2.10.
fn find_index<'a: 'n, 'n>(view: &View<'a>, name: &'n [u8]) -> Result<(&'n [u8], &'a Index)> {
    let name = view.index_of_alias(name).unwrap_or(name);
    let missing = || ReplyError::new(format!("{}: no such index", excerpt(name)));
    Ok((name, view.indexes().get(name).ok_or_else(missing)?))
}

/// Returns the keys to which a user has `access` when it runs `argv`, or `None` if it has that
/// access to all keys that `schema` covers.
fn permissions<'u>(
    user: &'u SearchUser,
    argv: &[&[u8]],
    access: KeyAccess,
    schema: &Schema,
    meter: &Meter<'_>,
) -> Result<Option<KeyPermissions<'u>>> {
    let SearchUser::Client(user) = user else { return Ok(None) };
    let spec = lookup(argv[0]).expect("a handler runs only for a command of the table");
    KeyPermissions::new(
        user.as_deref(),
        &AclRequest::new(spec, argv),
        access,
        &schema.prefixes,
        meter,
    )
}

/// Calls `read` with the documents of an index to which the client has `access`.
fn with_searcher<T>(
    view: &View<'_>,
    args: Args<'_>,
    (index, access): (&Index, KeyAccess),
    read: impl FnOnce(&Searcher<'_>) -> Result<T>,
) -> Result<T> {
    let (user, context, meter) = (view.search_user(), view.begin_search(index), view.meter());
    let permissions = permissions(&user, args.argv(), access, index.schema(), &meter)?;
    read(&view.finish_search(&context, Searcher::new(&context, permissions.as_ref(), &meter))?)
}
