//! The leader is paused for longer than an election takes, and its peer traffic is held back a
//! little longer. When it resumes, its state is stale, and it receives client reads before any
//! message from its peers.

use super::builder::{FORMED_MS, PlanBuilder, hold};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "paused-leader-read", 3);
    builder.set_register_commands(&["GET", "SET", "MGET", "STRLEN"]);
    builder.header.request_timeout_ms = 5000; // reads must not time out before they are answered
    let mut at = FORMED_MS;
    while at + 3000 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(1500, 2500);
        let pause =
            builder.add(Trigger::At(at), duration_ms, Fault::Pause { node: Target::Leader });
        let hold_ms = duration_ms + builder.rng.between(20, 400);
        builder.add(Trigger::After { fault: pause, ms: 0 }, hold_ms, hold(Target::Leader));
        at += hold_ms + builder.rng.between(300, 900);
    }
    builder.build()
}
