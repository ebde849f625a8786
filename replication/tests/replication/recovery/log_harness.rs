//! Test harness: a log writer on an in-memory disk, and a model of the log states that recovery may
//! find after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::membership::Membership;
use steadfast_replication::membership::voters::VoterSet;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{
    CHUNKS_MAX, CopyPolicy, DamagePolicy, Fsync, HistoryLimits, IncomingChunk, IncomingSnapshot,
    LogConfig, LogEvent, LogRequest, LogStore, NodeMeta, ReceiveOutcome, Recovered, RejoinState,
    StateChunk, StoreError, open, write_loop,
};
use steadfast_replication::types::{EntryKind, HardState, LogEntry, SnapshotMeta};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

/// Settings with segments so small that every history spans several.
pub(crate) const SMALL_SEGMENTS: LogConfig = LogConfig {
    segment_bytes: 2048,
    fsync: Fsync::Always,
    reserve_bytes: 0,
    copies: CopyPolicy::Adopt,
    damage: DamagePolicy::Reject,
    cached_entry_bytes: 300, // only a few entries, so that the others are read from disk
    keep_snapshot_in_memory: true,
    scrub_interval: Duration::from_secs(600),
    history: HistoryLimits { retention: Duration::ZERO, bytes_max: 0, is_auto: false },
    backup_bytes: u64::MAX,
};

/// Runs a test on a single thread with a clock that advances only when all tasks are idle.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("runtime should build");
    LocalSet::new().block_on(&runtime, test)
}

/// A seeded random number generator.
#[derive(Clone, Debug)]
pub(crate) struct SplitMix64(pub u64);

impl SplitMix64 {
    /// Returns a number below `bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % bound.max(1)
    }
}

/// The contents of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogState {
    pub(crate) hard_state: HardState,
    /// The index and term of the last installed snapshot. Entries up to that index are unknown.
    pub(crate) base: (u64, u64),
    pub(crate) entries: Vec<LogEntry>,
}

impl LogState {
    pub(crate) fn last(&self) -> (u64, u64) {
        self.entries.last().map_or(self.base, |entry| (entry.index, entry.term))
    }

    /// Returns the term of the entry at `index`, if it is known.
    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        let entry = self.entries.iter().find(|entry| entry.index == index);
        entry.map(|entry| entry.term).or_else(|| (index == self.base.0).then_some(self.base.1))
    }

    fn apply(&mut self, entries: &[LogEntry], hard_state: Option<HardState>) {
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
        }
        self.entries.extend_from_slice(entries);
        self.hard_state = hard_state.unwrap_or(self.hard_state);
    }

    /// Returns whether `recovered` has the same history, starting from any snapshot. The commit
    /// index is ignored, because it is only a hint.
    pub(crate) fn matches(&self, recovered: &Recovered) -> bool {
        let snapshot = recovered.snapshot.as_ref().map_or((0, 0), |(m, _)| (m.index, m.term));
        let expected = self.entries.iter().filter(|entry| entry.index > snapshot.0);
        let known = snapshot.0 >= self.base.0 && self.term_of(snapshot.0) == Some(snapshot.1);
        let hard_state = recovered.hard_state;
        known
            && expected.eq(&recovered.entries)
            && (hard_state.term, hard_state.vote) == (self.hard_state.term, self.hard_state.vote)
    }
}

pub(crate) fn entry(index: u64, term: u64, bytes: usize) -> LogEntry {
    let seed = (index * 31 + term * 7) as u8 | 1;
    LogEntry { index, term, kind: EntryKind::Normal, payload: Bytes::from(vec![seed; bytes]) }
}

/// Returns the test state for a snapshot at `index` and `term`.
pub(crate) fn state_bytes(index: u64, term: u64) -> Vec<Bytes> {
    (0..3).map(|chunk| Bytes::from(vec![(index + term + chunk) as u8; 300])).collect()
}

/// Returns the test state as a channel of chunks, as the encoder provides it.
pub(crate) fn state_chunks(index: u64, term: u64) -> mpsc::Receiver<StateChunk> {
    let chunks = state_bytes(index, term);
    let (sender, received) = mpsc::channel(CHUNKS_MAX);
    let count = chunks.len();
    for (number, bytes) in (1..).zip(chunks) {
        let chunk = StateChunk { bytes, is_last: number == count };
        sender.try_send(chunk).expect("channel should have capacity for all chunks");
    }
    received
}

