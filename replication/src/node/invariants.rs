//! The invariants that hold between the node's parts after each turn, and the check that keeps a peer's message from breaking them.
//! `WriteOrder` has the rules for single writes.

use raft::eraftpb::{Message, MessageType};
use steadfast_core::entry::{self, Op};

use super::Node;

impl Node {
    /// Panics unless the indexes of the log are in order. The repair of a diverged state sets the state machine back, but none of these.
    pub(super) fn assert_indexes(&self) {
        let (log, store) = (&self.raw.raft.raft_log, self.raw.store());
        assert_eq!(log.last_index(), store.last(), "Raft's log ends where the stored log ends");
        assert!(log.persisted <= store.last(), "only entries in the log are persisted");
        assert!(log.committed <= store.last(), "only entries in the log are committed");
        assert!(self.handed_out <= log.committed, "only committed entries are handed out");
        assert!(self.applied <= self.handed_out, "only entries that were handed out are applied");
        assert!(
            log.applied <= self.applied,
            "Raft counts an entry as applied only after the state machine does"
        );
        assert!(
            store.base_index() <= self.applied.max(store.snapshot_index()),
            "an entry leaves memory only once a state contains it"
        );
        assert!(
            store.before_first() <= store.base_index(),
            "the entries on disk precede those in memory"
        );
        // The log may begin after the newest snapshot: a node without peers drops applied entries at once.
        assert!(
            store.snapshot_index() <= self.handed_out,
            "a snapshot holds only committed entries"
        );
    }

    /// Whether `op` encodes a proposal of this node's gateway with this sequence number.
    pub(super) fn is_own_proposal(&self, sequence: u64, op: &[u8]) -> bool {
        let expected = (self.config.node_id, self.config.incarnation, sequence);
        matches!(entry::decode_op(op), Ok(Op::Parcel(it)) if (it.node, it.incarnation, it.sequence) == expected)
    }
}

/// Whether a peer's entries or snapshot can continue a log: indexes are consecutive, and terms neither fall nor exceed the sender's.
/// Raft does not check this.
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
        // A deposed leader may send a snapshot of a later term, which it saved after announcing an older one. That is dropped too.
        MessageType::MsgSnapshot => message.get_snapshot().get_metadata().term <= message.term,
        _ => true,
    }
}
