//! Moves a batch of slots from a source shard S to a target shard T. The leader of S proposes each
//! step in the log of S or of T. Every step can be repeated or arrive late, so any leader can continue.
//!
//! | Step | Log | Effect |
//! |---|---|---|
//! | `Freeze` | S | Stops serving the next slots of the plan, and turns their keys into a batch |
//! | `Stage` | T | Stores a part of the batch. After the last, tries to load it and reserves its memory |
//! | `Commit` or `Abort` | S | Decides. The first one counts. `Abort` loads the batch back |
//! | `Activate` or `Discard` | T | Loads the batch and serves its slots, or deletes it |
//! | `Finish` | S | Deletes the batch. After `Commit`, redirects clients to T |
//!
//! A slot never has two owners: T starts only after `Commit`, and S resumes only after `Abort`. A
//! shard that may have forgotten a step serves nothing until `Repair`. docs/decisions/sharding.md
//! has the reasons.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{DUE_WORK_MAX, INSTRUCTIONS_PER_SECOND};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::keyspace::Location;
use crate::machine::jobs::return_and_report;
use crate::machine::pops::release_slots;
use crate::machine::reports::{gather_deliveries, is_local_node};
use crate::machine::waiters::finish_waiter;
use crate::machine::{Executor, Outcome, Sink};
use crate::shard::steps::{Discard, MoveFailure, MoveStep, Repair, Stage, TakeSlots};
use crate::shard::{
    Batch, BatchPhase, CONFIGURATION_SHARD, Layout, LayoutRecord, MovePlan, SLOT_BYTES_MAX,
    ShardState, SlotSet,
};
use crate::state::State;
use crate::state::load::LoadPhase;
use crate::state::pubsub::SubscriptionKind;
use crate::state::tables::batches::{
    LoadPurpose, Side, delete_batch, force_load, load_slots, parts, put_batch, put_part,
    take_slots, used_databases,
};
use crate::state::tables::feeds::{all_feeds, delete_feed};
use crate::state::tables::jobs::{jobs_in, uncount_delivery};
use crate::state::tables::load::current_load;
use crate::state::tables::shards::{change_layout, raise_version};

/// The limits on the bytes of keys in a batch of several slots: the first one, and the highest one.
const BATCH_BYTES: [u64; 2] = [16 << 10, 512 << 10];
/// A batch is sized so that `Freeze` takes about 2 ms. The target's steps take a few times as long.
const FREEZE_INSTRUCTIONS: u64 = INSTRUCTIONS_PER_SECOND / 500;
const BATCH_SLOTS_MAX: usize = 1024;
/// A move ends after the target has not accepted this many batches in a row in time.
const TIMEOUTS_MAX: u32 = 8;

const TOO_SLOW: &str = "the target has repeatedly not accepted a batch in time. Check its health, \
                        its disks and the network between the shards";
const INVALID_TARGET: ReplyError = ReplyError::from_static(
    "ERR the target is not another shard of this deployment; no slot was moved. See `steadfast \
     shard status`",
);
const NOT_OWNED: ReplyError = ReplyError::from_static(
    "ERR this shard does not own all of these slots; no slot was moved. See `steadfast shard status`",
);
const ALREADY_MOVING: ReplyError = ReplyError::from_static(
    "ERR this shard is already moving slots; the new move was not started. See `steadfast shard status`",
);

type StepResult = Result<(), MoveFailure>;

/// Implements `CLUSTER MOVESLOTS target slots [EVICT]`. An empty list of slots stops the move.
pub(super) fn with_plan(layout: &Layout, arguments: &[&[u8]]) -> Result<Layout> {
    let (target, slots, may_evict) = match arguments {
        [target, slots] => (target, slots, false),
        [target, slots, option] if option.eq_ignore_ascii_case(b"EVICT") => (target, slots, true),
        _ => return Err(ReplyError::SYNTAX),
    };
    let slots =
        core::str::from_utf8(slots).ok().and_then(SlotSet::parse).ok_or(ReplyError::SYNTAX)?;
    let running = layout.plan().filter(|plan| plan.is_running);
    if slots.is_empty() {
        return Ok(layout.with(|record| stop_running_plan(record, "it was stopped")));
    }
    layout.check_serving()?;
    let target = layout.position_of(target).filter(|at| layout.others().any(|it| it == *at));
    let target = target.ok_or(INVALID_TARGET)? as u32;
    if running.is_some() || layout.outgoing().is_some() {
        return Err(ALREADY_MOVING);
    }
    if !slots.difference(layout.served_slots()).is_empty() {
        return Err(NOT_OWNED);
    }
    let (slots, batch_bytes_max) = (alloc::format!("{slots}"), BATCH_BYTES[0]);
    let plan = MovePlan {
        target,
        slots,
        may_evict,
        is_running: true,
        batch_bytes_max,
        ..MovePlan::default()
    };
    Ok(layout.with(|record| record.plan = Some(plan)))
}

