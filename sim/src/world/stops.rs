//! Stops and restarts processes: kills, power cuts, graceful shutdowns, and exits after disk
//! errors.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::expected_exits::{self, RecentDiskError};
use super::flags::REFUSED_MESSAGE;
use super::{LONG_DELAY, NodeHandle, World};
use crate::base::Violation;
use crate::base::fault_counts;
use crate::ports::disk::IoEvent;
use crate::scenario::FORGOTTEN_FLAGS;
use crate::trace::{Actor, EventKind, SharedTrace, record_event_at};

/// The delay before the supervisor restarts a process that exited on its own.
pub(super) const RESTART_AFTER: Duration = Duration::from_millis(300);

/// The restart delay for a removed node. It is long so that the node restarts only occasionally.
const RESTART_REMOVED_AFTER: Duration = Duration::from_secs(3);

/// The time allowed for a graceful shutdown, not counting pauses. It covers an attempt to transfer
/// leadership and closing the log.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// The exit message of a process that exited without an error.
pub(super) const CLEAN_EXIT: &str = "clean exit";

/// The sender for a single shutdown request. `None` before the process first starts, and after the
/// request has been sent.
pub(super) type ShutdownSignal = Rc<RefCell<Option<oneshot::Sender<()>>>>;

/// A graceful shutdown in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingShutdown {
    /// The time of the request, or the end of the last pause.
    since: Duration,
    /// The delay between the exit and the restart.
    downtime: Duration,
}

/// How a process is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopKind {
    /// The process is killed. The machine and its page cache survive.
    Kill,
    /// The machine loses power, and may lose unsynced data. For an odd `number`, only its volume does,
    /// so the next process sees no reboot.
    PowerCut {
        /// The number of the fault.
        number: u32,
        /// Whether the connections vanish without the other side being notified.
        silent: bool,
    },
}

impl NodeHandle {
    /// Returns whether the process cannot exit in time, because it is paused or waits for its disk.
    fn is_delayed(&self) -> bool {
        let disk = self.image.lock().faults;
        self.switch.is_paused() || disk.hangs || disk.sync_delay >= LONG_DELAY
    }
}

