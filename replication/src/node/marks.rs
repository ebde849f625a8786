//! Coverage marks for Raft's internal transitions, which are visible only by comparing its state
//! before and after a call.

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};
use steadfast_base::coverage::{self, Mark};

/// Records marks after a peer's message. `before` is the node's previous role.
pub(crate) fn after_message<S: Storage>(before: StateRole, raft: &Raft<S>) {
    if before == StateRole::Candidate && raft.state == StateRole::Follower {
        coverage::reached(Mark::ElectionLost);
    }
}

/// Records marks for an incoming message.
pub(crate) fn before_message(message: &Message, role: StateRole) {
    match message.get_msg_type() {
        MessageType::MsgRequestPreVoteResponse if message.reject => {
            coverage::reached(Mark::PreVoteRejected);
        }
        MessageType::MsgAppendResponse if message.reject && role == StateRole::Leader => {
            coverage::reached(Mark::AppendRejected);
        }
        MessageType::MsgTimeoutNow => coverage::reached(Mark::TransferReceived),
        _ => {}
    }
}

/// Records marks when the node becomes leader.
pub(crate) fn on_elected<S: Storage>(raft: &Raft<S>) {
    let log = &raft.raft_log;
    if log.term(log.committed + 1).is_ok_and(|term| term < raft.term) {
        coverage::reached(Mark::OldTermEntries);
    }
}

/// Records marks after the log was compacted up to `index`.
pub(crate) fn after_compaction<S: Storage>(raft: &Raft<S>, index: u64) {
    let is_leader = raft.state == StateRole::Leader;
    if is_leader && raft.prs().iter().any(|(_, progress)| progress.matched < index) {
        coverage::reached(Mark::FollowerLeftBehind);
    }
}
