//! XREAD and XREADGROUP, which read new stream entries and can block until some arrive. XREADGROUP
//! also records which consumer received each entry. Test scripts: tests/scripts/stream.

use alloc::format;
use alloc::vec::Vec;

use super::{
    ENTRY_BYTES, PENDING_EDITS, entry_parts, entry_replies, entry_reply, id_reply, no_group,
    parse_id,
};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::options::reply_limit::check_repetition;
use crate::spec::args::Args;
use crate::spec::{
    Arity, AwaitedKeys, CommandFamily, CommandGroup as Families, CommandSpec, Keys, categories,
    flags,
};
use crate::state::notify::EventClass;
use crate::txn::{Blocking, EmptyReply, Handler, Txn, View, Wait};
use crate::types::value::TypeName;
use crate::types::{Consumer, ConsumerGroup, Stream, StreamEntry, StreamId};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XREAD",
            arity: Arity::AtLeast(4),
            keys: Keys::Streams { from: 1 },
            flags: flags!(BLOCKING | COUNTS_HITS),
            categories: categories!(READ | STREAM),
            handler: Handler::Block {
                run: xread,
                read: Some(xread_nonblocking),
                kind: TypeName::Stream,
                awaits: AwaitedKeys::All,
                empty_reply: EmptyReply::NilArray,
            },
            summary: "Reads the entries that follow the given IDs in one or more streams, optionally \
                 waiting for new entries.",
            syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            since: "5.0.0",
            complexity: "O(M) per stream to return M entries; XADD takes O(N) to serve N blocked clients",
        },
        CommandSpec {
            name: "XREADGROUP",
            arity: Arity::AtLeast(7),
            keys: Keys::Streams { from: 4 },
            flags: flags!(BLOCKING | COUNTS_HITS),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Block {
                run: xreadgroup,
                read: None,
                kind: TypeName::Stream,
                awaits: AwaitedKeys::AllWhileExisting,
                empty_reply: EmptyReply::NilArray,
            },
            summary: "Delivers stream entries to a consumer in a group, optionally waiting for new \
                 entries.",
            syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
            since: "5.0.0",
            complexity: "O(M) per stream to return M entries; XADD takes O(N) to serve N blocked clients",
        },
    ],
};

/// The cost, in lookups, of recording a delivery.
const SEARCHES_PER_DELIVERY: usize = 3;
/// The work charged per byte of a group or consumer name, for encoding, looking up and storing it.
const NAME_WORK_PER_BYTE: usize = 16;

/// The parsed arguments of XREAD or XREADGROUP.
struct StreamReadArgs<'a> {
    /// Whether BLOCK was given. If so, `until` is the deadline, or `None` to wait indefinitely.
    blocks: bool,
    until: Option<UnixMillis>,
    count: usize,
    /// The names of the group and the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// CLAIM: also claim pending entries that have been idle for at least this many milliseconds.
    claim: Option<u64>,
    /// The keys, followed by one ID per key.
    streams: &'a [&'a [u8]],
}

