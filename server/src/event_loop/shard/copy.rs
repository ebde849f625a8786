//! Decides when a node that runs from a copy may serve keys. Its directory can be from before a move, or
//! from before another shard was added.

use steadfast_core::machine::control::Control;
use steadfast_core::shard::Layout;
use steadfast_status::NodeStatus;
use tokio::time::sleep;

use super::moves::above_lost_tokens;
use super::{RETRY_PAUSE, ShardNode};

impl ShardNode {
    /// Waits until the slots of this node are known to be current, and then lets it serve them.
    pub(super) async fn confirm_slots_of_copy(self) {
        let (mut confirmed, mut first_generation) = (Vec::new(), None);
        loop {
            sleep(RETRY_PAUSE).await;
            let is_current = self.event_loop.borrow().replica.is_registered();
            let Some(layout) = self.with_layout(|it| is_current.then(|| it.clone())) else {
                continue;
            };
            // A repair asks all shards itself, and `shard replace` begins one for a new generation.
            let generation = layout.local_index().map(|at| layout.shards()[at].generation);
            if !has_slots_to_confirm(&layout)
                || *first_generation.get_or_insert(generation) != generation
                || self.has_confirmed_peer()
            {
                break;
            }
            match layout.others().find(|at| !confirmed.contains(at)) {
                Some(shard) if self.agrees_with(shard).await => confirmed.push(shard),
                // A copy that knows no other shard cannot tell whether there is one by now.
                None if !confirmed.is_empty() && self.skip_lost_tokens(&layout).await => break,
                _ => {}
            }
        }
        let node = &mut *self.event_loop.borrow_mut();
        node.front.lifecycle.set_unconfirmed_copy(false);
        node.replica.confirm_copy(&node.front);
    }

    /// Returns whether this node has the layout and the definitions of `shard`. If it has missed a move,
    /// merging the layout begins a repair.
    async fn agrees_with(&self, shard: usize) -> bool {
        let Some(other) = self.fetch_layout(shard).await else { return false };
        !self.merge_if_new(&other).await && other.version() <= self.version()
    }

    /// The original may have granted fencing tokens after the copy was made.
    async fn skip_lost_tokens(&self, layout: &Layout) -> bool {
        let others = layout.others().filter_map(|at| self.links.revision_max_of(at));
        let revision = above_lost_tokens(others.fold(self.revision_max(), u64::max));
        self.log(Control::RaiseRevision(revision)).await.is_ok()
    }

    /// Returns whether another member of this group serves keys, as when only this one was moved.
    fn has_confirmed_peer(&self) -> bool {
        let summaries = self.event_loop.borrow().replica.status().peer_summaries();
        let mut peers = summaries.values().filter_map(|it| NodeStatus::from_json(it.as_bytes()));
        peers.any(|peer| {
            let is_recovering = peer.problems.iter().any(|it| it.name == "shard-recovering");
            peer.not_serving().is_none() && !is_recovering
        })
    }
}

fn has_slots_to_confirm(layout: &Layout) -> bool {
    layout.is_serving() && layout.local_index().is_some() && !layout.is_removed()
}
