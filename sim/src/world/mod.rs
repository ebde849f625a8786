//! Runs one plan with its nodes, disks, clocks, clients and faults. After the fault phase, at least
//! a majority of the nodes is healed. Every client must then finish, and all healed nodes must
//! converge to the same state. With shards, this applies to each of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::coverage;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use turmoil::Sim;

use crate::base::Violation;
use crate::base::fault_counts::{self, FaultCounts};
use crate::base::heap;
use crate::base::panics;
use crate::base::rng::SimRng;
use crate::check::observer::LogRecord;
use crate::check::shard::{self, ShardObserver};
use crate::check::start_values::StartValuesChecker;
use crate::check::{disk_usage, memory, retained_history};
use crate::client::Recorder;
use crate::history::Operation;
use crate::plan::{Fault, InjectedBug, MoveStep, Plan, PlannedFault, UNLIMITED_HISTORY};
use crate::ports::clock::SimClock;
use crate::ports::disk::{SharedDiskImage, SimDisk};
use crate::ports::net::NetworkConditions;
use crate::ports::pause::PauseSwitch;
use crate::scenario;
use crate::scenario::FORGOTTEN_FLAGS;
use crate::trace::{Actor, Event, EventKind, record_event_at};
use crate::workload::SharedClientState;
use crate::workload::controller::ControllerRequest;

mod active_faults;
mod build;
mod checks;
mod drive;
mod expected_exits;
mod faults;
mod flags;
mod group;
mod poison;
mod recovery;
mod restore;
mod service;
mod stops;

use group::Group;

/// A few syncs or name lookups of this length exceed the usual time limits of a node.
const LONG_DELAY: Duration = Duration::from_millis(500);

/// The full result of a run.
#[derive(Debug)]
pub struct Report {
    /// The plan that was run.
    pub plan: Plan,
    /// The violations, with those closest to the root cause first.
    pub violations: Vec<Violation>,
    /// The events of the trace.
    pub events: Vec<Event>,
    /// The hash of all events.
    pub hash: u128,
    /// The trace hash after every `trace::CHECKPOINT_EVENTS` events.
    pub hash_checkpoints: Vec<u128>,
    /// The history of client operations.
    pub operations: Vec<Operation>,
    /// The committed log. With shards, it is that of the first shard.
    pub log: BTreeMap<u64, LogRecord>,
    /// Command counts: `[answered, rejected, unknown outcome]`.
    pub counts: [u64; 3],
    /// How many steps each client took.
    pub steps: BTreeMap<String, u64>,
    /// The simulated duration.
    pub simulated: Duration,
    /// Counters of the faults and their effects.
    pub fault_counters: FaultCounts,
    /// The number of hits of each coverage mark that was reached, by name.
    pub marks: BTreeMap<String, u64>,
}

/// The world's handle to one node.
struct NodeHandle {
    id: u64,
    name: String,
    image: SharedDiskImage,
    clock: SimClock,
    switch: Rc<PauseSwitch>,
    /// The disk as mounted by the current process.
    mounted: Rc<RefCell<Option<SimDisk>>>,
    /// The exit message of a process that exited on its own.
    exit_message: Rc<RefCell<Option<String>>>,
    /// Asks the current process to shut down.
    shutdown_signal: stops::ShutdownSignal,
    /// Set while a requested shutdown is in progress.
    shutdown: Option<stops::PendingShutdown>,
    down_until: Option<Duration>,
    conditions: NetworkConditions,
    /// The time at which the process last exited on its own.
    last_exit: Option<Duration>,
    /// The most recent disk error.
    disk_error: expected_exits::RecentDiskError,
    /// The number of the fault whose I/O trigger is armed on the disk.
    armed: Option<u32>,
    /// Set if the node runs the next release after a restart. That release supports one more
    /// semantics level.
    next_release: Rc<Cell<bool>>,
    /// The memory limit in bytes after a restart, or 0 for no limit.
    memory_limit: Rc<Cell<u64>>,
    /// The last result of the readiness probe, or `None` while the node reads its data directory.
    is_ready: Rc<Cell<Option<bool>>>,
}

