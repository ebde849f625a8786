//! The messages between nodes, as prost structs. Those that mirror raft-rs's `eraftpb` types are
//! wire-compatible with them. The `raft` crate's own types are converted here and never reach the
//! network or the disk.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::entry::DIGEST_VERSION;
use steadfast_base::entry::cancel::RequestPosition;

use crate::membership::voters::VoterSet;
use crate::membership::{MemberList, Membership};
use crate::ports::Clock;
use crate::types::{
    Checkpoint, ClockReading, EntryKind, Hold, HoldReport, LogEntry, ReportKind, SnapshotMeta,
    StateReport, TimeSample,
};

/// Mirror of the raft-rs log entry type.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftEntry {
    /// `EntryType`.
    #[prost(int32, tag = "1")]
    pub entry_type: i32,
    /// Term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// Payload.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// Unused.
    #[prost(bytes = "bytes", tag = "6")]
    pub context: Bytes,
}

/// Mirror of `eraftpb::ConfState`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfState {
    /// Voters.
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    /// Learners.
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    /// The old voters during joint consensus.
    #[prost(uint64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// Outgoing voters that become learners afterwards.
    #[prost(uint64, repeated, tag = "4")]
    pub learners_next: Vec<u64>,
}

/// Mirror of `eraftpb::ConfChangeSingle`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ConfChangeSingle {
    /// `ConfChangeType`.
    #[prost(int32, tag = "1")]
    pub change_type: i32,
    /// The affected node.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}

/// Mirror of `eraftpb::ConfChangeV2`, the payload of a membership change entry. An empty change
/// ends joint consensus.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChange {
    /// `ConfChangeTransition`.
    #[prost(int32, tag = "1")]
    pub transition: i32,
    /// The individual changes.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ConfChangeSingle>,
    /// The encoded updates to the member list (`membership::encode_updates`).
    #[prost(bytes = "bytes", tag = "3")]
    pub context: Bytes,
}

impl ConfChange {
    /// Decodes an entry's payload. Returns `None` if it is invalid.
    pub fn from_bytes(payload: Bytes) -> Option<Self> {
        Self::decode(payload).ok().filter(|change| change.to_raft().is_some())
    }

    /// Returns whether the change begins joint consensus.
    pub(crate) const fn enters_joint(&self) -> bool {
        self.transition != eraftpb::ConfChangeTransition::Auto as i32 || self.changes.len() > 1
    }

    /// Converts to the raft-rs type. Returns `None` for an unknown enum value.
    pub(crate) fn to_raft(&self) -> Option<eraftpb::ConfChangeV2> {
        use eraftpb::{ConfChangeTransition as Transition, ConfChangeType as Type};
        let transitions = [Transition::Auto, Transition::Implicit, Transition::Explicit];
        let types = [Type::AddNode, Type::RemoveNode, Type::AddLearnerNode];
        let transition = transitions.into_iter().find(|it| *it as i32 == self.transition)?;
        let context = self.context.clone();
        let mut change = eraftpb::ConfChangeV2 { transition, context, ..Default::default() };
        for &ConfChangeSingle { change_type, node_id } in &self.changes {
            let change_type = types.into_iter().find(|it| *it as i32 == change_type)?;
            change.changes.push(eraftpb::ConfChangeSingle {
                change_type,
                node_id,
                ..Default::default()
            });
        }
        Some(change)
    }
}

/// Mirror of `eraftpb::SnapshotMetadata`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotMetadata {
    /// Membership.
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    /// Index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// Mirror of the raft-rs snapshot type. `data` is empty, because the state is sent on a separate
/// stream.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftSnapshot {
    /// Empty.
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    /// The snapshot's index, term and membership.
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// Mirror of `eraftpb::Message`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftMessage {
    /// `MessageType`.
    #[prost(int32, tag = "1")]
    pub msg_type: i32,
    /// Receiver.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// Sender.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// Term.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// Term of the preceding entry.
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    /// Index of the preceding entry.
    #[prost(uint64, tag = "6")]
    pub index: u64,
    /// Entries.
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<RaftEntry>,
    /// Commit index.
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    /// Snapshot descriptor.
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<RaftSnapshot>,
    /// Whether the request was rejected.
    #[prost(bool, tag = "10")]
    pub reject: bool,
    /// The index from which to retry a rejected append.
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    /// The read context or the campaign type.
    #[prost(bytes = "bytes", tag = "12")]
    pub context: Bytes,
    /// The index of a snapshot that a follower requests.
    #[prost(uint64, tag = "13")]
    pub request_snapshot: u64,
    /// Term of the commit index.
    #[prost(uint64, tag = "15")]
    pub commit_term: u64,
    /// Priority.
    #[prost(int64, tag = "16")]
    pub priority: i64,
    /// Not part of `eraftpb`: for how many milliseconds the receiver of a leader's message must not
    /// vote. Without a value, the receiver uses the longest hold.
    #[prost(uint64, optional, tag = "100")]
    pub vote_hold_ms: Option<u64>,
    /// Not part of `eraftpb`: whether the sender can wait for a new commit index until the next append or
    /// heartbeat.
    #[prost(bool, tag = "101")]
    pub is_passive: bool,
}

