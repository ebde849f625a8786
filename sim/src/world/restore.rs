//! Restores a backup of a finished run on a new node with the same settings. That node is then
//! flushed and gets new writes, and the flush is undone. The steps use the code of `steadfast
//! backup` and `steadfast restore`, and `check/restore.rs` verifies the results.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::machine::StateMachine;
use steadfast_core::state::load::LoadMode;
use steadfast_replication::ports::Clock;
use steadfast_server::config::{Config, Persistence};
use steadfast_server::history::{History, Point};
use steadfast_server::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_server::import::files::FileReader;
use steadfast_server::import::later_writes::LaterWrites;
use steadfast_server::import::metadata::BackupUsers;
use steadfast_server::import::past::{KeyFilter, PastSelection};
use steadfast_server::import::plan::{Everything, PlanDetail, Selection};
use steadfast_server::redis_format::{RedisFiles, write_state};
use steadfast_server::replica::sandbox::LuaSandbox;
use tokio::time::sleep;

use super::World;
use super::build::{CLIENTS, node_config};
use crate::base::{Violation, panics};
use crate::check::observer::LogRecord;
use crate::check::restore;
use crate::client::{Client, Recorder};
use crate::history::Request;
use crate::history::value::Value;
use crate::plan::{ClockPlan, Plan, UNLIMITED_HISTORY};
use crate::ports::clock::{EPOCH_MS, SimClock};
use crate::ports::disk::SharedDiskImage;
use crate::ports::net::ClientStream;

/// The time between two steps, in which the node starts or completes its evictions.
const PAUSE: Duration = Duration::from_millis(200);
/// The number of new keys after the flush. Together they take a quarter of `maxmemory`.
const NEW_KEYS: u64 = 8;
/// Enough fields for a hash to be loaded in two parts.
const LARGE_HASH_FIELDS: usize = 1030;

type StepResult<T> = Result<T, Box<dyn Error>>;

