//! No faults. A violation here is either a false positive or a bug that occurs in normal operation.

use crate::base::rng::SimRng;
use crate::plan::Plan;

pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "calm");
    let mut header = super::default_header(seed, &mut rng, 3);
    header.request_timeout_ms = 5000; // no request should take this long
    Plan { header, faults: Vec::new() }
}
