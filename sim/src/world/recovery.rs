//! Recovers shards of a finished run, in a second world. That world starts as if all nodes had been
//! killed at one moment of the run. Some shards have lost their disks, and are rebuilt from an earlier
//! state with the code of `steadfast recover`, and attached again. They may have forgotten any number of moves.
//!
//! * `one-owner` holds throughout, and in the end every slot is served.
//! * `fence`: a recovered shard serves only with a revision above all that it has used.
//! * `conservation`: no document is lost, unless its shard has forgotten the write or the move.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::machine::StateMachine;
use steadfast_core::shard::{Layout, Shard};
use steadfast_replication::membership::Member;
use steadfast_replication::storage::{LogConfig, create};
use steadfast_server::config::Config;
use steadfast_status::ShardsReply;
use tokio::time::sleep;

use super::World;
use super::build::{CLIENTS, node_config};
use super::checks::FinishedRun;
use super::restore::replay;
use crate::base::{Violation, panics};
use crate::check::observer::{LogRecord, Observations};
use crate::check::shard::{Documents, check_moves_ended};
use crate::client::{Client, Recorder};
use crate::history::value::{Value, argv};
use crate::plan::{ClockPlan, Plan};
use crate::ports::clock::EPOCH_MS;
use crate::ports::disk::{RestoreMode, SharedDiskImage};
use crate::ports::net::PEER_PORT;
use crate::workload::operator::query;
use crate::workload::shard::search_request;

/// The time between the outage and the start of the second world.
const DOWNTIME: Duration = Duration::from_secs(5);
/// The time by which the repairs and the interrupted moves must have ended.
const DEADLINE: Duration = Duration::from_secs(30);
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// What the second world needs from one moment of a run.
pub(super) struct Outage {
    at: Duration,
    disks: Vec<SharedDiskImage>,
    clocks: Vec<ClockPlan>,
    /// The highest index that each shard had applied.
    indexes: Vec<u64>,
}

impl World<'_> {
    /// Copies the disks, if the plan has a recovery whose outage is due by the time `due`.
    pub(super) fn record_outage(&mut self, due: Duration) {
        let planned = self.plan.header.recovery.as_ref().filter(|_| self.outage.is_none());
        if planned.is_none_or(|it| due < Duration::from_millis(it.outage_ms)) {
            return;
        }
        let at = self.sim.elapsed();
        let clocks = self.nodes.iter().map(|node| ClockPlan {
            skew_ms: node.clock.wall_ms_at(at + DOWNTIME) as i64 - EPOCH_MS as i64,
            drift_ppm: 0,
        });
        self.outage = Some(Outage {
            at,
            disks: self.nodes.iter().map(|node| node.image.copy()).collect(),
            clocks: clocks.collect(),
            indexes: self
                .groups
                .iter()
                .map(|it| it.observations.borrow().highest_index())
                .collect(),
        });
    }
}

/// One shard before and after the outage.
struct ShardStates {
    /// The state at the outage.
    last: StateMachine,
    /// If the shard is recovered, its new state, and when that was current.
    recovered: Option<(StateMachine, Duration)>,
}

/// Carries out and checks the recovery of a run's plan.
pub(super) fn check(run: &FinishedRun<'_>, outage: &Outage) -> Vec<Violation> {
    let mut plan = Plan { header: run.plan.header.clone(), faults: Vec::new() };
    // The model cannot follow a shard that has lost a part of its log.
    (plan.header.clocks, plan.header.moves_slots) = (outage.clocks.clone(), false);
    let recorder = Recorder::new(plan.layout());
    let mut world = World::new(&plan, &recorder, None, configure);
    let prepare = |shard: usize| world.prepare_shard(shard, &run.groups[shard].log, outage);
    let shards: Vec<ShardStates> = plan.layout().shards().map(prepare).collect();

    let reply = Rc::default();
    let searches = keep_searching(recorder.clone(), Rc::clone(&reply));
    let replacement = replace_shards(plan.clone());
    world.sim.client(CLIENTS, async {
        replacement.await;
        searches.await
    });
    let documents = Documents::of(&run.history.operations);
    let mut violations = world.drive_recovery(&shards, || {
        let since = |key: &[u8]| kept_until(&shards, slot_of(key), outage.at);
        let problem = documents.problem(&reply.take()?, since, outage.at);
        Some(problem.map_or(Ok(()), |text| Err(Violation::new("conservation", text))))
    });
    violations.iter_mut().for_each(|it| it.text.insert_str(0, "after the recovery, "));
    violations
}

