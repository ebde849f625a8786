//! Raft without I/O. The driver feeds a `Node` with `Input`s, ends each batch with `turn`, and carries out the `Output`s in order. The node
//! has no clock, no thread and no randomness but its seed. Writing and sending may overlap, but a promise (an acknowledged append, a
//! vote) is put out only after the `Persisted` that covers it.
//!
//! * The log: `ready` turns Raft's output into ours, `raft_log` is the log as Raft sees it, and `compaction` decides on snapshots.
//! * Proposals: `outbox` resends a proposal, with the same number and bytes, until it is applied. On the leader, `dedup` drops gaps and
//!   duplicates. `liveness` logs which gateways are unreachable, and later that their sessions have expired.
//! * Reads: `reads` gets read indexes, from a quorum or from the leader's `lease`.
//! * Time: `time` keeps log time (`log_clock`) and the offset to wall time (`wall_clocks`).
//! * The cluster: `membership` changes it, `transfer` moves the leadership, and `level` raises the semantics level after an upgrade.
//! * Failures: `digest_check` compares the replicas' states, `repair` replaces a diverged state, and `rejoin` recovers from a lost log.
//! * Checks: `invariants` has the assertions; `marks` and `canaries` serve the simulator.

mod canaries;
mod compaction;
mod config;
pub(crate) mod dedup;
mod digest_check;
mod error;
mod invariants;
pub mod io;
mod lease;
mod level;
mod liveness;
mod log_clock;
mod logging;
mod marks;
mod membership;
mod outbox;
mod raft_log;
mod reads;
mod ready;
mod rejoin;
mod repair;
mod time;
mod transfer;
mod wall_clocks;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{CAMPAIGN_TRANSFER, Config, RawNode, ReadOnlyOption, StateRole};
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, Op, Part};

pub use config::{NodeConfig, NodeStart, Replayed};
pub use error::{LostEntries, NodeError, RepeatedDivergence};

use dedup::Sessions;
use digest_check::Checkpoints;
use io::{Input, Output};
use lease::{Abstention, Lease};
use log_clock::LogClock;
use membership::Changes;
use outbox::Outbox;
use raft_log::LogView;
use reads::ReadRound;
use rejoin::Rejoining;
use wall_clocks::WallClocks;

use crate::membership::Roster;
use crate::types::{PARCEL_BYTES_MAX, Role, SnapshotMeta, TimeSample, WriteOrder};
use crate::wire::RaftMessage;

/// Largest entry that the leader forms of several parcels, and largest raft message of several entries.
const ENTRY_BYTES_MAX: usize = PARCEL_BYTES_MAX;
const MESSAGE_BYTES_MAX: u64 = PARCEL_BYTES_MAX as u64;
const COMMITTED_BYTES_MAX: u64 = 16 << 20;
const INFLIGHT_MESSAGES_MIN: usize = 8;
const INFLIGHT_MESSAGES_MAX: usize = 256;
/// Readies that may wait for the disk; beyond them what peers send is dropped, as a network may.
const UNPERSISTED_MAX: usize = 4096;