fn stop_running_plan(layout: &mut LayoutRecord, error: &str) {
    if let Some(plan) = layout.plan.as_mut().filter(|plan| plan.is_running) {
        plan.stop(error);
    }
}

/// Returns whether a load is running, or has left the deadlines of keys postponed.
pub(super) fn is_load_active(state: &State) -> bool {
    current_load(state)
        .is_some_and(|load| load.phase != LoadPhase::Interrupted || load.postponed_from.is_some())
}

fn check_no_load(state: &State) -> StepResult {
    if is_load_active(state) { Err(MoveFailure::LoadRunning) } else { Ok(()) }
}

/// Detaches a recovered shard from its deployment, in which its old group may still be running.
pub(in crate::machine) fn detach(state: &mut State) {
    if state.shard().is_some_and(|layout| layout.local_index().is_some() && !layout.is_removed()) {
        let is_trusted = is_injected(Canary::NameIsIdentity);
        let next = if is_trusted { ShardState::Repairing } else { ShardState::Detached };
        change_layout(state, |layout| layout.set_state(next));
        state.commit();
    }
}

/// Ends the incoming batch if its source was given up, and so will never decide about it.
pub(super) fn discard_lost_batch(state: &mut State, layout: &Layout) {
    if let Some(batch) = layout.incoming().filter(|it| layout.shards()[it.source as usize].is_lost)
    {
        discard(state, layout, batch.source, batch.number);
    }
}

fn change_plan(state: &mut State, change: impl FnOnce(&mut MovePlan)) {
    change_layout(state, |layout| layout.plan.as_mut().map_or((), change));
}

