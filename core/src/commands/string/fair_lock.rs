//! `BSETNX`: a lock that is granted in order of arrival, and that returns its fencing token.
//!
//! When the key is deleted or expires, the first waiter gets the lock in the same apply step, so no
//! other client can take it in between. Tests: tests/scripts/string/bsetnx.golden.

use super::notify_write;
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::list::blocking::deadline;
use crate::spec::args::Args;
use crate::spec::{
    Arity, AwaitedKeys, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Blocking, EmptyReply, Expiry, Handler, Txn};
use crate::types::value::TypeName;

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[CommandSpec {
        name: "BSETNX",
        arity: Arity::Exactly(5),
        keys: Keys::at(1, KeyFlags::RW_ACCESS_INSERT),
        flags: flags!(FAST | DENY_OOM | BLOCKING),
        categories: categories!(WRITE | STRING),
        handler: Handler::Block {
            run: bsetnx,
            read: None,
            kind: TypeName::String,
            awaits: AwaitedKeys::Absent,
            empty_reply: EmptyReply::Nil,
        },
        summary: "Waits in order of arrival until a lock is free, takes it, and returns its fencing \
             token.",
        syntax: "key value milliseconds timeout",
        since: "0.1.0",
        complexity: "O(1)",
    }],
};

fn bsetnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Blocking> {
    let (key, value, ttl_ms) = (args.bytes()?, args.bytes()?, args.int()?);
    let expires_at = ttl_ms.checked_add(tx.now().0 as i64).filter(|_| ttl_ms > 0);
    let expires_at = expires_at
        .map(|at| UnixMillis(at as u64))
        .ok_or(ReplyError::from_static("ERR invalid expire time in 'bsetnx' command"))?;
    let until = deadline(tx, args.bytes()?)?;
    match tx.view().string(key)?.map(|holder| *holder == *value) {
        Some(true) => {} // a retry, after the reply was lost
        Some(false) => return Ok(Blocking::wait(until)),
        None if tx.has_earlier_lock_waiter(key) => {
            // The key may have expired without being deleted yet.
            tx.wake(key);
            coverage::reached(Mark::LockLeftToWaiter);
            return Ok(Blocking::wait(until));
        }
        None => {
            tx.set_fair_lock(key, value, expires_at)?;
            notify_write(tx, "set", key, Expiry::At(expires_at));
        }
    }
    let info = tx.view().key_info(key).expect("the caller holds the lock");
    Ok(Blocking::Done(Reply::Int(info.fencing_token as i64)))
}
