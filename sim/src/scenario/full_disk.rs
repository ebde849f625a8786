//! The leader's disk is briefly full, so it starts a leadership transfer, but the target does not
//! respond. The leader rejects the proposals that arrive during the transfer, and then remains the
//! leader.

use super::builder::{FORMED_MS, PlanBuilder, hold};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "full-disk", 3);
    let mut at = FORMED_MS;
    while at + 1500 < builder.header.heal_ms {
        let free_bytes = builder.rng.pick(&[0, 500, 3000]);
        let duration_ms = builder.rng.between(50, 600);
        let full = Fault::DiskFull { node: Target::Leader, free_bytes };
        let full = builder.add(Trigger::At(at), duration_ms, full);
        if seed.is_multiple_of(3) {
            break; // a later election would repair what an aborted transfer has left behind
        }
        let silence = builder.rng.between(300, 900);
        let fault = match builder.rng.below(3) {
            0 => Fault::Pause { node: Target::Follower },
            1 => Fault::SlowDisk { node: Target::Follower, ms: 300 },
            _ => hold(Target::Leader),
        };
        builder.add_after(full, 0, silence, fault);
        at += builder.rng.between(900, 1600);
    }
    // A target that is only delayed would still take over when it gets this message.
    let when = Trigger::Message { kind: "MsgTimeoutNow".to_owned(), nth: 1 };
    builder.add(when, 900, Fault::Kill { node: Target::Follower });
    builder.build()
}
