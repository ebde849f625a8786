//! Builds the world for a plan: the network, the nodes and the clients.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use prost::Message as _;
use steadfast_core::entry::SEMANTICS_LEVEL;
use steadfast_replication::membership::Member;
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::wire::PeerFrame;
use steadfast_server::config::{Config, Persistence, ServerMode, ShardSettings};
use steadfast_server::ports::Process;
use steadfast_server::run::{NodeDependencies, Placement, run};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};
use turmoil::{Builder, Sim};

use super::drive::DEADLINE;
use super::expected_exits::RecentDiskError;
use super::flags::{LOGIN, OperatorFlags, REFUSED_MESSAGE};
use super::poison::{Poisons, ProcessObserver};
use super::service;
use super::stops::CLEAN_EXIT;
use super::{Group, NodeHandle, World};
use crate::base::fault_counts::FaultCounts;
use crate::base::heap;
use crate::base::rng::SimRng;
use crate::check::observer::{NodeObserver, Observations};
use crate::check::persistence::PersistenceChecker;
use crate::client::{Client, Recorder, SlotMap};
use crate::model::PROTECTED_PREFIX;
use crate::plan::{ClockPlan, InjectedBug, Plan, PlanHeader, WorkloadKind, shard_name};
use crate::ports::clock::{EPOCH_MS, SimClock};
use crate::ports::disk::SharedDiskImage;
use crate::ports::net::{
    CLIENT_PORT, ClientStream, NetworkConditions, NodeEnvironment, PEER_PORT, SHARD_PORT, Tap,
    TurmoilNet,
};
use crate::ports::pause::Pausable;
use crate::scenario::{
    BUSY, FORGOTTEN_FLAGS, NO_OPS, SWARM, compression, empty_disks, interrupted_formation,
};
use crate::trace::{Actor, EventKind, SharedTrace, TracedMessage, record_event};
use crate::workload::cache::COUNTED_KEYS;
use crate::workload::controller::ClientController;
use crate::workload::moves::move_slots;
use crate::workload::shard::assign_slots;
use crate::workload::{ClientProgress, SharedClientState, WorkloadClient};

/// The host that runs all clients. A single host is enough because faults affect all clients alike.
/// Each additional host would cost one runtime tick per simulated millisecond.
pub(super) const CLIENTS: &str = "clients";
/// The minimum number of requests that must be answered, across all clients.
const MIN_REQUESTS: u64 = 1200;
/// The number of reads after which `InjectedBug::TaskPanics` panics.
const READS_UNTIL_PANIC: u32 = 50;
/// The clock offset of `InjectedBug::ClockAhead`.
const CLOCK_AHEAD_MS: i64 = 1000;
/// A setting that gets a different value at each restart, if the node configures it.
const CHANGING_SETTING: &str = "stream-node-max-entries";

impl NodeHandle {
    fn new(
        id: u64,
        seed: u64,
        clock: ClockPlan,
        memory_limit: u64,
        bug: Option<InjectedBug>,
    ) -> Self {
        Self {
            id,
            name: format!("n{id}"),
            image: node_disk(id, seed, bug),
            clock: node_clock(id, clock, bug),
            switch: Rc::default(),
            mounted: Rc::default(),
            exit_message: Rc::default(),
            shutdown_signal: Rc::default(),
            shutdown: None,
            down_until: None,
            conditions: NetworkConditions::default(),
            last_exit: None,
            disk_error: RecentDiskError::default(),
            armed: None,
            next_release: Rc::default(),
            memory_limit: Rc::new(memory_limit.into()),
            is_ready: Rc::default(),
        }
    }
}