impl Executor<'_> {
    /// Runs a step between two requests. `step` is `None` if this release does not know it.
    #[cold]
    pub(in crate::machine) fn move_step(&mut self, step: Option<&MoveStep>) -> StepResult {
        let result = self.run_step(step.ok_or(MoveFailure::Invalid)?);
        self.state.commit();
        assert_invariants(self.state);
        gather_deliveries(self.state, self.sink);
        result
    }

    fn run_step(&mut self, step: &MoveStep) -> StepResult {
        let layout = &self.state.shard().ok_or(MoveFailure::Invalid)?.clone();
        let outgoing = |number: u64, phases: &[BatchPhase]| {
            layout.outgoing().filter(|it| it.number == number && phases.contains(&it.phase()))
        };
        match *step {
            MoveStep::Discard(Discard { source, number }) => {
                discard(self.state, layout, source, number);
            }
            MoveStep::Repair(Repair { revision, open_number })
                if layout.state() == ShardState::Repairing =>
            {
                self.repair(revision, open_number);
            }
            _ if !layout.is_serving() => return Err(MoveFailure::Repairing),
            MoveStep::Stage(Stage { batch, .. }) | MoveStep::Activate(batch)
                if !batch.is_valid() =>
            {
                return Err(MoveFailure::Invalid);
            }
            MoveStep::Freeze(()) => self.freeze(layout),
            MoveStep::Stage(Stage { batch, offset, ref bytes }) => {
                self.stage(layout, batch, offset, bytes)?;
            }
            MoveStep::Commit(number) => match outgoing(number, &[BatchPhase::Frozen]) {
                Some(batch) if self.state.stamp.time.0 > batch.deadline() => {
                    self.abort(batch, MoveFailure::TimedOut);
                }
                Some(batch) => set_phase(self.state, batch, BatchPhase::Committed),
                None => {}
            },
            MoveStep::Abort(abort) => {
                let phases = [BatchPhase::Frozen, BatchPhase::Committed];
                let count = 1 + usize::from(is_injected(Canary::BatchAbortedAfterCommit));
                if let Some(batch) = outgoing(abort.number, &phases[..count]) {
                    self.abort(batch, abort.failure());
                }
            }
            MoveStep::Activate(named) => {
                match incoming(layout, &named).filter(|it| it.phase() == BatchPhase::Staged) {
                    Some(batch) => self.activate(batch),
                    None if layout.has_arrived(&named) => {}
                    None => return Err(MoveFailure::UnknownBatch),
                }
            }
            MoveStep::Finish(number) => {
                if let Some(batch) = outgoing(number, &[BatchPhase::Committed, BatchPhase::Aborted])
                {
                    finish(self.state, batch, self.sink);
                }
            }
            MoveStep::TakeSlots(TakeSlots { lost, revision })
                if layout.local_index() == Some(CONFIGURATION_SHARD)
                    && layout.lost_owner() == Some(lost as usize) =>
            {
                take_lost_slots(self.state, lost, revision);
            }
            MoveStep::Repair(_) | MoveStep::TakeSlots(_) => {}
        }
        Ok(())
    }

    /// Runs `step` within the budget of a request, and commits it or rolls it back.
    ///
    /// # Errors
    /// `step` has failed, or the error is [`MoveFailure::TooLarge`].
    fn within_budget(&mut self, mut step: impl FnMut(&mut State) -> StepResult) -> StepResult {
        let outcome = self.atomically(None, |executor| {
            let start = executor.state.savepoint();
            let outcome = step(executor.state);
            if outcome.is_err() && !executor.state.budget().is_exceeded() {
                executor.state.roll_back_to(start);
            }
            Ok(outcome)
        });
        outcome.unwrap_or(Err(MoveFailure::TooLarge))
    }

    fn freeze(&mut self, layout: &Layout) {
        let plan = layout.plan().filter(|it| it.is_running && layout.outgoing().is_none());
        let Some((plan, source)) = plan.zip(layout.local_index()) else { return };
        let Some((slots, bytes)) = next_slots(self.state, layout, plan) else {
            return change_plan(self.state, |plan| plan.stop(""));
        };
        let now = self.state.stamp.time.0;
        let batch = Batch {
            // Log time keeps the numbers rising if a recovery has lost the last batches.
            number: layout.last_batch_of(source).saturating_add(1).max(now),
            source: source as u32,
            target: plan.target,
            start: slots.start.into(),
            end: slots.end.into(),
            epoch: layout.epoch_of(slots.start).0,
            frozen_at: now,
            may_evict: plan.may_evict,
            ..Batch::default()
        };
        let result = check_no_load(self.state).and_then(|()| {
            if layout.shards()[plan.target as usize].is_removed {
                return Err(MoveFailure::TargetRemoved);
            }
            if bytes > self.state.slot_bytes_max()
                || !release_clients(self.state, &slots, self.sink)
            {
                return Err(MoveFailure::TooLarge);
            }
            self.within_budget(|state| take_batch(state, batch, bytes))
        });
        if let Err(failure) = result {
            change_plan(self.state, |plan| record_failure(plan, slots, failure));
        }
    }

    fn stage(&mut self, layout: &Layout, named: Batch, offset: u64, bytes: &[u8]) -> StepResult {
        let (source, is_target) =
            (named.source as usize, layout.local_index() == Some(named.target as usize));
        if layout.is_removed() {
            return Err(MoveFailure::TargetRemoved);
        }
        let mut batch = match incoming(layout, &named) {
            _ if !is_target || layout.others().all(|it| it != source) => {
                return Err(MoveFailure::TargetBusy);
            }
            Some(batch) if batch.phase() == BatchPhase::Staged => return Ok(()),
            Some(batch) => batch,
            None if layout.incoming().is_some() => return Err(MoveFailure::TargetBusy),
            None if layout.has_arrived(&named) => return Ok(()),
            None if named.number <= layout.last_batch_of(source)
                && !is_injected(Canary::BatchStagedAfterDiscard) =>
            {
                return Err(MoveFailure::BatchEnded);
            }
            None => Batch { received_at: self.state.stamp.time.0, ..named },
        };
        let stored = parts(self.state, Side::Incoming);
        let received: u64 = stored.iter().map(|part| part.len() as u64).sum();
        if offset < received && !is_injected(Canary::BatchPartStoredTwice) {
            return Ok(());
        }
        if offset > received
            || named.slots().any(|slot| layout.owner_of(slot) == layout.local_index())
        {
            return Err(MoveFailure::TargetBusy);
        }
        let is_last = received + bytes.len() as u64 >= batch.length;
        batch.set_phase(if is_last { BatchPhase::Staged } else { BatchPhase::Receiving });
        self.within_budget(|state| {
            state.budget().reserve(bytes.len() + if is_last { received as usize } else { 0 })?;
            change_layout(state, |layout| layout.incoming = Some(batch));
            if !is_last {
                put_part(state, Side::Incoming, received, bytes.to_vec());
                return Ok(());
            }
            let whole = stored.iter().map(|part| &part[..]).chain([bytes]).collect::<Vec<_>>();
            let whole = whole.concat();
            check_no_load(state)?;
            delete_batch(state, Side::Incoming);
            // The target had accepted a committed batch before it was recovered. The source cannot take
            // that batch back, so a refusal would leave its slots without an owner.
            let memory_bytes = match named.phase() {
                BatchPhase::Committed => batch.memory_bytes,
                _ => try_batch(state, &batch, &whole)?,
            };
            put_batch(state, Side::Incoming, whole, memory_bytes);
            Ok(())
        })?;
        if is_last && is_injected(Canary::BatchActivatedEarly) {
            self.activate(batch);
        }
        Ok(())
    }

    /// Replaces a stored batch with its keys. This cannot fail.
    fn load(&mut self, side: Side, batch: &Batch, purpose: LoadPurpose) {
        let Some(bytes) = parts(self.state, side).pop() else { return };
        // A rollback would keep the reservation, and the keys would need their memory twice.
        delete_batch(self.state, side);
        self.state.commit();
        let loaded = self.within_budget(|state| {
            state.budget().reserve(bytes.len())?;
            load_slots(state, &bytes, &batch.slots(), purpose)
        });
        if loaded.is_err() {
            self.memory.release_local_memory_for(self.state, batch.memory_bytes, self.sink);
            force_load(self.state, &bytes, &batch.slots(), purpose);
            self.state.commit();
        }
    }

    fn abort(&mut self, batch: Batch, failure: MoveFailure) {
        self.load(Side::Outgoing, &batch, LoadPurpose::Abort);
        set_phase(self.state, batch, BatchPhase::Aborted);
        change_plan(self.state, |plan| record_failure(plan, batch.slots(), failure));
    }

    fn activate(&mut self, batch: Batch) {
        self.load(Side::Incoming, &batch, LoadPurpose::Activate(time_shift(&batch)));
        self.state.raise_token_floor(0); // records what the batch has raised
        change_layout(self.state, |layout| {
            layout.transfer(&batch);
            layout.raise_batch_number(batch.source as usize, batch.number);
            (layout.incoming, layout.watch_revision_min) = (None, layout.sent_revision);
            if let Some(plan) = layout.plan.as_mut().filter(|plan| plan.is_running) {
                plan.forget(batch.slots());
            }
        });
        self.state.commit();
    }

    /// Makes the keys agree with the layout, into which those of all other shards have been merged.
    /// Those shards no longer accept this shard's earlier batches. If there are many keys to delete,
    /// the step must be repeated.
    fn repair(&mut self, revision: u64, open_number: u64) {
        self.state.raise_token_floor(revision);
        self.state.commit();
        let Some(layout) = &self.state.shard().cloned() else { return };
        match layout.incoming() {
            Some(batch) if batch.phase() == BatchPhase::Staged && layout.has_arrived(&batch) => {
                self.activate(batch);
            }
            Some(batch) if batch.number != open_number || layout.record().has_ended(&batch) => {
                delete_batch(self.state, Side::Incoming);
                change_layout(self.state, |layout| layout.incoming = None);
                self.state.commit();
            }
            _ => {}
        }
        let owned = layout.owned_slots();
        if let Some(batch) = layout.outgoing() {
            // A slot that has left and returned keeps its old keys, like all slots of this state.
            if batch.slots().any(|slot| owned.contains(slot)) {
                self.load(Side::Outgoing, &batch, LoadPurpose::Abort);
            }
            delete_batch(self.state, Side::Outgoing);
            change_layout(self.state, |layout| layout.outgoing = None);
            self.state.commit();
        }
        let mut foreign =
            SlotSet::all().difference(&owned).ranges().collect::<Vec<_>>().into_iter();
        let start = self.state.work().mark();
        if foreign.all(|slots| delete_slots(self.state, &slots, start, self.sink)) {
            let revision = next_revision(self.state);
            change_layout(self.state, |layout| {
                layout.set_state(ShardState::Serving);
                (layout.watch_revision_min, layout.sent_revision) = (revision, revision);
                stop_running_plan(layout, "the shard was recovered");
            });
            // Detached groups may have different definitions with the same version.
            if layout.local_index() == Some(CONFIGURATION_SHARD) {
                raise_version(self.state);
            }
        }
    }
}

