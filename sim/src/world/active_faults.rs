//! The lasting effects of active faults. Faults can overlap. If several faults have the same
//! effect, the effect lasts until the last of them ends.

use std::time::Duration;

use super::build::CLIENTS;
use super::{Group, World};
use crate::base::rng::random_at;
use crate::plan::Impairment;
use crate::ports::net::{Delay, StreamFaults, StreamScope};
use crate::trace::{Actor, EventKind};

/// The end time of a fault that lasts until the end of the run.
const FOREVER: Duration = Duration::MAX;
/// The default period of a CPU quota on Linux.
const THROTTLE_PERIOD_MS: u64 = 100;

/// The effect of an active fault. Nodes are identified by index, and the ends of a link by host
/// name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FaultEffect {
    /// Messages from the first host to the second are dropped.
    Partition(String, String),
    /// Messages between two hosts are held.
    Held(String, String),
    /// Messages between two hosts are slow.
    Delay(String, String),
    /// A process is paused.
    Paused(usize),
    /// A machine's clocks are stopped.
    Suspended(usize),
    /// A disk is slow.
    SlowDisk(usize),
    /// A disk completes no sync.
    HungDisk(usize),
    /// The name lookups of a node are slow.
    SlowLookups(usize),
    /// The name lookups of a node fail.
    FailingLookups(usize),
    /// A process is paused for a part of each `THROTTLE_PERIOD_MS`.
    Throttled(usize),
    /// A disk has only this many bytes free.
    DiskFull(usize, u64),
    /// The streams of a node are impaired.
    Streams(usize, StreamScope, Impairment),
    /// A wall clock is frozen.
    ClockFrozen(usize),
    /// A clock drifts at this rate, in ppm.
    ClockRate(usize, i64),
}

impl FaultEffect {
    /// Returns whether the effect disturbs the traffic between a node and its clients.
    pub(super) fn affects_clients(&self) -> bool {
        match self {
            Self::Partition(from, to) | Self::Held(from, to) => from == CLIENTS || to == CLIENTS,
            Self::Streams(_, scope, _) => *scope != StreamScope::Peers,
            _ => false,
        }
    }
}

/// One effect of a fault that is in progress.
#[derive(Debug, Clone)]
pub(super) struct ActiveFault {
    /// The number of the fault in the plan.
    pub(super) number: u32,
    pub(super) effect: FaultEffect,
    /// The index of the target node.
    pub(super) node: usize,
    /// The delay of a slow disk, link or lookup, or the pause of a throttled process, in milliseconds.
    pub(super) ms: u64,
    pub(super) until: Duration,
}

/// Returns whether the effect resets streams repeatedly. Such an effect must not become permanent.
/// Heartbeats would still get through, so the leader would not change, but writes of large values
/// would never complete.
fn resets_streams(effect: &FaultEffect) -> bool {
    matches!(effect, FaultEffect::Streams(_, _, Impairment::Reset(_)))
}

