//! The log writer's side of compaction and the retained history: removes or renames obsolete files,
//! and purges old data on request.

use super::{LogEvent, LogWriter};
use crate::ports::Disk;
use crate::storage::snapshot::SnapshotHeader;
use crate::storage::snapshot::worker::WorkerJob;
use crate::storage::wal::segment::AppendError;
use crate::storage::{HistoryPolicy, StoreError};

/// The newest snapshot, and one to fall back to.
const SNAPSHOTS_KEPT: usize = 2;

/// A purge that is waiting for a snapshot.
pub(super) struct PendingPurge {
    ticket: u64,
    /// The highest entry index in the segments that must be removed.
    index: u64,
    /// The first group after those segments.
    group: u64,
}

impl LogWriter {
    /// Removes the files that the retained snapshots make obsolete, or adds them to the history. If
    /// `newest_only` is set, retains only the newest snapshot.
    pub(super) async fn compact(
        &mut self,
        compact_to: u64,
        newest_only: bool,
    ) -> Result<u64, StoreError> {
        self.readers.clear(); // an open file's disk space is not freed
        if self.store.snapshots.len() > SNAPSHOTS_KEPT + 1 {
            // An earlier process has left these files. They must not count as the latest ones, which
            // are kept for a backup at any size.
            let (_, names) = self.store.compact(compact_to, SNAPSHOTS_KEPT + 1)?;
            self.obsolete.add(&*self.store.disk, names, false);
        }
        // The log may be what is filling the disk.
        let kept = if self.no_space || newest_only { 1 } else { SNAPSHOTS_KEPT };
        let (compacted_to, names) = self.store.compact(compact_to, kept)?;
        // Trim first, so that the files of this compaction are the last to be removed.
        let trimmed = self.store.trim_history();
        self.obsolete.add(&*self.store.disk, trimmed, false);
        self.obsolete.add(&*self.store.disk, names, true);
        self.remove_obsolete().await?;
        self.report_history().await;
        Ok(compacted_to)
    }

    /// Removes obsolete files or renames them. Files that a backup may still read share a limit
    /// with the history. A full disk keeps none of them.
    pub(super) async fn remove_obsolete(&mut self) -> Result<(), StoreError> {
        let Self { store, obsolete, .. } = self;
        let read_for = store.disk.external_read_duration();
        if self.no_space && read_for.is_some() {
            store.history.drop_unrenamed(); // a renamed segment would leave no placeholder
        }
        let limit = store.history.policy().limits.bytes_max.max(store.config.backup_bytes);
        let bytes_max = (!self.no_space).then(|| limit.saturating_sub(store.old_bytes()));
        obsolete.forget(|name| store.is_in_use(name));
        let mut removal =
            obsolete.take_removable(read_for, bytes_max, |name| store.history.contains(name));
        removal.names.retain(|name| !store.rename_to_history(name));
        store.make_space(0)?;
        if removal.names.is_empty() {
            Ok(())
        } else {
            self.send_job(WorkerJob::Remove(removal)).await
        }
    }

    /// Trims the history to the limits and to the free disk space.
    pub(super) async fn trim_history(&mut self, policy: HistoryPolicy) -> Result<(), StoreError> {
        self.store.history.set_policy(policy);
        let trimmed = self.store.trim_history();
        self.obsolete.add(&*self.store.disk, trimmed, false);
        self.remove_obsolete().await?;
        self.report_history().await;
        Ok(())
    }

    async fn report_history(&mut self) {
        let summary = self.store.history_summary();
        if std::mem::replace(&mut self.reported_history, summary) != summary {
            self.report(LogEvent::History(summary)).await;
        }
    }

    /// Removes the history and closes the active segment, so that the next snapshot can make every
    /// entry written so far obsolete.
    pub(super) async fn begin_purge(&mut self, ticket: u64) -> Result<(), StoreError> {
        self.store.clear_history().await?;
        self.report_history().await;
        // An install is pending only on a full disk.
        let rolled = if self.install.is_some() {
            Err(AppendError::NoSpace)
        } else {
            self.store.roll(0).await
        };
        if !self.handle_append_result(rolled).await? || !self.write_group(None, &[]).await? {
            tracing::error!(
                "cannot purge the log, because the disk is full. Free some space and retry"
            );
            return Ok(());
        }
        self.store.sync().await?;
        let index = self.store.segments.iter().map(|info| info.last_index).fold(0, u64::max);
        self.purge = Some(PendingPurge { ticket, index, group: self.store.group });
        self.report(LogEvent::PurgeStarted { index }).await;
        Ok(())
    }

    /// Completes the pending purge if the new snapshot covers it. Returns the index up to which the
    /// log was compacted in that case.
    pub(super) async fn finish_purge(
        &mut self,
        header: &SnapshotHeader,
    ) -> Result<Option<u64>, StoreError> {
        let is_covered = |purge: &mut PendingPurge| {
            purge.index <= header.meta.index && purge.group <= header.group
        };
        let Some(PendingPurge { ticket, .. }) = self.purge.take_if(is_covered) else {
            return Ok(None);
        };
        self.readers.clear();
        let (compacted_to, names) = self.store.compact(header.meta.index, 1)?;
        self.store.remove_old_files().await?;
        self.obsolete.add(&*self.store.disk, names, false); // removes their placeholders later
        self.report_history().await;
        self.report(LogEvent::Purged { ticket }).await;
        Ok(Some(compacted_to))
    }
}
