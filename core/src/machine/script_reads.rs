//! Read-only scripts that run on a single node, against its applied state.
//!
//! They use the same handlers and the same `Txn` as logged scripts. The `Txn` is marked as local,
//! so it rejects every write, uses the node's own script cache, and publishes no notifications.

use alloc::vec::Vec;

use super::StateMachine;
use super::admission::READ_PANICKED;
use super::local_memory::within_read_budget;
use super::reads::ReadContext;
use crate::acl::Denial;
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::CALLABLE;
use crate::entry::Principal;
use crate::script::report::ScriptReport;
use crate::spec::{CommandSpec, Flags};
use crate::state::local::tracking::TrackedKeys;
use crate::state::pubsub::Subscriber;
use crate::state::scripts::has_replicated_script;
use crate::state::{Replicated, State};
use crate::txn::{Handler, Sandbox, Txn, View};

/// A script command that only this node runs.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRead<'a> {
    /// The command's entry in the command table.
    pub spec: &'static CommandSpec<Handler>,
    /// The command's arguments. Their number must match the command's arity.
    pub argv: &'a [&'a [u8]],
    /// The context of the script's calls. Their permissions are those of `principal`.
    pub context: ReadContext<'a>,
    /// The client that sent the command.
    pub caller: Subscriber,
    /// The ACL user and the renamed commands that apply to the script's calls.
    pub principal: Option<Principal<'a>>,
}

/// The result of [`StateMachine::read_script`].
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // matched right after it is returned, never stored
pub enum ScriptReadOutcome {
    /// The script has run.
    Done(FinishedScript),
    /// The script found a key that has expired according to the node's clock, but not yet in log
    /// time. Retry after applying an entry stamped at or after this time.
    AwaitStamp(UnixMillis),
    /// The script was not run, because it is not known to be read-only in the current state. The
    /// command must go through the log.
    MayWrite,
}

/// The reply of a read-only script, with the details that the node must record.
#[derive(Debug)]
pub struct FinishedScript {
    /// The reply.
    pub reply: Reply<'static>,
    /// The script's calls and log lines.
    pub report: ScriptReport,
    /// The keys that the script read, if tracking was requested.
    pub touched: TrackedKeys,
    /// The script's calls that ACL rules denied.
    pub denials: Vec<Denial>,
    /// Whether the script has exhausted its work budget.
    pub is_exhausted: bool,
}

/// Returns whether a logged command is read-only, in which case only the client's node has to run
/// it.
#[inline(always)]
#[allow(clippy::inline_always)] // runs on every write, and usually only tests a flag
pub(super) fn is_logged_read(
    state: &Replicated,
    spec: &CommandSpec<Handler>,
    argv: &[&[u8]],
) -> bool {
    match spec.handler {
        Handler::Script { .. } => is_local_script(state, spec, argv),
        _ => spec.handler.reader(argv).is_some(),
    }
}

/// Returns whether a logged command is an `EVALSHA` or `EVALSHA_RO` of a script that is not in the
/// replicated cache. Such a command either fails or runs a read-only script from the local cache,
/// so only the client's node has to run it. This function returns the same value on every replica.
fn is_local_script(state: &Replicated, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> bool {
    spec.flags.contains(Flags::SCRIPT_BY_SHA)
        // every replica would have to publish the script's `keymiss` events
        && !state.settings().notifies_misses()
        && argv.get(1).is_some_and(|sha| !has_replicated_script(state, sha))
}

impl StateMachine {
    /// Returns whether a command runs a script that is known to be read-only in the current state.
    #[inline]
    pub fn is_read_only_script(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> bool {
        let Handler::Script { is_read_only, .. } = spec.handler else { return false };
        let now = self.state.stamp.now();
        argv.get(1)
            .is_some_and(|name| is_read_only(&View::new(&self.state, 0, now, now.time, 0), name))
    }

    /// Runs a read-only script against the applied state. Does not change the replicated state. The
    /// caller must already have checked that the user may run the command itself.
    pub fn read_script(
        &mut self,
        read: &ScriptRead<'_>,
        sandbox: &mut dyn Sandbox,
    ) -> ScriptReadOutcome {
        if !self.is_read_only_script(read.spec, read.argv) {
            return ScriptReadOutcome::MayWrite;
        }
        let (start, earlier_denials) =
            (self.state.savepoint(), self.state.request.acl.denial_count());
        let earlier_touches = core::mem::take(&mut self.state.local.tracking);
        self.set_key_tracking(read.context.is_tracked);
        let reply =
            execute_local_script(&mut self.state, read, 0, sandbox).unwrap_or_else(Reply::Error);
        let is_exhausted = core::mem::take(&mut self.state.request.is_script_exhausted);
        let touched = core::mem::replace(&mut self.state.local.tracking, earlier_touches).take();
        let report = core::mem::take(&mut self.state.local.script_report);
        if let Some(stamp) = self.state.local.overdue() {
            self.state.rewind(start); // the lookups and denials of this run do not count
            return ScriptReadOutcome::AwaitStamp(stamp);
        }
        let denials = self.state.request.acl.take_denials(earlier_denials);
        ScriptReadOutcome::Done(FinishedScript { reply, report, touched, denials, is_exhausted })
    }
}

/// Runs a script on this replica only. `earlier_bytes` is the memory still held by earlier
/// reads in the same transaction.
pub(super) fn execute_local_script(
    state: &mut State,
    read: &ScriptRead<'_>,
    earlier_bytes: u64,
    sandbox: &mut dyn Sandbox,
) -> Result<Reply<'static>> {
    let ScriptRead { spec, argv, context, caller, principal } = *read;
    let ReadContext { db, clock, seed, bytes_max, .. } = context;
    let now = context.begin(state).now_with_offset();
    within_read_budget(state, bytes_max, earlier_bytes, |state| {
        // Call `end_script` here as well. A panic would skip the call that the script normally
        // makes, and the rest of the transaction would then diverge on this replica.
        let (mark, request) = (state.mark(), state.begin_script());
        let mut reply = Err(READ_PANICKED);
        let completed = sandbox.contain(&mut |engine, monitor| {
            let txn = Txn::new(
                state,
                &CALLABLE,
                db,
                now,
                (seed, caller, principal),
                engine,
                (monitor, argv),
            );
            reply = txn.run_locally(clock, spec, argv);
        });
        if !completed {
            state.assert_can_roll_back();
        }
        debug_assert_eq!(state.mark(), mark, "a read-only script has changed the state");
        state.roll_back(mark);
        state.end_script(request);
        state.local.counters.contained_panics += u64::from(!completed);
        reply
    })
}
