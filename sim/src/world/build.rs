//! Sets a plan's world up: the network, the nodes, the clients.

use std::cell::RefCell;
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
use steadfast_server::config::{Config, ServerMode};
use steadfast_server::run::{Parts, Placement, run};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};
use turmoil::{Builder, Sim};

use super::drive::DEADLINE;
use super::expected_exits::Mishap;
use super::stops::IN_ORDER;
use super::{NodeHandle, World};
use crate::base::draw::Draws;
use crate::base::fault_counts::Happened;
use crate::base::heap;
use crate::check::observer::NodeObserver;
use crate::check::promise::Promises;
use crate::check::wall_time::ClockHistory;
use crate::client::{Client, Notebook};
use crate::model::PROTECTED_PREFIX;
use crate::plan::{ClockPlan, Head, Kind, Plan, Planted};
use crate::ports::clock::{EPOCH_MS, SimClock};
use crate::ports::disk::SharedPlatter;
use crate::ports::net::{CLIENT_PORT, Outside, PEER_PORT, Tap, TurmoilNet, Weather};
use crate::ports::pause::Pausable;
use crate::scenario::{NO_OPS, SWARM, interrupted_formation};
use crate::trace::{Message, SharedTrace, What, Who, note};
use crate::workload::calls::Attendant;
use crate::workload::{Shared, Work};

/// The host of all clients: a host costs a turn of its own runtime in each millisecond, and all faults mean all clients.
pub(super) const CLIENTS: &str = "clients";
/// Requests of all clients together that are to be answered, at the least.
const REQUESTS: u64 = 1200;
/// Of the planted bug of that kind.
const READS_TO_PANIC: u32 = 50;
/// How far ahead the clock of the planted bug of that kind is.
const AHEAD_MS: i64 = 1000;
/// The setting to which each start of a node gives another value, if the node states it.
const CHANGING_SETTING: &str = "stream-node-max-entries";

impl World<'_> {
    pub(super) fn new(plan: &Plan, notebook: &Notebook, planted: Option<Planted>) -> Self {
        let head = &plan.head;
        let mut sim = network(head);
        let count = plan.nodes();
        let founders = count - head.spares;
        let promises = Arc::new(Mutex::new(Promises::default()));
        let nodes = (1..)
            .zip(&head.clocks)
            .map(|(id, clock)| {
                let config = config_of(id, plan);
                let handle = NodeHandle {
                    id,
                    name: format!("n{id}"),
                    platter: SharedPlatter::default(),
                    clock: clock_of(id, *clock, planted),
                    switch: Rc::default(),
                    mounted: Rc::default(),
                    ended: Rc::default(),
                    bell: Rc::default(),
                    leaving: None,
                    down_until: None,
                    weather: Weather::default(),
                    last_end: None,
                    mishap: Mishap::default(),
                    armed: None,
                    next_release: Rc::default(),
                };
                let mut platter = handle.platter.lock();
                platter.note_events(true);
                platter.faults.sync_lies = planted == Some(Planted::SyncLies);
                platter.delays = Some(Draws::new(head.seed, format!("syncs of n{id}")));
                drop(platter);
                let panics = planted == Some(Planted::TaskPanics);
                let reads_to_panic = panics.then_some(READS_TO_PANIC);
                let host = Host { seed: head.seed, reads_to_panic, config };
                add_node(&mut sim, &handle, host, notebook, &promises);
                handle
            })
            .collect();
        let (calls, called) = unbounded_channel();
        let world = Self {
            plan: plan.clone(),
            sim,
            nodes,
            notebook: notebook.clone(),
            promises,
            broken: Vec::new(),
            planted,
            waiting: plan.faults.clone(),
            begun: BTreeMap::new(),
            faults: Vec::new(),
            calls,
            called: Some(called),
            asked_at: None,
            held: BTreeSet::new(),
            members: (1..=founders).collect(),
            leavers: BTreeSet::new(),
            changes_wanted: 0,
            spoilt: BTreeMap::new(),
            backups: Vec::new(),
            happened: Happened::default(),
            clock_history: ClockHistory::default(),
        };
        world.note(plan.to_string());
        world
    }

    pub(super) fn add_clients(&mut self, shared: &Rc<RefCell<Shared>>) -> usize {
        let head = self.plan.head.clone();
        let nodes = self.nodes.len() as u64;
        let work = |at: u64| {
            let name = format!("c{}", at + 1);
            Work {
                client: Client::new(name.clone(), at % nodes + 1, self.notebook.clone()),
                name: name.clone(),
                seed: head.seed,
                draws: Draws::new(head.seed, name.clone()),
                at: (0, 0),
                shared: Rc::clone(shared),
                requests: REQUESTS.div_ceil(head.clients),
                answered: 0,
                steps_max: head.steps.get(&name).copied(),
                skipped: head.skipped.get(&name).cloned().unwrap_or_default(),
                mix: head.mix.clone(),
                nodes,
                bounded_clocks: head.class.keeps_time(),
                planted: self.planted,
            }
        };
        let clients = head.clients as usize;
        let works: Vec<Work> = (0..head.clients).map(work).collect();
        let name = format!("c{}", clients + 1);
        let attendant =
            Attendant::new(head.seed, nodes, Rc::clone(shared), name, self.notebook.clone());
        let called = self.called.take();
        self.sim.client(CLIENTS, async move {
            let attends = called.map(|called| spawn_local(attendant.attend(called)));
            let tasks: Vec<_> = works.into_iter().map(|work| spawn_local(work.run())).collect();
            for task in tasks {
                task.await?;
            }
            if let Some(attends) = attends {
                attends.await?;
            }
            Ok(())
        });
        clients
    }
}

