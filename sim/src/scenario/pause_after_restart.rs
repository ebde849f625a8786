//! A node restarts and is paused before it has received any message. The other nodes are killed in
//! the meantime. When the node resumes, it processes stale queued messages and receives no newer
//! ones. Its peers, once restarted, have even older information.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "paused-newcomer", 3);
    builder.set_workloads(&[WorkloadKind::Locks, WorkloadKind::Expiry, WorkloadKind::Counters]);
    let mut at = FORMED_MS;
    while at + 2500 < builder.header.heal_ms {
        let restarted = builder.random_node();
        let node = Target::Node(restarted);
        let killed = builder.add(Trigger::At(at), 50, Fault::Kill { node });
        // After this delay, the node's connections are open and the first messages are in flight.
        let delay_ms = 50 + builder.rng.between(2, 60);
        let pause_ms = builder.rng.between(700, 1400);
        let pause = builder.add_after(killed, delay_ms, pause_ms, Fault::Pause { node });
        let others = [restarted % 3 + 1, (restarted + 1) % 3 + 1];
        for other in others {
            let when = builder.rng.between(60, 300);
            let node = Target::Node(other);
            builder.add_after(pause, when, pause_ms, Fault::Kill { node });
        }
        at += 50 + delay_ms + pause_ms + builder.rng.between(1500, 2500);
    }
    builder.build()
}
