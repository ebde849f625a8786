//! Scenarios in which a node could keep its lease after losing leadership: a partition, a
//! leadership transfer, a voter restart, delayed replies and a slow disk. Clients read far more
//! than they write, so that stale reads are visible and the logs stay identical.

use super::builder::{FORMED_MS, PlanBuilder, cut, hold};
use crate::plan::{CutDirection, CutFrom, Fault, Impairment, Plan, Target, Trigger};
use crate::ports::net::StreamScope;

/// An upper bound on the time for a lease to expire and an election to finish.
const ELECTION_MS: u64 = 1400;
/// The shortest `failover-timeout` that gives a leader the longest lease.
const LONG_LEASE_TIMEOUT_MS: u64 = 2100;

fn lease_builder(seed: u64, rng_stream: &str) -> PlanBuilder {
    let mut builder = PlanBuilder::new(seed, rng_stream, 3);
    let reads = ["GET", "GET", "MGET", "GET", "GET", "STRLEN"];
    builder.set_register_commands(&[reads.as_slice(), &reads, &["SET"]].concat());
    builder.header.request_timeout_ms = 5000; // reads must not time out before they are answered
    builder
}

/// The leader is partitioned while the others hold an election. Before that, its connections may be
/// delayed or its disk may be slow.
pub(super) fn partitioned_leader(seed: u64) -> Plan {
    let mut builder = lease_builder(seed, "lease-cut-off");
    let mut at = FORMED_MS;
    while at + 3000 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(ELECTION_MS, 2200);
        let leader = Target::Leader;
        match builder.rng.below(3) {
            0 => {
                // The replies to the leader's heartbeats arrive long after the followers have
                // started their election timers.
                let (scope, impairment) = (StreamScope::Peers, Impairment::Coalesce(600));
                let fault = Fault::Streams { node: leader, scope, impairment };
                let late = builder.add(Trigger::At(at), 1300, fault);
                let delay_ms = builder.rng.between(50, 590);
                builder.add_after(late, delay_ms, duration_ms, cut(leader, CutDirection::Out));
            }
            1 => {
                let ms = builder.rng.between(100, 300);
                builder.add(Trigger::At(at), duration_ms, Fault::SlowDisk { node: leader, ms });
                builder.add(
                    Trigger::At(at + duration_ms),
                    duration_ms,
                    cut(leader, CutDirection::Both),
                );
                at += duration_ms;
            }
            _ => {
                builder.add(Trigger::At(at), duration_ms, cut(leader, CutDirection::Both));
            }
        }
        at += duration_ms + builder.rng.between(500, 1200);
    }
    builder.build()
}

/// A firewall resets every connection between the leader and its peers. The nodes have different
/// settings, so the leader's lease may be longer than the one that a voter would choose.
pub(super) fn reset_links(seed: u64) -> Plan {
    let mut builder = lease_builder(seed, "reset-in-lease");
    builder.header.latency_ms = builder.rng.between(1, 4);
    builder.header.failover_timeouts_ms = vec![(builder.random_node(), LONG_LEASE_TIMEOUT_MS / 3)];
    for at in (FORMED_MS..builder.header.heal_ms).step_by(1500) {
        let (node, scope, impairment) = (Target::Leader, StreamScope::Peers, Impairment::Reset(1));
        let when = Trigger::At(at + builder.rng.below(100));
        builder.add(when, 600, Fault::Streams { node, scope, impairment });
    }
    builder.build()
}

/// A leader with a full disk transfers leadership. Its `MsgTimeoutNow` is delayed, and it is
/// partitioned just as the message arrives.
pub(super) fn leadership_transfer(seed: u64) -> Plan {
    let mut builder = lease_builder(seed, "transfer-in-lease");
    builder.header.failover_timeouts_ms = (1..=3).map(|id| (id, LONG_LEASE_TIMEOUT_MS)).collect();
    builder.header.latency_ms = builder.rng.between(10, 25);
    let mut at = FORMED_MS;
    let mut nth = 1;
    while at + 2000 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(50, 300);
        let full = Fault::DiskFull { node: Target::Leader, free_bytes: 0 };
        builder.add(Trigger::At(at), duration_ms, full);
        let (kind, late) = ("MsgTimeoutNow".to_owned(), builder.rng.between(30, 300));
        let held = Fault::Cut {
            node: Target::Cause,
            direction: CutDirection::Out,
            from: CutFrom::Peers,
            held: true,
        };
        let held = builder.add(Trigger::Message { kind, nth }, late, held);
        let arrival_ms = builder.rng.between(1, builder.header.latency_ms + 5);
        builder.add_after(held, late + arrival_ms, 1200, cut(Target::Leader, CutDirection::Both));
        nth += 1;
        at += builder.rng.between(2000, 2600);
    }
    builder.build()
}

/// A voter restarts right after it has answered a heartbeat, and can no longer reach the leader. A
/// candidate that lost contact with the leader earlier then requests its vote. Nothing is written
/// in the meantime, so the candidate's log is up to date and the voter cannot reject it as stale.
pub(super) fn voter_restarts(seed: u64) -> Plan {
    let mut builder = lease_builder(seed, "restart-in-lease");
    builder.header.heal_ms = 12_000;
    let leader = builder.random_node();
    builder.header.failover_timeouts_ms = vec![(leader, LONG_LEASE_TIMEOUT_MS)];
    let partition = |node, from: CutFrom, held| {
        let node = Target::Node(node);
        Fault::Cut { node, direction: CutDirection::Both, from, held }
    };
    // At first the other two nodes can reach only the intended leader, so no other node can be
    // elected.
    let [one, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    builder.add(Trigger::At(1500), 4000, partition(one, CutFrom::Node(other), false));
    builder.add(Trigger::At(1700), 3000, Fault::Pause { node: Target::Leader });
    let mut at = 6000;
    while at + 3000 < builder.header.heal_ms {
        let (voter, candidate) = if builder.rng.chance(50) { (one, other) } else { (other, one) };
        let (kill_after_ms, down) = (builder.rng.between(600, 1400), builder.rng.between(10, 80));
        for node in 1..=3 {
            builder.add(
                Trigger::At(at),
                kill_after_ms + down + 70,
                partition(node, CutFrom::Clients, true),
            );
        }
        let silence = Trigger::At(at + 60);
        let silence =
            builder.add(silence, 2300, partition(leader, CutFrom::Node(candidate), false));
        builder.add_after(
            silence,
            kill_after_ms,
            1200,
            partition(leader, CutFrom::Node(voter), false),
        );
        builder.add_after(
            silence,
            kill_after_ms + 1,
            down,
            Fault::Kill { node: Target::Node(voter) },
        );
        at += builder.rng.between(3000, 3400);
    }
    builder.build()
}

/// Leaders fail on a slow network, so each new leader takes a while to learn the commit index.
pub(super) fn new_leader(seed: u64) -> Plan {
    let mut builder = lease_builder(seed, "lease-at-election");
    builder.header.latency_ms = builder.rng.between(20, 60);
    let mut at = FORMED_MS + 1000;
    while at + 2000 < builder.header.heal_ms {
        let down = builder.rng.between(1600, 2400);
        match builder.rng.below(2) {
            0 => builder.add(Trigger::At(at), down, Fault::Kill { node: Target::Leader }),
            _ => builder.add(Trigger::At(at), down, hold(Target::Leader)),
        };
        at += down + builder.rng.between(300, 700);
    }
    builder.build()
}
