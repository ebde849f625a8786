//! XNACK: consumers give back what they can't do, as in Redis 8.8. It stays pending, with nobody, and the next who claims gets it. Table
//! first; the handler below. Scripts: tests/scripts/stream.

use super::{ids, no_group};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group as Families, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, Txn};
use crate::types::{DELIVERIES_MAX, Stream};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Families::Stream,
    commands: &[CommandSpec {
        name: "XNACK",
        arity: Arity::AtLeast(7),
        keys: Keys::at(1, KeyFlags::RW_UPDATE),
        flags: flags!(FAST),
        categories: categories!(WRITE | STREAM),
        handler: Handler::Write(xnack),
        summary: "Releases claimed messages back to the group's PEL without acknowledging them, making them available for re-delivery.",
        syntax: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        since: "8.8.0",
        complexity: "O(1) for each message ID processed.",
    }],
};

/// What it takes to find an entry that is pending, and to give it back.
const SEARCHES: usize = 3;

/// Why something is given back, which says how often it counts as delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Why {
    /// It was never begun: the last time does not count.
    Silent,
    /// It failed here.
    Fail,
    /// It fails wherever it goes.
    Fatal,
    /// So often.
    Counted(u64),
}

impl Why {
    fn eat(args: &mut Args<'_>) -> Result<Self> {
        let all = [("SILENT", Self::Silent), ("FAIL", Self::Fail), ("FATAL", Self::Fatal)];
        let found = all.into_iter().find(|(word, _)| args.eat(word)).map(|(_, why)| why);
        found.ok_or(ReplyError::fixed("ERR mode must be SILENT, FAIL, or FATAL"))
    }

    const fn deliveries(self, before: u64) -> u64 {
        match self {
            Self::Silent => before.saturating_sub(1),
            Self::Fail => before,
            Self::Fatal => DELIVERIES_MAX,
            Self::Counted(count) => count,
        }
    }
}

/// What is given back.
struct Asked<'a> {
    why: Why,
    ids: &'a [&'a [u8]],
    /// Entries that were not delivered, too.
    is_forced: bool,
}

impl<'a> Asked<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let mut asked = Self { why: Why::eat(args)?, ids: &[], is_forced: false };
        while args.has_more() {
            let has_more = args.left() > 1;
            if has_more && args.eat("IDS") {
                let count = parse_int(args.bytes()?).and_then(|count| i32::try_from(count).ok());
                let count = count.filter(|count| *count > 0);
                let count =
                    count.ok_or(ReplyError::fixed("ERR numids must be a positive integer"))?;
                let text = "ERR number of IDs doesn't match numids";
                asked.ids = args.take(count as usize).ok_or_else(|| ReplyError::fixed(text))?;
            } else if has_more && args.eat("RETRYCOUNT") {
                let text = "ERR Invalid RETRYCOUNT value, must be >= 0";
                let count = u64::try_from(args.int()?).map_err(|_| ReplyError::fixed(text))?;
                asked.why = Why::Counted(count);
            } else if args.eat("FORCE") {
                asked.is_forced = true;
            } else {
                let text = [b"ERR Unrecognized XNACK option '", args.bytes()?, b"'"].concat();
                return Err(ReplyError::made(text));
            }
        }
        if asked.ids.is_empty() {
            return Err(ReplyError::fixed("ERR syntax error, expected IDS keyword"));
        }
        Ok(asked)
    }
}

fn xnack(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let stream = tx.get::<Stream>(key)?;
    let group = stream.and_then(|stream| stream.ledger.group(name));
    let group = group.ok_or_else(|| no_group(key, name, ""))?;
    let asked = Asked::parse(&mut args)?;
    let ids = ids(asked.ids)?;
    tx.view().work().search(SEARCHES * ids.len());
    let count = tx.change_groups(key, |stream| {
        let given_back = ids.into_iter().filter(|id| {
            let before = stream.ledger.pending(&group, *id).map(|pending| pending.deliveries);
            let before = before.or_else(|| {
                let is_there = asked.is_forced && stream.get(*id).is_some();
                is_there.then_some(0)
            });
            let deliveries = before.map(|before| asked.why.deliveries(before));
            deliveries.inspect(|count| stream.ledger.give_back(&group, *id, *count)).is_some()
        });
        let count = given_back.count();
        (count, count > 0)
    })?;
    if count > 0 {
        tx.wake(key);
    }
    Ok(Reply::Int(count as i64))
}
