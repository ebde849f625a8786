//! Swarm faults with strings that are stored compressed. The nodes compress at different levels, so a
//! request that is repeated through another node has other frames.

use super::swarm;
use crate::plan::{Plan, PlanHeader, WorkloadKind};

/// The name of the scenario.
pub const NAME: &str = "compression";
/// From this seed on, a quarter of the runs of every scenario compress.
const FIRST_SEED: u64 = 10_000;

/// Returns the setting `compression` of a run, or `None` for the default.
pub fn setting(header: &PlanHeader) -> Option<&'static str> {
    if header.scenario == NAME || header.seed >= FIRST_SEED && header.seed.is_multiple_of(4) {
        return Some("yes");
    }
    // Its values shrink so much that a load which compresses never meets a full cache.
    (header.scenario == "full-restore" && header.seed % 8 != 7).then_some("no")
}

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.header.mix;
    mix.kinds = [WorkloadKind::Registers; 3].into();
    mix.kinds.extend([WorkloadKind::Once, WorkloadKind::Expiry]);
    (mix.kilobytes, mix.registers) = (true, crate::plan::WorkloadMix::all_workloads().registers);
    plan
}
