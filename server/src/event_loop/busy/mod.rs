//! Serves clients while a script runs past `busy-reply-threshold`.
//!
//! A script blocks the event loop and has exclusive access to the state machine. At each metering
//! point it calls the [`BusyMonitor`], which reads and writes the clients' sockets directly
//! (`event_loop/connection/busy.rs`) and answers their commands (`responder.rs`). Nothing in this
//! module can change the state.

mod responder;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::ScriptEngine;
use steadfast_core::txn::{RunningScript, Sandbox, ScriptMonitor};
use steadfast_replication::api::Status;

pub(crate) use responder::Responder;

use crate::client::{Client, Clients};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::lifecycle::Lifecycle;
use crate::replica::sandbox::LuaSandbox;
use crate::stats::Counter;
use crate::stats::acl_log::AclLog;

/// After each pass over the sockets, the script runs for at least `SCRIPT_SLICE_MIN`, and for at
/// least `SCRIPT_SLICE_FACTOR` times the duration of that pass.
const SCRIPT_SLICE_MIN: Duration = Duration::from_millis(1);
const SCRIPT_SLICE_FACTOR: u32 = 4;

/// The listeners and client connections of a node.
pub(crate) trait Sockets {
    /// Accepts pending connections and answers the commands that have arrived. Never blocks.
    fn serve(&self, responder: &mut Responder<'_>);
    /// Starts a task for each connection that `serve` has accepted, and returns their clients.
    fn spawn_accepted(&self) -> Vec<Rc<Client>>;
}

/// Runs scripts, and serves clients during long ones.
pub(crate) struct Scripts {
    sandbox: LuaSandbox,
    busy: BusyState,
}

/// The part of the monitor's state that outlives a script.
struct BusyState {
    /// A separate handle, because the replica is borrowed during a script.
    status: Arc<Status>,
    sockets: Option<Rc<dyn Sockets>>,
    /// Set when the sockets are first served, and cleared by [`Scripts::end_busy`].
    counts: Option<BusyStats>,
}

impl Scripts {
    pub(crate) fn new(status: Arc<Status>) -> Self {
        Self { sandbox: LuaSandbox::new(), busy: BusyState { status, sockets: None, counts: None } }
    }

    pub(crate) const fn sandbox(&self) -> &LuaSandbox {
        &self.sandbox
    }

    /// Sets the sockets to serve during long-running scripts.
    pub(crate) fn set_sockets(&mut self, sockets: Rc<dyn Sockets>) {
        self.busy.sockets = Some(sockets);
    }

    /// Returns the sandbox in which the state machine runs scripts. Call [`Self::end_busy`] after
    /// using it.
    pub(crate) const fn monitored<'a>(&'a mut self, node: NodeParts<'a>) -> MonitoredSandbox<'a> {
        MonitoredSandbox {
            lua: &mut self.sandbox,
            monitor: BusyMonitor { busy: &mut self.busy, node, timer: None, kill_error: None },
        }
    }

    /// Registers the connections and merges the statistics that were collected while scripts
    /// blocked the event loop.
    #[inline]
    pub(crate) fn end_busy(&mut self, front: &mut Frontend) {
        if let Some(counts) = self.busy.counts.take() {
            self.merge_busy_state(front, counts);
        }
    }

    #[cold]
    fn merge_busy_state(&self, front: &mut Frontend, counts: BusyStats) {
        let sockets =
            self.busy.sockets.as_ref().expect("the sockets are set if there are busy statistics");
        sockets.spawn_accepted().into_iter().for_each(|client| front.clients.insert(client));
        let counters = &mut front.stats.counters;
        counters.add(Counter::ConnectionsReceived, counts.connections);
        counters.add(Counter::ConnectionsRejected, counts.rejected_connections);
        counters.add(Counter::CommandsReceived, counts.commands);
        for ((command, code), count) in counts.errors {
            let error = ReplyError::new(code);
            (0..count).for_each(|_| front.stats.activity.record_rejection(command, &error));
        }
    }
}

/// Statistics collected during a script. They are added to the node's statistics when the script
/// ends.
#[derive(Default)]
struct BusyStats {
    connections: u64,
    rejected_connections: u64,
    commands: u64,
    /// The number of error replies, keyed by `(command name, error code)`.
    errors: BTreeMap<(Option<&'static str>, Vec<u8>), u64>,
}

/// The parts of the node that are available while a script runs.
#[derive(Clone, Copy)]
pub(crate) struct NodeParts<'a> {
    pub(crate) env: &'a Env,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) clients: &'a Clients,
    pub(crate) acl_log: &'a RefCell<AclLog>,
    /// The digest of the ACL users as of the event loop's last check for clients that had lost
    /// their permissions.
    pub(crate) users_digest: u128,
    /// The client whose read-only script is running outside the log. `None` while log entries are
    /// being applied.
    pub(crate) reading_client: Option<u64>,
}

impl NodeParts<'_> {
    const fn is_killable(self) -> bool {
        self.reading_client.is_some()
    }
}

