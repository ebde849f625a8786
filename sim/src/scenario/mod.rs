//! Scenarios: each expands a seed into a plan. What is drawn here is drawn before the run begins; the run follows the plan.

use std::collections::BTreeMap;

use crate::base::draw::Draws;
use crate::plan::{Class, ClockPlan, Head, Mix, Plan, SCRUB_PAUSE_MS, VERSION};
use crate::ports::clock::{DRIFT_PPM, SKEW_MS};

mod all_commands;
mod big_values;
mod blocked_pop_failover;
mod broken_transfers;
mod calm;
mod changing_settings;
mod client_cache;
mod clinging_leader;
mod clock_jump;
mod corrupted;
mod divergence;
mod expiry_handover;
mod fencing;
mod fields;
mod figure_8;
mod flapping_node;
mod flushed_state;
mod fsyncgate;
mod full_cache;
mod full_disk;
mod full_memory;
pub(crate) mod interrupted_formation;
mod jobs;
mod leases;
mod listeners;
mod lock_under_gc;
mod lone_node;
mod lost_quorum;
mod members;
mod no_ops;
mod oversized;
mod paused_leader_read;
mod paused_newcomer;
mod power_cut_all;
mod random_writes;
mod silent_gateway;
mod sketch;
mod slow_disks;
mod slow_follower;
mod slow_leader;
mod slow_rounds;
mod snapshot_churn;
mod split_votes;
mod storms;
mod swarm;
mod torn_snapshot;
mod torn_tail;
mod upgrade_roulette;
mod watched_deadlines;

pub(crate) use sketch::FORMED_MS;

/// The scenario of any faults at any time.
pub const SWARM: &str = "swarm";

/// A scenario.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it is about, for people.
    pub story: &'static str,
    /// Expands a seed.
    plan: fn(u64) -> Plan,
}

