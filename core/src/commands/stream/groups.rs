//! Consumer group commands. A group distributes a stream's entries among its consumers, and tracks
//! each delivered entry as pending until it is acknowledged. Test scripts: tests/scripts/stream.

use alloc::format;
use alloc::vec::Vec;

use super::{
    ENTRY_BYTES, PENDING_EDITS, entry_reply, id_reply, parse_id, parse_ids, parse_range_end,
    parse_range_start, stream_and_group,
};
use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::Now;
use crate::commands::options::reply_limit::check_repetition;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup as Families, CommandSpec, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::state::notify::EventClass;
use crate::txn::{Handler, Txn, View};
use crate::types::{
    Consumer, ConsumerGroup, PendingEntry, Stream, StreamEntry, StreamId, StreamMetadata,
};

/// XAUTOCLAIM scans at most `COUNT * AUTOCLAIM_SCAN_FACTOR` pending entries.
const AUTOCLAIM_SCAN_FACTOR: usize = 10;
/// The maximum number of XPENDING arguments after the group.
const XPENDING_ARGS_MAX: usize = 6;
/// The cost, in lookups, of examining a pending entry and reassigning it.
const SEARCHES_PER_CLAIM: usize = 3;
const AUTOCLAIM_DEFAULT_COUNT: usize = 100;

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XACK",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | RELEASES | COUNTS_HITS),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xack),
            summary: "Marks pending entries as processed for a consumer group, and returns how many \
                 were pending.",
            syntax: "key group id [id ...]",
            since: "5.0.0",
            complexity: "O(1) per ID",
        },
        CommandSpec {
            name: "XAUTOCLAIM",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST | NONDETERMINISTIC | COUNTS_HITS),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xautoclaim),
            summary: "Scans a group's pending entries and reassigns the idle ones to a consumer.",
            syntax: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
            since: "6.2.0",
            complexity: "O(N) for a COUNT of N",
        },
        CommandSpec {
            name: "XCLAIM",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | NONDETERMINISTIC | COUNTS_HITS),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xclaim),
            summary: "Reassigns the given pending entries to a consumer if they have been idle long \
                 enough.",
            syntax: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
            since: "5.0.0",
            complexity: "O(log N) per ID, for a group with N pending entries",
        },
        CommandSpec {
            name: "XGROUP|CREATE",
            arity: Arity::AtLeast(5),
            keys: Keys::at(2, KeyFlags::RW_INSERT),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_create),
            summary: "Adds a consumer group to a stream, starting at a given ID.",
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
            summary: "Adds a named consumer to a group.",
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
            summary: "Removes a consumer from its group and discards its pending entries.",
            syntax: "key group consumer",
            since: "5.0.0",
            complexity: "O(N) for a consumer with N pending entries",
        },
        CommandSpec {
            name: "XGROUP|DESTROY",
            arity: Arity::Exactly(4),
            keys: Keys::at(2, KeyFlags::RW_DELETE),
            flags: flags!(),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xgroup_destroy),
            summary: "Removes a group from a stream, along with its consumers and pending entries.",
            syntax: "key group",
            since: "5.0.0",
            complexity: "O(N) for a group with N pending entries",
        },
        CommandSpec {
            name: "XGROUP|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(STREAM),
            handler: Handler::Read(xgroup_help),
            summary: "Lists the subcommands of XGROUP.",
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
            summary: "Moves the position from which a consumer group reads new entries.",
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
            summary: "Summarizes or lists a group's delivered but unacknowledged entries.",
            syntax: "key group [[IDLE min-idle-time] start end count [consumer]]",
            since: "5.0.0",
            complexity: "O(N) to scan N pending entries, or to summarize a group of N consumers",
        },
    ],
};

const HELP: [&str; 17] = [
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Add a group that reads the entries after <id> ($ for new entries only). Options:",
    "    * MKSTREAM",
    "      Start with an empty stream if <key> is missing.",
    "    * ENTRIESREAD entries_read",
    "      Record how many entries the group has already read, for computing its lag.",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Add <consumer> to the group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Delete <consumer> and discard its pending entries.",
    "DESTROY <key> <groupname>",
    "    Delete the group along with its consumers and pending entries.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Make the group continue after <id>, optionally with a new read count.",
    "HELP",
    "    Show this list of subcommands.",
];

