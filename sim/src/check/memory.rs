//! Checks that a node's heap is bounded by its data and its number of clients.
//!
//! The bound must hold even if clients never read their replies, send partial commands, or connect
//! by the thousand.

use crate::base::Violation;
use crate::plan::{Fault, GREEDY_CLIENTS, Plan, PlannedFault, Trigger, WorkloadKind};

/// The limit under the normal workloads. It covers the keys, the entries since the last snapshot,
/// in-flight requests, and messages queued for unreachable peers (up to 64 MiB per peer, mostly
/// shared with the log).
const NODE_BYTES: u64 = 48 << 20;
/// The limit for the workload of oversized requests, which come in two sizes. A request of the
/// smaller size is accepted by a single node, or by a cluster whose smallest node has not
/// registered yet. A request of the larger size is never accepted, and allocating its memory would
/// exceed this limit.
const OVERSIZED_NODE_BYTES: u64 = 72 << 20;
/// The extra allowance for values of several hundred kilobytes.
const BIG_VALUES_BYTES: u64 = 24 << 20;
/// The allowance per storm client, for its input buffer and connection state.
const STORM_CLIENT_BYTES: u64 = 20 << 10;
/// The allowance per client that never reads its replies. It covers the output buffer size at which
/// the node pauses the client, plus the reply that crossed that threshold.
const GREEDY_BYTES: u64 = 2 << 20;

/// How long clients may stay connected after their storm ends.
const STORM_LINGER_MS: u64 = 500;

/// Returns the maximum heap size of a node in a run of this plan.
pub fn limit_bytes(plan: &Plan) -> u64 {
    let mix = &plan.header.mix;
    let big = if mix.large_values || mix.big_percent > 0 { BIG_VALUES_BYTES } else { 0 };
    let node = if mix.kinds.contains(&WorkloadKind::Oversized) {
        OVERSIZED_NODE_BYTES
    } else {
        NODE_BYTES + big
    };
    node + storm_bytes(&plan.faults)
}

/// Returns the peak allowance for concurrent storms. A storm without a fixed start time is assumed
/// to overlap all others.
fn storm_bytes(faults: &[PlannedFault]) -> u64 {
    let storms = faults.iter().filter_map(|planned| match (&planned.when, &planned.fault) {
        (Trigger::At(ms), Fault::Storm { clients, .. }) => {
            Some((*ms, *ms + planned.duration_ms + STORM_LINGER_MS, *clients))
        }
        (_, Fault::Storm { clients, .. }) => Some((0, u64::MAX, *clients)),
        _ => None,
    });
    let storms: Vec<(u64, u64, u64)> = storms.collect();
    let cost =
        |clients: u64| clients * STORM_CLIENT_BYTES + clients.min(GREEDY_CLIENTS) * GREEDY_BYTES;
    let concurrent = |at: u64| {
        let active = storms.iter().filter(move |(from, to, _)| (*from..=*to).contains(&at));
        active.map(|(.., clients)| cost(*clients)).sum()
    };
    storms.iter().map(|(from, ..)| concurrent(*from)).max().unwrap_or(0)
}

/// Returns a violation if a node's peak heap size exceeds the limit.
pub fn check(node: u64, peak_bytes: u64, limit_bytes: u64) -> Option<Violation> {
    (peak_bytes > limit_bytes).then(|| {
        let text =
            format!("n{node} used {peak_bytes} bytes of heap, above the limit of {limit_bytes}");
        Violation::new("memory", text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Target;

    #[test]
    fn heap_above_the_limit_is_detected() {
        let mut plan = crate::scenario::find("calm").expect("the scenario exists").plan(0);
        (plan.header.mix.large_values, plan.header.mix.big_percent) = (false, 0);
        let base = limit_bytes(&plan);
        let fault = Fault::Storm { node: Target::Leader, clients: 100 };
        for at in [1000, 9000] {
            let (when, fault) = (Trigger::At(at), fault.clone());
            plan.faults.push(PlannedFault {
                number: at as u32,
                shard: 0,
                when,
                duration_ms: 900,
                fault,
            });
        }
        let with_storms = limit_bytes(&plan);
        assert!(check(2, base, base).is_none() && check(2, base + 1, base).is_some());
        assert_eq!(with_storms - base, 100 * STORM_CLIENT_BYTES + GREEDY_CLIENTS * GREEDY_BYTES);
        assert!(check(2, base + 1, with_storms).is_none());
        plan.faults.push(PlannedFault {
            number: 3,
            shard: 0,
            when: Trigger::At(1800),
            duration_ms: 100,
            fault,
        });
        assert_eq!(limit_bytes(&plan) - base, 2 * (with_storms - base), "two storms overlap");
    }
}
