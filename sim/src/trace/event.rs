//! The events of a run, their text form, and their input to the trace hash.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use steadfast_replication::wire::RaftMessage;

/// The participant that an event belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Actor {
    /// The simulator itself. Used for faults and for events that concern the whole run.
    World,
    /// A node, by its id.
    Node(u64),
    /// A client, by its number.
    Client(u64),
}

/// One event in the trace.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Event {
    /// Simulated time.
    pub at: Duration,
    /// The participant that the event belongs to.
    pub actor: Actor,
    /// The kind of event and its details.
    pub kind: EventKind,
}

/// The kind of an `Event` and its details.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// A free-form note that is only displayed.
    Note(String),
    /// A fault of the plan begins or ends.
    Fault {
        /// The number of the fault in the plan.
        number: u32,
        /// The description of the fault when it begins, or `None` when it ends.
        begins: Option<String>,
    },
    /// The process of a node starts.
    Started,
    /// The node has opened its data directory.
    Opened {
        /// The node's new incarnation.
        incarnation: u64,
    },
    /// The process has stopped, for this reason.
    Stopped(String),
    /// A Raft message was sent.
    Sent(TracedMessage),
    /// A Raft message was received.
    Received(TracedMessage),
    /// A disk operation.
    Disk {
        /// The operation, such as `write`, `sync` or `rename`.
        kind: &'static str,
        /// The file name.
        file: String,
        /// The number of bytes, if applicable.
        bytes: u64,
    },
    /// An entry was applied.
    Applied {
        /// The index of the entry.
        index: u64,
        /// The term of the entry.
        term: u64,
        /// The length of the payload.
        bytes: usize,
        /// The state digest after the entry.
        digest: u128,
    },
    /// The state was loaded from disk or replaced by a snapshot.
    Restored {
        /// The log index of the state.
        index: u64,
        /// The state's digest.
        digest: u128,
    },
}

/// The fields of a Raft message that the trace records.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TracedMessage {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The message type, as numbered in eraftpb.
    pub kind: i32,
    /// The term of the message.
    pub term: u64,
    /// The index that precedes the entries in an append, or the acknowledged index in a response.
    pub index: u64,
    /// The number of entries.
    pub entries: usize,
    /// The commit index in the message.
    pub commit: u64,
    /// Whether the message is a rejection.
    pub reject: bool,
}

/// The names of the Raft message types, indexed by their number in eraftpb.
const MESSAGE_TYPES: [&str; 19] = [
    "MsgHup",
    "MsgBeat",
    "MsgPropose",
    "MsgAppend",
    "MsgAppendResponse",
    "MsgRequestVote",
    "MsgRequestVoteResponse",
    "MsgSnapshot",
    "MsgHeartbeat",
    "MsgHeartbeatResponse",
    "MsgUnreachable",
    "MsgSnapStatus",
    "MsgCheckQuorum",
    "MsgTransferLeader",
    "MsgTimeoutNow",
    "MsgReadIndex",
    "MsgReadIndexResp",
    "MsgRequestPreVote",
    "MsgRequestPreVoteResponse",
];

impl TracedMessage {
    /// Extracts the traced fields of a Raft message.
    pub fn from_raft(message: &RaftMessage) -> Self {
        Self {
            from: message.from,
            to: message.to,
            kind: message.msg_type,
            term: message.term,
            index: message.index,
            entries: message.entries.len(),
            commit: message.commit,
            reject: message.reject,
        }
    }

    /// Returns the name of the message type.
    pub fn name(&self) -> &'static str {
        let at = usize::try_from(self.kind).ok();
        at.and_then(|at| MESSAGE_TYPES.get(at).copied()).unwrap_or("unknown")
    }

    /// Returns the number of the message type called `name`.
    pub fn kind_named(name: &str) -> Option<i32> {
        MESSAGE_TYPES.iter().position(|kind| *kind == name).map(|at| at as i32)
    }
}

impl fmt::Display for TracedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, term, index, entries, commit, .. } = self;
        write!(f, "{} n{from}->n{to} term {term}", self.name())?;
        if *entries > 0 {
            write!(f, " entries {}..{}", index + 1, index + *entries as u64)?;
        } else if *index > 0 {
            write!(f, " index {index}")?;
        }
        if *commit > 0 {
            write!(f, " commit {commit}")?;
        }
        if self.reject { f.write_str(" rejected") } else { Ok(()) }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::World => f.pad("sim"),
            Self::Node(id) => f.pad(&format!("n{id}")),
            Self::Client(number) => f.pad(&format!("c{number}")),
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Note(text) => f.write_str(text),
            Self::Fault { number, begins: Some(text) } => write!(f, "fault {number}: {text}"),
            Self::Fault { number, begins: None } => write!(f, "fault {number} ends"),
            Self::Started => f.write_str("starts"),
            Self::Opened { incarnation } => write!(f, "opened, incarnation {incarnation}"),
            Self::Stopped(reason) => f.write_str(reason),
            Self::Sent(message) => write!(f, "sent {message}"),
            Self::Received(message) => write!(f, "received {message}"),
            Self::Disk { kind, file, bytes } => write!(f, "{kind} {file} ({bytes} bytes)"),
            Self::Applied { index, term, bytes, digest } => {
                write!(f, "applied {index} (term {term}, {bytes} bytes) state {digest:032x}")
            }
            Self::Restored { index, digest } => {
                write!(f, "restored {index} state {digest:032x}")
            }
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, micros) = (self.at.as_secs(), self.at.subsec_micros());
        write!(f, "{seconds:>6}.{micros:06} {:<3} {}", self.actor, self.kind)
    }
}

/// Collects the bytes that `Hash` produces for an event. They are the same on all machines with the
/// same word size and byte order.
#[derive(Debug, Default)]
pub(super) struct HashInput(pub(super) Vec<u8>);

impl Hasher for HashInput {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        self.0.len() as u64 // unused, because the collected bytes are hashed separately
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_formatted_and_types_found_by_name() {
        let raft = RaftMessage {
            msg_type: 3,
            from: 1,
            to: 2,
            term: 4,
            index: 6,
            commit: 5,
            entries: vec![steadfast_replication::wire::RaftEntry::default(); 2],
            ..RaftMessage::default()
        };
        let message = TracedMessage::from_raft(&raft);
        assert_eq!(message.to_string(), "MsgAppend n1->n2 term 4 entries 7..8 commit 5");
        assert_eq!(TracedMessage::kind_named(message.name()), Some(3));
        assert_eq!(TracedMessage { kind: 77, ..message }.name(), "unknown");
    }

    #[test]
    fn different_events_have_different_hash_input() {
        let bytes = |event: &Event| {
            let mut bytes = HashInput::default();
            event.hash(&mut bytes);
            bytes.0
        };
        let event = Event { at: Duration::ZERO, actor: Actor::Node(1), kind: EventKind::Started };
        let other = [
            Event { at: Duration::from_millis(1), ..event.clone() },
            Event { actor: Actor::Client(1), ..event.clone() },
            Event { kind: EventKind::Stopped("is killed".to_owned()), ..event.clone() },
        ];
        assert!(other.iter().all(|other| bytes(other) != bytes(&event)));
        assert_eq!(bytes(&event), bytes(&event.clone()));
    }
}
