//! Loads a snapshot, applies the entries after it, and compares the result with the digests that
//! the node has recorded. Every tool replays a log with this. A digest covers the semantics level.

use steadfast_core::entry::SEMANTICS_LEVEL;
use steadfast_core::entry::cancel::Cancellations;
use steadfast_core::machine::{Sink, StateMachine};
use steadfast_core::snapshot::SnapshotDecoder;
use steadfast_core::state::load::RecordedWrite;
use steadfast_replication::storage::{Salvage, StoreError};
use steadfast_replication::types::{LogDigests, LogEntry};
use steadfast_server::replica::FREED_KEYS_PER_STEP;
use steadfast_server::replica::sandbox::LuaSandbox;

use super::HistoryError;

/// Items that are read from disk one at a time.
pub type Stream<'a, T> = Box<dyn Iterator<Item = Result<T, StoreError>> + 'a>;

/// The snapshots and entries of a log.
pub trait ReplaySource {
    /// Returns the size of the encoded state at `index`, and that state in chunks.
    ///
    /// # Errors
    /// The snapshot cannot be opened.
    fn state(&self, index: u64) -> Result<(u64, Stream<'_, Vec<u8>>), StoreError>;

    /// Returns the entries after `index`, in order.
    fn entries_after(&self, index: u64) -> Stream<'_, LogEntry>;
}

impl ReplaySource for Salvage {
    fn state(&self, index: u64) -> Result<(u64, Stream<'_, Vec<u8>>), StoreError> {
        let (bytes, chunks) = self.snapshot(index)?;
        Ok((bytes, Box::new(chunks)))
    }

    fn entries_after(&self, index: u64) -> Stream<'_, LogEntry> {
        Box::new(self.entries(index + 1..=u64::MAX))
    }
}

/// The step that a long operation has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Reading the log, counted in entries.
    Reading,
    /// Verifying the checksums of the snapshots, counted in bytes.
    Verifying,
    /// Loading a snapshot, counted in bytes.
    Loading,
    /// Applying the log, counted in entries.
    Replaying,
}

/// How far a long operation has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The current step.
    pub step: Step,
    /// How much of the step is done.
    pub done: u64,
    /// The size of the step. It can be too low, and is 0 if it is unknown.
    pub total: u64,
}

/// Called for each entry and each chunk of a snapshot. An error ends the operation with
/// [`HistoryError::Stopped`].
pub type OnProgress<'a> = &'a dyn Fn(Progress) -> Result<(), String>;

/// What a replay must know about the whole log before it begins.
pub struct ReplayContext<'a> {
    pub(super) cancellations: Cancellations,
    pub(super) digests: LogDigests,
    pub(super) supported_level: u32,
    on_progress: OnProgress<'a>,
}

impl<'a> ReplayContext<'a> {
    /// Creates the context of a log that has these cancellations and digests.
    pub fn new(
        cancellations: Cancellations,
        mut digests: LogDigests,
        on_progress: OnProgress<'a>,
    ) -> Self {
        digests.remove_cancelled(&cancellations);
        Self { cancellations, digests, supported_level: SEMANTICS_LEVEL, on_progress }
    }

    pub(super) fn report(&self, step: Step, done: u64, total: u64) -> Result<(), HistoryError> {
        (self.on_progress)(Progress { step, done, total }).map_err(HistoryError::Stopped)
    }

    fn load(&self, source: &dyn ReplaySource, index: u64) -> Result<StateMachine, HistoryError> {
        let failed = |error: &dyn std::error::Error| HistoryError::Snapshot {
            index,
            reason: error.to_string(),
        };
        let mut machine = StateMachine::new();
        if index > 0 {
            let (bytes, chunks) = source.state(index).map_err(|error| failed(&error))?;
            let (mut decoder, mut loaded) = (SnapshotDecoder::default(), 0);
            for chunk in chunks {
                self.report(Step::Loading, loaded, bytes)?;
                let chunk = chunk.map_err(|error| failed(&error))?;
                decoder.feed(&chunk).map_err(|error| failed(&error))?;
                loaded += chunk.len() as u64;
            }
            machine = decoder.finish().map_err(|error| failed(&error))?.into();
        }
        machine.with_supported_level(self.supported_level).map_err(|error| failed(&error))
    }
}

