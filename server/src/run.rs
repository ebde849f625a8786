//! `run`: one node, from its parts to its end. The simulator calls this very function with simulated parts.
//!
//! One thread owns the state machine and the connections (`Shell`); replication runs beside it. Where its loops run is
//! `Placement`; what they do is the same everywhere. Must be called where tasks may be local.

use std::borrow::Cow;
use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::entry::Request;
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::{CHANNEL_MESSAGES_MAX, Outlet, Status};
use steadfast_replication::driver::{self, Writer};
use steadfast_replication::ports::{Clock, Disk, Net};
use steadfast_replication::storage::Workers;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local, yield_now};

use crate::banner::greet;
use crate::config::Config;
use crate::errors::RunError;
use crate::event_loop::listeners::{self, Listeners};
use crate::event_loop::{SharedShell, Shell, group_commit, timers};
use crate::http::metrics::{self, Question};
use crate::import::{Predecessor, serve_first};
use crate::os::spawn_thread;
use crate::ports::Process;
use crate::replica::lazy_free;
use crate::replica::rdb_save::RdbDirectory;
use crate::replica::snapshot::{restore, save};

/// After this a turn takes no more of what replication hands over: much may have gathered behind a state that was put in place.
const TURN_MAX: Duration = Duration::from_millis(1);

/// What a node is made of.
pub struct Parts<N, P, D, C> {
    /// TCP for clients, and whatever else they may come by.
    pub net: N,
    /// What nodes speak to each other over.
    pub peers: P,
    /// The data directory.
    pub disk: D,
    /// Time.
    pub clock: C,
    /// What the system knows of this process.
    pub process: Rc<dyn Process>,
    /// All randomness of this start: cluster id, hash key and election jitter are drawn from it, and the storage id unless the
    /// disk draws one.
    pub seed: u64,
    /// Sees what is applied: `os::ApplyTracker` in the product, the checkers in the simulator.
    pub observer: Rc<dyn Observer>,
    /// Where the loops run.
    pub placement: Placement,
    /// What was in the data directory before this node, and comes in first.
    pub predecessor: Option<Predecessor>,
    /// Where SAVE writes the RDB file; none in the simulator.
    pub rdb_directory: Option<RdbDirectory>,
    /// What the port for figures asks (`http::open`), if there is one.
    pub questions: Option<mpsc::Receiver<Question>>,
}

/// Where the replication driver and the log writer run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// Threads of their own, so that a long command costs latency and never leadership. A node without peers has no leadership
    /// to lose: its loops run on the event loop's thread, without a hand-over. Who waits for the disk still has a thread: one writes
    /// snapshots, one syncs the log.
    Threads,
    /// Tasks of the calling runtime.
    Tasks,
}

/// Follows the entries that are applied: the simulator checks them, and the `steadfast` program records which one is running.
pub trait Observer {
    /// The data directory was opened, and this start's incarnation drawn.
    fn opened(&self, _incarnation: u64) {}
    /// The entry at `index` is about to be applied.
    fn applying(&self, _index: u64) {}
    /// The next request of the entry is about to run, or with `None`, a batch has ended.
    fn running(&self, _request: Option<&Request<'_>>) {}
    /// The log has been replayed, and the node serves clients from now on.
    fn serving(&self) {}
    /// The bytes that the state machine gets for an entry. The simulator alters them on one node to make that node diverge.
    fn payload_to_apply<'p>(&self, _index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        Cow::Borrowed(payload)
    }
    /// An entry was applied.
    fn applied(&self, _index: u64, _term: u64, _payload: &[u8], _machine: &StateMachine) {}
    /// A snapshot replaced the state.
    fn restored(&self, _machine: &StateMachine) {}
}

impl Observer for () {}

