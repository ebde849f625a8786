//! The part of the world that each Raft group has for itself. A run without shards has one group.
//!
//! The checkers of a group get only its faults, its log and the requests to its nodes. They
//! therefore also show that the faults of one shard do not disturb the others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};

use super::service::ServiceMonitor;
use crate::base::Violation;
use crate::check::observer::{LogRecord, Observations};
use crate::check::persistence::PersistenceChecker;
use crate::check::shard;
use crate::check::stability::Leadership;
use crate::check::wall_time::ClockHistory;
use crate::client::Recorder;
use crate::history::{History, Operation, SubscriptionRecord};
use crate::plan::Plan;

/// One Raft group during a run.
pub(super) struct Group {
    number: usize,
    /// The plan with only this group's clocks and faults.
    pub(super) plan: Plan,
    /// The ids of the nodes.
    pub(super) ids: RangeInclusive<u64>,
    pub(super) observations: Rc<RefCell<Observations>>,
    pub(super) persistence: Arc<Mutex<PersistenceChecker>>,
    pub(super) clock_history: ClockHistory,
    pub(super) service: ServiceMonitor,
}

impl Group {
    pub(super) fn new(whole: &Plan, number: usize, recorder: &Recorder) -> Self {
        let (plan, ids) = (whole.of_shard(number), recorder.layout.nodes(number));
        Self {
            number,
            observations: Rc::clone(&recorder.observations[number]),
            persistence: Arc::default(),
            clock_history: ClockHistory::new(&plan),
            service: ServiceMonitor::new(
                &plan,
                &ids,
                recorder.layout.added_shards().contains(&number),
            ),
            plan,
            ids,
        }
    }

    /// Returns the positions of the group's nodes in `World::nodes`.
    pub(super) fn indexes(&self) -> Range<usize> {
        *self.ids.start() as usize - 1..*self.ids.end() as usize
    }

    pub(super) fn persistence(&self) -> MutexGuard<'_, PersistenceChecker> {
        self.persistence.lock().expect("the mutex is not poisoned")
    }

    /// Returns the index of the most recent leader.
    pub(super) fn leader(&self) -> Option<usize> {
        self.persistence().leaders.last().map(|(_, id)| *id as usize - 1)
    }

    /// Adds the number of the shard to violations, because each shard has its own log indexes.
    pub(super) fn label(&self, found: impl IntoIterator<Item = Violation>) -> Vec<Violation> {
        let mut found: Vec<Violation> = found.into_iter().collect();
        for violation in found.iter_mut().filter(|_| self.plan.is_sharded()) {
            violation.text.insert_str(0, &format!("shard {}: ", self.number));
        }
        found
    }

    /// Returns the record of a run that has ended. `history` has the requests to all groups.
    pub(super) fn finish(self, history: &History, recorder: &Recorder) -> FinishedGroup {
        // The log of the shard that has accepted a definition or a search does not explain its reply.
        let is_own = |operation: &&Operation| {
            self.ids.contains(&operation.connection.node)
                && !(self.plan.is_sharded() && operation.request.needs_all_shards())
        };
        let History { operations, subscriptions } = history;
        let log = std::mem::take(&mut self.observations.borrow_mut().log);
        let leaders = self.persistence().leader_history();
        FinishedGroup {
            operations: operations.iter().filter(is_own).cloned().collect(),
            subscriptions: shard::without_forwarded(
                &recorder.layout,
                self.number,
                operations,
                subscriptions,
            ),
            log,
            leaders,
            group: self,
        }
    }
}

/// The input of the checkers of one Raft group.
pub(super) struct FinishedGroup {
    pub(super) group: Group,
    /// The operations on the group's nodes.
    pub(super) operations: Vec<Operation>,
    /// The subscriptions on the group's nodes, with the messages that were published there.
    pub(super) subscriptions: Vec<SubscriptionRecord>,
    /// The committed log.
    pub(super) log: BTreeMap<u64, LogRecord>,
    pub(super) leaders: Vec<Leadership>,
}