impl<'a> StreamReadArgs<'a> {
    fn parse(mut args: Args<'a>, now: UnixMillis, is_for_group: bool) -> Result<Self> {
        let mut request = Self {
            blocks: false,
            until: None,
            count: usize::MAX,
            group: None,
            no_ack: false,
            claim: None,
            streams: &[],
        };
        let require_group_command = |option: &str| {
            is_for_group.then_some(()).ok_or_else(|| {
                ReplyError::new(format!(
                    "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
                ))
            })
        };
        while request.streams.is_empty() {
            let has_more = args.remaining() > 1;
            if has_more && args.consume("BLOCK") {
                (request.blocks, request.until) = (true, deadline(now, args.bytes()?)?);
            } else if has_more && args.consume("COUNT") {
                let count = usize::try_from(args.int()?).unwrap_or(0);
                request.count = if count == 0 { usize::MAX } else { count };
            } else if has_more && args.consume("STREAMS") {
                request.streams = args.rest();
                if !request.streams.len().is_multiple_of(2) {
                    return Err(ReplyError::from_static(if is_for_group {
                        "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
                    } else {
                        "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified."
                    }));
                }
            } else if args.remaining() > 2 && args.consume("GROUP") {
                require_group_command("GROUP")?;
                request.group = Some((args.bytes()?, args.bytes()?));
            } else if args.consume("NOACK") {
                require_group_command("NOACK")?;
                request.no_ack = true;
            } else if has_more && args.consume("CLAIM") {
                require_group_command("CLAIM")?;
                request.claim = Some(min_idle(args.bytes()?)?);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        if is_for_group && request.group.is_none() {
            return Err(ReplyError::from_static("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(request)
    }

    /// Limits the reply size of a logged command that names the same large stream many times.
    fn check_repeated_streams(&self, view: &View<'_>) -> Result<()> {
        let keys = || self.pairs().map(|(key, _)| key);
        check_repetition(keys(), || keys().filter_map(|key| view.used_bytes(key)).sum())
    }

    fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (keys, ids) = self.streams.split_at(self.streams.len() / 2);
        keys.iter().copied().zip(ids.iter().copied())
    }
}

/// Parses a timeout in milliseconds and returns the deadline. A timeout of 0 means no deadline.
fn deadline(now: UnixMillis, millis: &[u8]) -> Result<Option<UnixMillis>> {
    let millis = parse_int(millis)
        .ok_or(ReplyError::from_static("ERR timeout is not an integer or out of range"))?;
    if millis < 0 {
        return Err(ReplyError::from_static("ERR timeout is negative"));
    }
    let until = millis.checked_add(now.0 as i64);
    let until = until.ok_or(ReplyError::from_static("ERR timeout is out of range"))?;
    Ok((millis > 0).then_some(UnixMillis(until as u64)))
}

/// Parses the argument of CLAIM, in milliseconds.
fn min_idle(arg: &[u8]) -> Result<u64> {
    let number = parse_int(arg)
        .ok_or(ReplyError::from_static("ERR min-idle-time is not an integer or out of range"))?;
    let text = "ERR min-idle-time must be a positive integer";
    u64::try_from(number).map_err(|_| ReplyError::from_static(text))
}

/// Builds the reply from each stream's key and entries. The reply is a nil array if `found` is
/// empty.
fn streams_reply<'a>(found: Vec<(Reply<'a>, Reply<'a>)>) -> Reply<'a> {
    if found.is_empty() { Reply::NilArray } else { Reply::Sections(found) }
}

fn xread(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    let request = StreamReadArgs::parse(args, tx.now(), false)?;
    request.check_repeated_streams(&tx.view())?;
    let after = resolve_start_ids(&tx.view(), &request)?;
    let reply = read_after(&tx.view(), &request, &after)?;
    if reply != Reply::NilArray || !request.blocks {
        return Ok(Blocking::Done(tx.view().budget().to_owned_reply(reply)));
    }
    // Replace `$` and `+` with concrete IDs, so that a retry returns the entries added while the
    // client was blocked.
    let argv = args.argv();
    let kept = argv.len() - after.len();
    let retry_argv = argv[..kept].iter().map(|arg| arg.to_vec());
    let resolved_argv = retry_argv.chain(after.iter().map(|id| id.to_text())).collect();
    Ok(Blocking::Wait(Wait {
        until: request.until,
        retry_at: None,
        retry_argv: Some(resolved_argv),
    }))
}

fn xread_nonblocking<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let request = StreamReadArgs::parse(args, view.now(), false)?;
    if view.is_applying() {
        request.check_repeated_streams(view)?;
    }
    read_after(view, &request, &resolve_start_ids(view, &request)?)
}

/// Returns the exclusive start ID for each stream.
fn resolve_start_ids(view: &View<'_>, request: &StreamReadArgs<'_>) -> Result<Vec<StreamId>> {
    let after = request.pairs().map(|(key, arg)| {
        let stream = view.get::<Stream>(key)?;
        match arg {
            b"$" => Ok(stream.map_or(StreamId::MIN, |stream| stream.header().last_id)),
            b"+" => {
                let last = stream.and_then(Stream::last).and_then(|entry| entry.id.predecessor());
                Ok(last.unwrap_or(StreamId::MIN))
            }
            b">" => Err(ReplyError::from_static(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => parse_id(arg),
        }
    });
    after.collect()
}

fn read_after<'a>(
    view: &View<'a>,
    request: &StreamReadArgs<'_>,
    after: &[StreamId],
) -> Result<Reply<'a>> {
    let mut found = Vec::new();
    for ((key, _), after_id) in request.pairs().zip(after) {
        let (Some(stream), Some(from)) = (view.get::<Stream>(key)?, after_id.successor()) else {
            continue;
        };
        let entries: Vec<Reply<'a>> =
            entry_replies(stream.range(from, StreamId::MAX).take(request.count), view.budget());
        if !entries.is_empty() {
            found.push((Reply::bulk_owned(key), Reply::Array(entries)));
        }
    }
    Ok(streams_reply(found))
}

fn xreadgroup(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    let request = StreamReadArgs::parse(args, tx.now(), true)?;
    request.check_repeated_streams(&tx.view())?;
    let (group, consumer) = request.group.expect("the parser requires the GROUP option");
    let name_work = NAME_WORK_PER_BYTE * (group.len() + consumer.len());
    let streams = request.streams.len() / 2;
    cost::check_excess(
        streams.saturating_sub(FREE_PASSES),
        name_work,
        "it looks up long names in many streams",
    )?;
    tx.view().work().add_bytes(streams * name_work);
    let mut reads = Vec::new();
    for (key, arg) in request.pairs() {
        let stream = tx.get::<Stream>(key)?;
        if stream.and_then(|stream| stream.metadata.group(group)).is_none() {
            return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
        }
        let after = match arg {
            b"$" => Err(ReplyError::from_static(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            b"+" => Err(ReplyError::from_static(
                "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
            )),
            b">" => Ok(None),
            _ => parse_id(arg).map(Some),
        };
        reads.push((key, after?));
    }
    let (mut found, mut claim, mut retry_at) = (Vec::new(), request.claim, None);
    let budget = tx.budget();
    for (key, after) in reads {
        // As in Redis, once a stream is read with an explicit ID, CLAIM is ignored for that stream
        // and all later ones.
        claim = claim.filter(|_| after.is_none());
        let reader = GroupReader {
            group,
            consumer,
            now: tx.now().0,
            request: &request,
            claim,
            budget: &budget,
        };
        if after.is_some() || claim.is_some() {
            let pending = tx.get::<Stream>(key)?.and_then(|stream| {
                Some(stream.metadata.pending_count(&stream.metadata.group(group)?))
            });
            tx.expect_edits(PENDING_EDITS * request.count.min(pending.unwrap_or(0)));
        }
        // the consumer may be created in each stream
        budget.reserve(key.len() + 3 * consumer.len())?;
        let (read, is_new) = tx.change_groups(key, |stream| (reader.read(stream, after), true))?;
        if is_new {
            tx.notify(EventClass::Stream, "xgroup-createconsumer", key);
        }
        tx.view().work().search(SEARCHES_PER_DELIVERY * read.scanned);
        match read.entries {
            Some(entries) => found.push((Reply::bulk_owned(key), Reply::Array(entries))),
            None => retry_at = retry_at.into_iter().chain(read.next_claimable_at).min(),
        }
    }
    if found.is_empty() && request.blocks {
        return Ok(Blocking::Wait(Wait { until: request.until, retry_at, retry_argv: None }));
    }
    Ok(Blocking::Done(streams_reply(found)))
}

/// Reads a stream for one consumer of a group.
struct GroupReader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    now: u64,
    request: &'a StreamReadArgs<'a>,
    /// The minimum idle time for claiming, as in [`StreamReadArgs`].
    claim: Option<u64>,
    budget: &'a Budget,
}

/// The result of reading one stream for a consumer.
#[derive(Default)]
struct GroupReadResult {
    /// `None` if the stream is left out of the reply.
    entries: Option<Vec<Reply<'static>>>,
    /// The number of entries examined.
    scanned: usize,
    /// When the next pending entry becomes claimable.
    next_claimable_at: Option<UnixMillis>,
}

impl GroupReader<'_> {
    /// If `after` is given, reads the consumer's pending entries after that ID. Otherwise claims
    /// idle entries and then reads entries that are new to the group. Also returns whether the
    /// consumer was created.
    fn read(&self, stream: &mut Stream, after: Option<StreamId>) -> (GroupReadResult, bool) {
        let Some(mut group) = stream.metadata.group(self.group) else {
            return (GroupReadResult::default(), false);
        };
        let known = stream.metadata.consumer(&group, self.consumer);
        let mut consumer =
            known.unwrap_or_else(|| stream.metadata.add_consumer(&group, self.consumer, self.now));
        consumer.seen_at = self.now;
        let read = if let Some(after_id) = after {
            self.read_history(stream, &group, &consumer, after_id)
        } else {
            let (mut entries, mut scanned) = self.claimed_entries(stream, &group, &mut consumer);
            let new_entries = self.read_new(stream, &mut group, &mut consumer, entries.len());
            scanned += new_entries.len();
            entries.extend(new_entries);
            let entries = Some(entries).filter(|all| !all.is_empty());
            let next_claimable_at =
                self.next_claimable_at(stream, &group).filter(|_| entries.is_none());
            GroupReadResult { entries, scanned, next_claimable_at }
        };
        stream.metadata.set_consumer(self.consumer, &consumer);
        (read, known.is_none())
    }

    fn read_history(
        &self,
        stream: &mut Stream,
        group: &ConsumerGroup,
        consumer: &Consumer,
        after: StreamId,
    ) -> GroupReadResult {
        let pending = after.successor().map(|from| stream.metadata.owned(consumer, from));
        let ids = pending.into_iter().flatten().take(self.request.count);
        let ids: Vec<StreamId> = ids.take_while(|_| self.budget.try_reserve(ENTRY_BYTES)).collect();
        let scanned = ids.len();
        let redelivered = ids.into_iter().map(|id| {
            let Some(entry) = stream.get(id) else {
                // the entry was deleted
                return Reply::Array([id_reply(id), Reply::NilArray].into());
            };
            let entry = self.budget.to_owned_reply(entry_reply(entry, self.budget));
            let deliveries =
                stream.metadata.pending(group, id).map_or(0, |pending| pending.deliveries);
            stream.metadata.deliver(consumer, id, self.now, deliveries.saturating_add(1));
            entry
        });
        GroupReadResult { entries: Some(redelivered.collect()), scanned, next_claimable_at: None }
    }

    /// Claims pending entries that have reached the minimum idle time, regardless of which consumer
    /// owns them. Entries that have been idle the longest are claimed first. Deleted entries are
    /// skipped and stay pending.
    ///
    /// Returns the claimed entries and the number of entries examined. Each claimed entry includes
    /// its idle time and previous delivery count.
    fn claimed_entries(
        &self,
        stream: &mut Stream,
        group: &ConsumerGroup,
        consumer: &mut Consumer,
    ) -> (Vec<Reply<'static>>, usize) {
        let Some(latest) = self.claim.and_then(|min_idle| self.now.checked_sub(min_idle)) else {
            return (Vec::new(), 0);
        };
        let mut scanned = 0;
        let idle = stream.metadata.delivered_from(group, 0).take_while(|(at, _)| *at <= latest);
        let idle = idle.inspect(|_| scanned += 1);
        let candidates =
            idle.filter_map(|(at, id)| Some((at, id, self.owned_parts(stream.get(id)?))));
        let selected: Vec<_> = candidates
            .take(self.request.count)
            .take_while(|_| self.budget.try_reserve(ENTRY_BYTES))
            .collect();
        let claimed_entries = selected.into_iter().map(|(at, id, parts)| {
            let deliveries =
                stream.metadata.pending(group, id).map_or(0, |pending| pending.deliveries);
            stream.metadata.deliver(consumer, id, self.now, deliveries.saturating_add(1));
            consumer.active_at = Some(self.now);
            with_delivery(parts, self.now - at, deliveries)
        });
        (claimed_entries.collect(), scanned)
    }

    /// Delivers entries that are new to the group. `count` is the number of entries already in the
    /// reply. They count toward the COUNT limit.
    fn read_new(
        &self,
        stream: &mut Stream,
        group: &mut ConsumerGroup,
        consumer: &mut Consumer,
        count: usize,
    ) -> Vec<Reply<'static>> {
        let adds_pending = !self.request.no_ack && !is_injected(Canary::DeliveryNotPending);
        let from = group.last_delivered.successor();
        let entries = from.map(|from| stream.range(from, StreamId::MAX)).into_iter().flatten();
        // Each entry becomes pending, which grows the stream metadata.
        let entries = entries.take(self.request.count.saturating_sub(count));
        let entries = entries.take_while(|_| self.budget.try_reserve(ENTRY_BYTES)).map(|entry| {
            let (id, parts) = (entry.id, self.owned_parts(entry));
            let is_claiming = self.claim.is_some();
            (id, if is_claiming { with_delivery(parts, 0, 0) } else { Reply::Array(parts.into()) })
        });
        let (ids, entries): (Vec<StreamId>, Vec<_>) = entries.unzip();
        if ids.is_empty() {
            return entries;
        }
        *group = stream.advance_group(*group, ids.iter().copied());
        if !self.request.blocks || !is_injected(Canary::GroupCursorNotAdvanced) {
            stream.metadata.set_group(self.group, group);
        }
        if adds_pending {
            consumer.active_at = Some(self.now);
            ids.iter().for_each(|id| stream.metadata.deliver(consumer, *id, self.now, 1));
        }
        entries
    }

    /// Returns copies of an entry's ID and fields.
    fn owned_parts(&self, entry: StreamEntry<'_>) -> [Reply<'static>; 2] {
        entry_parts(entry, self.budget).map(|part| self.budget.to_owned_reply(part))
    }

    /// Returns when the next pending entry will become claimable, unless it is acknowledged or
    /// redelivered first.
    fn next_claimable_at(&self, stream: &Stream, group: &ConsumerGroup) -> Option<UnixMillis> {
        let min_idle = self.claim?;
        // Entries delivered before this time are already claimable.
        let from = self.now.checked_sub(min_idle).map_or(0, |latest| latest + 1);
        let (at, _) = stream.metadata.delivered_from(group, from).next()?;
        at.checked_add(min_idle).map(UnixMillis)
    }
}

/// Builds the reply for an entry with its idle time and delivery count.
fn with_delivery([id, fields]: [Reply<'static>; 2], idle: u64, deliveries: u64) -> Reply<'static> {
    Reply::Array([id, fields, Reply::Int(idle as i64), Reply::Int(deliveries as i64)].into())
}
