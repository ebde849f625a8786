//! Five nodes on a slow network repeatedly lose their leader, so that several candidates campaign
//! in one term. Nodes lose power right after they vote.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "split-votes", 5);
    builder.header.latency_ms = 15;
    // two leaders in one term should be detected directly, not only through their writes
    builder.header.clients = 2;
    let slow = builder.rng.between(100, 350);
    for node in 1..=5 {
        let node = Target::Node(node);
        builder.add(Trigger::At(FORMED_MS), 60_000, Fault::SlowNetwork { node, ms: slow });
    }
    for round in 0..6 {
        let at = FORMED_MS + 300 + round * 1000 + builder.rng.between(0, 300);
        builder.add(Trigger::At(at), 300, Fault::Kill { node: Target::Leader });
    }
    let mut nth = builder.rng.between(5, 8);
    for _ in 0..6 {
        let when = Trigger::Message { kind: "MsgRequestVoteResponse".to_owned(), nth };
        builder.add(when, 100, Fault::PowerCut { node: Target::Cause, silent: false });
        nth += builder.rng.between(1, 4);
    }
    // If the first leader replicates nothing, a second one in its term leaves no trace in the logs.
    if seed % 2 == 1 {
        let fault = Fault::PowerCut { node: Target::Cause, silent: true };
        builder.add(Trigger::LeaderElected(1), 300, fault);
    }
    builder.build()
}
