//! Finds out what clients have done since a flush, by replaying the log past it. The target cannot
//! tell an undo that a missing key was deleted on purpose, which keys have workers, or at which end a
//! list grows. It records only the writes during the load (`core/src/state/load`).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::entry::cancel::{Cancellations, cancelled_from};
use steadfast_core::machine::StateMachine;
use steadfast_core::shard::{Layout, SlotSet};
use steadfast_core::state::State;
use steadfast_core::state::load::{ElementId, KeyId, KeyWrites, LaterWrite, RecordedWrite};
use steadfast_replication::types::{LogDigests, LogEntry};

use crate::history::{History, HistoryError, PastState, Replay, ReplayContext, Stream};

/// What the running load does with the keys that it stores.
#[derive(Debug, Clone, Copy, Default)]
enum LoadKind {
    /// It has made the flush, or undoes another one. Its keys are merged like those of clients.
    #[default]
    Adds,
    Overwrites,
    UndoesThisFlush,
}

/// What clients have done to the keys since a flush.
#[derive(Debug, Default)]
pub struct LaterWrites {
    /// Sorted by [`compact`]. There can be millions.
    written: Vec<(KeyId, KeyWrites)>,
    /// The number of removed copies of each element. Sorted in the same way.
    removed: Vec<((KeyId, ElementId), u8)>,
    /// Those since the last load began. They count unless the target has recorded them too.
    removed_in_load: Vec<((KeyId, ElementId), u8)>,
    /// See [`Self::may_hide_values`].
    may_hide_values: bool,
    /// The keys that an earlier undo has stored, unless they were evicted or flushed since.
    restored: BTreeSet<KeyId>,
    /// The slots that have been on another shard since the flush.
    moved: SlotSet,
    flush_index: u64,
    load: LoadKind,
}

/// Sorts `items`, and combines the values of equal keys.
fn compact<K: Ord + Copy, V: Copy>(items: &mut Vec<(K, V)>, combine: fn(V, V) -> V) {
    items.sort_unstable_by_key(|(key, _)| *key);
    items.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        kept.1 = if is_same { combine(kept.1, next.1) } else { kept.1 };
        is_same
    });
}

fn push<K: Ord + Copy, V: Copy>(items: &mut Vec<(K, V)>, item: (K, V), combine: fn(V, V) -> V) {
    if items.len() == items.capacity() {
        compact(items, combine);
        items.reserve(items.len());
    }
    items.push(item);
}

impl LaterWrites {
    fn add(&mut self, write: RecordedWrite) {
        match (write, self.load) {
            (RecordedWrite::Key(key, writes), _) => {
                push(&mut self.written, (key, writes), KeyWrites::and);
            }
            (RecordedWrite::Removal(key, element, copies), _) => {
                push(&mut self.removed_in_load, ((key, element), copies), u8::saturating_add);
            }
            (RecordedWrite::LoadBegun, _) => {
                self.keep_removals();
                self.load = LoadKind::Overwrites;
            }
            (RecordedWrite::Undoing(index), _) if index == self.flush_index => {
                self.load = LoadKind::UndoesThisFlush;
            }
            (RecordedWrite::Undoing(_), _) => self.load = LoadKind::Adds,
            (RecordedWrite::Loaded(_), LoadKind::Adds) | (RecordedWrite::Swapped, _) => {
                self.may_hide_values = true;
            }
            (RecordedWrite::Loaded(key), LoadKind::Overwrites) => {
                self.add(RecordedWrite::Key(key, LaterWrite::Deleted.into()));
            }
            (RecordedWrite::Loaded(key), LoadKind::UndoesThisFlush) => {
                _ = self.restored.insert(key);
            }
            (RecordedWrite::Evicted(key), _) => _ = self.restored.remove(&key),
            (RecordedWrite::Emptied(db), _) => {
                self.restored.retain(|key| db.is_some_and(|db| db != key.db()));
            }
        }
    }

    fn keep_removals(&mut self) {
        if self.removed.len() < self.removed_in_load.len() {
            std::mem::swap(&mut self.removed, &mut self.removed_in_load); // copies less
        }
        self.removed.extend(std::mem::take(&mut self.removed_in_load));
    }

    /// Returns whether a key can have got a value that no known write explains, in a gap, by a swap or
    /// from another load. A counter has then not necessarily started again at 0.
    pub(super) const fn may_hide_values(&self) -> bool {
        self.may_hide_values
    }

    /// Replays the entries up to `last`.
    fn follow(&mut self, replay: &mut Replay<'_>, last: u64) -> Result<(), HistoryError> {
        replay.expect_end(last);
        loop {
            replay.take_writes().into_iter().for_each(|write| self.add(write));
            if replay.index() >= last {
                return Ok(());
            }
            replay.step(&mut ())?;
        }
    }

