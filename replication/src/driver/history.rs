//! Tells the log writer what it needs for the retained history: the time, the limits, and the
//! digests to record.

use std::time::Duration;

use super::RunningDriver;
use crate::api::FatalError;
use crate::node::io::Input;
use crate::storage::{HistoryLimits, HistoryPolicy, LogRequest};
use crate::types::{Checkpoint, DatabaseSet};

/// The interval at which the history's age and the free disk space are checked.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The driver's state for the retained history.
#[derive(Default)]
pub(super) struct HistoryState {
    pub(super) limits: HistoryLimits,
    /// The size of the state when the last snapshot began.
    pub(super) state_bytes: u64,
    /// A purge needs a snapshot at or after this index.
    purge_index: Option<u64>,
    next_trim: Duration,
    /// The index of the last state digest that was sent to the log writer.
    recorded_index: u64,
}

impl HistoryState {
    /// `recorded_index` is that of the last state digest in the log. A replay must not record
    /// earlier ones: it has not been confirmed until it reaches that digest.
    pub(super) fn new(limits: HistoryLimits, recorded_index: u64) -> Self {
        Self { limits, recorded_index, ..Self::default() }
    }
}

impl RunningDriver {
    pub(super) fn tick_history(&mut self) -> Result<(), FatalError> {
        // Only confirmed digests are recorded, so a diverged state can never match them.
        let confirmed = self.node.confirmed_checkpoint();
        if let Some(checkpoint) = confirmed.filter(|it| it.index > self.history.recorded_index) {
            self.history.recorded_index = checkpoint.index;
            self.log.submit(LogRequest::RecordState(checkpoint))?;
        }
        let applied = self.node.raft().applied_index();
        if self.history.purge_index.take_if(|index| *index <= applied).is_some() {
            self.step(Input::SnapshotRequested);
        }
        if self.clock.monotonic() >= self.history.next_trim { self.trim_history() } else { Ok(()) }
    }

    /// Arranges for a snapshot that replaces the entries up to `index`, on disk and in memory.
    pub(super) fn begin_purge(&mut self, index: u64) {
        self.history.purge_index = Some(index);
        self.step(Input::PurgeStarted { index });
    }

    /// Sends the log writer the current time and limits.
    pub(super) fn trim_history(&mut self) -> Result<(), FatalError> {
        self.history.next_trim = self.clock.monotonic() + TRIM_INTERVAL;
        let HistoryState { limits, state_bytes, .. } = self.history;
        let policy = HistoryPolicy { limits, now_ms: self.clock.wall_ms(), state_bytes };
        self.log.submit(LogRequest::TrimHistory(policy))
    }

    pub(super) fn record_flush(
        &mut self,
        flush: Checkpoint,
        databases: DatabaseSet,
    ) -> Result<(), FatalError> {
        if self.node.winning_checkpoint().is_some() {
            return Ok(()); // the state has diverged
        }
        self.log.submit(LogRequest::RecordFlush(flush, databases))
    }
}
