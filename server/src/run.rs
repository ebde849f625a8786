//! Starts a node and runs it until it stops. The simulator calls the same `run` function with
//! simulated dependencies.
//!
//! One thread runs the event loop, the Raft driver and the links to peers. `Placement` decides what else
//! gets a thread, and does not change behavior. `run` must be called in a context that can spawn local tasks.

use std::cell::RefCell;
use std::error::Error;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use steadfast_replication::api::{self, CHANNEL_MESSAGES_MAX, FencedError, Status};
use steadfast_replication::driver::{self, LogWriterTask, OpenError};
use steadfast_replication::node::NodeError;
use steadfast_replication::ports::{BoxFuture, Clock, Disk, Net};
use steadfast_replication::secret::SecureRng;
use steadfast_replication::storage::{Fsync, StorageWorkers};
use steadfast_replication::transport::shard::ShardAuth;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local};

use crate::config::Config;
use crate::config::banner::log_banner;
use crate::env::Env;
use crate::errors::RunError;
use crate::event_loop::{EventLoop, listeners, shard, turn};
use crate::http::HttpRequests;
use crate::lifecycle::FatalError;
use crate::os::{NodeRuntime, offload_syncs, spawn_thread};
use crate::ports::{Listeners, Observer, Process};
use crate::replica::rdb_save::RdbDirectory;
use crate::replica::{Origin, RaftHandle, SkippedRequests};
use crate::shard::Links;

pub use crate::event_loop::initial_import::InitialImport;
pub use crate::event_loop::listeners::bind;

/// The real or simulated dependencies of a node.
pub struct NodeDependencies<N> {
    /// The network for client connections.
    pub net: N,
    /// The network for connections between nodes.
    pub peers: Box<dyn Net>,
    /// The network for connections between shards. It is used only with `--shard`.
    pub shard_net: Box<dyn Net>,
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The operating system's interface to this process.
    pub process: Rc<dyn Process>,
    /// The seed for all of the node's randomness: the cluster ID, the hash key, election jitter,
    /// and the storage ID (unless the disk generates one).
    pub seed: u64,
    /// Observes applied entries: an `ApplyTracker`, to which the simulator adds its checkers.
    pub observer: Rc<dyn Observer>,
    /// Where the work that can block runs.
    pub placement: Placement,
    /// Redis data found in the data directory, which is imported before clients are served.
    pub initial_import: Option<InitialImport>,
    /// Where SAVE writes the RDB file; `None` in the simulator.
    pub rdb_directory: Option<RdbDirectory>,
    /// Requests from the metrics port (`http::router`), if it is enabled.
    pub http_requests: Option<HttpRequests>,
}

/// Where the work that can block runs.
pub enum Placement {
    /// Syncs and bulk disk work get their own threads. The node must run on this runtime.
    Threads(NodeRuntime),
    /// All work runs in tasks of the calling runtime.
    Tasks,
}