impl World<'_> {
    /// Creates the world. `configure` returns the configuration of the node with a given id.
    pub(super) fn new(
        plan: &Plan,
        recorder: &Recorder,
        bug: Option<InjectedBug>,
        configure: impl Fn(u64, &Plan) -> Config,
    ) -> Self {
        let header = &plan.header;
        let mut sim = network(header);
        ClientStream::set_login((header.scenario == FORGOTTEN_FLAGS).then_some(LOGIN));
        let initial_members = plan.nodes() - header.spares;
        let layout = &recorder.layout;
        let groups: Vec<Group> = layout.shards().map(|it| Group::new(plan, it, recorder)).collect();
        let poisons = Rc::default();
        let nodes = (1..)
            .zip(&header.clocks)
            .map(|(id, clock)| {
                let config = configure(id, plan);
                let handle = NodeHandle::new(id, header.seed, *clock, config.memory_limit, bug);
                let host = HostConfig::new(header, config, bug, &poisons);
                add_node(
                    &mut sim,
                    &handle,
                    host,
                    recorder,
                    &groups[layout.shard_of(id)].persistence,
                );
                handle
            })
            .collect();
        let (calls, call_receiver) = unbounded_channel();
        let world = Self {
            plan: plan.clone(),
            sim,
            nodes,
            groups,
            recorder: recorder.clone(),
            violations: Vec::new(),
            bug,
            pending_faults: plan.faults.clone(),
            start_times: BTreeMap::new(),
            active_faults: Vec::new(),
            calls,
            call_receiver: Some(call_receiver),
            probed_at: None,
            held_links: BTreeSet::new(),
            members: (1..=initial_members).collect(),
            removed_members: BTreeSet::new(),
            changes_requested: 0,
            damaged: BTreeMap::new(),
            backups: Vec::new(),
            fault_counters: FaultCounts::default(),
            poisons,
            outage: None,
        };
        world.note(plan.to_string());
        world
    }

    pub(super) fn add_clients(&mut self, shared: &Rc<RefCell<SharedClientState>>) -> usize {
        let header = self.plan.header.clone();
        let nodes = self.nodes.len() as u64;
        let worker = |at: u64| {
            let name = format!("c{}", at + 1);
            let map = [SlotMap::Empty, SlotMap::Correct, SlotMap::Wrong][at as usize % 3];
            let client = Client::new(name.clone(), at % nodes + 1, self.recorder.clone());
            WorkloadClient {
                connection: client.with_slot_map(map),
                name: name.clone(),
                seed: header.seed,
                rng: SimRng::new(header.seed, name.clone()),
                at: (0, 0),
                shared: Rc::clone(shared),
                requests: MIN_REQUESTS.div_ceil(header.clients),
                answered: 0,
                steps_max: header.steps.get(&name).copied(),
                skipped: header.skipped.get(&name).cloned().unwrap_or_default(),
                mix: header.mix.clone(),
                nodes,
                bounded_clocks: self.plan.keeps_real_time(),
                bug: self.bug,
                progress: ClientProgress::default(),
            }
        };
        let clients = header.clients as usize;
        let workers: Vec<WorkloadClient> = (0..header.clients).map(worker).collect();
        let name = format!("c{}", clients + 1);
        let controller = ClientController::new(
            header.seed,
            nodes,
            Rc::clone(shared),
            name,
            self.recorder.clone(),
        );
        let call_receiver = self.call_receiver.take();
        let (services, mut next_client) = (self.groups.iter().map(|it| &it.service), clients + 2);
        let applications: Vec<_> =
            services.flat_map(|it| it.tasks(&mut next_client, &self.recorder, shared)).collect();
        let layout = self.plan.layout();
        shared.borrow_mut().awaits_slots = layout.is_sharded();
        let assignment =
            layout.is_sharded().then(|| assign_slots(layout, header.seed, Rc::clone(shared)));
        shared.borrow_mut().moves_slots = header.moves_slots;
        let moves = || move_slots(self.recorder.clone(), header.clone(), Rc::clone(shared));
        let moves = header.moves_slots.then(moves);
        self.sim.client(CLIENTS, async move {
            drop((assignment.map(spawn_local), moves.map(spawn_local)));
            applications.into_iter().for_each(|task| drop(spawn_local(task)));
            let controller_task =
                call_receiver.map(|call_receiver| spawn_local(controller.run(call_receiver)));
            let tasks: Vec<_> =
                workers.into_iter().map(|worker| spawn_local(worker.run())).collect();
            for task in tasks {
                task.await?;
            }
            if let Some(controller_handle) = controller_task {
                controller_handle.await?;
            }
            Ok(())
        });
        clients
    }
}