fn xack(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let stream = tx.get::<Stream>(key)?;
    let Some(group) = stream.and_then(|stream| stream.metadata.group(name)) else {
        return Ok(Reply::Int(0));
    };
    let ids = parse_ids(args.rest())?;
    let count = tx.change_groups(key, |stream| {
        let acknowledged = ids.iter().filter(|id| stream.metadata.acknowledge(&group, **id));
        let count = acknowledged.count();
        (count, count > 0)
    })?;
    Ok(Reply::Int(count as i64))
}

/// The parameters of XCLAIM or XAUTOCLAIM.
struct Claim<'a> {
    group: ConsumerGroup,
    consumer: &'a [u8],
    /// Claim only entries that have been idle for at least this many milliseconds.
    min_idle: u64,
    /// The delivery time to record, in log time.
    delivered_at: u64,
    now: u64,
    /// RETRYCOUNT: the delivery count to record.
    deliveries: Option<u64>,
    /// FORCE: also claim entries that are not pending.
    is_forced: bool,
    /// JUSTID: return only IDs, and do not increment the delivery count.
    only_ids: bool,
    budget: &'a Budget,
}

/// The result of trying to claim one entry.
enum ClaimOutcome {
    Claimed(Reply<'static>),
    /// The entry no longer exists, and its ID was removed from the pending entries list.
    Deleted,
    /// The entry was not eligible.
    Skipped,
}

impl<'a> Claim<'a> {
    const fn new(
        group: ConsumerGroup,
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
            delivered_at: now,
            now,
            deliveries: None,
            is_forced,
            only_ids,
            budget,
        }
    }

    /// Claims an entry for a consumer.
    fn claim(&self, stream: &mut Stream, consumer: &mut Consumer, id: StreamId) -> ClaimOutcome {
        let pending = stream.metadata.pending(&self.group, id);
        let Some(entry) = stream.get(id) else {
            let was_pending = stream.metadata.acknowledge(&self.group, id);
            return if was_pending { ClaimOutcome::Deleted } else { ClaimOutcome::Skipped };
        };
        let is_idle = |pending: &PendingEntry| {
            pending.is_released() || self.now.saturating_sub(pending.delivered_at) >= self.min_idle
        };
        if !pending.as_ref().map_or(self.is_forced, is_idle) {
            return ClaimOutcome::Skipped;
        }
        let reply = if self.only_ids {
            id_reply(id)
        } else {
            self.budget.to_owned_reply(entry_reply(entry, self.budget))
        };
        let before = pending.map_or(1, |pending| pending.deliveries);
        let more = before.saturating_add(u64::from(!self.only_ids));
        stream.metadata.deliver(consumer, id, self.delivered_at, self.deliveries.unwrap_or(more));
        consumer.active_at = Some(self.now);
        ClaimOutcome::Claimed(reply)
    }

    /// Runs `work` on the consumer, creating the consumer if needed. Also returns whether it was
    /// created.
    fn with_consumer<T>(
        &self,
        stream: &mut Stream,
        work: impl FnOnce(&mut Stream, &mut Consumer) -> T,
    ) -> (T, bool) {
        let known = stream.metadata.consumer(&self.group, self.consumer);
        let mut consumer = known
            .unwrap_or_else(|| stream.metadata.add_consumer(&self.group, self.consumer, self.now));
        consumer.seen_at = self.now;
        let outcome = work(stream, &mut consumer);
        stream.metadata.set_consumer(self.consumer, &consumer);
        (outcome, known.is_none())
    }
}

fn parse_min_idle(arg: &[u8], command: &str) -> Result<u64> {
    let text = [b"ERR Invalid min-idle-time argument for ", command.as_bytes()].concat();
    let number = parse_int(arg).ok_or_else(|| ReplyError::new(text))?;
    Ok(u64::try_from(number).unwrap_or(0))
}

