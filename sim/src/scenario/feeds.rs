//! Swarm faults with feeds of messages and keyspace events, and consumers that reconnect.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Feeds];
    plan.header.mix.resp3 = false; // in RESP3, XREAD replies with a map
    plan
}
