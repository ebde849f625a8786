//! Restores a backup of a finished run on a new node. That node is then flushed and gets new
//! writes, and the flush is undone. The node can suffer a fault during each load. The steps use the
//! code of `steadfast backup`, `restore` and `undo`, and `check/restore.rs` verifies the results.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::machine::StateMachine;
use steadfast_core::state::load::{LoadPhase, LoadRoom};
use steadfast_ops::history::{History, Point};
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_ops::import::feed::ImportStep;
use steadfast_ops::import::files::FileReader;
use steadfast_ops::import::later_writes::LaterReplay;
use steadfast_ops::import::metadata::BackupUsers;
use steadfast_ops::import::past::{KeyFilter, LaterKeys, PastSelection, PastSource, Undo};
use steadfast_ops::import::plan::{Everything, LoadPlan, PlanDetail, Selection};
use steadfast_ops::import::report::ImportStats;
use steadfast_replication::ports::Clock;
use steadfast_server::config::{Config, Persistence};
use steadfast_server::redis_format::{
    ExportOptions, RdbItem, RedisFiles, export_state, write_state,
};
use steadfast_server::replica::sandbox::LuaSandbox;
use tokio::time::sleep;

use super::World;
use super::build::{CLIENTS, node_config};
use crate::base::rng::SimRng;
use crate::base::{Violation, panics};
use crate::check::observer::LogRecord;
use crate::check::restore;
use crate::client::{Client, Recorder};
use crate::history::value::Value;
use crate::history::{Outcome, Request};
use crate::plan::{ClockPlan, Fault, Plan, PlannedFault, Target, Trigger, UNLIMITED_HISTORY};
use crate::ports::clock::{EPOCH_MS, SimClock};
use crate::ports::disk::SharedDiskImage;
use crate::ports::net::ClientStream;

/// The time between two steps, in which the node starts or completes its evictions.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a fault lasts, and how long after the start of a load it can begin.
const FAULT_MS: u64 = 50;
const FAULT_DELAY_MS_MAX: u64 = 40;
/// This many new keys fill `maxmemory` after the flush.
const KEYS_PER_CACHE: u64 = 32;
/// Enough fields for a hash to be loaded in two parts.
const LARGE_HASH_FIELDS: usize = 1030;

/// The writes before the flush. Registers are protected from eviction, which would hide whether one was
/// overwritten.
const OLD_WRITES: &[&str] = &[
    "MSET register:0 old register:1 old register:2 old register:3 old register:4 old register:5 old",
    "HSET register:jobs a 1",
    "HSET register:user a 1",
    "HSET register:tokens a 1 b 1 c 1 d 1",
    "SET register:held me NX EX 999",
    "SET register:released me NX EX 999",
    "SET register:untimed me NX",
    "RPUSH merged 1 1 2",
    "RPUSH emptied 1",
    "RPUSH deleted 1",
    "RPUSH processing 1 1 2",
];
const LATER_WRITES: &[&str] = &[
    "FLUSHALL",
    "SET register:1 new",
    "EXPIRE register:3 0",
    "RPUSH merged 1",
    "RPUSH emptied 1",
    "LTRIM emptied 1 0",
    "EVAL return(redis.call('DEL',ARGV[1])) 0 deleted",
    "LREM processing 1 1",
    "HSET register:jobs a 2 b 1",
    "HSET register:user a 2",
    "HDEL register:tokens a",
    "HDEL register:large 1029",
    "EVAL return(redis.call('HDEL','register:tokens','b')) 0",
    "EVAL return(redis.call('EXISTS',KEYS[1],KEYS[2])) 2 register:released register:0",
    "EVAL return(redis.call('SET','register:2','new')) 0",
];
/// The tool's replay does not have these writes, so the node must remember them.
const WRITES_DURING_LOAD: &[&str] = &[
    "DEL register:4",
    "HDEL register:tokens c",
    "EVAL redis.call('DEL','register:5')return(redis.call('EXISTS','register:untimed')) 0",
];
/// The keys that must not come back.
const KEPT: &[&str] = &[
    "register:1",
    "register:2",
    "register:3",
    "register:4",
    "register:5",
    "register:released",
    "register:untimed",
    "deleted",
];
/// The elements that must not come back, each after its key.
const REMOVED: &[(&str, &str)] = &[
    ("register:tokens", "a"),
    ("register:tokens", "b"),
    ("register:tokens", "c"),
    ("register:large", "1029"),
    ("processing", "1"),
];

