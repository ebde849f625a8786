//! CONFIGURE, the request that a node sends at startup to apply its flags and config files to the
//! replicated settings and users (`server/src/replica/startup.rs`). The same request stores the
//! node's start record, which the next startup uses to detect changes. A crash therefore cannot
//! leave the settings and the record out of sync.
//!
//! The request is exempt from the memory budget, so that an operator can change a password even
//! when memory is full.

use alloc::vec::Vec;

use super::Sink;
use super::reports::{is_local_node, report_users};
use crate::acl::{AclPart, Users};
use crate::base::canary::{Canary, is_injected};
use crate::commands::TABLE;
use crate::shard;
use crate::state::State;
use crate::state::settings::Settings;

/// `CONFIGURE record (name value)*`. Each name is a setting or an [`AclPart`]. The value of an ACL
/// part is encoded by [`Users::write`].
pub const CONFIGURE: &[u8] = b"CONFIGURE";
/// Replaces the record in a CONFIGURE request that a node of another shard has sent.
pub const NO_RECORD: &[u8] = b"-";

/// A parsed CONFIGURE request.
#[derive(Debug)]
pub(super) struct StartConfig {
    record: Vec<u8>,
    settings: Settings,
    users: Users,
}

/// Parses the arguments of CONFIGURE. Returns `None` if any of them is invalid.
pub(super) fn parse_start_config(state: &State, arguments: &[&[u8]]) -> Option<StartConfig> {
    let (record, pairs) = arguments.split_first()?;
    let (pairs, []) = pairs.as_chunks::<2>() else { return None };
    let (mut settings, mut users) = (state.settings().clone(), state.users().clone());
    for [name, value] in pairs {
        match AclPart::from_name(name) {
            Some(part) => {
                users = users.with(part, &Users::read(value, &TABLE.at_level(state.level))?);
            }
            None => settings.set(name, value)?.ok()?,
        }
    }
    if state.shard().is_some() && users.encoded_bytes() > shard::USERS_BYTES_MAX {
        return None;
    }
    Some(StartConfig { record: record.to_vec(), settings, users })
}

/// Applies a CONFIGURE request from `node`.
pub(super) fn apply_start_config(
    state: &mut State,
    node: u64,
    config: StartConfig,
    sink: &mut dyn Sink,
) {
    let StartConfig { record, settings, users } = config;

    let is_ignored =
        is_injected(Canary::StartupSettingsNotReplicated) && !is_local_node(state, node, sink);
    if settings != *state.settings() && !is_ignored {
        state.configure(settings);
    }
    for changed in users.changes_since(state.users()) {
        state.put_user(&changed.name, changed.after);
    }
    state.commit();
    report_users(state, sink);
    if state.shard().is_none() || record != NO_RECORD {
        let is_stored = state.gateways_mut().set_start_record(node, record);
        assert!(is_stored, "requests come only from registered nodes");
    }
}
