//! Serves clients while a script runs past `busy-reply-threshold` (`docs/decisions/2026-12-26-busy-replies.md`).
//!
//! A script blocks the event loop and holds the state machine. At its metering points it calls the [`Monitor`], which reads and writes
//! the clients' sockets directly (`event_loop/connection/busy.rs`) and answers their commands (`responder.rs`). Nothing here can change the
//! state.

mod responder;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::ScriptEngine;
use steadfast_core::txn::{RunningScript, ScriptMonitor, Surroundings};
use steadfast_replication::api::Status;
use steadfast_replication::ports::Clock;

pub(crate) use responder::Responder;

use super::Shell;
use crate::client::Client;
use crate::client::budget::Budget;
use crate::config::Config;
use crate::errors;
use crate::ports::Process;
use crate::replica::sandbox::LuaSurroundings;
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

/// The part of this module that outlives a script.
#[derive(Default)]
pub(crate) struct Busy {
    sockets: Option<Rc<dyn Sockets>>,
    /// Set from the first time that the sockets were served until [`Shell::end_busy`].
    counts: Option<Counts>,
}

impl Busy {
    /// Serves these sockets during long scripts.
    pub(crate) fn new(sockets: Rc<dyn Sockets>) -> Self {
        Self { sockets: Some(sockets), counts: None }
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

/// The fields of the shell that are available while a script runs.
pub(crate) struct NodeParts<'a> {
    pub(crate) id: u64,
    pub(crate) config: &'a Config,
    pub(crate) status: &'a Status,
    pub(crate) budget: &'a Rc<Budget>,
    pub(crate) process: &'a dyn Process,
    pub(crate) acl_log: &'a mut AclLog,
    pub(crate) next_client: &'a mut u64,
    pub(crate) client_count: usize,
    pub(crate) is_serving: bool,
    pub(crate) is_closing: bool,
    /// The digest of the ACL users when the shell last disconnected the clients that had lost their permissions.
    pub(crate) users_digest: u128,
    /// The client whose read-only script runs outside the log; `None` while log entries are applied.
    pub(crate) reading_client: Option<u64>,
}

impl NodeParts<'_> {
    const fn is_killable(&self) -> bool {
        self.reading_client.is_some()
    }
}

/// Builds a [`Monitored`] from the fields of a shell. A method could not leave the state machine free to be borrowed.
macro_rules! monitored {
    ($shell:ident, $reading_client:expr) => {
        $crate::event_loop::busy::Monitored::new(
            &mut $shell.surroundings,
            &mut $shell.busy,
            &$shell.clock,
            $crate::event_loop::busy::NodeParts {
                id: $shell.origin.node,
                config: &$shell.config,
                status: &$shell.status,
                budget: &$shell.budget,
                process: &*$shell.process,
                acl_log: &mut $shell.acl_log,
                next_client: &mut $shell.next_client,
                client_count: $shell.clients.len(),
                is_serving: $shell.serving && $shell.importer.is_none(),
                is_closing: $shell.closing,
                users_digest: $shell.machine.users().digest(),
                reading_client: $reading_client,
            },
        )
    };
}
pub(crate) use monitored;

/// Runs scripts, and serves clients during long ones. Call [`Shell::end_busy`] after using it.
pub(crate) struct Monitored<'a, C> {
    lua: &'a mut LuaSurroundings,
    monitor: Monitor<'a, C>,
}

impl<'a, C> Monitored<'a, C> {
    pub(crate) const fn new(
        lua: &'a mut LuaSurroundings,
        busy: &'a mut Busy,
        clock: &'a C,
        node: NodeParts<'a>,
    ) -> Self {
        Self { lua, monitor: Monitor { busy, clock, node, timer: None, kill_error: None } }
    }

    /// The error with which a read-only script was killed, if it was.
    pub(crate) fn into_kill_error(self) -> Option<ReplyError> {
        self.monitor.kill_error
    }
}

impl<C: Clock> Surroundings for Monitored<'_, C> {
    fn contain(
        &mut self,
        work: &mut dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor),
    ) -> bool {
        self.monitor.timer = None;
        self.lua.contain_with(&mut self.monitor, work)
    }
}

struct Monitor<'a, C> {
    busy: &'a mut Busy,
    clock: &'a C,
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

impl<C: Clock> ScriptMonitor for Monitor<'_, C> {
    fn poll(&mut self, script: &RunningScript<'_>) -> Result<(), ReplyError> {
        if self.node.is_killable() && self.node.process.is_stop_requested() {
            self.kill_error = Some(errors::shutting_down());
        }
        if self.kill_error.is_none() {
            self.serve_if_due(script);
        }
        self.kill_error.clone().map_or(Ok(()), Err)
    }
}

impl<C: Clock> Monitor<'_, C> {
    fn serve_if_due(&mut self, script: &RunningScript<'_>) {
        let (now, threshold) = (self.clock.monotonic(), self.node.config.busy_reply_threshold);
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
        let mut responder = Responder::new(&mut self.node, counts, *script, elapsed, self.clock);
        // A panic that reached the script would roll it back on this replica alone.
        let has_panicked =
            catch_unwind(AssertUnwindSafe(|| sockets.serve(&mut responder))).is_err();
        let after = self.clock.monotonic();
        let slice = SCRIPT_SLICE_MIN.max(after.saturating_sub(now) * SCRIPT_SLICE_FACTOR);
        timer.next_service = Some(if has_panicked { Duration::MAX } else { after + slice });
        if responder.has_killed() {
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

impl<C: Clock> Shell<C> {
    /// Takes over the connections and the statistics from the time in which scripts blocked the event loop.
    #[inline]
    pub(crate) fn end_busy(&mut self) {
        if self.busy.counts.is_some() {
            self.take_over_from_monitor();
        }
    }

    #[cold]
    fn take_over_from_monitor(&mut self) {
        let (Some(counts), Some(sockets)) = (self.busy.counts.take(), &self.busy.sockets) else {
            return;
        };
        self.clients.extend(sockets.spawn_accepted().into_iter().map(|client| (client.id, client)));
        self.figures.connections_received += counts.connections;
        self.figures.connections_rejected += counts.rejected_connections;
        self.figures.commands_received += counts.commands;
        for ((command, code), count) in counts.errors {
            let error = ReplyError::made(code);
            (0..count).for_each(|_| self.activity.refuse(command, &error));
        }
    }
}
