//! What the leader of a shard does about slots: it proposes the steps of a move
//! (`core/src/machine/shard/moves.rs`), repairs the layout after a recovery, and learns where the
//! slots of other shards have moved.
//!
//! The next step depends only on the applied layout, so a new leader continues where the last one
//! has stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::Outcome;
use steadfast_core::machine::control::Control;
use steadfast_core::shard::steps::MoveFailure::{self, TimedOut};
use steadfast_core::shard::steps::{
    Abort, Discard, MoveStep, Repair, Stage, StepMessage, TakeSlots,
};
use steadfast_core::shard::{
    Batch, BatchPhase, CONFIGURATION_SHARD, Layout, REVISION_MARGIN, SlotSet,
};
use steadfast_replication::types::Role;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{NO_DEADLINE, RETRY_PAUSE, ShardNode, UPDATE_RETRY_PAUSE};
use crate::shard::{Receiver, Request, Response};

/// The most bytes of a batch in one step.
const PART_BYTES: usize = 1 << 20;
/// A batch that may take longer than this many milliseconds is not tried again if it is late.
const REPEATED_MS_MAX: u64 = 5000;
/// The longest pause between two batches.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause after a refusal that only an operator can end.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);
/// How long a request for a layout may take. Meanwhile, this shard learns nothing from the others.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the source waits for the other shards to learn of a move. It is short, because the
/// requests for the batch wait too, and its subscribers miss the messages that the target accepts.
const NEW_OWNER_WAIT_MAX: Duration = Duration::from_millis(500);
const NEW_OWNER_POLL_PAUSE: Duration = Duration::from_millis(10);

/// What a leader must do next.
enum Work {
    Repair,
    /// Take the slots of the lost shard at this position.
    TakeSlots(usize),
    Freeze,
    /// Continue with the outgoing batch.
    Send(Batch),
}

/// Returns the result of a step that a shard has proposed.
pub(super) const fn step_result(outcome: &Outcome<'_>) -> Result<(), MoveFailure> {
    match outcome {
        Outcome::StepFailed(failure) => Err(*failure),
        // A step gets an error reply only if there is no memory to put its parts together.
        Outcome::Reply(Reply::Error(_)) => Err(MoveFailure::TargetFull),
        Outcome::Reply(_) => Ok(()),
        Outcome::TooLate | Outcome::SessionExpired | Outcome::NotServed(_) => Err(TimedOut),
    }
}

/// Returns a revision above all fencing tokens of a lost group, given the highest one of the others.
pub(super) fn above_lost_tokens(revision: u64) -> u64 {
    revision.saturating_add(if is_injected(Canary::LostTokensIgnored) {
        0
    } else {
        REVISION_MARGIN
    })
}