/// The Lua engine, with a monitor that serves clients during long scripts.
pub(crate) struct MonitoredSandbox<'a> {
    lua: &'a mut LuaSandbox,
    monitor: BusyMonitor<'a>,
}

impl MonitoredSandbox<'_> {
    /// Returns the error for a read-only script that was killed, or `None` if it was not killed.
    pub(crate) fn into_kill_error(self) -> Option<ReplyError> {
        self.monitor.kill_error
    }
}

impl Sandbox for MonitoredSandbox<'_> {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        self.monitor.timer = None;
        self.lua.contain_with(&mut self.monitor, work)
    }
}

struct BusyMonitor<'a> {
    busy: &'a mut BusyState,
    node: NodeParts<'a>,
    /// Started at a command's first metering point, so that short scripts do not read the clock.
    timer: Option<ScriptTimer>,
    kill_error: Option<ReplyError>,
}

struct ScriptTimer {
    started: Duration,
    /// The time of the next pass over the sockets. `None` until the script has exceeded the
    /// threshold.
    next_service: Option<Duration>,
}

impl ScriptMonitor for BusyMonitor<'_> {
    fn poll(&mut self, script: &RunningScript<'_>) -> Result<(), ReplyError> {
        if self.node.is_killable() && self.node.env.process().is_stop_requested() {
            self.kill_error = Some(errors::SCRIPT_KILLED);
        }
        if self.kill_error.is_none() {
            self.serve_if_due(script);
        }
        self.kill_error.clone().map_or(Ok(()), Err)
    }
}

impl BusyMonitor<'_> {
    fn serve_if_due(&mut self, script: &RunningScript<'_>) {
        let Some(threshold) = self.node.env.config().busy_reply_threshold else { return };
        let now = self.node.env.now();
        let timer = self.timer.get_or_insert(ScriptTimer { started: now, next_service: None });
        let elapsed = now.saturating_sub(timer.started);
        let is_due = timer.next_service.map_or(elapsed >= threshold, |next| now >= next);
        let Some(sockets) = self.busy.sockets.as_ref().filter(|_| is_due) else {
            return;
        };
        if timer.next_service.is_none() {
            log_slow_script(script, self.node.is_killable(), elapsed);
        }
        let counts = self.busy.counts.get_or_insert_default();
        let mut responder = Responder::new(self.node, &self.busy.status, counts, *script, elapsed);
        // If a panic propagated into the script, the script would be rolled back on this replica
        // only.
        let has_panicked =
            catch_unwind(AssertUnwindSafe(|| sockets.serve(&mut responder))).is_err();
        let has_killed = responder.has_killed();
        let after = self.node.env.now();
        let slice = SCRIPT_SLICE_MIN.max(after.saturating_sub(now) * SCRIPT_SLICE_FACTOR);
        timer.next_service = Some(if has_panicked { Duration::MAX } else { after + slice });
        if has_killed {
            tracing::warn!("the script was killed by a client");
            self.kill_error = Some(errors::SCRIPT_KILLED);
        }
    }
}

fn log_slow_script(script: &RunningScript<'_>, is_killable: bool, elapsed: Duration) {
    let remedy = match (is_killable, script.is_function()) {
        (false, _) => "It is in the log and cannot be killed; it stops at script-instructions-max",
        (true, true) => "FUNCTION KILL stops it",
        (true, false) => "SCRIPT KILL stops it",
    };
    tracing::warn!(
        "Slow script detected: still in execution after {} milliseconds. This node answers BUSY until the script ends. {remedy}.",
        elapsed.as_millis()
    );
}
