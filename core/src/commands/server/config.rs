//! The part of CONFIG SET that is in the log: settings that all nodes share. No family has it, for clients know that command as their
//! gateway's, which sends what is for the state on (`server/src/commands/config.rs`). Scripts: tests/scripts/events.

use alloc::string::String;

use super::acl::replace_users;
use crate::acl::{Part, Users};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::TABLE;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, local_commands};
use crate::state::settings::unknown;
use crate::txn::{Handler, Txn};

/// The CONFIG SET parameter with which a gateway announces its client address. `machine/internal_commands.rs` applies it.
pub(crate) const ANNOUNCED: &[u8] = b"announced";

/// The name under which it says how many bytes of data its node can hold.
pub(crate) const ROOM: &[u8] = b"room-bytes";

static SET: CommandSpec<Handler> = local_commands::CONFIG_SET.with_handler(Handler::Write(set));

/// The command of a call that only a gateway can have made.
pub(crate) fn resolve(argv: &[&[u8]]) -> Option<&'static CommandSpec<Handler>> {
    let [name, sub, _, _, ..] = argv else { return None };
    let is_set = name.eq_ignore_ascii_case(b"CONFIG") && sub.eq_ignore_ascii_case(b"SET");
    is_set.then_some(&SET)
}

/// All of them are set, or none. The value of `requirepass` is [`Users::of_password`], so the log holds only a hash.
fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // SET
    let (pairs, left) = args.rest().as_chunks::<2>();
    if !left.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    let mut settings = tx.settings().clone();
    let mut passwords = None;
    for [name, value] in pairs.iter().filter(|[name, _]| *name != ANNOUNCED && *name != ROOM) {
        if Part::named(name) == Some(Part::DefaultPasswords) {
            passwords = Some(Users::read(value, &TABLE).ok_or(ReplyError::SYNTAX)?);
            continue;
        }
        let set = settings.set(name, value);
        set.unwrap_or_else(|| Err(unknown(&String::from_utf8_lossy(name))))?;
    }
    tx.configure(settings);
    if let Some(passwords) = passwords {
        let users = tx.users().clone().with(Part::DefaultPasswords, &passwords);
        replace_users(tx, &users);
    }
    Ok(Reply::Ok)
}
