//! Applies the operations of one entry.

use alloc::vec::Vec;

use super::departures::{Gone, remove_clients};
use super::reports::report_users;
use super::{Executor, Sink};
use crate::acl::Users;
use crate::base::stamp::Stamp;
use crate::commands::TABLE;
use crate::entry::{EntryError, Op, Request};
use crate::state::State;
use crate::state::departures::Departures;

impl Executor<'_> {
    /// Runs the work that is due at `stamp`, and then each operation with its decoded requests.
    pub(super) fn run(
        mut self,
        stamp: Stamp,
        ops: &[(Op<'_>, Vec<Request<'_>>)],
    ) -> Result<(), EntryError> {
        self.state.request.departures = Departures::of(ops, &self.state.gateways);
        self.state.begin_entry(stamp);
        self.run_due_work(stamp);
        for (op, requests) in ops {
            match *op {
                Op::Bootstrap { cluster_id, hash_key, settings, users } => {
                    bootstrap(self.state, cluster_id, hash_key, settings, users);
                    report_users(self.state, self.sink);
                }
                Op::Register { node, incarnation, announced } => {
                    register(self.state, node, incarnation, announced, self.sink);
                    self.serve_and_deliver();
                }
                Op::Retire { node, incarnation } => {
                    retire(self.state, node, incarnation, self.sink);
                    self.serve_and_deliver();
                }
                Op::Unreachable { node, incarnation, is_unreachable } => {
                    self.set_gateway_unreachable((node, incarnation), is_unreachable);
                }
                Op::Tick => {}
                Op::Cancel(_) => {
                    self.state.local.counters.cancelled_requests +=
                        core::mem::take(self.skipped_requests);
                }
                Op::Skip { after } => self.skip_after = Some(after),
                Op::Level(level) => self.state.raise_level(level),
                Op::Proposal(proposal) => self.proposal(&proposal, requests)?,
            }
        }
        Ok(())
    }
}

/// Initializes the cluster's id, settings and users. Only the first bootstrap with a non-zero
/// id takes effect.
fn bootstrap(
    state: &mut State,
    cluster_id: u128,
    hash_key: [u64; 2],
    settings: &[u8],
    users: &[u8],
) {
    if state.cluster_id == 0 && cluster_id != 0 {
        state.bootstrap(cluster_id, hash_key);
        let mut initial = state.settings().clone();
        initial.read(settings);
        state.configure(initial);
        let users =
            Users::read(users, &TABLE).expect("`check_bootstrap_state` has validated the users");
        users.iter().for_each(|(name, user)| state.put_user(name, Some(user.clone())));
        state.commit();
    }
}

/// Registers a gateway's new incarnation. The highest incarnation of each node id is retained
/// permanently.
fn register(state: &mut State, node: u64, incarnation: u64, announced: &str, sink: &mut dyn Sink) {
    if state.gateways_mut().register(node, incarnation, announced) {
        state.raise_revision_to_log_time();
        remove_clients(state, node, Gone::Process, sink);
    }
}

/// Expires the session of a gateway that has been unreachable for too long, dropping its
/// waiters and subscriptions, and returning its clients' jobs. If the gateway is still running,
/// its sequence numbers stay valid and its pending proposals still apply.
fn retire(state: &mut State, node: u64, incarnation: u64, sink: &mut dyn Sink) {
    if state.expire_session(node, incarnation) {
        remove_clients(state, node, Gone::Session { incarnation }, sink);
    }
}