impl ShardNode {
    /// While this node leads, runs the moves and the repairs of its shard.
    pub(super) async fn move_slots(self) {
        let mut frozen_at = Instant::now();
        loop {
            let result = match self.links.wait_for(|| self.next_work()).await {
                Work::Repair => self.repair().await,
                Work::TakeSlots(lost) => self.take_slots(lost).await,
                Work::Freeze => {
                    frozen_at = Instant::now();
                    self.log(MoveStep::Freeze(()).into()).await
                }
                Work::Send(batch) if batch.phase() == BatchPhase::Frozen => {
                    self.decide(batch).await
                }
                Work::Send(batch) => {
                    let result = self.finish(batch).await;
                    // Scans, flushes and searches need a time in which no batch is on its way.
                    sleep(frozen_at.elapsed().min(PAUSE_MAX)).await;
                    result
                }
            };
            if result.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn is_leader(&self) -> bool {
        let replica = &self.event_loop.borrow().replica;
        replica.status().role() == Role::Leader && replica.is_registered()
    }

    fn next_work(&self) -> Option<Work> {
        self.is_leader().then_some(())?;
        self.with_layout(|layout| {
            if !layout.is_serving() {
                return (!layout.is_detached()).then_some(Work::Repair);
            }
            if let Some(batch) = layout.outgoing() {
                return Some(Work::Send(batch));
            }
            if layout.local_index() == Some(CONFIGURATION_SHARD)
                && let Some(lost) = layout.lost_owner()
            {
                return Some(Work::TakeSlots(lost));
            }
            let target = layout.plan().filter(|plan| plan.is_running)?.target as usize;
            // Slots must not pause for a target that is down, or get older users and settings.
            let (shard, version) = (&layout.shards()[target], Some(layout.version()));
            let view = self.links.view(target, shard);
            let is_ready = view.status.is_available && view.version >= version;
            (is_ready || shard.is_removed || layout.is_removed()).then_some(Work::Freeze)
        })
    }

    /// Logs a request in this shard. The caller retries after any failure.
    pub(super) async fn log(&self, control: Control) -> Result<(), MoveFailure> {
        step_result(&self.propose_control(&control, NO_DEADLINE).await.ok_or(TimedOut)?)
    }

    /// Logs a step in another shard.
    async fn log_in(&self, shard: usize, step: MoveStep) -> Result<Response, MoveFailure> {
        let response = self.links.request(shard, Request::MoveStep(step.into())).await;
        let response = response.or(Err(TimedOut))?;
        response.step_result().map(|()| response)
    }

    /// Sends the batch to its target, and commits it if the target accepts it in time.
    async fn decide(&self, batch: Batch) -> Result<(), MoveFailure> {
        let now = self.log_time().0;
        let staged = timeout(Duration::from_millis(batch.deadline().saturating_sub(now)), async {
            loop {
                match self.stage(batch).await {
                    Err(failure) if failure.is_temporary() => sleep(RETRY_PAUSE).await,
                    outcome => return outcome,
                }
            }
        });
        let number = batch.number;
        // Another attempt with a large slot would stall both shards for as long again.
        let is_large = batch.deadline() - batch.frozen_at > REPEATED_MS_MAX;
        match staged.await.unwrap_or(Err(if is_large { MoveFailure::TooLarge } else { TimedOut })) {
            Ok(()) => self.log(MoveStep::Commit(number).into()).await,
            Err(failure) => {
                let slots = SlotSet::from_iter([batch.slots()]);
                tracing::warn!("slots {slots} stay in this shard for now: {}", failure.text());
                self.log(MoveStep::Abort(Abort { number, failure: failure.into() }).into()).await
            }
        }
    }

    async fn stage(&self, batch: Batch) -> Result<(), MoveFailure> {
        for offset in (0..batch.length as usize).step_by(PART_BYTES) {
            let part = {
                let node = self.event_loop.borrow();
                let current = node.machine().shard().and_then(Layout::outgoing);
                let bytes = node.machine().outgoing_batch();
                let bytes = bytes.filter(|_| current.is_some_and(|it| it.number == batch.number));
                let rest = bytes.as_ref().and_then(|bytes| bytes.get(offset..)).ok_or(TimedOut)?;
                Bytes::copy_from_slice(&rest[..rest.len().min(PART_BYTES)])
            };
            let step = MoveStep::Stage(Stage { batch, offset: offset as u64, bytes: part });
            self.log_in(batch.target as usize, step).await?;
        }
        Ok(())
    }

    /// Sends a committed batch to a target that has lost it in a recovery.
    async fn stage_again(&self, batch: Batch) -> Result<(), MoveFailure> {
        let result = self.stage(batch).await;
        if let Some(failure) = result.err().filter(|it| !it.is_temporary()) {
            let (slots, reason) = (SlotSet::from_iter([batch.slots()]), failure.text());
            tracing::warn!("no shard serves slots {slots} until their target takes them: {reason}");
            sleep(REFUSAL_PAUSE).await;
        }
        result
    }

    /// Tells the target the decision about a batch, and then ends the batch.
    async fn finish(&self, batch: Batch) -> Result<(), MoveFailure> {
        let target = batch.target as usize;
        if self.with_layout(|it| Some(it.shards()[target].is_removed)) == Some(true) {
            // A shard leaves only when it has activated or discarded its last batch. If it was lost
            // instead, the configuration shard takes its slots.
        } else if batch.phase() == BatchPhase::Committed {
            let activated = self.log_in(target, MoveStep::Activate(batch)).await;
            if matches!(activated, Err(MoveFailure::UnknownBatch)) {
                self.stage_again(batch).await?;
            } else if activated.is_err() && is_injected(Canary::BatchAbortedAfterCommit) {
                let abort = Abort { number: batch.number, failure: TimedOut.into() };
                self.log(MoveStep::Abort(abort).into()).await?;
            }
            activated?;
            self.wait_for_other_shards(batch).await;
        } else {
            let step = MoveStep::Discard(Discard { source: batch.source, number: batch.number });
            self.log_in(target, step).await?;
        }
        self.log(MoveStep::Finish(batch.number).into()).await
    }

    /// If the end of `batch` ends subscriptions, waits until one node of each available shard knows the
    /// new owner. After `sunsubscribe`, ioredis reads the slots once from any node, and subscribes again
    /// only if they have changed.
    async fn wait_for_other_shards(&self, batch: Batch) {
        if self.event_loop.borrow().machine().subscriptions().in_slots(&batch.slots()).is_empty() {
            return;
        }
        let Some(layout) = self.with_layout(|it| Some(it.clone())) else { return };
        let deadline = Instant::now() + NEW_OWNER_WAIT_MAX;
        for shard in layout.others().filter(|at| *at != batch.target as usize) {
            let recorded = &layout.shards()[shard];
            let is_known = timeout_at(deadline, async {
                while self.links.view(shard, recorded).status.is_available
                    && !self.fetch_layout(shard).await.is_some_and(|it| it.has_arrived(&batch))
                {
                    sleep(NEW_OWNER_POLL_PAUSE).await;
                }
            });
            if is_known.await.is_err() {
                let (slots, name) = (SlotSet::from_iter([batch.slots()]), &recorded.name);
                return tracing::warn!(
                    "slots {slots} have moved, but shard {name} does not know their new owner yet. \
                     Check its health and its link to the target. Clients of SSUBSCRIBE may have to \
                     subscribe again"
                );
            }
        }
    }

    /// Ends this shard's batches in every other shard, merges their layouts, and then serves again.
    async fn repair(&self) -> Result<(), MoveFailure> {
        let (mut confirmed, mut revision) = (BTreeMap::new(), self.revision_max());
        let mut version = 0;
        let local = self.with_layout(Layout::local_index).ok_or(TimedOut)?;
        // A merge can add shards.
        while let Some(shard) =
            self.with_layout(|it| it.others().find(|at| !confirmed.contains_key(at)))
        {
            // If another leader has finished the repair, no batch that it has begun may be ended. Such
            // a batch has a higher number than the time of any entry that this node has applied.
            let time = self.event_loop.borrow().machine().last_stamp().time.0.saturating_sub(1);
            let seen = self.fetch_layout(shard).await.ok_or(TimedOut)?;
            self.log(Control::MergeLayout(seen.encode().into())).await?;
            self.with_layout(|layout| (!layout.is_serving()).then_some(())).ok_or(TimedOut)?;
            let discard =
                Discard { source: local as u32, number: seen.last_batch_of(local).max(time) };
            let response = self.log_in(shard, MoveStep::Discard(discard)).await?;
            let layout = Layout::decode(&response.bytes).ok_or(TimedOut)?;
            self.log(Control::MergeLayout(response.bytes)).await?;
            confirmed.insert(shard, layout.outgoing().map_or(0, |batch| batch.number));
            (revision, version) =
                (revision.max(response.revision_max), version.max(layout.version()));
        }
        // The shard must not serve with users that the others have revoked.
        let has_definitions = self.links.wait_for(|| (self.version() >= version).then_some(()));
        timeout(UPDATE_RETRY_PAUSE, has_definitions).await.or(Err(TimedOut))?;
        let source = self.with_layout(|layout| Some(layout.incoming()?.source as usize));
        let open = source.and_then(|source| confirmed.get(&source)).copied().unwrap_or(0);
        let revision = above_lost_tokens(revision);
        while self.with_layout(|layout| Some(layout.is_serving())) == Some(false) {
            self.log(MoveStep::Repair(Repair { revision, open_number: open }).into()).await?;
        }
        let slots = self.with_layout(|layout| Some(layout.owned_slots())).unwrap_or_default();
        tracing::info!("all shards have confirmed the slots of this recovered shard: {slots}");
        Ok(())
    }

    /// Serves the slots of a shard that was given up, once no other shard can get them from it.
    async fn take_slots(&self, lost: usize) -> Result<(), MoveFailure> {
        let mut revision = self.revision_max();
        for shard in
            self.with_layout(|it| Some(it.others().collect::<Vec<_>>())).unwrap_or_default()
        {
            let response =
                self.links.request(shard, Request::Layout(())).await.or(Err(TimedOut))?;
            let knows_loss = |it: &Layout| it.shards().get(lost).is_some_and(|it| it.is_lost);
            let layout = Layout::decode(&response.bytes).filter(knows_loss).ok_or(TimedOut)?;
            // A repair could still activate a batch of the lost shard.
            layout.check_serving().or(Err(TimedOut))?;
            self.log(Control::MergeLayout(response.bytes)).await?;
            revision = revision.max(response.revision_max);
        }
        let revision = above_lost_tokens(revision);
        self.log(MoveStep::TakeSlots(TakeSlots { lost: lost as u32, revision }).into()).await
    }

    /// Logs what only `other` knows. Returns false if that is nothing. A failure leaves the layouts
    /// different, so the merge is tried again.
    pub(super) async fn merge_if_new(&self, other: &Layout) -> bool {
        let is_new = |layout: &Layout| layout.merge(0, other).ok().filter(|it| it != layout);
        let is_new = self.with_layout(is_new).is_some();
        if is_new {
            let _ = self.log(Control::MergeLayout(other.encode().into())).await;
        }
        is_new
    }

    pub(super) async fn fetch_layout(&self, shard: usize) -> Option<Layout> {
        let response = timeout(FETCH_TIMEOUT, self.links.request(shard, Request::Layout(())));
        Layout::decode(&response.await.ok()?.ok()?.bytes)
    }

    /// While this node leads, logs what other shards know about shards and slots.
    pub(super) async fn follow_layouts(self) {
        // For each shard, the digests of its map and of this shard's when they were last compared.
        let mut compared = BTreeMap::new();
        loop {
            let find = |layout: &Layout| {
                let (own, mut others) = (layout.map_digest(), layout.others());
                others.find(|at| {
                    let is_new = |it: u64| it != own && compared.get(at) != Some(&(it, own));
                    self.links.map_digest_of(*at).is_some_and(is_new)
                })
            };
            let shard =
                self.links.wait_for(|| self.is_leader().then(|| self.with_layout(find))?).await;
            let Some(other) = self.fetch_layout(shard).await else {
                sleep(UPDATE_RETRY_PAUSE).await;
                continue;
            };
            let own = self.with_layout(|layout| Some(layout.map_digest())).unwrap_or(0);
            if !self.merge_if_new(&other).await {
                compared.insert(shard, (other.map_digest(), own));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns false for the first part of a batch that this shard could not put together and decode.
    /// Keys would be evicted for its parts, and the batch would then be refused.
    pub(super) fn has_room_for(&self, message: &StepMessage) -> bool {
        let node = self.event_loop.borrow();
        let machine = node.machine();
        let batch = match message.step {
            Some(MoveStep::Stage(Stage { batch, offset: 0, .. })) => Some(batch),
            _ => None,
        };
        let is_new = machine.shard().is_some_and(|layout| layout.incoming().is_none());
        batch.filter(|_| is_new).is_none_or(|it| it.memory_bytes <= machine.slot_bytes_max())
    }

    /// Returns the answer to a request for the layout, or to a step with this result.
    pub(super) fn layout_response(&self, result: Result<(), MoveFailure>) -> Option<Response> {
        let node = self.event_loop.borrow();
        let mut response = Response::from_step(result);
        response.bytes = node.machine().shard()?.encode().into();
        response.revision_max = node.machine().revision_max();
        Some(response)
    }
}
