//! Leader discovery, as done by Sentinel and Redis Cluster clients. Any node may be queried at any
//! time. Its reply is checked against the nodes that were alive at that time
//! (`check/discovery.rs`).

use super::{WorkloadClient, now, operator};
use crate::history::DiscoveryReply;
use crate::history::value::{Argv, argv};

pub(super) async fn discover_leader(client: &mut WorkloadClient) {
    let node = client.rng.between(1, client.nodes);
    let (query, sent_at) = (discovery_query(client), now());
    if let Some(reply) = operator::query(node, &query).await {
        let record = DiscoveryReply { node, query, sent_at, received_at: now(), reply };
        client.shared.borrow_mut().discovery_replies.push(record);
    }
}

fn discovery_query(client: &mut WorkloadClient) -> Argv {
    match client.rng.below(3) {
        0 => argv([b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster"]),
        1 => argv([b"CLUSTER", b"SLOTS"]),
        _ => argv([b"ROLE"]),
    }
}