/// Runs a node until `shutdown` resolves, a client sends SHUTDOWN, or a fatal error occurs. On
/// `Ok`, all acknowledged writes are on disk and the log is closed.
///
/// # Errors
/// See `RunError`.
pub async fn run<N: Listeners>(
    config: Config,
    parts: NodeDependencies<N>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let NodeDependencies {
        net,
        peers,
        shard_net,
        disk,
        clock,
        process,
        seed,
        observer,
        placement,
        initial_import,
        rdb_directory,
        http_requests,
    } = parts;
    let bound_listeners = listeners::open(&net, &config).await?;

    let replication = config.replication(seed);
    let is_single_node = replication.members.is_empty();
    let links = config.shard.is_on().then(|| new_links(&config, shard_net, &*disk, seed));
    let mut opened = driver::open(replication, disk).await.map_err(RunError::Open)?;
    let origin = Origin { node: opened.node_id(), incarnation: opened.incarnation() };
    let (cancellations, hold) = opened.plan_replay(observer.opened(origin.incarnation));
    let skipped = SkippedRequests::new(cancellations, hold);
    let digests = opened.expected_digests();
    // The flag also covers the copies that a node cannot recognize, such as snapshots of a volume.
    let is_copy = opened.is_unconfirmed_copy() || config.adopt_copy;
    let status = Arc::new(Status::default());
    observer.driver_starting(&status);
    let (request_sender, request_receiver) = mpsc::channel(CHANNEL_MESSAGES_MAX);
    let (event_sender, event_receiver) = mpsc::channel(CHANNEL_MESSAGES_MAX);
    let (workers, writer, driver) = opened.into_parts();
    let driver =
        driver.run(peers, Arc::clone(&clock), request_receiver, event_sender, Arc::clone(&status));
    spawn_replication(placement, &config, workers, writer, driver)?;
    log_banner(&config);
    if !is_single_node {
        process.report_ready(); // a quorum may need nodes that are started after this one
    }

    let env = Env::new(config, clock, process);
    let raft = RaftHandle::new(status, request_sender, origin);
    let event_loop =
        Rc::new(RefCell::new(EventLoop::new(env, raft, observer, skipped, digests, rdb_directory)));
    let stopped = event_loop.borrow().stopped();
    let mut tasks = JoinSet::new();
    if let Some(import) = initial_import {
        tasks.spawn_local(import.serve(Rc::clone(&event_loop)));
    }
    if let Some(links) = links {
        shard::spawn(&mut tasks, &event_loop, links, is_copy);
    }
    tasks.spawn_local(turn::run(Rc::clone(&event_loop), event_receiver));
    listeners::spawn(&mut tasks, &event_loop, &net, bound_listeners);
    if let Some(requests) = http_requests {
        requests.spawn(&mut tasks, &event_loop);
    }
    tokio::select! {
        biased; // a fatal error must not be hidden by a shutdown that can no longer finish
        () = stopped.notified() => {}
        () = wait_for_panic(tasks) => return Err(RunError::Fatal(FatalError::TaskPanicked.into())),
        () = async {
            shutdown.await;
            event_loop.borrow_mut().begin_shutdown();
            std::future::pending::<()>().await;
        } => {}
    }
    let result = event_loop.borrow_mut().take_result();
    result.map_err(|error| RunError::Fatal(error.into()))
}

/// Returns whether [`run`] has failed only because the node must apply its log again.
pub fn needs_new_replay(error: &(dyn Error + 'static)) -> bool {
    let Some(RunError::Fatal(fatal)) = error.downcast_ref() else { return false };
    matches!(
        fatal.downcast_ref(),
        Some(
            FatalError::RanCancelledRequests { .. }
                | FatalError::Replication(api::FatalError::Node(NodeError::HoldTimedOut(_)))
        )
    )
}

/// Returns whether the node has stopped, or cannot start, because its cluster has removed it.
pub fn was_removed(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(RunError::Open(OpenError::Fenced(FencedError::Removed(_)))) => true,
        Some(RunError::Fatal(fatal)) => matches!(
            fatal.downcast_ref(),
            Some(FatalError::Replication(api::FatalError::Fenced(FencedError::Removed(_))))
        ),
        _ => false,
    }
}

fn new_links(config: &Config, net: Box<dyn Net>, disk: &dyn Disk, seed: u64) -> Links {
    let random = SecureRng::new(disk.random_id(), seed, 0); // no run has the incarnation 0
    Links::new(net, ShardAuth::new(config.shard.secret.clone(), random))
}

/// Resolves when one of the tasks panics. Without this, the task's work would stop silently.
/// Dropping the future aborts all tasks.
async fn wait_for_panic(mut tasks: JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if ended.is_err_and(|error| error.is_panic()) {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Starts the storage workers, the log writer and the replication driver according to `placement`.
/// They shut down in sequence: the driver stops when the event loop ends, followed by the writer
/// and then the workers.
fn spawn_replication(
    placement: Placement,
    config: &Config,
    StorageWorkers { snapshots, syncer }: StorageWorkers,
    writer: LogWriterTask,
    driver: BoxFuture<'static, ()>,
) -> Result<(), RunError> {
    let runtime = if let Placement::Threads(runtime) = placement {
        spawn_thread("steadfast-snap", move || snapshots.run())?;
        spawn_thread("steadfast-sync", move || syncer.run())?;
        // The thread that syncs each write also writes it. Other modes would only pay for the hand-off.
        if config.appendfsync == Fsync::Always && !config.persistence.is_off() {
            spawn_thread("steadfast-log", move || writer.run())?;
        } else {
            offload_syncs()?;
            spawn_local(writer.run());
        }
        Some(runtime)
    } else {
        spawn_local(StorageWorkers { snapshots, syncer }.run());
        spawn_local(writer.run());
        None
    };
    // Without peers, the driver has nothing to do during a long command, and is cheaper as a local task.
    let Some(runtime) = runtime.filter(|_| !config.members.is_empty()) else {
        spawn_local(driver);
        return Ok(());
    };
    runtime.spawn_driver(driver)
}
