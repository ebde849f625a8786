//! Collects the appends for a member that no commit needs, so that it wakes and syncs once for several.
//!
//! The leader's *partner* is the voter that has last committed an entry together with the leader's own sync.
//! If the two are a majority, the appends for passive members (`commits.rs`) wait for the next heartbeat, or
//! until Raft's window is full. They leave earlier if an entry stays uncommitted, so a stall of the two costs
//! a write little. A write is still committed only on a majority.

use std::time::Duration;

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::commits::Commits;
use super::consensus::Consensus;

/// How long an entry may wait for its commit before the other members are asked too.
const COMMIT_WAIT: Duration = Duration::from_millis(3);
/// Larger appends gain little, and a member with a backlog must not wait.
const BYTES_MAX: usize = 64 << 10;
/// How long nothing is delayed after a request to hurry. The followers also race for the role of the
/// partner at this interval.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DelayedAppends {
    /// The partner, and when it won its race.
    partner: Option<(u64, Duration)>,
    /// The commit index when the partner was last chosen.
    committed: u64,
    hurries_until: Duration,
    /// Each with the time since which it waits.
    appends: Vec<(Duration, Message)>,
    bytes: usize,
}

impl DelayedAppends {
    /// Chooses the partner again if the commit index has advanced.
    pub(super) fn follow_commits(&mut self, raft: &Consensus, now: Duration) {
        let committed = raft.commit_index();
        if std::mem::replace(&mut self.committed, committed) == committed {
            return;
        }
        // If the others have committed without this node, its disk is the slowest one.
        if !raft.is_leader() || raft.log().persisted < committed || now < self.hurries_until {
            return self.partner = None;
        }
        let has_stored = |id: u64| raft.tracker().get(id).is_some_and(|it| it.matched >= committed);
        self.partner = match self.partner {
            Some((id, since)) if has_stored(id) => self.partner.filter(|_| now < since + PERIOD),
            _ => {
                let is_enough = |id: &u64| has_stored(*id) && raft.is_quorum(&[raft.id(), *id]);
                raft.peer_ids().into_iter().find(is_enough).map(|id| (id, now))
            }
        };
    }

    /// Ends the delay, because a member has failed or a client waits for the replicas.
    pub(super) fn hurry(&mut self, now: Duration) {
        (self.partner, self.hurries_until) = (None, now + PERIOD);
    }

    /// Returns when the appends must leave, unless more entries are committed by then.
    pub(super) fn due_at(&self, raft: &Consensus) -> Option<Duration> {
        let committed = raft.commit_index();
        let is_needed = |it: &Message| it.entries.last().is_some_and(|it| it.index > committed);
        self.appends.iter().find(|(_, it)| is_needed(it)).map(|(since, _)| *since + COMMIT_WAIT)
    }

    fn may_wait(&self, raft: &Consensus, commits: &Commits, member: u64) -> bool {
        self.partner.is_some_and(|(partner, _)| partner != member)
            && commits.is_member_passive(member)
            && raft.is_leader()
            && !raft.is_transferring_leadership()
            && !raft.raw().raft.has_pending_conf()
            && raft
                .tracker()
                .get(member)
                .is_some_and(|it| it.state == ProgressState::Replicate && !it.is_paused())
    }

    /// Keeps `message` if it may wait, and otherwise returns it.
    pub(super) fn offer(
        &mut self,
        (raft, commits): (&Consensus, &Commits),
        now: Duration,
        message: Message,
    ) -> Option<Message> {
        let bytes = self.bytes + message.entries.iter().map(|it| it.data.len()).sum::<usize>();
        if message.get_msg_type() != MessageType::MsgAppend
            || bytes > BYTES_MAX
            || commits.is_urgent_for(message.to)
            || !self.may_wait(raft, commits, message.to)
        {
            return Some(message);
        }
        self.appends.push((now, message));
        self.bytes = bytes;
        None
    }

    /// Returns whether a message to `member` would overtake an append.
    pub(super) fn has_appends_for(&self, member: u64) -> bool {
        self.appends.iter().any(|(_, it)| it.to == member)
    }

    pub(super) fn is_due(&self, raft: &Consensus, commits: &Commits, now: Duration) -> bool {
        self.due_at(raft).is_some_and(|at| now >= at)
            || self.appends.iter().any(|(_, it)| !self.may_wait(raft, commits, it.to))
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = Message> + use<> {
        self.bytes = 0;
        std::mem::take(&mut self.appends).into_iter().map(|(_, append)| append)
    }
}