pub(crate) fn snapshot_meta(index: u64, term: u64) -> SnapshotMeta {
    let chunks = state_bytes(index, term);
    let mut hasher = crc32fast::Hasher::new();
    chunks.iter().for_each(|chunk| hasher.update(chunk));
    SnapshotMeta {
        index,
        term,
        membership: Membership::with_voters(&[1, 2, 3]),
        bytes: 900,
        checksum: hasher.finalize(),
    }
}

/// An operation on the log.
#[derive(Clone, Debug)]
pub(crate) enum LogOp {
    /// Appends `count` entries of `bytes` bytes each.
    Append { count: u64, bytes: usize },
    /// Starts a new term, casts a vote, and overwrites `replaced` uncommitted entries with new
    /// ones.
    NewTerm { replaced: u64 },
    /// Commits all entries and saves a snapshot `back` entries before the end.
    Snapshot { back: u64 },
    /// Installs a leader's snapshot `ahead` entries past the end of the log. If `contradicting` is
    /// set, the snapshot conflicts with uncommitted entries instead.
    Install { ahead: u64, contradicting: bool },
    /// Replaces the node metadata.
    SaveMeta,
    /// Leaves the log idle for a few seconds.
    Idle,
}

/// A running log and its model.
pub(crate) struct LogHarness {
    pub(crate) disk: MemoryDisk,
    requests: mpsc::Sender<LogRequest>,
    events: mpsc::Receiver<LogEvent>,
    number: u64,
    /// The initial state, followed by the state after each request.
    pub(crate) states: Vec<LogState>,
    /// The index in `states` of the last acknowledged state. `durable` is the index of the last
    /// state that is durable in every fsync mode.
    pub(crate) acked: usize,
    pub(crate) durable: usize,
    committed: u64,
    incarnation: u64,
    /// The error that stopped the log writer.
    pub(crate) fatal: Option<String>,
    pub(crate) snapshots: u64,
    /// The number of `NoSpace` events. The next field counts `SpaceAvailable` events.
    pub(crate) no_space_events: u64,
    pub(crate) space_available_events: u64,
}

pub(crate) fn meta(incarnation: u64) -> NodeMeta {
    let (formation, member_list) = (b"formed".to_vec(), b"members".to_vec());
    NodeMeta {
        node_id: 1,
        storage_id: 0xABCD,
        incarnation,
        formation,
        voter_set: VoterSet::default(),
        member_list,
        secret: crate::harness::secret(),
        fenced: None,
        rejoin: RejoinState::NotNeeded,
        diverged_from: None,
        is_unconfirmed_copy: false,
    }
}

impl LogHarness {
    /// Opens the disk as a node does at startup.
    pub(crate) async fn start(
        disk: MemoryDisk,
        config: LogConfig,
    ) -> Result<(Self, Recovered), StoreError> {
        let (mut store, mut recovered) = open(Arc::new(disk.clone()), config).await?;
        load_uncached_entries(&store, &mut recovered)?;
        let incarnation = recovered.meta.as_ref().map_or(0, |meta| meta.incarnation) + 1;
        store.save_meta(meta(incarnation)).await?;
        let (requests, receiver) = mpsc::channel(1024);
        let (sender, events) = mpsc::channel(1024);
        let (worker, link) = store.create_workers();
        tokio::task::spawn_local(worker.run());
        tokio::task::spawn_local(write_loop(store, link, receiver, sender));
        let base = recovered.snapshot.as_ref().map_or((0, 0), |(m, _)| (m.index, m.term));
        let state =
            LogState { hard_state: recovered.hard_state, base, entries: recovered.entries.clone() };
        let harness = Self {
            disk,
            requests,
            events,
            number: 0,
            states: vec![state],
            acked: 0,
            durable: 0,
            committed: base.0.max(recovered.hard_state.commit),
            incarnation,
            fatal: None,
            snapshots: 0,
            no_space_events: 0,
            space_available_events: 0,
        };
        Ok((harness, recovered))
    }

    pub(crate) fn current(&self) -> &LogState {
        self.states.last().expect("there should always be a state")
    }

    fn push_state(&mut self, change: impl FnOnce(&mut LogState)) {
        let mut next = self.current().clone();
        change(&mut next);
        self.states.push(next);
    }

    pub(crate) async fn send(&mut self, request: LogRequest) {
        // If the writer has stopped, `fatal` is set when its events are read.
        let _ = self.requests.send(request).await;
    }

