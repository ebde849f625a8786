//! Random faults at random times. Each seed first selects the fault families that it uses, because
//! some bugs appear only when certain faults are absent (swarm testing, Groce et al. 2012). One
//! seed in ten has no faults, and one in ten has exactly one family.

use std::ops::RangeInclusive;

use crate::base::rng::SimRng;
use crate::plan::{
    ClockPlan, CutDirection, CutFrom, DiskError, Fault, FaultClass, FileClass, Impairment, Plan,
    PlannedFault, Target, Trigger,
};
use crate::ports::disk::{DiskCorruption, IoKind, IoPhase, RestoreMode};
use crate::ports::net::StreamScope;

/// The maximum message delay on a slow network.
const SLOW_NETWORK_MS_MAX: u64 = 300;
/// The maximum extra time that a sync takes on a slow disk.
const SLOW_DISK_MS_MAX: u64 = 300;
/// The maximum offset or jump of a wall clock in the `WildClocks` class.
const WILD_MS: u64 = 3_600_000;
/// The number of fault families in reports (`Fault::family`).
#[cfg(test)]
pub(super) const FAMILIES: usize = 36;

/// A family of faults that a seed can enable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultFamily {
    Stop,
    StopAtIo,
    PowerCutAll,
    Partition,
    OneWay,
    Hold,
    LateMessage,
    Flap,
    CutClients,
    SlowNetwork,
    Pause,
    SlowDisk,
    DiskError,
    DiskFull,
    Corruption,
    Streams,
    Storm,
    ClockJump,
    ClockRate,
    ClockFrozen,
    Suspend,
}

impl FaultFamily {
    /// Returns whether the family violates the bounds on clock skew and drift.
    fn needs_wild_clocks(self) -> bool {
        matches!(self, Self::ClockJump | Self::ClockRate | Self::ClockFrozen | Self::Suspend)
    }
}

/// `(family, percent, needs_peers)`. `percent` is the share of seeds that enable the family.
/// `needs_peers` is set if the family requires more than one node.
const FAMILY_WEIGHTS: [(FaultFamily, u64, bool); 21] = [
    (FaultFamily::Stop, 55, false),
    (FaultFamily::StopAtIo, 30, false),
    (FaultFamily::PowerCutAll, 35, false),
    (FaultFamily::Partition, 50, true),
    (FaultFamily::OneWay, 30, true),
    (FaultFamily::Hold, 25, true),
    (FaultFamily::LateMessage, 25, true),
    (FaultFamily::Flap, 20, true),
    (FaultFamily::CutClients, 25, false),
    (FaultFamily::SlowNetwork, 25, true),
    (FaultFamily::Pause, 40, false),
    (FaultFamily::SlowDisk, 40, false),
    (FaultFamily::DiskError, 25, false),
    (FaultFamily::DiskFull, 20, false),
    (FaultFamily::Corruption, 20, true),
    (FaultFamily::Streams, 40, true),
    (FaultFamily::Storm, 15, false),
    // Only in the `WildClocks` class:
    (FaultFamily::ClockJump, 80, false),
    (FaultFamily::ClockRate, 40, false),
    (FaultFamily::ClockFrozen, 30, false),
    (FaultFamily::Suspend, 30, false),
];

/// Returns a plan with random faults and ordinary workloads. Other scenarios start from it too.
pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "swarm");
    let nodes = rng.pick(&[1, 3, 3, 3, 3, 3, 3, 3, 5, 1]);
    let mut plan =
        Plan { header: super::default_header(seed, &mut rng, nodes), faults: Vec::new() };
    let wild = rng.chance(25);
    add_faults(&mut plan, 0, wild, &mut rng, SimRng::new(seed, "faults"));
    plan
}