fn xautoclaim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name, consumer) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let min_idle = parse_min_idle(args.bytes()?, "XAUTOCLAIM")?;
    let from = parse_range_start(args.bytes()?)?;
    let (mut count, mut only_ids) = (AUTOCLAIM_DEFAULT_COUNT, false);
    while args.has_more() {
        if args.remaining() > 1 && args.consume("COUNT") {
            let max = i64::MAX / 16;
            let requested = parse_int(args.bytes()?).filter(|count| (1..=max).contains(count));
            count = requested.ok_or(ReplyError::from_static("ERR COUNT must be > 0"))? as usize;
        } else if args.consume("JUSTID") {
            only_ids = true;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    let (stream, group) = stream_and_group(&tx.view(), key, name)?;
    let now = tx.now().0;
    let pending = stream.metadata.pending_count(&group);
    tx.expect_edits(PENDING_EDITS * count.min(pending));
    let budget = tx.budget();
    let claim = Claim { only_ids, ..Claim::new(group, consumer, min_idle, now, &budget) };
    let ((reply, scanned), is_new) = tx.change_groups(key, |stream| {
        let work = |stream: &mut Stream, consumer: &mut Consumer| {
            claim_from(&claim, stream, consumer, from, count)
        };
        (claim.with_consumer(stream, work), true)
    })?;
    tx.view().work().search(SEARCHES_PER_CLAIM * scanned);
    if is_new {
        tx.notify(EventClass::Stream, "xgroup-createconsumer", key);
    }
    Ok(reply)
}

/// Claims up to `count` entries, starting at `from`. Returns the XAUTOCLAIM reply (next cursor,
/// claimed entries, deleted IDs) and the number of entries scanned.
fn claim_from(
    claim: &Claim<'_>,
    stream: &mut Stream,
    consumer: &mut Consumer,
    from: StreamId,
    count: usize,
) -> (Reply<'static>, usize) {
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    let (mut next, mut scanned, max) = (Some(from), 0, count.saturating_mul(AUTOCLAIM_SCAN_FACTOR));
    let pending_from = |stream: &Stream, from: Option<StreamId>| {
        stream.metadata.pending_from(&claim.group, from?).next().map(|pending| pending.id)
    };
    while scanned < max
        && claimed.len() + deleted.len() < count
        && claim.budget.try_reserve(3 * REPLY_BYTES)
        && let Some(id) = pending_from(stream, next)
    {
        scanned += 1;
        next = id.successor();
        match claim.claim(stream, consumer, id) {
            ClaimOutcome::Claimed(reply) => claimed.push(reply),
            ClaimOutcome::Deleted => deleted.push(id_reply(id)),
            ClaimOutcome::Skipped => {}
        }
    }
    let next = pending_from(stream, next).unwrap_or_default();
    let reply = [id_reply(next), Reply::Array(claimed), Reply::Array(deleted)];
    (Reply::Array(reply.into()), scanned)
}

fn xclaim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name, consumer) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let (stream, group) = stream_and_group(&tx.view(), key, name)?;
    let min_idle = parse_min_idle(args.bytes()?, "XCLAIM")?;
    let now = tx.now().0;
    let budget = tx.budget();
    let mut claim = Claim::new(group, consumer, min_idle, now, &budget);
    let rest = args.rest();
    tx.view().work().search(SEARCHES_PER_CLAIM * rest.len());
    let ids: Vec<StreamId> = rest.iter().map_while(|arg| parse_id(arg).ok()).collect();
    let last = claim.parse_options(&rest[ids.len()..], tx.now_with_offset())?;
    check_repetition(ids.iter(), || {
        let mut ids = ids.clone();
        ids.sort_unstable();
        let bytes = |equal: &[StreamId]| {
            let fields = stream.get(equal[0]).into_iter().flat_map(StreamEntry::fields);
            let fields = fields.inspect(|_| tx.view().work().visit(1));
            let bytes = fields.map(|(name, value)| REPLY_BYTES + name.len() + value.len());
            (equal.len() * bytes.sum::<usize>()) as u64
        };
        ids.chunk_by(PartialEq::eq).map(bytes).sum()
    })?;
    let (replies, is_new) = tx.change_groups(key, |stream| {
        if last > claim.group.last_delivered {
            claim.group.last_delivered = last;
            stream.metadata.set_group(name, &claim.group);
        }
        let done = claim.with_consumer(stream, |stream, consumer| {
            let claimed = ids.iter().map(|id| claim.claim(stream, consumer, *id));
            let entries = claimed.filter_map(|claimed| match claimed {
                ClaimOutcome::Claimed(reply) => Some(reply),
                ClaimOutcome::Deleted | ClaimOutcome::Skipped => None,
            });
            entries.collect()
        });
        (done, true)
    })?;
    if is_new {
        tx.notify(EventClass::Stream, "xgroup-createconsumer", key);
    }
    Ok(Reply::Array(replies))
}

