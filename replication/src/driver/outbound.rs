//! What goes to the event loop, in its order: the state as it was found on the disk, the entries behind it that need no raft, and then what
//! raft hands out. The log's entries are read as the event loop applies them: all of them would need more memory than there may be.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::api::{FatalError, Outlet};
use crate::storage::Entries;
use crate::types::Committed;

/// The driver's end of the channel to the event loop.
pub(super) struct Outbound {
    outlet: mpsc::Sender<Outlet>,
    /// Found the outlet full: the event loop is busy, and will say when it has gone on.
    unsent: Option<Outlet>,
    replay: Option<Replay>,
    backlog: VecDeque<Outlet>,
    /// The index of the state once the event loop has handled all messages so far.
    delivered: u64,
}

/// The log from the newest snapshot on, as far as it is applied without raft.
struct Replay {
    entries: Entries,
    /// The last entry of the piece that was read last, and of the one before it.
    read: u64,
    read_before: u64,
    /// The last that is applied.
    applied: u64,
}

impl Outbound {
    pub(super) fn new(outlet: mpsc::Sender<Outlet>) -> Self {
        Self { outlet, unsent: None, replay: None, backlog: VecDeque::new(), delivered: 0 }
    }

    /// Begins with what was found on the disk.
    pub(super) fn begin(
        &mut self,
        state: Option<(u64, mpsc::Receiver<Bytes>)>,
        entries: Option<Entries>,
    ) {
        self.delivered = state.as_ref().map_or(0, |(index, _)| *index);
        self.unsent = state.map(|(index, pieces)| Outlet::Restore { index, pieces });
        self.replay =
            entries.map(|entries| Replay { entries, read: 0, read_before: 0, applied: 0 });
    }

    pub(super) fn push(&mut self, message: Outlet) {
        self.backlog.push_back(message);
    }

    /// The state machine has come so far.
    pub(super) fn has_applied(&mut self, index: u64) {
        if let Some(replay) = &mut self.replay {
            replay.applied = index;
        }
    }

    /// The log is not read on, and nothing is applied that would have followed: a leader's snapshot takes its place, or the node ends.
    pub(super) fn end_replay(&mut self) {
        if self.replay.take().is_some() {
            self.backlog.retain(|message| !matches!(message, Outlet::Apply { .. }));
        }
    }

    /// Hands over what there is room for.
    ///
    /// # Errors
    /// The log can't be read again.
    pub(super) fn flush(&mut self) -> Result<(), FatalError> {
        while let Some(message) = self.next()? {
            if let Err(TrySendError::Full(message)) = self.outlet.try_send(message) {
                self.unsent = Some(message);
                break;
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Outlet>, FatalError> {
        if let Some(message) = self.unsent.take() {
            return Ok(Some(message));
        }
        let message = self.next_new()?;
        match &message {
            // The snapshot of a repair may lower the index.
            Some(Outlet::Restore { index, .. }) => self.delivered = *index,
            Some(Outlet::Apply { entries }) => {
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

    fn next_new(&mut self) -> Result<Option<Outlet>, FatalError> {
        let Some(replay) = &mut self.replay else { return Ok(self.backlog.pop_front()) };
        // One piece is applied while the next one waits.
        if replay.applied < replay.read_before {
            return Ok(None);
        }
        let Some(piece) = replay.entries.next() else {
            self.replay = None;
            return Ok(Some(Outlet::Replayed));
        };
        let piece = piece.map_err(FatalError::Replay)?;
        replay.read_before = replay.read;
        replay.read = piece.last().map_or(replay.read, |last| last.index);
        let committed = piece.into_iter().map(|entry| Committed {
            index: entry.index,
            term: entry.term,
            payload: entry.payload,
        });
        Ok(Some(Outlet::Apply { entries: committed.collect() }))
    }

    /// The last words matter: what is still held back goes out before the end.
    pub(super) async fn end(mut self) {
        self.end_replay();
        for message in self.unsent.into_iter().chain(self.backlog) {
            if self.outlet.send(message).await.is_err() {
                break; // the event loop ended first
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::types::LogEntry;

    /// Ten pieces of one entry, the first of which is entry 5, and how many were read.
    fn log() -> (Entries, Arc<AtomicU64>) {
        let read = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&read);
        let pieces = (5..15).map(move |index| {
            count.fetch_add(1, Ordering::Relaxed);
            Ok(vec![LogEntry { index, term: 1, kind: 0, payload: Bytes::new() }])
        });
        (Box::new(pieces), read)
    }

    fn applies(index: u64) -> Outlet {
        Outlet::Apply { entries: vec![Committed { index, term: 1, payload: Bytes::new() }] }
    }

    /// What was handed over, in short.
    fn taken(outlet: &mut mpsc::Receiver<Outlet>) -> Vec<String> {
        let tell = |message| match message {
            Outlet::Apply { entries } => {
                entries.iter().map(|entry| entry.index).sum::<u64>().to_string()
            }
            Outlet::Restore { index, .. } => format!("state {index}"),
            Outlet::Replayed => "replayed".to_owned(),
            _ => "other".to_owned(),
        };
        std::iter::from_fn(|| outlet.try_recv().ok().map(tell)).collect()
    }

    /// The log is read no faster than it is applied, and what raft hands out comes behind it.
    #[test]
    fn the_log_comes_as_it_is_applied() {
        let (sender, mut outlet) = mpsc::channel(100);
        let mut outbound = Outbound::new(sender);
        let (entries, read) = log();
        outbound.begin(Some((4, mpsc::channel(1).1)), Some(entries));
        outbound.push(applies(15));
        outbound.flush().expect("it can be read");
        assert_eq!(taken(&mut outlet), ["state 4", "5", "6"]);
        for applied in 4..14 {
            outbound.has_applied(applied);
            outbound.flush().expect("it can be read");
            assert!(read.load(Ordering::Relaxed) <= applied.max(5) - 2);
        }
        let told = ["7", "8", "9", "10", "11", "12", "13", "14", "replayed", "15"];
        assert_eq!(taken(&mut outlet), told);
    }

    /// A leader's snapshot takes the place of what was not applied yet, and of what would have followed.
    #[test]
    fn a_snapshot_takes_the_place_of_the_log() {
        let (sender, mut outlet) = mpsc::channel(1);
        let mut outbound = Outbound::new(sender);
        outbound.begin(Some((4, mpsc::channel(1).1)), Some(log().0));
        outbound.push(applies(15));
        outbound.flush().expect("it can be read");
        outbound.end_replay();
        outbound.push(Outlet::Restore { index: 20, pieces: mpsc::channel(1).1 });
        let mut all = Vec::new();
        for _ in 0..3 {
            all.extend(taken(&mut outlet));
            outbound.flush().expect("it can be read");
        }
        assert_eq!(all, ["state 4", "5", "state 20"]);
    }
}