struct World<'a> {
    plan: Plan,
    sim: Sim<'a>,
    nodes: Vec<NodeHandle>,
    /// The Raft groups, by the number of their shard.
    groups: Vec<Group>,
    recorder: Recorder,
    /// The violations that the world itself has found.
    violations: Vec<Violation>,
    bug: Option<InjectedBug>,
    /// The faults that have not started yet.
    pending_faults: Vec<PlannedFault>,
    /// The start time of each fault, by number.
    start_times: BTreeMap<u32, Duration>,
    /// The effects of the faults in progress.
    active_faults: Vec<active_faults::ActiveFault>,
    /// Sends requests to the client controller.
    calls: UnboundedSender<ControllerRequest>,
    /// The receiving end of `calls`. It is stored here until the client host takes it.
    call_receiver: Option<UnboundedReceiver<ControllerRequest>>,
    /// The time of the final probe, which checks that the nodes serve requests.
    probed_at: Option<Duration>,
    /// Pairs of hosts whose messages are being held.
    held_links: BTreeSet<(String, String)>,
    /// The membership after all changes requested so far.
    members: BTreeSet<u64>,
    /// Removed members that have not yet detected their removal and exited.
    removed_members: BTreeSet<u64>,
    /// The number of membership changes requested so far.
    changes_requested: u64,
    /// Nodes whose disks were corrupted or replaced.
    damaged: BTreeMap<u64, expected_exits::DiskDamage>,
    /// Pending restores.
    backups: Vec<faults::Backup>,
    fault_counters: FaultCounts,
    poisons: Rc<RefCell<poison::Poisons>>,
    outage: Option<recovery::Outage>,
}

/// Runs `plan`, optionally with an injected bug, and checks the result.
pub fn simulate(plan: &Plan, bug: Option<InjectedBug>) -> Report {
    let recorder = begin_run(plan, bug);
    let shared = Rc::new(RefCell::new(SharedClientState::default()));
    if plan.header.scenario == FORGOTTEN_FLAGS {
        recorder.observations_of(1).borrow_mut().start_values = Some(StartValuesChecker::default());
    }
    let mut world = World::new(plan, &recorder, bug, build::node_config);
    let clients = world.add_clients(&shared);
    shared.borrow_mut().clients = clients;
    let (drive_violations, marks) = coverage::count(|| world.drive(&shared, clients));
    check_world(&mut world, &shared.borrow());
    // List the violations closest to the root cause first.
    let mut violations = std::mem::take(&mut world.violations);
    for group in &world.groups {
        violations.extend(group.label(group.observations.borrow_mut().violations.drain(..)));
    }
    violations.append(&mut shared.borrow_mut().violations);
    let simulated = world.sim.elapsed();
    let mut fault_counters = world.fault_counters();
    world.record_outage(Duration::MAX);
    let outage = world.outage.take();

    let (all_healed, groups) = (world.lost_nodes().is_empty(), std::mem::take(&mut world.groups));
    // Dropping the world also drops its clients, which share the recorder.
    drop(world);
    let history = recorder.history.take();
    let shards = groups.iter().filter_map(|it| it.observations.borrow_mut().shard.take()).collect();
    let groups = groups.into_iter().map(|group| group.finish(&history, &recorder)).collect();
    let outputs = recorder.outputs.clone();
    let mut run = checks::FinishedRun { plan, history, outputs, groups, shards, all_healed };
    let shared = shared.borrow();
    let mut trace = recorder.trace.lock().expect("the trace mutex is not poisoned");
    violations.extend(run.check_safety(bug, &mut fault_counters));
    violations.extend(drive_violations);
    violations.extend(run.check_liveness(&shared, trace.events()));
    if violations.is_empty() {
        violations = restore::check(plan, &run.groups[0].log);
        violations.extend(outage.iter().flat_map(|outage| recovery::check(&run, outage)));
    }
    violations.extend(run.check_groups(service::check));
    Report {
        plan: plan.clone(),
        violations,
        hash: trace.hash(),
        hash_checkpoints: trace.hash_checkpoints().to_vec(),
        events: trace.take_events(),
        operations: run.history.operations,
        log: run.groups.swap_remove(0).log,
        counts: shared.counts,
        steps: shared.steps.clone(),
        simulated,
        fault_counters,
        marks: marks.iter().map(|&(mark, times)| (mark.name().to_owned(), times.into())).collect(),
    }
}

/// Activates the injected bug, resets what earlier runs have recorded, and returns a new recorder.
fn begin_run(plan: &Plan, bug: Option<InjectedBug>) -> Recorder {
    if let Some(injected_bug) = bug {
        injected_bug.activate();
    }
    panics::start_recording();
    heap::reset();
    Recorder::new(plan.layout())
}

/// Runs the checks that inspect the nodes and their disks at the end of a run.
fn check_world(world: &mut World<'_>, shared: &SharedClientState) {
    world.check_durability();
    let leases = world.groups.iter().filter_map(|it| it.observations.borrow().leases.violation());
    world.violations.extend(leases);
    world.check_disk_usage();
    world.check_memory_usage();
    world.check_retained_history();
    world.check_wall_time();
    world.check_unresponsive_nodes(shared.unresponsive_nodes.as_deref().unwrap_or_default());
}