/// One frame from a node to a peer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerFrame {
    /// A Raft message.
    #[prost(message, optional, tag = "1")]
    pub raft: Option<RaftMessage>,
    /// Encoded ops (proposals and registrations) for the leader, in order.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub ops: Vec<Bytes>,
    /// The sender's log time in milliseconds, sent by a leader and in vote responses. 0 if absent
    /// or unknown.
    #[prost(uint64, tag = "3")]
    pub log_time_ms: u64,
    /// The maximum amount by which true log time may exceed `log_time_ms`, in milliseconds. 0 from
    /// a leader, and `SLACK_UNKNOWN` if there is no bound.
    #[prost(uint64, tag = "4")]
    pub slack_ms: u64,
    /// Echoes the latest reading of the receiver's clock that the sender has seen on this stream,
    /// in microseconds, or 0 if there is none. The receiver uses it to bound this frame's transit
    /// time.
    #[prost(uint64, tag = "5")]
    pub echo_us: u64,
    /// A digest of the sender's state.
    #[prost(message, optional, tag = "6")]
    pub checkpoint: Option<StateDigest>,
    /// If nonzero, this frame is a rejoin request from a node that has lost its log, and the value
    /// is that node's incarnation.
    #[prost(uint64, tag = "7")]
    pub rejoin_incarnation: u64,
    /// The reply to a rejoin request.
    #[prost(message, optional, tag = "8")]
    pub rejoin_reply: Option<RejoinReply>,
    /// If nonzero, this frame is a query for the leader's match indexes, and the value is the
    /// query's id.
    #[prost(uint64, tag = "9")]
    pub match_index_query: u64,
    /// The reply to a match index query.
    #[prost(message, optional, tag = "10")]
    pub match_indexes: Option<MatchIndexReply>,
    /// The sender's wall clock in milliseconds, in heartbeat and vote responses; 0 otherwise.
    #[prost(uint64, tag = "11")]
    pub wall_ms: u64,
    /// Set if the sender is on hold.
    #[prost(message, optional, tag = "12")]
    pub hold: Option<HoldMessage>,
    /// Asks the receiver to allocate space in its log.
    #[prost(message, optional, tag = "13")]
    pub space_request: Option<SpaceRequest>,
    /// The reply to such a request.
    #[prost(message, optional, tag = "14")]
    pub space_reply: Option<SpaceReply>,
    /// The sender's periodic report of its progress.
    #[prost(message, optional, tag = "30")]
    pub progress: Option<ProgressReport>,
    /// The sender's periodic description of itself.
    #[prost(message, optional, boxed, tag = "31")]
    pub summary: Option<Box<NodeSummary>>,
    /// Asks the leader to send its commit index to the passive members too.
    #[prost(bool, tag = "32")]
    pub announce_commit: bool,
}

/// A request for the disk space that a node's proposals will need.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SpaceRequest {
    /// Identifies the request among those of its sender.
    #[prost(uint64, tag = "1")]
    pub ticket: u64,
    /// The total size of the proposals.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// The reply to a [`SpaceRequest`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SpaceReply {
    /// The ticket of the request.
    #[prost(uint64, tag = "1")]
    pub ticket: u64,
    /// Whether the space has been allocated.
    #[prost(bool, tag = "2")]
    pub fits: bool,
}

