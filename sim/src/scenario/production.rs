//! The conditions of a production deployment: a full cache, all features in use together, machines
//! that degrade instead of stopping, and clients with default settings. The `swarm` scenario adds
//! them at random to the plans of `swarm.rs`. Each other scenario here has one of them.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use super::swarm;
use crate::base::rng::SimRng;
use crate::check::service::OUTAGE_MAX;
use crate::plan::{CutDirection, Fault, Impairment, Plan, PlanHeader, Target, WorkloadKind};
use crate::ports::net::StreamScope;
use crate::workload::cache::LARGE_MAXMEMORY;

/// A memory limit that leaves three quarters of `LARGE_MAXMEMORY` for data.
const REDUCED_MEMORY_BYTES: u64 = 3 * LARGE_MAXMEMORY;

/// A long fault that leaves all processes running.
#[derive(Debug, Clone, Copy)]
pub(super) enum Degradation {
    HungDisk,
    CutOffNode,
    FailingLookups,
    SlowLookups,
    SlowSyncs,
    Throttling,
}

impl Degradation {
    const ALL: [Self; 6] = [
        Self::HungDisk,
        Self::CutOffNode,
        Self::FailingLookups,
        Self::SlowLookups,
        Self::SlowSyncs,
        Self::Throttling,
    ];

    /// Returns a plan with only this degradation.
    pub(super) fn plan(self, seed: u64) -> Plan {
        let mut plan = full_cluster(seed, 3);
        plan.header.heal_ms = 2 * FORMED_MS;
        self.add_to(&mut plan, &mut SimRng::new(seed, "degradation"));
        plan
    }

    /// Adds the faults, and postpones healing until `check/service.rs` can detect their effects.
    fn add_to(self, plan: &mut Plan, rng: &mut SimRng) {
        // A late start leaves some time in which no other fault interferes.
        let at = rng.between(FORMED_MS, plan.header.heal_ms);
        let node = rng.pick(&[Target::Leader, Target::Follower]);
        let all = (1..=plan.nodes()).map(Target::Node);
        let faults = match self {
            Self::HungDisk => vec![Fault::HungDisk { node }],
            Self::CutOffNode => vec![cut(node, CutDirection::Both)],
            Self::FailingLookups => vec![Fault::FailingLookups { node }],
            Self::SlowLookups => {
                let ms = rng.between(300, 5000);
                all.map(|node| Fault::SlowLookups { node, ms }).collect()
            }
            Self::SlowSyncs => {
                // A new segment takes several syncs, and real segments are rarely full.
                plan.header.segment_bytes = 64 << 10;
                all.map(|node| Fault::SlowDisk { node, ms: rng.between(900, 1100) }).collect()
            }
            Self::Throttling => all.map(|node| Fault::Throttle { node, ms: 75 }).collect(),
        };
        let duration_ms = match self {
            Self::SlowLookups | Self::SlowSyncs => OUTAGE_MAX.as_millis() as u64 + 6000,
            _ => 10_000,
        };
        faults.into_iter().for_each(|fault| plan.add_fault(at, duration_ms, fault));
        // Most degradations matter only when nodes connect or elect a leader.
        let (later, downtime_ms) = (at + rng.between(500, 3000), rng.between(100, 3000));
        match self {
            Self::HungDisk | Self::CutOffNode => {}
            Self::FailingLookups => {
                let (scope, impairment) = (StreamScope::Peers, Impairment::Reset(100));
                plan.add_fault(at, 300, Fault::Streams { node, scope, impairment });
            }
            _ if rng.chance(50) => plan.add_fault(later, downtime_ms, Fault::PowerCutAll),
            _ => plan.add_fault(later, downtime_ms, Fault::Kill { node: Target::Leader }),
        }
        plan.header.heal_ms = plan.header.heal_ms.max(at + duration_ms + 1);
        plan.header.request_timeout_ms = 5000; // longer than a write takes on slow disks
    }
}

/// Returns the plan of the `swarm` scenario. The cache is full in two of three seeds, and one of
/// three has a degradation.
pub(super) fn swarm(seed: u64) -> Plan {
    let (mut plan, mut rng) = (swarm::plan(seed), SimRng::new(seed, "production"));
    let has_faults = !plan.faults.is_empty();
    plan.header.checks_service = true;
    plan.header.backup_ms = rng.chance(30).then(|| rng.between(FORMED_MS, plan.header.heal_ms));
    if rng.chance(67) {
        use_full_cache(&mut plan.header);
        if has_faults && rng.chance(25) {
            let (at, node) =
                (rng.between(FORMED_MS, 9000), Target::Node(rng.between(1, plan.nodes())));
            restart_with_memory(&mut plan, at, node, REDUCED_MEMORY_BYTES);
            if plan.nodes() > 1 {
                // The node may be too small to serve, so the operator corrects the mistake.
                let corrected_at = (at + 4000).min(plan.header.heal_ms - 1);
                restart_with_memory(&mut plan, corrected_at, node, 0);
            }
        }
    } else {
        add_workloads(&mut plan.header, WorkloadKind::EXTRA.iter().filter(|_| rng.chance(25)));
    }
    // The faults of abandoned nodes would be over before a postponed healing.
    if has_faults && plan.header.abandoned.is_empty() && rng.chance(45) {
        if rng.chance(50) {
            plan.faults.truncate(3); // a restart ends most effects of a degradation
        }
        rng.pick(&Degradation::ALL).add_to(&mut plan, &mut rng);
    }
    if rng.chance(25) {
        let timeouts = (1..=plan.nodes()).map(|id| (id, rng.pick(&[200, 300, 600, 900])));
        plan.header.failover_timeouts_ms = timeouts.collect();
    }
    if has_faults && plan.nodes() > 1 && plan.header.abandoned.is_empty() && rng.chance(5) {
        restart_leader_behind_slow_link(&mut plan, rng.between(FORMED_MS, 9000));
    }
    plan
}

