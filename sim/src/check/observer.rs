//! Records the entries that each node applies, and checks immediately that all nodes have the same
//! entry and the same state at each index.
//!
//! Entries with skipped requests count only once the log has cancelled those requests. They then
//! replace what other processes have recorded, provided that none of those was serving clients.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use steadfast_core::entry::cancel::{Cancellations, cancelled_from};
use steadfast_core::entry::{EntryError, Op, decode_entry};
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;
use steadfast_replication::types::EarlierRuns;
use steadfast_server::ports::Observer;

use super::corruption::{Corruptions, fake_gateways};
use super::failover::LeaseChecker;
use super::final_state::{self, Items};
use super::shard::ShardObserver;
use super::start_values::StartValuesChecker;
use crate::base::Violation;
use crate::base::heap;
use crate::model::{ExecutedRequest, Model, MoveInputs};
use crate::trace::{Actor, EventKind, SharedTrace, record_event};

/// One log entry, as observed on the first node that applied it.
#[derive(Debug, Clone, Default)]
pub struct LogRecord {
    /// The term of the entry.
    pub term: u64,
    /// The payload of the entry.
    pub payload: Vec<u8>,
    /// The state digest after the entry.
    pub digest: u128,
    /// The state revision after the entry.
    pub revision: u64,
    /// When the entry was first applied.
    pub applied_at: Duration,
    /// What the model needs to follow a move of slots in this entry.
    pub moves: MoveInputs,
    /// The victims of this entry's eviction that the node has spared.
    pub spared: Vec<Vec<u8>>,
}

impl LogRecord {
    /// Replays the entry in `model`, and returns the requests that it completes.
    ///
    /// # Errors
    /// The entry cannot be decoded.
    pub fn apply_to(
        &self,
        model: &mut Model,
        index: u64,
    ) -> Result<Vec<ExecutedRequest>, EntryError> {
        model.set_move_inputs(self.moves.clone());
        model.set_spared_victims(self.spared.clone());
        model.apply(index, &self.payload, self.revision)
    }
}

/// Everything that the observers of one Raft group have recorded during a run.
#[derive(Debug, Default)]
pub struct Observations {
    /// The committed log.
    pub log: BTreeMap<u64, LogRecord>,
    /// The applied index and digest of each node since it last started.
    pub applied: BTreeMap<u64, (u64, u128)>,
    /// The current incarnation of each node.
    pub incarnations: BTreeMap<u64, u64>,
    /// When each (node, incarnation) was replaced by the node's next incarnation.
    pub restarted_at: BTreeMap<(u64, u64), Duration>,
    /// The violations found during the run, oldest first.
    pub violations: Vec<Violation>,
    /// The node and the time of each snapshot that a running node installed from a peer.
    pub installs: Vec<(u64, Duration)>,
    /// Set once all clients have finished. From then on, the nodes record their full state.
    pub closing: bool,
    /// The last applied index and the contents of each node.
    pub final_states: BTreeMap<u64, (u64, Items)>,
    /// The entries that a node applies differently from the others.
    pub corruptions: Corruptions,
    /// When each (node, incarnation) last applied an entry.
    pub alive_until: BTreeMap<(u64, u64), Duration>,
    /// The cancellations that a node has applied.
    pub cancellations: Cancellations,
    /// The highest index that a node has reached while it served clients.
    pub served_index: u64,
    /// Whether a node has evicted a key that the leader had not chosen.
    pub has_evicted_in_apply: bool,
    /// The number of pops without a report, after the last entry.
    pub unconfirmed_pops: u64,
    /// The nodes' leases.
    pub leases: LeaseChecker,
    /// The status that each node's latest process publishes.
    pub statuses: BTreeMap<u64, Weak<Status>>,
    /// The record of the slots and the definitions, if the group is a shard.
    pub shard: Option<ShardObserver>,
    /// Set if the operator varies the flags at restarts.
    pub start_values: Option<StartValuesChecker>,
}