/// The settings of a node.
fn config_of(id: u64, plan: &Plan) -> Config {
    let (head, count) = (&plan.head, plan.nodes());
    let founders = count - head.spares;
    let member = |id| Member { id, host: format!("n{id}"), port: PEER_PORT };
    Config {
        port: CLIENT_PORT,
        protected_mode: false, // clients are other hosts
        mode: ServerMode { cluster_enabled: true, ..ServerMode::default() }, // clients ask CLUSTER SLOTS
        node_id: id,
        members: match id {
            _ if count == 1 => Vec::new(),
            id if id > founders => vec![member(id)],
            _ => (1..=founders).map(member).collect(),
        },
        join: id > founders,
        cluster_secret: configured_secret(head),
        segment_bytes: head.segment_bytes,
        snapshot_log_bytes: if log_grows(head) { 0 } else { head.snapshot_log_bytes },
        snapshot_log_bytes_min: head.snapshot_log_bytes / LOG_GROWTH,
        answers_no_ops: head.seed >= SHORT_FROM_SEED || head.scenario == NO_OPS,
        memory_limit: head.memory_limit + if id == 1 { 0 } else { head.memory_limit / 6 },
        held_log_bytes: held_log_bytes(head),
        snapshot_step_bytes: snapshot_step_bytes(head),
        snapshot_pace: snapshot_pace(head),
        scrub_pause: Duration::from_millis(head.scrub_pause_ms),
        request_timeout: Duration::from_millis(head.request_timeout_ms),
        // Leases trust clocks: who does not, switches them off.
        lease_reads: head.class.keeps_time(),
        shared: shared_settings(head),
        ..Config::default()
    }
}

/// Every other seed generates its secret. Nodes that join need a configured one. So do the early seeds with emptied disks: the injected
/// bugs that they search for show only after authentication.
fn configured_secret(head: &Head) -> ClusterSecret {
    let may_generate = head.spares == 0 && (head.rotten.is_empty() || head.seed >= SHORT_FROM_SEED);
    if may_generate && (head.seed % 2 == 1 || head.scenario == interrupted_formation::NAME) {
        return ClusterSecret::default();
    }
    ClusterSecret::parse("the secret of the simulation").expect("it is one value")
}