/// Restarts the leader while its messages are queued on the slow link of a follower. The new process
/// then connects before the stream of the old one has ended, which independent faults seldom cause.
fn restart_leader_behind_slow_link(plan: &mut Plan, at: u64) {
    let (scope, impairment) = (StreamScope::Peers, Impairment::Rate(5_000));
    plan.add_fault(at, 2000, Fault::Streams { node: Target::Follower, scope, impairment });
    plan.add_fault(at + 800, 20, Fault::Kill { node: Target::Leader });
}

/// Returns a plan in which one node of a full cluster restarts with too little memory. Later,
/// either it gets its memory back, or a second node shrinks too.
pub(super) fn small_node(seed: u64) -> Plan {
    let (mut plan, first) = (full_cluster(seed, 3), 1 + seed / 2 % 3);
    plan.header.heal_ms = 12_000;
    restart_with_memory(&mut plan, 4000, Target::Node(first), REDUCED_MEMORY_BYTES);
    if seed.is_multiple_of(2) {
        restart_with_memory(&mut plan, 8000, Target::Node(first), 0);
    } else {
        restart_with_memory(&mut plan, 8000, Target::Node(1 + first % 3), REDUCED_MEMORY_BYTES);
    }
    plan
}

/// Returns a plan in which the disks of one, two or all three nodes are full for a long time.
pub(super) fn full_members(seed: u64) -> Plan {
    let (mut plan, mut rng) = (full_cluster(seed, 3), SimRng::new(seed, "full-members"));
    (plan.header.heal_ms, plan.header.request_timeout_ms) = (FORMED_MS + 18_000, 5000);
    // With the right size, the node notices the full disk, and then follows the log for seconds.
    plan.header.segment_bytes = (128 << 10) << (seed % 5);
    for offset in 0..[1, 1, 2, 3][seed as usize % 4] {
        let node = Target::Node(1 + (seed + offset) % 3);
        let full = Fault::DiskFull { node, free_bytes: rng.pick(&[0, 3000]) };
        plan.add_fault(FORMED_MS + rng.below(1000), 16_000, full);
    }
    plan
}

/// Restarts a node with a memory limit of `bytes`, or without a limit for 0.
fn restart_with_memory(plan: &mut Plan, at: u64, node: Target, bytes: u64) {
    plan.add_fault(at, 0, Fault::MemoryLimit { node, bytes });
    plan.add_fault(at, 100, Fault::Shutdown { node });
}

/// Returns a plan in which name lookups fail on one node, or are slow on all.
pub(super) fn lookups(seed: u64) -> Plan {
    [Degradation::FailingLookups, Degradation::SlowLookups][seed as usize % 2].plan(seed)
}

/// Returns a plan without faults in which a full cache is backed up.
pub(super) fn full_restore(seed: u64) -> Plan {
    let mut plan = full_cluster(seed, 1);
    (plan.header.backup_ms, plan.header.heal_ms) = (Some(3000), 4000);
    plan
}

/// Returns a plan in which nodes repeatedly suffer `stop` while clients wait for jobs and locks.
pub(super) fn departures(seed: u64, stop: &Fault) -> Plan {
    let mut plan = full_cluster(seed, if seed.is_multiple_of(2) { 1 } else { 3 });
    plan.header.mix.kinds.extend([WorkloadKind::FairLocks, WorkloadKind::ReliableQueues].repeat(8));
    (plan.header.clients, plan.header.mix.long_wait_percent) = (12, 50);
    for at in (FORMED_MS..plan.header.heal_ms).step_by(1500) {
        plan.add_fault(at, 300, stop.clone());
    }
    plan
}

/// Returns a plan without faults that uses all features on a full cache.
fn full_cluster(seed: u64, nodes: u64) -> Plan {
    let mut plan = PlanBuilder::new(seed, "production", nodes).build();
    plan.header.checks_service = true;
    use_full_cache(&mut plan.header);
    plan
}

pub(super) fn use_full_cache(header: &mut PlanHeader) {
    header.maxmemory = LARGE_MAXMEMORY;
    header.snapshot_log_bytes *= 4; // each snapshot is much larger than usual
    // Large values that cannot be evicted would leave no room for the cache. `LargeEntries` has
    // those that can.
    (header.mix.kilobytes, header.mix.large_values) = (false, false);
    header.mix.kinds.retain(|kind| *kind != WorkloadKind::Locks);
    header.mix.kinds.push(WorkloadKind::Locks);
    add_workloads(header, WorkloadKind::EXTRA.iter().chain(&[WorkloadKind::LargeEntries; 3]));
}

fn add_workloads<'a>(header: &mut PlanHeader, kinds: impl Iterator<Item = &'a WorkloadKind>) {
    for kind in kinds {
        header.mix.kinds.push(*kind);
        // The model supports only the RESP2 replies of stream reads and searches.
        header.mix.resp3 &= !matches!(kind, WorkloadKind::Feeds | WorkloadKind::Search);
    }
}
