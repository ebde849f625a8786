//! Serves clients while a script runs past `busy-reply-threshold` (`docs/decisions/2026-12-26-busy-replies.md`).
//!
//! A script blocks the event loop and holds the state machine. At its metering points it calls the [`Monitor`], which reads and writes
//! the clients' sockets directly (`event_loop/connection/busy.rs`) and answers their commands (`responder.rs`). Nothing here can change the
//! state.

mod responder;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::ScriptEngine;
use steadfast_core::txn::{RunningScript, ScriptMonitor, Surroundings};
use steadfast_replication::api::Status;

pub(crate) use responder::Responder;

use crate::client::{Client, Clients};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::lifecycle::Lifecycle;
use crate::replica::sandbox::LuaSurroundings;
use crate::stats::Counter;
use crate::stats::acl_log::AclLog;

/// After serving the sockets, the script runs for at least this long, and for this many times as long as serving them took.
const SCRIPT_SLICE_MIN: Duration = Duration::from_millis(1);
const SCRIPT_SLICE_FACTOR: u32 = 4;

/// The listeners and client connections of a node.
pub(crate) trait Sockets {
    /// Accepts the waiting connections and answers the commands that have arrived. Never blocks.
    fn serve(&self, responder: &mut Responder<'_, '_>);
    /// Starts a task for each connection that `serve` has accepted, and returns their clients.
    fn spawn_accepted(&self) -> Vec<Rc<Client>>;
}

/// Runs scripts, and serves clients during long ones.
pub(crate) struct Scripts {
    sandbox: LuaSurroundings,
    busy: Busy,
}

/// The state of the monitor that outlives a script.
struct Busy {
    node_id: u64,
    /// The replica is borrowed during a script, so this is a handle of its own.
    status: Arc<Status>,
    sockets: Option<Rc<dyn Sockets>>,
    /// Set from the first time that the sockets were served until [`Scripts::end_busy`].
    counts: Option<Counts>,
}

impl Scripts {
    pub(crate) fn new(node_id: u64, status: Arc<Status>) -> Self {
        Self {
            sandbox: LuaSurroundings::new(),
            busy: Busy { node_id, status, sockets: None, counts: None },
        }
    }

    pub(crate) const fn sandbox(&self) -> &LuaSurroundings {
        &self.sandbox
    }

    /// Serves these sockets during long scripts.
    pub(crate) fn serve(&mut self, sockets: Rc<dyn Sockets>) {
        self.busy.sockets = Some(sockets);
    }

    /// The surroundings in which the state machine runs scripts. Call [`Self::end_busy`] after using them.
    pub(crate) const fn monitored<'a>(&'a mut self, node: NodeParts<'a>) -> Monitored<'a> {
        Monitored {
            lua: &mut self.sandbox,
            monitor: Monitor { busy: &mut self.busy, node, timer: None, kill_error: None },
        }
    }

    /// Takes over the connections and the statistics from the time in which scripts blocked the event loop.
    #[inline]
    pub(crate) fn end_busy(&mut self, front: &mut Frontend) {
        if let Some(counts) = self.busy.counts.take() {
            self.take_over(front, counts);
        }
    }

    #[cold]
    fn take_over(&self, front: &mut Frontend, counts: Counts) {
        let sockets = self.busy.sockets.as_ref().expect("only serving sockets produces counts");
        sockets.spawn_accepted().into_iter().for_each(|client| front.clients.insert(client));
        let counters = &mut front.stats.counters;
        counters.add(Counter::ConnectionsReceived, counts.connections);
        counters.add(Counter::ConnectionsRejected, counts.rejected_connections);
        counters.add(Counter::CommandsReceived, counts.commands);
        for ((command, code), count) in counts.errors {
            let error = ReplyError::made(code);
            (0..count).for_each(|_| front.stats.activity.refuse(command, &error));
        }
    }
}

