//! The FEED commands, which record published messages or keyspace events in a stream. See
//! docs/guides/feeds.md. Tests: tests/scripts/stream/feed.golden.
//!
//! They are for administrators, because a feed shows the keys and messages of all users.

use alloc::format;
use alloc::vec;

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::options::definition::{check_name, check_pattern, fields};
use crate::spec::args::{Args, keyword};
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::EventClasses;
use crate::state::tables::feeds::{FEEDS_MAX, Feed};
use crate::txn::{Handler, Txn, View};
use crate::types::{Stream, StreamId};

const DEFAULT_LENGTH_MAX: u64 = 10_000;

const INVALID_LENGTH: ReplyError =
    ReplyError::from_static("ERR MAXLEN must be positive; the feed was not changed");
const INVALID_CLASSES: ReplyError = ReplyError::from_static(
    "ERR invalid event classes; the feed was not changed. Use at least one of the letters \
     'Ag$lshzxetdn'",
);
const NO_SOURCE: ReplyError = ReplyError::from_static(
    "ERR a feed needs either CHANNELS pattern or EVENTS classes [MATCH pattern]; the feed was not \
     changed",
);
const NOT_LOCAL: ReplyError = ReplyError::from_static(
    "ERR a feed records only its own shard; the feed was not changed. Add LOCAL to accept that, or \
     use `steadfast shard feed` to create a feed on each shard",
);

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Stream,
    commands: &[
        CommandSpec {
            name: "FEED|DEL",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RW_UPDATE),
            flags: flags!(ADMIN | NO_SCRIPT),
            categories: categories!(),
            handler: Handler::Write(del),
            summary: "Stops a feed, and keeps its stream.",
            syntax: "key",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FEED|LIST",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_SCRIPT),
            categories: categories!(),
            handler: Handler::Read(list),
            summary: "Lists the feeds of all databases.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(N) for N feeds",
        },
        CommandSpec {
            name: "FEED|SET",
            arity: Arity::AtLeast(5),
            keys: Keys::at(2, KeyFlags::RW_UPDATE),
            flags: flags!(ADMIN | NO_SCRIPT | DEFINES_FEED),
            categories: categories!(),
            handler: Handler::Write(set),
            summary: "Appends the matching messages or keyspace events to a stream from now on.",
            syntax: "key [MAXLEN count] <CHANNELS pattern | EVENTS classes [MATCH pattern]> [LOCAL]",
            since: "0.1.0",
            complexity: "O(N) for N feeds",
        },
    ],
};

fn del(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (_subcommand, key) = (args.bytes()?, args.bytes()?);
    Ok(Reply::flag(check_name("key", key).is_ok() && tx.delete_feed(key)))
}

fn list<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    let feeds = view.feeds().map(|feed| {
        let classes = feed.classes.map(EventClasses::show_all);
        fields(vec![
            ("key", Reply::bulk(feed.key)),
            ("db", Reply::Int(feed.db as i64)),
            ("maxlen", Reply::Int(feed.length_max as i64)),
            ("events", classes.map_or(Reply::Nil, Reply::bulk_owned)),
            ("pattern", Reply::bulk(feed.pattern)),
            ("seq", Reply::Int(feed.sequence as i64)),
        ])
    });
    Ok(Reply::Array(feeds.collect()))
}

fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (_subcommand, key) = (args.bytes()?, check_name("key", args.bytes()?)?);
    let (mut length_max, mut channels, mut classes, mut keys) =
        (DEFAULT_LENGTH_MAX, None, None, None);
    let mut is_local = false;
    while let Some(option) = args.next_arg() {
        match keyword(option).as_slice() {
            b"MAXLEN" => {
                let length = u64::try_from(args.int()?).ok().filter(|length| *length > 0);
                length_max = length.ok_or(INVALID_LENGTH)?;
            }
            b"CHANNELS" => channels = Some(check_pattern(args.bytes()?)?),
            b"EVENTS" => classes = Some(parse_classes(args.bytes()?)?),
            b"MATCH" => keys = Some(check_pattern(args.bytes()?)?),
            b"LOCAL" => is_local = true,
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    let pattern = match (channels, classes, keys) {
        (Some(pattern), None, None) => pattern,
        (None, Some(_), pattern) => pattern.unwrap_or(b"*"),
        _ => return Err(NO_SOURCE),
    };
    if tx.view().shard().is_some() && !is_local {
        return Err(NOT_LOCAL);
    }
    tx.get::<Stream>(key)?;
    let db = tx.db();
    if tx.view().feeds().filter(|feed| (feed.db, feed.key) != (db, key)).count() >= FEEDS_MAX {
        return Err(ReplyError::new(format!(
            "ERR there are already {FEEDS_MAX} feeds; the feed was not added. Use broader patterns, \
             or delete a feed with FEED DEL"
        )));
    }
    let last_id = StreamId::MIN;
    tx.define_feed(Feed { db, key, length_max, classes, pattern, sequence: 0, last_id });
    Ok(Reply::Ok)
}

/// Parses the letters of `notify-keyspace-events`. `K` and `E` are accepted and mean nothing here.
/// `m` is rejected, because reads do not go through the log.
fn parse_classes(letters: &[u8]) -> Result<EventClasses> {
    let classes = EventClasses::parse(letters).map_err(|_| INVALID_CLASSES)?;
    let classes = classes - EventClasses::KEYSPACE - EventClasses::KEYEVENT;
    let is_valid = !classes.is_empty() && !classes.contains(EventClasses::MISSED);
    is_valid.then_some(classes).ok_or(INVALID_CLASSES)
}