    pub(super) fn of_key(&self, key: KeyId) -> Option<KeyWrites> {
        self.written.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| self.written[at].1)
    }

    /// Returns the removed elements of a key in ascending order, each with its number of copies.
    pub(super) fn removals(&self, key: KeyId) -> &[((KeyId, ElementId), u8)] {
        let rest = &self.removed[self.removed.partition_point(|((it, _), _)| *it < key)..];
        &rest[..rest.partition_point(|((it, _), _)| *it == key)]
    }

    /// Returns whether an earlier undo of the same flush has restored this key.
    pub(super) fn is_restored(&self, key: KeyId) -> bool {
        self.restored.contains(&key)
    }

    /// Returns whether clients may have written to a slot on another shard.
    pub(super) fn has_moved(&self, slot: u16) -> bool {
        self.moved.contains(slot)
    }
}

/// A replay that has passed a flush. It stays in memory until the target records the writes.
pub struct LaterReplay {
    machine: StateMachine,
    writes: LaterWrites,
    /// The layout before the flush.
    layout: Option<Layout>,
}

impl LaterReplay {
    /// Replays the whole history after a flush (see [`History::replay_to_flush`]). `read` gets the state
    /// before that flush, which is then freed.
    ///
    /// # Errors
    /// That state cannot be rebuilt, or later entries are missing and `accepts_gap` is not set.
    pub fn run<T>(
        history: &History<'_>,
        (index, db): (Option<u64>, Option<usize>),
        accepts_gap: bool,
        mut read: impl FnMut(&State) -> T,
    ) -> Result<PastState<(T, Self)>, HistoryError> {
        let mut found = None;
        let past = history.replay_to_flush(index, db, &mut |state| {
            found = Some((read(state), state.shard().cloned(), state.recorded_writes()));
            ControlFlow::Continue(())
        })?;
        let (result, layout, earlier) = found.expect("the replay has passed the flush");
        let flush_index = past.position.index + 1;
        let mut writes =
            LaterWrites { flush_index, may_hide_values: accepts_gap, ..LaterWrites::default() };
        past.try_map(|mut replay| {
            replay.take_writes().into_iter().skip(earlier).for_each(|write| writes.add(write));
            let ranges = history.ranges().iter().filter(|range| range.last >= flush_index);
            if let (Some(first), Some(_), false) =
                (ranges.clone().next(), ranges.clone().nth(1), accepts_gap)
            {
                return Err(HistoryError::Gap(first.last + 1));
            }
            for range in ranges {
                if range.first > replay.index() {
                    drop(replay);
                    replay = history.replay_from(range.first)?;
                }
                writes.follow(&mut replay, range.last)?;
            }
            Ok((result, Self { machine: replay.into_machine(), writes, layout }))
        })
    }

    /// Returns the index of the last entry that was replayed.
    pub fn index(&self) -> u64 {
        self.machine.applied_index()
    }

    /// Continues up to entry `last`. `entries` are those after [`Self::index`]. An undo must do this once
    /// it has begun its load, because the target records only the writes from then on.
    ///
    /// # Errors
    /// An entry cannot be read or applied.
    pub fn catch_up(
        &mut self,
        entries: Stream<'_, LogEntry>,
        last: u64,
    ) -> Result<(), HistoryError> {
        let context =
            ReplayContext::new(Cancellations::default(), LogDigests::default(), &|_| Ok(()));
        let has_cancellation = Cell::new(false);
        let entries = entries.inspect(|entry| {
            let cancels = |it: &LogEntry| cancelled_from(it.state_machine_payload()).is_some();
            has_cancellation.update(|has| has || entry.as_ref().is_ok_and(cancels));
        });
        let mut replay =
            Replay::resume(&context, std::mem::take(&mut self.machine), Box::new(entries));
        let result = self.writes.follow(&mut replay, last);
        self.machine = replay.into_machine();
        if has_cancellation.get() {
            let text =
                "the node has cancelled requests while its history was being read. Try again";
            return Err(HistoryError::Stopped(text.to_owned()));
        }
        result
    }

    /// Forgets the removals that the target has recorded. Call it after catching up with the undo's own
    /// load, or a removal of one equal element would count twice.
    pub fn leave_removals_to_target(&mut self) {
        self.writes.removed_in_load = Vec::new();
    }

    /// Returns the writes, and the last state for the caller to free.
    pub fn finish(self) -> (LaterWrites, StateMachine) {
        let Self { machine, mut writes, layout } = self;
        writes.keep_removals();
        compact(&mut writes.written, KeyWrites::and);
        compact(&mut writes.removed, u8::saturating_add);
        writes.written.shrink_to_fit();
        writes.removed.shrink_to_fit();
        if let Some(now) = machine.shard() {
            let has_returned =
                |it| layout.as_ref().is_some_and(|old| old.epoch_of(it).0 != now.epoch_of(it).0);
            let moved = (0..SLOTS as u16).filter(|slot| !now.serves(*slot) || has_returned(*slot));
            writes.moved = moved.map(|slot| slot..slot + 1).collect();
        }
        (writes, machine)
    }
}
