//! Groups of consumers, who share a stream's entries: what is pending with whom, until it is acknowledged. Table first; handlers below in
//! the same order. Scripts: tests/scripts/stream.

use alloc::vec::Vec;

use super::{ENTRY_BYTES, PENDING_EDITS, end, id, ids, no_group, show, shown, start};
use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::Now;
use crate::commands::options::reply_limit::refuse_repetition;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group as Families, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::state::notify::Class;
use crate::txn::{Handler, Txn, View};
use crate::types::{Consumer, Entry, Group, Id, Ledger, Pending, Stream};

/// Entries that XAUTOCLAIM looks at for each that it may claim.
const LOOKED_AT: usize = 10;
/// Words of XPENDING behind the group.
const WORDS_MAX: usize = 6;
/// What it takes to look at an entry that is pending, and to give it to another.
const SEARCHES: usize = 3;
/// What XAUTOCLAIM claims if it is not told.
const CLAIMED: usize = 100;

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XACK",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xack),
            summary: "Returns the number of messages that were successfully acknowledged by the consumer group member of a stream.",
            syntax: "key group id [id ...]",
            since: "5.0.0",
            complexity: "O(1) for each message ID processed.",
        },
        CommandSpec {
            name: "XAUTOCLAIM",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xautoclaim),
            summary: "Changes, or acquires, ownership of messages in a consumer group, as if the messages were delivered to as consumer group member.",
            syntax: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
            since: "6.2.0",
            complexity: "O(1) if COUNT is small.",
        },
        CommandSpec {
            name: "XCLAIM",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xclaim),
            summary: "Changes, or acquires, ownership of a message in a consumer group, as if the message was delivered a consumer group member.",
            syntax: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
            since: "5.0.0",
            complexity: "O(log N) with N being the number of messages in the PEL of the consumer group.",
        },
        CommandSpec {
            name: "XGROUP|CREATE",
            arity: Arity::AtLeast(5),
            keys: Keys::at(2, KeyFlags::RW_INSERT),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_create),
            summary: "Creates a consumer group.",
            syntax: "key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XGROUP|CREATECONSUMER",
            arity: Arity::Exactly(5),
            keys: Keys::at(2, KeyFlags::RW_INSERT),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_createconsumer),
            summary: "Creates a consumer in a consumer group.",
            syntax: "key group consumer",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XGROUP|DELCONSUMER",
            arity: Arity::Exactly(5),
            keys: Keys::at(2, KeyFlags::RW_DELETE),
            flags: flags!(),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_delconsumer),
            summary: "Deletes a consumer from a consumer group.",
            syntax: "key group consumer",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XGROUP|DESTROY",
            arity: Arity::Exactly(4),
            keys: Keys::at(2, KeyFlags::RW_DELETE),
            flags: flags!(),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_destroy),
            summary: "Destroys a consumer group.",
            syntax: "key group",
            since: "5.0.0",
            complexity: "O(N) where N is the number of entries in the group's pending entries list (PEL).",
        },
        CommandSpec {
            name: "XGROUP|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(STREAM),
            handler: Handler::Read(xgroup_help),
            summary: "Returns helpful text about the different subcommands.",
            syntax: "",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XGROUP|SETID",
            arity: Arity::AtLeast(5),
            keys: Keys::at(2, KeyFlags::RW_UPDATE),
            flags: flags!(),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_setid),
            summary: "Sets the last-delivered ID of a consumer group.",
            syntax: "key group <id | $> [ENTRIESREAD entries-read]",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XPENDING",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xpending),
            summary: "Returns the information and entries from a stream consumer group's pending entries list.",
            syntax: "key group [[IDLE min-idle-time] start end count [consumer]]",
            since: "5.0.0",
            complexity: "O(N) with N being the number of elements returned, so asking for a small fixed number of entries per call is O(1). O(M), where M is the total number of entries scanned when used with the IDLE filter. When the command returns just the summary and the list of consumers is small, it runs in O(1) time; otherwise, an additional O(N) time for iterating every consumer.",
        },
    ],
};