/// Carries out and checks both procedures, if the plan asks for a backup.
pub(super) fn check(plan: &Plan, log: &BTreeMap<u64, LogRecord>) -> Vec<Violation> {
    let Some(backup_at) = plan.header.backup_ms.map(Duration::from_millis) else {
        return Vec::new();
    };
    // While eviction is catching up, the data is more than an equal node holds (known problem
    // `backup-exceeds-limit`).
    let source = replay(log, |record, machine| {
        record.applied_at >= backup_at
            && machine.revision() > 0
            && machine.memory_limit().is_none_or(|limit| machine.used_bytes() <= limit)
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
    let operator = Operator { recorder, image, clock };
    let violations = Rc::new(RefCell::new(Vec::new()));
    let (found, log) = (Rc::clone(&violations), log.clone());
    world.sim.client(CLIENTS, async move {
        let failure = |check, error| Some(Violation::new(check, format!("a step failed: {error}")));
        let backup =
            operator.restore_backup(&log, &source).await.unwrap_or_else(|it| failure("backup", it));
        let undo = Box::pin(operator.undo_flush()).await.unwrap_or_else(|it| failure("undo", it));
        found.borrow_mut().extend(backup.into_iter().chain(undo));
        Ok(())
    });
    let stuck =
        world.sim.run().err().map(|it| Violation::new("progress", format!("restore: {it}")));
    let panicked = panics::take_recorded().into_iter().map(|text| Violation::new("no-panic", text));
    panicked.chain(stuck).chain(violations.take()).collect()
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
}

impl Operator {
    async fn restore_backup(
        &self,
        log: &BTreeMap<u64, LogRecord>,
        source: &StateMachine,
    ) -> StepResult<Option<Violation>> {
        sleep(PAUSE).await;
        let users = Some(BackupUsers::new(""));
        let options = CopyOptions { users, applies_settings: true, ..CopyOptions::default() };
        load(source, Box::new(Everything), options).await?;
        Ok(restore::check_backup(log, source, &self.state().await))
    }

    async fn undo_flush(&self) -> StepResult<Option<Violation>> {
        let mut client = Client::new("c1".to_owned(), 1, self.recorder.clone());
        // Registers are protected from eviction, which would hide whether one was overwritten.
        write(&mut client, &[b"MSET", b"register:0", b"old", b"register:1", b"old"]).await?;
        write(&mut client, &[b"SETRANGE", b"register:2", b"0", b"old"]).await?;
        write(&mut client, &[b"RPUSH", b"merged", b"1", b"2"]).await?;
        let fields: Vec<_> = (0..LARGE_HASH_FIELDS).map(|it| it.to_string()).collect();
        let pairs = fields.iter().flat_map(|field| [field.as_bytes(), b""]);
        let argv: Vec<_> = [&b"HSET"[..], b"register:large"].into_iter().chain(pairs).collect();
        write(&mut client, &argv).await?;
        let before_flush = self.state().await;
        write(&mut client, &[b"FLUSHALL"]).await?;
        write(&mut client, &[b"SET", b"register:1", b"new"]).await?;
        // The tool skips a key that SET has written. The node must protect this one.
        write(&mut client, &[b"SETRANGE", b"register:2", b"0", b"new"]).await?;
        // This element differs from the old ones (known problem `undo-drops-data`).
        write(&mut client, &[b"RPUSH", b"merged", b"3"]).await?;
        let value = vec![b'x'; (before_flush.settings().maxmemory() / 4 / NEW_KEYS) as usize];
        for key in (0..NEW_KEYS).map(|number| format!("new:{number}")) {
            write(&mut client, &[b"SET", key.as_bytes(), &value, b"EX", b"30"]).await?;
        }
        let before_undo = self.state().await;

        let disk = self.image.copy().mount();
        let history = History::open(&disk, &|_| Ok(()))?;
        let mut past = history.state_at(Point::BeforeFlush, None)?;
        let selection = PastSelection::new(
            KeyFilter::default(),
            LaterWrites::read(&history, &mut past),
            connect().await?.status().await?,
            (past.machine.last_stamp().wall_ms(), self.clock.wall_ms()),
        );
        let (existing, when_full) = (ExistingData::Keep, WhenFull::SkipKeys);
        let flush = past.position.index + 1;
        let after_flush = replay(&self.recorder.observations[0].borrow().log, |_, machine| {
            machine.applied_index() >= flush
        });
        let undone_flush = Some(flush);
        let options = CopyOptions { existing, when_full, undone_flush, ..CopyOptions::default() };
        let left_out = load(&past.machine, Box::new(selection), options).await?;
        let after_undo = self.state().await;
        Ok(restore::check_undo(&before_flush, &after_flush, &before_undo, &after_undo, left_out))
    }

    /// Returns the state of the node after a pause.
    async fn state(&self) -> StateMachine {
        sleep(PAUSE).await;
        replay(&self.recorder.observations[0].borrow().log, |_, _| false)
    }
}

/// Writes a state to an RDB file, and loads the selected items as the tools do. Returns the number
/// of keys that did not fit.
async fn load(
    state: &StateMachine,
    selection: Box<dyn Selection>,
    options: CopyOptions,
) -> StepResult<u64> {
    let (mut file, mut steps, mut copier) = (Vec::new(), Vec::new(), connect().await?);
    write_state(state, &mut file)?;
    let files = &RedisFiles::rdb("backup.rdb".as_ref());
    let reader = FileReader { files, open: &|_| Ok(Box::new(&file[..])) };
    let target = copier.status().await?.clone();
    let mut plan = reader.plan(selection, PlanDetail::Sizes(Some(&target)))?;
    match options.when_full {
        WhenFull::SkipKeys => plan.limit_to_free_memory(LoadMode::Merge, &target),
        _ => plan.check_memory(&plan.apply_settings(target), false)?,
    }
    reader.steps(Some(&plan), &mut |step| {
        steps.push(step);
        Ok(())
    })?;
    copier.begin(options).await?;
    for step in steps {
        copier.apply_step(step).await?;
    }
    copier.finish().await?;
    Ok(copier.stats.unfitting_keys.count + copier.stats.unfitting_queues.count)
}

async fn connect() -> StepResult<Copier> {
    let stream = Box::new(ClientStream::connect(1).await?);
    let mut copier = Copier::new(stream);
    copier.wait_until_serving().await?;
    Ok(copier)
}

async fn write(client: &mut Client, args: &[&[u8]]) -> StepResult<()> {
    let outcome = client.call(Request::Command(args.iter().map(|it| it.to_vec()).collect())).await;
    if outcome.reply().is_some_and(|it| *it == Value::ok() || matches!(it, Value::Int(_))) {
        Ok(())
    } else {
        Err(outcome.readable().into())
    }
}
