//! Commands that read what comes into streams, and wait for it if they are told to: XREAD for itself, XREADGROUP on behalf of a group,
//! which remembers who was given what. Table first; handlers below in the same order. Scripts: tests/scripts/stream.

use alloc::vec::Vec;

use super::{ENTRY_BYTES, PENDING_EDITS, all_shown, id, no_group, parts, show, shown};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_planted};
use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::options::reply_limit::refuse_repetition;
use crate::spec::args::Args;
use crate::spec::{Arity, Awaits, CommandSpec, Family, Group as Families, Keys, categories, flags};
use crate::state::notify::Class;
use crate::txn::{Blocking, Handler, NothingCame, Txn, View, Wait};
use crate::types::value::TypeName;
use crate::types::{Consumer, Group, Id, Stream};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XREAD",
            arity: Arity::AtLeast(4),
            keys: Keys::Streams { from: 1 },
            flags: flags!(BLOCKING),
            categories: categories!(READ | STREAM),
            handler: Handler::Block {
                run: xread,
                read: Some(xread_at_once),
                kind: TypeName::Stream,
                awaits: Awaits::All,
                nothing: NothingCame::NilArray,
            },
            summary: "Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available otherwise.",
            syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            since: "5.0.0",
            complexity: "",
        },
        CommandSpec {
            name: "XREADGROUP",
            arity: Arity::AtLeast(7),
            keys: Keys::Streams { from: 4 },
            flags: flags!(BLOCKING),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Block {
                run: xreadgroup,
                read: None,
                kind: TypeName::Stream,
                awaits: Awaits::AllWhileThere,
                nothing: NothingCame::NilArray,
            },
            summary: "Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available otherwise.",
            syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
            since: "5.0.0",
            complexity: "For each stream mentioned: O(M) with M being the number of elements returned. If M is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1). On the other side when XREADGROUP blocks, XADD will pay the O(N) time in order to serve the N clients blocked on the stream getting new data.",
        },
    ],
};

/// What it takes to note that an entry was delivered.
const SEARCHES: usize = 3;
/// The work of encoding, finding and storing one byte of a group or consumer name.
const NAME_WORK_PER_BYTE: usize = 16;

/// What is asked for.
struct Asked<'a> {
    /// Whether it waits if there is nothing, and until when; none is for ever.
    waits: bool,
    until: Option<UnixMillis>,
    count: usize,
    /// The group, and who asks on its behalf.
    group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// For how many milliseconds nobody must have been given what is claimed of others, if anything is.
    claim: Option<u64>,
    /// Keys, and behind them as many ids.
    streams: &'a [&'a [u8]],
}