const HELP: [&str; 17] = [
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Print this help.",
];

fn xack(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let stream = tx.get::<Stream>(key)?;
    let Some(group) = stream.and_then(|stream| stream.ledger.group(name)) else {
        return Ok(Reply::Int(0));
    };
    let ids = ids(args.rest())?;
    let count = tx.change_groups(key, |stream| {
        let acknowledged = ids.iter().filter(|id| stream.ledger.acknowledge(&group, **id));
        let count = acknowledged.count();
        (count, count > 0)
    })?;
    Ok(Reply::Int(count as i64))
}

/// What is claimed, and for whom.
struct Claim<'a> {
    group: Group,
    consumer: &'a [u8],
    /// Only what was not delivered for so many milliseconds.
    min_idle: u64,
    /// When it counts as delivered.
    at: u64,
    now: u64,
    /// How often it counts as delivered, if that is said.
    deliveries: Option<u64>,
    /// What is pending with nobody, too.
    is_forced: bool,
    /// Answers ids alone, and counts no delivery.
    only_ids: bool,
    budget: &'a Budget,
}

/// What became of an entry that was to be claimed.
enum Claimed {
    Answer(Reply<'static>),
    /// It does not exist any more, and is pending no more.
    Deleted,
    /// It stays where it is.
    No,
}

impl<'a> Claim<'a> {
    const fn new(
        group: Group,
        consumer: &'a [u8],
        min_idle: u64,
        now: u64,
        budget: &'a Budget,
    ) -> Self {
        let (is_forced, only_ids) = (false, false);
        Self {
            group,
            consumer,
            min_idle,
            at: now,
            now,
            deliveries: None,
            is_forced,
            only_ids,
            budget,
        }
    }

    /// Claims an entry for a consumer.
    fn claim(&self, stream: &mut Stream, consumer: &mut Consumer, id: Id) -> Claimed {
        let pending = stream.ledger.pending(&self.group, id);
        let Some(entry) = stream.get(id) else {
            let was_pending = stream.ledger.acknowledge(&self.group, id);
            return if was_pending { Claimed::Deleted } else { Claimed::No };
        };
        let is_idle = |pending: &Pending| {
            pending.is_given_back() || self.now.saturating_sub(pending.at) >= self.min_idle
        };
        if !pending.as_ref().map_or(self.is_forced, is_idle) {
            return Claimed::No;
        }
        let answer =
            if self.only_ids { show(id) } else { self.budget.own(shown(entry, self.budget)) };
        let before = pending.map_or(1, |pending| pending.deliveries);
        let more = before.saturating_add(u64::from(!self.only_ids));
        stream.ledger.deliver(consumer, id, self.at, self.deliveries.unwrap_or(more));
        consumer.active = Some(self.now);
        Claimed::Answer(answer)
    }

