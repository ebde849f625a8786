//! Checks permissions at apply time, so that the outcome does not depend on the gateway's view of
//! the users when it accepted the request.

use alloc::vec::Vec;

use super::State;
use crate::acl::{AclCaller, AclContext, AclRequest, DEFAULT, Denial, DenialReason, UserChange};
use crate::base::error::Result;
use crate::entry::{Principal, Request};
use crate::spec::{CommandSpec, Flags};

/// The maximum number of denials recorded per request. A script could otherwise cause millions.
const DENIALS_MAX: usize = 16;

/// What the running request has to report to the gateways.
#[derive(Debug, Default)]
pub(crate) struct AclReports {
    denials: Vec<Denial>,
    changed_users: Vec<UserChange>,
}

impl AclReports {
    pub(super) const fn is_empty(&self) -> bool {
        self.denials.is_empty() && self.changed_users.is_empty()
    }

    pub(super) fn add_change(&mut self, change: UserChange) {
        self.changed_users.push(change);
    }

    pub(super) fn undo_change(&mut self) {
        self.changed_users.pop();
    }

    /// Takes the users that have changed since the last call.
    pub(crate) fn take_changed_users(&mut self) -> Vec<UserChange> {
        core::mem::take(&mut self.changed_users)
    }

    /// Returns the number of denials that have not been taken yet.
    pub(crate) const fn denial_count(&self) -> usize {
        self.denials.len()
    }

    /// Takes all denials except the first `earlier`.
    pub(crate) fn take_denials(&mut self, earlier: usize) -> Vec<Denial> {
        self.denials.split_off(earlier)
    }
}

/// Returns whether a request carries a password that is no longer valid for its user. The
/// gateway checked the password, but may not yet have applied the entry that revoked it.
#[inline]
pub(crate) fn has_revoked_password(state: &State, request: &Request<'_>) -> bool {
    request.password.is_some_and(|password| {
        let user = state.users.get(request.principal.map_or(DEFAULT, |principal| principal.user));
        !user.is_some_and(|user| user.accepts(password))
    })
}

/// Returns whether a request needs a permission check. Requests by an unrestricted `default`
/// user or by the node itself do not.
pub(crate) fn needs_acl_check(state: &State, principal: Option<Principal<'_>>) -> bool {
    match principal.map(|principal| principal.user) {
        None | Some(DEFAULT) => !state.users.is_default_unrestricted(),
        Some(user) => user != Principal::INTERNAL.user,
    }
}

/// Checks whether a user may run a command, without recording a denial.
pub(crate) fn check_permission(
    state: &State,
    principal: Option<Principal<'_>>,
    request: &AclRequest<'_>,
) -> core::result::Result<(), DenialReason> {
    let name = principal.map_or(DEFAULT, |principal| principal.user);
    state.work().add_bytes(name.len());
    state.users.get(name).ok_or(DenialReason::Command)?.check_and_charge(request, state.work())
}

/// Checks whether a user may run a command, and records any denial for the ACL log.
pub(crate) fn authorize<H>(
    state: &mut State,
    caller: AclCaller<'_>,
    spec: &CommandSpec<H>,
    argv: &[&[u8]],
) -> Result<()> {
    if spec.flags.contains(Flags::UNSUBSCRIBES) {
        return Ok(());
    }
    let request = &AclRequest::new(spec, argv);
    let Err(reason) = check_permission(state, caller.principal, request) else { return Ok(()) };
    let name = caller.principal.map_or(DEFAULT, |principal| principal.user);
    let AclCaller { node, client, context, .. } = caller;
    if reason.is_logged() && state.request.acl.denials.len() < DENIALS_MAX {
        let (object, user) = (request.object(reason), name.to_vec());
        state.request.acl.denials.push(Denial { node, client, context, reason, object, user });
    }
    Err(match context {
        AclContext::Toplevel => request.error(name, reason),
        AclContext::Multi => AclRequest::error_in_exec(reason),
        AclContext::Lua => request.error_in_script(name, reason),
    })
}
