//! Calls the handler of one command, and contains its panics.

use super::reports::gather_deliveries;
use super::{Invocation, Sink};
use crate::acl::DEFAULT;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::Result;
use crate::commands::CALLABLE;
use crate::state::State;
use crate::state::pubsub::Subscriber;
use crate::txn::{Blocking, Sandbox, Txn};

/// The reasons for rolling back a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum AbortReason {
    /// The budget has refused a reservation that the request cannot run without.
    OutOfMemory,
    /// A command panicked.
    Panicked,
    /// A transaction exceeded its instruction budget.
    InstructionLimit,
    /// This shard does not serve the slot of a command.
    NotServed(u16),
}

/// Runs the handler of a command and returns its result. Its changes stay in the undo list
/// until the request ends.
#[inline(always)]
#[allow(clippy::inline_always)] // runs on every write, and its arguments and result are large
pub(super) fn run_handler(
    state: &mut State,
    invocation: Invocation<'_>,
    argv: &[&[u8]],
    sandbox: &mut dyn Sandbox,
    sink: &dyn Sink,
) -> Result<Result<Blocking>, AbortReason> {
    let Invocation { principal, spec, db, seed, source, is_top_level } = invocation;
    let caller = Subscriber { node: source.node, client: source.client };
    let (mut outcome, now) = (None, state.stamp.now());
    let skew = is_injected(Canary::ReplicaDependentSeed).then_some(state.local.counters.requests);
    let seed = seed ^ skew.unwrap_or(0);
    let completed = sandbox.contain(&mut |engine, monitor| {
        let mut txn =
            Txn::new(state, &CALLABLE, db, now, (seed, caller, principal), engine, (monitor, argv));
        outcome = Some(txn.run_blocking(spec, argv, is_top_level));
    });
    if !completed {
        state.assert_can_roll_back();
        return Err(AbortReason::Panicked);
    }
    state.end_command();
    if !state.request.feeds.is_empty() {
        state.request.feeds.attribute(principal.map_or(DEFAULT, |it| it.user));
    }
    gather_deliveries(state, sink);
    Ok(outcome.expect("the sandbox runs the closure exactly once"))
}
