//! Deployments with several shards. Each shard has the faults of a single cluster. In addition,
//! shards are cut off from each other, are lost for a while, or have log times an hour apart. In
//! some scenarios, slots move.

use super::{production, swarm};
use crate::base::rng::SimRng;
use crate::plan::{
    Copies, CutDirection, CutFrom, Fault, FaultClass, LAST_SLOT, MoveStep, Plan, PlanHeader,
    PlannedFault, PlannedRecovery, PlannedShard, Remedy, Target, Trigger, WorkloadKind,
};

/// The workloads that need a plan of their own.
const NOT_MIXED: [WorkloadKind; 2] = [WorkloadKind::LargeEntries, WorkloadKind::Deliveries];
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
        use_full_cache(header);
    } else {
        // Uneven ranges change which workloads share a shard.
        let mut first_slot = 0;
        for shard in header.shards.iter_mut().take(sizes.len() - 1) {
            shard.last_slot = rng.between(first_slot, first_slot + 8000) as u16;
            first_slot = u64::from(shard.last_slot) + 1;
        }
        let others = WorkloadKind::ALSO_SHARDED.iter().filter(|it| !NOT_MIXED.contains(it));
        header.mix.kinds.extend(others.filter(|_| rng.chance(40)));
    }
    let own = [WorkloadKind::Slots, WorkloadKind::Definitions, WorkloadKind::Messages];
    header.mix.kinds.extend(own.iter().filter(|_| rng.chance(60)));
    let has_wild_clocks = rng.chance(30);
    add_random_faults(&mut plan, &mut rng, has_wild_clocks, 65);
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

/// Returns a plan in which slots keep moving between two shards, and often a third that is added and
/// removed. Odd seeds have full caches, half of the seeds have searches, and every eighth has flushes.
pub(super) fn moves(seed: u64) -> Plan {
    use WorkloadKind::{Definitions, Expiry, Fields, Queues, ShardFlushes, Slots};
    let mut rng = SimRng::new(seed, "moving slots");
    let sizes = rng.pick(&[[1, 1], [1, 3], [3, 1], [3, 3]]);
    let mut plan = with_moves(seed, &mut rng, &sizes);
    let header = &mut plan.header;
    if let nodes @ 1.. = rng.pick(&[0, 0, 0, 0, 1, 1, 1, 3]) {
        add_empty_shard(header, nodes, &mut rng);
    }
    if seed % 2 == 1 {
        use_full_cache(header);
    } else if seed % 8 == 6 {
        header.mix.kinds = vec![Expiry, Fields, Queues, ShardFlushes];
    } else {
        let others = WorkloadKind::ALSO_SHARDED.iter().chain(&[Slots, Definitions]);
        header.mix.kinds.extend(others.filter(|it| !NOT_MIXED.contains(it) && rng.chance(50)));
    }
    if (2..6).contains(&(seed % 8)) {
        add_searches(header);
    }
    let has_wild_clocks = rng.chance(50);
    add_random_faults(&mut plan, &mut rng, has_wild_clocks, 30);
    plan.faults.retain(|planned| !matches!(planned.fault, Fault::Storm { .. }));
    for _ in 0..rng.pick(&[0, 1, 2, 4]) {
        add_fault_at_step(&mut plan, &mut rng);
    }
    plan
}

/// Returns a plan in which the registers, which share a slot, have more than 1 MiB together.
pub(super) fn large_moves(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "large moves");
    let mut plan = with_moves(seed, &mut rng, &[3, 1]);
    let header = &mut plan.header;
    (header.mix.kinds, header.mix.registers) = (vec![WorkloadKind::Registers], vec!["SET"]);
    (header.mix.big_percent, header.mix.depth_max, header.clients) = (100, 2, 1);
    header.steps.insert("c1".to_owned(), 25);
    (header.segment_bytes, header.snapshot_log_bytes) = (1 << 20, 4 << 20);
    (header.latency_ms, header.heal_ms) = (header.latency_ms.min(3), 6000);
    for number in 1..=3 {
        let when = Trigger::Move { step: MoveStep::Stage, nth: rng.between(1, 12) };
        let (shard, fault) = (rng.below(2) as usize, Fault::Kill { node: Target::Leader });
        plan.faults.push(PlannedFault { number, shard, when, duration_ms: 100, fault });
    }
    plan
}

