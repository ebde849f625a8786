//! The replicated ACL subcommands: SETUSER, DELUSER and LOAD. They use an internal syntax that only
//! gateways generate (`server/src/commands/acl.rs`). The gateway has already run the stateless
//! checks and replaced passwords with their hashes.

use alloc::sync::Arc;

use crate::acl::{AclPart, BYTES_MAX, DEFAULT, KEEP_PASSWORDS, User, Users};
use crate::base::cost::check_excess;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::TABLE;
use crate::shard;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, local_commands};
use crate::txn::{Handler, Txn};

/// Every node keeps all users in memory, so their total size is limited.
const ACL_MEMORY_EXCEEDED: ReplyError = ReplyError::from_static(
    "ERR ACL users would exceed their total size limit of 16 MiB; the command was not applied",
);
const TOO_LARGE_FOR_SHARDS: ReplyError = ReplyError::from_static(
    "ERR ACL users would exceed their total size limit of 1 MiB with shards; the command was not \
     applied. Delete users or rules first",
);

pub(crate) static DELUSER: CommandSpec<Handler> =
    local_commands::ACL_DELUSER.with_handler(Handler::Write(delete));
pub(crate) static LOAD: CommandSpec<Handler> =
    local_commands::ACL_LOAD.with_handler(Handler::Write(load));
pub(crate) static SETUSER: CommandSpec<Handler> =
    local_commands::ACL_SETUSER.with_handler(Handler::Write(set));

/// Creates or updates a user, applying the rules atomically. The arguments are the default channel
/// permission for new users (`allchannels` or `resetchannels`), the user name and the rules.
fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // SETUSER
    let all_channels = args.bytes()? == b"allchannels";
    let name = args.bytes()?;
    let existing = tx.users().get(name).map(|user| User::clone(user));
    let mut user = existing.unwrap_or_else(|| User::new(all_channels));
    let rules = args.rest();
    // The name and each rule are copied three times: once into the user, and twice while encoding
    // it.
    let bytes = name.len() + rules.iter().map(|rule| rule.len()).sum::<usize>();
    tx.view().budget().reserve_each(3, bytes)?;
    let work = user.work_to_set(rules);
    check_excess(1, work, "it has too many rules")?;
    tx.view().work().add_bytes(work);
    let commands = TABLE.at_level(tx.view().level());
    for rule in rules {
        user.set(rule, all_channels, &commands).map_err(|reason| reason.to_reply(rule))?;
    }
    check_size(tx, tx.users().encoded_bytes_with(name, &user))?;
    tx.put_user(name, Some(Arc::new(user)));
    Ok(Reply::Ok)
}

fn delete(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // DELUSER
    let names = args.rest();
    if names.contains(&DEFAULT) {
        return Err(ReplyError::from_static("ERR The 'default' user cannot be removed"));
    }
    let mut deleted = 0;
    for name in names {
        if tx.users().get(name).is_some() {
            tx.put_user(name, None);
            deleted += 1;
        }
    }
    Ok(Reply::Int(deleted))
}

/// Replaces all users with those in the argument, which is encoded by [`Users::write`].
fn load(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // LOAD
    let mut new =
        Users::read(args.bytes()?, &TABLE.at_level(tx.view().level())).ok_or(ReplyError::SYNTAX)?;
    if args.rest() == [KEEP_PASSWORDS] {
        new = new.with(AclPart::DefaultPasswords, tx.users());
    }
    check_size(tx, new.encoded_bytes())?;
    replace_users(tx, &new);
    Ok(Reply::Ok)
}

/// Checks the encoded size of all users.
fn check_size(tx: &Txn<'_>, bytes: usize) -> Result<()> {
    match tx.view().shard() {
        Some(_) if bytes > shard::USERS_BYTES_MAX => Err(TOO_LARGE_FOR_SHARDS),
        None if bytes > BYTES_MAX => Err(ACL_MEMORY_EXCEEDED),
        _ => Ok(()),
    }
}

/// Replaces all users.
pub(super) fn replace_users(tx: &mut Txn<'_>, new: &Users) {
    for changed in new.changes_since(tx.users()) {
        tx.put_user(&changed.name, changed.after);
    }
}
