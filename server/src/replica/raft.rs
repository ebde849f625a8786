//! What clients ask of replication beside the log. It is kept for the turn and told once, however often it was asked for: a client may ask
//! without end, and the way there takes a bounded number of messages.

use std::collections::VecDeque;

use steadfast_replication::api::{Intake, MembershipChange};
use steadfast_replication::ports::Clock;

use crate::event_loop::Shell;

/// Changes of members that are told in a turn; the others wait for the next.
const CHANGES_MAX: usize = 32;

/// See the file's head.
#[derive(Default)]
pub(crate) struct Wishes {
    /// Who has what on its disk.
    pub(crate) holders: bool,
    /// A snapshot.
    pub(crate) save: bool,
    /// The own disk is to have everything up to this entry.
    pub(crate) sync: Option<u64>,
    /// That node is to lead; 0: anybody else.
    pub(crate) hand_over: Option<u64>,
    /// The time-out of requests has changed, and with it how long a node may be silent.
    pub(crate) session_time: bool,
    /// Other members, with the tickets of those who asked.
    pub(crate) changes: VecDeque<(u64, MembershipChange)>,
}

impl<C: Clock> Shell<C> {
    /// Notes a wish.
    pub(crate) fn wish(&mut self, note: impl FnOnce(&mut Wishes)) {
        note(&mut self.wishes);
        self.wakes.flush.notify_one();
    }

    /// Tells what was wished for in this turn.
    pub(crate) fn tell_wishes(&mut self) {
        let mut wishes = std::mem::take(&mut self.wishes);
        if wishes.holders {
            let question = self.awaiting.next_question();
            self.send(Intake::Holders { question });
        }
        if wishes.save {
            self.send(Intake::Save);
        }
        if let Some(index) = wishes.sync {
            self.send(Intake::Sync { index });
        }
        if let Some(to) = wishes.hand_over {
            self.send(Intake::HandOver { to: Some(to).filter(|to| *to > 0) });
        }
        if wishes.session_time {
            self.send(Intake::SessionTime(self.config.session_time()));
        }
        for (ticket, change) in wishes.changes.drain(..wishes.changes.len().min(CHANGES_MAX)) {
            self.send(Intake::Change { ticket, change });
        }
        if !wishes.changes.is_empty() {
            self.wish(|next| next.changes = wishes.changes);
        }
    }
}