/// What a node tells its peers for the sake of operators. Replication does not depend on it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeSummary {
    /// Fields in the format of `INFO`.
    #[prost(string, tag = "1")]
    pub text: String,
    /// The Unix time in milliseconds of the last backup that the sender knows of, or 0.
    #[prost(uint64, tag = "2")]
    pub last_backup_ms: u64,
}

/// The state of a node, which it sends to all peers several times a second.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct ProgressReport {
    /// How long the sender has been running, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub sent_ms: u64,
    /// The id of the sender's leader, or 0 if it has not heard from one recently.
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    /// The sender's commit index.
    #[prost(uint64, tag = "3")]
    pub commit_index: u64,
    /// The sender's longest recent wait for its disk, in milliseconds.
    #[prost(uint32, tag = "4")]
    pub write_ms: u32,
    /// Whether the sender's blocked clients would receive the values popped for them.
    #[prost(bool, tag = "5")]
    pub serves_clients: bool,
    /// Whether the sender has been unable to serve clients for several seconds.
    #[prost(bool, tag = "6")]
    pub is_unavailable: bool,
    /// One echo for each node from which the sender has recently received a report.
    #[prost(message, repeated, tag = "7")]
    pub echoes: Vec<ProgressEcho>,
    /// Whether the sender's process was paused just before this report.
    #[prost(bool, tag = "8")]
    pub was_paused: bool,
    /// The last index that the sender has applied.
    #[prost(uint64, tag = "9")]
    pub applied_index: u64,
    /// Whether the sender's disk is full.
    #[prost(bool, tag = "10")]
    pub is_disk_full: bool,
}

/// Confirms the latest `ProgressReport` of a node, and tells it which of its proposals are committed.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ProgressEcho {
    /// The id of the node that sent the report.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The `sent_ms` of the report.
    #[prost(uint64, tag = "2")]
    pub sent_ms: u64,
    /// The node's incarnation in the committed log, or 0 if it has not registered.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// The last committed sequence number of that incarnation.
    #[prost(uint64, tag = "4")]
    pub committed_sequence: u64,
}

/// The wire form of a `HoldReport`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct HoldMessage {
    #[prost(uint64, tag = "1")]
    incarnation: u64,
    #[prost(uint64, tag = "2")]
    from_index: u64,
    #[prost(uint64, tag = "3")]
    from_number: u64,
    #[prost(uint64, optional, tag = "4")]
    unseen_index: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    unseen_number: Option<u64>,
}

impl From<HoldReport> for HoldMessage {
    fn from(HoldReport { incarnation, hold }: HoldReport) -> Self {
        let RequestPosition { index: from_index, number: from_number } = hold.from;
        let (unseen_index, unseen_number) =
            hold.unseen_from.map(|it| (it.index, it.number)).unzip();
        Self { incarnation, from_index, from_number, unseen_index, unseen_number }
    }
}

impl From<HoldMessage> for HoldReport {
    fn from(message: HoldMessage) -> Self {
        let position = |(index, number)| RequestPosition { index, number };
        let from = position((message.from_index, message.from_number));
        let unseen_from = message.unseen_index.zip(message.unseen_number).map(position);
        Self { incarnation: message.incarnation, hold: Hold { from, unseen_from } }
    }
}

/// A voter's reply to a node that has lost its log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RejoinReply {
    /// The requester's incarnation. A reply to an earlier incarnation is ignored.
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    /// The sender's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The sender's last index, if it is the leader and has reset the requester's progress;
    /// otherwise 0.
    #[prost(uint64, tag = "3")]
    pub leader_last_index: u64,
    /// The sender's voter set.
    #[prost(message, required, tag = "4")]
    pub voter_set: VoterSet,
}

/// The leader's reply to a match index query.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MatchIndexReply {
    /// The id from the query.
    #[prost(uint64, tag = "1")]
    pub query_id: u64,
    /// The match index of each member.
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<MatchIndex>,
}

/// A member's durable progress.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MatchIndex {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The highest committed index known to be on the member's disk.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// The wire form of a `StateReport`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct StateDigest {
    /// Applied index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Upper half of the digest.
    #[prost(fixed64, tag = "2")]
    pub high: u64,
    /// Lower half of the digest.
    #[prost(fixed64, tag = "3")]
    pub low: u64,
    /// The digest algorithm's version (`steadfast_base::entry::DIGEST_VERSION`). Digests of
    /// different versions are not comparable.
    #[prost(uint32, tag = "4")]
    pub version: u32,
    /// The kind of report: 0 a digest, 1 a query, 2 a decision, 3 a divergence (`ReportKind`).
    #[prost(uint32, tag = "5")]
    pub kind: u32,
    /// The term of a decision, or the lowest index of the snapshot that a diverged node needs.
    #[prost(uint64, tag = "6")]
    pub argument: u64,
}

