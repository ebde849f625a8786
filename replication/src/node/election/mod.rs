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

use super::config::{NodeConfig, mix};
use super::consensus::Consensus;
use super::lease::VoteHold;
use super::peers::Peers;
use super::writes::Writes;

/// How long a leader that could not replicate does not campaign, in election timeouts. It has the longest
/// log, so it would win again.
const CAMPAIGN_PAUSE_TIMEOUTS: u64 = 10;

/// The state of the election timers.
#[derive(Debug)]
pub(super) struct Elections {
    vote_hold: VoteHold,
    /// Raft's role, term, vote and leader. The timers restart whenever one of them changes.
    raft_state: (StateRole, u64, u64, u64),
    detector: FailureDetector,
    attempt: Attempt,
    leader: LeaderTimers,
    /// The first tick at which this node may campaign.
    campaigns_from: u64,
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
    pub(super) fn new(raft: &Consensus) -> Self {
        Self {
            // A node persists a term before it responds to that term's leader, so a node in term 0
            // has never responded to a leader.
            vote_hold: VoteHold::new(raft.config().vote_hold_max(), raft.term() == 0),
            raft_state: Default::default(),
            detector: FailureDetector::default(),
            attempt: Attempt::default(),
            leader: LeaderTimers::default(),
            campaigns_from: 0,
            early_requests: BTreeMap::new(),
        }
    }

    pub(super) const fn vote_hold(&mut self) -> &mut VoteHold {
        &mut self.vote_hold
    }

    /// Records that the link to a peer has closed or has been established.
    pub(super) fn record_link(&mut self, peer: u64, is_up: bool) {
        self.detector.record_link(peer, is_up);
        if !is_up {
            self.leader.record_link_failure(peer);
        }
    }

    /// Returns whether this node has just stepped down, because it could not replicate.
    pub(super) fn is_unfit_to_lead(&self, raft: &Consensus) -> bool {
        raft.ticks() < self.campaigns_from
    }

