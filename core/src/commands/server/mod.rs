//! Commands of Redis's server group.
//!
//! Commands on whole databases. Table first; handlers below in the same order. Scripts: tests/scripts/server.

pub(crate) mod acl;
pub(crate) mod config;
pub(super) mod in_script;
pub(super) mod memory;

use alloc::string::ToString;
use alloc::vec;

use super::generic::{database, index};
use super::table::WRONG_NUMBER_IN_SCRIPT;
use super::{Arity, CommandSpec, Docs, Family, Flags, Group, Handler, Keys};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::state::settings::Settings;
use crate::txn::{Txn, View};

pub(super) const FAMILY: Family = Family {
    group: Group::Server,
    commands: &[
        CommandSpec {
            name: "DBSIZE",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: Flags::FAST.and(Flags::REQUEST_ALL_SHARDS).and(Flags::RESPONSE_AGG_SUM),
            handler: Handler::Read(dbsize),
            docs: Docs {
                summary: "Returns the number of keys in the database.",
                syntax: "",
                since: "1.0.0",
                complexity: "O(1)",
            },
        },
        CommandSpec {
            name: "FLUSHALL",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: Flags::DANGEROUS
                .and(Flags::REQUEST_ALL_SHARDS)
                .and(Flags::RESPONSE_ALL_SUCCEEDED),
            handler: Handler::Write(flushall),
            docs: Docs {
                summary: "Removes all keys from all databases.",
                syntax: "[ASYNC | SYNC]",
                since: "1.0.0",
                complexity: "O(N) where N is the number of keys",
            },
        },
        CommandSpec {
            name: "FLUSHDB",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: Flags::DANGEROUS
                .and(Flags::REQUEST_ALL_SHARDS)
                .and(Flags::RESPONSE_ALL_SUCCEEDED),
            handler: Handler::Write(flushdb),
            docs: Docs {
                summary: "Removes all keys from the current database.",
                syntax: "[ASYNC | SYNC]",
                since: "1.0.0",
                complexity: "O(N) where N is the number of keys",
            },
        },
        CommandSpec {
            name: "SWAPDB",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: Flags::FAST.and(Flags::DANGEROUS),
            handler: Handler::Write(swapdb),
            docs: Docs {
                summary: "Swaps two databases.",
                syntax: "index1 index2",
                since: "4.0.0",
                complexity: "O(1)",
            },
        },
        CommandSpec {
            name: "TIME",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: Flags::FAST.and(Flags::STALE).and(Flags::NONDETERMINISTIC),
            handler: Handler::Read(time),
            docs: Docs {
                summary: "Returns the server time.",
                syntax: "",
                since: "2.6.0",
                complexity: "O(1)",
            },
        },
    ],
};

fn dbsize<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.key_count() as i64))
}

fn flushall(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    flush_mode(args)?;
    tx.flush_all();
    Ok(Reply::Ok)
}

fn flushdb(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    flush_mode(args)?;
    tx.flush_db(tx.db());
    Ok(Reply::Ok)
}

fn swapdb(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let invalid = |text| move |_| ReplyError::fixed(text);
    let one = index(&mut args).map_err(invalid("ERR invalid first DB index"))?;
    let other = index(&mut args).map_err(invalid("ERR invalid second DB index"))?;
    let (one, other) = (database(tx.settings(), one)?, database(tx.settings(), other)?);
    if one != other {
        tx.swap_dbs(one, other);
    }
    Ok(Reply::Ok)
}

/// Seconds and microseconds, of which a stamp has the thousands.
fn time<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    let now = view.wall_offset().to_wall(view.clock());
    let word = |number: u64| Reply::bulk_owned(number.to_string());
    Ok(Reply::Array(vec![word(now / 1000), word(now % 1000 * 1000)]))
}

/// The same of commands that gateways answer, whichever it is: their categories are not known here.
pub(crate) static OF_GATEWAYS: CommandSpec<()> =
    CommandSpec { name: "", flags: Flags::ADMIN.and(Flags::STALE), ..SELECT_SPEC };

const SELECT_SPEC: CommandSpec<()> = CommandSpec {
    name: "SELECT",
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::FAST.and(Flags::STALE),
    handler: (),
    docs: Docs { summary: "", syntax: "", since: "1.0.0", complexity: "" },
};

/// What ACL rules look at of SELECT.
pub(crate) static SELECT: CommandSpec<()> = SELECT_SPEC;

/// The database that a script's call selects, for the rest of that script; none if it is another command. SELECT stands in no table here:
/// to everybody else it is a gateway's.
pub(crate) fn selected(settings: &Settings, argv: &[&[u8]]) -> Option<Result<usize>> {
    let words = match argv {
        [name, words @ ..] if name.eq_ignore_ascii_case(b"SELECT") => words,
        _ => return None,
    };
    if words.len() != 1 {
        return Some(Err(WRONG_NUMBER_IN_SCRIPT));
    }
    Some(index(&mut Args::new(argv)).and_then(|index| database(settings, index)))
}

/// ASYNC and SYNC are the same here: the memory is freed off the answer's path either way.
fn flush_mode(mut args: Args<'_>) -> Result<()> {
    if args.has_more() && !args.eat("ASYNC") && !args.eat("SYNC") {
        return Err(ReplyError::SYNTAX);
    }
    args.end()
}
