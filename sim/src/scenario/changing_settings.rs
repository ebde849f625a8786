//! The faults of the swarm, while clients and restarts change replicated settings. Each start of a node states another
//! `stream-node-max-entries` (`world/build.rs`). All replicas must change a setting at the same entry.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = vec![Kind::Settings];
    plan.head.mix.resp3 = false; // the reference encodes its replies in RESP2
    plan
}