impl World<'_> {
    /// Restores due backups, restarts nodes whose downtime is over, and ends expired faults.
    pub(super) fn end_expired_faults(&mut self, now: Duration) {
        self.restore_due_backups(now);
        self.restart_due_nodes(now);
        self.end_faults(|active| active.until <= now);
    }

    /// Ends all faults, except those of abandoned nodes, which become permanent.
    pub(super) fn heal(&mut self) {
        self.pending_faults.clear();
        self.backups.clear();
        let abandoned = self.plan.header.abandoned.clone();
        for node in &mut self.nodes {
            let mut image = node.image.lock();
            image.arm(None);
            image.clear_one_shot_faults();
            if abandoned.contains(&node.id) {
                node.down_until = node.down_until.map(|_| FOREVER);
            } else if node.down_until.is_some() {
                node.down_until = Some(Duration::ZERO);
            }
        }
        let ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
        let is_abandoned = |index: usize| ids.get(index).is_some_and(|id| abandoned.contains(id));
        let leaders: Vec<usize> = self.groups.iter().filter_map(Group::leader).collect();
        let shard_of = |host: &String| {
            let node = self.nodes.iter().find(|node| node.name == *host)?;
            Some(self.recorder.layout.shard_of(node.id))
        };
        self.active_faults.iter_mut().for_each(|active| {
            // A slow leader is not replaced, and the clients could not finish before the deadline.
            let slows_leader =
                matches!(active.effect, FaultEffect::Delay(..)) && leaders.contains(&active.node);
            // Neither is a leader that cannot reach the configuration shard.
            let parts_shards = matches!(
                &active.effect,
                FaultEffect::Partition(one, other) | FaultEffect::Held(one, other)
                    if shard_of(one).zip(shard_of(other)).is_some_and(|(one, other)| one != other)
            );
            let is_permanent = is_abandoned(active.node)
                && !resets_streams(&active.effect)
                && !slows_leader
                && !parts_shards;
            active.until = if is_permanent { FOREVER } else { Duration::ZERO };
        });
        self.end_expired_faults(Duration::ZERO);
        let lost = self.lost_nodes();
        let message = if lost.is_empty() {
            "all nodes are healed".to_owned()
        } else {
            format!("all nodes are healed except {lost:?}")
        };
        self.note(message);
    }

    fn end_faults(&mut self, is_over: impl Fn(&ActiveFault) -> bool) {
        let (expired, rest): (Vec<ActiveFault>, _) =
            std::mem::take(&mut self.active_faults).into_iter().partition(is_over);
        self.active_faults = rest;
        let mut last = None;
        for active in expired {
            self.apply_effect(&active.effect);
            if active.effect.affects_clients() {
                let id = active.node as u64 + 1;
                self.group_of(id).service.reset_connections_to(id);
            }
            let still_active = self.active_faults.iter().any(|other| other.number == active.number);
            if last != Some(active.number) && !still_active {
                self.event(Actor::World, EventKind::Fault { number: active.number, begins: None });
            }
            last = Some(active.number);
        }
    }

    pub(super) fn activate_fault(&mut self, active: ActiveFault) {
        let effect = active.effect.clone();
        self.active_faults.push(active);
        self.apply_effect(&effect);
    }

    /// Applies the most severe active fault with this effect, or restores normal operation if there
    /// is none.
    fn apply_effect(&mut self, effect: &FaultEffect) {
        let now = self.sim.elapsed();
        let same = self.active_faults.iter().filter(|active| active.effect == *effect);
        let worst = same.map(|active| active.ms).max();
        let (is_active, delay) = (worst.is_some(), Duration::from_millis(worst.unwrap_or(0)));
        let node = |index: &usize| self.nodes.get(*index);
        match effect {
            FaultEffect::Partition(from, to) | FaultEffect::Held(from, to) => {
                self.update_link(from, to);
            }
            FaultEffect::Delay(one, other) => {
                let ms = worst.unwrap_or(self.plan.header.latency_ms);
                let latency = Duration::from_millis(ms);
                self.sim.set_link_max_message_latency(one.as_str(), other.as_str(), latency);
            }
            FaultEffect::Paused(index) | FaultEffect::Throttled(index) => self.update_pause(*index),
            FaultEffect::HungDisk(index) => {
                self.nodes[*index].image.lock().faults.hangs = is_active;
            }
            FaultEffect::SlowLookups(index) => self.nodes[*index].conditions.delay_lookups(delay),
            FaultEffect::FailingLookups(at) => self.nodes[*at].conditions.fail_lookups(is_active),
            FaultEffect::Suspended(at) => {
                node(at).into_iter().for_each(|node| node.clock.suspend(is_active, now));
            }
            FaultEffect::ClockFrozen(index) => {
                node(index).into_iter().for_each(|node| node.clock.freeze_wall(is_active, now));
            }
            FaultEffect::ClockRate(index, _) => {
                let mut rates =
                    self.active_faults.iter().filter_map(|active| match active.effect {
                        FaultEffect::ClockRate(other, ppm) if other == *index => Some(ppm),
                        _ => None,
                    });
                let planned_ppm =
                    self.plan.header.clocks.get(*index).map_or(0, |clock| clock.drift_ppm);
                let ppm = rates.next_back().unwrap_or(planned_ppm);
                node(index).into_iter().for_each(|node| node.clock.set_drift(ppm, now));
            }
            FaultEffect::SlowDisk(index) => {
                node(index)
                    .into_iter()
                    .for_each(|node| node.image.lock().faults.sync_delay = delay);
            }
            FaultEffect::DiskFull(index, _) => {
                let left = self.active_faults.iter().filter_map(|active| match active.effect {
                    FaultEffect::DiskFull(other, free_bytes) if other == *index => Some(free_bytes),
                    _ => None,
                });
                let free = left.min();
                let is_chosen =
                    random_at(self.plan.header.seed, "copy-on-write", 0).is_multiple_of(3);
                if let Some(node) = node(index) {
                    let faults = &mut node.image.lock().faults;
                    (faults.free_bytes, faults.copies_on_write) =
                        (free, free.is_some() && is_chosen);
                }
            }
            FaultEffect::Streams(index, ..) => {
                let stream_faults = self.combined_stream_faults(*index);
                node(index).into_iter().for_each(|node| node.conditions.set(stream_faults));
            }
        }
    }

    /// Pauses and resumes the throttled processes.
    pub(super) fn throttle(&self) {
        for active in &self.active_faults {
            if let FaultEffect::Throttled(index) = active.effect {
                self.update_pause(index);
            }
        }
    }

    fn update_pause(&self, index: usize) {
        let is_paused = self.faults_of(index).any(|active| match active.effect {
            FaultEffect::Throttled(_) => {
                // The periods of different machines do not start together.
                let offset = random_at(self.plan.header.seed, "throttle", index as u64);
                offset.wrapping_add(self.sim.elapsed().as_millis() as u64) % THROTTLE_PERIOD_MS
                    < active.ms
            }
            _ => active.effect == FaultEffect::Paused(index),
        });
        self.nodes[index].switch.set(is_paused);
    }

    /// Returns the active faults whose target is the node at `index`.
    pub(super) fn faults_of(&self, index: usize) -> impl Iterator<Item = &ActiveFault> {
        self.active_faults.iter().filter(move |active| active.node == index)
    }

    /// Combines all active stream impairments of a node.
    fn combined_stream_faults(&self, index: usize) -> StreamFaults {
        let mut stream_faults = StreamFaults::default();
        let mut first = true;
        for active in &self.active_faults {
            let FaultEffect::Streams(other, scope, impairment) = active.effect else { continue };
            if other != index {
                continue;
            }
            // If the impairments have different scopes, they all apply to every stream.
            stream_faults.scope =
                if first || stream_faults.scope == scope { scope } else { StreamScope::All };
            first = false;
            match impairment {
                Impairment::Split(bytes) => stream_faults.split = Some(bytes),
                Impairment::Coalesce(ms) => stream_faults.coalesce = Duration::from_millis(ms),
                Impairment::Rate(bytes) => stream_faults.rate = Some(bytes),
                Impairment::ExponentialDelay(ms) => {
                    stream_faults.delay = Delay::Exponential(Duration::from_millis(ms));
                }
                Impairment::BimodalDelay(ms) => {
                    stream_faults.delay = Delay::Bimodal(Duration::from_millis(ms));
                }
                Impairment::Stalled => stream_faults.stalled = true,
                Impairment::Silent => stream_faults.silent = true,
                Impairment::Reset(bytes) => stream_faults.reset_within = Some(bytes),
            }
        }
        stream_faults
    }

    /// Returns whether messages between two hosts are dropped or held in either direction.
    pub(super) fn is_cut(&self, one: &str, other: &str) -> bool {
        self.active_faults.iter().any(|active| match &active.effect {
            FaultEffect::Partition(a, b) | FaultEffect::Held(a, b) => {
                [(one, other), (other, one)].contains(&(a.as_str(), b.as_str()))
            }
            _ => false,
        })
    }

    /// Applies the active faults to the link between two hosts. Each direction can be cut
    /// separately, but holding always affects both directions. Held messages are released before a
    /// cut, since a lossy network may still deliver some packets.
    fn update_link(&mut self, one: &str, other: &str) {
        let is_requested =
            |effect: FaultEffect| self.active_faults.iter().any(|active| active.effect == effect);
        let link = |a: &str, b: &str| FaultEffect::Partition(a.to_owned(), b.to_owned());
        let lost = [is_requested(link(one, other)), is_requested(link(other, one))];
        let is_held =
            |a: &str, b: &str| is_requested(FaultEffect::Held(a.to_owned(), b.to_owned()));
        let should_hold = lost == [false; 2] && (is_held(one, other) || is_held(other, one));
        let pair = (one.min(other).to_owned(), one.max(other).to_owned());
        if should_hold {
            if self.held_links.insert(pair) {
                self.sim.hold(one, other);
            }
            return;
        }
        if self.held_links.remove(&pair) {
            self.sim.release(one, other);
        }
        for ((from, to), lost) in [(one, other), (other, one)].into_iter().zip(lost) {
            if lost {
                self.sim.partition_oneway(from, to);
            } else {
                self.sim.repair_oneway(from, to);
            }
        }
    }

    /// Ends any pause or suspension of a stopped process, so that it can run after the restart.
    pub(super) fn clear_pause(&mut self, index: usize) {
        self.active_faults.retain(|active| {
            active.effect != FaultEffect::Paused(index)
                && active.effect != FaultEffect::Suspended(index)
        });
        self.apply_effect(&FaultEffect::Paused(index));
        self.apply_effect(&FaultEffect::Suspended(index));
    }
}