/// A Raft node, with the proposals and reads of its own gateway.
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub struct Node {
    raw: RawNode<LogView>,
    config: NodeConfig,
    outputs: VecDeque<Output>,
    clock: LogClock,
    wall_clocks: WallClocks,
    /// Sessions by the committed entries; none until a restored state has told them.
    committed: Option<Sessions>,
    /// Sessions by the whole log, while leading.
    admitted: Option<Sessions>,
    /// Admitted ops that go into the next entry.
    gathered: Vec<Bytes>,
    outbox: Outbox,
    read: ReadRound,
    lease: Lease,
    abstention: Abstention,
    /// Readies that are not durable yet, oldest first.
    unpersisted: VecDeque<Unpersisted>,
    /// Checks the writes that this node requests.
    writes: WriteOrder,
    /// The term that is on the disk, and the vote in it.
    durable_vote: (u64, u64),
    /// A snapshot from the leader that raft has taken on and that waits for its ready.
    received: Option<(SnapshotMeta, u64)>,
    applied: u64,
    /// Index of the last entry that went out in `Apply`, or of the snapshot installed after it.
    handed_out: u64,
    ticks: u64,
    /// Tick at which each member was last heard: raft counted it as active, which it forgets of all of them from time to time, or it sent
    /// something new for the log.
    heard: BTreeMap<u64, u64>,
    /// Tick at which this node began to lead, while it does.
    leads_since: Option<u64>,
    tick_wanted: bool,
    no_space: bool,
    disk_lag: transfer::DiskLag,
    /// What the disk had free when the last snapshot was saved; 0 before the first of this start.
    free_bytes: u64,
    taking_snapshot: bool,
    /// The newest one can't be read.
    snapshot_wanted: bool,
    /// Tick before which no snapshot is asked for: the last one could not be saved.
    snapshot_from: u64,
    /// Bytes of log since the last snapshot, and how many of them the one that is being written will cover.
    log_bytes: u64,
    log_bytes_covered: u64,
    proposals: u64,
    changes: Changes,
    checkpoints: Checkpoints,
    repair: repair::Repair,
    /// Its log was lost, and it has not got back all that it may have promised.
    rejoining: Option<Rejoining>,
    /// It has all, and that is being written down.
    rejoined: bool,
    /// Peers that have lost their logs, and for which of their starts, in which term, this node has forgotten what it believed of them.
    forgotten: BTreeMap<u64, (u64, u64)>,
    /// The highest semantics level that each connected peer's release knows, and in which incarnation it said so.
    peer_levels: BTreeMap<u64, (u64, u32)>,
    /// Tick at which each of them last asked: it does so until it has all.
    rejoining_peers: BTreeMap<u64, u64>,
    /// Up to this entry what changed the members is known for ever, also after a crash.
    settled: u64,
    /// The node has said that it must stop.
    ended: bool,
}

struct Unpersisted {
    number: u64,
    /// The last ready behind it that has nothing to write: it waits for this one.
    through: u64,
    /// Tick at which it was put out.
    since: u64,
    /// Whether the log was asked to write something for it.
    written: bool,
    messages: Vec<eraftpb::Message>,
    /// The last change of members that it makes known for ever.
    settles: u64,
    /// The hard state's term and vote, if it was written.
    voted: Option<(u64, u64)>,
}

