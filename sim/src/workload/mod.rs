//! The workloads of the simulated clients, one per file. Each seed enables a subset of them. The
//! log checker verifies every operation. The workloads themselves check only properties that need
//! no log, such as exact counter values and mutual exclusion of locks.

mod appends;
pub mod application;
pub mod cache;
mod client_cache;
pub mod controller;
mod counters;
mod deliveries;
mod discovery;
pub mod expiry;
mod fair_locks;
mod feeds;
mod fences;
pub mod fields;
mod generated;
mod histories;
mod jobs;
mod limiter;
mod locks;
mod messages;
pub mod moves;
mod once;
pub(crate) mod operator;
mod oversized;
mod queues;
mod random;
pub mod registers;
mod reliable_queues;
pub mod replacement;
mod search;
mod settings;
pub mod shard;
pub mod storm;
mod transactions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::Violation;
use crate::base::rng::SimRng;
use crate::client::Client;
use crate::history::value::Value;
use crate::history::{DiscoveryReply, Outcome, Request};
use crate::plan::{InjectedBug, WorkloadKind, WorkloadMix};

/// The maximum pause between steps until the client has reached its minimum number of requests.
const PAUSE_MS: u64 = 8;
/// The maximum pause between steps once the client has reached its minimum number of requests.
const LATE_PAUSE_MS: u64 = 40;
/// The keys that each client reads at the end of the run, in addition to its private counter.
const FINAL_READ_KEYS: [&[u8]; 15] = [
    b"register:0",
    b"register:1",
    b"register:2",
    b"account:0",
    b"account:1",
    b"account:2",
    b"short:0",
    b"short:1",
    b"short:2",
    b"counter",
    b"lock",
    b"tally",
    b"watched:0",
    b"watched:1",
    b"watched:2",
];

/// The state that all clients of a run share outside the simulated network.
#[derive(Debug, Default)]
pub struct SharedClientState {
    counter: counters::CounterBounds,
    locks: locks::LockMonitor,
    fences: fences::FenceMonitor,
    jobs: jobs::JobMonitor,
    limiter: limiter::LimiterMonitor,
    /// The values that `TIME` has returned.
    times: BTreeSet<String>,
    /// The violations that the clients have detected.
    pub violations: Vec<Violation>,
    /// The numbers of answered requests, rejected requests and requests with an unknown outcome.
    pub counts: [u64; 3],
    /// The number of clients.
    pub clients: usize,
    /// Whether the run has shards, and not all of them have their slots yet.
    pub awaits_slots: bool,
    /// Whether the operator may still move slots.
    pub moves_slots: bool,
    /// Whether all faults have healed.
    pub healed: bool,
    /// The nodes that will never recover. Clients avoid them after healing.
    pub abandoned: Vec<u64>,
    /// The causes of rejections and unknown outcomes after healing, each with its count and the
    /// time of its last occurrence. A healthy cluster must stop rejecting requests.
    pub failures_after_heal: BTreeMap<String, (u64, Duration)>,
    /// The replies to leader discovery queries.
    pub discovery_replies: Vec<DiscoveryReply>,
    /// The number of steps that each client took. A minimized plan is limited to these numbers.
    pub steps: BTreeMap<String, u64>,
    /// The number of completed membership changes.
    pub membership_changes: u64,
    /// The number of members that were removed after healing.
    pub removals_after_heal: usize,
    /// The number of clients that have completed their final read.
    final_reads_done: usize,
    /// The number of clients that have finished.
    pub finished: usize,
    /// The nodes with corrupted disks that did not respond to the final probe. `None` until the
    /// probe has finished. The probe's other failures are in `violations`.
    pub unresponsive_nodes: Option<Vec<u64>>,
}

/// What one client remembers between its steps.
#[derive(Debug, Default)]
pub struct ClientProgress {
    session: once::Session,
    has_set_queue_rules: bool,
    consumer: feeds::Consumer,
    has_created_indexes: bool,
    has_backlog: bool,
}

