//! Decides which waiters may be served.
//!
//! An entry can free a lock or add an element before the position at which it records that a
//! waiter's client is gone. Its departures are therefore collected before anything is applied, and
//! their waiters are skipped throughout the entry. The waiters are removed at the recorded
//! position, so a `ONCE` retry that comes earlier can still take one over.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use super::gateways::Gateways;
use super::waiters::RequestSource;
use crate::base::canary::{Canary, is_injected};
use crate::entry::{Op, Proposal, Request, RequestBody};
use crate::types::value::ValueRef;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Departure {
    /// The connection of this client has closed.
    Closed(u64),
    /// The gateway has restarted, or its session has expired.
    SessionEnded,
    Unreachable,
}

/// The departures that one entry records, each with the node id and incarnation of its gateway.
#[derive(Debug, Default)]
pub(crate) struct Departures(BTreeSet<(u64, u64, Departure)>);

impl Departures {
    /// Collects the departures from the operations of an entry, each with its whole batch.
    /// Cancelled requests count too, because a cancellation must not change the results of the
    /// requests before it.
    pub(crate) fn of(ops: &[(Op<'_>, Vec<Request<'_>>)], gateways: &Gateways) -> Self {
        let mut departures = Self::default();
        ops.iter().for_each(|(op, requests)| departures.add(op, requests, gateways));
        departures
    }

    fn add(&mut self, op: &Op<'_>, requests: &[Request<'_>], gateways: &Gateways) {
        match *op {
            Op::Register { node, incarnation, .. } => {
                let registered = gateways.get(node).map(|gateway| gateway.state.incarnation);
                let replaced = registered.filter(|registered| *registered < incarnation);
                self.0.extend(replaced.map(|replaced| (node, replaced, Departure::SessionEnded)));
            }
            Op::Retire { node, incarnation } => {
                self.0.insert((node, incarnation, Departure::SessionEnded));
            }
            Op::Unreachable { node, incarnation, is_unreachable: true } => {
                self.0.insert((node, incarnation, Departure::Unreachable));
            }
            Op::Unreachable { node, incarnation, is_unreachable: false } => {
                self.0.remove(&(node, incarnation, Departure::Unreachable));
            }
            Op::Proposal(Proposal { node, incarnation, .. }) => {
                for request in requests {
                    if let RequestBody::Unblock { client, mode } = request.body
                        && mode.is_disconnect()
                    {
                        self.0.insert((node, incarnation, Departure::Closed(client)));
                    }
                }
            }
            _ => {}
        }
    }

    pub(super) fn forget_session_end(&mut self, node: u64, incarnation: u64) {
        self.0.remove(&(node, incarnation, Departure::SessionEnded));
    }

    fn includes(&self, source: RequestSource) -> bool {
        [Departure::Closed(source.client), Departure::SessionEnded, Departure::Unreachable]
            .into_iter()
            .any(|departure| self.0.contains(&(source.node, source.incarnation, departure)))
            && !is_injected(Canary::DeparturesAppliedLate)
    }
}

/// Returns whether the client of a waiter would get a reply, as far as the log shows.
pub(crate) fn is_waiter_reachable(state: &State, waiter: u64) -> bool {
    state.waiters.get(waiter).is_none_or(|waiter| {
        state.gateways.get(waiter.source.node).is_none_or(|it| it.unreachable_since.is_none())
            && !state.request.departures.includes(waiter.source)
    })
}

/// Returns the waiter that gets the lock at `key` next, among those numbered `from` or higher.
/// While the lock is held, only a waiter with the holder's value can get it: that waiter is
/// another attempt of the same client.
pub(crate) fn next_lock_waiter(state: &State, db: usize, key: &[u8], from: u64) -> Option<u64> {
    let mut waiters = state.waiters.awaiting_absence(db, key, from).peekable();
    waiters.peek()?;
    let held = state.keyspace.live(db, key, state.stamp.time.0).map(|(_, item)| item.record.value);
    let candidates: &mut dyn Iterator<Item = u64> = match held.and_then(ValueRef::as_string) {
        Some(value) => &mut state.waiters.lock_attempts((db, key), value, from),
        None => &mut waiters,
    };
    let has_value = |waiter: u64, holder: ValueRef<'_>| {
        let value = state.waiters.get(waiter).and_then(|waiter| waiter.lock_value());
        value.is_some_and(|value| holder.is_string(value, state.work()))
    };
    let mut eligible = candidates.filter(|waiter| {
        held.is_none_or(|holder| has_value(*waiter, holder)) && is_waiter_reachable(state, *waiter)
    });
    if is_injected(Canary::NewestLockWaiterFirst) { eligible.last() } else { eligible.next() }
}