/// All scenarios.
pub const ALL: &[Scenario] = &[
    Scenario {
        name: SWARM,
        story: "any faults at any time; each seed draws which kinds of faults and of work exist at all",
        plan: swarm::plan,
    },
    Scenario {
        name: "calm",
        story: "nothing breaks: no election after the first, no refusal, no open outcome",
        plan: calm::plan,
    },
    Scenario {
        name: "listeners",
        story: "the faults of the swarm, over clients that publish messages and listen to them",
        plan: listeners::plan,
    },
    Scenario {
        name: "copies",
        story: "the faults of the swarm, over clients that keep copies of what they read until they are told that these are old",
        plan: client_cache::plan,
    },
    Scenario {
        name: "all-commands",
        story: "the faults of the swarm, over commands of all kinds, drawn from the command table",
        plan: all_commands::plan,
    },
    Scenario {
        name: "changing-settings",
        story: "the faults of the swarm, over high databases and trimmed streams, while clients and restarts change their settings",
        plan: changing_settings::plan,
    },
    Scenario {
        name: "fencing",
        story: "the faults of the swarm, over clients that ask for the fencing tokens of their locks",
        plan: fencing::plan,
    },
    Scenario {
        name: NO_OPS,
        story: "the faults of the swarm, over clients many of whose writes change nothing",
        plan: no_ops::plan,
    },
    Scenario {
        name: "fields",
        story: "the faults of the swarm, over hashes whose fields end",
        plan: fields::plan,
    },
    Scenario {
        name: "jobs",
        story: "the faults of the swarm, over jobs in a stream, and workers of a group who wait for them, and take over from those who are slow",
        plan: jobs::plan,
    },
    Scenario {
        name: "full-memory",
        story: "the faults of the swarm, over keys that are evicted all the time; locks are not",
        plan: full_memory::plan,
    },
    Scenario {
        name: "full-cache",
        story: "the faults of the swarm, with a flood of lock-like cache entries and expiring lists beside a lock and a queue",
        plan: full_cache::plan,
    },
    Scenario {
        name: "oversized",
        story: "the faults of the swarm, with requests that need more memory than the nodes have",
        plan: oversized::plan,
    },
    Scenario {
        name: "power-cut-all",
        story: "all machines lose power at once, again and again",
        plan: power_cut_all::plan,
    },
    Scenario {
        name: "paused-leader-read",
        story: "a leader stands still while another is elected, and then meets the reads that waited for it",
        plan: paused_leader_read::plan,
    },
    Scenario {
        name: "lease-cut-off",
        story: "a leader is cut off while its lease runs, after answers that came late or writes that its own disk took late",
        plan: leases::is_cut_off,
    },
    Scenario {
        name: "transfer-in-lease",
        story: "a leader hands over, its word comes late, and just then it is cut off",
        plan: leases::hands_over,
    },
    Scenario {
        name: "restart-in-lease",
        story: "a voter that has just answered the leader starts again, and is asked for its vote",
        plan: leases::voter_restarts,
    },
    Scenario {
        name: "lease-at-election",
        story: "leaders change over a slow network, and the next one does not know yet what is committed",
        plan: leases::follows_another,
    },
    Scenario {
        name: "upgrade-roulette",
        story: "nodes get the next release and the present one again, and its semantics level begins once all have it",
        plan: upgrade_roulette::plan,
    },
    Scenario {
        name: "figure-8",
        story: "leaders of later terms overwrite what lies on most nodes: figure 8 of the Raft paper",
        plan: figure_8::plan,
    },
    Scenario {
        name: "blocked-pop-failover",
        story: "clients wait for elements of queues while one leader after the other is lost",
        plan: blocked_pop_failover::plan,
    },
    Scenario {
        name: "silent-gateway",
        story: "nodes are gone for longer than a session while clients wait and listen on them",
        plan: silent_gateway::plan,
    },
    Scenario {
        name: "lost-quorum",
        story: "most nodes are gone, and clients ask those that are left where the leader is",
        plan: lost_quorum::plan,
    },
    Scenario {
        name: "fsyncgate",
        story: "a sync fails, and then the power goes",
        plan: fsyncgate::plan,
    },
    Scenario {
        name: "torn-tail",
        story: "the power goes while records longer than a sector are written",
        plan: torn_tail::plan,
    },
    Scenario {
        name: "torn-snapshot",
        story: "a process ends while it writes a snapshot",
        plan: torn_snapshot::plan,
    },
    Scenario {
        name: "snapshot-churn",
        story: "snapshots at every turn, and nodes that are away or end meanwhile",
        plan: snapshot_churn::plan,
    },
    Scenario {
        name: "broken-transfers",
        story: "nodes need a snapshot, and no stream to them lives for as long as one takes",
        plan: broken_transfers::plan,
    },
    Scenario {
        name: "full-disk",
        story: "a leader without space hands over to a peer that does not answer",
        plan: full_disk::plan,
    },
    Scenario {
        name: "storms",
        story: "nothing breaks, and hundreds of clients connect at once, again and again, most of them to no good",
        plan: storms::plan,
    },
    Scenario {
        name: "bit-rot",
        story: "a node's log rots when the two others need it most",
        plan: corrupted::rots,
    },
    Scenario {
        name: "lost-tail",
        story: "a node's last segment is deleted when the two others need it most",
        plan: corrupted::loses_tail,
    },
    Scenario {
        name: "minority-rot",
        story: "logs and snapshots of a minority rot again and again, and are made good by the others, who have troubles of their own",
        plan: corrupted::minority_rots,
    },
    Scenario {
        name: "forgotten-term",
        story: "a node forgets that it has voted a leader out, and hears nobody but that leader",
        plan: corrupted::forgets_a_term,
    },
    Scenario {
        name: "back-in-time",
        story: "a node's volume is rolled back when the two others need it most",
        plan: corrupted::is_rolled_back,
    },
    Scenario {
        name: "found-out",
        story: "a follower's volume is rolled back, and passes for the member's until the leader speaks to it",
        plan: corrupted::is_found_out,
    },
    Scenario {
        name: "rotten-snapshot",
        story: "the snapshot that a follower needs rots on the leader's disk, and nobody writes any more",
        plan: corrupted::snapshot_rots,
    },
    Scenario {
        name: "rot-during-start",
        story: "a member's snapshot is damaged while the member starts from it",
        plan: corrupted::snapshot_rots_during_start,
    },
    Scenario {
        name: "copied-back",
        story: "a node's directory is replaced by a copy of it when the two others need it most",
        plan: corrupted::is_copied_back,
    },
    Scenario {
        name: "wiped-disk",
        story: "a node's disk is wiped when the two others need it most",
        plan: corrupted::is_wiped,
    },
    Scenario {
        name: "divergence",
        story: "the state of a node diverges, and nodes are killed or cut off while it is being replaced",
        plan: divergence::one_node,
    },
    Scenario {
        name: "no-majority",
        story: "the states of the voters differ, and none of them has a majority",
        plan: divergence::no_majority,
    },
    Scenario {
        name: "member-carousel",
        story: "nodes join, go and take each other's places, while others end, stand still or are cut off",
        plan: members::carousel,
    },
    Scenario {
        name: "strangers",
        story: "a node is away until the two others have been replaced",
        plan: members::strangers,
    },
    Scenario {
        name: "cut-while-joint",
        story: "a node takes another's place, and just then the leader is heard by the new one only",
        plan: members::cut_while_joint,
    },
    Scenario {
        name: interrupted_formation::NAME,
        story: "nodes are killed or lose power while they share a generated secret and form their cluster",
        plan: interrupted_formation::plan,
    },
    Scenario {
        name: "wiped-founder",
        story: "the node that began a cluster by itself gets an empty disk, and starts with its old flags",
        plan: members::wiped_founder,
    },
    Scenario {
        name: "shrinks",
        story: "of two nodes one goes, and the other ends while it writes down that it is alone",
        plan: members::shrinks,
    },
    Scenario {
        name: "clock-jump",
        story: "wall clocks jump by hours and leaders change; log time does not notice",
        plan: clock_jump::plan,
    },
    Scenario {
        name: "clock-step",
        story: "the clocks of a majority are set by minutes or hours; wall time follows them, and TTLs do not change",
        plan: clock_jump::majority_steps,
    },
    Scenario {
        name: "wrong-clock",
        story: "one clock of three is hours off while leaders change and all nodes lose power; the cluster's time ignores it",
        plan: clock_jump::one_is_wrong,
    },
    Scenario {
        name: "expiry-handover",
        story: "fast and slow clocks, at the limits of what is kept in time, take log time over from each other",
        plan: expiry_handover::plan,
    },
    Scenario {
        name: "lock-under-gc",
        story: "locks on nodes that stand still now and then",
        plan: lock_under_gc::plan,
    },
    Scenario {
        name: "paused-newcomer",
        story: "a node stands still before it has heard anything, and then hears what is old",
        plan: paused_newcomer::plan,
    },
    Scenario {
        name: "clinging-leader",
        story: "a leader reaches one node only, for good, and that node is needed by the others",
        plan: clinging_leader::plan,
    },
    Scenario {
        name: "flapping-node",
        story: "a follower comes and goes; nobody is to be elected for it",
        plan: flapping_node::plan,
    },
    Scenario {
        name: "split-votes",
        story: "several stand for leader in one term, and voters lose power right after their vote",
        plan: split_votes::plan,
    },
    Scenario {
        name: "slow-disks",
        story: "all disks are slower than an election timeout; nobody is to be elected for it",
        plan: slow_disks::plan,
    },
    Scenario {
        name: "slow-leader",
        story: "the leader's disk stays slow; another node must take over",
        plan: slow_leader::plan,
    },
    Scenario {
        name: "slow-follower",
        story: "a follower's disk is slow; it is behind all the time, and needs no snapshot for it",
        plan: slow_follower::plan,
    },
    Scenario {
        name: "slow-rounds",
        story: "read indexes are asked for over a slow network, again and again",
        plan: slow_rounds::plan,
    },
    Scenario {
        name: "big-values",
        story: "values in several parcels, and nodes that end right after a snapshot",
        plan: big_values::plan,
    },
    Scenario {
        name: "watched-deadlines",
        story: "keys end while they are watched; WATCH in one pipeline with what follows",
        plan: watched_deadlines::plan,
    },
    Scenario {
        name: "lone-node",
        story: "a node on its own starts again and again on a slow disk",
        plan: lone_node::plan,
    },
    Scenario {
        name: "flushed-state",
        story: "databases are flushed, and keys change, while snapshots of them are written",
        plan: flushed_state::plan,
    },
    Scenario {
        name: "random-writes",
        story: "scripts write what they draw by chance, and nodes start again",
        plan: random_writes::plan,
    },
    Scenario {
        name: "copies-behind",
        story: "followers need snapshots again and again, and their clients stay, with copies of what has changed meanwhile",
        plan: client_cache::skip_changes,
    },
];