/// A simulated client that runs the workloads.
pub struct WorkloadClient {
    /// The connection to the cluster.
    pub connection: Client,
    /// The client's name.
    pub name: String,
    /// The seed of the run. Each step has its own random stream, so that skipping a step does not
    /// change the others.
    pub seed: u64,
    /// The random stream of the current step.
    pub rng: SimRng,
    /// `(step, values)`: the current step number, and how many unique values the step has
    /// generated.
    pub at: (u64, u64),
    /// The state shared by all clients.
    pub shared: Rc<RefCell<SharedClientState>>,
    /// The minimum number of requests that must be answered.
    pub requests: u64,
    /// The number of requests answered so far.
    pub answered: u64,
    /// If set, the exact number of steps to take, regardless of their outcomes.
    pub steps_max: Option<u64>,
    /// Inclusive ranges of steps to skip. A skipped step still pauses, so that the timing changes
    /// little.
    pub skipped: Vec<(u64, u64)>,
    /// The enabled workloads and their parameters.
    pub mix: WorkloadMix,
    /// The number of nodes.
    pub nodes: u64,
    /// Whether clocks are accurate enough for locks to be exclusive in real time.
    pub bounded_clocks: bool,
    /// The injected bug, which may be a bug in the client.
    pub bug: Option<InjectedBug>,
    /// What the client remembers between its steps.
    pub progress: ClientProgress,
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

impl WorkloadClient {
    /// Runs the client to completion, and records violations in `shared`.
    pub async fn run(mut self) {
        let mut private_counter = counters::CounterBounds::default();
        while self.has_more() {
            self.begin_step();
            let pause_ms = if self.answered < self.requests { PAUSE_MS } else { LATE_PAUSE_MS };
            sleep(Duration::from_millis(self.rng.between(1, pause_ms))).await;
            let step = self.at.0;
            if !self.skipped.iter().any(|(from, to)| (*from..=*to).contains(&step)) {
                self.step(&mut private_counter).await;
            }
        }
        while !self.shared.borrow().healed {
            sleep(Duration::from_millis(50)).await;
        }
        self.begin_step();
        self.shared.borrow_mut().steps.insert(self.name.clone(), self.at.0 - 1);
        self.final_read(&private_counter).await;
        let is_last = {
            let mut shared = self.shared.borrow_mut();
            shared.final_reads_done += 1;
            shared.final_reads_done == shared.clients
        };
        if is_last {
            self.final_write().await;
        }
        self.shared.borrow_mut().finished += 1;
    }

    /// Returns whether to take another step. Clients continue until all faults have healed, because
    /// a write that is acknowledged between two faults must survive the second.
    fn has_more(&self) -> bool {
        let needs_more = self.answered < self.requests || !self.shared.borrow().healed;
        self.steps_max.map_or(needs_more, |max| self.at.0 < max)
    }

    fn begin_step(&mut self) {
        self.at = (self.at.0 + 1, 0);
        self.rng = SimRng::new(self.seed, format!("{} step {}", self.name, self.at.0));
    }

