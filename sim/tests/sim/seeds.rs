//! Runs a few seeds under `cargo test`. Use `steadfast-sim run --seeds` to run more.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::machine::StateMachine;
use steadfast_server::replica::sandbox::LuaSandbox;
use steadfast_sim::base::fault_counts::{BATCHES_ABORTED, BATCHES_MOVED, FaultCounts};
use steadfast_sim::plan::{
    Copies, CutDirection, CutFrom, Fault, FileClass, InjectedBug, PlannedFault, PlannedRecovery,
    Remedy, Target, Trigger, WorkloadKind,
};
use steadfast_sim::ports::disk::DiskCorruption;
use steadfast_sim::scenario;
use steadfast_sim::trace::{Actor, EventKind};
use steadfast_sim::world::{Report, simulate};

use crate::tool::tool;

/// Runs one seed in its own thread, so that no state leaks into the next run.
fn run_scenario(scenario: &str, seed: u64, bug: Option<InjectedBug>) -> Report {
    let scenario = scenario::find(scenario).expect("the scenario exists");
    let run = move || simulate(&scenario.plan(seed), bug);
    std::thread::spawn(run).join().expect("the run does not panic")
}

fn run(seed: u64, bug: Option<InjectedBug>) -> Report {
    run_scenario("swarm", seed, bug)
}

fn run_clean(seed: u64) -> u128 {
    let report = run(seed, None);
    assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
    assert!(report.counts[0] >= 1000, "seed {seed}: the clients completed too few operations");
    report.hash
}

/// No check is violated. `.ci/full` runs more seeds, including 1000..1040.
#[test]
fn a_few_seeds_pass() {
    (1000..1002).for_each(|seed| assert_ne!(run_clean(seed), 0));
}

/// Seed 0 of `shard-loss` loses the configuration shard, and seed 5 of `shards` has full caches.
#[test]
fn sharded_seeds_pass() {
    for (scenario, seed) in [("shard-loss", 0), ("shards", 5)] {
        let report = run_scenario(scenario, seed, None);
        assert_eq!(report.violations, [], "{scenario}");
        let outcomes = || report.operations.iter().map(|operation| &operation.outcome);
        assert!(outcomes().any(|outcome| outcome.moved_to().is_some()), "{scenario}");
    }
}

/// Seed 1 has full caches.
#[test]
fn slots_move_and_batches_are_aborted() {
    let mut counts = FaultCounts::default();
    for seed in 0..2 {
        let report = run_scenario("moves", seed, None);
        assert_eq!(report.violations, [], "seed {seed}");
        counts.add(&report.fault_counters);
    }
    assert!(counts.get(BATCHES_MOVED) > 10 && counts.get(BATCHES_ABORTED) > 0, "{counts:?}");
}

/// The recovered shard merges the layout of any group that dials it, and the copy is one of them.
#[test]
fn plain_copy_does_not_take_over_while_another_shard_is_replaced() {
    let mut plan = scenario::find("shard-recovery").expect("the scenario exists").plan(20);
    let recovery = plan.header.recovery.as_mut().expect("the plan has a recovery");
    recovery.lost = vec![(1, Remedy::Recover(recovery.outage_ms))];
    (recovery.old_nodes_return, recovery.copies) = (false, Some(Copies::Plain(0)));
    assert_eq!(simulate(&plan, None).violations, []);
}

/// Both remaining shards are recovered to a time before the third was removed.
#[test]
fn recovered_shards_agree_on_their_slots() {
    let mut plan = scenario::find("shard-recovery").expect("the scenario exists").plan(32);
    let lost = [0, 1].map(|shard| (shard, Remedy::Recover(5000))).to_vec();
    let outage_ms = plan.header.heal_ms + 2000;
    plan.header.recovery =
        Some(PlannedRecovery { outage_ms, lost, old_nodes_return: true, copies: None });
    assert_eq!(simulate(&plan, None).violations, []);
}

/// At the outage, a shard has stored the entry that commits a batch, but has not applied it. The target
/// is then given up, and the keys of the batch are lost with it.
#[test]
fn entry_that_is_stored_before_an_outage_commits_its_batch() {
    assert_eq!(run_scenario("shard-recovery", 1_799_139_314_922, None).violations, []);
}

/// A write times out on a node that is cut off. Its client moves to the leader, which has just been cut
/// off too, and waits again.
#[test]
fn client_may_wait_on_two_failing_nodes_in_a_row() {
    assert_eq!(run_scenario("moves", 1_799_142_087_468, None).violations, []);
}

