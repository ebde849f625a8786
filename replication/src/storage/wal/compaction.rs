//! Selects the snapshots and segments that the open log no longer needs.

use steadfast_base::canary::{Canary, is_injected};

use super::segment::{LogStore, segment_name};
use crate::ports::Disk;
use crate::storage::{IoContext, StoreError, snapshot};

impl LogStore {
    /// Returns whether `name` is a current segment or snapshot. The name of an obsolete file may
    /// have been reused.
    pub(in crate::storage) fn is_in_use(&self, name: &str) -> bool {
        self.segments.iter().any(|info| segment_name(info.segment) == name)
            || self.snapshots.iter().any(|kept| snapshot::name(kept.meta.index) == name)
    }

    /// Selects the files that the retained snapshots make obsolete: older snapshots, and segments
    /// with no entry above `compact_to`.
    ///
    /// The newest `kept_max` snapshots are kept. The log is also kept, starting at the last group
    /// that was written before the oldest of them was saved. This lets recovery fall back to an
    /// older snapshot if the newest is damaged, and ensures that the retained log still contains
    /// the hard state.
    ///
    /// Returns the index up to which entries are compacted, and the names of the obsolete files, in
    /// removal order. The history may keep some of them.
    pub(super) fn compact(
        &mut self,
        compact_to: u64,
        kept_max: usize,
    ) -> Result<(u64, Vec<String>), StoreError> {
        let (mut removed, mut obsolete) = (Vec::new(), Vec::new());
        while self.snapshots.len() > kept_max {
            let header = self.snapshots.remove(0);
            self.history.add_snapshot(&header);
        }
        let names = self.disk.list().context(|| format!("list {}", self.disk.describe("")))?;
        for name in names {
            let index = snapshot::index_of(&name);
            if index.is_some_and(|at| self.snapshots.iter().all(|kept| kept.meta.index != at)) {
                removed.push(name);
            }
        }
        let before = self.snapshots.first().filter(|_| self.snapshots.len() == kept_max);
        let (mut below, mut group) =
            before.map_or((0, 0), |kept| (kept.meta.index.min(compact_to), kept.group));
        if is_injected(Canary::CompactsTooMuch) {
            (below, group) = (u64::MAX, self.snapshots.last().map_or(0, |newest| newest.group));
        }
        while !is_injected(Canary::LogKept)
            && self.segments.get(1).is_some_and(|next| next.first_group <= group)
            && self.segments.front().is_some_and(|info| info.last_index <= below)
        {
            let Some(info) = self.segments.pop_front() else { break };
            self.retain_segment(info);
            obsolete.push(segment_name(info.segment));
        }
        // Remove the newest first. After a crash, recovery treats the segments before a gap as
        // obsolete.
        removed.extend(obsolete.into_iter().rev());
        Ok((below, removed))
    }
}
