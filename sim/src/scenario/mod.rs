//! Scenarios. Each scenario expands a seed into a plan. All random choices in this module are made
//! before the run starts, and the run then follows the plan.

use std::collections::BTreeMap;

use crate::base::rng::SimRng;
use crate::plan::{
    ClockPlan, Fault, FaultClass, Plan, PlanHeader, SCRUB_PAUSE_MS, Target, VERSION, WorkloadMix,
};
use crate::ports::clock::{DRIFT_PPM, SKEW_MS};

mod all_commands;
mod big_values;
mod blocked_pop_failover;
mod broken_transfers;
mod builder;
mod busy;
mod calm;
mod changing_settings;
mod client_cache;
mod clock_jump;
pub mod compression;
mod connection_storms;
mod corrupted;
mod deliveries;
mod divergence;
pub(crate) mod empty_disks;
mod expiry_failover;
mod failover;
mod fair_locks;
mod feeds;
mod fencing;
mod fields;
mod figure_8;
mod flapping_node;
mod flush_during_snapshot;
mod forgotten_flags;
mod fsyncgate;
mod full_cache;
mod full_disk;
mod full_memory;
pub(crate) mod interrupted_formation;
mod jobs;
mod large_requests;
mod leader_without_quorum;
mod leases;
mod lock_under_gc;
mod lost_quorum;
mod members;
mod no_ops;
mod once;
mod oversized;
mod pause_after_restart;
mod paused_leader_read;
mod poison;
mod power_cut_all;
mod production;
mod pubsub;
mod random_writes;
mod rare_paths;
mod reliable_queues;
pub(crate) mod retained_history;
mod rolling_upgrade;
mod search;
mod shard;
mod silent_gateway;
mod single_node;
mod slow_disks;
mod slow_follower;
mod slow_leader;
mod slow_read_index;
mod snapshot_churn;
mod split_votes;
mod swarm;
mod torn_snapshot;
mod torn_tail;
mod watched_expiry;

pub(crate) use builder::FORMED_MS;
use production::Degradation;

/// The name of the scenario that injects random faults at random times.
pub const SWARM: &str = "swarm";
/// The name of the scenario in which most injected bugs are searched for. Its plans must not
/// change, because some bugs are exposed by only a few seeds.
pub const BASIC: &str = "basic";

/// A named generator of plans.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// A one-line description for docs/simulation-reference.md.
    pub description: &'static str,
    /// Expands a seed into a plan.
    plan: fn(u64) -> Plan,
}

