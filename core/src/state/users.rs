//! Changes ACL users, and checks permissions at apply, where they hold whatever the gateway knew when it accepted the request.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::State;
use super::undo::Undo;
use crate::acl::{Asked, Attempt, Changed, Context, DEFAULT, Denial, Denied, User};
use crate::base::cost::EXCESS_MAX;
use crate::base::error::Result;
use crate::entry::{By, Request};
use crate::spec::{CommandSpec, Flags};

/// Denials that are kept of one request: a script may be denied a million times.
const DENIALS_MAX: usize = 16;

impl State {
    /// Adds or replaces the user `name`, or deletes it. No key is touched, so the revision stays.
    pub(crate) fn put_user(&mut self, name: &[u8], user: Option<Arc<User>>) {
        self.mutate(|Self { replicated, pending, .. }| {
            let (before, now) = (replicated.users.get(name).cloned(), user.clone());
            pending.undo.push(Undo::User(replicated.users.put(name, user)));
            pending.changed_users.push(Changed { name: name.to_vec(), before, now });
        });
    }

    /// Takes the users that have changed since the last call.
    pub(crate) fn take_changed_users(&mut self) -> Vec<Changed> {
        core::mem::take(&mut self.pending.changed_users)
    }

    /// The number of denials that are not taken yet.
    pub(crate) const fn denial_count(&self) -> usize {
        self.pending.denials.len()
    }

    /// Takes all denials except the `earlier` oldest.
    pub(crate) fn take_denials(&mut self, earlier: usize) -> Vec<Denial> {
        self.pending.denials.split_off(earlier)
    }

    /// Whether a request carries a password that its user does not accept. Its gateway has checked the password, but may not have
    /// applied the entry that revoked it.
    #[inline]
    pub(crate) fn has_revoked_password(&self, request: &Request<'_>) -> bool {
        request.password.is_some_and(|password| {
            let user = self.users.get(request.by.map_or(DEFAULT, |by| by.user));
            !user.is_some_and(|user| user.accepts(password))
        })
    }

    /// Whether a request has to be looked at: those of an unrestricted `default` do not, nor those of the node itself.
    pub(crate) fn is_guarded(&self, by: Option<By<'_>>) -> bool {
        match by.map(|by| by.user) {
            None | Some(DEFAULT) => !self.users.is_default_free(),
            Some(user) => user != By::NODE_ITSELF.user,
        }
    }

    /// Whether a user may run a command, asked for nothing but the answer.
    pub(crate) fn check(
        &self,
        by: Option<By<'_>>,
        asked: &Asked<'_>,
    ) -> core::result::Result<(), Denied> {
        let user = self.users.get(by.map_or(DEFAULT, |by| by.user));
        let user = user.ok_or(Denied::Command)?;
        self.work().touch(user.excess_work_to_check(asked).min(EXCESS_MAX as usize));
        user.check(asked)
    }

    /// Checks that a command may run, and records a denial for the ACL log.
    pub(crate) fn permit<H>(
        &mut self,
        attempt: Attempt<'_>,
        spec: &CommandSpec<H>,
        argv: &[&[u8]],
    ) -> Result<()> {
        if spec.flags.contains(Flags::UNSUBSCRIBES) {
            return Ok(());
        }
        let asked = &Asked::new(spec, argv);
        let Err(denied) = self.check(attempt.by, asked) else { return Ok(()) };
        let name = attempt.by.map_or(DEFAULT, |by| by.user);
        let Attempt { node, client, context, .. } = attempt;
        if denied.is_logged() && self.pending.denials.len() < DENIALS_MAX {
            let (object, user) = (asked.object(denied), name.to_vec());
            self.pending.denials.push(Denial { node, client, context, denied, object, user });
        }
        Err(match context {
            Context::Toplevel => asked.refusal(name, denied),
            Context::Multi => Asked::refusal_in_exec(denied),
            Context::Lua => asked.refusal_in_script(name, denied),
        })
    }
}
