//! XNACK (Redis 8.8), which lets a consumer release entries that it cannot process. A released
//! entry stays pending without an owner and can be claimed immediately. Test scripts:
//! tests/scripts/stream.

use super::{parse_ids, stream_and_group};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup as Families, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, Txn};
use crate::types::DELIVERIES_MAX;

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: Families::Stream,
    commands: &[CommandSpec {
        name: "XNACK",
        arity: Arity::AtLeast(7),
        keys: Keys::at(1, KeyFlags::RW_UPDATE),
        flags: flags!(FAST),
        categories: categories!(WRITE | STREAM),
        handler: Handler::Write(xnack),
        summary: "Gives up ownership of pending entries so that another consumer can claim them \
             immediately.",
        syntax: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        since: "8.8.0",
        complexity: "O(1) per ID",
    }],
};

/// The cost, in lookups, of finding and releasing a pending entry.
const SEARCHES_PER_RELEASE: usize = 3;

/// The reason for releasing an entry, which determines its new delivery count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NackMode {
    /// Processing never started. The last delivery is not counted.
    Silent,
    /// Processing failed on this consumer. The count is unchanged.
    Fail,
    /// Processing would fail on any consumer. The count is set to the maximum.
    Fatal,
    /// RETRYCOUNT: the count is set to this value.
    RetryCount(u64),
}

impl NackMode {
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let all = [("SILENT", Self::Silent), ("FAIL", Self::Fail), ("FATAL", Self::Fatal)];
        let found = args.consume_one_of(&all);
        found.ok_or(ReplyError::from_static("ERR mode must be SILENT, FAIL, or FATAL"))
    }

    const fn deliveries(self, before: u64) -> u64 {
        match self {
            Self::Silent => before.saturating_sub(1),
            Self::Fail => before,
            Self::Fatal => DELIVERIES_MAX,
            Self::RetryCount(count) => count,
        }
    }
}

/// The parsed arguments of XNACK.
struct NackArgs<'a> {
    mode: NackMode,
    ids: &'a [&'a [u8]],
    /// FORCE: also release entries that are not pending.
    is_forced: bool,
}

impl<'a> NackArgs<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let mut request = Self { mode: NackMode::parse(args)?, ids: &[], is_forced: false };
        while args.has_more() {
            let has_more = args.remaining() > 1;
            if has_more && args.consume("IDS") {
                let count = parse_int(args.bytes()?).and_then(|count| i32::try_from(count).ok());
                let count = count.filter(|count| *count > 0);
                let count = count
                    .ok_or(ReplyError::from_static("ERR numids must be a positive integer"))?;
                let text = "ERR number of IDs doesn't match numids";
                request.ids =
                    args.next_n(count as usize).ok_or_else(|| ReplyError::from_static(text))?;
            } else if has_more && args.consume("RETRYCOUNT") {
                let text = "ERR Invalid RETRYCOUNT value, must be >= 0";
                let count =
                    u64::try_from(args.int()?).map_err(|_| ReplyError::from_static(text))?;
                request.mode = NackMode::RetryCount(count);
            } else if args.consume("FORCE") {
                request.is_forced = true;
            } else {
                let text = [b"ERR Unrecognized XNACK option '", args.bytes()?, b"'"].concat();
                return Err(ReplyError::new(text));
            }
        }
        if request.ids.is_empty() {
            return Err(ReplyError::from_static("ERR syntax error, expected IDS keyword"));
        }
        Ok(request)
    }
}

fn xnack(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let (_, group) = stream_and_group(&tx.view(), key, name)?;
    let request = NackArgs::parse(&mut args)?;
    let ids = parse_ids(request.ids)?;
    tx.view().work().search(SEARCHES_PER_RELEASE * ids.len());
    let count = tx.change_groups(key, |stream| {
        let released = ids.into_iter().filter(|id| {
            let before = stream.metadata.pending(&group, *id).map(|pending| pending.deliveries);
            let before = before.or_else(|| {
                let exists = request.is_forced && stream.get(*id).is_some();
                exists.then_some(0)
            });
            let deliveries = before.map(|before| request.mode.deliveries(before));
            deliveries.inspect(|count| stream.metadata.release(&group, *id, *count)).is_some()
        });
        let count = released.count();
        (count, count > 0)
    })?;
    if count > 0 {
        tx.wake(key);
    }
    Ok(Reply::Int(count as i64))
}