/// All scenarios.
pub const ALL: &[Scenario] = &[
    Scenario {
        name: SWARM,
        description: "random faults at random times; each seed enables a random subset of faults and \
             workloads",
        plan: production::swarm,
    },
    Scenario {
        name: BASIC,
        description: "swarm faults without degraded machines, and the basic workloads without a memory limit",
        plan: swarm::plan,
    },
    Scenario {
        name: "hung-disk",
        description: "one node's disk completes no sync",
        plan: |seed| Degradation::HungDisk.plan(seed),
    },
    Scenario {
        name: "cut-off-node",
        description: "one node is cut off from its peers, but not from its clients",
        plan: |seed| Degradation::CutOffNode.plan(seed),
    },
    Scenario {
        name: "slow-lookups",
        description: "nodes reconnect while name lookups are slow or fail",
        plan: production::lookups,
    },
    Scenario {
        name: "slow-syncs",
        description: "nodes restart while syncs take a second on all disks",
        plan: |seed| Degradation::SlowSyncs.plan(seed),
    },
    Scenario {
        name: "closed-connections",
        description: "nodes shut down while clients wait for jobs and locks",
        plan: |seed| production::departures(seed, &Fault::Shutdown { node: Target::Leader }),
    },
    Scenario {
        name: "stopped-nodes",
        description: "nodes lose power while clients wait for jobs and locks",
        plan: |seed| production::departures(seed, &Fault::PowerCutAll),
    },
    Scenario {
        name: "small-node",
        description: "nodes of a full cluster restart with too little memory for the data",
        plan: production::small_node,
    },
    Scenario {
        name: "full-restore",
        description: "a full cache is backed up and restored, and a flush of it is undone",
        plan: production::full_restore,
    },
    Scenario {
        name: "calm",
        description: "no faults; expects a single election, no rejected requests and no unknown outcomes",
        plan: calm::plan,
    },
    Scenario {
        name: "pubsub",
        description: "swarm faults with clients that publish and subscribe",
        plan: pubsub::plan,
    },
    Scenario {
        name: "single-node-pubsub",
        description: "clients publish and subscribe on a single node with a slow disk",
        plan: pubsub::on_single_node,
    },
    Scenario {
        name: "client-cache",
        description: "swarm faults with clients that cache values until they receive an invalidation",
        plan: client_cache::plan,
    },
    Scenario {
        name: "all-commands",
        description: "swarm faults with random commands generated from the command table",
        plan: all_commands::plan,
    },
    Scenario {
        name: "changing-settings",
        description: "swarm faults with high database numbers and trimmed streams, while clients and \
             restarts change the related settings",
        plan: changing_settings::plan,
    },
    Scenario {
        name: FORGOTTEN_FLAGS,
        description: "nodes restart with missing, empty, outdated and new passwords, users and policies",
        plan: forgotten_flags::plan,
    },
    Scenario {
        name: "fencing",
        description: "swarm faults with clients that request fencing tokens for their locks",
        plan: fencing::plan,
    },
    Scenario {
        name: NO_OPS,
        description: "swarm faults with many writes that change nothing",
        plan: no_ops::plan,
    },
    Scenario {
        name: BUSY,
        description: "swarm faults with long scripts, during which nodes answer BUSY",
        plan: busy::plan,
    },
    Scenario {
        name: "fields",
        description: "swarm faults with expiring hash fields",
        plan: fields::plan,
    },
    Scenario {
        name: compression::NAME,
        description: "swarm faults with strings that each node compresses differently",
        plan: compression::plan,
    },
    Scenario {
        name: "jobs",
        description: "swarm faults with a consumer group whose workers block for jobs and claim them from \
             slow workers",
        plan: jobs::plan,
    },
    Scenario {
        name: "once",
        description: "swarm faults with clients that retry their requests under ONCE",
        plan: once::plan,
    },
    Scenario {
        name: "fair-locks",
        description: "swarm faults with clients that wait for locks with BSETNX",
        plan: fair_locks::plan,
    },
    Scenario {
        name: "reliable-queues",
        description: "swarm faults with workers on lists that have a QUEUE rule",
        plan: reliable_queues::plan,
    },
    Scenario {
        name: "queue-snapshots",
        description: "snapshot installs lose the replies that carry jobs, and a node with workers is retired",
        plan: reliable_queues::with_snapshots,
    },
    Scenario {
        name: "deliveries",
        description: "swarm faults and moving slots with workers on lists that have no rule",
        plan: deliveries::plan,
    },
    Scenario {
        name: "lost-volumes",
        description: "nodes lose power or remount their volumes while they send jobs",
        plan: deliveries::with_lost_volumes,
    },
    Scenario {
        name: "feeds",
        description: "swarm faults with feeds of messages and keyspace events",
        plan: feeds::plan,
    },
    Scenario {
        name: "search",
        description: "swarm faults with searches over hashes and JSON documents that change and expire",
        plan: search::plan,
    },
    Scenario {
        name: "full-memory",
        description: "swarm faults with constant eviction; locks must not be evicted",
        plan: full_memory::plan,
    },
    Scenario {
        name: "full-cache",
        description: "swarm faults with a flood of lock-like cache entries and expiring lists, alongside a \
             lock and a queue",
        plan: full_cache::plan,
    },
    Scenario {
        name: "large-requests",
        description: "large values and transactions on nodes that are full of chat histories",
        plan: large_requests::plan,
    },
    Scenario {
        name: "oversized",
        description: "swarm faults with requests that need more memory than the nodes have",
        plan: oversized::plan,
    },
    Scenario {
        name: "power-cut-all",
        description: "all machines repeatedly lose power at the same time",
        plan: power_cut_all::plan,
    },
    Scenario {
        name: "paused-leader-read",
        description: "the leader is paused while a new one is elected, and resumes with reads pending",
        plan: paused_leader_read::plan,
    },
    Scenario {
        name: crate::check::failover::TIMED_SCENARIO,
        description: "leaders are killed, paused or cut off, and must be replaced in time",
        plan: failover::timed,
    },
    Scenario {
        name: crate::check::stability::THROTTLED_SCENARIO,
        description: "nodes are paused for 75 of every 100 ms, and the leader must not change",
        plan: failover::throttled,
    },
    Scenario {
        name: "reset-in-lease",
        description: "the leader's peer connections are reset while its clients keep reading",
        plan: leases::reset_links,
    },
    Scenario {
        name: "lease-cut-off",
        description: "the leader is partitioned during its lease, after delayed replies or slow disk writes",
        plan: leases::partitioned_leader,
    },
    Scenario {
        name: "transfer-in-lease",
        description: "a leadership transfer is delayed, and the leader is partitioned just as it takes \
             effect",
        plan: leases::leadership_transfer,
    },
    Scenario {
        name: "restart-in-lease",
        description: "a voter restarts right after renewing the leader's lease, and is asked for its vote",
        plan: leases::voter_restarts,
    },
    Scenario {
        name: "lease-at-election",
        description: "leaders change on a slow network, so a new leader does not yet know the commit index",
        plan: leases::new_leader,
    },
    Scenario {
        name: "rolling-upgrade",
        description: "nodes are upgraded and downgraded; the new semantics level takes effect once all are \
             upgraded and an operator finalizes",
        plan: rolling_upgrade::plan,
    },
    Scenario {
        name: "figure-8",
        description: "leaders of later terms overwrite entries stored on a majority (Figure 8 of the Raft \
             paper)",
        plan: figure_8::plan,
    },
    Scenario {
        name: "blocked-pop-failover",
        description: "clients block on queues while successive leaders fail",
        plan: blocked_pop_failover::plan,
    },
    Scenario {
        name: "silent-gateway",
        description: "nodes with blocked clients and subscribers are unreachable for longer than the \
             session timeout",
        plan: silent_gateway::plan,
    },
    Scenario {
        name: "lost-quorum",
        description: "a majority is down, and clients query the remaining nodes for the leader's address",
        plan: lost_quorum::plan,
    },
    Scenario {
        name: "fsyncgate",
        description: "a sync fails, and then the node loses power",
        plan: fsyncgate::plan,
    },
    Scenario {
        name: "torn-tail",
        description: "nodes lose power while writing records longer than a sector",
        plan: torn_tail::plan,
    },
    Scenario {
        name: "torn-snapshot",
        description: "nodes crash while writing a snapshot",
        plan: torn_snapshot::plan,
    },
    Scenario {
        name: "snapshot-churn",
        description: "frequent snapshots while nodes are partitioned or lose power",
        plan: snapshot_churn::plan,
    },
    Scenario {
        name: "broken-transfers",
        description: "nodes need a snapshot, but their connections are reset before a transfer can finish",
        plan: broken_transfers::plan,
    },
    Scenario {
        name: "full-disk",
        description: "a leader with a full disk transfers leadership to a peer that does not respond",
        plan: full_disk::plan,
    },
    Scenario {
        name: "full-members",
        description: "the disks of a minority or a majority are full for a long time",
        plan: production::full_members,
    },
    Scenario {
        name: "big-values-full-disks",
        description: "values that span several proposals meet full disks on a majority",
        plan: big_values::on_full_disks,
    },
    Scenario {
        name: "connection-storms",
        description: "repeated bursts of hundreds of connections, most of them misbehaving, and no other \
             faults",
        plan: connection_storms::plan,
    },
    Scenario {
        name: "bit-rot",
        description: "a node's log is corrupted while the other two depend on it",
        plan: corrupted::bit_rot,
    },
    Scenario {
        name: "lost-tail",
        description: "a node's last log segment is deleted while the other two depend on it",
        plan: corrupted::lost_tail,
    },
    Scenario {
        name: "minority-corruption",
        description: "logs and snapshots on a minority of nodes are repeatedly corrupted and repaired \
             while the other nodes also fail",
        plan: corrupted::minority_corruption,
    },
    Scenario {
        name: "forgotten-term",
        description: "a node loses its record of a newer term, and can reach only the old leader",
        plan: corrupted::forgotten_term,
    },
    Scenario {
        name: "volume-rollback",
        description: "a node's volume is rolled back while the other two depend on it",
        plan: corrupted::volume_rollback,
    },
    Scenario {
        name: "rollback-detected",
        description: "a follower's volume is rolled back, which goes undetected until the leader contacts \
             it",
        plan: corrupted::rollback_detected,
    },
    Scenario {
        name: "corrupt-snapshot",
        description: "the snapshot that a follower needs is corrupted on the leader's disk, and writes \
             have stopped",
        plan: corrupted::corrupt_snapshot,
    },
    Scenario {
        name: "corruption-at-startup",
        description: "a node's snapshot is corrupted during startup",
        plan: corrupted::corruption_at_startup,
    },
    Scenario {
        name: "restored-copy",
        description: "a node's data directory is replaced by an old copy while the other two depend on it",
        plan: corrupted::restored_copy,
    },
    Scenario {
        name: "wiped-disk",
        description: "a node's disk is wiped while the other two depend on it",
        plan: corrupted::wiped_disk,
    },
    Scenario {
        name: empty_disks::MINORITY,
        description: "a minority loses its disks repeatedly, and rejoins while other nodes fail",
        plan: empty_disks::minority,
    },
    Scenario {
        name: empty_disks::MAJORITY,
        description: "a majority runs on empty disks until its original disks return",
        plan: empty_disks::majority,
    },
    Scenario {
        name: "divergence",
        description: "a node's state diverges, and nodes are killed or partitioned during the repair",
        plan: divergence::one_node,
    },
    Scenario {
        name: "no-majority",
        description: "the voters' states diverge, and no majority agrees",
        plan: divergence::no_majority,
    },
    Scenario {
        name: "rejected-watch",
        description: "clients pipeline WATCH to nodes that disagree on their state",
        plan: divergence::rejected_watch,
    },
    Scenario {
        name: "poison-request",
        description: "a request kills some or all nodes whenever they apply it",
        plan: poison::plan,
    },
    Scenario {
        name: "damaged-identity",
        description: "the file with a node's identity is corrupted, so the node refuses to start",
        plan: corrupted::damaged_identity,
    },
    Scenario {
        name: "install-without-space",
        description: "a follower needs a snapshot while its disk is full",
        plan: rare_paths::install_without_space,
    },
    Scenario {
        name: "interrupted-compaction",
        description: "nodes lose power while they remove old segments",
        plan: rare_paths::interrupted_compaction,
    },
    Scenario {
        name: "replaced-before-sync",
        description: "a new leader replaces entries that wait for the old leader's disk",
        plan: rare_paths::replaced_before_sync,
    },
    Scenario {
        name: "messages-after-restart",
        description: "a node's old messages arrive after the log has recorded its restart",
        plan: rare_paths::messages_after_restart,
    },
    Scenario {
        name: "membership-churn",
        description: "members are added, removed and replaced while nodes are killed, paused or partitioned",
        plan: members::churn,
    },
    Scenario {
        name: "all-peers-replaced",
        description: "a node is unreachable until both of its peers have been replaced",
        plan: members::all_peers_replaced,
    },
    Scenario {
        name: "cut-while-joint",
        description: "while a member is being replaced, the leader's messages reach only the new member",
        plan: members::cut_while_joint,
    },
    Scenario {
        name: interrupted_formation::NAME,
        description: "nodes are killed or lose power while they share a generated secret and form their cluster",
        plan: interrupted_formation::plan,
    },
    Scenario {
        name: "wiped-initial-member",
        description: "the node that bootstrapped the cluster restarts with an empty disk and its original \
             flags",
        plan: members::wiped_initial_member,
    },
    Scenario {
        name: "shrink-to-one",
        description: "one of two nodes is removed, and the other is killed while it persists the change",
        plan: members::shrink_to_one,
    },
    Scenario {
        name: "clock-jump",
        description: "wall clocks jump by hours and leaders change; log time must not be affected",
        plan: clock_jump::plan,
    },
    Scenario {
        name: "clock-step",
        description: "the clocks of a majority of nodes are stepped by minutes or hours; wall time must \
             follow, and TTLs must not change",
        plan: clock_jump::majority_steps,
    },
    Scenario {
        name: "clock-step-restart",
        description: "all clocks are set forward around a restart of all processes; TTLs must not change",
        plan: clock_jump::step_and_restart,
    },
    Scenario {
        name: "wrong-clock",
        description: "one of three clocks is off by hours while leaders change and all nodes lose power; \
             the cluster must ignore that clock",
        plan: clock_jump::wrong_clock,
    },
    Scenario {
        name: "expiry-failover",
        description: "leadership moves between clocks with the maximum allowed skew and drift",
        plan: expiry_failover::plan,
    },
    Scenario {
        name: "lock-under-gc",
        description: "clients hold locks while nodes are paused",
        plan: lock_under_gc::plan,
    },
    Scenario {
        name: "pause-after-restart",
        description: "a node is paused right after a restart, and then receives stale messages",
        plan: pause_after_restart::plan,
    },
    Scenario {
        name: "leader-without-quorum",
        description: "a permanent partition leaves the leader with one follower, whose vote the other \
             nodes need",
        plan: leader_without_quorum::plan,
    },
    Scenario {
        name: "flapping-node",
        description: "a follower is repeatedly partitioned; this must not cause an election",
        plan: flapping_node::plan,
    },
    Scenario {
        name: "split-votes",
        description: "several candidates campaign in one term, and voters lose power right after voting",
        plan: split_votes::plan,
    },
    Scenario {
        name: "slow-disks",
        description: "syncs on all disks take longer than an election timeout; this must not cause an \
             election",
        plan: slow_disks::plan,
    },
    Scenario {
        name: "slow-leader",
        description: "the leader's disk stays slow; another node must take over",
        plan: slow_leader::plan,
    },
    Scenario {
        name: "slow-follower",
        description: "a follower with a slow disk always lags, but must not need a snapshot",
        plan: slow_follower::plan,
    },
    Scenario {
        name: "slow-read-index",
        description: "read index requests are retried over a slow network",
        plan: slow_read_index::plan,
    },
    Scenario {
        name: "big-values",
        description: "values span several proposals, and nodes are killed right after a snapshot",
        plan: big_values::plan,
    },
    Scenario {
        name: "watched-expiry",
        description: "keys expire while they are watched, and WATCH is pipelined with the following \
             commands",
        plan: watched_expiry::plan,
    },
    Scenario {
        name: "single-node",
        description: "a single node with a slow disk restarts repeatedly",
        plan: single_node::plan,
    },
    Scenario {
        name: "flush-during-snapshot",
        description: "databases are flushed and keys change while snapshots are being written",
        plan: flush_during_snapshot::plan,
    },
    Scenario {
        name: retained_history::NAME,
        description: "databases are flushed, and nodes lose power while they move files to the history",
        plan: retained_history::plan,
    },
    Scenario {
        name: "random-writes",
        description: "scripts write random values while nodes restart",
        plan: random_writes::plan,
    },
    Scenario {
        name: "client-cache-snapshots",
        description: "followers repeatedly install snapshots while their clients cache keys that have \
             changed",
        plan: client_cache::with_snapshots,
    },
    Scenario {
        name: "shards",
        description: "swarm faults on two or three shards, cuts between them, and clients that follow MOVED",
        plan: shard::swarm,
    },
    Scenario {
        name: "shard-loss",
        description: "one of three shards is lost for six seconds; the others must not pause",
        plan: shard::loss,
    },
    Scenario {
        name: SHARD_LOOKUPS,
        description: "the name lookups of all shards fail while clients search and change users",
        plan: shard::failing_lookups,
    },
    Scenario {
        name: "sixteen-shards",
        description: "16 shards, a few of which are lost or cut off from another",
        plan: shard::sixteen,
    },
    Scenario {
        name: "moves",
        description: "slots keep moving between shards, with swarm faults and faults at each step",
        plan: shard::moves,
    },
    Scenario {
        name: "large-moves",
        description: "a slot that needs several parts keeps moving, while leaders are killed",
        plan: shard::large_moves,
    },
    Scenario {
        name: "document-moves",
        description: "slots with large indexed documents keep moving",
        plan: shard::document_moves,
    },
    Scenario {
        name: "late-steps",
        description: "a leader loses its peers during a move, so its steps arrive after an abort",
        plan: shard::late_steps,
    },
    Scenario {
        name: "aborted-moves",
        description: "batches are aborted while pipelines of writes are on their way",
        plan: shard::aborted_moves,
    },
    Scenario {
        name: "shard-recovery",
        description: "shards are lost and replaced after moves, old nodes return, and copies start",
        plan: shard::recovery,
    },
];

