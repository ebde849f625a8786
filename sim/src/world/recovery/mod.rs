//! Replaces shards of a finished run, in a second world. That world starts as if all nodes had been
//! killed at one moment of the run. Some shards are lost. The operator rebuilds them from an earlier
//! state with the code of `steadfast recover`, starts them empty, or gives them up. Their old nodes may
//! return afterwards, and copies of any shard may run beside the deployment.
//!
//! * `one-owner` holds throughout, and in the end every slot is served.
//! * `fence`: a shard serves only with a revision above all that it, or a lost owner of its slots, has used.
//! * `conservation`: no document is lost, unless its shard has forgotten the write or the move.
//! * `identity`: see `identity.rs`. In addition, an old group that can reach another shard stops serving,
//!   and a copy serves no key.

mod groups;
mod identity;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::machine::StateMachine;
use steadfast_core::shard::{BatchPhase, Layout};
use steadfast_replication::storage::{LogConfig, create};
use steadfast_server::replica::sandbox::LuaSandbox;
use tokio::task::spawn_local;
use tokio::time::sleep;

use self::groups::{Disks, Role, SecondGroup, configure, groups_after, second_plan};
use super::World;
use super::build::CLIENTS;
use super::checks::FinishedRun;
use super::restore::replay;
use crate::base::{Violation, panics};
use crate::check::observer::{LogRecord, Observations};
use crate::check::shard::{Documents, ShardObserver, check_moves_ended};
use crate::client::Recorder;
use crate::history::value::{Value, argv};
use crate::plan::{ClockPlan, Copies, PlannedRecovery, Remedy};
use crate::ports::clock::EPOCH_MS;
use crate::ports::disk::{RestoreMode, SharedDiskImage};
use crate::workload::operator::query;
use crate::workload::replacement::{give_up, keep_changing_users, replace};
use crate::workload::shard::search_request;

/// The time between the outage and the start of the second world.
const DOWNTIME: Duration = Duration::from_secs(5);
/// The time by which the repairs and the interrupted moves must have ended.
const DEADLINE: Duration = Duration::from_secs(30);
/// How long groups outside the deployment run after that. A configuration shard without links accepts
/// changes only after ten seconds.
const OUTSIDERS_RUN_FOR: Duration = Duration::from_secs(13);
/// The time for the followers to apply the layout on which the shards have agreed.
const FOLLOWER_LAG: Duration = Duration::from_millis(500);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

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
    /// The state at the outage. For a shard that is not lost, see also `apply_stored_entries`.
    last: StateMachine,
    remedy: Option<Remedy>,
    /// If the shard is recovered, its new state, and when that was current.
    recovered: Option<(StateMachine, Duration)>,
}

impl ShardStates {
    /// Adds to `last` the entries that the shard had stored before the outage, and has applied only after
    /// its restart. `log` is that of the second world, where every new entry has a higher term.
    fn apply_stored_entries(&mut self, log: &BTreeMap<u64, LogRecord>) {
        let end = self.last.applied_index();
        let term = log.get(&end).map(|it| it.term);
        for (index, record) in log.range(end + 1..).take_while(|(_, it)| Some(it.term) == term) {
            let applied =
                self.last.apply(*index, &record.payload, &mut LuaSandbox::default(), &mut ());
            applied.expect("a node has applied this entry");
        }
    }
}

/// What the world and the tasks of its client share.
#[derive(Default)]
struct Progress {
    /// The reply to the last successful search in the deployment, until it is checked.
    search: RefCell<Option<Value>>,
    /// The reply to the first successful search in the drill.
    drill_search: RefCell<Option<Value>>,
    /// The hosts that `identity` asks, and those that they must not name.
    checked_hosts: RefCell<(Vec<u64>, Vec<u64>)>,
    /// A host with a copy that has just answered a read.
    serving_copy: Cell<Option<u64>>,
    violations: RefCell<Vec<Violation>>,
}

struct SecondWorld<'a> {
    world: World<'a>,
    groups: Vec<SecondGroup>,
    /// By the number of the shard.
    shards: Vec<ShardStates>,
    progress: Rc<Progress>,
}

