//! The faults of the swarm, over hashes whose fields end, and keys that do.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = vec![Kind::Fields, Kind::Fields, Kind::Fields, Kind::Expiry];
    plan
}