impl Node {
    /// A node that starts from what its log holds.
    ///
    /// # Errors
    /// The settings are invalid, or Raft finds the log inconsistent.
    pub fn new(config: NodeConfig, start: NodeStart) -> Result<Self, NodeError> {
        let snapshot_base = start.snapshot.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let base = start.replayed.as_ref().map_or(snapshot_base, |replayed| replayed.last);
        let clock = time::log_clock_of(&start);
        let committed = (base.0 == 0).then(Sessions::default);
        if config.election_ticks < 3 {
            return Err(NodeError::ElectionTimeoutTooShort);
        }
        let election_timeout = config.tick * config.election_ticks as u32;
        // What it answers a leader it does in a term that is on its disk by then.
        let hard_state = start.hard_state;
        let abstention = Abstention::new(election_timeout, hard_state.term == 0);
        let replayed_bytes = start.replayed.as_ref().map_or(0, |replayed| replayed.bytes);
        let NodeStart { membership, snapshot, replayed, entries, .. } = start;
        let view = LogView::new(hard_state, membership, snapshot, replayed, entries);
        let raft_config = raft_config(&config, base.0);
        let log_bytes = view.bytes() + replayed_bytes;
        let writes = WriteOrder::new(view.last(), hard_state);
        let raw = RawNode::new(&raft_config, view, &logging::logger()).map_err(NodeError::Start)?;
        let lost = config.rejoins.clone().filter(|_| !is_planted(Canary::LostLogVotes));
        let rejoining = lost.map(|known| Rejoining::new(config.node_id, config.incarnation, known));
        let mut node = Self {
            raw,
            read: ReadRound::new(config.node_id, config.incarnation),
            lease: Lease::new(election_timeout, config.lease_reads),
            repair: repair::Repair::new(config.lost_to),
            config,
            outputs: VecDeque::new(),
            clock,
            wall_clocks: WallClocks::default(),
            committed,
            admitted: None,
            gathered: Vec::new(),
            outbox: Outbox::default(),
            abstention,
            unpersisted: VecDeque::new(),
            writes,
            durable_vote: (hard_state.term, hard_state.vote),
            received: None,
            applied: base.0,
            handed_out: base.0,
            ticks: 0,
            heard: BTreeMap::new(),
            leads_since: None,
            tick_wanted: false,
            no_space: false,
            disk_lag: transfer::DiskLag::default(),
            free_bytes: 0,
            taking_snapshot: false,
            snapshot_wanted: false,
            snapshot_from: 0,
            log_bytes,
            log_bytes_covered: 0,
            proposals: 0,
            changes: Changes::default(),
            checkpoints: Checkpoints::default(),
            rejoining,
            rejoined: false,
            forgotten: BTreeMap::new(),
            rejoining_peers: BTreeMap::new(),
            peer_levels: BTreeMap::new(),
            settled: base.0,
            ended: false,
        };
        if node.is_sole_voter() && !node.is_rejoining() {
            node.raw.campaign().map_err(NodeError::Campaign)?;
        }
        Ok(node)
    }

    // ---- what the driver publishes -----------------------------------------------------------------------------

    /// The role.
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.raw.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    /// The leader that this node follows, 0 if none. Raft forgets a silent one where a node stands for leader itself. Who may not, as a
    /// learner, follows nobody either once any voter would have stood.
    pub fn leader_id(&self) -> u64 {
        let raft = &self.raw.raft;
        let is_silent = raft.election_elapsed + 2 >= self.config.election_ticks * 2;
        if is_silent && raft.state != StateRole::Leader { 0 } else { raft.leader_id }
    }