/// Carries out and checks the recovery of a run's plan.
pub(super) fn check(run: &FinishedRun<'_>, outage: &Outage) -> Vec<Violation> {
    let recovery = run.plan.header.recovery.as_ref().expect("an outage belongs to a recovery");
    let documents = Documents::of(&run.history.operations);
    let mut second = SecondWorld::new(run, recovery, outage);
    second.start_operator(recovery);
    let check_search = |shards: &[ShardStates], reply: &Value| {
        let since = |key: &[u8]| kept_until(shards, slot_of(key), outage.at);
        documents.problem(reply, since, outage.at).map(|text| Violation::new("conservation", text))
    };
    let mut violations = second.drive(recovery, &check_search).err().unwrap_or_default();
    if violations.is_empty() && matches!(recovery.copies, Some(Copies::Drill(_))) {
        violations.extend(check_drill(second.progress.drill_search.take(), &documents, outage.at));
    }
    violations.iter_mut().for_each(|it| it.text.insert_str(0, "after the recovery, "));
    violations
}

/// Checks the reply to a search in the drill. Its shards are from slightly different times, so it may lack
/// the documents of a batch.
fn check_drill(
    reply: Option<Value>,
    documents: &Documents<'_>,
    outage: Duration,
) -> Option<Violation> {
    let Some(reply) = reply.filter(|it| it.elements().len() > 1) else {
        return Some(Violation::new(
            "progress",
            "no search in the drill finds a document".to_owned(),
        ));
    };
    let problem = documents.problem(&reply, |_| Duration::ZERO, outage)?;
    Some(Violation::new("conservation", format!("in the drill, {problem}")))
}

type SearchChecker<'a> = &'a dyn Fn(&[ShardStates], &Value) -> Option<Violation>;

