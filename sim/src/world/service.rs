//! Runs applications and readiness probes, and takes the samples for `check/service.rs`.

use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use steadfast_core::entry::{self, Op};
use steadfast_server::http::HttpRequests;
use tokio::time::sleep;

use super::active_faults::FaultEffect;
use super::group::{FinishedGroup, Group};
use super::{LONG_DELAY, World};
use crate::base::Violation;
use crate::check::service::{self, NodeSample, SAMPLE_INTERVAL, Sample};
use crate::check::shard::ShardObserver;
use crate::check::{departures, disk_usage};
use crate::client::{Client, Recorder};
use crate::plan::Plan;
use crate::workload::SharedClientState;
use crate::workload::application::Application;

/// The applications of a Raft group and the samples so far. It is empty unless the plan asks for
/// them.
pub(super) struct ServiceMonitor {
    /// For each node, an application that uses only that node.
    on_one_node: Vec<Rc<Application>>,
    /// For each node, an application that starts there and may use all nodes.
    on_any_node: Vec<Rc<Application>>,
    samples: Vec<Sample>,
}

impl ServiceMonitor {
    /// The applications write to the first slot of their group, which never moves. A shard that is
    /// added later has no such slot, and gets no applications (known problem `not-simulated`).
    pub(super) fn new(plan: &Plan, ids: &RangeInclusive<u64>, is_added: bool) -> Self {
        let nodes = if plan.header.checks_service && !is_added { plan.nodes() } else { 0 };
        let applications = |count: u64| {
            let ids =
                |first: u64| (first..first + count).map(|at| at % nodes + ids.start()).collect();
            (0..nodes).map(|first| Rc::new(Application::new(ids(first)))).collect()
        };
        Self { on_one_node: applications(1), on_any_node: applications(nodes), samples: Vec::new() }
    }

    fn applications(&self) -> impl Iterator<Item = &Rc<Application>> {
        self.on_one_node.iter().chain(&self.on_any_node)
    }

    /// Returns the tasks for the client host. Their clients are numbered from `next_client` on.
    pub(super) fn tasks(
        &self,
        next_client: &mut usize,
        recorder: &Recorder,
        shared: &Rc<RefCell<SharedClientState>>,
    ) -> Vec<impl Future<Output = ()> + use<>> {
        let task = |application: &Rc<Application>| {
            let client = Client::new(format!("c{next_client}"), 1, recorder.clone());
            *next_client += 1;
            Rc::clone(application).run(client, Rc::clone(shared))
        };
        self.applications().map(task).collect()
    }

    pub(super) fn reset_connections_to(&self, node: u64) {
        self.applications().for_each(|application| application.reset_connection_to(node));
    }
}

/// Returns the requests for a starting node, and a task that keeps `is_ready` up to date.
pub(super) fn readiness_probe(
    is_ready: &Rc<Cell<Option<bool>>>,
) -> (HttpRequests, impl Future<Output = ()> + use<>) {
    let ((requests, monitoring), is_ready) = (HttpRequests::without_server(), Rc::clone(is_ready));
    is_ready.set(None);
    let probe = async move {
        monitoring.wait_for_event_loop().await;
        loop {
            is_ready.set(Some(monitoring.is_ready().await));
            sleep(SAMPLE_INTERVAL).await;
        }
    };
    (requests, probe)
}

/// Runs the checkers of what applications see, if the plan asks for them.
pub(super) fn check(plan: &Plan, finished: &FinishedGroup) -> Vec<Violation> {
    if !plan.header.checks_service {
        return Vec::new();
    }
    let FinishedGroup { group, log, leaders, .. } = finished;
    let request_timeout = Duration::from_millis(plan.header.request_timeout_ms);
    let mut violations = service::check(&group.service.samples, request_timeout);
    violations.extend(departures::check(log, leaders, &group.observations.borrow().restarted_at));
    violations
}