    /// Sends the state of a leader's snapshot, and retries if the disk is full. Returns `None` if
    /// the log writer has stopped.
    async fn receive(&mut self, meta: &SnapshotMeta) -> Option<u64> {
        loop {
            let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
            let (outcome_tx, outcome_rx) = oneshot::channel();
            self.send(LogRequest::Receive(IncomingSnapshot {
                meta: meta.clone(),
                chunks,
                outcome_tx,
            }))
            .await;
            let mut at = 0;
            for bytes in state_bytes(meta.index, meta.term) {
                let length = bytes.len() as u64;
                let _ = sender.send(IncomingChunk::Bytes(at, bytes)).await; // fails if the disk is full
                at += length;
            }
            let _ = sender.send(IncomingChunk::End).await;
            match outcome_rx.await {
                Ok(ReceiveOutcome::Stored(received)) => return Some(received),
                Ok(ReceiveOutcome::NoSpace) => self.disk.set_free_bytes(None),
                Ok(ReceiveOutcome::Damaged) => panic!("an intact snapshot was reported as damaged"),
                Err(_) => {
                    self.settle_as(true).await;
                    return None;
                }
            }
        }
    }

    /// Submits an append without waiting for it.
    pub(crate) async fn append(&mut self, entries: Vec<LogEntry>, hard_state: Option<HardState>) {
        self.push_state(|state| state.apply(&entries, hard_state));
        self.number += 1;
        let number = self.number;
        self.send(LogRequest::Append { number, entries, hard_state, must_sync: false }).await;
    }

    /// Returns the next event that is not about a seal, or `None` if the log writer has stopped.
    pub(crate) async fn event(&mut self) -> Option<LogEvent> {
        let mut event = self.events.recv().await;
        while matches!(event, Some(LogEvent::Sealing(_))) {
            event = self.events.recv().await;
        }
        match &event {
            Some(LogEvent::Fatal(error)) => self.fatal = Some(error.to_string()),
            Some(LogEvent::Appended { number } | LogEvent::Installed { number, .. })
                if *number == self.number =>
            {
                self.acked = self.states.len() - 1;
            }
            Some(LogEvent::SnapshotSaved { .. }) => self.snapshots += 1,
            Some(LogEvent::NoSpace) => {
                // All acknowledged data must be on disk, and partial writes must be ignored.
                self.no_space_events += 1;
                let recovered = inspect(&self.disk, SMALL_SEGMENTS)
                    .await
                    .expect("a full disk should not be reported as damaged");
                self.check(&recovered, self.acked);
                tokio::time::sleep(Duration::from_secs(5)).await;
                self.disk.set_free_bytes(None);
            }
            Some(LogEvent::SpaceAvailable) => self.space_available_events += 1,
            _ => {}
        }
        event
    }

    /// Waits until the last request is acknowledged. Returns `false` if the log writer has stopped.
    pub(crate) async fn settle(&mut self) -> bool {
        while self.acked + 1 < self.states.len() {
            if self.event().await.is_none() {
                return false;
            }
        }
        true
    }

    /// Executes one operation and waits for its completion. Returns `false` if the log writer has
    /// stopped.
    pub(crate) async fn execute(&mut self, op: &LogOp) -> bool {
        let (last, _) = self.current().last();
        match *op {
            LogOp::Append { count, bytes } => {
                let term = self.current().hard_state.term.max(1);
                let hard_state = (term != self.current().hard_state.term)
                    .then_some(HardState { term, ..self.current().hard_state });
                let must_sync = hard_state.is_some();
                let entries = (last + 1..=last + count).map(|index| entry(index, term, bytes));
                self.append(entries.collect(), hard_state).await;
                self.settle_as(must_sync).await
            }
            LogOp::NewTerm { replaced } => {
                let hard_state = HardState {
                    term: self.current().hard_state.term + 1,
                    vote: 2,
                    commit: self.committed,
                };
                let first = (last + 1).saturating_sub(replaced).max(self.committed + 1);
                let entries = (first..first + 2).map(|index| entry(index, hard_state.term, 40));
                self.append(entries.collect(), Some(hard_state)).await;
                self.settle_as(true).await
            }
            LogOp::Snapshot { back } => {
                self.committed = last;
                let index = last.saturating_sub(back).max(self.current().base.0);
                let Some(at) = self.current().term_of(index).filter(|_| index > 0) else {
                    return true;
                };
                let mut meta = snapshot_meta(index, at);
                (meta.bytes, meta.checksum) = (0, 0); // the log writer fills these in
                let compact_to = index.saturating_sub(2);
                let chunks = state_chunks(index, at);
                self.send(LogRequest::SaveSnapshot { meta, chunks, compact_to }).await;
                let is_snapshot_end = |event: &LogEvent| {
                    matches!(
                        event,
                        LogEvent::SnapshotSaved { .. } | LogEvent::SnapshotFailed { .. }
                    )
                };
                self.wait_for(is_snapshot_end).await
            }
            LogOp::Install { ahead, contradicting } => self.install(ahead, contradicting).await,
            LogOp::SaveMeta => {
                self.incarnation += 1;
                self.send(LogRequest::SaveMeta { meta: meta(self.incarnation), must_sync: true })
                    .await;
                self.wait_for(|event| matches!(event, LogEvent::MetaSaved)).await
            }
            LogOp::Idle => {
                tokio::time::sleep(Duration::from_secs(3)).await;
                self.fatal.is_none()
            }
        }
    }