impl World<'_> {
    /// Adds a note from the world to the trace.
    fn note(&self, text: impl Into<String>) {
        self.event(Actor::World, EventKind::Note(text.into()));
    }

    fn event(&self, actor: Actor, kind: EventKind) {
        record_event_at(&self.recorder.trace, self.sim.elapsed(), actor, kind);
    }

    fn group_of(&self, node: u64) -> &Group {
        &self.groups[self.recorder.layout.shard_of(node)]
    }

    /// Returns the random stream for the effect of a fault on a node.
    fn fault_rng(&self, number: u32, node: u64) -> SimRng {
        SimRng::new(self.plan.header.seed, format!("fault {number} n{node}"))
    }

    /// Returns whether the nodes of a group can recover from a corrupted log or an empty disk.
    /// Recovery needs at least three voters, and replies from all other voters. A node never
    /// recovers from a restored disk, or from an empty one if it lost a generated secret with it.
    fn can_repair_damage(&self, group: &Group) -> bool {
        let has_secret = !build::configured_secret(&self.plan.header).is_empty();
        let mut damaged = self.damaged.range(group.ids.clone());
        let is_permanent = damaged.any(|(_, it)| it.restored.is_some() || it.wiped && !has_secret);
        let voters = self.members.range(group.ids.clone()).count();
        voters > 2 && group.plan.header.abandoned.is_empty() && !is_permanent
    }

    /// Returns the nodes that are not required to be healthy at the end.
    fn lost_nodes(&self) -> Vec<u64> {
        let is_lost = |id: &u64| {
            let is_abandoned = self.plan.header.abandoned.contains(id);
            self.damaged.contains_key(id) && !self.can_repair_damage(self.group_of(*id))
                || is_abandoned
                || !self.members.contains(id)
        };
        self.nodes.iter().map(|node| node.id).filter(is_lost).collect()
    }

    /// Checks at the end of the run that everything the nodes acknowledged is on their disks.
    fn check_durability(&mut self) {
        for group in &self.groups {
            self.violations.append(&mut group.persistence().violations);
        }
        for index in 0..self.nodes.len() {
            if self.nodes.get(index).is_some_and(|node| node.down_until.is_none()) {
                self.check_node_durability(index);
            }
        }
    }

    /// Checks that the disks hold no more data than necessary. Applies only to runs without faults.
    fn check_disk_usage(&mut self) {
        // value sizes are known only for modeled workloads
        let is_known = self.plan.header.mix.is_modeled();
        if !self.plan.faults.is_empty() || !is_known {
            return;
        }
        for node in &self.nodes {
            let files = node.image.lock().files();
            self.violations.extend(disk_usage::check(&self.plan.header, node.id, &files, 0));
        }
    }

    /// Replays the retained history. This costs as much as applying the log, so most runs check
    /// only one node. A run that has already failed has no reliable past to compare with.
    fn check_retained_history(&mut self) {
        let header = &self.plan.header;
        if self.has_node_violation() {
            return;
        }
        let has_fault = |is: fn(&Fault) -> bool| self.plan.faults.iter().any(|it| is(&it.fault));
        let is_disturbed = has_fault(|it| {
            matches!(
                it,
                Fault::DiskFull { .. }
                    | Fault::DiskError { .. }
                    | Fault::Diverge { .. }
                    | Fault::Poison(_)
            )
        });
        let checks_all = header.scenario == scenario::retained_history::NAME
            || has_fault(|it| matches!(it, Fault::Diverge { .. } | Fault::Poison(_)));
        let chosen = header.seed / 6 % self.nodes.len() as u64 + 1;
        for node in self.nodes.iter().filter(|node| checks_all || node.id == chosen) {
            let is_intact = !self.damaged.contains_key(&node.id);
            let is_unlimited = header.history_limits(node.id) == UNLIMITED_HISTORY;
            let is_complete = is_intact && is_unlimited && !is_disturbed;
            let expected = retained_history::Expectations { is_intact, is_complete };
            self.violations.extend(retained_history::check(
                node.id,
                &node.image,
                expected,
                &self.recorder.observations_of(node.id).borrow(),
            ));
        }
    }

    /// Returns whether the world or an observer has found a violation.
    fn has_node_violation(&self) -> bool {
        !self.violations.is_empty()
            || self.groups.iter().any(|group| !group.observations.borrow().violations.is_empty())
    }

    /// Checks that no node used more memory than the workload justifies, regardless of faults.
    fn check_memory_usage(&mut self) {
        let limit = memory::limit_bytes(&self.plan);
        for node in &self.nodes {
            self.violations.extend(memory::check(node.id, heap::peak(node.id), limit));
        }
    }

    /// Checks that each node with a damaged disk either replied to the probe or exited with an
    /// error afterwards.
    fn check_unresponsive_nodes(&mut self, silent: &[u64]) {
        let probed_at = self.probed_at;
        for node in self.nodes.iter().filter(|node| silent.contains(&node.id)) {
            if node.last_exit < probed_at {
                let text = format!(
                    "n{} is running with a damaged disk and neither serves requests nor returns \
                     an error",
                    node.id
                );
                self.violations.push(Violation::new("availability", text));
            }
        }
    }

    /// Returns the fault counters, including snapshot installs and elections.
    fn fault_counters(&self) -> FaultCounts {
        let mut fault_counters = self.fault_counters.clone();
        for observations in self.groups.iter().map(|group| group.observations.borrow()) {
            let terms: BTreeSet<u64> = observations.log.values().map(|it| it.term).collect();
            fault_counters
                .count(fault_counts::SNAPSHOT_INSTALLS, observations.installs.len() as u64);
            fault_counters.count(fault_counts::ELECTIONS, (terms.len() as u64).saturating_sub(1));
        }
        if self.plan.header.moves_slots {
            let deployment = self.recorder.deployment.borrow();
            fault_counters
                .count(fault_counts::BATCHES_MOVED, deployment.count_of(MoveStep::Activate));
            fault_counters
                .count(fault_counts::BATCHES_ABORTED, deployment.count_of(MoveStep::Abort));
        }
        fault_counters
    }

    /// Returns the nodes of a group that must be healthy. Nodes that are cut off from an abandoned
    /// leader are excluded, because that leader may keep its majority and never be replaced.
    fn required_nodes(&self, group: &Group) -> Vec<u64> {
        let leader = group.leader().map(|index| &self.nodes[index].name);
        let lost_nodes = self.lost_nodes();
        let is_required = move |node: &&NodeHandle| {
            !lost_nodes.contains(&node.id)
                && !leader.is_some_and(|leader| self.is_cut(leader, &node.name))
        };
        self.nodes[group.indexes()].iter().filter(is_required).map(|node| node.id).collect()
    }

    /// Returns whether the required nodes of each group have reported their final state and agree
    /// on it, and whether all shards have the same definitions and have ended their moves.
    fn converged(&self) -> bool {
        let agrees = |group: &Group| {
            let observations = group.observations.borrow();
            let mut states = self.required_nodes(group).into_iter().map(|id| {
                let has_reported = observations.final_states.contains_key(&id);
                observations.applied.get(&id).filter(|_| has_reported)
            });
            let first = states.next().flatten();
            first.is_some() && states.all(|state| state == first)
        };
        self.groups.iter().all(agrees)
            && self.compare_shards(shard::check_convergence).is_none()
            && self.compare_shards(shard::check_moves_ended).is_none()
    }

    /// Compares the configuration shard with each shard, and returns the first violation.
    fn compare_shards(
        &self,
        check: fn(&ShardObserver, &ShardObserver) -> Option<Violation>,
    ) -> Option<Violation> {
        let first = self.groups[0].observations.borrow();
        self.groups.iter().find_map(|group| {
            let other = group.observations.borrow();
            check(first.shard.as_ref()?, other.shard.as_ref()?)
        })
    }

    /// Once the cluster is quiescent, probes whether each node serves requests. Nodes that are
    /// crash-looping because of a damaged disk are skipped, since their exit messages already
    /// report the reason.
    fn probe_all_nodes(&mut self, now: Duration) {
        let abandoned = &self.plan.header.abandoned;
        let is_running = |node: &&NodeHandle| {
            node.down_until.is_none()
                && node.last_exit.is_none_or(|at| now > at + stops::RESTART_AFTER * 3)
        };
        let damaged = self.nodes.iter().filter(|node| {
            self.damaged.contains_key(&node.id) && !abandoned.contains(&node.id) && is_running(node)
        });
        // A shard that has been removed serves no key.
        let owners = &self.groups[self.recorder.layout.owners()];
        let has_slots = |id: &u64| owners.iter().any(|group| group.ids.contains(id));
        let damaged_nodes = damaged.map(|node| node.id).filter(has_slots).collect();
        let probe = ControllerRequest::Probe {
            healthy: owners.iter().flat_map(|group| self.required_nodes(group)).collect(),
            corrupted: damaged_nodes,
        };
        self.probed_at = self.calls.send(probe).is_ok().then_some(now);
    }
}