/// Returns the configuration of node `id`.
pub(super) fn node_config(id: u64, plan: &Plan) -> Config {
    let (header, layout) = (&plan.header, plan.layout());
    let (shard, ids) = (layout.shard_of(id), layout.nodes(layout.shard_of(id)));
    let last_member = ids.end() - header.spares;
    let member = |id| Member { id, host: format!("n{id}"), port: PEER_PORT };
    Config {
        port: CLIENT_PORT,
        protected_mode: false, // clients connect from another host
        // clients use CLUSTER SLOTS
        mode: ServerMode { cluster_enabled: true, ..ServerMode::default() },
        node_id: id,
        members: match id {
            _ if plan.nodes() == 1 && !layout.is_sharded() => Vec::new(),
            id if id > last_member => vec![member(id)],
            _ => (*ids.start()..=last_member).map(member).collect(),
        },
        join: id > last_member,
        shard: if layout.is_sharded() { shard_settings(shard) } else { ShardSettings::default() },
        // The wait would take a quarter of a run. Only runs with fewer than three initial members
        // can lose the disks of all of them.
        listen_time: match last_member {
            1 | 2 if header.spares > 0 => Config::default().listen_time,
            _ => Duration::ZERO,
        },
        cluster_secret: configured_secret(header),
        segment_bytes: header.segment_bytes,
        persistence: Persistence::default().with_history(header.history_limits(id)),
        snapshot_log_bytes: if uses_adaptive_snapshot_threshold(header) {
            0
        } else {
            header.snapshot_log_bytes
        },
        snapshot_log_bytes_min: header.snapshot_log_bytes / ADAPTIVE_THRESHOLD_DIVISOR,
        skip_noop_writes: header.seed >= LOW_MEMORY_FIRST_SEED
            || header.scenario == NO_OPS
            || header.moves_slots,
        compression_level: [1, 5, -3][id as usize % 3],
        // No time passes during a simulated script, so only a threshold of zero is ever reached.
        busy_reply_threshold: (header.scenario == BUSY).then_some(Duration::ZERO),
        memory_limit: header.memory_limit + if id == 1 { 0 } else { header.memory_limit / 6 },
        held_log_bytes: held_log_bytes(header),
        snapshot_step_bytes: snapshot_step_bytes(header),
        snapshot_pace: snapshot_pace(header),
        // A search of a few documents then takes several steps, with writes between them.
        search_step_work: if header.mix.kinds.contains(&WorkloadKind::Search) {
            4000 << (header.seed % 3)
        } else {
            100_000
        },
        search_pause: Duration::from_millis(2),
        scrub_pause: Duration::from_millis(header.scrub_pause_ms),
        request_timeout: Duration::from_millis(header.request_timeout_ms),
        failover_timeout: failover_timeout(header, id),
        // Leases rely on bounded clocks, so they are disabled without them.
        lease_reads: header.class.has_bounded_clocks(),
        replicated: replicated_settings(header),
        ..Config::default()
    }
}

fn shard_settings(shard: usize) -> ShardSettings {
    ShardSettings {
        name: shard_name(shard),
        port: SHARD_PORT,
        secret: ClusterSecret::parse("the secret of all shards").expect("the secret is valid"),
        ..ShardSettings::default()
    }
}

fn failover_timeout(header: &PlanHeader, id: u64) -> Duration {
    let planned = header.failover_timeouts_ms.iter().find(|(node, _)| *node == id);
    planned.map_or_else(|| Config::default().failover_timeout, |(_, ms)| Duration::from_millis(*ms))
}

/// Returns the cluster secret. For odd seeds the secret is empty, and the nodes generate one
/// themselves. Joining nodes and the scenarios about empty disks need a configured secret.
/// Low-numbered seeds with wiped disks also need one, because they are used to detect injected bugs
/// that appear only after authentication.
pub(super) fn configured_secret(header: &PlanHeader) -> ClusterSecret {
    let may_generate = header.spares == 0
        && header.scenario != empty_disks::MAJORITY
        && header.scenario != empty_disks::MINORITY
        && (header.corruptible.is_empty() || header.seed >= LOW_MEMORY_FIRST_SEED);
    if may_generate && (header.seed % 2 == 1 || header.scenario == interrupted_formation::NAME) {
        return ClusterSecret::default();
    }
    ClusterSecret::parse("the secret of the simulation").expect("the secret is valid")
}