impl<'a> Asked<'a> {
    fn parse(mut args: Args<'a>, now: UnixMillis, is_for_group: bool) -> Result<Self> {
        let mut asked = Self {
            waits: false,
            until: None,
            count: usize::MAX,
            group: None,
            no_ack: false,
            claim: None,
            streams: &[],
        };
        while asked.streams.is_empty() {
            let has_more = args.left() > 1;
            if has_more && args.eat("BLOCK") {
                (asked.waits, asked.until) = (true, deadline(now, args.bytes()?)?);
            } else if has_more && args.eat("COUNT") {
                let count = usize::try_from(args.int()?).unwrap_or(0);
                asked.count = if count == 0 { usize::MAX } else { count };
            } else if has_more && args.eat("STREAMS") {
                asked.streams = args.rest();
                if !asked.streams.len().is_multiple_of(2) {
                    return Err(ReplyError::fixed(if is_for_group {
                        "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
                    } else {
                        "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified."
                    }));
                }
            } else if args.left() > 2 && args.eat("GROUP") {
                if !is_for_group {
                    return Err(ReplyError::fixed(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                asked.group = Some((args.bytes()?, args.bytes()?));
            } else if args.eat("NOACK") {
                if !is_for_group {
                    return Err(ReplyError::fixed(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                asked.no_ack = true;
            } else if has_more && args.eat("CLAIM") {
                if !is_for_group {
                    return Err(ReplyError::fixed(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                asked.claim = Some(min_idle(args.bytes()?)?);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        if is_for_group && asked.group.is_none() {
            return Err(ReplyError::fixed("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(asked)
    }

    /// In the log a stream is read once or twice, or is short.
    fn refuse_repetition(&self, view: &View<'_>) -> Result<()> {
        let keys = || self.pairs().map(|(key, _)| key);
        refuse_repetition(keys(), || keys().filter_map(|key| view.used_bytes(key)).sum())
    }

    fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (keys, ids) = self.streams.split_at(self.streams.len() / 2);
        keys.iter().copied().zip(ids.iter().copied())
    }
}

/// Until when a command waits: a number of milliseconds, 0 for ever.
fn deadline(now: UnixMillis, millis: &[u8]) -> Result<Option<UnixMillis>> {
    let millis = parse_int(millis)
        .ok_or(ReplyError::fixed("ERR timeout is not an integer or out of range"))?;
    if millis < 0 {
        return Err(ReplyError::fixed("ERR timeout is negative"));
    }
    let until = millis.checked_add(now.0 as i64);
    let until = until.ok_or(ReplyError::fixed("ERR timeout is out of range"))?;
    Ok((millis > 0).then_some(UnixMillis(until as u64)))
}

/// A number of milliseconds.
fn min_idle(word: &[u8]) -> Result<u64> {
    let number = parse_int(word)
        .ok_or(ReplyError::fixed("ERR min-idle-time is not an integer or out of range"))?;
    let text = "ERR min-idle-time must be a positive integer";
    u64::try_from(number).map_err(|_| ReplyError::fixed(text))
}

/// What streams answer, each behind its key; nothing if none does.
fn replied<'a>(found: Vec<(Reply<'a>, Reply<'a>)>) -> Reply<'a> {
    if found.is_empty() { Reply::NilArray } else { Reply::Sections(found) }
}

fn xread(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    let asked = Asked::parse(args, tx.now(), false)?;
    asked.refuse_repetition(&tx.view())?;
    let behind = ids_behind(&tx.view(), &asked)?;
    let reply = newer(&tx.view(), &asked, &behind)?;
    if reply != Reply::NilArray || !asked.waits {
        return Ok(Blocking::Done(tx.view().budget().own(reply)));
    }
    // It waits for what comes behind the entries that there are now.
    let argv = args.argv();
    let kept = argv.len() - behind.len();
    let words = argv[..kept].iter().map(|word| word.to_vec());
    let words = words.chain(behind.iter().map(|id| id.show())).collect();
    Ok(Blocking::Wait(Wait { until: asked.until, again: None, words: Some(words) }))
}

fn xread_at_once<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let asked = Asked::parse(args, view.now(), false)?;
    if view.is_applying() {
        asked.refuse_repetition(view)?;
    }
    newer(view, &asked, &ids_behind(view, &asked)?)
}

/// The ids behind which something is asked for.
fn ids_behind(view: &View<'_>, asked: &Asked<'_>) -> Result<Vec<Id>> {
    let behind = asked.pairs().map(|(key, word)| {
        let stream = view.get::<Stream>(key)?;
        match word {
            b"$" => Ok(stream.map_or(Id::MIN, |stream| stream.head().last)),
            b"+" => {
                let last = stream.and_then(Stream::last).and_then(|entry| entry.id.before());
                Ok(last.unwrap_or(Id::MIN))
            }
            b">" => Err(ReplyError::fixed(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => id(word),
        }
    });
    behind.collect()
}

fn newer<'a>(view: &View<'a>, asked: &Asked<'_>, behind: &[Id]) -> Result<Reply<'a>> {
    let mut found = Vec::new();
    for ((key, _), behind) in asked.pairs().zip(behind) {
        let (Some(stream), Some(from)) = (view.get::<Stream>(key)?, behind.next()) else {
            continue;
        };
        let entries: Vec<Reply<'a>> =
            all_shown(stream.range(from, Id::MAX).take(asked.count), view.budget());
        if !entries.is_empty() {
            found.push((Reply::bulk_owned(key), Reply::Array(entries)));
        }
    }
    Ok(replied(found))
}

fn xreadgroup(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Blocking> {
    let asked = Asked::parse(args, tx.now(), true)?;
    asked.refuse_repetition(&tx.view())?;
    let (group, consumer) = asked.group.expect("parsing demands the option GROUP");
    let name_work = NAME_WORK_PER_BYTE * (group.len() + consumer.len());
    let streams = asked.streams.len() / 2;
    cost::check_excess(
        streams.saturating_sub(FREE_PASSES),
        name_work,
        "it looks up long names in many streams",
    )?;
    tx.view().work().touch(streams * name_work);
    let mut wanted = Vec::new();
    for (key, word) in asked.pairs() {
        let stream = tx.get::<Stream>(key)?;
        if stream.and_then(|stream| stream.ledger.group(group)).is_none() {
            return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
        }
        let behind = match word {
            b"$" => Err(ReplyError::fixed(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            b"+" => Err(ReplyError::fixed(
                "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
            )),
            b">" => Ok(None),
            _ => id(word).map(Some),
        };
        wanted.push((key, behind?));
    }
    let (mut found, mut claim, mut again) = (Vec::new(), asked.claim, None);
    let budget = tx.budget();
    for (key, behind) in wanted {
        // As in Redis, nothing more is claimed behind a stream whose history is asked for.
        claim = claim.filter(|_| behind.is_none());
        let reader =
            Reader { group, consumer, now: tx.now().0, asked: &asked, claim, budget: &budget };
        if behind.is_some() || claim.is_some() {
            let pending = tx
                .get::<Stream>(key)?
                .and_then(|stream| Some(stream.ledger.pending_count(&stream.ledger.group(group)?)));
            tx.expect_edits(PENDING_EDITS * asked.count.min(pending.unwrap_or(0)));
        }
        budget.reserve(key.len() + 3 * consumer.len())?; // the consumer may be new to each stream
        let (read, is_new) = tx.change_groups(key, |stream| (reader.read(stream, behind), true))?;
        if is_new {
            tx.notify(Class::Stream, "xgroup-createconsumer", key);
        }
        tx.view().work().search(SEARCHES * read.looks);
        match read.entries {
            Some(entries) => found.push((Reply::bulk_owned(key), Reply::Array(entries))),
            None => again = again.into_iter().chain(read.next_idle).min(),
        }
    }
    if found.is_empty() && asked.waits {
        return Ok(Blocking::Wait(Wait { until: asked.until, again, words: None }));
    }
    Ok(Blocking::Done(replied(found)))
}

/// Who reads on behalf of a group.
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    now: u64,
    asked: &'a Asked<'a>,
    /// What is claimed of others, as in [`Asked`].
    claim: Option<u64>,
    budget: &'a Budget,
}

/// What a stream has for a consumer.
#[derive(Default)]
struct Read {
    /// None if there is nothing.
    entries: Option<Vec<Reply<'static>>>,
    /// Entries that were looked at.
    looks: usize,
    /// When the next one can be claimed.
    next_idle: Option<UnixMillis>,
}

impl Reader<'_> {
    /// What is pending with the consumer behind an id, or else what can be claimed for it and what is new to its group. And whether the
    /// consumer is new.
    fn read(&self, stream: &mut Stream, behind: Option<Id>) -> (Read, bool) {
        let Some(mut group) = stream.ledger.group(self.group) else {
            return (Read::default(), false);
        };
        let known = stream.ledger.consumer(&group, self.consumer);
        let mut consumer =
            known.unwrap_or_else(|| stream.ledger.add_consumer(&group, self.consumer, self.now));
        consumer.seen = self.now;
        let read = if let Some(behind) = behind {
            self.history(stream, &group, &consumer, behind)
        } else {
            let (mut entries, mut looks) = self.claimed(stream, &group, &mut consumer);
            let fresh = self.fresh(stream, &mut group, &mut consumer, entries.len());
            looks += fresh.len();
            entries.extend(fresh);
            let entries = Some(entries).filter(|all| !all.is_empty());
            let next_idle = self.next_idle(stream, &group).filter(|_| entries.is_none());
            Read { entries, looks, next_idle }
        };
        stream.ledger.set_consumer(self.consumer, &consumer);
        (read, known.is_none())
    }

    fn history(&self, stream: &mut Stream, group: &Group, consumer: &Consumer, behind: Id) -> Read {
        let pending = behind.next().map(|from| stream.ledger.owned(consumer, from));
        let ids = pending.into_iter().flatten().take(self.asked.count);
        let ids: Vec<Id> = ids.take_while(|_| self.budget.admits(ENTRY_BYTES)).collect();
        let looks = ids.len();
        let again = ids.into_iter().map(|id| {
            let Some(entry) =
                stream.get(id).map(|entry| self.budget.own(shown(entry, self.budget)))
            else {
                return Reply::Array([show(id), Reply::NilArray].into()); // it was deleted
            };
            let times = stream.ledger.pending(group, id).map_or(0, |it| it.deliveries);
            stream.ledger.deliver(consumer, id, self.now, times.saturating_add(1));
            entry
        });
        Read { entries: Some(again.collect()), looks, next_idle: None }
    }

    /// Takes what nobody was given for as long as is asked for, whoever has it; what that was longest ago for comes first. Each entry says
    /// how long ago, and how often it was delivered before. And at how many it has looked: those that were deleted stay where they are.
    fn claimed(
        &self,
        stream: &mut Stream,
        group: &Group,
        consumer: &mut Consumer,
    ) -> (Vec<Reply<'static>>, usize) {
        let Some(latest) = self.claim.and_then(|min_idle| self.now.checked_sub(min_idle)) else {
            return (Vec::new(), 0);
        };
        let mut looks = 0;
        let idle = stream.ledger.delivered_from(group, 0).take_while(|(at, _)| *at <= latest);
        let there = idle.inspect(|_| looks += 1).filter_map(|(at, id)| {
            let entry = stream.get(id)?;
            Some((at, id, parts(entry, self.budget).map(|part| self.budget.own(part))))
        });
        let there: Vec<_> =
            there.take(self.asked.count).take_while(|_| self.budget.admits(ENTRY_BYTES)).collect();
        let claimed = there.into_iter().map(|(at, id, parts)| {
            let times = stream.ledger.pending(group, id).map_or(0, |it| it.deliveries);
            stream.ledger.deliver(consumer, id, self.now, times.saturating_add(1));
            consumer.active = Some(self.now);
            with_delivery(parts, self.now - at, times)
        });
        (claimed.collect(), looks)
    }

    /// Takes what is new to the group; so many entries are there already.
    fn fresh(
        &self,
        stream: &mut Stream,
        group: &mut Group,
        consumer: &mut Consumer,
        count: usize,
    ) -> Vec<Reply<'static>> {
        let is_noted = !self.asked.no_ack && !is_planted(Canary::JobUnnoted);
        let from = group.last.next();
        let entries = from.map(|from| stream.range(from, Id::MAX)).into_iter().flatten();
        // Each entry becomes pending, which adds to the ledger.
        let entries = entries.take(self.asked.count.saturating_sub(count));
        let entries = entries.take_while(|_| self.budget.admits(ENTRY_BYTES)).map(|entry| {
            let (id, parts) =
                (entry.id, parts(entry, self.budget).map(|part| self.budget.own(part)));
            let is_claiming = self.claim.is_some();
            (id, if is_claiming { with_delivery(parts, 0, 0) } else { Reply::Array(parts.into()) })
        });
        let (ids, entries): (Vec<Id>, Vec<_>) = entries.unzip();
        if ids.is_empty() {
            return entries;
        }
        *group = stream.after(*group, ids.iter().copied());
        if !self.asked.waits || !is_planted(Canary::GivenStaysNew) {
            stream.ledger.set_group(self.group, group);
        }
        if is_noted {
            consumer.active = Some(self.now);
            ids.iter().for_each(|id| stream.ledger.deliver(consumer, *id, self.now, 1));
        }
        entries
    }

    /// When the next entry can be claimed of whoever has it, if nothing else becomes of it.
    fn next_idle(&self, stream: &Stream, group: &Group) -> Option<UnixMillis> {
        let min_idle = self.claim?;
        // Those before it could have been claimed already.
        let from = self.now.checked_sub(min_idle).map_or(0, |latest| latest + 1);
        let (at, _) = stream.ledger.delivered_from(group, from).next()?;
        at.checked_add(min_idle).map(UnixMillis)
    }
}

/// An entry with how long ago it was delivered, and how often.
fn with_delivery([id, fields]: [Reply<'static>; 2], idle: u64, times: u64) -> Reply<'static> {
    Reply::Array([id, fields, Reply::Int(idle as i64), Reply::Int(times as i64)].into())
}
