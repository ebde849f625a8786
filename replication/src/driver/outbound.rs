//! Orders the messages to the event loop: first the snapshot on disk, then the entries that are
//! replayed without Raft, then Raft's output. Entries are read only as fast as they are applied,
//! because the log may not fit in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::api::{DriverEvent, FatalError};
use crate::storage::EntryBatches;
use crate::types::CommittedEntry;

/// The driver's end of the channel to the event loop.
pub(super) struct EventQueue {
    events: mpsc::Sender<DriverEvent>,
    /// A message that did not fit in the channel. It is retried after the event loop reports
    /// progress.
    unsent: Option<DriverEvent>,
    replay: Option<LogReplay>,
    backlog: VecDeque<DriverEvent>,
    /// The index that the state will have once the event loop has handled all messages sent so far.
    delivered: u64,
}

/// Progress through the entries after the latest snapshot that are applied without Raft.
struct LogReplay {
    entries: EntryBatches,
    /// The last index of the most recently read chunk. `previous_read` is the last index of the
    /// preceding chunk.
    read: u64,
    previous_read: u64,
    /// The applied index.
    applied: u64,
}

impl EventQueue {
    pub(super) fn new(events: mpsc::Sender<DriverEvent>) -> Self {
        Self { events, unsent: None, replay: None, backlog: VecDeque::new(), delivered: 0 }
    }

    /// Queues the snapshot and the entries recovered from disk.
    pub(super) fn begin(
        &mut self,
        state: Option<(u64, mpsc::Receiver<Bytes>)>,
        entries: Option<EntryBatches>,
    ) {
        self.delivered = state.as_ref().map_or(0, |(index, _)| *index);
        self.unsent = state.map(|(index, chunks)| DriverEvent::Restore { index, chunks });
        self.replay =
            entries.map(|entries| LogReplay { entries, read: 0, previous_read: 0, applied: 0 });
    }

    pub(super) fn push(&mut self, message: DriverEvent) {
        self.backlog.push_back(message);
    }

    /// Records the state machine's applied index.
    pub(super) fn set_applied(&mut self, index: u64) {
        if let Some(replay) = &mut self.replay {
            replay.applied = index;
        }
    }

    /// Cancels the replay and drops the entries queued after it. Called when a snapshot is
    /// installed or the node stops.
    pub(super) fn end_replay(&mut self) {
        if self.replay.take().is_some() {
            self.backlog.retain(|message| !matches!(message, DriverEvent::Apply { .. }));
        }
    }

    /// Sends messages until the channel is full.
    ///
    /// # Errors
    /// Fails if the log cannot be read for replay.
    pub(super) fn flush(&mut self) -> Result<(), FatalError> {
        while let Some(message) = self.next_event()? {
            if let Err(TrySendError::Full(message)) = self.events.try_send(message) {
                self.unsent = Some(message);
                break;
            }
        }
        Ok(())
    }

    fn next_event(&mut self) -> Result<Option<DriverEvent>, FatalError> {
        if let Some(message) = self.unsent.take() {
            return Ok(Some(message));
        }
        let message = self.next_queued()?;
        match &message {
            // A repair snapshot may lower the index.
            Some(DriverEvent::Restore { index, .. }) => self.delivered = *index,
            Some(DriverEvent::Apply { entries }) => {
                for entry in entries {
                    self.delivered += 1;
                    assert_eq!(
                        entry.index, self.delivered,
                        "the event loop gets entries without gaps"
                    );
                }
            }
            _ => {}
        }
        Ok(message)
    }

    fn next_queued(&mut self) -> Result<Option<DriverEvent>, FatalError> {
        let Some(replay) = &mut self.replay else { return Ok(self.backlog.pop_front()) };
        // Read at most one chunk ahead of the one being applied.
        if replay.applied < replay.previous_read {
            return Ok(None);
        }
        let Some(chunk) = replay.entries.next() else {
            self.replay = None;
            return Ok(Some(DriverEvent::Replayed));
        };
        let batch = chunk.map_err(FatalError::Replay)?;
        replay.previous_read = replay.read;
        replay.read = batch.last().map_or(replay.read, |last| last.index);
        let committed = batch.into_iter().map(|entry| CommittedEntry {
            index: entry.index,
            term: entry.term,
            payload: entry.payload,
        });
        Ok(Some(DriverEvent::Apply { entries: committed.collect() }))
    }

    /// Sends all remaining messages, waiting for channel capacity if necessary.
    pub(super) async fn finish(mut self) {
        self.end_replay();
        for message in self.unsent.into_iter().chain(self.backlog) {
            if self.events.send(message).await.is_err() {
                break; // the event loop has already stopped
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::types::EntryKind;
    use crate::types::LogEntry;

    /// Returns ten one-entry chunks starting at index 5, and a counter of the chunks read.
    fn log() -> (EntryBatches, Arc<AtomicU64>) {
        let read = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&read);
        let chunks = (5..15).map(move |index| {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(vec![LogEntry { index, term: 1, kind: EntryKind::Normal, payload: Bytes::new() }])
        });
        (Box::new(chunks), read)
    }

    fn apply_event(index: u64) -> DriverEvent {
        DriverEvent::Apply {
            entries: vec![CommittedEntry { index, term: 1, payload: Bytes::new() }],
        }
    }

    /// Returns a short description of each message in the channel.
    fn drain(events: &mut mpsc::Receiver<DriverEvent>) -> Vec<String> {
        let describe = |message| match message {
            DriverEvent::Apply { entries } => {
                entries.iter().map(|entry| entry.index).sum::<u64>().to_string()
            }
            DriverEvent::Restore { index, .. } => format!("state {index}"),
            DriverEvent::Replayed => "replayed".to_owned(),
            _ => "other".to_owned(),
        };
        std::iter::from_fn(|| events.try_recv().ok().map(describe)).collect()
    }

    /// Raft's output must follow the replayed entries.
    #[test]
    fn log_is_read_no_faster_than_it_is_applied() {
        let (sender, mut events) = mpsc::channel(100);
        let mut queue = EventQueue::new(sender);
        let (entries, read) = log();
        queue.begin(Some((4, mpsc::channel(1).1)), Some(entries));
        queue.push(apply_event(15));
        queue.flush().expect("the log is readable");
        assert_eq!(drain(&mut events), ["state 4", "5", "6"]);
        for applied in 4..14 {
            queue.set_applied(applied);
            queue.flush().expect("the log is readable");
            assert!(read.load(Ordering::Relaxed) <= applied.max(5) - 2);
        }
        let expected = ["7", "8", "9", "10", "11", "12", "13", "14", "replayed", "15"];
        assert_eq!(drain(&mut events), expected);
    }

    #[test]
    fn snapshot_cancels_replay() {
        let (sender, mut events) = mpsc::channel(1);
        let mut queue = EventQueue::new(sender);
        queue.begin(Some((4, mpsc::channel(1).1)), Some(log().0));
        queue.push(apply_event(15));
        queue.flush().expect("the log is readable");
        queue.end_replay();
        queue.push(DriverEvent::Restore { index: 20, chunks: mpsc::channel(1).1 });
        let mut all = Vec::new();
        for _ in 0..3 {
            all.extend(drain(&mut events));
            queue.flush().expect("the log is readable");
        }
        assert_eq!(all, ["state 4", "5", "state 20"]);
    }
}
