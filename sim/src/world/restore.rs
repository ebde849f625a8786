//! Restores a backup of a finished run on a new node with the same settings. That node is then
//! flushed and gets new writes, and the flush is undone. The steps use the code of `steadfast
//! backup` and `steadfast restore`, and `check/restore.rs` verifies the results.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::machine::StateMachine;
use steadfast_server::config::{Config, Persistence};
use steadfast_server::history::{History, Point};
use steadfast_server::import::copier::{Copier, ExistingData};
use steadfast_server::import::feed::ImportStep;
use steadfast_server::import::metadata::BackupMetadata;
use steadfast_server::import::past::{ExistingKeys, PastRestore, RestoreCounts};
use steadfast_server::redis_format::{InputReader, RdbReader, write_state};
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

type StepResult<T> = Result<T, Box<dyn Error>>;

/// Carries out and checks both procedures, if the plan asks for a backup.
pub(super) fn check(plan: &Plan, log: &BTreeMap<u64, LogRecord>) -> Vec<Violation> {
    let Some(backup_at) = plan.header.backup_ms.map(Duration::from_millis) else {
        return Vec::new();
    };
    // While eviction is catching up, the data is more than an equal node has to hold.
    let source = replay(log, |record, machine| {
        record.applied_at >= backup_at
            && machine.revision() > 0
            && machine.memory_limit().is_none_or(|limit| machine.used_bytes() <= limit)
    });
    let mut target = Plan { header: plan.header.clone(), faults: Vec::new() };
    let skew_ms = source.last_stamp().wall_ms() as i64 - EPOCH_MS as i64;
    target.header.clocks = vec![ClockPlan { skew_ms, drift_ppm: 0 }];
    target.header.latency_ms = 1;
    let recorder = Recorder::default();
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
fn replay(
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
        let mut backup = Vec::new();
        write_state(source, &mut backup)?;
        sleep(PAUSE).await;
        let mut copier = connect().await?;
        copier.metadata = Some(BackupMetadata::new(""));
        copier.begin(ExistingData::MustBeEmpty).await?;
        let mut input = InputReader::new(backup.as_slice(), 0);
        let mut reader = RdbReader::new(&mut input)?;
        while let Some(item) = reader.next_item()? {
            copier.apply_step(ImportStep::Item(item)).await?;
        }
        copier.finish().await?;
        Ok(restore::check_backup(log, source, &self.state().await))
    }

    async fn undo_flush(&self) -> StepResult<Option<Violation>> {
        let mut client = Client::new("c1".to_owned(), 1, self.recorder.clone());
        // Registers are protected from eviction, which would hide whether one was overwritten.
        write(&mut client, [b"MSET", b"register:0", b"old", b"register:1", b"old"]).await?;
        let before_flush = self.state().await;
        write(&mut client, [b"FLUSHALL"]).await?;
        write(&mut client, [b"SET", b"register:1", b"new"]).await?;
        let value = vec![b'x'; (before_flush.settings().maxmemory() / 4 / NEW_KEYS) as usize];
        for key in (0..NEW_KEYS).map(|number| format!("new:{number}")) {
            write(&mut client, [b"SET", key.as_bytes(), &value, b"EX", b"30"]).await?;
        }
        let before_undo = self.state().await;

        let disk = self.image.copy().mount();
        let history = History::open(&disk, &|_| Ok(()))?;
        let past = history.state_at(Point::BeforeFlush, None)?.machine;
        let undo = PastRestore {
            pattern: b"*",
            db: None,
            existing: ExistingKeys::Keep,
            restores_locks: false,
            is_dry_run: false,
            clock: &self.clock,
        };
        undo.run(&past, &mut connect().await?, &mut RestoreCounts::default(), &|_| ()).await?;
        Ok(restore::check_undo(&before_flush, &before_undo, &self.state().await))
    }

    /// Returns the state of the node after a pause.
    async fn state(&self) -> StateMachine {
        sleep(PAUSE).await;
        replay(&self.recorder.observations.borrow().log, |_, _| false)
    }
}

async fn connect() -> StepResult<Copier> {
    let stream = Box::new(ClientStream::connect(1).await?);
    let mut copier = Copier::new(stream, Arc::new(SimClock::new(0, 0)), false);
    copier.wait_until_serving().await?;
    Ok(copier)
}

async fn write<const N: usize>(client: &mut Client, args: [&[u8]; N]) -> StepResult<()> {
    let outcome = client.call(Request::command(args)).await;
    if outcome.reply() == Some(&Value::ok()) { Ok(()) } else { Err(outcome.readable().into()) }
}