impl Claim<'_> {
    /// Parses the options after the IDs and returns the LASTID value. If the group's last delivered
    /// ID is lower than that value, it is advanced to match.
    fn parse_options(&mut self, rest: &[&[u8]], now: Now) -> Result<StreamId> {
        let number = |value: &[u8], option: &str| {
            let error =
                || ReplyError::new(format!("ERR Invalid {option} option argument for XCLAIM"));
            parse_int(value).ok_or_else(error)
        };
        let (mut remaining, mut last) = (rest.iter().copied(), StreamId::MIN);
        while let Some(arg) = remaining.next() {
            let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
            if is("FORCE") {
                self.is_forced = true;
            } else if is("JUSTID") {
                self.only_ids = true;
            } else {
                match remaining.next() {
                    Some(idle) if is("IDLE") => {
                        let at = (now.wall_ms() as i64).saturating_sub(number(idle, "IDLE")?);
                        self.delivered_at = Self::clamp_delivery_time(at, now);
                    }
                    Some(at) if is("TIME") => {
                        self.delivered_at = Self::clamp_delivery_time(number(at, "TIME")?, now);
                    }
                    Some(count) if is("RETRYCOUNT") => {
                        self.deliveries = u64::try_from(number(count, "RETRYCOUNT")?).ok();
                    }
                    Some(id) if is("LASTID") => last = parse_id(id)?,
                    _ => {
                        let text = [b"ERR Unrecognized XCLAIM option '", arg, b"'"].concat();
                        return Err(ReplyError::new(text));
                    }
                }
            }
        }
        Ok(last)
    }

    /// Converts a Unix time to log time. A future or negative time becomes the current time,
    /// because client clocks may be skewed.
    fn clamp_delivery_time(delivered_at: i64, now: Now) -> u64 {
        u64::try_from(delivered_at)
            .map_or(now.time, |delivered_at| now.wall_offset.to_log(delivered_at).min(now.time))
            .0
    }
}

/// Skips the subcommand and returns the key and the group name.
fn key_and_group<'a>(args: &mut Args<'a>) -> Result<(&'a [u8], &'a [u8])> {
    args.bytes()?;
    Ok((args.bytes()?, args.bytes()?))
}

/// Returns the stream for an XGROUP subcommand, or an error if the key does not exist.
fn require_stream<'t>(tx: &'t Txn<'_>, key: &[u8]) -> Result<&'t Stream> {
    tx.get::<Stream>(key)?.ok_or(ReplyError::from_static(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
    ))
}

/// Builds the error for a group that does not exist in the stream.
pub(super) fn unknown_group(key: &[u8], name: &[u8]) -> ReplyError {
    let text = [b"NOGROUP No such consumer group '", name, b"' for key name '", key, b"'"].concat();
    ReplyError::new(text)
}

/// Parses the options of XGROUP CREATE and SETID. Returns `(mkstream, entries_read)`.
/// `entries_read` is `None` if the count is unknown.
fn parse_group_options(args: &mut Args<'_>, creates: bool) -> Result<(bool, Option<u64>)> {
    let (mut creates_stream, mut read) = (false, None);
    while args.has_more() {
        if creates && args.consume("MKSTREAM") {
            creates_stream = true;
        } else if args.remaining() > 1 && args.consume("ENTRIESREAD") {
            let count = args.int()?;
            if count < -1 {
                let text = "ERR value for ENTRIESREAD must be positive or -1";
                return Err(ReplyError::from_static(text));
            }
            read = u64::try_from(count).ok();
        } else {
            return Err(wrong_subcommand("XGROUP", args.argv()));
        }
    }
    Ok((creates_stream, read))
}