type StepResult<T> = Result<T, Box<dyn Error>>;

/// Carries out and checks both procedures, if the plan asks for a backup.
pub(super) fn check(plan: &Plan, log: &BTreeMap<u64, LogRecord>) -> Vec<Violation> {
    let Some(backup_at) = plan.header.backup_ms.map(Duration::from_millis) else {
        return Vec::new();
    };
    // The hardest state to restore is one in which eviction is catching up.
    let source = replay(log, |record, machine| {
        let delay = if machine.exceeds_limit() { Duration::ZERO } else { PAUSE };
        record.applied_at >= backup_at + delay && machine.revision() > 0
    });
    let mut target = Plan { header: plan.header.clone(), faults: Vec::new() };
    let skew_ms = source.last_stamp().wall_ms() as i64 - EPOCH_MS as i64;
    target.header.clocks = vec![ClockPlan { skew_ms, drift_ppm: 0 }];
    target.header.latency_ms = 1;
    let recorder = Recorder::new(target.layout());
    let mut world = World::new(&target, &recorder, None, |id, plan| Config {
        persistence: Persistence::default().with_history(UNLIMITED_HISTORY),
        ..node_config(id, plan)
    });
    let (image, clock) = (world.nodes[0].image.clone(), world.nodes[0].clock.clone());
    let (has_begun_load, mut rng) = (Rc::default(), SimRng::new(plan.header.seed, "restore"));
    let operator = Operator { recorder, image, clock, has_begun_load: Rc::clone(&has_begun_load) };
    let is_smaller = source.evicts() && source.memory_limit().is_some() && rng.chance(30);
    let new_keys = rng.pick(&[KEYS_PER_CACHE / 4, KEYS_PER_CACHE]);
    let violations = Rc::new(RefCell::new(Vec::new()));
    let (found, log) = (Rc::clone(&violations), log.clone());
    world.sim.client(CLIENTS, async move {
        let failure = |check, error| Some(Violation::new(check, format!("a step failed: {error}")));
        let backup = operator
            .restore_backup(&log, &source, is_smaller)
            .await
            .unwrap_or_else(|it| failure("backup", it));
        let undo =
            Box::pin(operator.undo_flush(new_keys)).await.unwrap_or_else(|it| failure("undo", it));
        found.borrow_mut().extend(backup.into_iter().chain(undo));
        Ok(())
    });
    let stuck = run_with_faults(&mut world, &has_begun_load, &mut rng)
        .err()
        .map(|it| Violation::new("progress", format!("restore: {it}")));
    let panicked = panics::take_recorded().into_iter().map(|text| Violation::new("no-panic", text));
    panicked.chain(stuck).chain(violations.take()).collect()
}

/// Runs until the operator has finished, and injects a fault into half of the loads.
fn run_with_faults(
    world: &mut World<'_>,
    has_begun_load: &Cell<bool>,
    rng: &mut SimRng,
) -> StepResult<()> {
    let (node, mut number) = (Target::Node(1), 0);
    let faults = [
        Fault::Kill { node },
        Fault::PowerCut { node, silent: false },
        Fault::Pause { node },
        Fault::HungDisk { node },
    ];
    while !world.sim.step()? {
        let now = world.sim.elapsed();
        if has_begun_load.take() && rng.chance(50) {
            number += 1;
            let when = Trigger::At(now.as_millis() as u64 + rng.between(0, FAULT_DELAY_MS_MAX));
            let fault = faults[rng.below(faults.len() as u64) as usize].clone();
            world.pending_faults.push(PlannedFault {
                number,
                shard: 0,
                when,
                duration_ms: FAULT_MS,
                fault,
            });
        }
        world.end_expired_faults(now);
        world.start_due_faults(now);
    }
    Ok(())
}

/// Applies the log up to the first entry that `is_last` accepts, or to its end.
pub(super) fn replay(
    log: &BTreeMap<u64, LogRecord>,
    is_last: impl Fn(&LogRecord, &StateMachine) -> bool,
) -> StateMachine {
    let (mut machine, mut sandbox) = (StateMachine::default(), LuaSandbox::default());
    for (index, record) in log {
        let applied = machine.apply(*index, &record.payload, &mut sandbox, &mut ());
        applied.expect("a node has applied this entry");
        if is_last(record, &machine) {
            break;
        }
    }
    machine
}

/// Runs the procedures on the new node.
struct Operator {
    recorder: Recorder,
    image: SharedDiskImage,
    clock: SimClock,
    /// Tells the world that it may inject a fault.
    has_begun_load: Rc<Cell<bool>>,
}