/// Returns the scenario with the given name.
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}

/// The name of the scenario in which no-op writes bypass the log for every seed.
pub const NO_OPS: &str = "no-ops";
/// The name of the scenario in which nodes serve clients during scripts.
pub const BUSY: &str = "busy";
/// The scenario whose only faults are failing name lookups, which no client may notice.
pub const SHARD_LOOKUPS: &str = "shard-lookups";
/// The scenario in which clients must log in, and the flags of the nodes vary.
pub const FORGOTTEN_FLAGS: &str = "forgotten-flags";

impl Scenario {
    /// Returns whether the scenario targets a specific situation. All scenarios except `swarm` and
    /// `calm` do.
    pub fn is_designed(&self) -> bool {
        ![SWARM, "calm"].contains(&self.name)
    }

    /// Returns the plan for `seed`.
    pub fn plan(&self, seed: u64) -> Plan {
        let mut plan = (self.plan)(seed);
        self.name.clone_into(&mut plan.header.scenario);
        plan
    }
}

/// The default time at which faults end.
const HEAL_MS: u64 = 12_000;

/// Returns the header that most scenarios start from, with `nodes` nodes, bounded clocks and a
/// random workload mix.
fn default_header(seed: u64, rng: &mut SimRng, nodes: u64) -> PlanHeader {
    // with large limits, the log is never compacted and no snapshot is transferred
    let small = rng.chance(85);
    PlanHeader {
        plan: VERSION,
        scenario: String::new(),
        seed,
        class: FaultClass::BoundedClocks,
        clocks: (0..nodes).map(|_| bounded_clock(rng)).collect(),
        shards: Vec::new(),
        moves_slots: false,
        spares: 0,
        latency_ms: rng.between(1, 15),
        segment_bytes: if small { 4096 } else { 1 << 20 },
        snapshot_log_bytes: if small { 8 * 1024 } else { 4 << 20 },
        // The timeout is sometimes shorter than the faults, so that requests time out at every
        // stage.
        request_timeout_ms: rng.pick(&[800, 1500, 5000]),
        failover_timeouts_ms: Vec::new(),
        scrub_pause_ms: SCRUB_PAUSE_MS,
        clients: rng.between(4, 6),
        checks_service: false,
        backup_ms: None,
        history_ms: None,
        recovery: None,
        maxmemory: 0,
        memory_limit: 0,
        mix: WorkloadMix {
            stale_percent: SimRng::new(seed, "stale reads").pick(&[0, 0, 10, 40]),
            ..WorkloadMix::generate(rng)
        },
        steps: BTreeMap::new(),
        skipped: BTreeMap::new(),
        heal_ms: HEAL_MS,
        abandoned: Vec::new(),
        corruptible: Vec::new(),
    }
}