/// A change of the definitions begins 2 ms after a shard has joined, on a gateway that does not know of
/// that shard yet.
#[test]
fn change_waits_for_a_shard_that_has_just_joined() {
    assert_eq!(run_scenario("moves", 1_799_148_273_786, None).violations, []);
}

#[test]
fn failovers_are_fast_safe_and_necessary() {
    for scenario in ["failover", "reset-in-lease", "throttled", "slow-syncs"] {
        assert_eq!(run_scenario(scenario, 0, None).violations, [], "{scenario}");
    }
}

#[test]
fn full_cache_is_restored_and_its_flush_is_undone() {
    for seed in 0..2 {
        assert_eq!(run_scenario("full-restore", seed, None).violations, [], "{seed}");
    }
}

/// Time is simulated, so the durations count syncs. These workloads close no connection, whose cleanup
/// could take a sync of its own. While the clients are cut off, the idle log is sealed, and some of the
/// cuts end during that sync.
#[test]
fn write_on_a_single_node_waits_for_at_most_two_syncs() {
    const SYNC_MS: u64 = 100;
    let mut plan = scenario::find("calm").expect("the scenario exists").plan(0);
    plan.header.clocks.truncate(1);
    plan.header.mix.kinds = vec![WorkloadKind::Counters, WorkloadKind::Expiry, WorkloadKind::Locks];
    (plan.header.clients, plan.header.heal_ms) = (12, 30_000);
    (plan.header.segment_bytes, plan.header.snapshot_log_bytes) = (1 << 20, 1 << 20);
    let node = Target::Node(1);
    plan.add_fault(1000, 29_000, Fault::SlowDisk { node, ms: SYNC_MS });
    let cuts: Vec<_> = (0..12).map(|number| (3000 + 2000 * number, 250 + 25 * number)).collect();
    for (at, duration) in cuts.iter().copied() {
        let (direction, from) = (CutDirection::Both, CutFrom::Clients);
        plan.add_fault(at, duration, Fault::Cut { node, direction, from, held: true });
    }
    let report = simulate(&plan, None);
    assert_eq!(report.violations, []);
    let (mut idle_since, mut waits_ms) = (BTreeMap::new(), Vec::new());
    for operation in &report.operations {
        let Some(returned) = operation.returned else { continue };
        let is_alone = idle_since.insert(&operation.client, returned) <= Some(operation.invoked);
        let [from, to] = [operation.invoked, returned].map(|it| it.as_millis() as u64);
        let is_cut = cuts.iter().any(|(at, duration)| from < at + duration && *at <= to);
        if is_alone && !is_cut && operation.request.name() == b"SET" {
            waits_ms.push(to - from);
        }
    }
    waits_ms.retain(|ms| *ms >= SYNC_MS);
    assert!(waits_ms.len() > 20 && waits_ms.iter().all(|ms| *ms < SYNC_MS * 5 / 2), "{waits_ms:?}");
}

/// A new cluster can take its log time only from the wall clocks.
#[test]
fn clocks_that_are_ahead_from_the_start_are_no_violation() {
    let mut plan = scenario::find("clock-step-restart").expect("the scenario exists").plan(3);
    plan.header.clocks.iter_mut().for_each(|clock| clock.skew_ms = 420_000);
    assert_eq!(simulate(&plan, None).violations, []);
}

/// No checker fails on these faults, so nothing else would notice if they had no effect.
#[test]
fn failing_lookups_throttling_and_less_memory_take_effect() {
    let mut plan = scenario::find("hung-disk").expect("the scenario exists").plan(0);
    (plan.faults, plan.header.heal_ms) = (Vec::new(), 6000);
    (1..=3)
        .for_each(|id| plan.add_fault(0, 2000, Fault::FailingLookups { node: Target::Node(id) }));
    plan.add_fault(0, 6000, Fault::Throttle { node: Target::Node(1), ms: 75 });
    for node in [Target::Node(2), Target::Node(3)] {
        plan.add_fault(5000, 0, Fault::MemoryLimit { node, bytes: 3 * plan.header.maxmemory });
        plan.add_fault(5000, 100, Fault::Kill { node });
    }
    let report = simulate(&plan, None);
    assert_eq!(report.violations, []);

    assert!(report.log.values().all(|record| record.applied_at.as_millis() > 2000));
    let sent = report
        .events
        .iter()
        .filter(|event| event.actor == Actor::Node(1) && matches!(event.kind, EventKind::Sent(_)));
    let times_ms = sent.map(|event| event.at.as_millis()).take_while(|ms| *ms < 6000);
    let phases: BTreeSet<u128> = times_ms.map(|ms| ms % 100).collect();
    assert!((1..=26).contains(&phases.len()), "{phases:?}");
    let (mut machine, mut sandbox) = (StateMachine::new(), LuaSandbox::new());
    for (index, record) in &report.log {
        machine.apply(*index, &record.payload, &mut sandbox, &mut ()).expect("it is valid");
    }
    assert!(machine.used_bytes() < plan.header.maxmemory * 4 / 5, "{}", machine.used_bytes());
}