impl Operator {
    fn client(&self, name: &str) -> Client {
        Client::new(name.to_owned(), 1, self.recorder.clone())
    }

    /// With `is_smaller`, the node has only three quarters of its memory during the restore.
    async fn restore_backup(
        &self,
        log: &BTreeMap<u64, LogRecord>,
        source: &StateMachine,
        is_smaller: bool,
    ) -> StepResult<Option<Violation>> {
        sleep(PAUSE).await;
        let mut file = Vec::new();
        write_state(source, &mut file)?;
        let (stats, _) = self
            .with_retry(async || {
                let options = CopyOptions {
                    existing: ExistingData::Flush,
                    room: if is_smaller { LoadRoom::Evict } else { LoadRoom::UNLIMITED },
                    when_full: WhenFull::SkipKeys,
                    users: Some(BackupUsers::new("")),
                    applies_settings: true,
                    ..CopyOptions::default()
                };
                let maxmemory = is_smaller.then(|| source.used_bytes() / 4 * 3);
                load(&file, Box::new(Everything::default()), options, maxmemory, None, async || {
                    Ok(())
                })
                .await
            })
            .await?;
        let violation = restore::check_backup(log, source, &self.state().await, &stats, is_smaller);
        let maxmemory = format!("LOAD CONFIG maxmemory {}", source.settings().maxmemory());
        write_lines(&mut self.client("c1"), &[&maxmemory]).await?;
        Ok(violation)
    }

    async fn undo_flush(&self, new_keys: u64) -> StepResult<Option<Violation>> {
        let mut client = self.client("c2");
        let fields = (0..LARGE_HASH_FIELDS).map(|it| format!(" {it} "));
        let large: String =
            std::iter::once("HSET register:large".to_owned()).chain(fields).collect();
        write_lines(&mut client, &[&[&*large], OLD_WRITES].concat()).await?;
        let before_flush = self.state().await;
        write_lines(&mut client, LATER_WRITES).await?;
        let value = "x".repeat((before_flush.settings().maxmemory() / KEYS_PER_CACHE) as usize);
        for number in 0..new_keys {
            write_lines(&mut client, &[&format!("SET new:{number} {value} EX 30")]).await?;
        }
        let before = self.state().await;
        let (stats, is_repeated) = match self.with_retry(async || Box::pin(self.undo()).await).await
        {
            Err(error)
                if matches!(error.downcast_ref(), Some(ImportError::NoRoomForUndo { .. })) =>
            {
                return Ok(restore::check_refused_undo(&before_flush, &before));
            }
            result => result?,
        };
        let disk = self.image.copy().mount();
        let past = History::open(&disk, &|_| Ok(()))?.state_at(Point::BeforeFlush, None)?.machine;
        if past.revision() < before_flush.revision() {
            return Err("the undo has rebuilt a state that is too old".into());
        }
        let (past, before, after) = (&past, &before, &self.state_after_load());
        let (kept, removed, unmerged, stats) = (KEPT, REMOVED, "register:user", &stats);
        Ok(restore::Undo { past, before, after, kept, removed, unmerged, stats, is_repeated }
            .check())
    }

    /// Undoes the last flush, and returns the report.
    async fn undo(&self) -> StepResult<ImportStats> {
        let (disk, target) = (self.image.copy().mount(), connect().await?.status().await?.clone());
        let history = History::open(&disk, &|_| Ok(()))?;
        let past = LaterReplay::run(&history, (None, None), false, |state| {
            let (undo, mut file) =
                (Undo::new(state, &target, vec![b"register:jobs".to_vec()]), Vec::new());
            let options = ExportOptions { keeps_frames: true, ..ExportOptions::default() };
            export_state(state, options, &mut file, &|_| ())
                .map(|_| (PastSource::new(state, LaterKeys::Undo(undo.into())), file))
        })?;
        let (exported, replay) = past.machine;
        let (mut source, file) = exported?;
        if let LaterKeys::Undo(undo) = &mut source.later {
            undo.writes = replay.finish().0;
        }
        let selection = PastSelection::new(
            KeyFilter::default(),
            Arc::new(source),
            &target,
            self.clock.wall_ms(),
        );
        let (existing, when_full) = (ExistingData::Keep, WhenFull::SkipKeys);
        let options = CopyOptions {
            existing,
            when_full,
            is_undo: true,
            name: Some(1),
            ..CopyOptions::default()
        };
        let write = async || {
            for line in WRITES_DURING_LOAD {
                let command = Request::Command(line.split(' ').map(Vec::from).collect());
                match self.client("c3").call(command).await {
                    Outcome::Reply(Value::Int(_)) => {}
                    Outcome::Reply(_) => return Err(ImportError::Protocol),
                    Outcome::NotApplied(cause) | Outcome::Unknown(cause) => {
                        return Err(ImportError::ConnectionLost(io::Error::other(cause)));
                    }
                }
            }
            Ok(())
        };
        load(&file, Box::new(selection), options, None, Some(past.position.index + 1), write).await
    }