/// The one of that name.
pub fn named(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}

/// The scenario in which writes that change nothing are answered without the log, whatever the seed.
pub const NO_OPS: &str = "no-ops";

impl Scenario {
    /// Whether it is made for one thing: neither the swarm nor calm.
    pub fn is_designed(&self) -> bool {
        ![SWARM, "calm"].contains(&self.name)
    }

    /// The plan of a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        let mut plan = (self.plan)(seed);
        self.name.clone_into(&mut plan.head.scenario);
        plan
    }
}

/// When faults end, unless a scenario says otherwise.
const HEAL_MS: u64 = 12_000;

/// The settings that most scenarios begin with: so many nodes, clocks that are kept in time, all kinds of work.
fn head(seed: u64, draws: &mut Draws, nodes: u64) -> Head {
    let small = draws.chance(85); // big files are never cut off, nor does a snapshot ever travel
    Head {
        plan: VERSION,
        scenario: String::new(),
        seed,
        class: Class::BoundedClocks,
        clocks: (0..nodes).map(|_| kept_clock(draws)).collect(),
        spares: 0,
        latency_ms: draws.between(1, 15),
        segment_bytes: if small { 4096 } else { 1 << 20 },
        snapshot_log_bytes: if small { 8 * 1024 } else { 4 << 20 },
        // Sometimes shorter than the faults last, so that requests time out in every state.
        request_timeout_ms: draws.pick(&[800, 1500, 5000]),
        scrub_pause_ms: SCRUB_PAUSE_MS,
        clients: draws.between(4, 6),
        maxmemory: 0,
        memory_limit: 0,
        mix: Mix {
            stale_percent: Draws::new(seed, "stale reads").pick(&[0, 0, 10, 40]),
            ..Mix::draw(draws)
        },
        steps: BTreeMap::new(),
        skipped: BTreeMap::new(),
        heal_ms: HEAL_MS,
        abandoned: Vec::new(),
        rotten: Vec::new(),
    }
}

