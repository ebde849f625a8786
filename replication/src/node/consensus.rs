//! Raft itself, and the state that all other parts of the node share: the settings, the tick count
//! and the queue of outputs.

use std::collections::VecDeque;
use std::time::Duration;

use raft::eraftpb::{self, MessageType};
use raft::{ProgressTracker, RaftLog, RawNode, StateRole};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::config::{KnownVoters, NodeConfig};
use super::error::NodeError;
use super::io::Output;
use super::raft_log::LogView;
use super::rejoin::Rejoining;
use super::{canaries, marks};
use crate::membership::{MemberList, Membership};
use crate::types::{Checkpoint, LogEntry, ReportKind, Role, StateReport};

/// A node's Raft state: its role, its log and its membership.
pub struct Consensus {
    raw: RawNode<LogView>,
    config: NodeConfig,
    incarnation: u64,
    outputs: VecDeque<Output>,
    ticks: u64,
    applied: u64,
    /// The index of the last entry emitted in `Apply`, or of a snapshot installed after it.
    delivered: u64,
    /// Set after the log was lost, until this node has recovered every entry that it may have
    /// acknowledged.
    rejoining: Option<Rejoining>,
    /// Whether the node has emitted a fatal output.
    is_stopped: bool,
}

impl Consensus {
    pub(super) fn new(
        raw: RawNode<LogView>,
        config: NodeConfig,
        incarnation: u64,
        rejoin: Option<KnownVoters>,
    ) -> Self {
        let applied = raw.store().base_index();
        let rejoining = rejoin
            .filter(|_| !is_injected(Canary::LostLogVotes))
            .map(|known| Rejoining::new(config.node_id, incarnation, known));
        let (outputs, delivered) = (VecDeque::new(), applied);
        Self {
            raw,
            config,
            incarnation,
            outputs,
            ticks: 0,
            applied,
            delivered,
            rejoining,
            is_stopped: false,
        }
    }

    /// Returns this node's role.
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.raw.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    /// Returns the current leader's id, or 0 if there is none or it seems to have failed.
    pub fn leader_id(&self) -> u64 {
        self.raw.raft.leader_id
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the commit index.
    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the index of the last entry in the log.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the index of the newest snapshot.
    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_index()
    }