/// What all nodes are set to from the beginning.
fn shared_settings(head: &Head) -> BTreeMap<&'static str, String> {
    let mut policies = vec!["allkeys-lru", "allkeys-lfu", "allkeys-random"];
    let mut protected = "lock".to_owned();
    if head.mix.kinds.contains(&Kind::Cache) {
        policies.extend(["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"]);
        protected = format!("{}*", String::from_utf8_lossy(PROTECTED_PREFIX));
    }
    let policy = policies.get(head.seed as usize % policies.len()).copied().unwrap_or_default();
    let settings = [
        ("maxmemory", head.maxmemory.to_string()),
        ("maxmemory-policy", policy.to_owned()),
        ("evict-protect-keys", protected),
    ];
    let mut shared = if head.maxmemory > 0 { BTreeMap::from(settings) } else { BTreeMap::new() };
    if head.mix.kinds.contains(&Kind::Settings) {
        shared.extend([("databases", "1024".to_owned()), (CHANGING_SETTING, "1".to_owned())]);
    }
    shared
}

/// The settings of a node at its start with this number.
fn config_at_start(config: &Config, start: u64, is_next_release: bool) -> Config {
    let level = SEMANTICS_LEVEL + u32::from(is_next_release);
    let mut config = Config { level, ..config.clone() };
    if let Some(value) = config.shared.get_mut(CHANGING_SETTING) {
        *value = (1 + start % 4).to_string();
    }
    config
}

/// A node's clock, with its planted bug.
fn clock_of(id: u64, plan: ClockPlan, planted: Option<Planted>) -> SimClock {
    let strays = planted == Some(Planted::MachineTime) && id == 1;
    let ahead_ms = if planted == Some(Planted::ClockAhead) { AHEAD_MS } else { 0 };
    SimClock::new(plan.drift_ppm, plan.skew_ms + ahead_ms).straying(strays)
}

fn network<'a>(head: &Head) -> Sim<'a> {
    Builder::new()
        .rng_seed(head.seed)
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
        .simulation_duration(DEADLINE * 2)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(0))
        .max_message_latency(Duration::from_millis(head.latency_ms))
        .tcp_capacity(4096)
        .enable_random_order()
        .build()
}

/// What all starts of a node have in common.
#[derive(Clone)]
struct Host {
    seed: u64,
    reads_to_panic: Option<u32>,
    config: Config,
}