    /// Has `work` done on behalf of the consumer, who is made if there is none; whether that was so.
    fn on_behalf<T>(
        &self,
        stream: &mut Stream,
        work: impl FnOnce(&mut Stream, &mut Consumer) -> T,
    ) -> (T, bool) {
        let known = stream.ledger.consumer(&self.group, self.consumer);
        let mut consumer = known
            .unwrap_or_else(|| stream.ledger.add_consumer(&self.group, self.consumer, self.now));
        consumer.seen = self.now;
        let outcome = work(stream, &mut consumer);
        stream.ledger.set_consumer(self.consumer, &consumer);
        (outcome, known.is_none())
    }
}

fn min_idle(word: &[u8], command: &str) -> Result<u64> {
    let text = [b"ERR Invalid min-idle-time argument for ", command.as_bytes()].concat();
    let number = parse_int(word).ok_or_else(|| ReplyError::made(text))?;
    Ok(u64::try_from(number).unwrap_or(0))
}

fn xautoclaim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name, consumer) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let min_idle = min_idle(args.bytes()?, "XAUTOCLAIM")?;
    let from = start(args.bytes()?)?;
    let (mut count, mut only_ids) = (CLAIMED, false);
    while args.has_more() {
        if args.left() > 1 && args.eat("COUNT") {
            let most = i64::MAX / 16;
            let asked = parse_int(args.bytes()?).filter(|count| (1..=most).contains(count));
            count = asked.ok_or(ReplyError::fixed("ERR COUNT must be > 0"))? as usize;
        } else if args.eat("JUSTID") {
            only_ids = true;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    let stream = tx.get::<Stream>(key)?;
    let group = stream.and_then(|stream| stream.ledger.group(name));
    let group = group.ok_or_else(|| no_group(key, name, ""))?;
    let now = tx.now().0;
    let pending = stream.map_or(0, |stream| stream.ledger.pending_count(&group));
    tx.expect_edits(PENDING_EDITS * count.min(pending));
    let budget = tx.budget();
    let claim = Claim { only_ids, ..Claim::new(group, consumer, min_idle, now, &budget) };
    let ((reply, looks), is_new) = tx.change_groups(key, |stream| {
        let work = |stream: &mut Stream, consumer: &mut Consumer| {
            claim_from(&claim, stream, consumer, from, count)
        };
        (claim.on_behalf(stream, work), true)
    })?;
    tx.view().work().search(SEARCHES * looks);
    if is_new {
        tx.notify(Class::Stream, "xgroup-createconsumer", key);
    }
    Ok(reply)
}

/// Claims up to so many entries from an id on; answers where to go on, what was claimed, and what is there no more. And at how many it has
/// looked.
fn claim_from(
    claim: &Claim<'_>,
    stream: &mut Stream,
    consumer: &mut Consumer,
    from: Id,
    count: usize,
) -> (Reply<'static>, usize) {
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    let (mut next, mut looks, most) = (Some(from), 0, count.saturating_mul(LOOKED_AT));
    let pending_from = |stream: &Stream, from: Option<Id>| {
        stream.ledger.pending_from(&claim.group, from?).next().map(|pending| pending.id)
    };
    while looks < most
        && claimed.len() + deleted.len() < count
        && claim.budget.admits(3 * REPLY_BYTES)
        && let Some(id) = pending_from(stream, next)
    {
        looks += 1;
        next = id.next();
        match claim.claim(stream, consumer, id) {
            Claimed::Answer(answer) => claimed.push(answer),
            Claimed::Deleted => deleted.push(show(id)),
            Claimed::No => {}
        }
    }
    let next = pending_from(stream, next).unwrap_or_default();
    let reply = [show(next), Reply::Array(claimed), Reply::Array(deleted)];
    (Reply::Array(reply.into()), looks)
}

fn xclaim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name, consumer) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let stream = tx.get::<Stream>(key)?;
    let group = stream.and_then(|stream| stream.ledger.group(name));
    let group = group.ok_or_else(|| no_group(key, name, ""))?;
    let min_idle = min_idle(args.bytes()?, "XCLAIM")?;
    let now = tx.now().0;
    let budget = tx.budget();
    let mut claim = Claim::new(group, consumer, min_idle, now, &budget);
    let words = args.rest();
    tx.view().work().search(SEARCHES * words.len());
    let ids: Vec<Id> = words.iter().map_while(|word| id(word).ok()).collect();
    let last = claim.options(&words[ids.len()..], tx.present())?;
    refuse_repetition(ids.iter(), || {
        let entry = |id: &Id| stream.and_then(|stream| stream.get(*id));
        let fields = ids.iter().filter_map(entry).flat_map(Entry::fields);
        fields.map(|(name, value)| (REPLY_BYTES + name.len() + value.len()) as u64).sum()
    })?;
    let (answers, is_new) = tx.change_groups(key, |stream| {
        if last > claim.group.last {
            claim.group.last = last;
            stream.ledger.set_group(name, &claim.group);
        }
        let done = claim.on_behalf(stream, |stream, consumer| {
            let claimed = ids.iter().map(|id| claim.claim(stream, consumer, *id));
            let answers = claimed.filter_map(|claimed| match claimed {
                Claimed::Answer(answer) => Some(answer),
                Claimed::Deleted | Claimed::No => None,
            });
            answers.collect()
        });
        (done, true)
    })?;
    if is_new {
        tx.notify(Class::Stream, "xgroup-createconsumer", key);
    }
    Ok(Reply::Array(answers))
}