/// Adds random faults to one Raft group. `rng` selects the families, and `fault_rng` the faults. If
/// `wild` is set, the group's clocks can behave arbitrarily.
pub(super) fn add_faults(
    plan: &mut Plan,
    shard: usize,
    wild: bool,
    rng: &mut SimRng,
    fault_rng: SimRng,
) {
    let nodes = plan.layout().nodes(shard);
    let (header, has_peers) = (&mut plan.header, nodes.start() < nodes.end());
    let (mut families, mut corruptible) = (families(rng, has_peers), Vec::new());
    if wild {
        header.class = FaultClass::WildClocks;
        nodes.clone().for_each(|id| header.clocks[id as usize - 1] = wild_clock(rng));
    } else {
        families.retain(|family| !family.needs_wild_clocks());
    }
    if families.contains(&FaultFamily::Corruption) {
        header.class = header.class.max(FaultClass::StorageCorruption);
        corruptible = minority(rng, &nodes);
        header.corruptible.extend(&corruptible);
    } else if has_peers && rng.chance(30) {
        // Faults on abandoned nodes never heal, and the remaining quorum must make progress.
        header.abandoned.extend(minority(rng, &nodes));
    }
    let mut swarm = SwarmBuilder {
        pace_ms: rng.pick(&[300, 600, 1200, 2500]),
        rng: fault_rng,
        shard,
        nodes,
        corruptible,
        faults: &mut plan.faults,
    };
    let mut at = swarm.rng.between(500, 2500);
    while at < header.heal_ms && !families.is_empty() {
        swarm.add(&families, at);
        at += swarm.rng.between(100, swarm.pace_ms);
    }
}

fn families(rng: &mut SimRng, peers: bool) -> Vec<FaultFamily> {
    let possible = || FAMILY_WEIGHTS.iter().filter(|(_, _, needs_peers)| peers || !needs_peers);
    match rng.below(10) {
        0 => Vec::new(),
        1 => {
            let possible: Vec<FaultFamily> = possible().map(|(family, ..)| *family).collect();
            vec![rng.pick(&possible)]
        }
        _ => possible()
            .filter(|(_, percent, _)| rng.chance(*percent))
            .map(|(family, ..)| *family)
            .collect(),
    }
}

/// Returns a random minority of the nodes.
fn minority(rng: &mut SimRng, ids: &RangeInclusive<u64>) -> Vec<u64> {
    let nodes = ids.end() + 1 - ids.start();
    let count = rng.between(1, (nodes - 1) / 2);
    let first = rng.below(nodes);
    let mut minority: Vec<u64> = (0..count).map(|at| (first + at) % nodes + ids.start()).collect();
    minority.sort_unstable();
    minority
}

fn wild_clock(rng: &mut SimRng) -> ClockPlan {
    ClockPlan {
        skew_ms: rng.below(2 * WILD_MS) as i64 - WILD_MS as i64,
        ..super::bounded_clock(rng)
    }
}

struct SwarmBuilder<'a> {
    rng: SimRng,
    shard: usize,
    /// The ids of the shard's nodes.
    nodes: RangeInclusive<u64>,
    /// The nodes whose disks may be corrupted.
    corruptible: Vec<u64>,
    pace_ms: u64,
    faults: &'a mut Vec<PlannedFault>,
}