/// Returns the initial cluster-wide settings.
fn replicated_settings(header: &PlanHeader) -> BTreeMap<&'static str, String> {
    let mut policies = vec!["allkeys-lru", "allkeys-lfu", "allkeys-random"];
    let mut protected = "lock".to_owned();
    let volatile = ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];
    if header.mix.kinds.contains(&WorkloadKind::Cache) {
        policies.extend(volatile);
        protected = format!("{}*", String::from_utf8_lossy(PROTECTED_PREFIX));
    } else if header.mix.kinds.contains(&WorkloadKind::LargeEntries) {
        policies.extend(volatile);
        COUNTED_KEYS.clone_into(&mut protected);
    } else if header.mix.kinds.contains(&WorkloadKind::HotKeys) {
        policies.truncate(1);
    }
    let policy = policies.get(header.seed as usize % policies.len()).copied().unwrap_or_default();
    let settings = [
        ("maxmemory", header.maxmemory.to_string()),
        ("maxmemory-policy", policy.to_owned()),
        ("evict-protect-keys", protected),
    ];
    let mut shared = if header.maxmemory > 0 { BTreeMap::from(settings) } else { BTreeMap::new() };
    if header.mix.kinds.contains(&WorkloadKind::Settings) {
        shared.extend([("databases", "1024".to_owned()), (CHANGING_SETTING, "1".to_owned())]);
    }
    shared.extend(compression::setting(header).map(|it| ("compression", it.to_owned())));
    if !header.shards.is_empty() {
        shared.insert("script-instructions-max", "1000000".to_owned()); // for runaway scripts
    }
    if header.mix.kinds.contains(&WorkloadKind::Once) {
        // After a full outage with unbounded clocks, log time may advance by hours.
        shared.insert("once-window", i32::MAX.to_string());
    }
    shared
}

/// Returns the configuration that a node uses when it starts for the `start`-th time.
fn config_at_start(
    config: &Config,
    start: u64,
    is_next_release: bool,
    memory_limit: u64,
) -> Config {
    let semantics_level = SEMANTICS_LEVEL + u32::from(is_next_release);
    let mut config = Config { semantics_level, memory_limit, ..config.clone() };
    if let Some(value) = config.replicated.get_mut(CHANGING_SETTING) {
        *value = (1 + start % 4).to_string();
    }
    config
}

/// Creates the empty disk of a node, including any injected disk bug.
fn node_disk(id: u64, seed: u64, bug: Option<InjectedBug>) -> SharedDiskImage {
    let disk = SharedDiskImage::default();
    let mut image = disk.lock();
    image.record_events(true);
    image.faults.sync_lies = bug == Some(InjectedBug::SyncLies);
    image.delays = Some(SimRng::new(seed, format!("syncs of n{id}")));
    drop(image);
    disk
}

/// Creates the clock of a node, including any injected clock bug.
fn node_clock(id: u64, plan: ClockPlan, bug: Option<InjectedBug>) -> SimClock {
    let leaks_host_time = bug == Some(InjectedBug::HostTimeLeak) && id == 1;
    let ahead_ms = if bug == Some(InjectedBug::ClockAhead) { CLOCK_AHEAD_MS } else { 0 };
    SimClock::new(plan.drift_ppm, plan.skew_ms + ahead_ms).with_host_time_leak(leaks_host_time)
}

fn network<'a>(header: &PlanHeader) -> Sim<'a> {
    Builder::new()
        .rng_seed(header.seed)
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
        .simulation_duration(DEADLINE * 2)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(0))
        .max_message_latency(Duration::from_millis(header.latency_ms))
        .tcp_capacity(4096)
        .enable_random_order()
        .build()
}

/// The parameters that stay the same across a node's restarts.
struct HostConfig {
    seed: u64,
    reads_until_panic: Option<u32>,
    /// Whether a readiness probe runs.
    is_probed: bool,
    records_output: bool,
    config: Config,
    flags: Option<RefCell<OperatorFlags>>,
    poisons: Rc<RefCell<Poisons>>,
}