impl Observations {
    /// Returns the highest index that any node has applied.
    pub fn highest_index(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Returns a node's current incarnation, or 0 if it has never started.
    pub fn incarnation_of(&self, node: u64) -> u64 {
        self.incarnations.get(&node).copied().unwrap_or(0)
    }

    /// Discards a node's incarnation and applied index after its disk was replaced.
    pub fn forget_node(&mut self, node: u64) {
        self.incarnations.remove(&node);
        self.applied.remove(&node);
    }

    /// Records a node's new incarnation, which must exceed all its earlier ones.
    fn opened(&mut self, node: u64, incarnation: u64) {
        let before = self.incarnations.insert(node, incarnation);
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.restarted_at.extend(before.map(|before| ((node, before), now)));
        if let Some(before) = before.filter(|before| *before >= incarnation) {
            let text = format!("n{node} started with incarnation {incarnation} after {before}");
            self.violations.push(Violation::new("incarnations", text));
        }
    }

    fn applied(&mut self, node: u64, index: u64, record: LogRecord, fakes: &[u64]) {
        self.alive_until.insert((node, self.incarnation_of(node)), record.applied_at);
        self.applied.insert(node, (index, record.digest));
        let Some(known) = self.log.get(&index) else {
            if index > self.highest_index() + 1 {
                let gap = format!(
                    "n{node} applied entry {index}, but no node applied the previous entry"
                );
                self.violations.push(Violation::new("one-log", gap));
            }
            self.log.insert(index, record);
            self.corruptions.record_first(index, fakes);
            return;
        };
        if (known.term, &known.payload) != (record.term, &record.payload) {
            let text = format!(
                "n{node} applied an entry of term {} ({} bytes) at index {index}, but an entry of \
                 term {} ({} bytes) was already applied at that index",
                record.term,
                record.payload.len(),
                known.term,
                known.payload.len()
            );
            self.violations.push(Violation::new("one-log", text));
        } else if known.revision != record.revision
            || known.digest != record.digest && self.corruptions.is_comparable(index, fakes)
        {
            let text = format!(
                "the state of n{node} at index {index} differs from that of the first node to \
                 apply it"
            );
            self.violations.push(Violation::new("equal-state", text));
        }
    }

    /// Records the entry at `index`, which cancels requests from the entry at `first` on.
    fn cancel(&mut self, first: u64, index: u64, payload: &[u8]) {
        if self.cancellations.last_index() >= index {
            return;
        }
        if self.served_index >= first {
            let text = format!(
                "entry {index} cancels requests of entry {first}, but a node has served clients from entry {}",
                self.served_index
            );
            self.violations.push(Violation::new("durability", text));
        }
        self.cancellations.append(index, payload);
        self.log.retain(|logged, _| *logged < first);
    }

    fn restored(&mut self, node: u64, index: u64, digest: u128, fakes: &[u64]) {
        // The first restore after a start loads the node's local snapshot.
        if self.applied.insert(node, (index, digest)).is_some() {
            self.installs.push((node, turmoil::sim_elapsed().unwrap_or_default()));
        }
        let text = match self.log.get(&index) {
            Some(known)
                if known.digest == digest || !self.corruptions.is_comparable(index, fakes) =>
            {
                return;
            }
            Some(_) => format!(
                "n{node} restored a snapshot that differs from the state at its index {index}"
            ),
            None => {
                format!("n{node} restored a snapshot at index {index}, which no node has applied")
            }
        };
        self.violations.push(Violation::new("equal-state", text));
    }
}

/// Observes one incarnation of one node.
pub struct NodeObserver {
    /// The node id.
    pub node: u64,
    /// The records shared by all observers.
    observations: Rc<RefCell<Observations>>,
    trace: SharedTrace,
    is_serving: Cell<bool>,
    /// The entries since the process began to skip requests that are not cancelled yet.
    skipped: RefCell<BTreeMap<u64, LogRecord>>,
    /// Whether the state includes cancelled requests. The node must replace it, or it never
    /// converges with the others.
    ran_cancelled: Cell<bool>,
    /// The memory limit after the last entry.
    memory_limit: Cell<u64>,
    /// See [`LogRecord::spared`].
    spared: RefCell<Vec<Vec<u8>>>,
}

impl NodeObserver {
    /// Creates the observer of a new process of `node`.
    pub fn new(node: u64, observations: &Rc<RefCell<Observations>>, trace: &SharedTrace) -> Self {
        Self {
            node,
            observations: Rc::clone(observations),
            trace: SharedTrace::clone(trace),
            is_serving: Cell::new(false),
            skipped: RefCell::default(),
            ran_cancelled: Cell::new(false),
            memory_limit: Cell::new(0),
            spared: RefCell::default(),
        }
    }

