//! Applies the operations of one entry.

use alloc::vec::Vec;

use super::blocking::{cancel_waiters, time_out_waiters, wake_waiters};
use super::jobs::return_jobs_of;
use super::reports::{report_changes, report_users};
use super::{Executor, Sink};
use crate::acl::Users;
use crate::base::canary::{Canary, is_injected};
use crate::base::stamp::Stamp;
use crate::commands::TABLE;
use crate::entry::{EntryError, Op, Request};
use crate::state::departures::Departures;
use crate::state::expire::expire_due;
use crate::state::tables::suspended_clients::end_suspensions;
use crate::state::{State, load};

impl Executor<'_> {
    /// Runs the work that is due at `stamp`, and then each operation with its decoded requests.
    pub(super) fn run(
        mut self,
        stamp: Stamp,
        ops: &[(Op<'_>, Vec<Request<'_>>)],
    ) -> Result<(), EntryError> {
        self.state.request.departures = Departures::of(ops, &self.state.gateways);
        self.state.begin_entry(stamp);
        expire_keys(self.state, stamp, self.sink);
        time_out_waiters(self.state, self.sink);
        wake_waiters(self.state);
        if self.state.tables.used_bytes() > 0 {
            self.expire_rows();
        }
        self.serve_and_deliver(); // an expired key unblocks some waiters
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

/// Deletes the keys and hash fields that have expired as of the start of an entry.
fn expire_keys(state: &mut State, stamp: Stamp, sink: &mut dyn Sink) {
    let now = state.stamp.time.0;
    let due = if is_injected(Canary::KeysExpireByWallTime) { stamp.wall_ms() } else { now };
    let (keys, fields) = expire_due(state, due);
    state.local.counters.expired_keys += keys as u64;
    state.local.counters.expired_fields += fields as u64;
    if state.mark() > 0 {
        state.commit(); // notifications and feed entries
    }
    report_changes(state, sink);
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
        end_suspensions(state, node, None);
        state.raise_revision_to_log_time();
        load::interrupt(state, node, None);
        cancel_waiters(state, node, sink);
        if !is_injected(Canary::SubscriptionsSurviveRestart) {
            // these clients belonged to an earlier incarnation
            state.unsubscribe_node(node);
        }
        if !is_injected(Canary::JobsKeptAfterRestart) {
            return_jobs_of(state, node, None, sink);
        }
    }
}

/// Expires the session of a gateway that has been unreachable for too long, dropping its
/// waiters and subscriptions, and returning its clients' jobs. If the gateway is still running,
/// its sequence numbers stay valid and its pending proposals still apply.
fn retire(state: &mut State, node: u64, incarnation: u64, sink: &mut dyn Sink) {
    if !state.expire_session(node, incarnation) {
        return;
    }
    end_suspensions(state, node, None);
    cancel_waiters(state, node, sink);
    let subscribers = state.unsubscribe_node(node);
    if sink.is_local_gateway(node, incarnation) {
        subscribers.into_iter().for_each(|subscriber| sink.messages_lost(subscriber));
    }
    load::interrupt(state, node, None);
    return_jobs_of(state, node, None, sink);
}