    /// Runs a load that a fault may hit, and runs it again if it loses its connection. Returns
    /// whether it did.
    async fn with_retry<T>(&self, load: impl AsyncFn() -> StepResult<T>) -> StepResult<(T, bool)> {
        self.has_begun_load.set(true);
        let first = Box::pin(load()).await;
        sleep(2 * PAUSE).await;
        match first {
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(ImportError::ConnectionLost(_) | ImportError::NoReply(_))
                ) =>
            {
                Ok((Box::pin(load()).await?, true))
            }
            result => Ok((result?, false)),
        }
    }

    /// Returns the state of the node after a pause.
    async fn state(&self) -> StateMachine {
        sleep(PAUSE).await;
        self.state_at(u64::MAX)
    }

    fn state_at(&self, index: u64) -> StateMachine {
        replay(&self.recorder.observations[0].borrow().log, |_, it| it.applied_index() >= index)
    }

    /// Returns the state after the entry that has ended the last load.
    fn state_after_load(&self) -> StateMachine {
        let last_running = Cell::new(0);
        replay(&self.recorder.observations[0].borrow().log, |_, machine| {
            if matches!(machine.load_phase(), Some(LoadPhase::Running(_))) {
                last_running.set(machine.applied_index());
            }
            false
        });
        self.state_at(last_running.get() + 1)
    }
}

/// Loads the selected items of an RDB file as the tools do. `maxmemory`
/// replaces that setting of the file. `after_start` runs before the first key is sent.
async fn load(
    file: &[u8],
    selection: Box<dyn Selection>,
    options: CopyOptions,
    maxmemory: Option<u64>,
    undone_flush: Option<u64>,
    after_start: impl AsyncFnOnce() -> Result<(), ImportError>,
) -> StepResult<ImportStats> {
    let (mut steps, mut copier) = (Vec::new(), connect().await?);
    let files = &RedisFiles::rdb("backup.rdb".as_ref());
    let reader = FileReader { files, open: &|_| Ok(Box::new(file)) };
    let target = copier.status().await?.clone();
    let keeps_data = options.existing == ExistingData::Keep;
    let kept = if keeps_data { target.clone() } else { target.clone().without_indexes() };
    let mut plan = reader.plan(selection, PlanDetail::Sizes(&kept))?;
    if keeps_data {
        LoadPlan::check_undo_memory(&[&plan], &target)?;
        plan.assign_rooms(&target);
    } else {
        plan.check_memory(&plan.apply_settings(target), false)?;
    }
    reader.steps(Some(&plan), &mut |mut step| {
        if let (ImportStep::Item(RdbItem::Setting(text)), Some(bytes)) = (&mut step, maxmemory)
            && text.starts_with(b"maxmemory ")
        {
            *text = format!("maxmemory {bytes}").into_bytes();
        }
        steps.push(step);
        Ok(())
    })?;
    copier.begin(options).await?;
    copier.start().await?;
    copier.begin_file(false, undone_flush).await?;
    after_start().await?;
    copier.stats.add_skipped(plan.found());
    for step in steps {
        copier.apply_step(step).await?;
    }
    copier.finish().await?;
    Ok(copier.stats)
}

async fn connect() -> StepResult<Copier> {
    let stream = Box::new(ClientStream::connect(1).await.map_err(ImportError::ConnectionLost)?);
    let mut copier = Copier::new(stream, Some(Duration::from_secs(5)));
    copier.wait_until_serving().await?;
    Ok(copier)
}

async fn write_lines(client: &mut Client, lines: &[&str]) -> StepResult<()> {
    for line in lines {
        let outcome = client.call(Request::Command(line.split(' ').map(Vec::from).collect())).await;
        if !outcome.reply().is_some_and(|it| *it == Value::ok() || matches!(it, Value::Int(_))) {
            return Err(outcome.readable().into());
        }
    }
    Ok(())
}
