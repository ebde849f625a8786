//! The invariants that hold after each iteration, and the validation of peer messages that could
//! break them. `WriteOrder` checks the rules for individual writes.

use raft::eraftpb::{Message, MessageType};
use steadfast_base::entry::{self, Op};

use super::Node;

impl Node {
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

    /// Returns whether `op` encodes a proposal of the local gateway with this sequence number.
    pub(super) fn is_own_proposal(&self, sequence: u64, op: &[u8]) -> bool {
        let expected = (self.config.node_id, self.config.incarnation, sequence);
        matches!(entry::decode_op(op), Ok(Op::Proposal(it)) if (it.node, it.incarnation, it.sequence) == expected)
    }
}

/// Returns whether a peer's entries or snapshot are a valid continuation of a log. Indexes must be
/// consecutive, and terms must neither decrease nor exceed the sender's term. Raft does not check
/// this.
pub(super) fn is_well_formed(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            let mut last = (message.index, message.log_term);
            message.entries.iter().all(|entry| {
                let (index, term) = std::mem::replace(&mut last, (entry.index, entry.term));
                index.checked_add(1) == Some(entry.index)
                    && (term..=message.term).contains(&entry.term)
            })
        }
        // A deposed leader may announce one snapshot, but then send a newer snapshot that it saved
        // in a later term. This check drops the newer snapshot too.
        MessageType::MsgSnapshot => message.get_snapshot().get_metadata().term <= message.term,
        _ => true,
    }
}
