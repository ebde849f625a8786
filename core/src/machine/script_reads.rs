//! Read-only scripts that one node runs alone, against its applied state.
//!
//! They use the same handlers and the same `Txn` as logged scripts. The `Txn` is marked as local, which refuses every write, uses the
//! node's own script cache, and publishes no notifications. See `docs/decisions/2026-12-26-read-only-scripts-are-reads.md`.

use alloc::vec::Vec;

use super::StateMachine;
use super::admission::READ_PANICKED;
use crate::acl::Denial;
use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::CALLABLE;
use crate::entry::By;
use crate::script::report::ScriptReport;
use crate::spec::{CommandSpec, Flags};
use crate::state::Replicated;
use crate::state::local::tracking::Touched;
use crate::state::pubsub::Subscriber;
use crate::txn::{Handler, Surroundings, Txn, View};

/// A script command that only this node runs.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRead<'a> {
    /// The command's entry in the table.
    pub spec: &'static CommandSpec<Handler>,
    /// The command's arguments, which fit its arity.
    pub argv: &'a [&'a [u8]],
    /// The selected database.
    pub db: usize,
    /// Log time by the node's estimate.
    pub clock: UnixMillis,
    /// The seed of `math.random` and of commands that choose at random.
    pub seed: u64,
    /// The client that sent the command.
    pub caller: Subscriber,
    /// The ACL user and the renamed commands that apply to the script's calls.
    pub by: Option<By<'a>>,
}

/// The result of [`StateMachine::read_script`].
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // returned and matched at once, never stored
pub enum ScriptReadOutcome {
    /// The script has run.
    Done(FinishedScript),
    /// The script met a key that has expired by the clock, but not yet by the log. Run it again when an entry with this stamp time or a
    /// later one has been applied.
    AwaitStamp(UnixMillis),
    /// Nothing was run, because the script is not known to be read-only in the present state. The command must go through the log.
    MayWrite,
}

/// The reply of a read-only script, and what the node must record about it.
#[derive(Debug)]
pub struct FinishedScript {
    /// The reply.
    pub reply: Reply<'static>,
    /// The script's calls and log lines.
    pub report: ScriptReport,
    /// The keys that the script has read, if they were asked for.
    pub touched: Touched,
    /// The calls that the script's user was denied.
    pub denials: Vec<Denial>,
}

/// Whether a command in the log changes nothing, so that only the client's node has to run it.
#[inline]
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

/// Whether a logged command is an `EVALSHA` or `EVALSHA_RO` of a script that is not in the replicated cache. It then either fails or
/// runs a read-only script from the local cache, so only the client's node has to run it. The answer is the same on every replica.
fn is_local_script(state: &Replicated, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> bool {
    spec.flags.contains(Flags::SCRIPT_BY_SHA)
        && !state.settings().hears_misses() // every replica would have to publish the script's misses
        && argv.get(1).is_some_and(|sha| !state.has_replicated_script(sha))
}

impl StateMachine {
    /// Whether a command runs a script that cannot write, as far as the present state shows.
    #[inline]
    pub fn is_read_only_script(&self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> bool {
        let Handler::Script { is_read_only, .. } = spec.handler else { return false };
        let now = self.state.stamp.now();
        argv.get(1)
            .is_some_and(|name| is_read_only(&View::new(&self.state, 0, now, now.time, 0), name))
    }

    /// Runs a read-only script against the applied state, within the budget of [`Self::limit_reads`]. The replicated state stays as it
    /// is. The caller has checked that the user may run the command itself. With `tracks_keys`, the keys that were read are returned.
    pub fn read_script(
        &mut self,
        read: &ScriptRead<'_>,
        tracks_keys: bool,
        surroundings: &mut dyn Surroundings,
    ) -> ScriptReadOutcome {
        if !self.is_read_only_script(read.spec, read.argv) {
            return ScriptReadOutcome::MayWrite;
        }
        let (start, earlier_denials) = (self.state.savepoint(), self.state.denial_count());
        let earlier_touches = core::mem::take(&mut self.state.local.tracking);
        self.hear_touched(tracks_keys);
        let reply = self.execute_local_script(read, 0, surroundings).unwrap_or_else(Reply::Error);
        let touched = core::mem::replace(&mut self.state.local.tracking, earlier_touches).take();
        let report = core::mem::take(&mut self.state.local.script_report);
        if let Some(stamp) = self.state.local.overdue() {
            self.state.rewind(start); // the lookups and denials of this run do not count
            return ScriptReadOutcome::AwaitStamp(stamp);
        }
        let denials = self.state.take_denials(earlier_denials);
        ScriptReadOutcome::Done(FinishedScript { reply, report, touched, denials })
    }

    /// Runs a script that other replicas do not run. `earlier_bytes` is the memory that earlier reads of its transaction still hold.
    pub(super) fn execute_local_script(
        &mut self,
        read: &ScriptRead<'_>,
        earlier_bytes: u64,
        surroundings: &mut dyn Surroundings,
    ) -> Result<Reply<'static>> {
        let ScriptRead { spec, argv, clock, seed, caller, by, .. } = *read;
        let view = self.view(read.db, clock, seed);
        let (db, now) = (view.db(), view.present());
        self.within_read_budget(earlier_bytes, |machine| {
            let state = &mut machine.state;
            // A panic would skip the script's own `end_script`, and the rest of a transaction would differ on this replica.
            let (mark, request) = (state.mark(), state.begin_script());
            let mut reply = Err(READ_PANICKED);
            let has_ended = surroundings.contain(&mut |engine, monitor| {
                let txn = Txn::new(
                    state,
                    &CALLABLE,
                    db,
                    now,
                    (seed, caller, by),
                    engine,
                    (monitor, argv),
                );
                reply = txn.run_locally(clock, spec, argv);
            });
            if !has_ended {
                state.assert_can_roll_back();
            }
            debug_assert_eq!(state.mark(), mark, "a read-only script has changed the state");
            state.roll_back(mark);
            state.end_script(request);
            machine.statistics.contained_panics += u64::from(!has_ended);
            reply
        })
    }
}