/// A replay in progress. It holds one state, and streams the entries.
pub struct Replay<'a> {
    context: &'a ReplayContext<'a>,
    machine: StateMachine,
    lua: LuaSandbox,
    entries: Stream<'a, LogEntry>,
    /// The index at which the replay started.
    base: u64,
    /// The index at which the replay is expected to end.
    end: u64,
    verified: u64,
}

impl<'a> Replay<'a> {
    /// Starts at the first of `bases` whose snapshot can be loaded. The base 0 is the empty state.
    /// Returns `None` if there is no base, or if each includes cancelled requests.
    ///
    /// # Errors
    /// No snapshot can be loaded, or the progress function has ended the work.
    pub fn start(
        context: &'a ReplayContext<'a>,
        source: &'a dyn ReplaySource,
        bases: impl Iterator<Item = u64>,
    ) -> Result<Option<Self>, HistoryError> {
        let mut failure = None;
        for base in bases.filter(|base| context.cancellations.covering(*base).is_none()) {
            let machine = match context.load(source, base) {
                Err(error @ HistoryError::Snapshot { .. }) => {
                    failure.get_or_insert(error);
                    continue;
                }
                loaded => loaded?,
            };
            return Ok(Some(Self::resume(context, machine, source.entries_after(base))));
        }
        failure.map_or(Ok(None), Err)
    }

    /// Starts at `machine`. `entries` are those after its last one.
    pub fn resume(
        context: &'a ReplayContext<'a>,
        machine: StateMachine,
        entries: Stream<'a, LogEntry>,
    ) -> Self {
        let (base, lua) = (machine.applied_index(), LuaSandbox::new());
        Self { context, machine, lua, entries, base, end: base, verified: base }
    }

    /// See [`StateMachine::take_writes`].
    pub fn take_writes(&mut self) -> Vec<RecordedWrite> {
        self.machine.take_writes()
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.machine.applied_index()
    }

    /// Returns the state after the last applied entry.
    pub const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Ends the replay, and returns its state.
    pub fn into_machine(self) -> StateMachine {
        self.machine
    }

    /// Returns the last index at which the replay matched a digest, or its start.
    pub const fn verified_index(&self) -> u64 {
        self.verified
    }

    /// Announces that the replay will reach `index`, so that its progress has a total.
    pub fn expect_end(&mut self, index: u64) {
        self.end = self.end.max(index);
    }

    /// Makes later steps call `Sink::keys_touched`.
    pub const fn track_keys(&mut self) {
        self.machine.set_key_tracking(true);
    }

    /// Applies the entries up to `index`, which must be in the same range.
    ///
    /// # Errors
    /// See [`Self::step`].
    pub fn run_to(&mut self, index: u64) -> Result<(), HistoryError> {
        self.expect_end(index);
        while self.index() < index {
            self.step(&mut ())?;
        }
        Ok(())
    }

    /// Applies the next entry, which must be in the same range.
    ///
    /// # Errors
    /// Fails if the entry cannot be read or applied. After [`HistoryError::Digest`], the entry has
    /// been applied and the replay can go on.
    pub fn step(&mut self, sink: &mut dyn Sink) -> Result<(), HistoryError> {
        let before = self.machine.stats().flushed();
        self.apply_next(sink)?;
        let flushed = self.machine.stats().flushed().since(before).unwrap_or_default();
        if self.context.digests.check(self.index(), flushed.digest, || self.machine.digest())? {
            self.verified = self.index();
        }
        Ok(())
    }

    /// Like [`Self::step`], but compares no digest. Use it once `sink` has skipped a request.
    ///
    /// # Errors
    /// Fails if the entry cannot be read or applied.
    pub fn apply_next(&mut self, sink: &mut dyn Sink) -> Result<(), HistoryError> {
        let index = self.index() + 1;
        self.context.report(Step::Replaying, index - self.base, self.end - self.base)?;
        let entry = self.entries.next().transpose()?.filter(|entry| entry.index == index);
        let entry = entry.ok_or(HistoryError::Trimmed(index))?;
        let payload =
            self.context.cancellations.payload_to_apply(index, entry.state_machine_payload());
        let applied = self.machine.apply(index, &payload, &mut self.lua, sink);
        applied.map_err(|source| HistoryError::Apply { index, source })?;
        while !self.machine.reclaim(FREED_KEYS_PER_STEP) {}
        Ok(())
    }
}
