//! Swarm faults with strings that are stored compressed. The nodes compress at different levels, so a
//! request that is repeated through another node has other frames.

use super::swarm;
use crate::plan::{Plan, PlanHeader, WorkloadKind};

/// The name of the scenario.
pub const NAME: &str = "compression";
/// From this seed on, a quarter of the runs of every scenario compress.
const FIRST_SEED: u64 = 10_000;

/// Returns whether a run has `compression yes`. Any other run compresses only in a full cache.
pub fn is_always_on(header: &PlanHeader) -> bool {
    header.scenario == NAME || header.seed >= FIRST_SEED && header.seed.is_multiple_of(4)
}

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.header.mix;
    mix.kinds = [WorkloadKind::Registers; 3].into();
    mix.kinds.extend([WorkloadKind::Once, WorkloadKind::Expiry]);
    (mix.kilobytes, mix.registers) = (true, crate::plan::WorkloadMix::all_workloads().registers);
    plan
}
