//! A node with a slow network sends read index requests while the other nodes handle writes
//! quickly. The slow requests are retried, and the replies arrive out of order.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "slow-rounds", 3);
    builder.set_register_commands(&["GET", "SET", "GET", "MGET"]);
    builder.header.latency_ms = 2;
    builder.header.request_timeout_ms = 5000;
    builder.header.mix.depth_max = 2;
    let mut at = FORMED_MS;
    while at + 500 < builder.header.heal_ms {
        let node = Target::Node(builder.random_node());
        let ms = builder.rng.between(60, 450);
        let duration_ms = builder.rng.between(800, 2500);
        builder.add(Trigger::At(at), duration_ms, Fault::SlowNetwork { node, ms });
        at += duration_ms;
    }
    builder.build()
}
