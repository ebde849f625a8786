//! The model of moves of slots. It follows the steps in the log, and hands its own keys, `ONCE`
//! sessions and delivery counts to the model of the target. It never decodes a server's batch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::{self, RequestBody};
use steadfast_core::shard::steps::{Abort, MoveStep};
use steadfast_core::shard::{Batch, BatchPhase, SlotSet};

use super::once::{Sessions, erase_replies};
use super::reliable_queues::Deliveries;
use super::shard::slots_of;
use super::{ExecutedRequest, Item, Model, fields};
use crate::history::Request;
use crate::history::value::Argv;

/// What the model needs for one entry, and cannot derive from the log of its own shard.
#[derive(Debug, Clone, Default)]
pub struct MoveInputs {
    /// The server's outgoing batch after the entry. The server chooses the slots of a batch.
    pub outgoing: Option<Batch>,
    /// The batch that the server had staged before the entry, if its source has committed it.
    pub incoming: Option<(Batch, Arc<BatchData>)>,
    /// The digest of the ACL users before the entry, and after it.
    pub users_digests: [u128; 2],
}

/// What the model has removed from the source of a batch.
#[derive(Debug)]
pub struct BatchData {
    frozen_at: u64,
    users_digest: u128,
    items: BTreeMap<Vec<u8>, Item>,
    sessions: Sessions,
    deliveries: Deliveries,
}

impl BatchData {
    /// Returns the total length of the values.
    pub fn value_bytes(&self) -> u64 {
        self.items.values().map(|item| item.value.len() as u64).sum()
    }
}

/// The slots of a shard, and its part in moves.
#[derive(Debug, Clone, Default)]
pub(super) struct Moves {
    pub(super) inputs: MoveInputs,
    /// The served slots at each index where they changed.
    served: BTreeMap<u64, SlotSet>,
    outgoing: Option<(Batch, Arc<BatchData>)>,
    /// The number of the last outgoing batch.
    last_number: u64,
    /// The index at which slots have last left the shard.
    sent_at: u64,
    /// The value of `sent_at` at each index where slots have arrived.
    arrivals: BTreeMap<u64, u64>,
}

impl Moves {
    /// Sets the slots with which the shard joins its deployment. Later calls have no effect.
    pub(super) fn join(&mut self, index: u64, slots: SlotSet) {
        if self.served.is_empty() {
            self.served.insert(index, slots);
        }
    }

    /// Returns whether the shard has slots that may still return to it.
    fn is_frozen(&self) -> bool {
        self.outgoing.as_ref().is_some_and(|(batch, _)| batch.phase() != BatchPhase::Aborted)
    }

    /// Records that the entry may have changed the users.
    pub(super) fn change_users(&mut self) {
        self.inputs.users_digests[0] = self.inputs.users_digests[1];
    }

    fn set_served(&mut self, index: u64, slots: Range<u16>, is_served: bool) {
        let mut served = self.served.values().next_back().cloned().unwrap_or_default();
        served.set(slots, is_served);
        self.served.insert(index, served);
    }
}

/// Returns the slot of a key, or of the hash that a field belongs to.
pub fn slot_of_item(name: &[u8]) -> u16 {
    slot_of(fields::key_of_item(name))
}

impl Model {
    /// Supplies the inputs for the next entry.
    pub fn set_move_inputs(&mut self, inputs: MoveInputs) {
        self.moves.inputs = inputs;
    }

    /// Returns the batch that the shard is sending.
    pub fn outgoing_batch(&self) -> Option<&(Batch, Arc<BatchData>)> {
        self.moves.outgoing.as_ref()
    }

    /// Returns the slots that the shard serves after `index`, once it has joined a deployment.
    pub fn served_at(&self, index: u64) -> Option<&SlotSet> {
        self.moves.served.range(..=index).next_back().map(|(_, slots)| slots)
    }

    /// Returns whether `slot` is served after `index`. `check/shard` checks the time before a shard
    /// has joined a deployment.
    pub fn serves(&self, slot: u16, index: u64) -> bool {
        self.served_at(index).is_none_or(|slots| slots.contains(slot))
    }

    /// Returns the indexes in `from + 1..=to` at which the served slots changed.
    pub fn slot_changes(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let later = self.moves.served.range(from + 1..).map(|(index, _)| *index);
        later.take_while(move |index| *index <= to)
    }

    /// Returns whether slots have left the shard after the index `from`, and others have then
    /// arrived by the index `to`. The shard cannot tell whether a missing key has existed meanwhile.
    pub fn may_have_returned(&self, from: u64, to: u64) -> bool {
        self.moves.arrivals.range(..=to).next_back().is_some_and(|(_, sent_at)| *sent_at > from)
    }