/// Rejects duplicate options by counting the arguments. This check runs after the key lookup.
fn check_arg_count(args: &Args<'_>, max: usize) -> Result<()> {
    if args.argv().len() > max { Err(wrong_subcommand("XGROUP", args.argv())) } else { Ok(()) }
}

fn xgroup_create(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), arg) = (key_and_group(&mut args)?, args.bytes()?);
    let (creates_stream, read) = parse_group_options(&mut args, true)?;
    if !creates_stream {
        require_stream(tx, key)?;
    }
    let stream = tx.get::<Stream>(key)?;
    check_arg_count(&args, 8)?;
    let last = match arg {
        b"$" => stream.map_or(StreamId::MIN, |stream| stream.header().last_id),
        _ => parse_id(arg)?,
    };
    if stream.is_some_and(|stream| stream.metadata.group(name).is_some()) {
        return Err(ReplyError::from_static("BUSYGROUP Consumer Group name already exists"));
    }
    tx.edit::<Stream, _>(key, "xgroup-create", |stream| {
        (stream.metadata.add_group(name, last, read), true)
    })?;
    Ok(Reply::Ok)
}

/// Returns the group, or an error if the stream or the group does not exist.
fn require_group(tx: &Txn<'_>, key: &[u8], name: &[u8]) -> Result<ConsumerGroup> {
    require_stream(tx, key)?.metadata.group(name).ok_or_else(|| unknown_group(key, name))
}

fn xgroup_createconsumer(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), consumer) = (key_and_group(&mut args)?, args.bytes()?);
    let (group, now) = (require_group(tx, key, name)?, tx.now().0);
    let is_new = tx.edit::<Stream, _>(key, "xgroup-createconsumer", |stream| {
        let is_new = stream.metadata.consumer(&group, consumer).is_none();
        if is_new {
            stream.metadata.add_consumer(&group, consumer, now);
        }
        (is_new, is_new)
    })?;
    Ok(Reply::flag(is_new))
}

fn xgroup_delconsumer(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), consumer) = (key_and_group(&mut args)?, args.bytes()?);
    let group = require_group(tx, key, name)?;
    let metadata = &require_stream(tx, key)?.metadata;
    let owned = metadata.consumer(&group, consumer).map_or(0, |known| metadata.owned_count(&known));
    tx.view().budget().reserve_each(owned, size_of::<StreamId>())?;
    tx.expect_edits(PENDING_EDITS * owned);
    let pending = tx.edit::<Stream, _>(key, "xgroup-delconsumer", |stream| {
        match stream.metadata.consumer(&group, consumer) {
            Some(known) => (stream.metadata.remove_consumer(consumer, &known), true),
            None => (0, false),
        }
    })?;
    Ok(Reply::Int(pending as i64))
}

fn xgroup_destroy(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = key_and_group(&mut args)?;
    require_stream(tx, key)?;
    let existed = tx.edit::<Stream, _>(key, "xgroup-destroy", |stream| {
        let is_removed = stream.metadata.remove_group(name);
        (is_removed, is_removed)
    })?;
    if existed {
        tx.wake(key); // clients blocked on the group get an error
    }
    Ok(Reply::flag(existed))
}

fn xgroup_help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.map(Reply::status).into()))
}

fn xgroup_setid(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let ((key, name), arg) = (key_and_group(&mut args)?, args.bytes()?);
    let (_, read) = parse_group_options(&mut args, false)?;
    let mut group = require_group(tx, key, name)?;
    check_arg_count(&args, 7)?;
    group.entries_read = read;
    group.last_delivered = match arg {
        b"$" => require_stream(tx, key)?.header().last_id,
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        _ => parse_id(arg)?,
    };
    tx.edit::<Stream, _>(key, "xgroup-setid", |stream| {
        (stream.metadata.set_group(name, &group), true)
    })?;
    Ok(Reply::Ok)
}

fn xpending<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let range = PendingRange::parse(args.rest())?;
    let (stream, group) = stream_and_group(view, key, name)?;
    Ok(match range {
        Some(range) => range.read(view, stream, &group),
        None => summary(view, stream, &group),
    })
}

