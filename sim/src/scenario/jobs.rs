//! Swarm faults with a job queue on a stream. The workers of a consumer group block for jobs,
//! sometimes for a long time.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Jobs];
    plan.header.mix.long_wait_percent = 20;
    plan.header.mix.resp3 = false; // in RESP3, XREADGROUP replies with a map
    plan
}
