//! Applies [`StartConfig`], which a node sends at startup to apply its flags and config files to the
//! replicated settings and users (`server/src/replica/startup.rs`). The same request stores the
//! node's start record, which the next startup uses to detect changes. A crash therefore cannot
//! leave the settings and the record out of sync.
//!
//! The request is exempt from the memory budget, so that an operator can change a password even
//! when memory is full.

use super::Sink;
use super::control::{StartConfig, StartValue};
use super::reports::{is_local_node, report_users};
use crate::acl::{AclPart, Users, hash_password};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::commands::TABLE;
use crate::level_1;
use crate::shard;
use crate::state::State;
use crate::state::settings::Settings;

/// Returns the settings and the users after these changes, or `None` if any of them is invalid or outdated.
fn changed_values(state: &State, values: &[StartValue]) -> Option<(Settings, Users)> {
    let (mut settings, mut users) = (state.settings().clone(), state.users().clone());
    for StartValue { name, value, expected } in values {
        let part = AclPart::from_name(name.as_bytes());
        if let Some(expected) =
            expected.as_ref().filter(|_| !level_1::ignores_expected_values(state.level))
        {
            let current = match part {
                Some(part) => state.users().encode_part(part),
                None => state.settings().all().find(|(it, _)| it == name)?.1.into_bytes(),
            };
            (hash_password(&current) == **expected).then_some(())?;
        }
        match part {
            Some(part) => {
                users = users.with(part, &Users::read(value, &TABLE.at_level(state.level))?);
            }
            None => settings.set_at(state.level, name.as_bytes(), value)?.ok()?,
        }
    }
    let fits = state.shard().is_none() || users.encoded_bytes() <= shard::USERS_BYTES_MAX;
    fits.then_some((settings, users))
}

/// Applies the values and stores the start record of `node`.
///
/// # Errors
/// A value is invalid, or the cluster no longer has the expected one. Nothing was changed.
pub(super) fn apply_start_config(
    state: &mut State,
    node: u64,
    config: StartConfig,
    sink: &mut dyn Sink,
) -> Result<()> {
    let (settings, users) = changed_values(state, &config.values).ok_or(ReplyError::SYNTAX)?;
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
    if let Some(record) = config.record {
        let is_stored = state.gateways_mut().set_start_record(node, record);
        assert!(is_stored, "requests come only from registered nodes");
    }
    Ok(())
}