impl SwarmBuilder<'_> {
    fn push(&mut self, when: Trigger, duration_ms: u64, fault: Fault) {
        let number = self.faults.len() as u32 + 1;
        self.faults.push(PlannedFault { number, shard: self.shard, when, duration_ms, fault });
    }

    fn random_node(&mut self) -> u64 {
        self.rng.between(*self.nodes.start(), *self.nodes.end())
    }

    fn random_duration(&mut self) -> u64 {
        self.rng.between(50, self.pace_ms * 8 / 5)
    }

    /// Returns a random node, or sometimes the current leader or a follower.
    fn target(&mut self) -> Target {
        match self.rng.below(10) {
            0..2 => Target::Leader,
            2 => Target::Follower,
            _ => Target::Node(self.random_node()),
        }
    }

    fn stop(&mut self, node: Target) -> Fault {
        match self.rng.below(4) {
            0..2 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: false },
            _ => Fault::PowerCut { node, silent: true },
        }
    }

    /// Returns the other side of a partition.
    fn random_cut_from(&mut self) -> CutFrom {
        match self.rng.below(10) {
            0..2 => CutFrom::Node(self.random_node()),
            2..4 => CutFrom::All,
            _ => CutFrom::Peers,
        }
    }

    /// Returns a fault that cuts `node` off from a random set of hosts.
    fn random_cut(&mut self, node: Target, direction: CutDirection, held: bool) -> Fault {
        Fault::Cut { node, direction, from: self.random_cut_from(), held }
    }

    fn add(&mut self, families: &[FaultFamily], at: u64) {
        let (node, duration_ms, when) = (self.target(), self.random_duration(), Trigger::At(at));
        match self.rng.pick(families) {
            FaultFamily::Stop => {
                let graceful = self.rng.chance(20);
                let fault = if graceful { Fault::Shutdown { node } } else { self.stop(node) };
                self.push(when, duration_ms, fault);
            }
            FaultFamily::StopAtIo => self.add_stop_at_io(duration_ms),
            FaultFamily::PowerCutAll => self.push(when, duration_ms, Fault::PowerCutAll),
            FaultFamily::Partition => {
                let cut = self.random_cut(node, CutDirection::Both, false);
                self.push(when, duration_ms, cut);
            }
            FaultFamily::OneWay => {
                let direction = self.rng.pick(&[CutDirection::Out, CutDirection::In]);
                let cut = self.random_cut(node, direction, false);
                self.push(when, duration_ms, cut);
            }
            FaultFamily::Hold => {
                let cut = self.random_cut(node, CutDirection::Both, true);
                self.push(when, duration_ms, cut);
            }
            FaultFamily::LateMessage => self.add_late_message(),
            FaultFamily::Flap => self.add_flapping(node, at),
            FaultFamily::CutClients => {
                let direction =
                    self.rng.pick(&[CutDirection::Both, CutDirection::Out, CutDirection::In]);
                let cut = Fault::Cut { node, direction, from: CutFrom::Clients, held: false };
                self.push(when, duration_ms, cut);
            }
            FaultFamily::SlowNetwork => {
                let ms = self.rng.between(20, SLOW_NETWORK_MS_MAX);
                self.push(when, duration_ms, Fault::SlowNetwork { node, ms });
            }
            FaultFamily::Pause => self.push(when, duration_ms, Fault::Pause { node }),
            FaultFamily::SlowDisk => {
                let ms = self.rng.between(1, SLOW_DISK_MS_MAX);
                self.push(when, duration_ms, Fault::SlowDisk { node, ms });
            }
            FaultFamily::DiskError => {
                let error = self.random_disk_error();
                self.push(when, 0, Fault::DiskError { node, error });
            }
            FaultFamily::DiskFull => {
                let free_bytes = self.rng.pick(&[0, 1000, 20_000]);
                self.push(when, duration_ms, Fault::DiskFull { node, free_bytes });
            }
            FaultFamily::Corruption => self.add_corruption(when, duration_ms),
            FaultFamily::Streams => {
                let scope =
                    self.rng.pick(&[StreamScope::All, StreamScope::Peers, StreamScope::Clients]);
                let impairment = self.random_impairment();
                self.push(when, duration_ms, Fault::Streams { node, scope, impairment });
            }
            FaultFamily::Storm => {
                let clients = self.rng.pick(&[20, 100, 500]);
                self.push(when, duration_ms, Fault::Storm { node, clients });
            }
            FaultFamily::ClockRate => {
                let ppm = self.rng.below(100_000) as i64 - 50_000;
                self.push(when, duration_ms, Fault::ClockRate { node, ppm });
            }
            FaultFamily::ClockFrozen => self.push(when, duration_ms, Fault::ClockFrozen { node }),
            FaultFamily::Suspend => self.push(when, duration_ms, Fault::Suspend { node }),
            FaultFamily::ClockJump => {
                let max = self.rng.pick(&[10, 1000, WILD_MS]);
                let ms = self.rng.below(2 * max) as i64 - max as i64;
                self.push(when, 0, Fault::ClockJump { node, ms });
            }
        }
    }

    /// Delays a message of a random type, and its sender's later messages, by up to several
    /// election timeouts.
    fn add_late_message(&mut self) {
        let (kind, max) = self.rng.pick(&[
            ("MsgTimeoutNow", 2),
            ("MsgRequestVote", 4),
            ("MsgRequestVoteResponse", 4),
            ("MsgRequestPreVoteResponse", 6),
            ("MsgSnapshot", 3),
            ("MsgAppend", 200),
            ("MsgAppendResponse", 200),
            ("MsgHeartbeatResponse", 200),
        ]);
        let nth = self.rng.between(1, max);
        let duration_ms = self.rng.between(100, 5000);
        let (node, direction, from) = (Target::Cause, CutDirection::Out, CutFrom::Peers);
        let when = Trigger::Message { kind: kind.to_owned(), nth };
        self.push(when, duration_ms, Fault::Cut { node, direction, from, held: true });
    }

    /// Stops a node at a random disk operation, and sometimes again during its recovery.
    fn add_stop_at_io(&mut self, duration_ms: u64) {
        let node = self.random_node();
        let kinds =
            [None, None, None, Some(IoKind::Sync), Some(IoKind::Rename), Some(IoKind::Create)];
        let kind = self.rng.pick(&kinds);
        let files = self.rng.pick(&[
            FileClass::Any,
            FileClass::Any,
            FileClass::Segments,
            FileClass::Snapshots,
        ]);
        let rare = kind.is_some_and(|kind| kind != IoKind::Sync) || files == FileClass::Snapshots;
        let nth = self.rng.between(1, if rare { 6 } else { 300 });
        let moment = self.rng.pick(&[IoPhase::Before, IoPhase::During, IoPhase::After]);
        let fault = self.stop(Target::Cause);
        self.push(Trigger::Io { node, kind, files, nth, moment }, duration_ms.min(300), fault);
        if self.rng.chance(30) {
            let nth = self.rng.between(1, 25);
            let fault = self.stop(Target::Cause);
            let when = Trigger::Io { node, kind: None, files: FileClass::Any, nth, moment };
            self.push(when, 100, fault);
        }
    }

    fn random_disk_error(&mut self) -> DiskError {
        match self.rng.below(8) {
            0..3 => DiskError::Sync,
            3..5 => DiskError::Write(self.rng.below(100)),
            5 => DiskError::Read,
            6 => DiskError::Denied,
            _ => DiskError::TooManyFiles,
        }
    }

    fn random_impairment(&mut self) -> Impairment {
        match self.rng.below(8) {
            0 => Impairment::Split(self.rng.pick(&[1, 3, 50, 1000])),
            1 => Impairment::Coalesce(self.rng.between(5, 200)),
            2 => Impairment::Rate(self.rng.pick(&[5_000, 50_000, 500_000])),
            3 => Impairment::ExponentialDelay(self.rng.between(1, 60)),
            4 => Impairment::BimodalDelay(self.rng.between(1, 20)),
            5 => Impairment::Stalled,
            6 => Impairment::Silent,
            _ => Impairment::Reset(self.rng.pick(&[100, 1000, 20_000])),
        }
    }

    fn add_corruption(&mut self, when: Trigger, duration_ms: u64) {
        let fault = self.random_corruption();
        let node = fault.target().unwrap_or(Target::Leader);
        self.push(when, duration_ms, fault);
        // Restart the node, because corruption is detected when the files are read at startup.
        let ms = self.rng.between(1, 500);
        let kill_trigger = Trigger::After { fault: self.faults.len() as u32, ms };
        self.push(kill_trigger, 200, Fault::Kill { node });
    }

    /// Returns a fault that corrupts, wipes or restores the disk of a corruptible node.
    fn random_corruption(&mut self) -> Fault {
        let node = Target::Node(self.rng.pick(&self.corruptible));
        match self.rng.below(10) {
            0..2 => Fault::Wipe { node },
            2..4 => Fault::RestoreBackup { node, mode: RestoreMode::Copied },
            _ => {
                let kind = self.rng.pick(&[
                    DiskCorruption::BitFlip,
                    DiskCorruption::BadSectors,
                    DiskCorruption::ZeroedSector,
                ]);
                let files = self.rng.pick(&[
                    FileClass::Segments,
                    FileClass::Segments,
                    FileClass::Snapshots,
                ]);
                Fault::Corruption { node, kind, files }
            }
        }
    }

    /// Repeatedly partitions and reconnects a node, with a period close to the election timeout.
    fn add_flapping(&mut self, node: Target, at: u64) {
        let (period, times) = (self.rng.pick(&[150, 300, 500, 1000]), self.rng.between(3, 12));
        let direction = self.rng.pick(&[CutDirection::Both, CutDirection::Out, CutDirection::In]);
        for flap in 0..times {
            let when = Trigger::At(at + flap * period);
            let cut = Fault::Cut { node, direction, from: CutFrom::Peers, held: false };
            self.push(when, period / 2, cut);
        }
    }
}
