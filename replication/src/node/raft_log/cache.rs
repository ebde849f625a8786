//! Limits how much of the log is kept in memory. Evicted entries are read from disk when a lagging
//! peer needs them. A node that cannot apply entries fast enough stops accepting new ones.

use raft::StateRole;
use steadfast_base::coverage::{self, Mark};

use crate::node::Node;
use crate::node::io::Output;
use crate::types::LogEntry;

impl Node {
    /// Returns whether the unapplied entries exceed the memory limit. Only committed entries count,
    /// because only they are guaranteed to be applied and released eventually.
    pub(in crate::node) fn is_backlogged(&self) -> bool {
        let (store, bytes_max) = (self.raw.store(), self.cache_bytes_max());
        if store.bytes() <= bytes_max {
            return false;
        }
        let committed = self.raw.raft.raft_log.committed;
        let waiting =
            store.entries_from(self.applied + 1).take_while(|entry| entry.index <= committed);
        let is_backlogged = waiting.map(|entry| entry.data.len() as u64).sum::<u64>() > bytes_max;
        if is_backlogged {
            coverage::reached(Mark::AppendsThrottled);
        }
        is_backlogged
    }

    /// Requests disk reads for the evicted entries that Raft needs to send.
    pub(in crate::node) fn request_disk_reads(&mut self) {
        if !self.raw.store().has_disk_reads() {
            return; // The common case.
        }
        let next: Vec<u64> = self.next_indexes().into_iter().map(|(_, next)| next).collect();
        for range in self.raw.mut_store().take_read_requests(&next) {
            self.outputs.push_back(Output::ReadEntries { range });
        }
    }

    /// Returns each member's id and the next index to send to it. Empty unless this node is the
    /// leader.
    fn next_indexes(&self) -> Vec<(u64, u64)> {
        let is_leader = self.raw.raft.state == StateRole::Leader;
        let members = self.raw.raft.prs().iter().filter(|_| is_leader);
        let mut next: Vec<(u64, u64)> = members.map(|(id, it)| (*id, it.next_idx)).collect();
        next.sort_unstable(); // Raft's order is not deterministic.
        next
    }

    /// Sends entries that were read from disk to the peers that need them, up to the in-flight
    /// limit.
    pub(in crate::node) fn on_entries_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        if self.is_replay_waiting_for(first) {
            return self.on_replay_read(first, entries);
        }
        let read = first..first + entries.len() as u64;
        self.raw.mut_store().complete_read(first, entries);
        for (id, mut next) in self.next_indexes() {
            while read.contains(&next) {
                coverage::reached(Mark::EntriesReadFromDisk);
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
