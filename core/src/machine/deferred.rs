//! The effects of administrative commands that must wait until their request has committed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Sink;
use super::waiters::{end_remote_waiters, end_waiter, waiters_of};
use crate::acl::AclCaller;
use crate::base::reply::Reply;
use crate::entry::UnblockMode;
use crate::spec::local_commands::CLIENT_UNBLOCK;
use crate::state::State;
use crate::state::purge::purge;
use crate::state::users::{authorize, needs_acl_check};
use crate::state::waiters::RequestSource;

/// Effects of a request that the undo list cannot reverse. They are deferred until the request has
/// committed.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// Requests to unblock, by waiter id.
    unblocked: BTreeMap<u64, UnblockMode>,
    /// Users whose connections the other gateways must close.
    disconnected: Vec<Vec<u8>>,
    /// Whether to erase the replies of all `ONCE` sessions.
    purges: bool,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.unblocked.is_empty() && self.disconnected.is_empty() && !self.purges
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Applies CLIENT UNBLOCK if the caller still has permission.
    pub(super) fn unblock_client(
        &mut self,
        state: &mut State,
        caller: AclCaller<'_>,
        source: RequestSource,
        client: u64,
        mode: UnblockMode,
    ) -> Reply<'static> {
        if needs_acl_check(state, caller.principal)
            && let Err(error) = authorize(state, caller, &CLIENT_UNBLOCK, &[b"CLIENT", b"UNBLOCK"])
        {
            return Reply::Error(error);
        }
        let mut was_blocked = false;
        for waiter_id in waiters_of(state, (source.node, source.incarnation), client) {
            was_blocked |= !self.unblocked.contains_key(&waiter_id);
            self.unblocked.entry(waiter_id).or_insert(mode);
        }
        Reply::flag(was_blocked)
    }

    /// Makes the other gateways close the connections of `user`.
    pub(super) fn disconnect_user(&mut self, user: &[u8]) {
        self.disconnected.push(user.to_vec());
    }

    /// Erases deleted data from the state once the request has committed.
    pub(super) const fn purge(&mut self) {
        self.purges = true;
    }

    /// Runs the deferred effects of a committed request from `source`.
    #[cold]
    pub(super) fn run(&mut self, state: &mut State, source: RequestSource, sink: &mut dyn Sink) {
        let Self { unblocked, disconnected, purges } = core::mem::take(self);
        if purges {
            purge(state);
        }
        disconnected.iter().for_each(|user| end_remote_waiters(state, user, source.node, sink));
        if !sink.is_local_gateway(source.node, source.incarnation) {
            disconnected.into_iter().for_each(|user| sink.user_disconnected(user));
        }
        unblocked
            .into_iter()
            .for_each(|(waiter_id, mode)| end_waiter(state, waiter_id, mode, sink));
    }
}