impl HostConfig {
    fn new(
        header: &PlanHeader,
        config: Config,
        bug: Option<InjectedBug>,
        poisons: &Rc<RefCell<Poisons>>,
    ) -> Self {
        let flags = OperatorFlags::new(header.seed, config.node_id);
        Self {
            seed: header.seed,
            reads_until_panic: (bug == Some(InjectedBug::TaskPanics)).then_some(READS_UNTIL_PANIC),
            is_probed: header.checks_service,
            records_output: header.mix.kinds.contains(&WorkloadKind::Deliveries),
            config,
            flags: (header.scenario == FORGOTTEN_FLAGS).then(|| flags.into()),
            poisons: Rc::clone(poisons),
        }
    }

    /// Returns the configuration with the operator's flags for the next start.
    fn next_config(&self, observations: &Observations) -> Config {
        let Some(flags) = &self.flags else { return self.config.clone() };
        let may_vary = observations
            .start_values
            .as_ref()
            .is_some_and(|it| it.has_started(self.config.node_id));
        flags.borrow_mut().apply(self.config.clone(), may_vary)
    }
}

/// Adds a node that runs the production `run` function with simulated dependencies and can be
/// paused. A process that exits stays down until the world, acting as its supervisor, restarts it.
fn add_node(
    sim: &mut Sim<'_>,
    handle: &NodeHandle,
    host: HostConfig,
    recorder: &Recorder,
    persistence: &Arc<Mutex<PersistenceChecker>>,
) {
    let (id, image, clock) = (handle.id, handle.image.clone(), handle.clock.clone());
    let (switch, mounted) = (Rc::clone(&handle.switch), Rc::clone(&handle.mounted));
    let (exit_slot, conditions) = (Rc::clone(&handle.exit_message), handle.conditions.clone());
    let (shutdown_signal, next_release) =
        (Rc::clone(&handle.shutdown_signal), Rc::clone(&handle.next_release));
    let (shared_recorder, host_persistence) = (recorder.clone(), Arc::clone(persistence));
    let (memory_limit, is_ready) = (Rc::clone(&handle.memory_limit), Rc::clone(&handle.is_ready));
    let starts = Cell::new(0);
    sim.host(handle.name.as_str(), move || {
        let start: u64 = starts.replace(starts.get() + 1) + 1;
        let (http_requests, probe) =
            host.is_probed.then(|| service::readiness_probe(&is_ready)).unzip();
        let disk = image.mount();
        *mounted.borrow_mut() = Some(disk.clone());
        let observations = shared_recorder.observations_of(id);
        observations.borrow_mut().applied.remove(&id);
        let checkers = NodeObserver::new(id, observations, &shared_recorder.trace);
        let observer = ProcessObserver::new(checkers, &host.poisons, &disk, &exit_slot);
        let gate = disk.gate().clone();
        let environment = NodeEnvironment {
            seed: host.seed,
            node: id,
            start,
            conditions: conditions.clone(),
            gate: gate.clone(),
            tap: Some(Arc::new(RaftTracer(SharedTrace::clone(&shared_recorder.trace)))),
            outputs: host.records_output.then(|| shared_recorder.outputs.clone()),
            reads_late: host.config.busy_reply_threshold.is_some(),
        };
        let persistence = Arc::<Mutex<PersistenceChecker>>::clone(&host_persistence);
        let net =
            TurmoilNet::new(persistence, host.reads_until_panic).with_environment(environment);
        let parts = NodeDependencies {
            net: net.clone(),
            peers: Box::new(net.clone()),
            shard_net: Box::new(net),
            disk: Arc::new(disk),
            clock: Arc::new(clock.clone()),
            process: Rc::new(SimulatedProcess),
            seed: crate::base::rng::random_at(host.seed, "node", id * 1000 + start),
            observer: Rc::new(observer),
            placement: Placement::Tasks,
            initial_import: None,
            rdb_directory: None,
            http_requests,
        };
        let config = host.next_config(&observations.borrow());
        let config = config_at_start(&config, start, next_release.get(), memory_limit.get());
        let (switch, ended) = (Rc::clone(&switch), Rc::clone(&exit_slot));
        let (mounted, trace) = (Rc::clone(&mounted), SharedTrace::clone(&shared_recorder.trace));
        let was_refused = host.flags.as_ref().map(|flags| Rc::clone(&flags.borrow().was_refused));
        let (shutdown_sender, shutdown_receiver) = oneshot::channel();
        *shutdown_signal.borrow_mut() = Some(shutdown_sender);
        async move {
            record_event(&trace, Actor::Node(id), EventKind::Started);
            let local = LocalSet::new();
            drop(probe.map(|probe| local.spawn_local(probe)));
            let shutdown = wait_for_signal(shutdown_receiver);
            let node = heap::TrackedFuture::new(id, local.run_until(run(config, parts, shutdown)));
            let end = Pausable::new(node, switch).with_gate(gate).await;
            if let Some(disk) = mounted.borrow_mut().take() {
                disk.kill();
            }
            let exit_message =
                end.map_or_else(|error| error.to_string(), |()| CLEAN_EXIT.to_owned());
            was_refused.inspect(|it| it.set(exit_message.contains(REFUSED_MESSAGE)));
            *ended.borrow_mut() = Some(exit_message);
            pending().await
        }
    });
}

