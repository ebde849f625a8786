//! Starts faults: decides when each is due, resolves its target and applies it. `active_faults.rs`
//! handles lasting effects, and `stops.rs` handles faults that stop a process.

use std::ops::Range;
use std::time::Duration;

use super::World;
use super::active_faults::{ActiveFault, FaultEffect};
use super::build::CLIENTS;
use super::expected_exits::RestoredBackup;
use super::stops::StopKind;
use crate::plan::{
    CutDirection, CutFrom, DiskError, Fault, InjectedBug, PlannedFault, PlannedMemberChange,
    Target, Trigger,
};
use crate::ports::disk::{IoTrigger, OpenFailure, RestoreMode, SharedDiskImage};
use crate::scenario::FORMED_MS;
use crate::trace::{Actor, EventKind};
use crate::workload::controller::ControllerRequest;
use crate::workload::storm::Storm;

/// The downtime of a node whose disk is exchanged.
const RESTART_DELAY: Duration = Duration::from_millis(50);

/// A copy of a node's disk that will replace that disk.
pub(super) struct Backup {
    due: Duration,
    /// The node's position in `World::nodes`.
    index: usize,
    image: SharedDiskImage,
    mode: RestoreMode,
    /// Whether the copy has everything that the node has acknowledged.
    is_current: bool,
}

