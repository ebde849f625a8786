//! The parts of ACL that are in the log: SETUSER, DELUSER and LOAD, in words that only gateways say (`server/src/commands/acl.rs`). They
//! have looked at what can be known without the state, and put hashes in the place of passwords.

use alloc::sync::Arc;

use crate::acl::{DEFAULT, KEEP_PASSWORDS, Part, User, Users};
use crate::base::cost::check_excess;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::TABLE;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, local_commands};
use crate::txn::{Handler, Txn};

/// Users are kept on every node, in memory.
const TOO_MANY: ReplyError = ReplyError::fixed(
    "ERR there is no room for more ACL rules: all users together may take 16 MiB. Nothing was changed",
);

static DELUSER: CommandSpec<Handler> =
    local_commands::ACL_DELUSER.with_handler(Handler::Write(delete));
static LOAD: CommandSpec<Handler> = local_commands::ACL_LOAD.with_handler(Handler::Write(load));
static SETUSER: CommandSpec<Handler> =
    local_commands::ACL_SETUSER.with_handler(Handler::Write(set));

/// The command of a call that only a gateway can have made.
pub(crate) fn resolve(argv: &[&[u8]]) -> Option<&'static CommandSpec<Handler>> {
    match argv {
        [b"ACL", b"DELUSER", _, ..] => Some(&DELUSER),
        [b"ACL", b"LOAD", _] | [b"ACL", b"LOAD", _, KEEP_PASSWORDS] => Some(&LOAD),
        [b"ACL", b"SETUSER", _, _, ..] => Some(&SETUSER),
        _ => None,
    }
}

/// `allchannels` or `resetchannels`, whichever holds for new users, then the name and the rules. All of them are followed, or none.
fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // SETUSER
    let all_channels = args.bytes()? == b"allchannels";
    let name = args.bytes()?;
    let known = tx.users().get(name).map(|user| User::clone(user));
    let mut user = known.unwrap_or_else(|| User::new(all_channels));
    let rules = args.rest();
    // The name and each rule are copied into the user, and twice more while the user is encoded.
    let bytes = name.len() + rules.iter().map(|rule| rule.len()).sum::<usize>();
    tx.view().budget().reserve_each(3, bytes)?;
    let work = user.work_to_set(rules);
    check_excess(1, work, "it has too many rules")?;
    tx.view().work().touch(work);
    for rule in rules {
        user.set(rule, all_channels, &TABLE).map_err(|why| {
            let why = why.text().as_bytes();
            ReplyError::made([b"ERR Error in ACL SETUSER modifier '", *rule, b"': ", why].concat())
        })?;
    }
    if !tx.users().has_room(name, &user) {
        return Err(TOO_MANY);
    }
    tx.put_user(name, Some(Arc::new(user)));
    Ok(Reply::Ok)
}

fn delete(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // DELUSER
    let names = args.rest();
    if names.contains(&DEFAULT) {
        return Err(ReplyError::fixed("ERR The 'default' user cannot be removed"));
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

/// Replaces all users with those of the argument, which has the form of [`Users::write`].
fn load(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // LOAD
    let mut new = Users::read(args.bytes()?, &TABLE).ok_or(ReplyError::SYNTAX)?;
    if args.rest() == [KEEP_PASSWORDS] {
        new = new.with(Part::DefaultPasswords, tx.users());
    }
    if !new.fit() {
        return Err(TOO_MANY);
    }
    replace_users(tx, &new);
    Ok(Reply::Ok)
}

/// Replaces all users.
pub(super) fn replace_users(tx: &mut Txn<'_>, new: &Users) {
    for changed in new.changes_since(tx.users()) {
        tx.put_user(&changed.name, changed.now);
    }
}
