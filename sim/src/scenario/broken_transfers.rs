//! A node is unreachable for so long that it needs a snapshot. When it returns, its peer
//! connections are repeatedly reset before the transfer can finish. Each transfer must resume where
//! the previous one stopped, unless a newer snapshot exists.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Impairment, Plan, Target, Trigger};
use crate::ports::net::StreamScope;

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "broken-transfers", 3);
    // Build a state of about 100 kB from short commands, because a large command would not get
    // through between two resets.
    builder.set_register_commands(&[
        "SETRANGE", "SETRANGE", "APPEND", "STRLEN", "GETRANGE", "COPY", "DEL",
    ]);
    builder.header.mix.setrange_stride_bytes = 4000;
    // with more clients, the resets would leave too many pending operations for the linearizability
    // check
    builder.header.clients = 3;
    builder.header.snapshot_log_bytes = builder.rng.pick(&[8 << 10, 16 << 10, 32 << 10]);
    builder.header.heal_ms = 14_000;
    let mut at = FORMED_MS;
    while at + 4000 < builder.header.heal_ms {
        let node = Target::Node(builder.random_node());
        let down_ms = builder.rng.between(800, 2000);
        let fault = if builder.rng.chance(50) {
            Fault::Kill { node }
        } else {
            cut(node, CutDirection::Both)
        };
        builder.add(Trigger::At(at), down_ms, fault);
        let impairment = Impairment::Reset(builder.rng.pick(&[20_000, 40_000, 80_000]));
        let duration_ms = builder.rng.between(1000, 2500);
        let resets = Fault::Streams { node, scope: StreamScope::Peers, impairment };
        builder.add(Trigger::At(at + down_ms - 100), duration_ms, resets);
        at += down_ms + duration_ms + builder.rng.between(100, 800);
    }
    builder.build()
}