/// Runs one node until `shutdown` resolves, a client says SHUTDOWN, or it must stop.
///
/// # Errors
/// See `RunError`. On `Ok` everything acknowledged is on disk and the log is closed.
pub async fn run<N: Listeners, P: Net, D: Disk, C: Clock>(
    config: Config,
    parts: Parts<N, P, D, C>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let Parts {
        net,
        peers,
        disk,
        clock,
        process,
        seed,
        observer,
        placement,
        predecessor,
        rdb_directory,
        questions,
    } = parts;
    let entrances = listeners::open(&net, &config).await?;

    let replication = config.replication(seed);
    let alone = replication.members.is_empty();
    let opened = driver::open(replication, disk).await.map_err(RunError::Open)?;
    let origin = crate::replica::proposals::Origin {
        node: opened.node_id(),
        incarnation: opened.incarnation(),
    };
    observer.opened(opened.incarnation());
    let status = Arc::new(Status::default());
    let (intake, intake_received) = mpsc::channel(CHANNEL_MESSAGES_MAX);
    let (outlet, outlet_received) = mpsc::channel(CHANNEL_MESSAGES_MAX);
    let (workers, writer, driver) = opened.into_parts();
    let drive = {
        let (clock, status) = (clock.clone(), Arc::clone(&status));
        move || driver.run(peers, clock, intake_received, outlet, status)
    };
    place(placement, alone, workers, writer, drive)?;
    greet(&config);
    if !alone {
        process.report_ready(); // a quorum may need nodes that are started after this one
    }

    let shell: SharedShell<C> =
        Rc::new(RefCell::new(Shell::new(config, clock, status, intake, origin, observer)));
    shell.borrow_mut().begin_as(process);
    shell.borrow_mut().rdb_saves.set_directory(rdb_directory);
    let wakes = shell.borrow().wakes();
    let mut tasks = JoinSet::new();
    if let Some(predecessor) = predecessor {
        tasks.spawn_local(serve_first(Rc::clone(&shell), predecessor));
    }
    tasks.spawn_local(receive(Rc::clone(&shell), outlet_received));
    tasks.spawn_local(group_commit::flush(Rc::clone(&shell), Rc::clone(&wakes.flush)));
    tasks.spawn_local(timers::keep_house(Rc::clone(&shell)));
    tasks.spawn_local(save::write(Rc::clone(&shell), Rc::clone(&wakes.snapshot)));
    tasks.spawn_local(lazy_free::go_on(Rc::clone(&shell), Rc::clone(&wakes.reclaim)));
    listeners::spawn(&mut tasks, &shell, &net, entrances);
    if let Some(questions) = questions {
        tasks.spawn_local(metrics::answer(Rc::clone(&shell), questions));
    }
    tokio::select! {
        biased; // a fatal error must not be hidden by a shutdown that can't finish any more
        () = wakes.stopped.notified() => {}
        () = a_panic(tasks) => {
            let text = "internal error: a part of this node has stopped (see above). Every acknowledged write is in the log; start this \
                        node again.";
            return Err(RunError::Fatal(text.to_owned()));
        }
        () = async {
            shutdown.await;
            shell.borrow_mut().begin_shutdown();
            std::future::pending::<()>().await;
        } => {}
    }
    let end = shell.borrow_mut().end();
    end.map_err(RunError::Fatal)
}

/// Ends when one of the tasks has panicked: what it was for would never be done again, and nobody would notice. All end with this.
async fn a_panic(mut tasks: JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if ended.is_err_and(|error| error.is_panic()) {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Starts the workers, the log writer and the replication driver where they belong. All end by themselves: the workers when
/// the writer is gone, the writer when the driver is, the driver when the event loop is.
fn place<D: Disk, F: Future<Output = ()> + 'static>(
    placement: Placement,
    alone: bool,
    workers: Workers<D>,
    writer: Writer<D>,
    drive: impl FnOnce() -> F + Send + 'static,
) -> Result<(), RunError> {
    match placement {
        Placement::Tasks => drop(spawn_local(workers.run())),
        Placement::Threads => {
            let Workers { snapshots, syncer } = workers;
            spawn_thread("steadfast-snap", move || snapshots.run())?;
            spawn_thread("steadfast-sync", move || syncer.run())?;
        }
    }
    match placement {
        Placement::Tasks => {
            drop(spawn_local(writer.run()));
            drop(spawn_local(drive()));
        }
        Placement::Threads if alone => {
            drop(spawn_local(writer.run()));
            drop(spawn_local(drive()));
        }
        Placement::Threads => {
            spawn_thread("steadfast-log", move || writer.run())?;
            spawn_thread("steadfast-raft", drive)?;
        }
    }
    Ok(())
}

/// Takes what replication hands over; all that has come by now is one turn, but for what is left when that has taken long.
async fn receive<C: Clock>(shell: SharedShell<C>, mut outlet: mpsc::Receiver<Outlet>) {
    let stepped = shell.borrow().wakes.snapshot_stepped.clone();
    while let Some(first) = outlet.recv().await {
        let until = shell.borrow().clock.monotonic() + TURN_MAX;
        let mut is_long = false;
        let mut next = Some(first);
        while let Some(message) = next {
            if let Outlet::Restore { index, pieces } = message {
                shell.borrow_mut().settle(); // what came before it must not wait until a whole state is read
                restore::read(&shell, index, pieces).await;
            } else {
                let changes = matches!(message, Outlet::Apply { .. });
                if changes && shell.borrow().snapshot_strain() >= 1.0 {
                    shell.borrow_mut().settle(); // nor must it wait for a snapshot
                    save::come_first(&shell, &stepped).await;
                }
                shell.borrow_mut().take(message);
            }
            is_long = shell.borrow().clock.monotonic() > until;
            next = if is_long { None } else { outlet.try_recv().ok() };
        }
        shell.borrow_mut().settle();
        if is_long {
            yield_now().await;
        }
    }
    shell.borrow_mut().replication_gone();
}