impl World<'_> {
    /// Takes a sample of each group if one is due.
    pub(super) fn sample_service(&mut self, now: Duration) {
        let last = self.groups[0].service.samples.last();
        if !self.plan.header.checks_service || last.is_some_and(|it| now < it.at + SAMPLE_INTERVAL)
        {
            return;
        }
        for number in self.recorder.layout.owners() {
            let group = &self.groups[number];
            let nodes = group.indexes().map(|index| self.sample_node(group, index)).collect();
            let clients = group.service.on_any_node.iter().map(|it| it.sample()).collect();
            let sample = Sample { at: now, id_offset: group.ids.start() - 1, nodes, clients };
            self.groups[number].service.samples.push(sample);
        }
    }

    fn is_logged_as_reachable(&self, id: u64) -> bool {
        let reachability = |op: Op<'_>| match op {
            Op::Register { node, .. } if node == id => Some(true),
            Op::Unreachable { node, is_unreachable, .. } if node == id => Some(!is_unreachable),
            _ => None,
        };
        self.recorder.observations_of(id).borrow().log.values().rev().find_map(|record| {
            entry::decode_entry(&record.payload).ok()?.1.flatten().filter_map(reachability).last()
        }) == Some(true)
    }

    fn is_running(&self, index: usize) -> bool {
        self.nodes[index].down_until.is_none()
            && self.nodes[index].is_ready.get().is_some()
            && !self.faults_of(index).any(|it| matches!(it.effect, FaultEffect::Paused(_)))
    }

    /// Returns whether a node is running, and its faults only slow it down.
    fn should_serve(&self, index: usize) -> bool {
        use FaultEffect::{Delay, SlowDisk, SlowLookups, Throttled};
        self.is_running(index)
            && !self.damaged.contains_key(&self.nodes[index].id)
            && self.faults_of(index).all(|it| {
                matches!(it.effect, Delay(..) | SlowDisk(_) | SlowLookups(_) | Throttled(_))
            })
    }

    fn sample_node(&self, group: &Group, index: usize) -> NodeSample {
        use FaultEffect::{DiskFull, HungDisk, SlowDisk};
        let node = &self.nodes[index];
        let effects = || self.faults_of(index).map(|active| &active.effect);
        let observations = group.observations.borrow();
        let has_slots = observations.shard.as_ref().is_none_or(ShardObserver::is_assigned);
        let is_running = self.is_running(index);
        let can_remove_files = is_running
            && !effects().any(|it| matches!(it, HungDisk(_) | SlowDisk(_) | DiskFull(..)));
        let files = can_remove_files.then(|| node.image.lock().files());
        let peers = &self.nodes[group.indexes()];
        let slow_disks = peers.iter().filter(|it| it.image.lock().faults.sync_delay >= LONG_DELAY);
        // A node cannot learn that a hung disk has space again.
        let is_full = |at: usize| {
            let status = observations.statuses.get(&self.nodes[at].id).and_then(Weak::upgrade);
            self.faults_of(at).any(|it| match it.effect {
                DiskFull(..) => true,
                HungDisk(_) => status.as_ref().is_some_and(|it| it.disk_full()),
                _ => false,
            })
        };
        let writable = group.indexes().filter(|at| self.should_serve(*at)).count();
        NodeSample {
            is_ready: node.is_ready.get() == Some(true),
            is_exempt: !is_running
                || !has_slots
                || slow_disks.count() * 2 > peers.len()
                || effects().any(FaultEffect::affects_clients)
                || group.indexes().any(is_full) && writable * 2 <= peers.len(),
            is_member: self.members.contains(&node.id),
            should_serve: has_slots && self.should_serve(index),
            is_hung_but_reachable: effects().any(|it| matches!(it, HungDisk(_)))
                && self.is_logged_as_reachable(node.id),
            last_write: group.service.on_one_node[index - group.indexes().start]
                .sample()
                .last_write,
            excess_files: files.and_then(|files| {
                let extra_log_bytes = if node.image.lock().has_recent_failed_snapshot() {
                    disk_usage::bytes_between_snapshots(&files, &observations.log)
                } else {
                    0
                };
                disk_usage::check(&self.plan.header, node.id, &files, extra_log_bytes)
            }),
        }
    }
}
