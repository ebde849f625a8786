//! A permanent partition leaves the leader connected to only one follower. The leader cannot
//! commit, and the remaining nodes cannot elect a new leader without that follower's vote. The
//! leader must step down, because the follower would otherwise never vote for another node.

use super::builder::{PlanBuilder, cut};
use crate::plan::{CutDirection, CutFrom, Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "clinging-leader", 5);
    let leader = builder.random_node();
    let [follower, isolated, one, other] = [1, 2, 3, 4].map(|by| (leader + by - 1) % 5 + 1);
    builder.header.abandoned = vec![leader.min(isolated), leader.max(isolated)];
    let partition = |node: u64, from: u64| {
        let (node, from) = (Target::Node(node), CutFrom::Node(from));
        Fault::Cut { node, direction: CutDirection::Both, from, held: false }
    };
    // At first the other nodes can reach only the intended leader, so no other node can be elected.
    let others = [follower, isolated, one, other];
    for (at, node) in others.iter().enumerate() {
        for from in others.iter().skip(at + 1) {
            builder.add(Trigger::At(1500), 4000, partition(*node, *from));
        }
    }
    let duration_ms = builder.rng.between(2000, 2500);
    builder.add(Trigger::At(1700), duration_ms, Fault::Pause { node: Target::Leader });
    let since = 6000 + builder.rng.between(0, 1000);
    builder.add(Trigger::At(since), 60_000, partition(leader, one));
    builder.add(Trigger::At(since), 60_000, partition(leader, other));
    builder.add(Trigger::At(since), 60_000, cut(Target::Node(isolated), CutDirection::Both));
    builder.build()
}
