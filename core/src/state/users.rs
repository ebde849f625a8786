//! Changes ACL users, and checks permissions at apply time. Because the check happens at apply
//! time, its outcome does not depend on the gateway's view of the users when it accepted the
//! request.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::State;
use super::undo::Undo;
use crate::acl::{
    AclCaller, AclContext, AclRequest, DEFAULT, Denial, DenialReason, User, UserChange,
};
use crate::base::error::Result;
use crate::entry::{Principal, Request};
use crate::spec::{CommandSpec, Flags};

/// The maximum number of denials recorded per request. A script could otherwise cause millions.
const DENIALS_MAX: usize = 16;

impl State {
    /// Adds, replaces or deletes the user `name`. No key is modified, so the revision does not
    /// change.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        // A recorded reply may come from any key that a script could read, so it is kept only while
        // its user keeps all permissions.
        if let Some(before) = self.users.get(name)
            && !user.as_ref().is_some_and(|user| user.keeps_permissions_of(before))
        {
            self.erase_replies_of(name);
        }
        self.mutate(|Self { replicated, pending, .. }| {
            let (before, after) = (replicated.users.get(name).cloned(), user.clone());
            pending.undo.push(Undo::User(replicated.users.put(name, user)));
            pending.changed_users.push(UserChange { name: name.to_vec(), before, after });
        });
    }

    /// Takes the users that have changed since the last call.
    pub(crate) fn take_changed_users(&mut self) -> Vec<UserChange> {
        core::mem::take(&mut self.pending.changed_users)
    }

    /// Returns the number of denials that have not been taken yet.
    pub(crate) const fn denial_count(&self) -> usize {
        self.pending.denials.len()
    }

    /// Takes all denials except the first `earlier`.
    pub(crate) fn take_denials(&mut self, earlier: usize) -> Vec<Denial> {
        self.pending.denials.split_off(earlier)
    }

    /// Returns whether a request carries a password that is no longer valid for its user. The
    /// gateway checked the password, but may not yet have applied the entry that revoked it.
    #[inline]
    pub(crate) fn has_revoked_password(&self, request: &Request<'_>) -> bool {
        request.password.is_some_and(|password| {
            let user =
                self.users.get(request.principal.map_or(DEFAULT, |principal| principal.user));
            !user.is_some_and(|user| user.accepts(password))
        })
    }

    /// Returns whether a request needs a permission check. Requests by an unrestricted `default`
    /// user or by the node itself do not.
    pub(crate) fn needs_acl_check(&self, principal: Option<Principal<'_>>) -> bool {
        match principal.map(|principal| principal.user) {
            None | Some(DEFAULT) => !self.users.is_default_unrestricted(),
            Some(user) => user != Principal::INTERNAL.user,
        }
    }

    /// Checks whether a user may run a command, without recording a denial.
    pub(crate) fn check_permission(
        &self,
        principal: Option<Principal<'_>>,
        request: &AclRequest<'_>,
    ) -> core::result::Result<(), DenialReason> {
        let name = principal.map_or(DEFAULT, |principal| principal.user);
        self.work().add_bytes(name.len());
        self.users.get(name).ok_or(DenialReason::Command)?.check_and_charge(request, self.work())
    }

    /// Checks whether a user may run a command, and records any denial for the ACL log.
    pub(crate) fn authorize<H>(
        &mut self,
        caller: AclCaller<'_>,
        spec: &CommandSpec<H>,
        argv: &[&[u8]],
    ) -> Result<()> {
        if spec.flags.contains(Flags::UNSUBSCRIBES) {
            return Ok(());
        }
        let request = &AclRequest::new(spec, argv);
        let Err(reason) = self.check_permission(caller.principal, request) else { return Ok(()) };
        let name = caller.principal.map_or(DEFAULT, |principal| principal.user);
        let AclCaller { node, client, context, .. } = caller;
        if reason.is_logged() && self.pending.denials.len() < DENIALS_MAX {
            let (object, user) = (request.object(reason), name.to_vec());
            self.pending.denials.push(Denial { node, client, context, reason, object, user });
        }
        Err(match context {
            AclContext::Toplevel => request.error(name, reason),
            AclContext::Multi => AclRequest::error_in_exec(reason),
            AclContext::Lua => request.error_in_script(name, reason),
        })
    }
}
