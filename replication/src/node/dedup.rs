//! Which parcels the log already holds, per gateway: the leader admits exactly the next one, so that gaps and duplicates
//! are dropped instead of logged. The state machine checks again and has the last word.

use std::collections::BTreeMap;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::stamp::WallOffset;
use steadfast_core::entry::{self, FIRST_LEVEL, Op};

/// What the log holds of a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Session {
    /// The registered incarnation.
    incarnation: u64,
    /// The last parcel of it.
    last: u64,
    /// It was given up, and has logged nothing since.
    given_up: bool,
    /// Whether it is logged as away; a snapshot does not say here.
    is_away: Option<bool>,
}

/// Per node: its gateway's session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    gateways: BTreeMap<u64, Session>,
    bootstrapped: bool,
    /// What entries mean from here on.
    level: u32,
    /// The offset in the last stamp. A leader changes it for the stamps that follow.
    pub(crate) wall_offset: WallOffset,
    /// Whether they began with a snapshot.
    from_snapshot: bool,
}

impl Sessions {
    /// What a restored state says: its semantics level, its wall offset, and (node, incarnation, last parcel).
    pub(crate) fn restored(
        level: u32,
        wall_offset: WallOffset,
        gateways: &[(u64, u64, u64)],
    ) -> Self {
        let session = |(node, incarnation, last): &(u64, u64, u64)| {
            let (incarnation, last) = (*incarnation, *last);
            (*node, Session { incarnation, last, given_up: false, is_away: None })
        };
        let gateways = gateways.iter().map(session).collect();
        Self { gateways, bootstrapped: true, level, wall_offset, from_snapshot: true }
    }

    /// Whether the log begins with its cluster's first entry.
    pub(crate) fn bootstrapped(&self) -> bool {
        self.bootstrapped
    }

    /// The semantics level that the log has come to.
    pub(crate) fn level(&self) -> u32 {
        self.level.max(FIRST_LEVEL)
    }

