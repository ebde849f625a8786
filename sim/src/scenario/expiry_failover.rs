//! Clocks have the maximum allowed skew and drift, and leadership moves between fast and slow
//! clocks. No key may expire early or outlive its TTL.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{ClockPlan, CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};
use crate::ports::clock::{DRIFT_PPM, SKEW_MS};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "expiry-handover", 3);
    builder.set_workloads(&[
        WorkloadKind::Expiry,
        WorkloadKind::Locks,
        WorkloadKind::Limiter,
        WorkloadKind::WatchedExpiry,
    ]);
    for (at, clock) in (seed..).zip(&mut builder.header.clocks) {
        let sign = if at % 2 == 0 { 1 } else { -1 };
        *clock = ClockPlan { skew_ms: sign * SKEW_MS as i64, drift_ppm: sign * DRIFT_PPM as i64 };
    }
    let mut at = FORMED_MS;
    while at + 2000 < builder.header.heal_ms {
        let node = Target::Leader;
        let fault = match builder.rng.below(4) {
            0 => Fault::Pause { node },
            1 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: true },
            _ => cut(node, CutDirection::Both),
        };
        let duration_ms = builder.rng.between(1500, 2200);
        builder.add(Trigger::At(at), duration_ms, fault);
        at += duration_ms + builder.rng.between(200, 800);
    }
    builder.build()
}
