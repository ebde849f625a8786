//! Decides when this node campaigns, votes and steps down. These timers replace those of the `raft`
//! crate, which is never ticked: it has one fixed timeout for all purposes.
//!
//! A follower forgets its leader once the `detector` suspects it and the vote hold has ended. It
//! then answers the pre-vote requests that came too early, and starts a pre-vote unless it has
//! granted one. Further attempts follow after a randomized election timeout.
//!
//! An election takes two syncs in a row, however slow they are. A node therefore neither starts nor
//! supports another election while it stores a vote, and a candidate stays in its term until a voter
//! rejects it. docs/decisions/replication.md has the reasons.

mod detector;
mod leader;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, INVALID_ID, StateRole};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use detector::FailureDetector;
use leader::LeaderTimers;

use super::{Node, NodeConfig, NodeError, mix};

/// The state of the election timers.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// Raft's role, term, vote and leader. The timers restart whenever one of them changes.
    raft_state: (StateRole, u64, u64, u64),
    detector: FailureDetector,
    attempt: Attempt,
    leader: LeaderTimers,
    /// Each peer's newest pre-vote request, if it came while this node still supported a leader.
    early_requests: BTreeMap<u64, Message>,
}

/// The progress of an election, as seen by a node without a leader. All times are in ticks.
#[derive(Debug, Default)]
struct Attempt {
    /// How long this node took to store its term and vote, or a slower voter to reject it.
    sync_time: u64,
    /// The time since the term and vote were stored.
    elapsed: u64,
    /// The value of `elapsed` at the last timeout.
    timed_out_at: u64,
    /// A candidate's vote requests.
    requests: Vec<Message>,
    /// The voters that have rejected those requests.
    rejected_by: BTreeSet<u64>,
}

impl Elections {
    /// Records that the link to a peer has closed or has been established.
    pub(super) fn record_link(&mut self, peer: u64, is_up: bool) {
        self.detector.record_link(peer, is_up);
    }

    /// Records that a progress report has arrived from a peer.
    pub(super) fn record_alive(&mut self, peer: u64, was_paused: bool, config: &NodeConfig) {
        self.detector.record_alive(peer, was_paused, config);
    }

    /// Keeps a copy of an outgoing vote request of the current term, in case it is lost.
    pub(super) fn record_sent(&mut self, message: &Message) {
        let (_, term, ..) = self.raft_state;
        if message.get_msg_type() == MessageType::MsgRequestVote && message.term == term {
            self.attempt.requests.push(message.clone());
        }
    }
}

impl Node {
    /// Restarts the timers if Raft's role, term, vote or leader has changed.
    pub(super) fn sync_election_timers(&mut self) {
        let (raft, elections) = (&self.raw.raft, &mut self.elections);
        let raft_state = (raft.state, raft.term, raft.vote, raft.leader_id);
        if std::mem::replace(&mut elections.raft_state, raft_state) != raft_state {
            let attempt = std::mem::take(&mut elections.attempt);
            elections.leader = LeaderTimers::new(attempt.elapsed, &self.config);
        }
    }

    pub(super) fn tick_elections(&mut self, now: Duration) {
        self.elections.detector.tick(&self.config);
        if self.raw.raft.state == StateRole::Leader {
            self.elections.leader.tick(&mut self.raw.raft, &self.config);
        } else if self.raw.raft.leader_id == INVALID_ID {
            self.tick_attempt(now);
        }
    }

    fn tick_attempt(&mut self, now: Duration) {
        if self.is_storing_vote() {
            self.elections.attempt.sync_time += 1;
            return;
        }
        let (timeout, attempt) = (self.election_timeout(), &mut self.elections.attempt);
        attempt.elapsed += 1;
        if attempt.elapsed < attempt.timed_out_at + timeout || self.vote_hold.is_active(now) {
            return;
        }
        if !self.may_campaign() {
            return coverage::reached(Mark::CampaignSkipped);
        }
        self.elections.attempt.timed_out_at = self.elections.attempt.elapsed;
        if self.raw.raft.state != StateRole::Candidate {
            self.start_pre_vote();
        } else if self.expects_more_votes() {
            let requests = std::mem::take(&mut self.elections.attempt.requests);
            requests.into_iter().for_each(|request| self.send(now, request));
        } else {
            coverage::reached(Mark::ElectionLost);
            self.start_pre_vote();
        }
    }

    /// Returns the randomized election timeout in ticks. It exceeds the vote hold after a restart.
    fn election_timeout(&self) -> u64 {
        let (raft, ticks) = (&self.raw.raft, self.config.election_ticks as u64);
        ticks + 2 + mix(self.config.seed ^ mix(raft.term) ^ raft.state as u64) % (ticks - 2)
    }

    fn is_storing_vote(&self) -> bool {
        (self.raw.raft.term, self.raw.raft.vote) != self.durable_vote
            && !is_injected(Canary::ElectionsIgnoreSyncs)
    }

    /// Returns whether this candidate should stay in its term. Without a rejection, a new term could
    /// not do better. After one, the remaining voters get twice the slowest sync so far.
    fn expects_more_votes(&self) -> bool {
        let Attempt { sync_time, elapsed, rejected_by, .. } = &self.elections.attempt;
        let connected = self.peer_levels.keys().copied().chain([self.config.node_id]);
        let remaining: Vec<u64> = connected.filter(|id| !rejected_by.contains(id)).collect();
        (rejected_by.is_empty() || *elapsed < 2 * sync_time && self.is_quorum(&remaining))
            && !is_injected(Canary::ElectionsIgnoreSyncs)
    }