/// Returns the time of the state to which a shard is recovered, if it is.
fn recovered_to(plan: &Plan, shard: usize) -> Option<Duration> {
    let (_, ms) = plan.header.recovery.as_ref()?.shards.iter().find(|(it, _)| *it == shard)?;
    Some(Duration::from_millis(*ms))
}

/// Makes the first host of a recovered shard node 1 of a new cluster.
fn configure(id: u64, plan: &Plan) -> Config {
    let config = node_config(id, plan);
    if recovered_to(plan, plan.layout().shard_of(id)).is_none() {
        return config;
    }
    let members = vec![Member { id: 1, host: format!("n{id}"), port: PEER_PORT }];
    Config { node_id: 1, members, ..config }
}

impl World<'_> {
    /// Fills the disks of a shard, and gives its observer the state from which it starts.
    fn prepare_shard(
        &mut self,
        shard: usize,
        log: &BTreeMap<u64, LogRecord>,
        outage: &Outage,
    ) -> ShardStates {
        let (end, mut nodes) = (outage.indexes[shard], self.groups[shard].indexes());
        let observations = &mut *self.recorder.observations[shard].borrow_mut();
        let last = replay(log, |_, machine| machine.applied_index() >= end);
        let Some(to) = recovered_to(&self.plan, shard) else {
            for at in nodes {
                self.nodes[at].image.restore_from(&outage.disks[at], RestoreMode::RolledBack);
            }
            observations.log = log.range(..=end).map(|(index, it)| (*index, it.clone())).collect();
            observe_start(observations, &last);
            return ShardStates { last, recovered: None };
        };
        let mut machine = replay(log, |record, machine| {
            let has_joined = machine.shard().is_some_and(|layout| layout.local_index().is_some());
            record.applied_at >= to && has_joined || machine.applied_index() >= end
        });
        let (index, new_id) = (machine.applied_index(), !machine.cluster_id());
        machine.move_to_new_cluster(new_id, machine.last_stamp(), &mut ());
        let first = &self.nodes[nodes.next().expect("a shard has a node")];
        first.image.restore_from(&write_directory(&mut machine), RestoreMode::RolledBack);
        nodes.for_each(|at| self.sim.crash(self.nodes[at].name.as_str()));
        observations
            .log
            .insert(index, LogRecord { digest: machine.digest(), ..LogRecord::default() });
        observe_start(observations, &machine);
        ShardStates { last, recovered: Some((machine, log[&index].applied_at)) }
    }

    /// Steps the world until a search has succeeded after the last move. `take_search` returns the
    /// result of checking a new reply, if there is one.
    fn drive_recovery(
        &mut self,
        shards: &[ShardStates],
        take_search: impl Fn() -> Option<Result<(), Violation>>,
    ) -> Vec<Violation> {
        loop {
            self.sim.step().expect("the client does not fail");
            self.supervise(self.sim.elapsed());
            let mut found = std::mem::take(&mut self.violations);
            found.extend(
                panics::take_recorded().into_iter().map(|it| Violation::new("no-panic", it)),
            );
            for (group, states) in self.groups.iter().zip(shards) {
                let observations = &mut *group.observations.borrow_mut();
                let reused = check_revision(observations, states);
                found.extend(group.label(observations.violations.drain(..).chain(reused)));
            }
            let search = take_search();
            // A search succeeds only if every slot is served.
            let is_done = search.is_some() && self.compare_shards(check_moves_ended).is_none();
            found.extend(search.and_then(Result::err));
            if self.sim.elapsed() > DEADLINE {
                let stuck = || Violation::new("progress", "no search succeeds".to_owned());
                found.push(self.compare_shards(check_moves_ended).unwrap_or_else(stuck));
            }
            if is_done || !found.is_empty() {
                return found;
            }
        }
    }
}

fn observe_start(observations: &mut Observations, machine: &StateMachine) {
    let observer = observations.shard.as_mut().expect("the plan has shards");
    observations.violations.extend(observer.observe(machine, &mut LogRecord::default()));
}