async fn wait_for_signal(signal: oneshot::Receiver<()>) {
    if signal.await.is_err() {
        pending::<()>().await;
    }
}

/// Records Raft messages in the trace.
struct RaftTracer(SharedTrace);

impl RaftTracer {
    fn record(&self, node_id: u64, body: &[u8], to_event: fn(TracedMessage) -> EventKind) {
        let frame = PeerFrame::decode(body).ok();
        if let Some(raft) = frame.and_then(|frame| frame.raft) {
            record_event(&self.0, Actor::Node(node_id), to_event(TracedMessage::from_raft(&raft)));
        }
    }
}

impl Tap for RaftTracer {
    fn sent(&self, from: u64, _to: u64, body: &[u8]) {
        self.record(from, body, EventKind::Sent);
    }

    fn received(&self, _from: u64, to: u64, body: &[u8]) {
        self.record(to, body, EventKind::Received);
    }
}

/// A process that is always close to its CPU quota. Computation takes no simulated time, so nothing
/// could otherwise happen during a snapshot.
struct SimulatedProcess;

impl Process for SimulatedProcess {
    fn pause_for_cpu_quota(&self, _weight: u32) -> Duration {
        Duration::from_millis(2)
    }
}

/// Returns a small step size, so that a snapshot of even a small state takes many steps and is
/// interleaved with commands.
fn snapshot_step_bytes(header: &PlanHeader) -> usize {
    let big = header.mix.large_values || header.mix.big_percent > 0;
    let smallest = if header.mix.kinds.contains(&WorkloadKind::LargeEntries) { 4096 } else { 256 };
    if big { 32 << 10 } else { smallest << (header.seed % 5) }
}

/// From this seed on, every second swarm seed runs with little memory, and no-op writes bypass the
/// log. Lower seeds of the other scenarios are used to search for injected bugs.
const LOW_MEMORY_FIRST_SEED: u64 = 1000;

/// The fixed snapshot threshold is divided by this value to get the minimum adaptive threshold,
/// because simulated states are small.
const ADAPTIVE_THRESHOLD_DIVISOR: u64 = 8;

/// Returns whether the run uses the adaptive threshold, which triggers a snapshot once the log is
/// as large as the last snapshot. This applies to every third swarm seed, starting at
/// `LOW_MEMORY_FIRST_SEED`.
fn uses_adaptive_snapshot_threshold(header: &PlanHeader) -> bool {
    header.seed >= LOW_MEMORY_FIRST_SEED
        && header.seed.is_multiple_of(3)
        && header.scenario == SWARM
}

/// Returns the snapshot pace. Starting at `LOW_MEMORY_FIRST_SEED`, snapshots keep pace with writes.
/// For lower seeds, each snapshot overlaps with as many commands as possible.
fn snapshot_pace(header: &PlanHeader) -> u64 {
    if header.seed >= LOW_MEMORY_FIRST_SEED { Config::default().snapshot_pace } else { 0 }
}

/// Returns the size limit of the in-memory log, or 0 for no limit. With a limit, a node streams its
/// log from disk during startup, and reads entries for lagging peers from disk. Only the swarm
/// scenario uses a limit, because a limit could interfere with what a targeted scenario tests.
fn held_log_bytes(header: &PlanHeader) -> u64 {
    let is_low_memory = header.seed >= LOW_MEMORY_FIRST_SEED && header.seed.is_multiple_of(2);
    if is_low_memory && header.scenario == SWARM { header.snapshot_log_bytes / 2 } else { 0 }
}