/// Builds the summary form of XPENDING: the total, the ID range and the count per consumer.
fn summary<'a>(view: &View<'a>, stream: &'a Stream, group: &ConsumerGroup) -> Reply<'a> {
    let metadata = &stream.metadata;
    let first = metadata.pending_from(group, StreamId::MIN).next().map(|pending| pending.id);
    let Some((first, last)) = first.zip(metadata.last_pending(group)) else {
        return Reply::Array([Reply::Int(0), Reply::Nil, Reply::Nil, Reply::NilArray].into());
    };
    let mut consumers = Vec::new();
    for (name, consumer) in metadata.consumers(group) {
        view.work().search(1);
        let count = metadata.owned_count(&consumer);
        if count > 0 && view.budget().try_reserve(ENTRY_BYTES) {
            let count = Reply::bulk_owned(int_bytes(count as i64));
            consumers.push(Reply::Array([Reply::bulk(name), count].into()));
        }
    }
    let count = Reply::Int(metadata.pending_count(group) as i64);
    Reply::Array([count, id_reply(first), id_reply(last), Reply::Array(consumers)].into())
}

/// The filter of the extended form of XPENDING.
struct PendingRange<'a> {
    min_idle: u64,
    from: StreamId,
    to: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    /// Parses the arguments after the group. Returns `None` if there are none.
    fn parse(rest: &[&'a [u8]]) -> Result<Option<Self>> {
        let (min_idle, range_args) = match rest {
            [] => return Ok(None),
            _ if rest.len() > XPENDING_ARGS_MAX => return Err(ReplyError::SYNTAX),
            [arg, idle, after_idle @ ..]
                if arg.eq_ignore_ascii_case(b"IDLE") && !after_idle.is_empty() =>
            {
                let idle = parse_int(idle).ok_or(ReplyError::NOT_AN_INTEGER)?;
                (u64::try_from(idle).unwrap_or(0), after_idle)
            }
            _ => (0, rest),
        };
        let [from, to, count, more @ ..] = range_args else { return Err(ReplyError::SYNTAX) };
        let consumer = more.first().copied(); // Redis ignores any further arguments
        let count = parse_int(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let count = usize::try_from(count).unwrap_or(0);
        Ok(Some(Self {
            min_idle,
            from: parse_range_start(from)?,
            to: parse_range_end(to)?,
            count,
            consumer,
        }))
    }

    fn read<'v>(&self, view: &View<'v>, stream: &'v Stream, group: &ConsumerGroup) -> Reply<'v> {
        let metadata = &stream.metadata;
        let Some(name) = self.consumer else {
            return self.list(view, metadata, group, metadata.pending_from(group, self.from));
        };
        let Some(consumer) = metadata.consumer(group, name) else {
            return Reply::Array(Vec::new());
        };
        let owned = metadata.owned(&consumer, self.from);
        self.list(view, metadata, group, owned.filter_map(|id| metadata.pending(group, id)))
    }

    fn list<'v>(
        &self,
        view: &View<'v>,
        metadata: &'v StreamMetadata,
        group: &ConsumerGroup,
        all: impl Iterator<Item = PendingEntry>,
    ) -> Reply<'v> {
        let (mut rows, now) = (Vec::new(), view.clock().0);
        for pending in all.take_while(|pending| pending.id <= self.to) {
            if rows.len() >= self.count {
                break;
            }
            view.work().search(1);
            let idle = now.saturating_sub(pending.delivered_at);
            if idle < self.min_idle && !pending.is_released() {
                continue;
            }
            let idle = Reply::Int(if pending.is_released() { -1 } else { idle as i64 });
            if !view.budget().try_reserve(ENTRY_BYTES) {
                break;
            }
            let owner = metadata.owner(group, &pending);
            let deliveries = Reply::Int(i64::try_from(pending.deliveries).unwrap_or(i64::MAX));
            rows.push(Reply::Array(
                [id_reply(pending.id), Reply::bulk(owner), idle, deliveries].into(),
            ));
        }
        Reply::Array(rows)
    }
}