    fn record_entry(&self, index: u64, record: LogRecord, fakes: &[u64]) {
        let (mut observations, mut skipped) =
            (self.observations.borrow_mut(), self.skipped.borrow_mut());
        let first_op = decode_entry(&record.payload).ok().and_then(|(_, mut ops)| ops.next());
        let has_skip = matches!(first_op, Some(Ok(Op::Skip { .. })));
        if let Some(from) = cancelled_from(&record.payload) {
            self.ran_cancelled.set(self.ran_cancelled.get() || skipped.is_empty());
            observations.cancel(from.index, index, &record.payload);
            for (index, record) in std::mem::take(&mut *skipped) {
                observations.applied(self.node, index, record, fakes);
            }
        } else if (has_skip || !skipped.is_empty()) && !self.is_serving.get() {
            skipped.insert(index, record);
            return;
        } else if observations.cancellations.covering(index).is_some() {
            self.ran_cancelled.set(true);
        }
        if !self.ran_cancelled.get() {
            observations.applied(self.node, index, record, fakes);
        }
    }

    /// Records that clients can see the node's state, if it serves them.
    fn record_served(&self) {
        let mut observations = self.observations.borrow_mut();
        let applied = observations.applied.get(&self.node).filter(|_| self.is_serving.get());
        observations.served_index = observations.served_index.max(applied.map_or(0, |it| it.0));
    }

    /// Checks that a single small node does not lower the limit below the size of the data.
    fn check_capacity(&self, index: u64, machine: &StateMachine) {
        let limit = machine.memory_limit().unwrap_or(u64::MAX);
        let is_new = index > self.observations.borrow().highest_index();
        let before = self.memory_limit.replace(limit);
        if !is_new || !machine.is_limited_by_capacity() || limit >= before {
            return;
        }
        let mut observations = self.observations.borrow_mut();
        let is_small =
            |node: u64| (1..machine.stored_bytes()).contains(&machine.gateways().capacity_of(node));
        let status = observations.statuses.get(&self.node).and_then(Weak::upgrade);
        let members = status.map_or_else(Vec::new, |status| status.members());
        let large_voters = members.iter().filter(|it| it.is_voter && !is_small(it.id)).count();
        // Ordinary writes move the limit too, but only by the size of their metadata.
        if large_voters > members.len() / 2 && limit < before.min(machine.used_bytes()) / 10 * 9 {
            let text = format!(
                "entry {index} lowers the memory limit to {limit} bytes, although a majority can \
                 hold the {} bytes of data",
                machine.used_bytes()
            );
            observations.violations.push(Violation::new("capacity", text));
        }
    }

    /// Runs the checkers that need the state once for each entry.
    fn observe_once(&self, index: u64, machine: &StateMachine, record: &mut LogRecord) {
        let observations = &mut *self.observations.borrow_mut();
        let is_new = index > observations.highest_index();
        if is_new {
            observations.unconfirmed_pops = machine.memory_stats().unconfirmed_pops;
        }
        if let Some(shard) = observations.shard.as_mut().filter(|_| is_new) {
            observations.violations.extend(shard.observe(machine, record));
        }
        if let Some(checker) = observations.start_values.as_mut().filter(|_| is_new) {
            observations.violations.extend(checker.observe(machine));
        }
    }

    /// Records the node's contents once the run is ending.
    fn record_final_state(&self, machine: &StateMachine) {
        if self.observations.borrow().closing {
            let state = (machine.applied_index(), final_state::items(machine));
            self.observations.borrow_mut().final_states.insert(self.node, state);
        }
    }
}

impl Observer for NodeObserver {
    fn opened(&self, incarnation: u64) -> EarlierRuns {
        let _untracked = heap::untracked();
        self.observations.borrow_mut().opened(self.node, incarnation);
        record_event(&self.trace, Actor::Node(self.node), EventKind::Opened { incarnation });
        EarlierRuns::default()
    }

    fn serving(&self) {
        self.is_serving.set(true);
        self.record_served();
    }

