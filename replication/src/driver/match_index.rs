//! Queries the leader for the members' match indexes. A delayed response is still correct, because
//! it covers only committed entries, and a member loses those only if it loses its disk.

use std::collections::BTreeMap;

use super::RunningDriver;
use crate::api::DriverEvent;
use crate::node::io::Input;
use crate::types::Role;
use crate::wire::{MatchIndex, MatchIndexReply, PeerFrame};

/// The latest query of each node, while some member lacks an entry that was committed before it.
pub(super) type MatchQueries = BTreeMap<u64, MatchQuery>;

pub(super) struct MatchQuery {
    id: u64,
    commit_index: u64,
    /// How many members had that entry at the last response.
    stored_by: Option<usize>,
    has_seen_tick: bool,
}

impl MatchQuery {
    const fn new(id: u64, commit_index: u64) -> Self {
        Self { id, commit_index, stored_by: None, has_seen_tick: false }
    }

    /// Counts a tick, and returns whether the query stays. It must last until `WAIT` asks again, even if
    /// a tick follows it at once.
    pub(super) const fn survives_tick(&mut self) -> bool {
        !std::mem::replace(&mut self.has_seen_tick, true)
    }
}

impl RunningDriver {
    /// Handles a query from the event loop.
    pub(super) fn request_match_indexes(&mut self, query_id: u64) {
        let leader = self.node.raft().leader_id();
        if leader == self.meta.node_id {
            self.begin_match_query(leader, query_id);
        } else if leader != 0 {
            let frame = PeerFrame { match_index_query: query_id, ..PeerFrame::default() };
            self.links.send(leader, &frame);
        }
    }

    /// Handles a query from any node. If this node is not the leader, it sends nothing and that node retries.
    pub(super) fn begin_match_query(&mut self, from: u64, id: u64) {
        self.step(Input::ReplicasAwaited);
        let commit_index = self.node.raft().commit_index();
        self.match_queries.insert(from, MatchQuery::new(id, commit_index));
    }

    /// Responds to each query at once, and again whenever another member has caught up, so that `WAIT` need
    /// not ask again.
    pub(super) fn answer_match_queries(&mut self) {
        if self.match_queries.is_empty() || self.node.raft().role() != Role::Leader {
            return self.match_queries.clear();
        }
        let indexes = self.node.raft().match_indexes();
        for (from, mut query) in std::mem::take(&mut self.match_queries) {
            let count = indexes.iter().filter(|(_, index)| *index >= query.commit_index).count();
            if query.stored_by.replace(count) != Some(count) {
                self.send_match_indexes(from, query.id, indexes.clone());
            }
            if count < indexes.len() {
                self.match_queries.insert(from, query);
            }
        }
    }

    fn send_match_indexes(&mut self, to: u64, query_id: u64, match_indexes: Vec<(u64, u64)>) {
        if to == self.meta.node_id {
            return self.emit(DriverEvent::MatchIndexes { query_id, match_indexes });
        }
        let members = match_indexes.into_iter().map(|(id, index)| MatchIndex { id, index });
        let match_indexes = Some(MatchIndexReply { query_id, members: members.collect() });
        self.links.send(to, &PeerFrame { match_indexes, ..PeerFrame::default() });
    }

    /// Passes the leader's response to the event loop.
    pub(super) fn handle_match_indexes(&mut self, response: MatchIndexReply) {
        let match_indexes =
            response.members.into_iter().map(|MatchIndex { id, index }| (id, index));
        self.emit(DriverEvent::MatchIndexes {
            query_id: response.query_id,
            match_indexes: match_indexes.collect(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_query_lasts_for_a_whole_tick() {
        let mut query = MatchQuery { stored_by: Some(2), ..MatchQuery::new(1, 7) };
        assert_eq!([query.survives_tick(), query.survives_tick()], [true, false]);
    }
}