fn take_lost_slots(state: &mut State, lost: u32, revision: u64) {
    state.raise_token_floor(revision);
    change_layout(state, |layout| {
        layout.take_slots_of(lost);
        layout.watch_revision_min = layout.sent_revision;
    });
}

/// Checks that the layout and the stored batches agree, as they must after every step.
fn assert_invariants(state: &State) {
    use BatchPhase::{Aborted, Committed, Frozen, Receiving, Staged};
    let Some(layout) = state.shard() else { return };
    let (local, part_count) = (layout.local_index(), |side| parts(state, side).len());
    let holds_keys = layout.outgoing().is_some_and(|batch| batch.phase() != Aborted);
    assert_eq!(part_count(Side::Outgoing), usize::from(holds_keys), "only an open batch has data");
    if let Some(batch) = layout.outgoing() {
        assert!(matches!(batch.phase(), Frozen | Committed | Aborted), "{batch:?} is outgoing");
        assert!(local == Some(batch.source as usize) && batch.source != batch.target);
        assert!(
            batch.number <= layout.last_batch_of(batch.source as usize),
            "numbers are not reused"
        );
        let is_owned = batch.slots().all(|slot| layout.owner_of(slot) == local);
        assert!(is_owned || !layout.is_serving(), "the source owns its slots until the batch ends");
    }
    let (phase, count) = (layout.incoming().map(|it| it.phase()), part_count(Side::Incoming));
    let has_its_parts =
        matches!((phase, count), (None, 0) | (Some(Receiving), 1..) | (Some(Staged), 1));
    assert!(has_its_parts, "an incoming batch in the phase {phase:?} has {count} parts");
    assert!(layout.incoming().is_none_or(|batch| local == Some(batch.target as usize)));
}

