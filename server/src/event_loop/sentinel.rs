//! Publishes `+switch-master` to subscribers on the Sentinel port when the leader changes.

use super::EventLoop;
use crate::info::topology;

/// The leader that was last announced to subscribers on the Sentinel port.
#[derive(Default)]
pub(super) struct Sentinel {
    /// The leader's node ID, or 0 if no leader has been known yet.
    leader: u64,
}

impl EventLoop {
    /// Publishes the event if the leader has changed since the last call.
    pub(super) fn announce_leader(&mut self) {
        let leader = self.replica.status().last_leader_id();
        if leader == 0 || leader == self.sentinel.leader {
            return;
        }
        let before = std::mem::replace(&mut self.sentinel.leader, leader);
        if before == 0 {
            return;
        }
        let limit = self.config().output_limits.pubsub;
        for client in self.front.clients.iter() {
            let session = client.session.borrow();
            if session.events.counts().is_empty() {
                continue;
            }
            let nodes = topology::nodes(self.view(), &session);
            let find_node = |id: u64| nodes.iter().find(|node| node.id == id);
            let Some(new) = find_node(leader) else { continue };
            // the old leader may have been removed from the cluster
            let old = find_node(before).unwrap_or(new);
            let payload = format!(
                "{} {} {} {} {}",
                self.config().sentinel_master,
                old.host,
                old.port,
                new.host,
                new.port
            );
            let mut replies = client.replies.borrow_mut();
            for message in session.events.messages("+switch-master", &payload) {
                replies.push(session.protocol, &message, limit, self.front.env.now());
            }
        }
    }
}
