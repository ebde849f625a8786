//! Tracks which proposals of each gateway are already in the log. The leader admits only the next
//! sequence number, so gaps and duplicates are not logged. The state machine repeats the check, and
//! its result is authoritative.

use std::collections::BTreeMap;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::{self, FIRST_LEVEL, Op};
use steadfast_base::stamp::{Stamp, WallOffset};

/// The state of one gateway according to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GatewaySession {
    /// The registered incarnation.
    incarnation: u64,
    /// The sequence number of this incarnation's last proposal.
    last_sequence: u64,
    /// Whether the session has expired and no proposal has been logged since.
    is_expired: bool,
    /// Whether the gateway is logged as unreachable. `None` after a restore from a snapshot.
    is_unreachable: Option<bool>,
}

/// The gateway session of each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GatewaySessions {
    gateways: BTreeMap<u64, GatewaySession>,
    is_bootstrapped: bool,
    /// The highest semantics level in the log, or 0 before the first entry.
    level: u32,
    /// The wall clock offset in the last stamp. A leader updates this field to change the offset of
    /// subsequent stamps.
    pub(crate) wall_offset: WallOffset,
    /// The log time in the last stamp, in milliseconds.
    stamp_ms: u64,
    /// Whether the sessions were restored from a snapshot.
    from_snapshot: bool,
}

impl GatewaySessions {
    /// Creates the sessions of a restored state. `gateways` holds (node, incarnation, last sequence
    /// number).
    pub(crate) fn restored(level: u32, stamp: Stamp, gateways: &[(u64, u64, u64)]) -> Self {
        let session = |&(node, incarnation, last_sequence): &(u64, u64, u64)| {
            let (is_expired, is_unreachable) = (false, None);
            (node, GatewaySession { incarnation, last_sequence, is_expired, is_unreachable })
        };
        let gateways = gateways.iter().map(session).collect();
        let (wall_offset, stamp_ms) = (stamp.wall_offset, stamp.time.0);
        Self { gateways, is_bootstrapped: true, level, wall_offset, stamp_ms, from_snapshot: true }
    }

