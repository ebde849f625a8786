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

/// The CONFIG SET parameter that a gateway uses to announce its client address. It is applied in
/// `machine/internal_commands.rs`.
pub(crate) const ADDRESS_PARAMETER: &[u8] = b"announced";

/// The CONFIG SET parameter that a gateway uses to announce its node's data capacity, in bytes.
/// The bytes may be followed by the ids of the voters, separated by spaces. Without voters, the
/// node is never too small.
pub(crate) const CAPACITY_PARAMETER: &[u8] = b"room-bytes";
/// The parameter with which a node announces whether it can place memory in a file: `yes` or `no`.
pub(crate) const SPILL_PARAMETER: &[u8] = b"can-spill";

static SET: CommandSpec<Handler> = local_commands::CONFIG_SET.with_handler(Handler::Write(set));

/// Returns the command spec if `argv` is the internal CONFIG SET command.
pub(crate) fn resolve(argv: &[&[u8]]) -> Option<&'static CommandSpec<Handler>> {
    let [name, sub, _, _, ..] = argv else { return None };
    let is_set = name.eq_ignore_ascii_case(b"CONFIG") && sub.eq_ignore_ascii_case(b"SET");
    is_set.then_some(&SET)
}

/// Returns whether the internal CONFIG SET in `argv` changes more than its own gateway's record.
pub(crate) fn changes_settings(argv: &[&[u8]]) -> bool {
    argv.iter().skip(2).step_by(2).any(|name| is_setting(name))
}

fn is_setting(name: &[u8]) -> bool {
    ![ADDRESS_PARAMETER, CAPACITY_PARAMETER, SPILL_PARAMETER].contains(&name)
}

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
    for [name, value] in pairs.iter().filter(|[name, _]| is_setting(name)) {
        if AclPart::from_name(name) == Some(AclPart::DefaultPasswords) {
            passwords = Some(
                Users::read(value, &TABLE.at_level(tx.view().level())).ok_or(ReplyError::SYNTAX)?,
            );
            continue;
        }
        let set = settings.set(name, value);
        set.unwrap_or_else(|| Err(unknown_setting_error(&String::from_utf8_lossy(name))))?;
    }
    tx.configure(settings);
    if let Some(passwords) = passwords {
        let users = tx.users().clone().with(AclPart::DefaultPasswords, &passwords);
        replace_users(tx, &users);
    }
    Ok(Reply::Ok)
}
