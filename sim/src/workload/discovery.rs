//! Leader discovery, as done by Sentinel and Redis Cluster clients. Any node may be queried at any
//! time. Its reply is checked against the nodes that were alive at that time
//! (`check/discovery.rs`).

use super::{WorkloadClient, now, operator};
use crate::history::DiscoveryReply;
use crate::history::value::{Argv, argv};

impl WorkloadClient {
    pub(super) async fn discover_leader(&mut self) {
        let node = self.rng.between(1, self.nodes);
        let (query, sent_at) = (self.discovery_query(), now());
        if let Some(reply) = operator::query(node, &query).await {
            let record = DiscoveryReply { node, query, sent_at, received_at: now(), reply };
            self.shared.borrow_mut().discovery_replies.push(record);
        }
    }

    fn discovery_query(&mut self) -> Argv {
        match self.rng.below(3) {
            0 => argv([b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster"]),
            1 => argv([b"CLUSTER", b"SLOTS"]),
            _ => argv([b"ROLE"]),
        }
    }
}