impl Claim<'_> {
    /// Reads what stands behind the ids; answers the last id that the group is to have been given at least.
    fn options(&mut self, words: &[&[u8]], now: Now) -> Result<Id> {
        let (mut words, mut last) = (words.iter().copied(), Id::MIN);
        while let Some(word) = words.next() {
            let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
            let mut number = |text: &'static str| {
                let value = words.next();
                value
                    .map(|value| parse_int(value).ok_or_else(|| ReplyError::fixed(text)))
                    .transpose()
            };
            let known = if is("FORCE") {
                self.is_forced = true;
                Some(())
            } else if is("JUSTID") {
                self.only_ids = true;
                Some(())
            } else if is("IDLE") {
                let idle = number("ERR Invalid IDLE option argument for XCLAIM")?;
                idle.map(|idle| {
                    self.at = Self::sane((now.wall_ms() as i64).saturating_sub(idle), now);
                })
            } else if is("TIME") {
                let at = number("ERR Invalid TIME option argument for XCLAIM")?;
                at.map(|at| self.at = Self::sane(at, now))
            } else if is("RETRYCOUNT") {
                let count = number("ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                count.map(|count| self.deliveries = u64::try_from(count).ok())
            } else if is("LASTID") {
                words.next().map(|word| id(word).map(|id| last = id)).transpose()?
            } else {
                None
            };
            if known.is_none() {
                let text = [b"ERR Unrecognized XCLAIM option '", word, b"'"].concat();
                return Err(ReplyError::made(text));
            }
        }
        Ok(last)
    }

    /// The log time of a Unix time. A time that is to come, or never was, is now: clients count by clocks of their own.
    fn sane(at: i64, now: Now) -> u64 {
        u64::try_from(at).map_or(now.time, |at| now.wall_offset.to_log(at).min(now.time)).0
    }
}

/// The subcommand's own word, its key and its group.
fn key_and_group<'a>(args: &mut Args<'a>) -> Result<(&'a [u8], &'a [u8])> {
    args.bytes()?;
    Ok((args.bytes()?, args.bytes()?))
}

/// The stream of a subcommand of XGROUP, which must be there.
fn stream_of<'t>(tx: &'t Txn<'_>, key: &[u8]) -> Result<&'t Stream> {
    tx.get::<Stream>(key)?.ok_or(ReplyError::fixed(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
    ))
}

/// What is said of a group that a stream does not have.
pub(super) fn unknown_group(key: &[u8], name: &[u8]) -> ReplyError {
    let text = [b"NOGROUP No such consumer group '", name, b"' for key name '", key, b"'"].concat();
    ReplyError::made(text)
}

/// Options of XGROUP CREATE and SETID: whether the stream is made, and how many entries the group has read, if that is known.
fn group_options(args: &mut Args<'_>, creates: bool) -> Result<(bool, Option<u64>)> {
    let (mut makes_stream, mut read) = (false, None);
    while args.has_more() {
        if creates && args.eat("MKSTREAM") {
            makes_stream = true;
        } else if args.left() > 1 && args.eat("ENTRIESREAD") {
            let count = args.int()?;
            if count < -1 {
                let text = "ERR value for ENTRIESREAD must be positive or -1";
                return Err(ReplyError::fixed(text));
            }
            read = u64::try_from(count).ok();
        } else {
            return Err(wrong_subcommand("XGROUP", args.argv()));
        }
    }
    Ok((makes_stream, read))
}

