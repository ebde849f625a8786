//! Decides which members learn a new commit index at once.
//!
//! A member is *passive* while none of its clients waits for entries, and says so in its Raft messages. It
//! gets the index with the next append or heartbeat, and applies the entries in that wake-up. A read index
//! commits by itself. Only latency depends on this.

use std::collections::BTreeMap;

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::consensus::Consensus;

#[derive(Default)]
struct Member {
    is_passive: bool,
    /// The highest commit index that an append has carried to it.
    told: u64,
}

#[derive(Default)]
pub(super) struct Commits {
    /// Whether this node is passive.
    pub(super) is_passive: bool,
    members: BTreeMap<u64, Member>,
    /// All members need the commit index up to here.
    urgent: u64,
}

impl Commits {
    pub(super) fn record_passive(&mut self, peer: u64, is_passive: bool) {
        self.members.entry(peer).or_default().is_passive = is_passive;
    }

    pub(super) fn is_member_passive(&self, peer: u64) -> bool {
        self.members.get(&peer).is_some_and(|it| it.is_passive)
    }

    /// Returns whether a member has yet to learn of an entry that concerns its clients.
    pub(super) fn is_urgent_for(&self, peer: u64) -> bool {
        self.members.get(&peer).is_none_or(|it| it.told < self.urgent)
    }

    pub(super) fn record_sent(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgAppend {
            let last = message.index + message.entries.len() as u64;
            self.members.entry(message.to).or_default().told = message.commit.min(last);
        }
    }

    /// Makes the passive members learn the current commit index too.
    pub(super) fn announce(&mut self, raft: &Consensus) {
        self.urgent = raft.commit_index();
    }

    /// On the leader, sends the commit index to the members that wait for it. One that lacks entries gets it
    /// with them.
    pub(super) fn send(&self, raft: &mut Consensus) {
        if !raft.is_leader() {
            return;
        }
        let committed = raft.commit_index();
        for (id, member) in &self.members {
            let needed = if member.is_passive { self.urgent } else { committed };
            let has_entries = |it: &raft::Progress| {
                it.state == ProgressState::Replicate && it.next_idx > committed
            };
            if member.told < needed && raft.tracker().get(*id).is_some_and(has_entries) {
                raft.raw_mut().raft.send_append(*id);
            }
        }
    }
}