impl SecondWorld<'_> {
    fn new(run: &FinishedRun<'_>, recovery: &PlannedRecovery, outage: &Outage) -> Self {
        let groups = groups_after(recovery, run.groups.len());
        let plan = second_plan(run.plan, &groups, &outage.clocks);
        let recorder = Recorder::new(plan.layout());
        let group_of = |id| groups[recorder.layout.shard_of(id)];
        let world =
            World::new(&plan, &recorder, None, |id, _| configure(run.plan, group_of(id), id));
        let states = |shard: usize| ShardStates {
            last: replay(&run.groups[shard].log, |_, it| {
                it.applied_index() >= outage.indexes[shard]
            }),
            remedy: recovery.lost.iter().find(|(lost, _)| *lost == shard).map(|(_, it)| *it),
            recovered: None,
        };
        let shards = (0..run.groups.len()).map(states).collect();
        let mut second = Self { world, groups, shards, progress: Rc::default() };
        for number in 0..second.groups.len() {
            second.prepare_group(number, &run.groups[second.groups[number].shard].log, outage);
        }
        second
    }

    /// Fills the disks of a group, and gives its observer the state from which it starts. `log` is that
    /// of its shard.
    fn prepare_group(&mut self, number: usize, log: &BTreeMap<u64, LogRecord>, outage: &Outage) {
        let (SecondGroup { shard, disks, role }, world) = (self.groups[number], &mut self.world);
        let (end, nodes) = (outage.indexes[shard], world.groups[number].indexes());
        let observations = &mut *world.recorder.observations[number].borrow_mut();
        if role != Role::Member {
            // It may serve the same slots as the deployment.
            observations.shard =
                Some(ShardObserver::new(&world.recorder.layout, number, &Rc::default()));
        }
        match disks {
            Disks::Kept => {
                for (at, old) in nodes.clone().zip(world.groups[shard].indexes()) {
                    world.nodes[at].image.restore_from(&outage.disks[old], RestoreMode::RolledBack);
                }
                observations.log = log.range(..=end).map(|(at, it)| (*at, it.clone())).collect();
                observe_start(observations, &self.shards[shard].last);
            }
            Disks::Recovered(to) => {
                let mut machine = replay(log, |record, machine| {
                    let has_joined = machine.shard().is_some_and(|it| it.local_index().is_some());
                    record.applied_at >= to && has_joined || machine.applied_index() >= end
                });
                let (index, new_id) =
                    (machine.applied_index(), !machine.cluster_id() ^ number as u128);
                machine.move_to_new_cluster(new_id, machine.last_stamp(), &mut ());
                let image = &world.nodes[nodes.start].image;
                image.restore_from(&write_directory(&mut machine), RestoreMode::RolledBack);
                let record = LogRecord { digest: machine.digest(), ..LogRecord::default() };
                observations.log.insert(index, record);
                observe_start(observations, &machine);
                if role == Role::Member {
                    self.shards[shard].recovered = Some((machine, log[&index].applied_at));
                }
            }
            Disks::Empty => {}
        }
        let running = match (role, disks) {
            (Role::Old, _) => 0,
            (_, Disks::Kept) => nodes.len(),
            _ => 1,
        };
        nodes.skip(running).for_each(|at| world.sim.crash(world.nodes[at].name.as_str()));
    }

    /// Returns the numbers of the groups with this role, in the order of their shards.
    fn numbers(&self, role: Role) -> Vec<usize> {
        let mut numbers: Vec<_> =
            (0..self.groups.len()).filter(|at| self.groups[*at].role == role).collect();
        numbers.sort_by_key(|at| self.groups[*at].shard);
        numbers
    }

    /// Returns the hosts of a group. A new group uses only its first one.
    fn hosts_of(&self, group: usize) -> Vec<u64> {
        let count = if self.groups[group].disks == Disks::Kept { usize::MAX } else { 1 };
        self.world.recorder.layout.nodes(group).take(count).collect()
    }

    fn hosts(&self, role: Role) -> Vec<u64> {
        self.numbers(role).into_iter().flat_map(|at| self.hosts_of(at)).collect()
    }

    fn start_operator(&mut self, recovery: &PlannedRecovery) {
        let [members, old, copies, drill] =
            [Role::Member, Role::Old, Role::Copy, Role::Drill].map(|it| self.hosts(it));
        let groups = self.numbers(Role::Member);
        let first = self.hosts_of(groups[0]);
        let (kept, new): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|at| self.groups[*at].disks == Disks::Kept);
        let new: Vec<_> = new.into_iter().flat_map(|at| self.hosts_of(at)).collect();
        let kept: Vec<_> = kept.into_iter().map(|at| self.hosts_of(at)).collect();
        let lost = recovery.lost.iter().filter(|(_, remedy)| *remedy == Remedy::GiveUp);
        let given_up: Vec<usize> = lost.map(|(shard, _)| *shard).collect();
        let progress = Rc::clone(&self.progress);
        self.world.sim.client(CLIENTS, async move {
            copies.iter().for_each(|id| drop(spawn_local(keep_reading(*id, Rc::clone(&progress)))));
            let copies = [&copies[..], &drill].concat();
            copies.iter().chain(&old).for_each(|id| drop(spawn_local(keep_changing_users(*id))));
            progress.checked_hosts.replace((members, copies));
            spawn_local(check_identity(Rc::clone(&progress)));
            spawn_local(run_drill(drill, Rc::clone(&progress)));
            for shard in given_up {
                give_up(&first, shard).await;
            }
            replace(&new, &kept).await;
            for node in first.iter().cycle() {
                progress.search.replace(search(*node).await);
                sleep(QUERY_INTERVAL).await;
            }
            unreachable!("a group has a node")
        });
    }

    fn drive(
        &mut self,
        recovery: &PlannedRecovery,
        check_search: SearchChecker<'_>,
    ) -> Result<(), Vec<Violation>> {
        // A search succeeds only if every slot is served.
        while !(self.step(check_search)? && self.check_agreement().is_none()) {
            if self.world.sim.elapsed() > DEADLINE {
                let stuck = || Violation::new("progress", "no search succeeds".to_owned());
                return Err(vec![self.check_agreement().unwrap_or_else(stuck)]);
            }
        }
        let returning = if recovery.old_nodes_return { self.hosts(Role::Old) } else { Vec::new() };
        if returning.is_empty() && recovery.copies.is_none() {
            return Ok(());
        }
        self.run_for(FOLLOWER_LAG, check_search)?;
        returning.iter().for_each(|id| self.world.sim.bounce(format!("n{id}")));
        self.add_old_hosts(returning);
        self.run_for(OUTSIDERS_RUN_FOR, check_search)?;
        let mut old = self.numbers(Role::Old).into_iter().filter(|_| recovery.old_nodes_return);
        let found = old.find_map(|at| self.check_retired(at)).or_else(|| self.check_agreement());
        found.map_or(Ok(()), |it| Err(vec![it]))
    }

    /// Makes `identity` check that no client is sent to these old hosts. A shard that was removed has no
    /// links, and does not learn of their replacement.
    fn add_old_hosts(&self, old: Vec<u64>) {
        let (members, outsiders) = &mut *self.progress.checked_hosts.borrow_mut();
        let layout_of = |id| self.layout_of(self.world.recorder.layout.shard_of(id));
        members.retain(|id| layout_of(*id).is_some_and(|layout| !layout.is_removed()));
        outsiders.extend(old);
    }

    fn run_for(
        &mut self,
        time: Duration,
        check_search: SearchChecker<'_>,
    ) -> Result<(), Vec<Violation>> {
        let end = self.world.sim.elapsed() + time;
        while self.world.sim.elapsed() < end {
            self.step(check_search)?;
        }
        Ok(())
    }

    /// Advances the world by one tick, and returns whether a search has succeeded.
    fn step(&mut self, check_search: SearchChecker<'_>) -> Result<bool, Vec<Violation>> {
        self.world.sim.step().expect("the client does not fail");
        // A copy may refuse to run.
        for id in self.hosts(Role::Copy) {
            self.world.nodes[id as usize - 1].exit_message.take();
        }
        self.world.supervise(self.world.sim.elapsed());
        let mut found = std::mem::take(&mut self.world.violations);
        found.extend(panics::take_recorded().into_iter().map(|it| Violation::new("no-panic", it)));
        for number in self.numbers(Role::Member) {
            let group = &self.world.groups[number];
            let observations = &mut *group.observations.borrow_mut();
            let SecondGroup { shard, disks, .. } = self.groups[number];
            if disks == Disks::Kept {
                self.shards[shard].apply_stored_entries(&observations.log);
            }
            let reused = check_revision(observations, shard, &self.shards);
            found.extend(group.label(observations.violations.drain(..).chain(reused)));
        }
        let reply = self.progress.search.take();
        found.extend(self.progress.violations.take());
        found.extend(self.progress.serving_copy.take().and_then(|id| self.check_serving_copy(id)));
        found.extend(reply.as_ref().and_then(|reply| check_search(&self.shards, reply)));
        if found.is_empty() { Ok(reply.is_some()) } else { Err(found) }
    }

    /// Checks that the shards have ended their moves and repairs, and have the same map.
    fn check_agreement(&self) -> Option<Violation> {
        let (members, observations) =
            (self.numbers(Role::Member), &self.world.recorder.observations);
        let first = observations[members[0]].borrow();
        members.iter().find_map(|at| {
            check_moves_ended(first.shard.as_ref()?, observations[*at].borrow().shard.as_ref()?)
        })
    }

    fn layout_of(&self, group: usize) -> Option<Layout> {
        self.world.recorder.observations[group].borrow().shard.as_ref()?.layout().cloned()
    }

    /// Checks a copy that has answered a read. No other shard accepts it, so none can have confirmed it.
    fn check_serving_copy(&self, id: u64) -> Option<Violation> {
        let layout = self.layout_of(self.world.recorder.layout.shard_of(id))?;
        let shard = layout.others().next().filter(|_| layout.is_serving())?;
        let text = format!("the copy on n{id} serves, although shard {shard} may have its slots");
        Some(Violation::new("identity", text))
    }

    /// Checks that an old group has stopped serving, if it knows the address of a remaining shard.
    fn check_retired(&self, old: usize) -> Option<Violation> {
        let layout = self.layout_of(old).filter(Layout::is_serving)?;
        let is_reachable = |shard: usize| {
            self.shards[shard].remedy.is_none()
                && self.layout_of(shard).is_some_and(|it| !it.is_removed())
        };
        let shard = layout.others().find(|shard| is_reachable(*shard))?;
        let text =
            format!("the old group of shard {old} can reach shard {shard}, and still serves");
        Some(Violation::new("identity", text))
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

/// Returns the reply of `node` to a search for all documents, if that succeeds.
async fn search(node: u64) -> Option<Value> {
    query(node, &search_request().calls()[0]).await.filter(|reply| !reply.is_error(""))
}

/// Makes a new deployment of the groups on `hosts`, if there are any, and waits until it serves.
async fn run_drill(hosts: Vec<u64>, progress: Rc<Progress>) {
    replace(&hosts, &[]).await;
    while !hosts.is_empty() && progress.drill_search.borrow().is_none() {
        progress.drill_search.replace(search(hosts[0]).await);
        sleep(QUERY_INTERVAL).await;
    }
}

async fn keep_reading(copy: u64, progress: Rc<Progress>) {
    for key in [b"a", b"b", b"c", b"d"].into_iter().cycle() {
        if query(copy, &argv([b"EXISTS", key])).await.is_some_and(|reply| !reply.is_error("")) {
            progress.serving_copy.set(Some(copy));
        }
        sleep(QUERY_INTERVAL).await;
    }
}

/// Runs `identity` on one host of the deployment after the other.
async fn check_identity(progress: Rc<Progress>) {
    for turn in 0..usize::MAX {
        let (members, outsiders) = progress.checked_hosts.borrow().clone();
        let found = identity::check(members[turn % members.len()], &outsiders).await;
        progress.violations.borrow_mut().extend(found);
        sleep(QUERY_INTERVAL).await;
    }
}

/// Checks the revision of the group that is the shard `own` now.
fn check_revision(
    observations: &Observations,
    own: usize,
    shards: &[ShardStates],
) -> Option<Violation> {
    let layout = observations.shard.as_ref()?.layout().filter(|layout| layout.is_serving())?;
    // A recovered state has no record of its own.
    let (index, record) = observations.log.last_key_value().filter(|(_, it)| it.term > 0)?;
    let has_slots_of = |lost: &ShardStates| {
        let slots = lost.last.shard().filter(|_| lost.remedy.is_some()).map(Layout::served_slots);
        slots.is_some_and(|slots| !slots.intersection(layout.served_slots()).is_empty())
    };
    let is_member = layout.local_index().is_some();
    let mut earlier =
        shards.iter().enumerate().filter(|(_, it)| record.revision < it.last.revision());
    let (shard, states) =
        earlier.find(|(shard, it)| *shard == own && is_member || has_slots_of(it))?;
    let (revision, used) = (record.revision, states.last.revision());
    let text =
        format!("entry {index} has the revision {revision}, but shard {shard} has used {used}");
    Some(Violation::new("fence", text))
}

/// Returns the time until which the acknowledged writes to `slot` must have survived.
fn kept_until(shards: &[ShardStates], slot: u16, outage: Duration) -> Duration {
    let epoch_if_owned = |machine: &StateMachine| {
        let layout = machine.shard().filter(|it| it.owned_slots().contains(slot));
        layout.map(|layout| layout.epoch_of(slot).0)
    };
    // The keys of a committed batch belong to its target.
    let is_given_away = |machine: &StateMachine| {
        machine.shard().and_then(Layout::outgoing).is_some_and(|batch| {
            batch.phase() == BatchPhase::Committed
                && batch.slots().contains(&slot)
                && shards[batch.target as usize].remedy == Some(Remedy::GiveUp)
        })
    };
    let owner = shards.iter().max_by_key(|it| epoch_if_owned(&it.last)).expect("there are shards");
    let (machine, at) = match (&owner.recovered, owner.remedy) {
        (Some((machine, at)), _) => (machine, *at),
        (None, None) => (&owner.last, outage),
        (None, Some(_)) => return Duration::ZERO,
    };
    let is_kept = epoch_if_owned(machine) == epoch_if_owned(&owner.last) && !is_given_away(machine);
    if is_kept { at } else { Duration::ZERO }
}