/// Returns the incoming batch, if it is the one that a step names.
fn incoming(layout: &Layout, named: &Batch) -> Option<Batch> {
    layout.incoming().filter(|it| (it.source, it.number) == (named.source, named.number))
}

fn set_phase(state: &mut State, mut batch: Batch, phase: BatchPhase) {
    batch.set_phase(phase);
    change_layout(state, |layout| layout.outgoing = Some(batch));
}

/// Returns what the target adds to the source's log times. The two can differ by hours. The target
/// has read its clock after the source, so no lock ends early.
fn time_shift(batch: &Batch) -> i64 {
    let shift = batch.received_at.wrapping_sub(batch.frozen_at) as i64;
    if is_injected(Canary::MoveKeepsTimes) { 0 } else { shift }
}

/// Returns a revision that is higher than that of any earlier `WATCH`, and no higher than that of a
/// later one.
fn next_revision(state: &mut State) -> u64 {
    state.raise_revision(state.revision.saturating_add(1));
    state.revision
}

/// Chooses the next batch of a plan. Returns its slots and the bytes of their keys, which are counted
/// only until they exceed [`SLOT_BYTES_MAX`].
fn next_slots(state: &State, layout: &Layout, plan: &MovePlan) -> Option<(Range<u16>, u64)> {
    let remaining = plan.wanted_slots().intersection(layout.served_slots());
    // A feed records this shard, so its stream leaves only when the shard has no other slots.
    let is_last = remaining == *layout.served_slots();
    let range = remaining.difference(&state.feed_slots()).ranges().next();
    let range = range.or_else(|| remaining.ranges().next().filter(|_| is_last))?;
    let (databases, end) = (used_databases(state), range.end.min(layout.epoch_of(range.start).1));
    let (mut slots, mut total) = (range.start..range.start, 0);
    for slot in (range.start..end).take(if plan.batch_bytes_max == 0 { 1 } else { BATCH_SLOTS_MAX })
    {
        let limit = if slots.is_empty() { SLOT_BYTES_MAX } else { plan.batch_bytes_max };
        let mut items = databases.iter().flat_map(|db| state.keyspace.items(*db, slot));
        match items
            .try_fold(total, |sum, item| Some(sum + item.used_bytes()).filter(|it| *it <= limit))
        {
            None if slots.is_empty() => return Some((slot..slot + 1, u64::MAX)),
            Some(sum) if sum <= limit => (slots.end, total) = (slot + 1, sum),
            _ => break,
        }
    }
    Some((slots, total))
}