/// Statistics that are added to the node's once the script has released them.
#[derive(Default)]
struct Counts {
    connections: u64,
    rejected_connections: u64,
    commands: u64,
    /// Error replies, by the name of the rejected command and the first word of the error.
    errors: BTreeMap<(Option<&'static str>, Vec<u8>), u64>,
}

/// The parts of the node that are available while a script runs.
pub(crate) struct NodeParts<'a> {
    pub(crate) env: &'a Env,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) clients: &'a Clients,
    pub(crate) acl_log: &'a mut AclLog,
    /// The digest of the ACL users when the event loop last disconnected the clients that had lost their permissions.
    pub(crate) users_digest: u128,
    /// The client whose read-only script runs outside the log; `None` while log entries are applied.
    pub(crate) reading_client: Option<u64>,
}

impl NodeParts<'_> {
    const fn is_killable(&self) -> bool {
        self.reading_client.is_some()
    }
}

/// The Lua engine, with a monitor that serves clients during long scripts.
pub(crate) struct Monitored<'a> {
    lua: &'a mut LuaSurroundings,
    monitor: Monitor<'a>,
}

impl Monitored<'_> {
    /// The error with which a read-only script was killed, if it was.
    pub(crate) fn into_kill_error(self) -> Option<ReplyError> {
        self.monitor.kill_error
    }
}

impl Surroundings for Monitored<'_> {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        self.monitor.timer = None;
        self.lua.contain_with(&mut self.monitor, work)
    }
}

struct Monitor<'a> {
    busy: &'a mut Busy,

    node: NodeParts<'a>,
    /// Starts at the first metering point of a command, so that short scripts do not read the clock.
    timer: Option<Timer>,
    kill_error: Option<ReplyError>,
}

struct Timer {
    started: Duration,
    /// When the sockets are served next; `None` until the threshold has passed.
    next_service: Option<Duration>,
}

impl ScriptMonitor for Monitor<'_> {
    fn poll(&mut self, script: &RunningScript<'_>) -> Result<(), ReplyError> {
        if self.node.is_killable() && self.node.env.process().is_stop_requested() {
            self.kill_error = Some(errors::shutting_down());
        }
        if self.kill_error.is_none() {
            self.serve_if_due(script);
        }
        self.kill_error.clone().map_or(Ok(()), Err)
    }
}

impl Monitor<'_> {
    fn serve_if_due(&mut self, script: &RunningScript<'_>) {
        let (now, threshold) = (self.node.env.now(), self.node.env.config().busy_reply_threshold);
        let timer = self.timer.get_or_insert(Timer { started: now, next_service: None });
        let elapsed = now.saturating_sub(timer.started);
        let is_due = timer.next_service.map_or(elapsed >= threshold, |next| now >= next);
        let Some(sockets) = self.busy.sockets.as_ref().filter(|_| is_due && !threshold.is_zero())
        else {
            return;
        };
        if timer.next_service.is_none() {
            log_slow_script(script, self.node.is_killable(), elapsed);
        }
        let counts = self.busy.counts.get_or_insert_default();
        let mut responder = Responder::new(
            &mut self.node,
            counts,
            *script,
            elapsed,
            (self.busy.node_id, &self.busy.status),
        );
        // A panic that reached the script would roll it back on this replica alone.
        let has_panicked =
            catch_unwind(AssertUnwindSafe(|| sockets.serve(&mut responder))).is_err();
        let has_killed = responder.has_killed();
        let after = self.node.env.now();
        let slice = SCRIPT_SLICE_MIN.max(after.saturating_sub(now) * SCRIPT_SLICE_FACTOR);
        timer.next_service = Some(if has_panicked { Duration::MAX } else { after + slice });
        if has_killed {
            tracing::warn!("a client has killed the script");
            self.kill_error = Some(errors::SCRIPT_KILLED);
        }
    }
}

fn log_slow_script(script: &RunningScript<'_>, is_killable: bool, elapsed: Duration) {
    let remedy = match (is_killable, script.is_function()) {
        (false, _) => "It is in the log and cannot be killed; script-instructions-max will end it",
        (true, true) => "FUNCTION KILL stops it",
        (true, false) => "SCRIPT KILL stops it",
    };
    tracing::warn!(
        "Slow script detected: still in execution after {} milliseconds. This node answers BUSY until the script ends. {remedy}.",
        elapsed.as_millis()
    );
}