/// An option may not come twice, which is found out late.
fn check_words(args: &Args<'_>, most: usize) -> Result<()> {
    if args.argv().len() > most { Err(wrong_subcommand("XGROUP", args.argv())) } else { Ok(()) }
}

fn xgroup_create(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), word) = (key_and_group(&mut args)?, args.bytes()?);
    let (makes_stream, read) = group_options(&mut args, true)?;
    if !makes_stream {
        stream_of(tx, key)?;
    }
    let stream = tx.get::<Stream>(key)?;
    check_words(&args, 8)?;
    let last = match word {
        b"$" => stream.map_or(Id::MIN, |stream| stream.head().last),
        _ => id(word)?,
    };
    if stream.is_some_and(|stream| stream.ledger.group(name).is_some()) {
        return Err(ReplyError::fixed("BUSYGROUP Consumer Group name already exists"));
    }
    tx.edit::<Stream, _>(key, "xgroup-create", |stream| {
        (stream.ledger.add_group(name, last, read), true)
    })?;
    Ok(Reply::Ok)
}

/// A group that a subcommand needs.
fn known_group(tx: &Txn<'_>, key: &[u8], name: &[u8]) -> Result<Group> {
    stream_of(tx, key)?.ledger.group(name).ok_or_else(|| unknown_group(key, name))
}

fn xgroup_createconsumer(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), consumer) = (key_and_group(&mut args)?, args.bytes()?);
    let (group, now) = (known_group(tx, key, name)?, tx.now().0);
    let is_new = tx.edit::<Stream, _>(key, "xgroup-createconsumer", |stream| {
        let is_new = stream.ledger.consumer(&group, consumer).is_none();
        if is_new {
            stream.ledger.add_consumer(&group, consumer, now);
        }
        (is_new, is_new)
    })?;
    Ok(Reply::flag(is_new))
}

fn xgroup_delconsumer(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), consumer) = (key_and_group(&mut args)?, args.bytes()?);
    let group = known_group(tx, key, name)?;
    let ledger = &stream_of(tx, key)?.ledger;
    let owned = ledger.consumer(&group, consumer).map_or(0, |known| ledger.owned_count(&known));
    tx.view().budget().reserve_each(owned, size_of::<Id>())?;
    tx.expect_edits(PENDING_EDITS * owned);
    let pending = tx.edit::<Stream, _>(key, "xgroup-delconsumer", |stream| {
        match stream.ledger.consumer(&group, consumer) {
            Some(known) => (stream.ledger.remove_consumer(consumer, &known), true),
            None => (0, false),
        }
    })?;
    Ok(Reply::Int(pending as i64))
}

fn xgroup_destroy(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = key_and_group(&mut args)?;
    stream_of(tx, key)?;
    let was_there = tx.edit::<Stream, _>(key, "xgroup-destroy", |stream| {
        let was_there = stream.ledger.remove_group(name);
        (was_there, was_there)
    })?;
    if was_there {
        tx.wake(key); // who waits on its behalf is told
    }
    Ok(Reply::flag(was_there))
}

fn xgroup_help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.map(Reply::status).into()))
}

fn xgroup_setid(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), word) = (key_and_group(&mut args)?, args.bytes()?);
    let (_, read) = group_options(&mut args, false)?;
    let mut group = known_group(tx, key, name)?;
    check_words(&args, 7)?;
    group.read = read;
    group.last = match word {
        b"$" => stream_of(tx, key)?.head().last,
        b"-" => Id::MIN,
        b"+" => Id::MAX,
        _ => id(word)?,
    };
    tx.edit::<Stream, _>(key, "xgroup-setid", |stream| {
        (stream.ledger.set_group(name, &group), true)
    })?;
    Ok(Reply::Ok)
}

fn xpending<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let range = PendingRange::parse(args.rest())?;
    let stream = view.get::<Stream>(key)?;
    let found = stream.and_then(|stream| stream.ledger.group(name).map(|group| (stream, group)));
    let (stream, group) = found.ok_or_else(|| no_group(key, name, ""))?;
    Ok(match range {
        Some(range) => range.read(view, stream, &group),
        None => summary(view, stream, &group),
    })
}

