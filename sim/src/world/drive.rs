//! The main loop of a run. It steps the simulation, starts and ends faults, and stops at the first
//! violation. After healing, the cluster must converge.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use steadfast_replication::types::StateHealth;

use super::World;
use crate::base::Violation;
use crate::base::panics;
use crate::check::log_time::ClockModel;
use crate::workload::SharedClientState;

/// The simulated time by which healing, elections and all client work must be complete.
pub(super) const DEADLINE: Duration = Duration::from_secs(90);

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
            self.sample_statuses(now);
            let panicked = panics::take_recorded().into_iter();
            self.violations.extend(panicked.map(|text| Violation::new("no-panic", text)));
            if self.has_violation(shared) {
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
            if now > DEADLINE {
                return vec![self.progress_violation(&shared.borrow(), clients)];
            }
        }
    }

    /// Samples the wall clocks of the voters. Sampling stops at the first membership change.
    fn sample_clocks(&mut self, now: Duration) {
        if self.changes_requested > 0 || !self.clock_history.is_due(now) {
            return;
        }
        let voters = || self.nodes.iter().filter(|node| self.members.contains(&node.id));
        let clocks_ms: Vec<u64> = voters().map(|node| node.clock.wall_ms_at(now)).collect();
        let all_running = voters().all(|node| node.down_until.is_none() && node.shutdown.is_none());
        let is_healthy = all_running && self.active_faults.is_empty() && self.damaged.is_empty();
        self.clock_history.record(now, &clocks_ms, is_healthy);
    }

    /// Checks the leases of the running nodes, and records when one reports that it has diverged. A
    /// violation does not stop the run, so that the other checkers can report its effects.
    fn sample_statuses(&self, now: Duration) {
        let persistence = self.persistence.lock().expect("the mutex is not poisoned");
        let Some(leader) = persistence.leaders.last() else { return };
        let observations = &mut *self.recorder.observations.borrow_mut();
        // A node with a restored disk may not know yet that it is no longer the only voter.
        let is_restored = |id| self.damaged.get(&id).is_some_and(|damage| damage.restored);
        for node in self.nodes.iter().filter(|it| it.down_until.is_none() && !is_restored(it.id)) {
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
        let log = &self.recorder.observations.borrow().log;
        self.violations.extend(self.clock_history.check(log, ClockModel::of(&self.plan)));
    }

    fn has_violation(&self, shared: &Rc<RefCell<SharedClientState>>) -> bool {
        !shared.borrow().violations.is_empty()
            || !self.recorder.observations.borrow().violations.is_empty()
            || !self.violations.is_empty()
    }

    fn progress_violation(&self, shared: &SharedClientState, clients: usize) -> Violation {
        let text = format!(
            "{} of {clients} clients finished, {} of {} membership changes completed, removed \
             nodes that have not exited: {:?}, applied state: {:?}",
            shared.finished,
            shared.membership_changes,
            self.changes_requested,
            self.removed_members,
            self.recorder.observations.borrow().applied
        );
        Violation::new("progress", text)
    }
}
