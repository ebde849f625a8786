//! The main loop of a run. It steps the simulation, starts and ends faults, and stops at the first
//! violation. After healing, the cluster must converge.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use steadfast_replication::types::StateHealth;

use super::{Group, World};
use crate::base::Violation;
use crate::base::panics;
use crate::check::log_time::ClockModel;
use crate::check::shard;
use crate::workload::SharedClientState;

/// The simulated time by which healing, elections and all client work must be complete.
pub(super) const DEADLINE: Duration = Duration::from_secs(90);
/// The time after healing by which all moves of slots must have ended.
const MOVES_END_WITHIN: Duration = Duration::from_secs(45);

impl World<'_> {
    /// Steps the simulation until the run is complete, a violation is found, or the deadline
    /// passes.
    pub(super) fn drive(
        &mut self,
        shared: &Rc<RefCell<SharedClientState>>,
        clients: usize,
    ) -> Vec<Violation> {
        let heal_at = Duration::from_millis(self.plan.header.heal_ms);
        let mut healed = false;
        loop {
            if let Err(error) = self.sim.step() {
                return vec![Violation::new(
                    "no-unexpected-exit",
                    format!("a client failed: {error}"),
                )];
            }
            let now = self.sim.elapsed();
            if now < heal_at {
                self.end_expired_faults(now);
                self.start_due_faults(now);
                self.sample_service(now);
            } else {
                if !healed {
                    healed = true;
                    self.heal();
                }
                self.kill_fired_nodes(now);
                self.restart_due_nodes(now);
                let mut shared = shared.borrow_mut();
                shared.healed = true;
                shared.abandoned = self.lost_nodes();
            }
            self.throttle();
            self.supervise(now);
            self.sample_clocks(now);
            self.record_outage(now);
            self.groups.iter().for_each(|group| self.sample_statuses(group, now));
            let panicked = panics::take_recorded().into_iter();
            self.violations.extend(panicked.map(|text| Violation::new("no-panic", text)));
            if self.has_node_violation() || !shared.borrow().violations.is_empty() {
                return Vec::new();
            }
            let is_quiescent = || {
                let shared = shared.borrow();
                let is_done = shared.finished == clients
                    && shared.membership_changes == self.changes_requested;
                healed && is_done && self.removed_members.is_empty() && self.converged()
            };
            if self.probed_at.is_none() && is_quiescent() {
                self.probe_all_nodes(now);
            }
            if shared.borrow().unresponsive_nodes.is_some() && self.converged() {
                self.note(format!("done: {:?}", shared.borrow().counts));
                return Vec::new();
            }
            if now > heal_at + MOVES_END_WITHIN
                && let Some(violation) = self.compare_shards(shard::check_moves_ended)
            {
                return vec![violation];
            }
            if now > DEADLINE {
                let stuck = self.progress_violation(&shared.borrow(), clients);
                let differing = self.compare_shards(shard::check_convergence);
                return differing.into_iter().chain([stuck]).collect();
            }
        }
    }

    /// Samples the wall clocks of the voters. Sampling stops at the first membership change.
    fn sample_clocks(&mut self, now: Duration) {
        let has_faults = !self.active_faults.is_empty() || !self.damaged.is_empty();
        for group in &mut self.groups {
            if self.changes_requested > 0 || !group.clock_history.is_due(now) {
                continue;
            }
            let nodes = &self.nodes[group.indexes()];
            let voters = || nodes.iter().filter(|node| self.members.contains(&node.id));
            let clocks_ms: Vec<u64> = voters().map(|node| node.clock.wall_ms_at(now)).collect();
            let all_running = voters().all(|it| it.down_until.is_none() && it.shutdown.is_none());
            group.clock_history.record(now, &clocks_ms, all_running && !has_faults);
        }
    }

    /// Checks the leases of the running nodes, and records when one reports that it has diverged. A
    /// violation does not stop the run, so that the other checkers can report its effects.
    fn sample_statuses(&self, group: &Group, now: Duration) {
        let persistence = group.persistence();
        let Some(leader) = persistence.leaders.last() else { return };
        let observations = &mut *group.observations.borrow_mut();
        // A node with a restored disk may not know yet that it is no longer the only voter.
        let is_restored =
            |id| self.damaged.get(&id).is_some_and(|damage| damage.restored.is_some());
        let nodes = self.nodes[group.indexes()].iter();
        for node in nodes.filter(|it| it.down_until.is_none() && !is_restored(it.id)) {
            let Some(status) = observations.statuses.get(&node.id).and_then(Weak::upgrade) else {
                continue;
            };
            observations.leases.sample(node.id, &status, node.clock.monotonic_at(now), *leader);
            if status.state_health() == StateHealth::Diverged {
                let incarnation = observations.incarnation_of(node.id);
                observations.corruptions.record_detection(node.id, incarnation, now);
            }
        }
    }

    pub(super) fn check_wall_time(&mut self) {
        for group in &self.groups {
            let (log, clocks) = (&group.observations.borrow().log, ClockModel::of(&group.plan));
            self.violations.extend(group.label(group.clock_history.check(log, clocks)));
        }
    }

    fn progress_violation(&self, shared: &SharedClientState, clients: usize) -> Violation {
        let groups = self.groups.iter();
        let applied: BTreeMap<_, _> =
            groups.flat_map(|group| group.observations.borrow().applied.clone()).collect();
        let text = format!(
            "{} of {clients} clients finished, {} of {} membership changes completed, removed \
             nodes that have not exited: {:?}, applied state: {applied:?}",
            shared.finished,
            shared.membership_changes,
            self.changes_requested,
            self.removed_members,
        );
        Violation::new("progress", text)
    }
}
