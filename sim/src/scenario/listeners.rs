//! The faults of the swarm, over clients that publish and listen, also to keys that end: nodes end and are cut off with subscribers on
//! them, and snapshots take the place of messages.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds =
        vec![Kind::Messages, Kind::Messages, Kind::Messages, Kind::Counters, Kind::Expiry];
    plan
}