impl StateDigest {
    /// Converts a report to its wire form.
    pub const fn from_report(
        StateReport { checkpoint: Checkpoint { index, digest }, kind }: StateReport,
    ) -> Self {
        let (kind, argument) = match kind {
            ReportKind::Digest => (0, 0),
            ReportKind::Query => (1, 0),
            ReportKind::Decision { term } => (2, term),
            ReportKind::Diverged { snapshot_from } => (3, snapshot_from),
        };
        let (high, low) = ((digest >> 64) as u64, digest as u64);
        Self { index, high, low, version: DIGEST_VERSION, kind, argument }
    }

    /// Returns the report, or `None` if its kind is unknown or its digest version differs.
    pub fn report(self) -> Option<StateReport> {
        let kind = match self.kind {
            0 => ReportKind::Digest,
            1 => ReportKind::Query,
            2 => ReportKind::Decision { term: self.argument },
            3 => ReportKind::Diverged { snapshot_from: self.argument },
            _ => return None,
        };
        let digest = u128::from(self.high) << 64 | u128::from(self.low);
        let checkpoint = Checkpoint { index: self.index, digest };
        (self.version == DIGEST_VERSION).then_some(StateReport { checkpoint, kind })
    }
}

/// The `slack_ms` value that means there is no upper bound.
const SLACK_UNKNOWN: u64 = u64::MAX;

impl RaftMessage {
    /// Converts from the raft-rs type.
    pub fn from_raft(mut message: eraftpb::Message) -> Self {
        let snapshot = message.has_snapshot().then(|| {
            let snapshot = message.take_snapshot();
            let meta = snapshot.get_metadata();
            let conf = meta.get_conf_state();
            let conf_state = ConfState {
                voters: conf.voters.clone(),
                learners: conf.learners.clone(),
                voters_outgoing: conf.voters_outgoing.clone(),
                learners_next: conf.learners_next.clone(),
            };
            let metadata = SnapshotMetadata {
                conf_state: Some(conf_state),
                index: meta.index,
                term: meta.term,
            };
            RaftSnapshot { data: Bytes::new(), metadata: Some(metadata) }
        });
        Self {
            msg_type: message.msg_type as i32,
            to: message.to,
            from: message.from,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            entries: message.take_entries().into_iter().map(RaftEntry::from_raft).collect(),
            commit: message.commit,
            snapshot,
            reject: message.reject,
            reject_hint: message.reject_hint,
            context: message.context,
            request_snapshot: message.request_snapshot,
            commit_term: message.commit_term,
            priority: message.priority,
            vote_hold_ms: None,
            is_passive: false,
        }
    }

    /// Converts to the raft-rs type. Returns `None` for an unknown enum value, or for a message
    /// that would make raft-rs panic.
    pub fn into_raft(self) -> Option<eraftpb::Message> {
        use eraftpb::MessageType;
        const TYPES: [MessageType; 12] = [
            MessageType::MsgAppend,
            MessageType::MsgAppendResponse,
            MessageType::MsgRequestVote,
            MessageType::MsgRequestVoteResponse,
            MessageType::MsgSnapshot,
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgTimeoutNow,
            MessageType::MsgReadIndex,
            MessageType::MsgReadIndexResp,
            MessageType::MsgRequestPreVote,
            MessageType::MsgRequestPreVoteResponse,
        ];
        // Peers never send Raft proposals or local messages. An unknown type may come from a newer
        // release.
        let msg_type = TYPES.into_iter().find(|kind| *kind as i32 == self.msg_type)?;
        // Only read index requests have no term, and each carries exactly one context.
        if (self.term == 0) != (msg_type == MessageType::MsgReadIndex)
            || msg_type == MessageType::MsgReadIndex && self.entries.len() != 1
        {
            return None;
        }
        let mut message = eraftpb::Message::default();
        message.set_msg_type(msg_type);
        message.to = self.to;
        message.from = self.from;
        message.term = self.term;
        message.log_term = self.log_term;
        message.index = self.index;
        let entries: Option<Vec<_>> = self.entries.into_iter().map(RaftEntry::into_raft).collect();
        message.set_entries(entries?.into());
        message.commit = self.commit;
        if let Some(meta) = self.snapshot.and_then(|snapshot| snapshot.metadata) {
            message.set_snapshot(raft_snapshot(&meta.into_meta()));
        }
        message.reject = self.reject && !drops_rejection(msg_type);
        message.reject_hint = self.reject_hint;
        message.context = self.context;
        message.request_snapshot = self.request_snapshot;
        message.commit_term = self.commit_term;
        message.priority = self.priority;
        Some(message)
    }
}