    /// The term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Commit index.
    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Last index.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Index of the newest snapshot.
    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_index()
    }

    /// Its bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        self.raw.store().snapshot_bytes()
    }

    /// The last parcel of this node's own gateway that is committed; 0 if none is known.
    pub fn committed_parcel(&self) -> u64 {
        let own = (self.config.node_id, self.config.incarnation);
        self.committed.as_ref().map_or(0, |sessions| sessions.last_of(own))
    }

    /// Bytes of log since then.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// The incarnations that gateways have registered by the committed log: (node, incarnation).
    pub fn incarnations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.committed.iter().flat_map(Sessions::incarnations)
    }

    /// The moment until which this node, as the leader, may answer reads from its commit index without asking anybody.
    pub fn lease_until(&self) -> Option<Duration> {
        self.lease.until().filter(|_| !self.ended)
    }

    /// Each member, and up to which committed entry it has the log on its disk at least, as this node knows it that leads.
    pub fn holders(&self) -> Vec<(u64, u64)> {
        let (committed, members) = (self.commit_index(), self.raw.raft.prs().iter());
        let held = members.map(|(id, progress)| (*id, progress.matched.min(committed)));
        let mut held: Vec<(u64, u64)> = held.collect();
        held.sort_unstable(); // raft keeps them in no order
        held
    }

    /// Whether this node is the only member, and leads.
    pub fn is_sole_leader(&self) -> bool {
        self.is_alone() && self.raw.raft.state == StateRole::Leader
    }

    /// Whether it leads, and needs nobody to commit.
    pub fn decides_alone(&self) -> bool {
        self.is_sole_voter() && !self.is_rejoining() && self.raw.raft.state == StateRole::Leader
    }

    /// Whether a later change of members is known elsewhere than its log has, though nobody but this node could have made one: then its
    /// disk went back to a time at which it decided alone.
    pub fn is_outgrown_by(&self, told: &Roster) -> bool {
        let is_later = told.is_newer_than(&self.membership().roster);
        is_later && self.decides_alone() && self.raw.raft.commit_to_current_term()
    }

    // ---- inputs --------------------------------------------------------------------------------------------------

    /// Takes one input. `now` is the monotonic clock, `wall_us` the wall clock. A node that has said that it must stop takes none, and puts
    /// nothing out any more: whatever it still said, it has lost what makes it true.
    pub fn step(&mut self, now: Duration, wall_us: u64, input: Input) {
        if self.ended {
            return;
        }
        self.clock.step(now);
        self.abstention.step(now);
        match input {
            Input::Tick => self.tick(now, wall_us),
            Input::PeerClock { from, reading } => self.wall_clocks.record(now, from, reading),
            Input::Peer { message, word } => self.peer(now, message, word),
            Input::Forwarded { from, ops } => ops.into_iter().for_each(|op| self.gather(from, op)),
            Input::Parcel { sequence, op } => self.submit(sequence, op),
            Input::Read { round } => self.read.want(round),
            Input::TickWanted => self.tick_wanted = true,
            Input::Applied { index, passed, registered } => self.applied(index, passed, registered),
            Input::Checkpoint(own) => self.reach_checkpoint(own),
            Input::PeerState { from, report } => self.hear_report(from, report),
            Input::SnapshotsReplaced(meta) => self.snapshots_replaced(meta),
            Input::Restored { index, stamp, level, gateways } => {
                self.clock.saw_stamp(stamp.time.0);
                self.restored(index, Sessions::restored(level, stamp.wall_offset, &gateways));
                self.repair_restored(index);
            }
            Input::PeerLevel { peer, incarnation, level } => {
                self.hear_level(peer, incarnation, level);
            }
            Input::Persisted { number } => self.persisted(now, number),
            Input::NoSpace(is_full) => self.set_disk_full(is_full),
            Input::FreeBytes(bytes) => self.free_bytes = bytes,
            Input::SessionTime(time) => self.config.session_time = time,
            Input::HandOver { to } => _ = self.hand_over(to),
            Input::SnapshotBegun { index } => self.snapshot_begun(index),
            Input::SnapshotAbandoned => self.snapshot_abandoned(),
            Input::SnapshotSaved { meta, compacted_to } => self.snapshot_saved(meta, compacted_to),
            Input::SnapshotFailed => self.snapshot_failed(),
            Input::EntriesRead { first, entries } => self.entries_read(first, entries),
            Input::SnapshotAsked => self.snapshot_wanted = true,
            Input::SnapshotUnreadable => {
                self.snapshot_wanted = !is_planted(Canary::UnreadableSnapshotKept);
            }
            Input::SnapshotReceived { message, meta, received } => {
                self.snapshot_received(now, message, meta, received);
            }
            Input::SnapshotSent { to, arrived } => self.snapshot_sent(to, arrived),
            Input::Change { ticket, change } => self.wish(ticket, change),
            Input::RejoinAsked { from, incarnation } => self.rejoin_asked(from, incarnation),
            Input::RejoinTold { from, word } => self.rejoin_told(from, &word),
            Input::RejoinEnded => self.rejoin_ended(),
            Input::Unreachable { peer } => {
                self.checkpoints.forget(peer);
                self.peer_levels.remove(&peer);
                self.changes.answered.remove(&peer);
                self.note_absences();
                self.raw.report_unreachable(peer);
            }
        }
        self.note_role(now, wall_us);
    }

    fn tick(&mut self, now: Duration, wall_us: u64) {
        self.ticks += 1;
        self.follow_wall_clocks(now, wall_us);
        let active = self.raw.raft.prs().iter().filter(|(_, progress)| progress.recent_active);
        self.heard.extend(active.map(|(id, _)| (*id, self.ticks)));
        self.steer_membership();
        self.raise_level();
        self.give_up_silent();
        self.ask_to_rejoin();
        self.compare_at_rest(now);
        if !self.changes.held_back.is_empty() {
            self.step_aside();
        }
        if self.draw_timeout(now) {
            let before = self.raw.raft.state;
            self.raw.tick();
            marks::ticked(before, &self.raw.raft);
            self.beat(now);
        }
        self.transfer_if_disk_fails();
    }

    /// Raft draws its election timeout from the thread's own randomness, again and again; ours replaces it before raft looks.
    /// Answers whether raft may count this tick: not the one that would make a node campaign that must not lead yet.
    fn draw_timeout(&mut self, now: Duration) -> bool {
        let (term, role) = (self.raw.raft.term, self.raw.raft.state as u64);
        let ticks = self.config.election_ticks;
        let waits = self.raw.raft.state != StateRole::Leader && !self.may_lead();
        // Not at the very end of the time for which the others abstain: they may have heard the leader a little later, and a request
        // that comes too early costs another whole timeout.
        let drawn = 2 + mix(self.config.seed ^ mix(term) ^ role) % (ticks as u64 - 2);
        // The longest one while it waits, so that it is past the time in which it would refuse others its vote.
        let drawn = if waits { ticks - 1 } else { drawn as usize };
        self.raw.raft.set_randomized_election_timeout(ticks + drawn);
        let campaigns = self.raw.raft.state != StateRole::Leader
            && self.raw.raft.election_elapsed + 1 >= ticks + drawn;
        if campaigns && waits {
            coverage::reached(Mark::LeadingForgone);
        }
        !campaigns || !waits && !self.abstention.binds(now)
    }

    /// Whether this node may stand for leader: its state is there. Until the newest snapshot has been restored and applied, raft
    /// would look for entries that the snapshot has replaced, and parcels could not be told from gaps. A node alone has no rival.
    fn may_lead(&self) -> bool {
        let applied = self.raw.raft.raft_log.applied;
        let has_state = self.committed.is_some() && applied >= self.raw.store().base_index();
        has_state && !self.is_rejoining() && !self.is_unfit_to_lead()
    }

    fn peer(&mut self, now: Duration, message: RaftMessage, word: Option<TimeSample>) {
        let Some(message) = message.into_raft().filter(invariants::is_well_formed) else { return };
        let is_beat = message.get_msg_type() == MessageType::MsgHeartbeat;
        if self.is_deaf()
            || self.unpersisted.len() >= UNPERSISTED_MAX && !is_beat
            || message.get_msg_type() == MessageType::MsgAppend && self.is_laden()
            || !self.is_for_now(message.get_msg_type())
            || self.withholds_vote(now, &message)
            || self.answer_peers_read(now, &message)
        {
            return;
        }
        let last = self.raw.raft.raft_log.last_index();
        if is_beat && message.term >= self.raw.raft.term && message.commit > last {
            if self.is_rejoining() {
                return; // it knows, and has asked the leader to forget it
            }
            coverage::reached(Mark::ConfirmedEntryLost);
            // The leader knows that this node had confirmed more than its log holds: raft would panic.
            self.ended = true;
            let lost = LostEntries { last, acknowledged: message.commit, leader: message.from };
            return self.outputs.push_back(Output::LogLost(lost));
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
                if message.term >= self.raw.raft.term =>
            {
                self.abstention.heard_leader(now);
                self.changes.followed = (message.from, self.ticks);
                if let Some(word) = word {
                    self.clock.hear(now, word);
                }
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if self.raw.raft.state == StateRole::Leader
                    && message.term == self.raw.raft.term =>
            {
                self.changes.answered.insert(message.from, self.ticks);
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                word.into_iter().for_each(|word| self.clock.believe(now, word));
            }
            _ => {}
        }
        let before = self.raw.raft.state;
        marks::hears(&message, before);
        // An error means that the message does not fit this node's state (a removed peer, say): it is dropped.
        if let Err(error) = self.raw.step(message) {
            tracing::debug!("a message was dropped: {error}");
        }
        marks::heard(before, &self.raw.raft);
        self.inject_old_term_commit();
    }

    /// Whether a message can be used as this node stands.
    fn is_for_now(&self, kind: MessageType) -> bool {
        match kind {
            // It comes with its state, on a stream of its own.
            MessageType::MsgSnapshot => self.received.is_some(),
            // Raft would pass it on to the leader in the asker's name; the asker asks again by itself.
            MessageType::MsgReadIndex => self.raw.raft.state == StateRole::Leader,
            MessageType::MsgTimeoutNow => self.may_lead(),
            // Nodes hand over by themselves only: whoever leads must know of it, for it costs the lease.
            MessageType::MsgTransferLeader => false,
            _ => true,
        }
    }

    /// Whether it is a candidate's request that this node must not grant: a leader may rely on that.
    fn withholds_vote(&self, now: Duration, message: &eraftpb::Message) -> bool {
        let kinds = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote];
        let is_transfer = &message.context[..] == CAMPAIGN_TRANSFER;
        let withheld = kinds.contains(&message.get_msg_type())
            && (self.is_rejoining() || !is_transfer && self.abstention.binds(now));
        if withheld {
            coverage::reached(Mark::VoteWithheld);
        }
        withheld
    }

    /// The node must stop. It puts nothing out behind this.
    fn fatal(&mut self, error: NodeError) {
        self.outputs.push_back(Output::Fatal(error));
        self.ended = true;
    }

    /// Queues a proposal of the own gateway for the leader.
    fn submit(&mut self, sequence: u64, op: Bytes) {
        debug_assert!(self.is_own_proposal(sequence, &op), "a proposal's bytes carry its number");
        self.outbox.push(sequence, op);
    }

    /// Takes an op of a gateway on for the next entry, if it is the next of its gateway.
    fn gather(&mut self, from: u64, op: Bytes) {
        let Some(admitted) = &mut self.admitted else { return };
        let Ok(decoded) = entry::decode_op(&op) else { return };
        let own = match &decoded {
            Op::Parcel(parcel) => parcel.node == from,
            Op::Register { node, .. } => *node == from,
            _ => from == self.config.node_id,
        };
        if !own {
            return;
        }
        // What no replica could apply must not get into the log: every node would stop at it.
        if let Op::Parcel(parcel) = &decoded
            && parcel.part == Part::Whole
            && let Err(error) = entry::check_batch(parcel.bytes)
        {
            tracing::error!("a batch of node {from} was dropped, not applied: {error}");
            return;
        }
        if admitted.admit(&decoded) {
            self.gathered.push(op);
            self.heard.insert(from, self.ticks);
        } else {
            admitted.note_refusal(&decoded);
        }
    }

    fn applied(&mut self, index: u64, passed: u64, registered: bool) {
        assert!(index <= self.handed_out, "the state machine applies only what it was handed");
        self.outbox.passed(passed, registered, self.ticks);
        self.repair.note_applied(index);
        if index > self.applied {
            self.applied = index;
            self.tell_applied();
            let log = &self.raw.raft.raft_log;
            if self.is_alone() {
                // Nobody will ask for them: payloads need not stay in memory.
                let persisted = log.persisted;
                self.raw.mut_store().compact(index.min(persisted));
            } else {
                let (held, done) = (self.held_bytes_max(), log.applied.min(log.persisted));
                self.raw.mut_store().hold_at_most(held, done);
            }
        }
    }

    /// The sessions of the snapshot, and of what was handed out while it was being restored: a leader that forgot those
    /// entries would take the gateways' next parcels for gaps, for ever.
    fn restored(&mut self, index: u64, mut sessions: Sessions) {
        if index < self.raw.store().base_index() {
            return; // more is being applied without raft, or a leader's snapshot comes
        }
        let behind = self.raw.store().from(index + 1);
        let handed_out = behind.take_while(|entry| entry.index <= self.handed_out);
        if !is_planted(Canary::RestoreForgets) {
            handed_out.for_each(|entry| {
                sessions.follow(&entry.data);
                coverage::reached(Mark::HandedOutWhileRestoring);
            });
        }
        self.committed = Some(sessions);
    }

    fn persisted(&mut self, now: Duration, number: u64) {
        assert!(number <= self.writes.number(), "only a requested write becomes durable");
        let mut last = None;
        while self.unpersisted.front().is_some_and(|u| u.number <= number || !u.written) {
            let Some(ready) = self.unpersisted.pop_front() else { break };
            last = Some(ready.through);
            self.durable_vote = ready.voted.unwrap_or(self.durable_vote);
            self.settled = self.settled.max(ready.settles);
            ready.messages.into_iter().for_each(|message| self.send(now, message));
        }
        if let Some(last) = last {
            self.raw.on_persist_ready(last);
            self.tell_applied();
        }
    }

    /// Tells raft what is applied, as far as it knows it to be durable: a restored snapshot is applied before the entries that
    /// came with it are written.
    fn tell_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let applied = self.applied.min(log.persisted).min(log.committed);
        if applied > log.applied {
            self.raw.advance_apply_to(applied);
        }
    }

    // ---- one turn --------------------------------------------------------------------------------------------------

    /// Ends a turn in which inputs were stepped: forms entries, hands on parcels, and makes raft's outputs ours.
    pub fn turn(&mut self, now: Duration, wall_us: u64) {
        if self.ended {
            return;
        }
        self.end_rejoin();
        self.note_role(now, wall_us);
        let (leader, term) = (self.leader_id(), self.term());
        if leader != 0 {
            let is_repeat = self.outbox.is_stalled(leader, term, self.ticks);
            let (register, mut ops) = self.outbox.due(leader, term, self.ticks);
            if register {
                let (node, incarnation) = (self.config.node_id, self.config.incarnation);
                let announced = &self.config.announced;
                ops.insert(0, entry::encode_register(node, incarnation, announced).into());
            }
            if leader == self.config.node_id {
                ops.into_iter().for_each(|op| self.gather(leader, op));
            } else if !ops.is_empty() {
                self.outputs.push_back(Output::Forward { to: leader, ops, is_repeat });
            }
            self.serve_reads(now, leader, term);
        }
        self.propose(now);
        while !self.ended && self.raw.has_ready() {
            self.ready(now);
            self.note_role(now, wall_us);
        }
        self.read_for_others();
        self.advance_repair();
        self.snapshot_wanted |= self.raw.store().take_lack();
        if self.is_snapshot_due() && !self.taking_snapshot && self.ticks >= self.snapshot_from {
            self.taking_snapshot = true;
            self.snapshot_wanted = false;
            self.outputs.push_back(Output::TakeSnapshot);
        }
        if !self.ended {
            self.assert_indexes();
        }
    }

    /// The next thing to do.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Leading begins and ends what only leaders keep.
    fn note_role(&mut self, now: Duration, wall_us: u64) {
        let leads = self.raw.raft.state == StateRole::Leader;
        if !leads {
            let held_back = std::mem::take(&mut self.changes.held_back);
            self.hand_out(held_back);
            self.changes.end_leading();
            self.lease.end();
            self.admitted = None;
            self.gathered.clear();
            self.clock.follow();
            self.tick_wanted = false;
            if self.leads_since.take().is_some_and(|since| self.changes.followed.1 <= since) {
                self.changes.followed = (0, 0); // who led before this node is not who led last
            }
            return;
        }
        self.lease.lead(now, self.term());
        self.leads_since.get_or_insert(self.ticks);
        if self.admitted.is_some() {
            return;
        }
        let Some(mut sessions) = self.committed.clone() else { return };
        // Entries behind the last one handed out are in the log and not in `committed` yet.
        let unstable = self.raw.raft.raft_log.unstable_entries();
        let first_unstable = unstable.first().map_or(u64::MAX, |entry| entry.index);
        let stored = self.raw.store().from(self.handed_out + 1);
        let tail = stored.take_while(|entry| entry.index < first_unstable).chain(unstable);
        tail.filter(|entry| entry.index > self.handed_out).for_each(|e| sessions.follow(&e.data));
        self.begin_leading_time(now, wall_us, &mut sessions);
        marks::leads(&self.raw.raft);
        let bootstrapped = sessions.bootstrapped();
        self.admitted = Some(sessions);
        if !bootstrapped {
            let draw = |n: u64| mix(self.config.seed ^ mix(n));
            let cluster_id = (u128::from(draw(1)) << 64) | u128::from(draw(2) | 1);
            let (hash_key, config) = ([draw(3), draw(4)], &self.config);
            let op = entry::encode_bootstrap(cluster_id, hash_key, &config.settings, &config.users);
            self.gather(self.config.node_id, Bytes::from(op));
        }
        self.note_absences();
    }

    /// Puts what was gathered into entries, each with one stamp.
    fn propose(&mut self, now: Duration) {
        let admitted = self.admitted.as_ref().filter(|_| !self.is_laden());
        let Some(&Sessions { wall_offset, .. }) = admitted else { return };
        if std::mem::take(&mut self.tick_wanted) && self.gathered.is_empty() {
            self.gathered.push(Bytes::from(entry::encode_tick()));
        }
        let mut ops = std::mem::take(&mut self.gathered).into_iter().peekable();
        while ops.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(op) = ops.next_if(|op| bytes == 0 || bytes + op.len() <= ENTRY_BYTES_MAX)
            {
                bytes += op.len();
                batch.push(op);
            }
            self.proposals += 1;
            let time = UnixMillis(self.clock.stamp(now));
            let seed = mix(self.config.seed ^ mix(self.term()) ^ self.proposals);
            let stamp = Stamp { time, seed, wall_offset };
            let payload = entry::encode_entry(stamp, batch.iter().map(|op| &op[..]));
            if let Err(error) = self.raw.propose(Vec::new(), payload) {
                // Only while leadership is being handed over. The gateways send again; what was admitted here is forgotten.
                tracing::debug!("an entry was not taken: {error}");
                coverage::reached(Mark::ProposalDropped);
                if !is_planted(Canary::RefusedCountsAsLogged) {
                    self.admitted = None;
                }
                return;
            }
        }
    }
}

