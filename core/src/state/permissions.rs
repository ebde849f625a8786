//! Permissions at apply, where they hold whatever the gateway knew when it took a request on; and what gateways are told of that: denials
//! for their ACL logs, and changed users whose connections may have to end.

use super::Keyspace;
use super::settings::Settings;
use super::waiters::Source;
use crate::acl::{Asked, Attempt, Context, DEFAULT, Denial, Denied, Users};
use crate::base::cost::EXCESS_MAX;
use crate::base::error::Result;
use crate::commands::TABLE;
use crate::entry::{By, EntryError, Request};
use crate::machine::{Sink, StateMachine};
use crate::spec::{CommandSpec, Flags};

/// Denials that are kept of one request: a script may be denied a million times.
const DENIALS_MAX: usize = 16;

/// What a call inherits from its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin<'a> {
    pub(crate) by: Option<By<'a>>,
    pub(crate) context: Context,
    pub(crate) seed: u64,
    /// Whether this node answers it.
    pub(crate) wanted: bool,
    pub(crate) source: Source,
}

impl<'a> Origin<'a> {
    pub(crate) const fn of(request: &Request<'a>, seed: u64, wanted: bool, source: Source) -> Self {
        Self { by: request.by, context: Context::Toplevel, seed, wanted, source }
    }

    pub(crate) const fn attempt(&self) -> Attempt<'a> {
        Attempt {
            by: self.by,
            node: self.source.node,
            client: self.source.client,
            context: self.context,
        }
    }
}

/// Whether a cluster can begin so.
pub(crate) fn check_first_state(settings: &[u8], users: &[u8]) -> Result<(), EntryError> {
    if !Settings::default().read(settings) {
        return Err(EntryError::Malformed("a setting of another release"));
    }
    Users::read(users, &TABLE)
        .map(drop)
        .ok_or(EntryError::Malformed("an ACL rule of another release"))
}

impl Keyspace {
    /// Whether a request has to be looked at: those of an unrestricted `default` do not, nor those of the node itself.
    pub(crate) fn is_guarded(&self, by: Option<By<'_>>) -> bool {
        match by.map(|by| by.user) {
            None | Some(DEFAULT) => !self.acl.users.is_default_free(),
            Some(user) => user != By::NODE_ITSELF.user,
        }
    }

    /// Whether a user may run a command, asked for nothing but the answer.
    pub(crate) fn check(
        &self,
        by: Option<By<'_>>,
        asked: &Asked<'_>,
    ) -> core::result::Result<(), Denied> {
        let user = self.acl.users.get(by.map_or(DEFAULT, |by| by.user));
        let user = user.ok_or(Denied::Command)?;
        self.work.touch(user.excess_work_to_check(asked).min(EXCESS_MAX as usize));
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
        if denied.is_logged() && self.acl.denials.len() < DENIALS_MAX {
            let (object, user) = (asked.object(denied), name.to_vec());
            self.acl.denials.push(Denial { node, client, context, denied, object, user });
        }
        Err(match context {
            Context::Toplevel => asked.refusal(name, denied),
            Context::Multi => Asked::refusal_in_exec(denied),
            Context::Lua => asked.refusal_in_script(name, denied),
        })
    }
}

impl StateMachine {
    /// Whether a request carries a password that its user does not accept. Its gateway has checked the password, but may not have
    /// applied the entry that revoked it.
    #[inline]
    pub(crate) fn has_revoked_password(&self, request: &Request<'_>) -> bool {
        request.password.is_some_and(|password| {
            let user = self.users().get(request.by.map_or(DEFAULT, |by| by.user));
            !user.is_some_and(|user| user.accepts(password))
        })
    }

    /// Tells gateways what the last request was denied, and which users it has changed.
    pub(crate) fn tell_of_users(&mut self, sink: &mut dyn Sink) {
        for denial in core::mem::take(&mut self.keyspace.acl.denials) {
            let gateway = self.gateways.get(&denial.node);
            let incarnation = gateway.map_or(0, |gateway| gateway.state.incarnation);
            if sink.wants(denial.node, incarnation) {
                sink.denied(&denial);
            }
        }
        for changed in core::mem::take(&mut self.keyspace.acl.changed) {
            sink.user_changed(&changed, self.stamp.time);
        }
    }
}