    async fn step(&mut self, private_counter: &mut counters::CounterBounds) {
        self.leave_abandoned_node();
        if self.rng.chance(2) {
            self.move_to_random_node();
            self.connection.resp3 = self.mix.resp3 && self.rng.chance(50);
        }
        self.connection.reads_slowly = self.rng.chance(2);
        if self.at.0 == 1 && self.mix.kinds.contains(&WorkloadKind::LargeEntries) {
            return cache::fill_cache(self).await;
        }
        if !self.progress.has_backlog && self.mix.kinds.contains(&WorkloadKind::Histories) {
            self.progress.has_backlog = true;
            return histories::prepare(self).await;
        }
        match self.rng.pick(&self.mix.kinds) {
            WorkloadKind::Counters => counters::use_counters(self, private_counter).await,
            WorkloadKind::Registers => registers::use_registers(self).await,
            WorkloadKind::Transactions => transactions::transfer(self).await,
            WorkloadKind::Expiry => expiry::use_expiring_keys(self).await,
            WorkloadKind::Locks => locks::lock_cycle(self).await,
            WorkloadKind::Appends => appends::append(self).await,
            WorkloadKind::Limiter => limiter::use_limiter(self).await,
            WorkloadKind::WatchedExpiry => expiry::watch_expiring_key(self).await,
            WorkloadKind::Queues => queues::use_queues(self).await,
            WorkloadKind::Random => random::write_random_values(self).await,
            WorkloadKind::Flushes => random::fill_and_flush(self).await,
            WorkloadKind::Messages => messages::use_channels(self).await,
            WorkloadKind::ClientCache => client_cache::use_client_cache(self).await,
            WorkloadKind::Generated => generated::use_all_commands(self).await,
            WorkloadKind::Oversized => oversized::send_oversized(self).await,
            WorkloadKind::Cache => cache::use_cache(self).await,
            WorkloadKind::LargeEntries => cache::use_large_entries(self).await,
            WorkloadKind::Histories => histories::write_histories(self).await,
            WorkloadKind::HotKeys => histories::read_hot_keys(self).await,
            WorkloadKind::Settings => settings::use_settings(self).await,
            WorkloadKind::Discovery => discovery::discover_leader(self).await,
            WorkloadKind::Fences => fences::use_fencing_tokens(self).await,
            WorkloadKind::Jobs => jobs::use_jobs(self).await,
            WorkloadKind::Once => once::use_once(self).await,
            WorkloadKind::FairLocks => fair_locks::use_fair_lock(self).await,
            WorkloadKind::ReliableQueues => reliable_queues::use_reliable_queues(self).await,
            WorkloadKind::Deliveries => deliveries::push_or_pop(self).await,
            WorkloadKind::Feeds => feeds::use_feeds(self).await,
            WorkloadKind::Search => search::use_indexes(self).await,
            WorkloadKind::Fields => fields::use_fields(self).await,
            WorkloadKind::Slots => shard::use_slots(self).await,
            WorkloadKind::Definitions => shard::change_definition(self).await,
            WorkloadKind::ShardFlushes => shard::flush_shard(self).await,
            WorkloadKind::ShardSearch => shard::use_documents(self).await,
        }
    }