impl World<'_> {
    /// Starts all faults that are due.
    pub(super) fn start_due_faults(&mut self, now: Duration) {
        self.start_io_triggered_faults(now);
        if !self.pending_faults.iter().any(|planned| self.is_due(planned, now)) {
            return;
        }
        let waiting = std::mem::take(&mut self.pending_faults).into_iter();
        let (due, rest): (Vec<_>, Vec<_>) = waiting.partition(|planned| self.is_due(planned, now));
        self.pending_faults = rest;
        for planned in due {
            let group = &self.groups[planned.shard];
            let cause = match &planned.when {
                Trigger::LeaderElected(_) => group.leader(),
                Trigger::Message { kind, .. } => {
                    group.persistence().last_sender(kind).map(|id| id as usize - 1)
                }
                _ => None,
            };
            self.start_fault(&planned, now, cause);
        }
    }

    fn is_due(&self, planned: &PlannedFault, now: Duration) -> bool {
        let persistence = || self.groups[planned.shard].persistence();
        match &planned.when {
            Trigger::At(ms) => now >= Duration::from_millis(*ms),
            Trigger::After { fault, ms } => {
                let since = self.start_times.get(fault);
                since.is_some_and(|since| now >= *since + Duration::from_millis(*ms))
            }
            Trigger::LeaderElected(nth) => persistence().leaders.len() as u64 >= *nth,
            Trigger::Message { kind, nth } => persistence().sent_so_far(kind) >= *nth,
            Trigger::Move { step, nth } => {
                self.recorder.deployment.borrow().count_of(*step) >= *nth
            }
            Trigger::Io { .. } => false, // handled by `start_io_triggered_faults`
        }
    }

    /// Starts the faults whose I/O trigger has fired, and arms the next I/O trigger of each node.
    fn start_io_triggered_faults(&mut self, now: Duration) {
        for index in 0..self.nodes.len() {
            let Some(node) = self.nodes.get(index) else { return };
            let (id, fired) = (node.id, node.image.lock().take_fired());
            let waits = |planned: &PlannedFault| match &planned.when {
                Trigger::Io { node, .. } => *node == id,
                _ => false,
            };
            if let Some(event) = fired {
                self.note(format!("n{id} reached {event}"));
                if let Some(first) = self.pending_faults.iter().position(waits) {
                    let planned = self.pending_faults.remove(first);
                    self.start_fault(&planned, now, Some(index));
                }
            }
            let next = self.pending_faults.iter().find(|planned| waits(planned));
            if let Some(planned) = next
                && let Trigger::Io { kind, files, nth, moment, .. } = &planned.when
                && let Some(node) = self.nodes.get_mut(index)
                && node.armed != Some(planned.number)
            {
                let (kind, nth, moment) = (*kind, *nth, *moment);
                let trigger = IoTrigger { kind, filter: files.to_filter(), nth, moment };
                node.image.lock().arm(Some(trigger));
                node.armed = Some(planned.number);
            }
        }
    }

    /// Returns the index of the node that a fault's target refers to.
    fn resolve_target(&self, planned: &PlannedFault, cause: Option<usize>) -> usize {
        let group = &self.groups[planned.shard];
        let Range { start: first, end } = group.indexes();
        let leader = || group.leader().unwrap_or(first);
        match planned.fault.target() {
            None => first,
            Some(Target::Node(id)) => (id as usize).saturating_sub(1).min(end - 1),
            Some(Target::Leader) => leader(),
            Some(Target::Follower) => first + (leader() + 1 - first) % (end - first),
            Some(Target::Cause) => cause.unwrap_or(first),
        }
    }

    /// Starts one fault. `cause` is the index of the node that fired its trigger.
    fn start_fault(&mut self, planned: &PlannedFault, now: Duration, cause: Option<usize>) {
        let (number, until) = (planned.number, now + Duration::from_millis(planned.duration_ms));
        self.start_times.insert(number, now);
        self.fault_counters.count(planned.fault.family(), 1);
        let text = planned.description();
        self.event(Actor::World, EventKind::Fault { number, begins: Some(text) });
        if self.bug == Some(InjectedBug::IdleInjector) {
            return;
        }
        let index = self.resolve_target(planned, cause);
        let new_effect =
            |effect: FaultEffect, ms: u64| ActiveFault { number, effect, node: index, ms, until };
        let effects: Vec<ActiveFault> = match &planned.fault {
            Fault::Kill { .. } => return self.stop(index, until, StopKind::Kill),
            Fault::Shutdown { .. } => {
                let downtime = Duration::from_millis(planned.duration_ms);
                return self.request_shutdown(index, now, downtime);
            }
            Fault::PowerCut { silent, .. } => {
                return self.stop(index, until, StopKind::PowerCut { number, silent: *silent });
            }
            Fault::PowerCutAll => return self.cut_all_power(planned, now),
            Fault::Cut { direction, from, held, .. } => {
                let links = self.links(index, *direction, *from).into_iter();
                links.map(|link| new_effect(cut_effect(link, *held), 0)).collect()
            }
            Fault::SlowNetwork { ms, .. } => {
                let links = self.links(index, CutDirection::Out, CutFrom::Peers).into_iter();
                links.map(|link| new_effect(delay_effect(link), *ms)).collect()
            }
            Fault::Pause { .. } | Fault::Suspend { .. } => {
                let is_up = self.nodes.get(index).is_some_and(|node| node.down_until.is_none());
                let mut effect = vec![FaultEffect::Paused(index)];
                if matches!(planned.fault, Fault::Suspend { .. }) {
                    effect.push(FaultEffect::Suspended(index));
                }
                effect.into_iter().filter(|_| is_up).map(|effect| new_effect(effect, 0)).collect()
            }
            Fault::SlowDisk { ms, .. } => vec![new_effect(FaultEffect::SlowDisk(index), *ms)],
            Fault::HungDisk { .. } => vec![new_effect(FaultEffect::HungDisk(index), 0)],
            Fault::SlowLookups { ms, .. } => vec![new_effect(FaultEffect::SlowLookups(index), *ms)],
            Fault::FailingLookups { .. } => vec![new_effect(FaultEffect::FailingLookups(index), 0)],
            Fault::Throttle { ms, .. } => vec![new_effect(FaultEffect::Throttled(index), *ms)],
            Fault::MemoryLimit { bytes, .. } => return self.nodes[index].memory_limit.set(*bytes),
            Fault::DiskFull { free_bytes, .. } => {
                vec![new_effect(FaultEffect::DiskFull(index, *free_bytes), 0)]
            }
            Fault::Streams { scope, impairment, .. } => {
                vec![new_effect(FaultEffect::Streams(index, *scope, *impairment), 0)]
            }
            Fault::ChangeMembership { change } => return self.change_members(*change),
            Fault::Storm { clients, .. } => {
                return self.request_storm(planned, now, index as u64 + 1, *clients);
            }
            Fault::ClockFrozen { .. } => vec![new_effect(FaultEffect::ClockFrozen(index), 0)],
            Fault::ClockRate { ppm, .. } => {
                vec![new_effect(FaultEffect::ClockRate(index, *ppm), 0)]
            }
            Fault::ClockJump { ms, .. } => return self.nodes[index].clock.jump(*ms),
            Fault::DiskError { error, .. } => return self.fail_once(index, *error),
            Fault::Diverge { .. } => return self.corrupt_next_entry(index as u64 + 1),
            Fault::Poison(poison) => return self.poisons.borrow_mut().start(poison, until),
            Fault::Release { next, .. } => return self.nodes[index].next_release.set(*next),
            Fault::EmptyMajority { .. } => return self.detach_other_disks(index, until),
            Fault::Corruption { .. } | Fault::Wipe { .. } | Fault::RestoreBackup { .. } => {
                return self.damage_disk(index, planned, until);
            }
        };
        effects.into_iter().for_each(|new_effect| self.activate_fault(new_effect));
    }

    fn request_storm(&self, planned: &PlannedFault, now: Duration, node: u64, clients: u64) {
        let strict = now >= Duration::from_millis(FORMED_MS)
            && self.plan.faults.iter().all(|other| other.fault.family() == "storm");
        let (duration, number) = (Duration::from_millis(planned.duration_ms), planned.number);
        // The receiver is gone once all clients have finished.
        let _ = self.calls.send(ControllerRequest::Storm(Storm {
            node,
            clients,
            duration,
            number,
            strict,
        }));
    }

    /// Makes the simulated operator request a membership change.
    fn change_members(&mut self, change: PlannedMemberChange) {
        let (added, removed) = change.added_and_removed();
        self.members.extend(added);
        if let Some(id) = removed {
            self.members.remove(&id);
            self.removed_members.insert(id);
        }
        self.changes_requested += 1;
        let _ = self.calls.send(ControllerRequest::ChangeMembership(change)); // the receiver may be gone
    }

    fn cut_all_power(&mut self, planned: &PlannedFault, now: Duration) {
        let number = planned.number;
        let mut rng = self.fault_rng(number, 0);
        for index in self.groups[planned.shard].indexes() {
            let down = Duration::from_millis(rng.between(50, planned.duration_ms.max(50)));
            self.stop(index, now + down, StopKind::PowerCut { number, silent: false });
        }
    }

    fn corrupt_next_entry(&self, node: u64) {
        let mut observations = self.recorder.observations_of(node).borrow_mut();
        let index = observations.highest_index() + 1;
        observations.corruptions.add(node, index);
    }

    fn fail_once(&self, index: usize, error: DiskError) {
        let Some(node) = self.nodes.get(index) else { return };
        let mut image = node.image.lock();
        let faults = &mut image.faults;
        match error {
            DiskError::Sync => faults.sync_fails_once = true,
            DiskError::Write(percent) => faults.write_fails_once = Some(percent),
            DiskError::Read => faults.read_fails_once = true,
            DiskError::Denied => faults.open_fails_once = Some(OpenFailure::Denied),
            DiskError::TooManyFiles => faults.open_fails_once = Some(OpenFailure::TooManyFiles),
        }
    }

    /// Corrupts, wipes or backs up a disk without the node's knowledge. Only the minority of nodes
    /// that the plan marks as corruptible is affected.
    fn damage_disk(&mut self, index: usize, planned: &PlannedFault, until: Duration) {
        let Some(node) = self.nodes.get(index) else { return };
        let (id, image) = (node.id, node.image.clone());
        if !self.plan.header.corruptible.contains(&id) {
            self.note(format!("n{id} is skipped because it is not corruptible"));
            return;
        }
        let mut rng = self.fault_rng(planned.number, id);
        match &planned.fault {
            Fault::Corruption { kind, files, .. } => {
                let done = image.lock().corrupt(*kind, files.to_filter(), &mut rng);
                if let Some(text) = &done {
                    self.damaged.entry(id).or_default().corrupted = true;
                    self.note(format!("n{id}: {text}"));
                }
            }
            Fault::RestoreBackup { mode, .. } => {
                let (image, mode) = (image.copy(), *mode);
                self.backups.push(Backup { due: until, index, image, mode, is_current: false });
            }
            _ => self.wipe_disk(index, until),
        }
    }

    /// Kills a node and empties its disk. The node restarts at `until`.
    fn wipe_disk(&mut self, index: usize, until: Duration) {
        let Some(node) = self.nodes.get(index) else { return };
        let (id, image) = (node.id, node.image.clone());
        self.stop(index, until, StopKind::Kill);
        self.damaged.entry(id).or_default().wiped = true;
        image.lock().wipe();
        self.recorder.observations_of(id).borrow_mut().forget_node(id);
        self.poisons.borrow_mut().lose_record(id);
    }

    /// Restarts all nodes except the one at `kept` with empty disks, and schedules the return of
    /// their original disks.
    fn detach_other_disks(&mut self, kept: usize, until: Duration) {
        let restart = self.sim.elapsed() + RESTART_DELAY;
        for index in (0..self.nodes.len()).filter(|index| *index != kept) {
            self.stop(index, restart, StopKind::Kill);
            let Some(image) = self.nodes.get(index).map(|node| node.image.copy()) else { return };
            let mode = RestoreMode::RolledBack;
            self.backups.push(Backup { due: until, index, image, mode, is_current: true });
            self.wipe_disk(index, restart);
        }
    }

    /// Restores the backups that are due, and schedules a restart of their nodes.
    pub(super) fn restore_due_backups(&mut self, now: Duration) {
        let (due, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.backups).into_iter().partition(|backup| backup.due <= now);
        self.backups = rest;
        for Backup { index, image, mode, is_current, .. } in due {
            self.stop(index, now + RESTART_DELAY, StopKind::Kill);
            let Some(node) = self.nodes.get(index) else { return };
            let id = node.id;
            node.image.restore_from(&image, mode);
            if is_current {
                self.damaged.remove(&id);
            } else {
                let has_origin = image.lock().files().iter().any(|it| it.0 == "origin");
                self.damaged.entry(id).or_default().restored = Some(if has_origin {
                    RestoredBackup::Complete
                } else {
                    RestoredBackup::WithoutOrigin
                });
            }
            self.recorder.observations_of(id).borrow_mut().forget_node(id);
            self.poisons.borrow_mut().lose_record(id);
            self.event(Actor::Node(id), EventKind::Stopped("disk restored from a backup".into()));
        }
    }

    pub(super) fn name(&self, index: usize) -> String {
        self.nodes.get(index).map_or_else(String::new, |node| node.name.clone())
    }

    /// Returns the links that a partition affects, as (from, to) pairs.
    fn links(&self, index: usize, direction: CutDirection, from: CutFrom) -> Vec<(String, String)> {
        let others_in = |all: Range<usize>| all.filter(|at| *at != index).map(|at| self.name(at));
        let peers = || others_in(self.group_of(index as u64 + 1).indexes());
        let clients = || std::iter::once(CLIENTS.to_owned());
        let others: Vec<String> = match from {
            CutFrom::Peers => peers().collect(),
            CutFrom::Clients => clients().collect(),
            CutFrom::All => others_in(0..self.nodes.len()).chain(clients()).collect(),
            CutFrom::Shard(shard) => others_in(self.groups[shard].indexes()).collect(),
            CutFrom::Node(id) => peers().filter(|name| *name == format!("n{id}")).collect(),
        };
        let own_name = self.name(index);
        let mut links = Vec::new();
        for other in others {
            if direction != CutDirection::In {
                links.push((own_name.clone(), other.clone()));
            }
            if direction != CutDirection::Out {
                links.push((other, own_name.clone()));
            }
        }
        links
    }
}

/// Returns the effect that cuts a link, or holds its messages back if `held` is set.
fn cut_effect((one, other): (String, String), held: bool) -> FaultEffect {
    if held { FaultEffect::Held(one, other) } else { FaultEffect::Partition(one, other) }
}

/// Returns the effect that delays a link. It is the same for both directions of the link.
fn delay_effect((one, other): (String, String)) -> FaultEffect {
    if one < other { FaultEffect::Delay(one, other) } else { FaultEffect::Delay(other, one) }
}
