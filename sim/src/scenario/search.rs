//! Swarm faults with searches over hashes and JSON documents that change and expire.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Search];
    plan.header.mix.resp3 = false; // in RESP3, FT.SEARCH replies with a map
    plan
}