impl World<'_> {
    /// Stops a process if it is running. A power cut affects unsynced data even if the process is
    /// already down.
    pub(super) fn stop(&mut self, index: usize, until: Duration, kind: StopKind) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        let was_up = node.down_until.is_none();
        if !was_up && kind == StopKind::Kill {
            return;
        }
        let (id, image) = (node.id, node.image.clone());
        if was_up {
            if let Some(disk) = node.mounted.borrow_mut().take() {
                match kind {
                    // Close the gate first, so that destructors of the dying tasks cannot reach the
                    // disk.
                    StopKind::Kill | StopKind::PowerCut { silent: false, .. } => disk.kill(),
                    StopKind::PowerCut { silent: true, .. } => disk.gate().cut_power(),
                }
            }
            self.sim.crash(node.name.as_str());
            node.exit_message.borrow_mut().take();
            self.clear_pause(index);
            self.check_node_durability(index);
        } else {
            self.fault_counters.count(fault_counts::DOWN_POWER_CUTS, 1);
        }
        if let Some(node) = self.nodes.get_mut(index) {
            node.down_until = Some(until);
            node.shutdown = None;
        }
        let mut description = "is killed".to_owned();
        if let StopKind::PowerCut { number, .. } = kind {
            let mut rng = self.fault_rng(number, id);
            let cause = if number.is_multiple_of(2) {
                self.poisons.borrow_mut().lose_record(id);
                "power"
            } else {
                self.poisons.borrow_mut().lose_unsynced(id);
                "power to its volume"
            };
            let lost = image.lock().power_cut(&mut rng);
            let lossy = lost.sectors + lost.directory_ops > 0;
            self.fault_counters.count(fault_counts::POWER_CUTS_LOSSY, u64::from(lossy));
            self.fault_counters.count(fault_counts::SECTORS_LOST, lost.sectors);
            self.fault_counters.count(fault_counts::DIRECTORY_OPS_LOST, lost.directory_ops);
            let state = if was_up { "" } else { " while it is down" };
            description = format!(
                "loses {cause}{state}: sectors_lost {}, names_lost {}",
                lost.sectors, lost.directory_ops
            );
        }
        self.event(Actor::Node(id), EventKind::Stopped(description));
    }

    /// Asks a running process to shut down. The supervisor restarts it `downtime` after it exits.
    pub(super) fn request_shutdown(&mut self, index: usize, now: Duration, downtime: Duration) {
        let Some(node) = self.nodes.get_mut(index).filter(|node| node.down_until.is_none()) else {
            return;
        };
        let sender = node.shutdown_signal.borrow_mut().take();
        // The send fails if the process has just exited on its own.
        if sender.is_some_and(|sender| sender.send(()).is_ok()) {
            node.shutdown = Some(PendingShutdown { since: now, downtime });
        }
    }

    /// Reports a violation if a requested shutdown takes too long.
    fn check_shutdown_timeout(&mut self, index: usize, now: Duration) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        let (id, is_paused) = (node.id, node.is_delayed());
        let Some(shutdown) = &mut node.shutdown else { return };
        if is_paused {
            shutdown.since = now;
        } else if now > shutdown.since + SHUTDOWN_TIMEOUT {
            let text = format!(
                "n{id} is still running {SHUTDOWN_TIMEOUT:?} after it was asked to shut down"
            );
            self.violations.push(Violation::new("progress", text));
        }
    }

    /// Handles a clean exit after a shutdown request. Returns false for any other exit.
    fn finish_shutdown(&mut self, index: usize, exit_message: &str, now: Duration) -> bool {
        let Some(node) = self.nodes.get_mut(index) else { return false };
        let Some(shutdown) = node.shutdown.take_if(|_| exit_message == CLEAN_EXIT) else {
            return false;
        };
        node.down_until = Some(now + shutdown.downtime);
        let id = node.id;
        self.fault_counters.count(fault_counts::GRACEFUL_SHUTDOWNS, 1);
        self.event(Actor::Node(id), EventKind::Stopped("shut down gracefully".to_owned()));
        self.sim.crash(self.name(index));
        self.check_node_durability(index);
        true
    }

    /// Checks that everything a node acknowledged would survive an immediate power cut.
    pub(super) fn check_node_durability(&mut self, index: usize) {
        let Some(node) = self.nodes.get(index).filter(|node| !self.damaged.contains_key(&node.id))
        else {
            return;
        };
        let group = &self.groups[self.recorder.layout.shard_of(node.id)];
        let observations = group.observations.borrow();
        let applied = observations
            .applied
            .get(&node.id)
            .and_then(|(index, _)| observations.log.get(index).map(|record| (*index, record.term)));
        let persistence = group.persistence();
        self.violations
            .extend(persistence.check(node.id, &node.image, applied, &observations.log).err());
    }

    /// Kills the nodes whose I/O trigger fired after healing, and restarts them immediately. A
    /// trigger can fire that late if its operation was already in progress when the cluster was
    /// healed.
    pub(super) fn kill_fired_nodes(&mut self, now: Duration) {
        for index in 0..self.nodes.len() {
            let fired = self.nodes.get(index).and_then(|node| node.image.lock().take_fired());
            if fired.is_some() {
                self.stop(index, now, StopKind::Kill);
            }
        }
    }

    /// Restarts the nodes whose downtime is over.
    pub(super) fn restart_due_nodes(&mut self, now: Duration) {
        for node in &mut self.nodes {
            if node.down_until.is_some_and(|until| until <= now) {
                node.down_until = None;
                node.disk_error = RecentDiskError::default();
                // An operation that never completed may have consumed the trigger.
                node.armed = node.armed.filter(|_| node.image.lock().is_armed());
                self.sim.bounce(node.name.as_str());
                self.groups.iter().for_each(|group| group.service.reset_connections_to(node.id));
            }
        }
    }

    /// Returns whether the node has not yet reserved the space that lets it start if the disk fills
    /// up.
    fn lacks_reserve(&self, index: usize) -> bool {
        let is_reserve = |(name, bytes): &(String, u64)| name == "reserve" && *bytes > 0;
        self.nodes.get(index).is_none_or(|node| !node.image.lock().files().iter().any(is_reserve))
    }

    /// Traces disk activity and handles processes that have exited. After an expected exit the node
    /// is restarted. Any other exit is a violation.
    pub(super) fn supervise(&mut self, now: Duration) {
        let trace = SharedTrace::clone(&self.recorder.trace);
        for index in 0..self.nodes.len() {
            let Some(node) = self.nodes.get_mut(index) else { return };
            let id = node.id;
            let (errors, events) = {
                let mut image = node.image.lock();
                (image.take_errors(), image.take_events())
            };
            for IoEvent { kind, file, bytes, .. } in
                events.into_iter().filter(|io| io.kind.is_mutating())
            {
                record_event_at(
                    &trace,
                    now,
                    Actor::Node(id),
                    EventKind::Disk { kind: kind.name(), file, bytes },
                );
            }
            node.disk_error.update(now, !errors.is_empty(), node.is_delayed());
            let disk_error = node.disk_error;
            let ended = node.exit_message.borrow_mut().take();
            for text in errors {
                self.fault_counters.count(fault_counts::DISK_ERRORS, 1);
                self.event(Actor::Node(id), EventKind::Note(format!("disk: {text}")));
            }
            let Some(exit_message) = ended else {
                self.check_shutdown_timeout(index, now);
                continue;
            };
            if self.finish_shutdown(index, &exit_message, now) {
                continue;
            }
            self.event(
                Actor::Node(id),
                EventKind::Stopped(format!("exited on its own: {exit_message}")),
            );
            let damage = self.damaged.get(&id).copied();
            let was_removed = !self.members.contains(&id)
                && exit_message.contains(expected_exits::REMOVED_MESSAGE);
            if was_removed {
                self.removed_members.remove(&id);
            }
            if was_removed
                || self.plan.header.scenario == FORGOTTEN_FLAGS
                    && exit_message.contains(REFUSED_MESSAGE)
                || self.poisons.borrow().explains_exit(&exit_message)
                || disk_error.explains_exit(&exit_message, damage, self.lacks_reserve(index))
            {
                self.fault_counters.count(fault_counts::SELF_EXITS, 1);
                self.sim.crash(self.name(index));
                self.check_node_durability(index);
                if let Some(node) = self.nodes.get_mut(index) {
                    let pause = if was_removed { RESTART_REMOVED_AFTER } else { RESTART_AFTER };
                    node.down_until = Some(now + pause);
                    node.last_exit = Some(now);
                    node.shutdown = None; // the disk error ended the process before the shutdown did
                }
            } else {
                let text = format!("n{id} exited unexpectedly: {exit_message}");
                self.violations.push(Violation::new("no-unexpected-exit", text));
            }
        }
    }
}