    /// Executes `LogOp::Install`. Returns `false` if the log writer has stopped.
    async fn install(&mut self, ahead: u64, contradicting: bool) -> bool {
        let (last, term) = self.current().last();
        let known = if contradicting { self.committed } else { last };
        let index = known + 1 + ahead;
        let hard_state = HardState {
            term: self.current().hard_state.term.max(term) + 1,
            vote: 0,
            commit: index,
        };
        let meta = snapshot_meta(index, hard_state.term);
        self.committed = index;
        self.push_state(|state| {
            // A crash during the install may leave the snapshot without the hard state.
            *state = LogState { base: (index, meta.term), entries: Vec::new(), ..*state };
            state.hard_state.term = hard_state.term;
            state.hard_state.vote = 0;
        });
        self.number += 1;
        let Some(received) = self.receive(&meta).await else { return false };
        let number = self.number;
        let hard_state = Some(hard_state);
        self.send(LogRequest::Install { number, meta, received, hard_state }).await;
        self.settle_as(true).await
    }

    async fn settle_as(&mut self, must_sync: bool) -> bool {
        let settled = self.settle().await;
        if settled && must_sync {
            self.durable = self.acked;
        }
        settled
    }

    async fn wait_for(&mut self, predicate: impl Fn(&LogEvent) -> bool) -> bool {
        while let Some(event) = self.event().await {
            if predicate(&event) {
                return true;
            }
        }
        false
    }

    /// Closes the log cleanly.
    pub(crate) async fn close(mut self) -> Self {
        self.send(LogRequest::Close).await;
        while self.event().await.is_some() {}
        self
    }

    /// Returns the index of the model state that matches `recovered`. Panics if no complete state
    /// at index `at_least` or later matches.
    #[track_caller]
    pub(crate) fn check(&self, recovered: &Recovered, at_least: usize) -> usize {
        let allowed =
            self.states.get(at_least..).expect("`at_least` should be the index of a state");
        let found = allowed.iter().rposition(|state| state.matches(recovered));
        if let Some((meta, chunks)) = &recovered.snapshot {
            let expected = state_bytes(meta.index, meta.term).concat();
            assert_eq!(chunks.concat(), expected, "the snapshot differs from the saved state");
        }
        match found {
            Some(at) => at_least + at,
            None => panic!(
                "recovered {:?} {:?} {:?}\nbut expected one of: {allowed:#?}",
                recovered.hard_state,
                recovered.snapshot.as_ref().map(|(meta, _)| meta),
                recovered.entries.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>(),
            ),
        }
    }
}

/// Recovers the log from a copy of `disk`, leaving `disk` unchanged.
pub(crate) async fn inspect(disk: &MemoryDisk, config: LogConfig) -> Result<Recovered, StoreError> {
    open_and_recover(MemoryDisk::with_files(disk.files()), config).await
}

/// Opens `disk` and returns the recovered log with all of its entries.
pub(crate) async fn open_and_recover(
    disk: MemoryDisk,
    config: LogConfig,
) -> Result<Recovered, StoreError> {
    let (store, mut recovered) = open(Arc::new(disk), config).await?;
    load_uncached_entries(&store, &mut recovered)?;
    Ok(recovered)
}

/// Reads the entries that recovery left on disk, and inserts them before the cached ones.
pub(crate) fn load_uncached_entries(
    store: &LogStore,
    recovered: &mut Recovered,
) -> Result<(), StoreError> {
    let span = std::mem::take(&mut recovered.span);
    let batches: Result<Vec<_>, _> = store.entries(&span)?.collect();
    recovered.entries.splice(..0, batches?.into_iter().flatten());
    Ok(())
}

pub(crate) fn from_files(files: BTreeMap<String, Vec<u8>>) -> MemoryDisk {
    MemoryDisk::with_files(files)
}