/// Returns a disk with the data directory of a new node.
fn write_directory(machine: &mut StateMachine) -> SharedDiskImage {
    let (image, storage_id) = (SharedDiskImage::default(), machine.cluster_id());
    let end = (machine.begin_snapshot(), machine.last_stamp().wall_ms());
    let mut chunks = std::iter::from_fn(|| machine.step_snapshot(64 << 10))
        .map(|step| Ok(step.expect("the state is intact").0));
    let config = LogConfig { segment_bytes: 64 << 10, reserve_bytes: 0, ..LogConfig::default() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let created = create(Arc::new(image.mount()), config, storage_id, end, &mut chunks);
    runtime.expect("the runtime starts").block_on(created).expect("the disk has no faults");
    image
}

/// Attaches the recovered shards as `steadfast shard replace` does.
async fn replace_shards(plan: Plan) {
    let (layout, mut replies) = (plan.layout(), Vec::new());
    for shard in layout.shards() {
        let node = *layout.nodes(shard).start();
        // The read waits until the node has applied its log.
        while !matches!(query(node, &argv([b"DBSIZE"])).await, Some(Value::Int(_))) {
            sleep(SEARCH_INTERVAL).await;
        }
        let reply = query(node, &argv([b"INSPECT", b"SHARDS"])).await;
        let reply =
            reply.and_then(|it| ShardsReply::from_json(it.bytes())).expect("the node serves");
        replies.push((recovered_to(&plan, shard).map(|_| node), reply));
    }
    let layouts = replies.iter().filter_map(|(_, it)| Layout::decode(it.encoded_layout.as_ref()?));
    let layouts: Vec<_> = layouts.filter(|layout| layout.deployment_id().is_some()).collect();
    let recovered = || replies.iter().filter_map(|(node, reply)| Some(((*node)?, reply)));
    let groups = recovered().filter_map(|(_, it)| {
        Shard::parse(it.name.as_bytes(), it.cluster_id.as_bytes(), it.encoded_nodes.as_bytes())
    });
    let known = Layout::combine(&layouts.iter().collect::<Vec<_>>());
    let replaced = known.and_then(|it| it.with_groups(&groups.collect::<Vec<_>>(), EPOCH_MS));
    let command = argv([b"CLUSTER", b"REPLACE", &replaced.expect("the layouts agree").encode()]);
    for (node, _) in recovered() {
        while query(node, &command).await != Some(Value::ok()) {
            sleep(SEARCH_INTERVAL).await;
        }
    }
}

/// Stores the reply to each successful search in `latest`.
async fn keep_searching(recorder: Recorder, latest: Rc<RefCell<Option<Value>>>) -> turmoil::Result {
    let mut client = Client::new("c1".to_owned(), 1, recorder);
    loop {
        client.move_to(1);
        let outcome = client.call(search_request()).await;
        latest.replace(outcome.reply().filter(|reply| !reply.is_error("")).cloned());
        sleep(SEARCH_INTERVAL).await;
    }
}

fn check_revision(observations: &Observations, states: &ShardStates) -> Option<Violation> {
    observations.shard.as_ref()?.layout().filter(|layout| !layout.needs_repair())?;
    // A recovered state has no record of its own.
    let (index, record) = observations.log.last_key_value().filter(|(_, it)| it.term > 0)?;
    let (revision, used) = (record.revision, states.last.revision());
    (revision < used).then(|| {
        let text = format!("entry {index} has the revision {revision}, but {used} has been used");
        Violation::new("fence", text)
    })
}

/// Returns the time until which the acknowledged writes to `slot` must have survived.
fn kept_until(shards: &[ShardStates], slot: u16, outage: Duration) -> Duration {
    let epoch_if_owned = |machine: &StateMachine| {
        let layout = machine.shard().filter(|it| it.owned_slots().contains(slot));
        layout.map(|layout| layout.epoch_of(slot).0)
    };
    let owner = shards.iter().max_by_key(|it| epoch_if_owned(&it.last)).expect("there are shards");
    match &owner.recovered {
        None => outage,
        Some((machine, at)) if epoch_if_owned(machine) == epoch_if_owned(&owner.last) => *at,
        Some(_) => Duration::ZERO,
    }
}