    /// Returns the log time in the last stamp, in milliseconds.
    pub(crate) fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// Returns whether the cluster's bootstrap entry has been logged.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.is_bootstrapped
    }

    /// Returns the current semantics level of the log.
    pub(crate) fn level(&self) -> u32 {
        self.level.max(FIRST_LEVEL)
    }

    /// Returns (node, incarnation) for all gateways.
    pub(crate) fn incarnations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.gateways.iter().map(|(node, session)| (*node, session.incarnation))
    }

    /// Returns the registered incarnation of a node.
    pub(crate) fn incarnation_of(&self, node: u64) -> Option<u64> {
        self.gateways.get(&node).map(|session| session.incarnation)
    }

    /// Returns the last sequence number of a gateway, or 0 if it has none.
    pub(crate) fn last_sequence_of(&self, (node, incarnation): (u64, u64)) -> u64 {
        let session = self.gateways.get(&node).filter(|it| it.incarnation == incarnation);
        session.map_or(0, |session| session.last_sequence)
    }

    /// Returns (node, incarnation) for each unexpired session. The clients of these sessions may
    /// still have replicated state.
    pub(crate) fn unexpired(&self) -> impl Iterator<Item = (u64, u64)> {
        let unexpired = self.gateways.iter().filter(|(_, session)| !session.is_expired);
        unexpired.map(|(node, session)| (*node, session.incarnation))
    }

    /// Updates the sessions from one entry's payload.
    pub(crate) fn observe_entry(&mut self, payload: &[u8]) {
        let Ok((stamp, ops)) = entry::decode_entry(payload) else { return };
        (self.wall_offset, self.stamp_ms) = (stamp.wall_offset, stamp.time.0);
        for op in ops.flatten() {
            self.admit(&op);
        }
    }

    /// Returns whether an op should be logged, and if so records it as logged. A proposal must have
    /// the next sequence number of its gateway.
    pub(crate) fn admit(&mut self, op: &Op<'_>) -> bool {
        match op {
            Op::Bootstrap { .. } => !std::mem::replace(&mut self.is_bootstrapped, true),
            Op::Register { node, incarnation, .. } => {
                let known = self.incarnation_of(*node).unwrap_or(0);
                let incarnation = *incarnation;
                if incarnation > known {
                    let is_unreachable = Some(false);
                    let session = GatewaySession {
                        incarnation,
                        last_sequence: 0,
                        is_expired: false,
                        is_unreachable,
                    };
                    self.gateways.insert(*node, session);
                }
                incarnation > known
            }
            Op::Proposal(proposal) => match self.gateways.get_mut(&proposal.node) {
                Some(session)
                    if session.incarnation == proposal.incarnation
                        && session.last_sequence + 1 == proposal.sequence =>
                {
                    (session.last_sequence, session.is_expired) = (proposal.sequence, false);
                    true
                }
                Some(session) if is_injected(Canary::ResendApplied) => {
                    session.incarnation == proposal.incarnation
                }
                _ => false,
            },
            Op::Level(level) => {
                let is_later = *level > self.level;
                self.level = self.level.max(*level);
                is_later
            }
            Op::Retire { node, incarnation } => match self.gateways.get_mut(node) {
                Some(session) if session.incarnation == *incarnation => {
                    !std::mem::replace(&mut session.is_expired, true)
                }
                _ => false,
            },
            Op::Unreachable { node, incarnation, is_unreachable } => {
                match self.gateways.get_mut(node) {
                    Some(session) if session.incarnation == *incarnation => {
                        session.is_unreachable.replace(*is_unreachable) != Some(*is_unreachable)
                    }
                    _ => false,
                }
            }
            Op::Tick | Op::Cancel(_) => true,
            Op::Skip { .. } => false,
        }
    }

    /// Records a coverage mark for the reason why an op was not admitted.
    pub(crate) fn mark_rejection(&self, op: &Op<'_>) {
        let Op::Proposal(proposal) = op else { return };
        match self.gateways.get(&proposal.node) {
            Some(session) if session.incarnation == proposal.incarnation => {
                if proposal.sequence > session.last_sequence {
                    return coverage::reached(Mark::ProposalGap);
                }
                coverage::reached(Mark::ProposalDeduplicated);
                if self.from_snapshot {
                    coverage::reached(Mark::DeduplicatedAfterRestore);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_base::entry::BatchPart;

    fn admits(sessions: &mut GatewaySessions, op: &[u8]) -> bool {
        sessions.admit(&entry::decode_op(op).expect("the op was just encoded"))
    }

    #[test]
    fn only_next_proposal_of_registered_incarnation_is_admitted() {
        let mut sessions = GatewaySessions::default();
        let proposal = |incarnation, sequence| {
            entry::encode_proposal(1, incarnation, sequence, BatchPart::Whole, b"")
        };
        assert!(!admits(&mut sessions, &proposal(3, 1)), "not registered");
        assert!(admits(&mut sessions, &entry::encode_register(1, 3, "")));
        assert!(!admits(&mut sessions, &entry::encode_register(1, 3, "")), "already registered");
        assert!(!admits(&mut sessions, &proposal(3, 2)), "a gap");
        assert!(admits(&mut sessions, &proposal(3, 1)));
        assert!(!admits(&mut sessions, &proposal(3, 1)), "a duplicate");
        assert!(admits(&mut sessions, &entry::encode_register(1, 4, "")));
        assert!(!admits(&mut sessions, &proposal(3, 2)), "an older incarnation");
        assert!(admits(&mut sessions, &proposal(4, 1)), "sequence numbers restart");
    }

    /// Restored sessions do not include reachability, so the first report after a restore is always
    /// logged.
    #[test]
    fn reachability_is_logged_only_on_change() {
        let mut sessions = GatewaySessions::default();
        admits(&mut sessions, &entry::encode_register(1, 3, ""));
        let unreachable_op =
            |incarnation, is_unreachable| entry::encode_unreachable(1, incarnation, is_unreachable);
        assert!(
            !admits(&mut sessions, &unreachable_op(3, false))
                && !admits(&mut sessions, &unreachable_op(2, true))
        );
        assert!(
            admits(&mut sessions, &unreachable_op(3, true))
                && !admits(&mut sessions, &unreachable_op(3, true))
        );
        assert!(admits(&mut sessions, &unreachable_op(3, false)));
        let mut sessions = GatewaySessions::restored(1, Stamp::default(), &[(1, 3, 7)]);
        assert!(
            admits(&mut sessions, &unreachable_op(3, false))
                && !admits(&mut sessions, &unreachable_op(3, false))
        );
    }

    #[test]
    fn session_expires_once_until_next_proposal() {
        let mut sessions = GatewaySessions::default();
        admits(&mut sessions, &entry::encode_register(1, 3, ""));
        let retire = entry::encode_retire(1, 3);
        assert!(!admits(&mut sessions, &entry::encode_retire(1, 2)), "another incarnation");
        assert_eq!(sessions.unexpired().collect::<Vec<_>>(), [(1, 3)]);
        assert!(admits(&mut sessions, &retire) && !admits(&mut sessions, &retire));
        assert_eq!(sessions.unexpired().count(), 0);
        assert!(admits(&mut sessions, &entry::encode_proposal(1, 3, 1, BatchPart::Whole, b"")));
        assert!(admits(&mut sessions, &retire), "the gateway may have new waiters");
    }
}