    /// (node, incarnation) of all gateways.
    pub(crate) fn incarnations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.gateways.iter().map(|(node, session)| (*node, session.incarnation))
    }

    /// The last parcel of a gateway (node, incarnation); 0 if it has none.
    pub(crate) fn last_of(&self, (node, incarnation): (u64, u64)) -> u64 {
        let session = self.gateways.get(&node).filter(|own| own.incarnation == incarnation);
        session.map_or(0, |session| session.last)
    }

    /// (node, incarnation) of those for whose clients the state may keep something.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (u64, u64)> {
        let kept = self.gateways.iter().filter(|(_, session)| !session.given_up);
        kept.map(|(node, session)| (*node, session.incarnation))
    }

    /// Follows one entry's payload.
    pub(crate) fn follow(&mut self, payload: &[u8]) {
        let Ok((stamp, ops)) = entry::decode_entry(payload) else { return };
        self.wall_offset = stamp.wall_offset;
        for op in ops.flatten() {
            self.admit(&op);
        }
    }

    /// Whether an op is the next of its gateway (or needs no number); if so it counts as logged from now on.
    pub(crate) fn admit(&mut self, op: &Op<'_>) -> bool {
        match op {
            Op::Bootstrap { .. } => !std::mem::replace(&mut self.bootstrapped, true),
            Op::Register { node, incarnation, .. } => {
                let known = self.gateways.get(node).map_or(0, |session| session.incarnation);
                let incarnation = *incarnation;
                if incarnation > known {
                    let is_away = Some(false);
                    let session = Session { incarnation, last: 0, given_up: false, is_away };
                    self.gateways.insert(*node, session);
                }
                incarnation > known
            }
            Op::Parcel(parcel) => match self.gateways.get_mut(&parcel.node) {
                Some(session)
                    if session.incarnation == parcel.incarnation
                        && session.last + 1 == parcel.sequence =>
                {
                    (session.last, session.given_up) = (parcel.sequence, false);
                    true
                }
                Some(session) if is_planted(Canary::ResendApplied) => {
                    session.incarnation == parcel.incarnation
                }
                _ => false,
            },
            Op::Level(level) => {
                let is_later = *level > self.level();
                self.level = self.level.max(*level);
                is_later
            }
            Op::Retire { node, incarnation } => match self.gateways.get_mut(node) {
                Some(session) if session.incarnation == *incarnation => {
                    !std::mem::replace(&mut session.given_up, true)
                }
                _ => false,
            },
            Op::Away { node, incarnation, is_away } => match self.gateways.get_mut(node) {
                Some(session) if session.incarnation == *incarnation => {
                    session.is_away.replace(*is_away) != Some(*is_away)
                }
                _ => false,
            },
            Op::Tick => true,
        }
    }

    /// Says of an op that was not admitted what was wrong with it.
    pub(crate) fn note_refusal(&self, op: &Op<'_>) {
        let Op::Parcel(parcel) = op else { return };
        match self.gateways.get(&parcel.node) {
            Some(session) if session.incarnation == parcel.incarnation => {
                if parcel.sequence > session.last {
                    return coverage::reached(Mark::ParcelGap);
                }
                coverage::reached(Mark::ParcelDeduplicated);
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
    use steadfast_core::entry::Part;

    fn admits(sessions: &mut Sessions, op: &[u8]) -> bool {
        sessions.admit(&entry::decode_op(op).expect("it was just encoded"))
    }

    /// Exactly the next parcel of the registered incarnation is admitted.
    #[test]
    fn gaps_duplicates_and_strangers_are_dropped() {
        let mut sessions = Sessions::default();
        let parcel = |incarnation, sequence| {
            entry::encode_parcel(1, incarnation, sequence, Part::Whole, b"")
        };
        assert!(!admits(&mut sessions, &parcel(3, 1)), "not registered");
        assert!(admits(&mut sessions, &entry::encode_register(1, 3, "")));
        assert!(!admits(&mut sessions, &entry::encode_register(1, 3, "")), "once is enough");
        assert!(!admits(&mut sessions, &parcel(3, 2)), "a gap");
        assert!(admits(&mut sessions, &parcel(3, 1)));
        assert!(!admits(&mut sessions, &parcel(3, 1)), "a duplicate");
        assert!(admits(&mut sessions, &entry::encode_register(1, 4, "")));
        assert!(!admits(&mut sessions, &parcel(3, 2)), "an older incarnation");
        assert!(admits(&mut sessions, &parcel(4, 1)), "numbers begin anew");
    }

    /// Who is away, or back, is logged when that changes; and once after a snapshot, which does not say it here.
    #[test]
    fn absences_are_logged_once() {
        let mut sessions = Sessions::default();
        admits(&mut sessions, &entry::encode_register(1, 3, ""));
        let away = |incarnation, is_away| entry::encode_away(1, incarnation, is_away);
        assert!(!admits(&mut sessions, &away(3, false)) && !admits(&mut sessions, &away(2, true)));
        assert!(admits(&mut sessions, &away(3, true)) && !admits(&mut sessions, &away(3, true)));
        assert!(admits(&mut sessions, &away(3, false)));
        let mut sessions = Sessions::restored(1, WallOffset(0), &[(1, 3, 7)]);
        assert!(admits(&mut sessions, &away(3, false)) && !admits(&mut sessions, &away(3, false)));
    }

    /// A gateway is given up once, until something of it is logged again.
    #[test]
    fn given_up_once() {
        let mut sessions = Sessions::default();
        admits(&mut sessions, &entry::encode_register(1, 3, ""));
        let retire = entry::encode_retire(1, 3);
        assert!(!admits(&mut sessions, &entry::encode_retire(1, 2)), "another incarnation");
        assert_eq!(sessions.kept().collect::<Vec<_>>(), [(1, 3)]);
        assert!(admits(&mut sessions, &retire) && !admits(&mut sessions, &retire));
        assert_eq!(sessions.kept().count(), 0);
        assert!(admits(&mut sessions, &entry::encode_parcel(1, 3, 1, Part::Whole, b"")));
        assert!(admits(&mut sessions, &retire), "it may have begun to wait again");
    }
}
