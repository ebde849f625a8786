//! The node's injected bugs that take several lines (docs/simulation.md). Without its canary, each function does nothing.

use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, ConfState, Message, MessageType};
use steadfast_core::base::canary::{Canary, is_planted};

use super::Node;

impl Node {
    /// Commits what a quorum has, even if it is of an earlier term.
    pub(super) fn inject_old_term_commit(&mut self) {
        if !is_planted(Canary::OldTermCounted) {
            return;
        }
        let raft = &mut self.raw.raft;
        let (counted, _) = raft.mut_prs().maximal_committed_index();
        if raft.state == StateRole::Leader && counted > raft.raft_log.committed {
            raft.raft_log.commit_to(counted);
        }
    }

    /// Leaves joint consensus as soon as it is entered.
    pub(super) fn inject_joint_skip(&mut self, conf: ConfState) -> raft::Result<ConfState> {
        if is_planted(Canary::JointSkipped) && !conf.voters_outgoing.is_empty() {
            return self.raw.apply_conf_change(&ConfChangeV2::default());
        }
        Ok(conf)
    }
}

/// Whether a message leaves before the write that it promises is durable.
pub(super) fn leaves_early(message: &Message) -> bool {
    let votes = [MessageType::MsgRequestVote, MessageType::MsgRequestVoteResponse];
    is_planted(Canary::AnswerBeforeFsync)
        || is_planted(Canary::VoteBeforeFsync) && votes.contains(&message.get_msg_type())
}