/// Whether an injected bug clears the `reject` flag of this message type.
fn drops_rejection(kind: eraftpb::MessageType) -> bool {
    use eraftpb::MessageType::{MsgAppendResponse, MsgRequestVoteResponse};
    is_injected(Canary::VoteRejectionLost) && kind == MsgRequestVoteResponse
        || is_injected(Canary::AppendRejectionLost) && kind == MsgAppendResponse
}

impl SnapshotMetadata {
    /// Converts to the storage type, without size, checksum and member list.
    pub fn into_meta(self) -> SnapshotMeta {
        let ConfState { voters, learners, voters_outgoing: outgoing, learners_next } =
            self.conf_state.unwrap_or_default();
        let member_list = MemberList::default();
        let membership = Membership { voters, learners, outgoing, learners_next, member_list };
        SnapshotMeta { index: self.index, term: self.term, membership, bytes: 0, checksum: 0 }
    }

    /// Converts from the storage type.
    pub fn from_meta(meta: &SnapshotMeta) -> Self {
        let Membership { voters, learners, outgoing: voters_outgoing, learners_next, .. } =
            meta.membership.clone();
        let conf_state = Some(ConfState { voters, learners, voters_outgoing, learners_next });
        Self { conf_state, index: meta.index, term: meta.term }
    }
}

impl RaftEntry {
    fn from_raft(entry: eraftpb::Entry) -> Self {
        Self {
            entry_type: entry.entry_type as i32,
            term: entry.term,
            index: entry.index,
            data: entry.data,
            context: entry.context,
        }
    }

    fn into_raft(self) -> Option<eraftpb::Entry> {
        let kind = EntryKind::from_number(self.entry_type)?;
        let entry = LogEntry { index: self.index, term: self.term, kind, payload: self.data };
        let changes = || ConfChange::from_bytes(entry.payload.clone()).is_some();
        (kind == EntryKind::Normal || changes()).then(|| raft_entry(entry))
    }
}

/// Converts a stored entry to the raft-rs type.
pub(crate) fn raft_entry(entry: LogEntry) -> eraftpb::Entry {
    let entry_type = match entry.kind {
        EntryKind::ConfChange => eraftpb::EntryType::EntryConfChangeV2,
        EntryKind::Normal => eraftpb::EntryType::EntryNormal,
    };
    eraftpb::Entry {
        entry_type,
        index: entry.index,
        term: entry.term,
        data: entry.payload,
        ..Default::default()
    }
}

/// Converts a raft-rs entry to the stored type.
pub(crate) fn log_entry(entry: &eraftpb::Entry) -> LogEntry {
    LogEntry {
        index: entry.index,
        term: entry.term,
        kind: EntryKind::from_number(entry.entry_type as i32)
            .expect("no node proposes or accepts the older format of a membership change"),
        payload: entry.data.clone(),
    }
}

/// Converts a membership to the raft-rs type, with voters and learners sorted.
pub(crate) fn raft_conf(membership: &Membership) -> eraftpb::ConfState {
    let mut conf = eraftpb::ConfState::default();
    conf.voters.clone_from(&membership.voters);
    conf.learners.clone_from(&membership.learners);
    conf.voters_outgoing.clone_from(&membership.outgoing);
    conf.learners_next.clone_from(&membership.learners_next);
    conf.voters.sort_unstable();
    conf.learners.sort_unstable();
    conf
}

/// Builds a raft-rs snapshot that has only metadata.
pub(crate) fn raft_snapshot(meta: &SnapshotMeta) -> eraftpb::Snapshot {
    let mut snapshot = eraftpb::Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = meta.index;
    metadata.term = meta.term;
    metadata.set_conf_state(raft_conf(&meta.membership));
    snapshot
}

