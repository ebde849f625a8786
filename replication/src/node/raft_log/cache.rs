//! How much of the log is in memory: what others lack and this node holds no more is read from its disk, and what it can't apply as fast
//! as it comes has to wait with the leader.

use raft::StateRole;
use steadfast_core::base::coverage::{self, Mark};

use crate::node::Node;
use crate::node::io::Output;
use crate::types::LogEntry;

impl Node {
    /// Whether as much waits to be applied as this node may hold. Only what is committed counts: it is applied whatever comes, and then
    /// there is room again.
    pub(in crate::node) fn is_laden(&self) -> bool {
        let (store, held_max) = (self.raw.store(), self.held_bytes_max());
        if store.bytes() <= held_max {
            return false;
        }
        let committed = self.raw.raft.raft_log.committed;
        let waiting = store.from(self.applied + 1).take_while(|entry| entry.index <= committed);
        let is_laden = waiting.map(|entry| entry.data.len() as u64).sum::<u64>() > held_max;
        if is_laden {
            coverage::reached(Mark::AppendsUnheard);
        }
        is_laden
    }

    /// Has read what raft would send, if it were in memory.
    pub(in crate::node) fn read_for_others(&mut self) {
        if !self.raw.store().is_read_for_others() {
            return; // as in most turns
        }
        let next: Vec<u64> = self.next_of_others().into_iter().map(|(_, next)| next).collect();
        for range in self.raw.mut_store().take_wanted(&next) {
            self.outputs.push_back(Output::ReadEntries { range });
        }
    }

    /// Who is sent entries, and which one next.
    fn next_of_others(&self) -> Vec<(u64, u64)> {
        let leads = self.raw.raft.state == StateRole::Leader;
        let members = self.raw.raft.prs().iter().filter(|_| leads);
        let mut next: Vec<(u64, u64)> = members.map(|(id, it)| (*id, it.next_idx)).collect();
        next.sort_unstable(); // raft keeps them in no order
        next
    }

    /// They are there: whoever lacks them gets as many as may be on their way.
    pub(in crate::node) fn entries_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        if self.replay_awaits(first) {
            return self.replay_read(first, entries);
        }
        let read = first..first + entries.len() as u64;
        self.raw.mut_store().has_read(first, entries);
        for (id, mut next) in self.next_of_others() {
            while read.contains(&next) {
                coverage::reached(Mark::EntriesReadAgain);
                self.raw.raft.send_append(id);
                let before = next;
                next = self.raw.raft.prs().get(id).map_or(0, |progress| progress.next_idx);
                if next == before {
                    break;
                }
            }
        }
    }
}
