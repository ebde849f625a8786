//! The replicated part of CONFIG SET, for settings that all nodes share. It is not in the command
//! table: the gateway handles a client's CONFIG SET and proposes only the shared settings
//! (`server/src/commands/config.rs`). Tests: tests/scripts/events.

use alloc::string::String;

use super::acl::replace_users;
use crate::acl::{AclPart, Users};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::TABLE;
use crate::spec::args::Args;
use crate::spec::{CommandSpec, local_commands};
use crate::state::settings::unknown_setting_error;
use crate::txn::{Handler, Txn};

pub(crate) static SET: CommandSpec<Handler> =
    local_commands::CONFIG_SET.with_handler(Handler::Write(set));

/// Applies all settings or none. The value of `requirepass` is encoded by [`Users::from_password`],
/// so the log holds only a hash.
fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // SET
    let (pairs, remainder) = args.rest().as_chunks::<2>();
    if !remainder.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    let mut settings = tx.settings().clone();
    let mut passwords = None;
    for [name, value] in pairs {
        if AclPart::from_name(name) == Some(AclPart::DefaultPasswords) {
            passwords = Some(
                Users::read(value, &TABLE.at_level(tx.view().level())).ok_or(ReplyError::SYNTAX)?,
            );
            continue;
        }
        let set = settings.set_at(tx.view().level(), name, value);
        set.unwrap_or_else(|| Err(unknown_setting_error(&String::from_utf8_lossy(name))))?;
    }
    tx.configure(settings);
    if let Some(passwords) = passwords {
        let users = tx.users().clone().with(AclPart::DefaultPasswords, &passwords);
        replace_users(tx, &users);
    }
    Ok(Reply::Ok)
}