impl PeerFrame {
    /// Returns a frame that carries only the time sample, if any. `echo_us` is filled in when the
    /// frame is sent.
    fn with_time_sample(time_sample: Option<TimeSample>) -> Self {
        let Some(sample) = time_sample else { return Self::default() };
        let whole_ms = |slack: Duration| u64::try_from(slack.as_micros().div_ceil(1000)).ok();
        let slack_ms = sample.slack.and_then(whole_ms).unwrap_or(SLACK_UNKNOWN);
        Self { log_time_ms: sample.log_time_ms, slack_ms, ..Self::default() }
    }

    /// Wraps a Raft message. Heartbeat and vote responses also carry the sender's wall clock.
    pub fn from_raft(
        message: RaftMessage,
        time_sample: Option<TimeSample>,
        clock: &dyn Clock,
    ) -> Self {
        use eraftpb::MessageType::{
            MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse,
        };
        let responses = [MsgHeartbeatResponse, MsgRequestVoteResponse, MsgRequestPreVoteResponse];
        let is_response = responses.iter().any(|kind| *kind as i32 == message.msg_type);
        let wall_ms = if is_response { clock.wall_ms().max(1) } else { 0 };
        Self { raft: Some(message), wall_ms, ..Self::with_time_sample(time_sample) }
    }

    /// The sender's wall clock, if the frame carries it.
    pub fn clock_reading(&self) -> Option<ClockReading> {
        let reading = ClockReading { wall_ms: self.wall_ms, sent_after: self.sent_after() };
        (self.wall_ms > 0).then_some(reading)
    }

    fn sent_after(&self) -> Option<Duration> {
        (self.echo_us > 0).then(|| Duration::from_micros(self.echo_us))
    }

    /// Returns the frame's sample of log time, if it has one.
    pub fn time_sample(&self) -> Option<TimeSample> {
        (self.log_time_ms > 0).then(|| TimeSample {
            log_time_ms: self.log_time_ms,
            slack: (self.slack_ms != SLACK_UNKNOWN).then(|| Duration::from_millis(self.slack_ms)),
            sent_after: self.sent_after(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protobuf::Message as _;

    #[test]
    fn compatible_with_eraftpb() {
        let mut native = eraftpb::Message::default();
        native.set_msg_type(eraftpb::MessageType::MsgAppend);
        (native.to, native.from, native.term, native.index) = (1, 2, 3, 4);
        (native.log_term, native.commit, native.reject_hint) = (5, 6, 7);
        native.context = Bytes::from_static(b"context");
        let entry = LogEntry {
            index: 5,
            term: 3,
            kind: EntryKind::Normal,
            payload: Bytes::from_static(b"payload"),
        };
        native.mut_entries().push(raft_entry(entry));
        let wire = RaftMessage::from_raft(native.clone());
        let bytes = native.write_to_bytes().expect("the message encodes");
        assert_eq!(wire.encode_to_vec(), bytes);
        assert_eq!(RaftMessage::decode(&bytes[..]), Ok(wire.clone()));
        assert_eq!(wire.into_raft(), Some(native));
    }

    #[test]
    fn local_messages_are_rejected() {
        for kind in [0, 1, 2, 10, 11, 12, 13, 99, -1] {
            let message = RaftMessage { msg_type: kind, ..RaftMessage::default() };
            assert_eq!(message.into_raft(), None, "{kind}");
        }
    }

    /// raft-rs would panic on these messages.
    #[test]
    fn malformed_messages_are_rejected() {
        let message = |kind: eraftpb::MessageType, term, entries: usize| RaftMessage {
            msg_type: kind as i32,
            term,
            entries: vec![RaftEntry::default(); entries],
            ..RaftMessage::default()
        };
        assert_eq!(message(eraftpb::MessageType::MsgHeartbeat, 0, 0).into_raft(), None);
        assert_eq!(message(eraftpb::MessageType::MsgRequestVote, 0, 0).into_raft(), None);
        assert_eq!(message(eraftpb::MessageType::MsgReadIndex, 0, 0).into_raft(), None);
        assert!(message(eraftpb::MessageType::MsgReadIndex, 0, 1).into_raft().is_some());
        assert!(message(eraftpb::MessageType::MsgHeartbeat, 1, 0).into_raft().is_some());
    }
}