    /// Sends a final write to each Raft group. Every node reports its full state when it applies
    /// this write (`check/final_state.rs`).
    async fn final_write(&mut self) {
        while self.shared.borrow().moves_slots {
            sleep(Duration::from_millis(50)).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::Jobs) {
            jobs::finish_jobs(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::Once) {
            once::finish_once(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::ReliableQueues) {
            reliable_queues::finish_reliable_queues(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::Deliveries) {
            deliveries::await_reports(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::Feeds) {
            feeds::finish_feeds(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::Definitions) {
            shard::finish_definitions(self).await;
        }
        if self.mix.kinds.contains(&WorkloadKind::ShardSearch) {
            shard::finish_searches(self).await;
        }
        self.connection.request_final_states();
        let (value, layout) = (self.unique_value(), self.connection.layout().clone());
        for key in layout.owners().map(|shard| layout.key_on(shard, b"end")) {
            self.call_until_applied(Request::command([b"SET", &key, &value])).await;
        }
        for shard in layout.added_shards() {
            shard::write_without_slots(self, shard).await;
        }
    }

    /// Reads all keys, retrying until the read is answered. Every acknowledged write must still be
    /// present.
    async fn final_read(&mut self, private_counter: &counters::CounterBounds) {
        let mut keys: Vec<Vec<u8>> = FINAL_READ_KEYS.iter().map(|key| key.to_vec()).collect();
        keys.push(counters::private_counter_key(self));
        let mut reply = Value::Nil;
        for keys in keys.chunks(if self.is_sharded() { 1 } else { keys.len() }) {
            let read = Request::Command([&[b"MGET".to_vec()], keys].concat());
            reply = self.call_until_applied(read).await;
        }
        counters::check_private_counter(self, private_counter, &reply);
    }

    fn is_sharded(&self) -> bool {
        self.connection.layout().is_sharded()
    }

    fn move_to_random_node(&mut self) {
        let node = self.rng.between(1, self.nodes);
        self.connection.move_to(node);
    }

    /// Moves to a healthy node if the current one will never recover.
    fn leave_abandoned_node(&mut self) {
        let shared = self.shared.borrow();
        self.connection.avoid(&shared.abandoned);
        if shared.healed && shared.abandoned.contains(&self.connection.node()) {
            let healthy = (1..=self.nodes).find(|node| !shared.abandoned.contains(node));
            drop(shared);
            self.connection.move_to(healthy.unwrap_or(1));
        }
    }

    async fn call(&mut self, request: Request) -> Outcome {
        self.leave_abandoned_node();
        let outcome = self.connection.call(request).await;
        self.record_outcome(&outcome);
        self.back_off(&outcome).await;
        outcome
    }

    /// Repeats a request until it is applied, and returns its reply. The reply must not be nil,
    /// which here means that the watches of an earlier step have aborted a transaction.
    async fn call_until_applied(&mut self, request: Request) -> Value {
        loop {
            match self.call(request.clone()).await {
                Outcome::Reply(reply) if reply != Value::Nil => return reply,
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    /// Sends a pipeline and returns the outcome of each request. Sometimes it disconnects in the
    /// middle of the last request instead, and returns no outcomes.
    async fn send(&mut self, requests: Vec<Request>) -> Vec<Outcome> {
        if self.rng.chance(4) {
            let missing_bytes = self.rng.between(1, 30) as usize;
            let twice = self.is_injected(InjectedBug::DuplicateRequest);
            self.connection.disconnect_mid_request(requests, missing_bytes, twice).await;
            return Vec::new();
        }
        let outcomes = self.connection.pipeline(requests).await;
        outcomes.iter().for_each(|outcome| self.record_outcome(outcome));
        if let Some(last) = outcomes.last() {
            self.back_off(last).await;
        }
        outcomes
    }

    /// Turns some reads into stale reads, using a separate random stream.
    fn make_some_reads_stale(&self, requests: Vec<Request>) -> Vec<Request> {
        let mut rng = SimRng::new(self.seed, format!("{} stale reads {}", self.name, self.at.0));
        let mut weaken = |request: Request| match request {
            Request::Command(argv) if rng.chance(self.mix.stale_percent) => Request::Stale(argv),
            other => other,
        };
        let requests = requests.into_iter();
        requests.map(|it| if it.is_read() { weaken(it) } else { it }).collect()
    }

    /// After a rejection, waits briefly and often moves to another node, as real clients do.
    async fn back_off(&mut self, outcome: &Outcome) {
        if let Outcome::NotApplied(_) = outcome {
            let pause = self.rng.between(20, 150);
            sleep(Duration::from_millis(pause)).await;
            if self.rng.chance(50) {
                self.move_to_random_node();
            }
        }
    }

    fn record_outcome(&mut self, outcome: &Outcome) {
        self.answered += u64::from(outcome.reply().is_some());
        let mut shared = self.shared.borrow_mut();
        let (at, cause) = match outcome {
            Outcome::Reply(_) => (0, None),
            Outcome::NotApplied(text) => (1, Some(text)),
            Outcome::Unknown(text) => (2, Some(text)),
        };
        if let Some(count) = shared.counts.get_mut(at) {
            *count += 1;
        }
        if let Some(cause) = cause.filter(|_| shared.healed) {
            let failures_after_heal = shared.failures_after_heal.entry(cause.clone()).or_default();
            *failures_after_heal = (failures_after_heal.0 + 1, now());
        }
    }

    fn is_injected(&self, bug: InjectedBug) -> bool {
        self.bug == Some(bug)
    }

    fn violated(&self, check: &'static str, text: String) {
        self.shared.borrow_mut().violations.push(Violation::new(check, text));
    }

    /// Returns the number of requests for the next pipeline, which is usually 1.
    fn pipeline_depth(&mut self) -> u64 {
        if self.rng.chance(60) { 1 } else { self.rng.between(2, self.mix.depth_max) }
    }

    /// Returns one of the three keys with the prefix `kind`.
    fn key(&mut self, kind: &str) -> Vec<u8> {
        format!("{kind}:{}", self.rng.below(3)).into_bytes()
    }

    /// Returns a unique value, sometimes padded to a large size.
    fn padded_value(&mut self) -> Vec<u8> {
        let mut value = self.unique_value();
        let padding = self.mix.padding(&mut self.rng);
        value.resize(value.len() + padding, b'.');
        value
    }

    /// Returns a unique value, made of the client's name, the step and a counter.
    fn unique_value(&mut self) -> Vec<u8> {
        self.at.1 += 1;
        format!("{}:{}:{}", self.name, self.at.0, self.at.1).into_bytes()
    }
}
