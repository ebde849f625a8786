//! Swarm faults while clients and restarts change replicated settings. A node is configured with a
//! different `stream-node-max-entries` on each restart (`world/build.rs`). All replicas must change
//! a setting at the same entry.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Settings];
    plan.header.mix.resp3 = false; // the reference model encodes its replies in RESP2
    plan
}