/// Redirects the commands that are blocked on `slots`, and returns their pending jobs without counting
/// the delivery. Both belong to connections of this shard. Returns false if a job has no list to
/// return to.
fn release_clients(state: &mut State, slots: &Range<u16>, sink: &mut dyn Sink) -> bool {
    let waiters = state.waiters.iter().filter_map(|(number, waiter)| {
        // A command that blocked before the group became a shard can have keys in several slots.
        let argv: Vec<&[u8]> = waiter.argv.iter().map(|argument| &**argument).collect();
        let slot =
            resolve(&argv).ok()?.keys.extract(&argv).map(slot_of).find(|it| slots.contains(it));
        Some((number, slot.filter(|_| !is_injected(Canary::WaiterSurvivesMove))?))
    });
    for (number, slot) in waiters.collect::<Vec<_>>() {
        finish_waiter(state, number, Some(Outcome::NotServed(slot)), sink);
    }
    release_slots(state, slots, sink);
    if is_injected(Canary::JobsStayBehind) {
        return true;
    }
    for job in jobs_in(state, slots) {
        uncount_delivery(state, &job);
        return_and_report(state, &job, sink);
    }
    jobs_in(state, slots).is_empty()
}

/// Replaces the keys of a batch's slots with the batch. `key_bytes` is the size of those keys.
fn take_batch(state: &mut State, batch: Batch, key_bytes: u64) -> StepResult {
    let (start, before) = (state.work().mark(), state.charged_bytes());
    let (bytes, keys) = take_slots(state, &batch.slots())?;
    let instructions = state.work().instructions_since(start).max(1);
    let (length, memory_bytes) = (bytes.len() as u64, before.saturating_sub(state.charged_bytes()));
    let work_ms = instructions / (INSTRUCTIONS_PER_SECOND / 1000);
    put_batch(state, Side::Outgoing, bytes, memory_bytes);
    change_layout(state, |layout| {
        layout.outgoing = Some(Batch { length, keys, memory_bytes, work_ms, ..batch });
        layout.raise_batch_number(batch.source as usize, batch.number);
    });
    // Indexes can make a byte a hundred times as expensive.
    let affordable = key_bytes.saturating_mul(FREEZE_INSTRUCTIONS) / instructions;
    change_plan(state, |plan| {
        let next = affordable.min(2 * plan.batch_bytes_max.max(key_bytes));
        plan.batch_bytes_max =
            if keys > 0 { next } else { plan.batch_bytes_max }.clamp(1, BATCH_BYTES[1]);
    });
    Ok(())
}

/// Loads a whole batch and rolls that back. If its keys fit, returns the bytes of memory that they need.
fn try_batch(state: &mut State, batch: &Batch, bytes: &[u8]) -> Result<u64, MoveFailure> {
    let stored_bytes = |state: &State| {
        let omits_indexes = is_injected(Canary::IndexEntriesNotReserved);
        state.stored_bytes() - if omits_indexes { state.indexes.used_bytes() } else { 0 }
    };
    let (start, before, was_full) =
        (state.savepoint(), stored_bytes(state), state.is_full() || state.exceeds_slack());
    load_slots(state, bytes, &batch.slots(), LoadPurpose::Stage(time_shift(batch)))?;
    let memory_bytes = stored_bytes(state).saturating_sub(before);
    let exceeds_limit = state.memory_limit().is_some_and(|limit| state.used_bytes() > limit);
    // With eviction, the batch is admitted like a write, and the leader makes room afterwards.
    let is_too_much = if batch.may_evict && state.evicts() { was_full } else { exceeds_limit };
    if is_too_much && batch.keys > 0 && !is_injected(Canary::BatchMemoryUnchecked) {
        return Err(MoveFailure::TargetFull);
    }
    state.roll_back_to(start);
    Ok(memory_bytes)
}

