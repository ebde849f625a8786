//! One follower has a slow disk and always lags behind the others. Connections are reset
//! occasionally, so the leader resends unacknowledged entries. The follower must catch up from the
//! log and never need a snapshot.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Impairment, Plan, Target, Trigger, WorkloadKind};
use crate::ports::net::StreamScope;

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "slow-follower", 3);
    builder.set_workloads(&[WorkloadKind::Counters, WorkloadKind::Registers]);
    // A leader keeps at most four times this much log for a lagging follower. The follower's disk
    // can stall for the whole run, so the run's log must fit into that limit.
    builder.header.snapshot_log_bytes = 160 << 10;
    builder.header.request_timeout_ms = 5000;
    builder.header.heal_ms = 14_000;
    let duration_ms = builder.header.heal_ms - FORMED_MS;
    let ms = builder.rng.between(800, 1600);
    builder.add(
        Trigger::At(FORMED_MS),
        duration_ms,
        Fault::SlowDisk { node: Target::Follower, ms },
    );
    let impairment = Impairment::Reset(builder.rng.pick(&[30_000, 60_000]));
    let resets = Fault::Streams { node: Target::Leader, scope: StreamScope::Peers, impairment };
    builder.add(Trigger::At(FORMED_MS), duration_ms, resets);
    builder.build()
}
