//! Deployments with several shards. Each shard has the faults of a single cluster. In addition,
//! shards are cut off from each other, are lost for a while, or have log times an hour apart.

use super::{production, swarm};
use crate::base::rng::SimRng;
use crate::plan::{
    CutDirection, CutFrom, Fault, FaultClass, LAST_SLOT, Plan, PlannedFault, PlannedShard, Target,
    WorkloadKind,
};

const HOUR_MS: i64 = 3_600_000;
/// Without faults, all shards have their slots and their links by this time.
const LINKED_MS: u64 = 3500;

/// Returns a plan with random faults on two or three shards. Odd seeds have full caches.
pub(super) fn swarm(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "shards");
    let sizes: Vec<u64> = (0..rng.between(2, 3)).map(|_| rng.pick(&[1, 3, 3])).collect();
    let mut plan = without_faults(seed, &mut rng, &sizes);
    let header = &mut plan.header;
    if seed % 2 == 1 {
        production::use_full_cache(header);
        header.mix.kinds.retain(|kind| !matches!(kind, WorkloadKind::Feeds | WorkloadKind::Search));
    } else {
        // Uneven ranges change which workloads share a shard.
        let mut first_slot = 0;
        for shard in header.shards.iter_mut().take(sizes.len() - 1) {
            shard.last_slot = rng.between(first_slot, first_slot + 8000) as u16;
            first_slot = u64::from(shard.last_slot) + 1;
        }
        let others =
            WorkloadKind::ALSO_SHARDED.iter().filter(|it| **it != WorkloadKind::LargeEntries);
        header.mix.kinds.extend(others.filter(|_| rng.chance(40)));
    }
    let own = [WorkloadKind::Slots, WorkloadKind::Definitions, WorkloadKind::Messages];
    header.mix.kinds.extend(own.iter().filter(|_| rng.chance(60)));
    let has_wild_clocks = rng.chance(30);
    if has_wild_clocks {
        set_clocks_apart(&mut plan, &mut rng);
    }
    for shard in 0..sizes.len() {
        if rng.chance(65) {
            let is_wild = has_wild_clocks && rng.chance(40);
            let fault_rng = SimRng::new(seed, format!("faults of shard {shard}"));
            swarm::add_faults(&mut plan, shard, is_wild, &mut rng, fault_rng);
        }
    }
    for _ in 0..rng.pick(&[0, 1, 2, 6]) {
        let (shard, at) = (rng.below(sizes.len() as u64) as usize, rng.between(500, 11_000));
        let duration_ms = rng.between(100, 4000);
        if rng.chance(30) {
            lose_shard(&mut plan, shard, at, duration_ms, rng.next_u64());
        } else {
            cut_from_shard(&mut plan, shard, at, duration_ms, &mut rng);
        }
    }
    // A connection storm costs as much time as the rest of a run, and concerns only one node.
    let is_storm = |planned: &PlannedFault| matches!(planned.fault, Fault::Storm { .. });
    let first_storm = plan.faults.iter().find(|it| is_storm(it)).map(|it| it.number);
    plan.faults.retain(|it| !is_storm(it) || Some(it.number) == first_storm);
    plan
}

/// Returns a plan in which one of three shards is lost for longer than a request may take. The
/// others have no faults, so they must neither pause nor lose a message between them.
pub(super) fn loss(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "shard loss");
    let mut plan = without_faults(seed, &mut rng, &[3, 1, 3]);
    plan.header.mix.kinds = all_workloads();
    plan.header.request_timeout_ms = 5000; // no request to the other shards may fail
    lose_shard(&mut plan, seed as usize % 3, LINKED_MS + 2000, 6000, seed / 3);
    plan
}

/// Returns a plan with 16 shards, of which only the configuration shard has more than one node.
pub(super) fn sixteen(seed: u64) -> Plan {
    let (mut rng, mut sizes) = (SimRng::new(seed, "sixteen shards"), [1; 16]);
    sizes[0] = 3;
    let mut plan = without_faults(seed, &mut rng, &sizes);
    plan.header.mix.kinds = all_workloads();
    (plan.header.heal_ms, plan.header.checks_service) = (7000, false);
    plan.add_fault(rng.between(1000, 6000), 500, Fault::Kill { node: Target::Leader });
    for _ in 0..2 {
        let (shard, at) = (rng.below(16) as usize, rng.between(LINKED_MS, 6000));
        lose_shard(&mut plan, shard, at, rng.between(100, 1000), rng.next_u64());
        cut_from_shard(&mut plan, rng.below(16) as usize, at, 1000, &mut rng);
    }
    plan
}

/// Returns a plan whose shards have `sizes` nodes, and equal shares of the slots.
fn without_faults(seed: u64, rng: &mut SimRng, sizes: &[u64]) -> Plan {
    let mut header = super::default_header(seed, rng, sizes.iter().sum());
    let shard = |(count, nodes): (usize, &u64)| {
        let last_slot = ((usize::from(LAST_SLOT) + 1) * count / sizes.len() - 1) as u16;
        PlannedShard { nodes: *nodes, last_slot }
    };
    header.shards = (1..).zip(sizes).map(shard).collect();
    header.checks_service = true;
    Plan { header, faults: Vec::new() }
}

/// Returns the workloads that behave differently with shards. Messages are the most frequent.
fn all_workloads() -> Vec<WorkloadKind> {
    use WorkloadKind::{
        Definitions, FairLocks, Messages, Once, Registers, ReliableQueues, Slots, Transactions,
    };
    let others = [Slots, Definitions, Registers, Transactions, Once, FairLocks, ReliableQueues];
    [&others[..], &[Messages; 3]].concat()
}

/// Sets the clocks of each shard an hour ahead of those of the previous shard, or an hour behind.
/// A new shard takes its log time from these clocks.
fn set_clocks_apart(plan: &mut Plan, rng: &mut SimRng) {
    let (layout, step_ms) = (plan.layout(), rng.pick(&[HOUR_MS, -HOUR_MS]));
    plan.header.class = FaultClass::WildClocks;
    for (id, clock) in (1..).zip(&mut plan.header.clocks) {
        clock.skew_ms += layout.shard_of(id) as i64 * step_ms;
    }
}

/// Makes all nodes of a shard unavailable at once. `variant` selects the fault.
fn lose_shard(plan: &mut Plan, shard: usize, at: u64, duration_ms: u64, variant: u64) {
    for node in plan.layout().nodes(shard).map(Target::Node) {
        let fault = match variant % 4 {
            0 => Fault::Kill { node },
            1 => Fault::PowerCut { node, silent: true },
            2 => Fault::Pause { node },
            _ => {
                Fault::Cut { node, direction: CutDirection::Both, from: CutFrom::All, held: false }
            }
        };
        plan.add_shard_fault(shard, at, duration_ms, fault);
    }
}

/// Cuts all nodes of a shard off from another shard, or only its leader.
fn cut_from_shard(plan: &mut Plan, shard: usize, at: u64, duration_ms: u64, rng: &mut SimRng) {
    let (layout, count) = (plan.layout(), plan.header.shards.len());
    let from = CutFrom::Shard((shard + rng.between(1, count as u64 - 1) as usize) % count);
    let direction = rng.pick(&[CutDirection::Both, CutDirection::Out, CutDirection::In]);
    let (held, all) = (rng.chance(30), layout.nodes(shard).map(Target::Node));
    for node in if rng.chance(30) { vec![Target::Leader] } else { all.collect() } {
        plan.add_shard_fault(shard, at, duration_ms, Fault::Cut { node, direction, from, held });
    }
}