/// Decides how a plan continues after the batch of `slots` has failed.
fn record_failure(plan: &mut MovePlan, slots: Range<u16>, failure: MoveFailure) {
    match failure {
        MoveFailure::TooLarge if slots.len() == 1 => plan.skip(slots),
        MoveFailure::TooLarge => plan.batch_bytes_max = 0,
        _ if failure.is_temporary() => {
            (plan.timeouts, plan.batch_bytes_max) = (plan.timeouts + 1, plan.batch_bytes_max / 2);
            if plan.timeouts >= TIMEOUTS_MAX {
                plan.stop(TOO_SLOW);
            }
        }
        _ => {
            plan.is_target_full = failure == MoveFailure::TargetFull;
            plan.stop(failure.text());
        }
    }
}

/// Ends the batches of `source` up to `number`, so that no late step can bring one back.
fn discard(state: &mut State, layout: &Layout, source: u32, number: u64) {
    let is_ended = |it: Batch| it.source == source && it.number <= number;
    // Until a repair has decided, the batch may be the only copy of keys that this shard had activated.
    if layout.incoming().is_some_and(is_ended) && layout.is_serving() {
        delete_batch(state, Side::Incoming);
        change_layout(state, |layout| layout.incoming = None);
    }
    change_layout(state, |layout| layout.raise_batch_number(source as usize, number));
}

/// Ends a batch on its source, after the target has activated or discarded it.
fn finish(state: &mut State, batch: Batch, sink: &mut dyn Sink) {
    delete_batch(state, Side::Outgoing);
    change_layout(state, |layout| layout.outgoing = None);
    if batch.phase() == BatchPhase::Committed {
        let revision = next_revision(state);
        change_layout(state, |layout| {
            layout.transfer(&batch);
            layout.sent_revision = revision;
            if let Some(plan) = &mut layout.plan {
                plan.moved_keys = plan.moved_keys.saturating_add(batch.keys);
                plan.moved_bytes = plan.moved_bytes.saturating_add(batch.memory_bytes);
                plan.timeouts = 0;
            }
        });
        end_subscriptions(state, &batch.slots(), sink);
    }
}

/// Ends the subscriptions to the shard channels of `slots`, and tells the clients as Redis does.
fn end_subscriptions(state: &mut State, slots: &Range<u16>, sink: &mut dyn Sink) {
    let ended = state.subscriptions.in_slots(slots);
    for (channel, subscriber) in ended {
        state.change_subscriptions(|all| all.remove(SubscriptionKind::Shard, &channel, subscriber));
        state.commit();
        if is_local_node(state, subscriber.node, sink) {
            let count = Reply::Int(state.subscriptions.counts_of(subscriber).shards as i64);
            let message = vec![Reply::bulk(b"sunsubscribe"), Reply::bulk(&channel), count];
            sink.message(subscriber, &Reply::Push(message));
        }
    }
}

/// Deletes everything in `slots`, which another shard serves. Returns false if the work since the mark
/// `start` has reached its limit first.
fn delete_slots(state: &mut State, slots: &Range<u16>, start: u64, sink: &mut dyn Sink) -> bool {
    state.commit();
    let feeds = all_feeds(state).filter(|feed| slots.contains(&slot_of(feed.key)));
    for (db, key) in feeds.map(|feed| (feed.db, feed.key.to_vec())).collect::<Vec<_>>() {
        delete_feed(state, db, &key);
        state.commit();
    }
    release_clients(state, slots, sink);
    end_subscriptions(state, slots, sink);
    for db in used_databases(state) {
        for slot in slots.clone() {
            let count = state.keyspace.items(db, slot).len();
            for position in (0..count).rev() {
                state.work().insert(1);
                state.remove(Location { db, slot, position });
                state.commit();
                if !state.work().is_below(start, DUE_WORK_MAX) {
                    return false;
                }
            }
        }
    }
    true
}