/// Adds a node: the product's own `run` with simulated parts, under a switch. A process that ends by itself stays gone until the
/// world starts it again, as under a supervisor.
fn add_node(
    sim: &mut Sim<'_>,
    handle: &NodeHandle,
    host: Host,
    notebook: &Notebook,
    promises: &Arc<Mutex<Promises>>,
) {
    let (id, platter, clock) = (handle.id, handle.platter.clone(), handle.clock.clone());
    let (switch, mounted) = (Rc::clone(&handle.switch), Rc::clone(&handle.mounted));
    let (ended, weather) = (Rc::clone(&handle.ended), handle.weather.clone());
    let (bell, next_release) = (Rc::clone(&handle.bell), Rc::clone(&handle.next_release));
    let (notebook, promises) = (notebook.clone(), Arc::clone(promises));
    let starts = RefCell::new(0);
    sim.host(handle.name.as_str(), move || {
        *starts.borrow_mut() += 1;
        let start: u64 = *starts.borrow();
        let disk = platter.mount();
        *mounted.borrow_mut() = Some(disk.clone());
        notebook.evidence.borrow_mut().applied.remove(&id);
        let observer = NodeObserver {
            node: id,
            evidence: Rc::clone(&notebook.evidence),
            trace: SharedTrace::clone(&notebook.trace),
        };
        let gate = disk.gate().clone();
        let outside = Outside {
            seed: host.seed,
            node: id,
            start,
            weather: weather.clone(),
            gate: gate.clone(),
            tap: Some(Arc::new(Wire(SharedTrace::clone(&notebook.trace)))),
        };
        let net = TurmoilNet::new(Arc::<Mutex<Promises>>::clone(&promises), host.reads_to_panic)
            .within(outside);
        let parts = Parts {
            net: net.clone(),
            peers: net,
            disk,
            clock: clock.clone(),
            process: Rc::new(()),
            seed: crate::base::draw::draw(host.seed, "node", id * 1000 + start),
            observer: Rc::new(observer),
            placement: Placement::Tasks,
            predecessor: None,
            rdb_directory: None,
            questions: None,
        };
        let config = config_at_start(&host.config, start, next_release.get());
        let (switch, ended) = (Rc::clone(&switch), Rc::clone(&ended));
        let (mounted, trace) = (Rc::clone(&mounted), SharedTrace::clone(&notebook.trace));
        let (ring, rung) = oneshot::channel();
        *bell.borrow_mut() = Some(ring);
        async move {
            note(&trace, Who::Node(id), What::Starts);
            let local = LocalSet::new();
            let told_to_end = async {
                if rung.await.is_err() {
                    pending::<()>().await;
                }
            };
            let node = heap::Work::of(id, local.run_until(run(config, parts, told_to_end)));
            let end = Pausable::new(node, switch).behind(gate).await;
            if let Some(disk) = mounted.borrow_mut().take() {
                disk.kill();
            }
            let how = end.map_or_else(|error| error.to_string(), |()| IN_ORDER.to_owned());
            *ended.borrow_mut() = Some(how);
            pending().await
        }
    });
}

/// Notes down the messages of raft that pass.
struct Wire(SharedTrace);

impl Wire {
    fn pass(&self, who: u64, body: &[u8], what: fn(Message) -> What) {
        let frame = PeerFrame::decode(body).ok();
        if let Some(raft) = frame.and_then(|frame| frame.raft) {
            note(&self.0, Who::Node(who), what(Message::of(&raft)));
        }
    }
}

impl Tap for Wire {
    fn sent(&self, from: u64, _to: u64, body: &[u8]) {
        self.pass(from, body, What::Sent);
    }

    fn received(&self, _from: u64, to: u64, body: &[u8]) {
        self.pass(to, body, What::Received);
    }
}

/// States are small here; a snapshot of one takes many steps nevertheless, and commands come between them.
fn snapshot_step_bytes(head: &Head) -> usize {
    let big = head.mix.parcels || head.mix.big_percent > 0;
    if big { 32 << 10 } else { 256 << (head.seed % 5) }
}

/// From this seed on the swarm has little memory every other time. Planted bugs are looked for in the seeds before it.
/// Writes that change nothing are answered without the log from here on, too.
const SHORT_FROM_SEED: u64 = 1000;

/// A log that grows with the state begins so many times shorter than another one: states are small here.
const LOG_GROWTH: u64 = 8;

/// From the same seed on a snapshot of the swarm is due after as much log as the last one has, every third time.
fn log_grows(head: &Head) -> bool {
    head.seed >= SHORT_FROM_SEED && head.seed.is_multiple_of(3) && head.scenario == SWARM
}

/// From the same seed on snapshots keep pace with writes. Before it they last for as many commands as can be.
fn snapshot_pace(head: &Head) -> u64 {
    if head.seed >= SHORT_FROM_SEED { Config::default().snapshot_pace } else { 0 }
}

/// As where memory is short: a start reads its log as it applies it, and what others lack is read from the disk. What is made for one
/// thing may be about just that, so it is the swarm that has it.
fn held_log_bytes(head: &Head) -> u64 {
    let is_short = head.seed >= SHORT_FROM_SEED && head.seed.is_multiple_of(2);
    if is_short && head.scenario == SWARM { head.snapshot_log_bytes / 2 } else { 0 }
}