    fn start_pre_vote(&mut self) {
        // A sole voter wins at once, and Raft requires a new leader's log to be durable.
        let must_sync =
            self.is_sole_voter() && self.raw.raft.raft_log.persisted < self.last_index();
        if self.raw.raft.promotable()
            && !must_sync
            && let Err(error) = self.raw.campaign()
        {
            self.fatal(NodeError::Campaign(error));
        }
    }

    /// Records a message from the current leader.
    pub(super) fn record_leader_contact(&mut self, leader: u64) {
        self.elections.detector.record_contact(leader, &self.config);
        self.elections.early_requests.clear();
        self.changes.last_leader = (leader, Some(self.ticks));
    }

    /// Treats a part of a large frame like the heartbeats or responses that are queued behind it.
    pub(super) fn on_partial_frame(&mut self, now: Duration, peer: u64) {
        if self.raw.raft.state == StateRole::Leader {
            let progress = self.raw.raft.mut_prs().get_mut(peer);
            progress.into_iter().for_each(|progress| progress.recent_active = true);
        } else if peer == self.raw.raft.leader_id {
            self.record_leader_contact(peer);
            // Acknowledges no entry. A heartbeat response would make Raft repeat its append.
            let (msg_type, from) = (MessageType::MsgAppendResponse, self.config.node_id);
            let term = self.durable_vote.0;
            self.send(now, Message { msg_type, from, to: peer, term, ..Message::default() });
        }
    }

    /// Starts an election if the leader seems to have failed. Runs after each batch of inputs.
    pub(super) fn replace_failed_leader(&mut self, now: Duration) {
        if self.raw.raft.state == StateRole::Leader {
            return self.elections.early_requests.clear();
        }
        let leader = self.raw.raft.leader_id;
        let has_failed =
            leader != INVALID_ID && self.elections.detector.suspects_leader(&self.config);
        if has_failed && is_injected(Canary::SuspicionEndsHold) {
            self.vote_hold = super::VoteHold::new(self.config.vote_hold_max(), true);
        }
        if self.vote_hold.is_active(now) || leader != INVALID_ID && !has_failed {
            return;
        }
        // Raft ignores vote requests for as long as it knows a leader.
        self.raw.raft.leader_id = INVALID_ID;
        let mut has_granted = false;
        for request in std::mem::take(&mut self.elections.early_requests).into_values() {
            has_granted |= self.answer_pre_vote(request);
        }
        if has_failed {
            coverage::reached(Mark::LeaderSuspected);
            self.elections.detector.record_suspicion();
            if !is_injected(Canary::PredecessorStaysReachable) {
                self.changes.last_leader = (leader, None);
            }
            if !has_granted && self.may_campaign() {
                self.start_pre_vote();
            }
        }
    }

    /// Handles a request for a vote or a pre-vote.
    pub(super) fn on_vote_request(&mut self, now: Duration, mut request: Message) {
        let is_pre_vote = request.get_msg_type() == MessageType::MsgRequestPreVote;
        let supports_leader =
            self.vote_hold.is_active(now) || self.raw.raft.leader_id != INVALID_ID;
        if self.is_rejoining() {
            coverage::reached(Mark::VoteWithheld);
        } else if request.term < self.term() {
            // The sender must learn the term, but Raft rejects only an outdated pre-vote request.
            request.set_msg_type(MessageType::MsgRequestPreVote);
            self.step_raft(request);
        } else if supports_leader && &request.context[..] != CAMPAIGN_TRANSFER {
            coverage::reached(Mark::VoteWithheld);
            if is_pre_vote && !is_injected(Canary::EarlyPreVoteDropped) {
                self.elections.early_requests.insert(request.from, request);
            }
        } else if is_pre_vote {
            self.answer_pre_vote(request);
        } else {
            self.step_raft(request);
        }
    }

    /// Records a voter's rejection of this node's candidacy.
    pub(super) fn record_vote_response(&mut self, response: &Message) {
        let is_vote = response.get_msg_type() == MessageType::MsgRequestVoteResponse;
        let is_rejection = is_vote && response.reject && response.term == self.term();
        let attempt = &mut self.elections.attempt;
        if is_rejection && attempt.rejected_by.insert(response.from) {
            attempt.sync_time = attempt.sync_time.max(attempt.elapsed);
        }
    }

    /// Returns whether the pre-vote was granted. If two nodes ask each other at the same time, the
    /// one with the older log or the higher id withdraws, so that they do not split the vote.
    fn answer_pre_vote(&mut self, request: Message) -> bool {
        if self.is_storing_vote() {
            return false;
        }
        let raft = &mut self.raw.raft;
        let own_log = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let peer_log = (request.log_term, request.index);
        let is_granted = request.term > raft.term && peer_log >= own_log;
        let withdraws = is_granted
            && raft.state == StateRole::PreCandidate
            && (peer_log > own_log || request.from < raft.id);
        if withdraws && !is_injected(Canary::PreCandidatesNeverWithdraw) {
            raft.become_follower(raft.term, INVALID_ID);
        }
        self.step_raft(request);
        is_granted
    }
}
