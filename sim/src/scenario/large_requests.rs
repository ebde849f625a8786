//! Large values and transactions on nodes whose memory is full of chat histories. Odd seeds have swarm
//! faults. In the others, hot keys must survive, and only the leader may choose the keys to evict.

use super::builder::PlanBuilder;
use super::swarm;
use crate::plan::{Plan, WorkloadKind};

/// Leaves 13 MiB for data on the smallest node.
const MEMORY_BYTES: u64 = 48 << 20;

pub(super) fn plan(seed: u64) -> Plan {
    let has_faults = seed % 2 == 1;
    let nodes = if seed % 8 == 6 { 1 } else { 3 };
    let mut plan =
        if has_faults { swarm::plan(seed) } else { PlanBuilder::new(seed, "large", nodes).build() };
    let header = &mut plan.header;
    (header.memory_limit, header.maxmemory) = (MEMORY_BYTES, MEMORY_BYTES);
    (header.segment_bytes, header.snapshot_log_bytes) = (1 << 20, 8 << 20);
    header.request_timeout_ms = 10_000;
    header.mix.kinds = vec![WorkloadKind::Histories];
    header.mix.kinds.extend((!has_faults).then_some(WorkloadKind::HotKeys));
    // The reference model encodes its replies in RESP2.
    (header.mix.resp3, header.mix.large_values) = (false, true);
    plan
}
