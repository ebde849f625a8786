//! Queries the leader for the members' match indexes. A delayed response is still correct, because
//! it covers only committed entries, and a member loses those only if it loses its disk.

use super::RunningDriver;
use crate::api::DriverEvent;
use crate::node::io::Input;
use crate::types::Role;
use crate::wire::{MatchIndex, MatchIndexReply, PeerFrame};

impl RunningDriver {
    /// Handles a query from the event loop.
    pub(super) fn request_match_indexes(&mut self, query_id: u64) {
        self.step(Input::ReplicasAwaited);
        let leader = self.node.raft().leader_id();
        if self.node.raft().role() == Role::Leader {
            let match_indexes = self.node.raft().match_indexes();
            self.emit(DriverEvent::MatchIndexes { query_id, match_indexes });
        } else if leader != 0 {
            let frame = PeerFrame { match_index_query: query_id, ..PeerFrame::default() };
            self.links.send(leader, &frame);
        }
    }

    /// Handles a query from a peer. If this node is not the leader, it sends nothing and the peer
    /// retries.
    pub(super) fn send_match_indexes(&mut self, to: u64, query_id: u64) {
        self.step(Input::ReplicasAwaited);
        let raft = self.node.raft();
        if raft.role() == Role::Leader {
            let members =
                raft.match_indexes().into_iter().map(|(id, index)| MatchIndex { id, index });
            let match_indexes = Some(MatchIndexReply { query_id, members: members.collect() });
            self.links.send(to, &PeerFrame { match_indexes, ..PeerFrame::default() });
        }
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