    fn step_down(&mut self, raft: &mut Consensus) {
        tracing::warn!(
            "this leader steps down, because its connections to the other nodes keep closing before \
             they have carried its entries. Check the firewalls and the MTU of its network"
        );
        self.campaigns_from = raft.ticks() + CAMPAIGN_PAUSE_TIMEOUTS * raft.election_ticks();
        let term = raft.term();
        raft.raw_mut().raft.become_follower(term, INVALID_ID);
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

    /// Restarts the timers if Raft's role, term, vote or leader has changed.
    pub(super) fn sync_timers(&mut self, raft: &Consensus) {
        let state = &raft.raw().raft;
        let raft_state = (state.state, state.term, state.vote, state.leader_id);
        if std::mem::replace(&mut self.raft_state, raft_state) != raft_state {
            let attempt = std::mem::take(&mut self.attempt);
            self.leader = LeaderTimers::new(attempt.elapsed, raft.config());
        }
    }

    /// Runs the timers. Returns the vote requests that must be sent again.
    pub(super) fn tick(
        &mut self,
        raft: &mut Consensus,
        peers: &Peers,
        writes: &Writes,
        now: Duration,
        may_campaign: bool,
    ) -> Vec<Message> {
        self.detector.tick(raft.config());
        if raft.is_leader() {
            self.leader.tick(raft);
            if self.leader.cannot_replicate(raft, peers) {
                self.step_down(raft);
            }
        } else if raft.leader_id() == INVALID_ID && self.tick_attempt(raft, writes, now) {
            if !may_campaign {
                coverage::reached(Mark::CampaignSkipped);
                return Vec::new();
            }
            self.attempt.timed_out_at = self.attempt.elapsed;
            if raft.raw().raft.state == StateRole::Candidate {
                if self.expects_more_votes(raft, peers) {
                    return std::mem::take(&mut self.attempt.requests);
                }
                coverage::reached(Mark::ElectionLost);
            }
            raft.start_pre_vote();
        }
        Vec::new()
    }

    /// Returns whether the attempt has timed out.
    fn tick_attempt(&mut self, raft: &Consensus, writes: &Writes, now: Duration) -> bool {
        if is_storing_vote(raft, writes) {
            self.attempt.sync_time += 1;
            return false;
        }
        self.attempt.elapsed += 1;
        self.attempt.elapsed >= self.attempt.timed_out_at + election_timeout(raft)
            && !self.vote_hold.is_active(now)
    }

    /// Returns whether this candidate should stay in its term. Without a rejection, a new term could
    /// not do better. After one, the remaining voters get twice the slowest sync so far.
    fn expects_more_votes(&self, raft: &Consensus, peers: &Peers) -> bool {
        let Attempt { sync_time, elapsed, rejected_by, .. } = &self.attempt;
        let connected = peers.connected().chain([raft.id()]);
        let remaining: Vec<u64> = connected.filter(|id| !rejected_by.contains(id)).collect();
        (rejected_by.is_empty() || *elapsed < 2 * sync_time && raft.is_quorum(&remaining))
            && !is_injected(Canary::ElectionsIgnoreSyncs)
    }

    /// Records a message from the current leader.
    pub(super) fn record_leader_contact(
        &mut self,
        raft: &Consensus,
        peers: &mut Peers,
        leader: u64,
    ) {
        self.detector.record_contact(leader, raft.config());
        self.early_requests.clear();
        peers.record_leader(leader, Some(raft.ticks()));
    }

    /// Starts an election if the leader seems to have failed. Runs after each batch of inputs.
    pub(super) fn replace_failed_leader(
        &mut self,
        raft: &mut Consensus,
        peers: &mut Peers,
        writes: &Writes,
        now: Duration,
        may_campaign: bool,
    ) {
        if raft.is_leader() {
            return self.early_requests.clear();
        }
        let leader = raft.leader_id();
        let has_failed = leader != INVALID_ID && self.detector.suspects_leader(raft.config());
        if has_failed && is_injected(Canary::SuspicionEndsHold) {
            self.vote_hold = VoteHold::new(raft.config().vote_hold_max(), true);
        }
        if self.vote_hold.is_active(now) || leader != INVALID_ID && !has_failed {
            return;
        }
        // Raft ignores vote requests for as long as it knows a leader.
        raft.raw_mut().raft.leader_id = INVALID_ID;
        let mut has_granted = false;
        for request in std::mem::take(&mut self.early_requests).into_values() {
            has_granted |= answer_pre_vote(raft, writes, request);
        }
        if has_failed {
            coverage::reached(Mark::LeaderSuspected);
            self.detector.record_suspicion();
            if !is_injected(Canary::PredecessorStaysReachable) {
                peers.record_leader(leader, None);
            }
            if !has_granted && may_campaign {
                raft.start_pre_vote();
            }
        }
    }

    /// Handles a request for a vote or a pre-vote.
    pub(super) fn on_vote_request(
        &mut self,
        raft: &mut Consensus,
        writes: &Writes,
        now: Duration,
        mut request: Message,
    ) {
        let is_pre_vote = request.get_msg_type() == MessageType::MsgRequestPreVote;
        let supports_leader = self.vote_hold.is_active(now) || raft.leader_id() != INVALID_ID;
        if raft.is_rejoining() {
            coverage::reached(Mark::VoteWithheld);
        } else if request.term < raft.term() {
            // The sender must learn the term, but Raft rejects only an outdated pre-vote request.
            request.set_msg_type(MessageType::MsgRequestPreVote);
            raft.step(request);
        } else if supports_leader && &request.context[..] != CAMPAIGN_TRANSFER {
            coverage::reached(Mark::VoteWithheld);
            if is_pre_vote && !is_injected(Canary::EarlyPreVoteDropped) {
                self.early_requests.insert(request.from, request);
            }
        } else if is_pre_vote {
            answer_pre_vote(raft, writes, request);
        } else {
            raft.step(request);
        }
    }

    /// Records a voter's rejection of this node's candidacy.
    pub(super) fn record_vote_response(&mut self, raft: &Consensus, response: &Message) {
        let is_vote = response.get_msg_type() == MessageType::MsgRequestVoteResponse;
        let is_rejection = is_vote && response.reject && response.term == raft.term();
        let attempt = &mut self.attempt;
        if is_rejection && attempt.rejected_by.insert(response.from) {
            attempt.sync_time = attempt.sync_time.max(attempt.elapsed);
        }
    }
}

/// Returns the randomized election timeout in ticks. It exceeds the vote hold after a restart.
fn election_timeout(raft: &Consensus) -> u64 {
    let (role, ticks) = (raft.raw().raft.state, raft.election_ticks());
    ticks + 2 + mix(raft.config().seed ^ mix(raft.term()) ^ role as u64) % (ticks - 2)
}

fn is_storing_vote(raft: &Consensus, writes: &Writes) -> bool {
    (raft.term(), raft.raw().raft.vote) != writes.durable_vote()
        && !is_injected(Canary::ElectionsIgnoreSyncs)
}

/// Returns whether the pre-vote was granted. If two nodes ask each other at the same time, the
/// one with the older log or the higher id withdraws, so that they do not split the vote.
fn answer_pre_vote(raft: &mut Consensus, writes: &Writes, request: Message) -> bool {
    if is_storing_vote(raft, writes) {
        return false;
    }
    let state = &mut raft.raw_mut().raft;
    let own_log = (state.raft_log.last_term(), state.raft_log.last_index());
    let peer_log = (request.log_term, request.index);
    let is_granted = request.term > state.term && peer_log >= own_log;
    let withdraws = is_granted
        && state.state == StateRole::PreCandidate
        && (peer_log > own_log || request.from < state.id);
    if withdraws && !is_injected(Canary::PreCandidatesNeverWithdraw) {
        state.become_follower(state.term, INVALID_ID);
    }
    raft.step(request);
    is_granted
}
