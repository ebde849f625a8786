//! Which member has how much of the log on its disk. Its leader knows, so others ask it. What it says stays true, however late it comes:
//! only committed entries count, and nobody loses those but by losing a disk.

use super::Running;
use crate::api::Outlet;
use crate::ports::{Clock, Net};
use crate::types::Role;
use crate::wire::{Holder, Holders, PeerFrame};

impl<N: Net, C: Clock> Running<N, C> {
    /// The event loop wants to know.
    pub(super) fn ask_holders(&mut self, question: u64) {
        let leader = self.node.leader_id();
        if self.node.role() == Role::Leader {
            self.out(Outlet::Holders { question, holders: self.node.holders() });
        } else if leader != 0 {
            let frame = PeerFrame { asks_holders: question, ..PeerFrame::default() };
            self.links.send(leader, &frame);
        }
    }

    /// A peer does. It asks again if nobody leads here any more.
    pub(super) fn tell_holders(&self, to: u64, question: u64) {
        if self.node.role() == Role::Leader {
            let members = self.node.holders().into_iter().map(|(id, index)| Holder { id, index });
            let holders = Some(Holders { question, members: members.collect() });
            self.links.send(to, &PeerFrame { holders, ..PeerFrame::default() });
        }
    }

    /// The leader has said it.
    pub(super) fn take_holders(&mut self, told: Holders) {
        let holders = told.members.into_iter().map(|Holder { id, index }| (id, index));
        self.out(Outlet::Holders { question: told.question, holders: holders.collect() });
    }
}