/// Returns a clock with a random skew and drift within the allowed bounds.
fn bounded_clock(rng: &mut SimRng) -> ClockPlan {
    ClockPlan {
        skew_ms: rng.between(0, 2 * SKEW_MS) as i64 - SKEW_MS as i64,
        drift_ppm: rng.below(2 * DRIFT_PPM) as i64 - DRIFT_PPM as i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn plans_are_deterministic_and_round_trip() {
        for scenario in ALL {
            let plans: Vec<Plan> = (0..40).map(|seed| scenario.plan(seed)).collect();
            for (seed, plan) in (0..).zip(&plans) {
                assert_eq!(scenario.plan(seed), *plan, "{} {seed}", scenario.name);
                assert_eq!(&Plan::from_text(&plan.to_text()).expect("the plan parses"), plan);
            }
            assert!(plans.windows(2).all(|pair| pair[0].to_text() != pair[1].to_text()));
        }
    }

    #[test]
    fn swarm_covers_every_fault_family() {
        let swarm = find("swarm").expect("the scenario exists");
        let plans: Vec<Plan> = (0..300).map(|seed| swarm.plan(seed)).collect();
        let families: BTreeSet<&str> = plans
            .iter()
            .flat_map(|plan| plan.faults.iter().map(|planned| planned.fault.family()))
            .collect();
        assert_eq!(families.len(), swarm::FAMILIES, "{families:?}");
        assert!(plans.iter().any(|plan| plan.faults.is_empty()));
        assert!(plans.iter().any(|plan| !plan.header.abandoned.is_empty()));
    }
}