/// How much is pending, and with whom.
fn summary<'a>(view: &View<'a>, stream: &'a Stream, group: &Group) -> Reply<'a> {
    let ledger = &stream.ledger;
    let first = ledger.pending_from(group, Id::MIN).next().map(|pending| pending.id);
    let Some((first, last)) = first.zip(ledger.last_pending(group)) else {
        return Reply::Array([Reply::Int(0), Reply::Nil, Reply::Nil, Reply::NilArray].into());
    };
    let mut consumers = Vec::new();
    for (name, consumer) in ledger.consumers(group) {
        view.work().search(1);
        let count = ledger.owned_count(&consumer);
        if count > 0 && view.budget().admits(ENTRY_BYTES) {
            let count = Reply::bulk_owned(int_bytes(count as i64));
            consumers.push(Reply::Array([Reply::bulk(name), count].into()));
        }
    }
    let count = Reply::Int(ledger.pending_count(group) as i64);
    Reply::Array([count, show(first), show(last), Reply::Array(consumers)].into())
}

/// Which of what is pending XPENDING shows.
struct PendingRange<'a> {
    min_idle: u64,
    from: Id,
    to: Id,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    /// Reads the words behind the group; none where there are none.
    fn parse(words: &[&'a [u8]]) -> Result<Option<Self>> {
        let (min_idle, words) = match words {
            [] => return Ok(None),
            _ if words.len() > WORDS_MAX => return Err(ReplyError::SYNTAX),
            [word, idle, words @ ..] if word.eq_ignore_ascii_case(b"IDLE") && !words.is_empty() => {
                let idle = parse_int(idle).ok_or(ReplyError::NOT_AN_INTEGER)?;
                (u64::try_from(idle).unwrap_or(0), words)
            }
            _ => (0, words),
        };
        let (from, to, count, consumer) = match words {
            [from, to, count] => (from, to, count, None),
            [from, to, count, consumer, ..] =>
            // Redis does not look at what stands behind
            {
                (from, to, count, Some(*consumer))
            }
            _ => return Err(ReplyError::SYNTAX),
        };
        let count = parse_int(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let count = usize::try_from(count).unwrap_or(0);
        Ok(Some(Self { min_idle, from: start(from)?, to: end(to)?, count, consumer }))
    }

    fn read<'v>(&self, view: &View<'v>, stream: &'v Stream, group: &Group) -> Reply<'v> {
        let ledger = &stream.ledger;
        let Some(name) = self.consumer else {
            return self.list(view, ledger, group, ledger.pending_from(group, self.from));
        };
        let Some(consumer) = ledger.consumer(group, name) else { return Reply::Array(Vec::new()) };
        let owned = ledger.owned(&consumer, self.from);
        self.list(view, ledger, group, owned.filter_map(|id| ledger.pending(group, id)))
    }

    fn list<'v>(
        &self,
        view: &View<'v>,
        ledger: &'v Ledger,
        group: &Group,
        all: impl Iterator<Item = Pending>,
    ) -> Reply<'v> {
        let (mut shown, now) = (Vec::new(), view.clock().0);
        for pending in all.take_while(|pending| pending.id <= self.to) {
            if shown.len() >= self.count {
                break;
            }
            view.work().search(1);
            let idle = now.saturating_sub(pending.at);
            if idle < self.min_idle && !pending.is_given_back() {
                continue;
            }
            let idle = Reply::Int(if pending.is_given_back() { -1 } else { idle as i64 });
            if !view.budget().admits(ENTRY_BYTES) {
                break;
            }
            let owner = ledger.owner(group, &pending);
            let times = Reply::Int(i64::try_from(pending.deliveries).unwrap_or(i64::MAX));
            shown.push(Reply::Array([show(pending.id), Reply::bulk(owner), idle, times].into()));
        }
        Reply::Array(shown)
    }
}
