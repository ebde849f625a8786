//! `run`: one node, from its parts to its end. The simulator calls this very function with simulated parts.
//!
//! One thread owns the state machine and the connections (`EventLoop`); replication runs beside it. Where its loops run is
//! `Placement`; what they do is the same everywhere. Must be called where tasks may be local.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use steadfast_replication::api::{CHANNEL_MESSAGES_MAX, Status};
use steadfast_replication::driver::{self, Writer};
use steadfast_replication::ports::{Clock, Disk, Net};
use steadfast_replication::storage::Workers;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local};

use crate::banner::greet;
use crate::config::Config;
use crate::env::Env;
use crate::errors::RunError;
use crate::event_loop::{EventLoop, listeners, tasks};
use crate::http::metrics::{self, Question};
use crate::import::{Predecessor, serve_first};
use crate::lifecycle::FatalError;
use crate::os::spawn_thread;
use crate::ports::{Listeners, Observer, Process};
use crate::replica::rdb_save::RdbDirectory;
use crate::replica::{Origin, Raft};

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
    let origin = Origin { node: opened.node_id(), incarnation: opened.incarnation() };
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

    let env = Env::new(config, clock, process);
    let raft = Raft::new(&env, status, intake, origin);
    let event_loop = Rc::new(RefCell::new(EventLoop::new(env, raft, observer, rdb_directory)));
    let stopped = event_loop.borrow().stopped();
    let mut tasks = JoinSet::new();
    if let Some(predecessor) = predecessor {
        tasks.spawn_local(serve_first(Rc::clone(&event_loop), predecessor));
    }
    tasks::spawn(&mut tasks, &event_loop, outlet_received);
    listeners::spawn(&mut tasks, &event_loop, &net, entrances);
    if let Some(questions) = questions {
        tasks.spawn_local(metrics::answer(Rc::clone(&event_loop), questions));
    }
    tokio::select! {
        biased; // a fatal error must not be hidden by a shutdown that can't finish any more
        () = stopped.notified() => {}
        () = a_panic(tasks) => return Err(RunError::Fatal(FatalError::TaskPanicked.into())),
        () = async {
            shutdown.await;
            event_loop.borrow_mut().begin_shutdown();
            std::future::pending::<()>().await;
        } => {}
    }
    let result = event_loop.borrow_mut().take_result();
    result.map_err(|error| RunError::Fatal(error.into()))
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