    /// Returns whether a shard must refuse a request because of its slots. The gateway checks only
    /// the individual commands, and a slot can begin to move after that.
    pub(super) fn is_refused(&self, request: &entry::Request<'_>, calls: &[Argv]) -> bool {
        if self.shard.name.is_none() {
            return false;
        }
        let is_plain = request.once.is_none() && matches!(request.body, RequestBody::Command(_));
        match calls {
            [call] if is_plain && self.is_suspended_script(call) => false,
            [call] if call[0] == b"FLUSHALL" => self.moves.is_frozen(),
            _ => {
                let slots = slots_of(&request.body, calls);
                slots.len() > 1 || slots.iter().any(|slot| !self.serves(*slot, u64::MAX))
            }
        }
    }

    /// Executes a step. `Stage` and `Discard` have no effect that clients can see.
    pub(super) fn move_step(&mut self, step: &MoveStep, executed: &mut Vec<ExecutedRequest>) {
        match (step, self.moves.outgoing.clone()) {
            (MoveStep::Freeze(()), None) => {
                let is_new = |batch: &Batch| batch.number > self.moves.last_number;
                if let Some(batch) = self.moves.inputs.outgoing.filter(is_new) {
                    self.freeze(batch, executed);
                }
            }
            (
                MoveStep::Commit(number) | MoveStep::Abort(Abort { number, .. }),
                Some((mut batch, data)),
            ) if batch.number == *number && batch.phase() == BatchPhase::Frozen => {
                if matches!(step, MoveStep::Commit(_)) && self.stamp <= batch.deadline() {
                    batch.set_phase(BatchPhase::Committed);
                } else {
                    batch.set_phase(BatchPhase::Aborted);
                    self.load(batch.slots(), &data, 0);
                }
                self.moves.outgoing = Some((batch, data));
            }
            (MoveStep::Finish(number), Some((batch, _)))
                if batch.number == *number && batch.phase() != BatchPhase::Frozen =>
            {
                if batch.phase() == BatchPhase::Committed {
                    self.moves.sent_at = self.position.0;
                }
                self.moves.outgoing = None;
            }
            (MoveStep::Activate(named), _) => self.activate(named),
            _ => {}
        }
    }

    fn freeze(&mut self, mut batch: Batch, executed: &mut Vec<ExecutedRequest>) {
        let slots = batch.slots();
        let first = executed.len();
        self.remove_waiters(executed, |request| {
            Request::Transaction(request.calls.clone()).slots().iter().any(|it| slots.contains(it))
        });
        executed[first..].iter_mut().for_each(|request| request.is_refused = true);
        self.release_pops(&slots);
        let deliveries = self.take_jobs(&slots);
        let mut items = self.items.clone();
        items.retain(|name, _| slots.contains(&slot_of_item(name)));
        items.keys().for_each(|name| self.put(name, None));
        self.serve(executed);
        let sessions = self.copy_sessions(&slots);
        let users_digest = self.moves.inputs.users_digests[0];
        let data = BatchData { frozen_at: self.stamp, users_digest, items, sessions, deliveries };
        batch.set_phase(BatchPhase::Frozen);
        self.moves.set_served(self.position.0, slots, false);
        (self.moves.last_number, self.moves.outgoing) = (batch.number, Some((batch, data.into())));
    }

    fn activate(&mut self, named: &Batch) {
        let is_named =
            |(it, _): &mut (Batch, _)| (it.source, it.number) == (named.source, named.number);
        let Some((batch, data)) = self.moves.inputs.incoming.take_if(is_named) else { return };
        self.load(batch.slots(), &data, batch.received_at as i64 - data.frozen_at as i64);
        let mut sessions = data.sessions.clone();
        if data.users_digest != self.moves.inputs.users_digests[0] {
            erase_replies(&mut sessions); // a user may have lost a permission meanwhile
        }
        self.merge_sessions(&sessions, &batch.slots());
        self.moves.arrivals.insert(self.position.0, self.moves.sent_at);
    }

    /// Serves `slots` with the keys of a batch, whose deadlines move by `shift_ms`.
    fn load(&mut self, slots: Range<u16>, data: &BatchData, shift_ms: i64) {
        for (name, item) in &data.items {
            let deadline = item.deadline.map(|it| it.saturating_add_signed(shift_ms));
            self.write(name, item.value.clone(), deadline);
        }
        self.queues.add_deliveries(&data.deliveries);
        self.expire_keys();
        self.moves.set_served(self.position.0, slots, true);
    }
}
