//! Runs the checkers that need the record of a whole run. Those that use a log run once for each
//! Raft group, and those that use only the clients' history run once.

use std::time::Duration;

use super::group::FinishedGroup;
use crate::base::Violation;
use crate::base::fault_counts::{self, FaultCounts};
use crate::check::log_time::ClockModel;
use crate::check::shard::{self, ShardObserver};
use crate::check::{
    CheckerResults, availability, closed_connections, deliveries, discovery, divergence, failover,
    fair_locks, feeds, final_state, log, messages, once, rejections, reliable_queues, sessions,
    stability,
};
use crate::history::{History, Operation};
use crate::model::Model;
use crate::plan::{InjectedBug, Plan, WorkloadKind};
use crate::ports::net::ClientOutputs;
use crate::scenario::SHARD_LOOKUPS;
use crate::trace::Event;
use crate::workload::SharedClientState;

/// The record of a run that has ended.
pub(super) struct FinishedRun<'a> {
    pub(super) plan: &'a Plan,
    pub(super) history: History,
    pub(super) outputs: ClientOutputs,
    pub(super) groups: Vec<FinishedGroup>,
    /// The observer of each shard, or none in a run without shards.
    pub(super) shards: Vec<ShardObserver>,
    /// Whether all nodes were repaired.
    pub(super) all_healed: bool,
}

impl FinishedRun<'_> {
    /// Runs a checker on each group. It also gets the plan of that group.
    pub(super) fn check_groups<V: IntoIterator<Item = Violation>>(
        &self,
        check: impl Fn(&Plan, &FinishedGroup) -> V,
    ) -> Vec<Violation> {
        self.groups.iter().flat_map(|it| it.group.label(check(&it.group.plan, it))).collect()
    }

    /// Checks the replies and the final states, and counts the checkers' searches.
    pub(super) fn check_safety(
        &self,
        bug: Option<InjectedBug>,
        fault_counters: &mut FaultCounts,
    ) -> Vec<Violation> {
        let (plan, History { operations, subscriptions }) = (self.plan, &self.history);
        let is_modeled = plan.header.mix.is_modeled();
        let mut violations = shard::check(operations, &self.shards);
        let mut from_log = self.check_groups(|plan, it| {
            let model = if is_modeled { Model::default() } else { Model::with_reference() };
            log::check_with_model(model, &it.operations, &it.log, ClockModel::of(plan))
        });
        from_log.retain(|_| !bug.is_some_and(InjectedBug::disables_log_checker));
        let results =
            CheckerResults::of(operations, from_log, bug == Some(InjectedBug::UnknownAsNotApplied));
        fault_counters.count(fault_counts::SEARCHED, results.searched as u64);
        fault_counters.count(fault_counts::UNDECIDED, results.undecided as u64);
        violations.extend(results.into_violations());
        violations.extend(once::check(operations));
        violations.extend(feeds::check(operations));
        if plan.header.mix.kinds.contains(&WorkloadKind::FairLocks) {
            violations.extend(self.check_groups(|_, it| {
                let is_elsewhere = |operation: &&Operation| {
                    plan.header.moves_slots && !it.group.ids.contains(&operation.connection.node)
                };
                fair_locks::check(&it.operations, operations.iter().filter(is_elsewhere), &it.log)
            }));
        }
        violations.extend(reliable_queues::check(plan, operations, self.all_healed));
        if let Some(ending) = self.ending() {
            violations.extend(deliveries::check(operations, &self.outputs.streams(), &ending));
        }
        violations.extend(rejections::check(operations));
        violations.extend(self.check_groups(|plan, it| {
            let observations = it.group.observations.borrow();
            let mut found = closed_connections::check(plan, &it.operations, &it.log);
            found.extend(divergence::check(&it.operations, &observations));
            found.extend(messages::check(plan, &it.operations, &it.subscriptions, &it.log));
            if observations.has_evicted_in_apply
                && plan.header.mix.kinds.contains(&WorkloadKind::HotKeys)
            {
                let text = "a request evicted keys by itself instead of waiting for the leader";
                found.push(Violation::new("eviction", text.to_owned()));
            }
            if is_modeled {
                found.extend(final_state::check(&it.log, &observations.final_states));
            }
            found
        }));
        let logs: Vec<_> = self.groups.iter().map(|group| &group.log).collect();
        violations.extend(shard::check_messages(
            plan,
            operations,
            subscriptions,
            &self.shards,
            &logs,
        ));
        violations
    }

    /// Returns the newest final state of each group, if the run has workers without a rule and has finished.
    fn ending(&self) -> Option<deliveries::Ending> {
        let (items, all_healed) = (final_state::Items::new(), self.all_healed);
        let mut ending = deliveries::Ending { items, unconfirmed_pops: 0, all_healed };
        self.plan.header.mix.kinds.contains(&WorkloadKind::Deliveries).then_some(())?;
        for it in &self.groups {
            let observations = it.group.observations.borrow();
            let (_, items) = observations.final_states.values().max_by_key(|(index, _)| index)?;
            ending.items.extend(items.clone());
            ending.unconfirmed_pops += observations.unconfirmed_pops;
        }
        Some(ending)
    }

    /// Checks that leaders, requests and sessions failed only when a fault justified it.
    pub(super) fn check_liveness(
        &self,
        shared: &SharedClientState,
        events: &[Event],
    ) -> Vec<Violation> {
        let (header, History { operations, subscriptions }) = (&self.plan.header, &self.history);
        let mut violations = self.check_groups(|plan, it| {
            let operations = self.without_expected_refusals(&it.operations);
            let (removals, installs) =
                (shared.removals_after_heal, &it.group.observations.borrow().installs);
            let mut found = failover::check(plan, &it.leaders, &it.log);
            found.extend(stability::check(plan, &it.leaders, removals, &operations, installs));
            if plan.is_sharded() && plan.faults.is_empty() || header.scenario == SHARD_LOOKUPS {
                found.extend(availability::check_undisturbed(&operations, subscriptions));
            }
            found
        });
        if self.all_healed {
            let mut operations = self.without_expected_refusals(operations);
            // The simulated network does not retransmit, so a link between shards that has lost a
            // packet is replaced only after a long silence. The run ends with a definition and a
            // search instead.
            if self.plan.is_sharded() && !self.plan.faults.is_empty() {
                operations.retain(|operation| !operation.request.needs_all_shards());
            }
            violations.extend(availability::check(
                &operations,
                subscriptions,
                Duration::from_millis(header.heal_ms),
                header.class.has_bounded_clocks(),
            ));
        }
        violations.extend(self.check_groups(|plan, it| sessions::check(plan, events, &it.log)));
        violations.extend(discovery::check(&shared.discovery_replies, events));
        violations
    }

    fn without_expected_refusals(&self, operations: &[Operation]) -> Vec<Operation> {
        let is_expected = |operation: &Operation| {
            shard::is_expected_refusal(operation, operations, &self.shards)
                || !self.plan.faults.is_empty()
                    && shard::has_met_delayed_batch(operation, &self.shards)
        };
        operations.iter().filter(|it| !is_expected(it)).cloned().collect()
    }
}