    /// Returns the size of the newest snapshot, in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        self.raw.store().snapshot_bytes()
    }

    /// Returns each member's id and the highest committed index known to be on its disk. Meaningful
    /// only on the leader.
    pub fn match_indexes(&self) -> Vec<(u64, u64)> {
        let (committed, members) = (self.commit_index(), self.raw.raft.prs().iter());
        let indexes = members.map(|(id, progress)| (*id, progress.matched.min(committed)));
        let mut sorted: Vec<(u64, u64)> = indexes.collect();
        sorted.sort_unstable(); // Raft's order is not deterministic.
        sorted
    }

    /// Returns whether this node is the leader and the only member.
    pub fn is_sole_leader(&self) -> bool {
        self.is_single_node() && self.is_leader()
    }

    /// Returns whether this node is the leader and can commit without any peer.
    pub fn commits_alone(&self) -> bool {
        self.is_sole_voter() && !self.is_rejoining() && self.is_leader()
    }

    /// Returns whether a peer's member list is newer than the local one, even though only this node
    /// could have committed a change. If so, this node's disk was rolled back to a time when it was
    /// the only voter.
    pub fn is_rollback_revealed_by(&self, reported: &MemberList) -> bool {
        let is_later = reported.is_newer_than(&self.membership().member_list);
        is_later && self.commits_alone() && self.raw.raft.commit_to_current_term()
    }

    /// Returns the membership according to the committed log.
    pub fn membership(&self) -> &Membership {
        self.raw.store().membership()
    }

    /// Returns the index up to which the state machine has applied the log.
    pub const fn applied_index(&self) -> u64 {
        self.applied
    }

    /// Returns whether this node has lost its log and has not yet recovered everything that it may
    /// have acknowledged.
    pub fn is_rejoining(&self) -> bool {
        self.rejoining.is_some()
    }

    /// Returns whether this node is the leader and is waiting for a successor to take over.
    pub fn is_transferring_leadership(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether these nodes are a majority of the voters. During joint consensus, they must
    /// also be a majority of the outgoing voters.
    pub(crate) fn is_quorum(&self, ids: &[u64]) -> bool {
        self.raw.raft.prs().has_quorum(&ids.iter().copied().collect())
    }

    pub(super) fn is_single_node(&self) -> bool {
        self.membership().is_sole_member(self.config.node_id) && !self.is_rejoining()
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let membership = self.membership();
        membership.voters == [self.config.node_id] && !membership.is_joint()
    }

    /// Returns the ids of the other members. They are sorted, because Raft's order is not
    /// deterministic.
    pub(crate) fn peer_ids(&self) -> Vec<u64> {
        let ids = self.tracker().iter().map(|(id, _)| *id);
        let mut peers: Vec<u64> = ids.filter(|id| *id != self.id()).collect();
        peers.sort_unstable();
        peers
    }

    pub(crate) const fn id(&self) -> u64 {
        self.config.node_id
    }

    pub(super) const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(super) const fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(super) const fn election_ticks(&self) -> u64 {
        self.config.election_ticks as u64
    }

    pub(super) const fn set_session_time(&mut self, time: Duration) {
        self.config.session_time = time;
    }

    pub(crate) const fn ticks(&self) -> u64 {
        self.ticks
    }

    pub(super) const fn tick(&mut self) {
        self.ticks += 1;
    }

    pub(super) const fn raw(&self) -> &RawNode<LogView> {
        &self.raw
    }

    pub(super) const fn raw_mut(&mut self) -> &mut RawNode<LogView> {
        &mut self.raw
    }

    pub(super) fn log(&self) -> &RaftLog<LogView> {
        &self.raw.raft.raft_log
    }

    pub(super) fn store(&self) -> &LogView {
        self.raw.store()
    }

    pub(super) fn store_mut(&mut self) -> &mut LogView {
        self.raw.mut_store()
    }

    pub(super) fn tracker(&self) -> &ProgressTracker {
        self.raw.raft.prs()
    }

    // ---- outputs ----

    pub(super) fn emit(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(super) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Drops the entries that were emitted for the state machine but not polled yet.
    pub(super) fn discard_applies(&mut self) {
        self.outputs.retain(|output| !matches!(output, Output::Apply { .. }));
    }

    /// Stops the node. No output follows `last`.
    pub(super) fn stop(&mut self, last: Output) {
        self.emit(last);
        self.is_stopped = true;
    }

    pub(super) fn fatal(&mut self, error: NodeError) {
        self.stop(Output::Fatal(error));
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(super) fn send_report(&mut self, to: u64, checkpoint: Checkpoint, kind: ReportKind) {
        self.emit(Output::SendStateReport { to, report: StateReport { checkpoint, kind } });
    }

    pub(super) fn broadcast_report(&mut self, checkpoint: Checkpoint, kind: ReportKind) {
        self.peer_ids().into_iter().for_each(|to| self.send_report(to, checkpoint, kind));
    }

    // ---- messages and elections ----

    /// Resumes the appends to a peer whose commit index shows that it has its snapshot. If the
    /// confirmation was lost, Raft would otherwise wait until the transfer times out.
    pub(super) fn end_arrived_snapshot(&mut self, peer: u64, commit: u64) {
        let pending = self.tracker().get(peer).map_or(0, |progress| progress.pending_snapshot);
        if (1..=commit).contains(&pending) {
            self.raw_mut().report_snapshot(peer, raft::SnapshotStatus::Finish);
        }
    }

    pub(super) fn step(&mut self, message: eraftpb::Message) {
        let before = self.raw.raft.state;
        let only_commits = self.only_advances_commit(&message);
        marks::before_message(&message, before);
        // An error means that the message does not apply to this node's state (for example, it is
        // from a removed peer). The message is dropped.
        if let Err(error) = self.raw.step(message) {
            tracing::debug!("dropped a Raft message: {error}");
        }
        if only_commits {
            let is_acknowledgement = |response: &mut eraftpb::Message| {
                response.get_msg_type() == MessageType::MsgAppendResponse && !response.reject
            };
            self.raw.raft.msgs.pop_if(is_acknowledgement);
        }
        marks::after_message(before, &self.raw.raft);
        canaries::commit_old_term(&mut self.raw.raft);
    }

    /// Returns whether the message is an append from the current leader that has no entries and
    /// announces a new commit index. Its acknowledgement would only wake the leader, and Raft
    /// tolerates the loss of any message. If the leader has missed an earlier acknowledgement, it
    /// repeats the append after the next heartbeat, and the commit index is then no longer new.
    fn only_advances_commit(&self, message: &eraftpb::Message) -> bool {
        let raft = &self.raw.raft;
        message.get_msg_type() == MessageType::MsgAppend
            && (message.from, message.term) == (raft.leader_id, raft.term)
            && message.entries.is_empty()
            && message.commit.min(message.index) > raft.raft_log.committed
    }

    pub(super) fn start_pre_vote(&mut self) {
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

    pub(super) const fn rejoining(&self) -> Option<&Rejoining> {
        self.rejoining.as_ref()
    }

    /// Takes a step of the rejoin, if one is in progress.
    pub(super) fn step_rejoin(&mut self, step: impl FnOnce(&mut Rejoining) -> Option<u64>) {
        // The node may already have voted in the recovered term, so it records a vote for itself.
        if let Some(term) = self.rejoining.as_mut().and_then(step) {
            let raft = &mut self.raw.raft;
            raft.become_follower(term.max(raft.term), 0);
            raft.vote = raft.id;
        }
    }

    /// Once the target index is durable, asks the driver to record on disk that the rejoin is
    /// complete. The node does not vote until that write has finished.
    pub(super) fn try_finish_rejoin(&mut self, durable_vote: (u64, u64)) {
        let log = &self.raw.raft.raft_log;
        let durable = log.committed.min(log.persisted).min(self.delivered);
        let is_due = |it: &&mut Rejoining| it.is_done(durable) && !it.is_being_recorded();
        let Some(rejoining) = self.rejoining.as_mut().filter(is_due) else { return };
        // The term may have advanced since it was adopted, and the node may have voted in this term
        // too.
        let raft = &mut self.raw.raft;
        if raft.vote == 0 {
            raft.vote = raft.id;
        } else if durable_vote == (raft.term, raft.vote) {
            rejoining.begin_recording();
            self.outputs.push_back(Output::Rejoined);
        }
    }

    /// Ends the rejoin after its completion has been recorded in the node metadata file.
    pub(super) fn on_rejoin_persisted(&mut self) {
        if self.rejoining.take_if(|it| it.is_being_recorded()).is_some() {
            coverage::reached(Mark::NodeRejoined);
        }
    }

    // ---- the log ----

    pub(super) const fn delivered(&self) -> u64 {
        self.delivered
    }

    pub(super) const fn set_delivered(&mut self, index: u64) {
        self.delivered = index;
    }

    /// Records that the state machine has applied the log up to `index`, and frees memory.
    pub(super) fn on_applied(&mut self, index: u64) {
        assert!(index <= self.delivered, "the state machine applies only delivered entries");
        if index <= self.applied {
            return;
        }
        self.applied = index;
        self.advance_applied();
        let RaftLog { applied, persisted, .. } = *self.log();
        if self.is_single_node() {
            // No peer will need these entries, so they can be dropped from memory.
            self.store_mut().compact(index.min(persisted));
        } else {
            let bytes_max = self.config.cache_bytes_max();
            self.store_mut().evict_to_limit(bytes_max, applied.min(persisted));
        }
    }

    /// Reports the applied index to Raft, capped at the persisted index. A restored snapshot can be
    /// applied before the entries that came with it are written.
    pub(super) fn advance_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let applied = self.applied.min(log.persisted).min(log.committed);
        if applied > log.applied {
            self.raw.advance_apply_to(applied);
        }
    }

    /// Returns whether the unapplied entries exceed the memory limit. Only committed entries count,
    /// because only they are guaranteed to be applied and released eventually.
    pub(super) fn is_backlogged(&self) -> bool {
        let (store, bytes_max) = (self.raw.store(), self.config.cache_bytes_max());
        if store.bytes() <= bytes_max {
            return false;
        }
        let committed = self.raw.raft.raft_log.committed;
        let waiting =
            store.entries_from(self.applied + 1).take_while(|entry| entry.index <= committed);
        let is_backlogged = waiting.map(|entry| entry.data.len() as u64).sum::<u64>() > bytes_max;
        if is_backlogged {
            coverage::reached(Mark::AppendsThrottled);
        }
        is_backlogged
    }

    /// Requests disk reads for the evicted entries that Raft needs to send.
    pub(super) fn request_disk_reads(&mut self) {
        if !self.raw.store().has_disk_reads() {
            return; // The common case.
        }
        let next: Vec<u64> = self.next_indexes().into_iter().map(|(_, next)| next).collect();
        for range in self.raw.mut_store().take_read_requests(&next) {
            self.outputs.push_back(Output::ReadEntries { range });
        }
    }

    /// Returns each member's id and the next index to send to it. Empty unless this node is the
    /// leader.
    fn next_indexes(&self) -> Vec<(u64, u64)> {
        let is_leader = self.is_leader();
        let members = self.raw.raft.prs().iter().filter(|_| is_leader);
        let mut next: Vec<(u64, u64)> = members.map(|(id, it)| (*id, it.next_idx)).collect();
        next.sort_unstable(); // Raft's order is not deterministic.
        next
    }

    /// Sends entries that were read from disk to the peers that need them, up to the in-flight
    /// limit.
    pub(super) fn on_entries_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        let read = first..first + entries.len() as u64;
        self.raw.mut_store().complete_read(first, entries);
        for (id, mut next) in self.next_indexes() {
            while read.contains(&next) {
                coverage::reached(Mark::EntriesReadFromDisk);
                self.raw.raft.send_append(id);
                let before = next;
                next = self.raw.raft.prs().get(id).map_or(0, |progress| progress.next_idx);
                if next == before {
                    break;
                }
            }
        }
    }

    /// Asserts that the log's indexes are ordered correctly. A repair rewinds the state machine,
    /// but does not lower any of these indexes.
    pub(super) fn assert_indexes(&self) {
        let (log, store) = (&self.raw.raft.raft_log, self.raw.store());
        assert_eq!(log.last_index(), store.last(), "Raft's log ends where the stored log ends");
        assert!(log.persisted <= store.last(), "only entries in the log are persisted");
        assert!(log.committed <= store.last(), "only entries in the log are committed");
        assert!(self.delivered <= log.committed, "only committed entries are delivered");
        assert!(self.applied <= self.delivered, "only delivered entries are applied");
        assert!(
            log.applied <= self.applied,
            "Raft counts an entry as applied only after the state machine does"
        );
        assert!(
            store.base_index() <= self.applied.max(store.snapshot_index()),
            "an entry is evicted from memory only after it is applied or in a snapshot"
        );
        assert!(
            store.before_first() <= store.base_index(),
            "the entries on disk precede those in memory"
        );
        // The log may begin after the newest snapshot, because a node without peers drops applied
        // entries immediately.
        assert!(
            store.snapshot_index() <= self.delivered,
            "a snapshot holds only committed entries"
        );
    }
}