/// Returns a plan without faults in which most of the memory of a batch is that of index entries.
pub(super) fn document_moves(seed: u64) -> Plan {
    let mut plan = with_moves(seed, &mut SimRng::new(seed, "document moves"), &[1, 1]);
    let header = &mut plan.header;
    (header.mix.kinds, header.mix.large_values) = (Vec::new(), true);
    (header.clients, header.heal_ms) = (1, 6000);
    add_searches(header);
    plan
}

/// Returns a plan in which a leader loses its peers when a batch is frozen. It still reaches the other
/// shard, and logs its steps once the batch has been aborted.
pub(super) fn late_steps(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "late steps");
    let mut plan = with_moves(seed, &mut rng, &[3, 3]);
    plan.header.mix.kinds = vec![WorkloadKind::Registers, WorkloadKind::Once, WorkloadKind::Locks];
    plan.header.request_timeout_ms = 5000; // longer than a batch may take
    // A node that catches up from a snapshot drops its steps. That snapshot often has a batch.
    plan.header.snapshot_log_bytes = if seed.is_multiple_of(4) { 8 << 10 } else { 4 << 20 };
    let (node, direction, from) = (Target::Leader, CutDirection::Both, CutFrom::Peers);
    plan.faults.push(PlannedFault {
        number: 1,
        shard: seed as usize % 2,
        when: Trigger::Move { step: MoveStep::Freeze, nth: rng.between(1, 6) },
        duration_ms: rng.between(2100, 3500),
        fault: Fault::Cut { node, direction, from, held: true },
    });
    plan
}

/// Returns a plan in which pipelines of writes meet batches that are aborted, because the second shard
/// is paused when they are frozen.
pub(super) fn aborted_moves(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "aborted moves");
    let mut plan = with_moves(seed, &mut rng, &[3, 1]);
    let header = &mut plan.header;
    (header.mix.kinds, header.mix.registers) = (vec![WorkloadKind::Registers], vec!["SET"]);
    (header.mix.depth_max, header.request_timeout_ms) = (8, 5000);
    for number in 1..=3 {
        let when = Trigger::Move { step: MoveStep::Freeze, nth: u64::from(number) };
        let fault = Fault::Pause { node: Target::Leader };
        plan.faults.push(PlannedFault { number, shard: 1, when, duration_ms: 2400, fault });
    }
    plan
}

/// Returns a plan with moves, after which the first two shards may be lost, and copies may start. A
/// third shard is often added and removed. Odd seeds have full caches.
pub(super) fn recovery(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "shard recovery");
    let sizes = rng.pick(&[[1, 1], [1, 1], [1, 3], [3, 1]]);
    let mut plan = with_moves(seed, &mut rng, &sizes);
    let header = &mut plan.header;
    if rng.chance(60) {
        add_empty_shard(header, 1, &mut rng);
    }
    (header.mix.kinds, header.heal_ms) = (vec![WorkloadKind::Counters, WorkloadKind::Fences], 6000);
    if seed % 2 == 1 {
        use_full_cache(header);
    }
    add_searches(header);
    // The clients continue after the third shard has left.
    header.steps = (1..=header.clients).map(|number| (format!("c{number}"), 250)).collect();
    let outage_ms = rng.between(LINKED_MS + 1000, header.heal_ms + 2000);
    // A short loss ends between the steps of the last batch.
    let [first_ms, second_ms, copy_ms] = [(); 3].map(|()| {
        let loss_ms_max = rng.pick(&[50, 300, outage_ms - LINKED_MS]);
        outage_ms - rng.below(loss_ms_max)
    });
    let (first, second) = ((0, Remedy::Recover(first_ms)), (1, Remedy::Recover(second_ms)));
    let lost = match rng.below(12) {
        0..2 => Vec::new(),
        2 => vec![first],
        3 => vec![second],
        4..6 => vec![first, second],
        6 => vec![(0, Remedy::StartEmpty), second],
        7 => vec![(rng.below(2) as usize, Remedy::StartEmpty)],
        8..10 => vec![(1, Remedy::GiveUp)],
        _ => vec![first, (1, rng.pick(&[Remedy::GiveUp, Remedy::StartEmpty]))],
    };
    let copied = rng.below(2) as usize;
    let copies =
        [Copies::Plain(copied), Copies::Recovered(copied, copy_ms), Copies::Drill(copy_ms)];
    let copies = (lost.is_empty() || rng.chance(30)).then(|| rng.pick(&copies));
    let old_nodes_return = rng.chance(50);
    header.recovery = Some(PlannedRecovery { outage_ms, lost, old_nodes_return, copies });
    if rng.chance(70) {
        set_clocks_apart(&mut plan, &mut rng);
    }
    plan
}

