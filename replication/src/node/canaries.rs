//! Injected bugs in the node that need more than one line (docs/simulation.md). Each function has
//! no effect unless its canary is enabled.

use raft::eraftpb::{ConfChangeV2, ConfState, Message, MessageType};
use raft::{Raft, RawNode, StateRole};
use steadfast_base::canary::{Canary, is_injected};

use super::raft_log::LogView;

/// Commits entries that are replicated on a quorum, even if they are from an earlier term.
pub(super) fn commit_old_term(raft: &mut Raft<LogView>) {
    if !is_injected(Canary::OldTermCounted) {
        return;
    }
    let (counted, _) = raft.mut_prs().maximal_committed_index();
    if raft.state == StateRole::Leader && counted > raft.raft_log.committed {
        raft.raft_log.commit_to(counted);
    }
}

/// Leaves joint consensus as soon as it is entered.
pub(super) fn skip_joint(raw: &mut RawNode<LogView>, conf: ConfState) -> raft::Result<ConfState> {
    if is_injected(Canary::JointConsensusSkipped) && !conf.voters_outgoing.is_empty() {
        return raw.apply_conf_change(&ConfChangeV2::default());
    }
    Ok(conf)
}

/// Returns whether to send a message before the write that it acknowledges is durable.
pub(super) fn is_sent_before_sync(message: &Message) -> bool {
    let votes = [MessageType::MsgRequestVote, MessageType::MsgRequestVoteResponse];
    is_injected(Canary::RespondBeforeFsync)
        || is_injected(Canary::VoteBeforeFsync) && votes.contains(&message.get_msg_type())
}