    fn driver_starting(&self, status: &Arc<Status>) {
        let _untracked = heap::untracked();
        self.observations.borrow_mut().statuses.insert(self.node, Arc::downgrade(status));
    }

    fn incarnation_raised(&self, incarnation: u64) {
        self.opened(incarnation);
    }

    fn payload_to_apply<'p>(&self, index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        let _untracked = heap::untracked();
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let altered =
            self.observations.borrow_mut().corruptions.alter(self.node, index, payload, now);
        altered.map_or(Cow::Borrowed(payload), Cow::Owned)
    }

    fn victim_spared(&self, key: &[u8]) {
        let _untracked = heap::untracked();
        self.spared.borrow_mut().push(key.to_vec());
    }

    fn applied(&self, index: u64, term: u64, payload: &[u8], machine: &StateMachine) {
        let _untracked = heap::untracked();
        self.check_capacity(index, machine);
        self.observations.borrow_mut().has_evicted_in_apply |=
            machine.statistics().evicted_keys_fallback > 0;
        let digest = machine.digest();
        let mut record = LogRecord {
            term,
            payload: payload.to_vec(),
            digest,
            revision: machine.revision(),
            applied_at: turmoil::sim_elapsed().unwrap_or_default(),
            moves: MoveInputs::default(),
            spared: self.spared.take(),
        };
        self.observe_once(index, machine, &mut record);
        self.record_entry(index, record, &fake_gateways(machine));
        self.record_served();
        self.record_final_state(machine);
        let event_kind = EventKind::Applied { index, term, bytes: payload.len(), digest };
        record_event(&self.trace, Actor::Node(self.node), event_kind);
    }

    fn restored(&self, machine: &StateMachine) {
        let _untracked = heap::untracked();
        let (index, digest) = (machine.applied_index(), machine.digest());
        let (fakes, now) = (fake_gateways(machine), turmoil::sim_elapsed().unwrap_or_default());
        self.skipped.take();
        self.ran_cancelled.set(self.observations.borrow().cancellations.covering(index).is_some());
        if !self.ran_cancelled.get() {
            self.observations.borrow_mut().restored(self.node, index, digest, &fakes);
        }
        self.record_served();
        self.observations.borrow_mut().corruptions.record_restore(self.node, index, &fakes, now);
        self.record_final_state(machine);
        record_event(&self.trace, Actor::Node(self.node), EventKind::Restored { index, digest });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(payload: &[u8], digest: u128) -> LogRecord {
        LogRecord { term: 1, payload: payload.to_vec(), digest, ..LogRecord::default() }
    }

    #[test]
    fn diverging_logs_and_states_are_detected() {
        let check = |index, record| {
            let mut observations = Observations::default();
            observations.applied(1, 1, self::record(b"a", 1), &[]);
            observations.applied(2, index, record, &[]);
            observations.violations.first().map(|violation| violation.check)
        };
        assert_eq!(check(1, record(b"a", 1)), None);
        assert_eq!(check(1, record(b"b", 1)), Some("one-log"));
        assert_eq!(check(1, record(b"a", 2)), Some("equal-state"));
        assert_eq!(check(2, record(b"b", 2)), None);
        assert_eq!(check(3, record(b"b", 2)), Some("one-log"));
    }

    /// An incarnation that does not increase is a violation, and so is a snapshot of a state that
    /// no node had.
    #[test]
    fn invalid_incarnations_and_snapshots_are_detected() {
        let opened = |incarnations: &[u64]| {
            let mut observations = Observations::default();
            incarnations.iter().for_each(|incarnation| observations.opened(1, *incarnation));
            observations.violations.first().map(|violation| violation.check)
        };
        assert_eq!(opened(&[3, 4, 9]), None);
        assert_eq!(opened(&[3, 3]), Some("incarnations"));
        assert_eq!(opened(&[3, 2]), Some("incarnations"));
        let restored = |index, digest| {
            let mut observations = Observations::default();
            observations.applied(1, 1, record(b"a", 1), &[]);
            observations.restored(2, index, digest, &[]);
            observations.violations.first().map(|violation| violation.check)
        };
        assert_eq!(restored(1, 1), None);
        assert_eq!(restored(1, 2), Some("equal-state"));
        assert_eq!(restored(2, 1), Some("equal-state"));
    }
}