fn add_empty_shard(header: &mut PlanHeader, nodes: u64, rng: &mut SimRng) {
    header.shards.push(PlannedShard { nodes, last_slot: LAST_SLOT });
    header.clocks.extend((0..nodes).map(|_| super::bounded_clock(rng)));
}

fn add_searches(header: &mut PlanHeader) {
    header.mix.kinds.extend([WorkloadKind::ShardSearch; 2]);
    header.mix.resp3 = false; // the checker reads only the RESP2 reply
}

/// Returns a plan without faults in which slots move. It is shorter than usual.
fn with_moves(seed: u64, rng: &mut SimRng, sizes: &[u64]) -> Plan {
    let mut plan = without_faults(seed, rng, sizes);
    let header = &mut plan.header;
    (header.moves_slots, header.heal_ms) = (true, 9000);
    header.mix.large_values = false;
    plan
}

fn use_full_cache(header: &mut PlanHeader) {
    production::use_full_cache(header);
    header.mix.kinds.retain(|kind| !matches!(kind, WorkloadKind::Feeds | WorkloadKind::Search));
}

/// Gives the faults of a single cluster to `percent` percent of the shards.
fn add_random_faults(plan: &mut Plan, rng: &mut SimRng, has_wild_clocks: bool, percent: u64) {
    if has_wild_clocks {
        set_clocks_apart(plan, rng);
    }
    for shard in plan.layout().shards() {
        if rng.chance(percent) {
            let is_wild = has_wild_clocks && rng.chance(40);
            let fault_rng = SimRng::new(plan.header.seed, format!("faults of shard {shard}"));
            swarm::add_faults(plan, shard, is_wild, rng, fault_rng);
        }
    }
}

/// Disturbs a random shard just after a step of a move. A fault that outlasts the deadline of the
/// batch causes an abort, and one that holds messages makes steps arrive late.
fn add_fault_at_step(plan: &mut Plan, rng: &mut SimRng) {
    use MoveStep::{Abort, Activate, Commit, Discard, Finish, Freeze, Stage};
    let step = rng.pick(&[Freeze, Freeze, Stage, Stage, Commit, Abort, Activate, Discard, Finish]);
    let nth = if matches!(step, Abort | Discard) { 1 } else { rng.between(1, 12) };
    let shard = rng.below(plan.header.shards.len() as u64) as usize;
    let duration_ms = if rng.chance(50) { rng.between(50, 600) } else { rng.between(2000, 3500) };
    let (node, first) = (Target::Leader, plan.faults.len());
    let last_number = plan.faults.iter().map(|planned| planned.number).max().unwrap_or(0);
    match rng.below(8) {
        0 => plan.add_shard_fault(shard, 0, duration_ms, Fault::Kill { node }),
        1 => plan.add_shard_fault(shard, 0, duration_ms, Fault::PowerCut { node, silent: false }),
        2 => plan.add_shard_fault(shard, 0, duration_ms, Fault::PowerCutAll),
        3 | 4 => plan.add_shard_fault(shard, 0, duration_ms, Fault::Pause { node }),
        5 => lose_shard(plan, shard, 0, duration_ms, rng.next_u64()),
        _ => cut_from_shard(plan, shard, 0, duration_ms, rng),
    }
    for (number, planned) in (last_number + 1..).zip(&mut plan.faults[first..]) {
        (planned.number, planned.when) = (number, Trigger::Move { step, nth });
    }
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

/// Returns a plan in which all name lookups fail once the shards are linked. No request may fail.
pub(super) fn failing_lookups(seed: u64) -> Plan {
    let mut plan = without_faults(seed, &mut SimRng::new(seed, "shard lookups"), &[1, 3]);
    plan.header.mix.kinds = vec![WorkloadKind::Definitions];
    add_searches(&mut plan.header);
    let layout = plan.layout();
    for shard in layout.shards() {
        for node in layout.nodes(shard).map(Target::Node) {
            plan.add_shard_fault(shard, LINKED_MS, 8000, Fault::FailingLookups { node });
        }
    }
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