/// A clock that is kept in time; its rate is always a little off.
fn kept_clock(draws: &mut Draws) -> ClockPlan {
    ClockPlan {
        skew_ms: draws.between(0, 2 * SKEW_MS) as i64 - SKEW_MS as i64,
        drift_ppm: draws.below(2 * DRIFT_PPM) as i64 - DRIFT_PPM as i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// A seed gives one plan, other seeds give others, and every plan can be written and read.
    #[test]
    fn plans_repeat() {
        for scenario in ALL {
            let plans: Vec<Plan> = (0..40).map(|seed| scenario.plan(seed)).collect();
            for (seed, plan) in (0..).zip(&plans) {
                assert_eq!(scenario.plan(seed), *plan, "{} {seed}", scenario.name);
                assert_eq!(&Plan::from_text(&plan.to_text()).expect("it is a plan"), plan);
            }
            assert!(plans.windows(2).all(|pair| pair[0].to_text() != pair[1].to_text()));
        }
    }

    /// The swarm draws every kind of fault, and some seeds without any.
    #[test]
    fn the_swarm_is_wide() {
        let swarm = named("swarm").expect("it is there");
        let plans: Vec<Plan> = (0..300).map(|seed| swarm.plan(seed)).collect();
        let families: BTreeSet<&str> = plans
            .iter()
            .flat_map(|plan| plan.faults.iter().map(|planned| planned.fault.family()))
            .collect();
        assert_eq!(families.len(), swarm::FAMILIES, "{families:?}");
        assert!(plans.iter().any(|plan| plan.faults.is_empty()));
        assert!(plans.iter().any(|plan| !plan.head.abandoned.is_empty()));
    }
}