/// A process must report a disk failure as the cause of its exit, even if a request arrives at that
/// moment. Seed 0 once reported an unexpected thread exit instead.
#[test]
fn disk_failure_exit_reports_its_cause() {
    for seed in 0..3 {
        let report = run_scenario("fsyncgate", seed, None);
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
    }
}

/// A diverged node serves no data until its state is replaced, and all nodes end with the same
/// state. This holds whether or not a majority of the nodes agree on the state.
#[test]
fn diverged_nodes_are_repaired() {
    for (scenario, seed) in [("divergence", 0), ("no-majority", 2)] {
        let report = run_scenario(scenario, seed, None);
        assert!(report.violations.is_empty(), "{scenario} {seed}: {:?}", report.violations);
        let mut digests = BTreeMap::new();
        let has_diverged = report.events.iter().any(|event| match event.kind {
            EventKind::Applied { index, digest, .. } => {
                *digests.entry(index).or_insert(digest) != digest
            }
            _ => false,
        });
        assert!(has_diverged, "{scenario} {seed}: no node diverged");
    }
}

/// The cluster cannot form while node 2 is down. Meanwhile, the empty log of node 1 is damaged.
#[test]
fn damage_before_joining_a_cluster_needs_no_operator() {
    let mut plan = scenario::find("empty-minority").expect("the scenario exists").plan(0);
    plan.header.corruptible = vec![1];
    let (node, kind) = (Target::Node(1), DiskCorruption::BadSectors);
    let faults = [
        (50, 3000, Fault::Kill { node: Target::Node(2) }),
        (1000, 0, Fault::Corruption { node, kind, files: FileClass::Segments }),
        (1100, 100, Fault::Kill { node }),
    ];
    let planned = |(number, (at, duration_ms, fault))| PlannedFault {
        number,
        shard: 0,
        when: Trigger::At(at),
        duration_ms,
        fault,
    };
    plan.faults = (0..).zip(faults).map(planned).collect();
    let report = simulate(&plan, None);
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    // Before the first entry, only a quarantine renames a segment.
    let events = report.events.iter().map(|event| &event.kind);
    let is_quarantined = events.take_while(|it| !matches!(it, EventKind::Applied { .. })).any(
        |it| matches!(it, EventKind::Disk { kind: "rename", file, .. } if file.starts_with("log-")),
    );
    assert!(is_quarantined, "the damage was not detected");
}

/// The same seed produces a byte-identical trace in another process. Different seeds produce
/// different traces.
#[test]
fn runs_are_reproducible() {
    compare_traces("replaced-before-sync");
}

#[test]
#[ignore = "long"]
fn long_runs_are_reproducible() {
    compare_traces("swarm");
}

fn compare_traces(scenario: &str) {
    let trace = |seed: u64| {
        let ran = tool(&["run", "--trace", "--scenario", scenario, "--seed", &seed.to_string()]);
        assert!(ran.status.success(), "seed {seed}");
        ran.stdout
    };
    let traces: Vec<Vec<u8>> = (1..3).map(trace).collect();
    assert!(traces.iter().all(|trace| trace.len() > 10_000), "a trace is too short");
    assert!((1..3).map(trace).eq(traces.iter().cloned()));
    assert!(traces.windows(2).all(|pair| pair[0] != pair[1]));
}

#[test]
fn empty_or_invalid_seed_range_is_rejected() {
    for seeds in ["5..5", "7..3", "x"] {
        let output = tool(&["run", "--seeds", seeds]);
        assert_eq!((output.status.code(), output.stderr.is_empty()), (Some(4), false), "{seeds}");
    }
}

#[test]
fn a_panicking_task_fails_its_seed() {
    let report = run(3, Some(InjectedBug::TaskPanics));
    assert!(report.violations.iter().any(|violation| violation.check == "no-panic"));
}

/// A node stops for a disk error just after it has proposed the report of an unsent job.
#[test]
fn report_that_a_stopping_node_abandons_does_not_confirm_its_job() {
    assert_eq!(run_scenario("deliveries", 10_520, None).violations, []);
}