/// Raft's own settings.
fn raft_config(config: &NodeConfig, applied: u64) -> Config {
    Config {
        id: config.node_id,
        election_tick: config.election_ticks,
        heartbeat_tick: config.election_ticks - 1, // ours come more often, see `reads`
        applied,
        // One entry in each: what a new leader has of its own comes later than what is counted wrongly.
        max_size_per_msg: if is_planted(Canary::OldTermCounted) { 0 } else { MESSAGE_BYTES_MAX },
        max_inflight_msgs: inflight_max(config.held_bytes),
        max_committed_size_per_ready: COMMITTED_BYTES_MAX.min(config.held_bytes / 8),
        check_quorum: !is_planted(Canary::NoCheckQuorum),
        pre_vote: !is_planted(Canary::NoPreVote),
        read_only_option: if is_planted(Canary::ReadLease) {
            ReadOnlyOption::LeaseBased
        } else {
            ReadOnlyOption::Safe
        },
        ..Config::default()
    }
}

/// Messages that may be on their way to a peer. Where memory is short they take an eighth of what the log may.
fn inflight_max(held_bytes: u64) -> usize {
    let messages = usize::try_from(held_bytes / MESSAGE_BYTES_MAX / 8).unwrap_or(usize::MAX);
    messages.clamp(INFLIGHT_MESSAGES_MIN, INFLIGHT_MESSAGES_MAX)
}

/// A hash of one number (SplitMix64's finish).
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
