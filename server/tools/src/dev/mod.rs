//! `steadfast dev`: runs a cluster of real processes on loopback until a signal stops it.
//!
//! `supervisor` owns the processes, `relay` the connections to them, `input` passes the user's commands to
//! both, `output` prints their state, `console` serves the web console, and `demo` is a load that checks its
//! own results. This file starts these parts. With shards, each shard has its own supervisor and console.

mod console;
mod demo;
mod input;
mod output;
mod ports;
mod probe;
mod process_group;
mod relay;
mod supervisor;

use std::io::{self, Write};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::{Args, value_parser};
use steadfast_console::NodeState;
use steadfast_server::os::fill_entropy;
use steadfast_server::private_files::create_private_file;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::sleep;

use demo::{Demo, DemoCounts};
use output::{Output, print_counts};
use ports::{FIRST_PORT_MAX, Layout, NODES_MAX, PortError, Ports, SHARDS_MAX};
use relay::{Relays, ReplyDrops};
use supervisor::{ShardFlags, Supervisor, SupervisorError, data_directory, log_file, secret_file};

use crate::client::args::NodeArgs;
use crate::paths::PathKind;
use crate::shard::ShardError;
use crate::shard::create::{self, NewShard};
use crate::signals::StopSignals;

/// How often the state of the nodes is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster may take to start before the user is pointed to the logs.
const SLOW_START: Duration = Duration::from_secs(10);
/// How long the shards may take to connect to each other.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);
/// The flags that this command chooses for its nodes, or that would take them out of its control.
const OWN_FLAGS: [&str; 12] = [
    "cluster",
    "cluster-port",
    "cluster-secret-file",
    "daemonize",
    "dir",
    "join",
    "metrics-port",
    "node-id",
    "peer-port",
    "port",
    "shard",
    "tls-cluster",
];

/// Flags of `steadfast dev`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DevArgs {
    #[command(flatten)]
    size: Layout,
    /// Run a counter, a lock and a queue that check their own results.
    #[arg(long)]
    demo: bool,
    /// The client port of node 1. The cluster also uses some of the next 40 ports, and 40 more for
    /// each further shard. The default is 6379, or a higher port if that one is taken. With 0, it chooses
    /// random free ports.
    #[arg(long, value_parser = value_parser!(u16).range(0..=i64::from(FIRST_PORT_MAX)))]
    port: Option<u16>,
    /// Keep the data and the logs in this directory, and continue from the data that it holds. The
    /// default is a temporary directory that is removed at exit.
    #[arg(long, value_parser = PathKind::Local)]
    dir: Option<PathBuf>,
    /// Print one JSON object per line, and answer each command with one.
    #[arg(long)]
    json: bool,
    /// Stop when standard input ends, so that the cluster cannot outlive the program that controls it.
    #[arg(long)]
    stop_at_eof: bool,
    /// Flags for every node, such as `-- --maxmemory 100mb`.
    #[arg(last = true, value_name = "SERVER_FLAGS")]
    settings: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error("{0}. No node was started. Free that port, or choose other ports with --port")]
    Port(#[from] PortError),
    #[error("cannot create the directory {}: {source}. Choose another one with --dir", .dir.display())]
    Directory { dir: PathBuf, source: io::Error },
    #[error(
        "the directory holds a cluster of {0} nodes. No node was started. Pass --nodes {0}, or \
         choose another --dir"
    )]
    NodeCount(usize),
    #[error(
        "the directory holds a cluster of {0} shards. No node was started. Pass --shards {0}, or \
         choose another --dir"
    )]
    ShardCount(usize),
    #[error(
        "the directory holds a cluster without shards. No node was started. Omit --shards, or \
         choose another --dir"
    )]
    NoShards,
    #[error(
        "the shards in the directory know each other by their ports. No node was started. Pass \
         --port {0}, or choose another --dir"
    )]
    OtherPort(u16),
    #[error(
        "--{0} cannot be a server flag of `steadfast dev`, which manages the nodes. No node was started"
    )]
    OwnFlag(&'static str),
    #[error(
        "the server flags must begin with a name such as --maxmemory. No node was started. For a file, use --include"
    )]
    NoFlag,
    #[error(
        "new shards cannot be connected if they need a password. All nodes were stopped. Set it later, with CONFIG SET"
    )]
    ShardPassword,
    #[error("cannot connect the shards, so all nodes were stopped: {0}")]
    Shards(#[from] ShardError),
    #[error("{node} exited during startup, so all nodes were stopped. Its log ends with: {line}")]
    NodeExited { node: String, line: String },
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Runs `steadfast dev` and returns its exit code, which is 1 if the demo has found a problem.
pub(crate) fn run(args: &DevArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let run = |runtime| LocalSet::new().block_on(&runtime, run_cluster(args));
    match runtime.map_err(DevError::from).and_then(run) {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(counts)) => {
            print_counts(&counts, args.json);
            ExitCode::from(u8::from(counts.last_problem.is_some()))
        }
        Err(error) => {
            let message = format!("{}.", error.to_string().trim_end_matches('.'));
            Output { groups: Vec::new(), drops: None, is_json: args.json }
                .command_ended("", Err(message));
            ExitCode::FAILURE
        }
    }
}

/// Runs the cluster until a signal arrives. Returns the final counts of the demo, if it has run.
async fn run_cluster(args: &DevArgs) -> Result<Option<DemoCounts>, DevError> {
    let mut signals = StopSignals::listen()?;
    check_settings(&args.settings)?;
    let (ports, _reservations) = choose_ports(args)?;
    let temporary;
    let dir = if let Some(dir) = &args.dir {
        check_directory(dir, args.size)?;
        dir.as_path()
    } else {
        let created = tempfile::Builder::new().prefix("steadfast-dev-").tempdir();
        temporary =
            created.map_err(|source| DevError::Directory { dir: std::env::temp_dir(), source })?;
        temporary.path()
    };
    let drops = args.size.faults.then(Arc::default);
    let groups = start_groups(args, dir, ports, drops.as_ref())?;
    let output = Output { groups: groups.clone(), drops, is_json: args.json };
    let ((ready, became_ready), (sender, input_ended)) = (oneshot::channel(), oneshot::channel());
    let controlled = output.clone();
    thread::Builder::new().spawn(move || sender.send(input::serve(&controlled, became_ready)))?;
    let mut demo = None;
    let serve = async {
        for group in &groups {
            wait_until_serving(group).await?;
        }
        if args.size.shards.is_some() {
            let first = groups[0].nodes()[0].addresses.client;
            if !port_file(dir).exists() && probe::needs_password(first) {
                return Err(DevError::ShardPassword);
            }
            fs::write(port_file(dir), first.port().to_string())?;
            assign_slots(&groups).await?;
        }
        let nodes: Vec<_> = groups.iter().map(|group| group.nodes()).collect();
        if args.demo {
            let clients = |it: &Arc<Supervisor>| it.ports().nodes().map(|it| it.client).collect();
            demo = Some(Demo::start(&groups.iter().map(clients).collect::<Vec<_>>())?);
        }
        for group in &groups {
            console::start(group.ports().console(), Arc::clone(group), demo.clone()).await?;
        }
        output.ready(dir, args.dir.is_none());
        let _ = ready.send(()); // the input may have ended
        output.follow(nodes, demo.as_ref()).await
    };
    let result = tokio::select! {
        biased; // a signal must not be reported as a failed start
        () = signals.recv() => Ok(()),
        Ok(true) = input_ended, if args.stop_at_eof => Ok(()),
        result = serve => result,
    };
    groups.iter().for_each(|group| group.shut_down());
    result.map(|()| demo.as_ref().map(Demo::counts))
}

fn check_settings(settings: &[String]) -> Result<(), DevError> {
    if settings.first().is_some_and(|first| !first.starts_with("--")) {
        return Err(DevError::NoFlag);
    }
    let mut names =
        settings.iter().filter_map(|it| it.strip_prefix("--")?.split(['=', ' ']).next());
    let own = names.find_map(|name| OWN_FLAGS.into_iter().find(|it| it.eq_ignore_ascii_case(name)));
    own.map_or(Ok(()), |name| Err(DevError::OwnFlag(name)))
}

/// Also returns the sockets that reserve random ports.
fn choose_ports(args: &DevArgs) -> Result<(Vec<Ports>, Vec<UdpSocket>), DevError> {
    let file = args.dir.as_deref().filter(|_| args.size.shards.is_some()).map(port_file);
    let stored = file.and_then(|file| fs::read_to_string(file).ok()?.parse().ok());
    if let Some(first) = args.port.filter(|port| *port != 0).or(stored) {
        return match stored {
            Some(stored) if stored != first => Err(DevError::OtherPort(stored)),
            _ => Ok((Ports::starting_at(first, args.size)?, Vec::new())),
        };
    }
    if args.port.is_some() {
        return Ok(Ports::find_random(args.size)?);
    }
    let (ports, reason) = Ports::find_default(args.size)?;
    if let Some(error) = reason {
        eprintln!("steadfast: {error}. Using other ports instead.");
    }
    Ok((ports, Vec::new()))
}

/// Returns the file in which a cluster with shards keeps its first port for later runs.
fn port_file(dir: &Path) -> PathBuf {
    dir.join("port")
}

fn shard_names() -> impl Iterator<Item = String> {
    ('a'..).take(SHARDS_MAX.into()).map(String::from)
}

/// Returns the directory of one shard. It has the same files as that of a cluster without shards.
fn shard_directory(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("shard-{name}"))
}

/// Starts the nodes of each shard, or those of the only Raft group.
fn start_groups(
    args: &DevArgs,
    dir: &Path,
    ports: Vec<Ports>,
    drops: Option<&Arc<ReplyDrops>>,
) -> Result<Vec<Arc<Supervisor>>, DevError> {
    let mut settings = if args.demo { Demo::server_settings() } else { Vec::new() };
    settings.extend_from_slice(&args.settings);
    let mut planned = Vec::new();
    // All directories exist before a node starts, so that a later run can count the shards.
    for (name, ports) in shard_names().zip(ports) {
        let secret = dir.join("shard-secret");
        let shard = args.size.shards.map(|_| ShardFlags { name, secret_file: secret });
        let dir = shard.as_ref().map_or_else(|| dir.into(), |it| shard_directory(dir, &it.name));
        create_directory(&dir)?;
        create_secret(&secret_file(&dir))?;
        shard.iter().try_for_each(|shard| create_secret(&shard.secret_file))?;
        planned.push((dir, ports, shard));
    }
    let start = |(dir, ports, shard): (PathBuf, _, _)| {
        let relays = drops.map(|drops| Relays::start(ports, drops)).transpose()?;
        Ok(Arc::new(Supervisor::start(&dir, ports, shard, &settings, relays)?))
    };
    planned.into_iter().map(start).collect()
}

/// Gives the shards their slots, unless they have them, and waits until they are connected.
async fn assign_slots(groups: &[Arc<Supervisor>]) -> Result<(), DevError> {
    let first_node = |group: &Supervisor| group.nodes()[0].addresses.client;
    if probe::needs_password(first_node(&groups[0])) {
        return Ok(()); // a user has set it in an earlier run
    }
    let shards = shard_names().zip(groups).map(|(name, group)| {
        let address = first_node(group);
        NewShard { name, host: address.ip().to_string(), port: address.port() }
    });
    let (shards, (sender, result)) = (shards.collect::<Vec<_>>(), oneshot::channel());
    // The runtime would wait for a blocking task after a signal, but does not wait for a thread.
    thread::Builder::new().spawn(move || {
        sender.send(create::run_if_needed(&NodeArgs::default(), &shards, LINK_TIMEOUT))
    })?;
    Ok(result.await.map_err(io::Error::other)??)
}

fn create_directory(dir: &Path) -> Result<(), DevError> {
    fs::create_dir_all(dir).map_err(|source| DevError::Directory { dir: dir.into(), source })
}

/// Checks that the directory holds either no cluster, or one of the requested size.
fn check_directory(dir: &Path, size: Layout) -> Result<(), DevError> {
    let shards = shard_names().take_while(|name| shard_directory(dir, name).exists()).count();
    let nodes = stored_nodes(&if shards > 0 { shard_directory(dir, "a") } else { dir.into() });
    match nodes {
        Some(_) if shards == 0 && size.shards.is_some() => Err(DevError::NoShards),
        Some(_) if shards != size.shards.map_or(0, usize::from) => {
            Err(DevError::ShardCount(shards))
        }
        Some(nodes) if nodes != size.nodes => Err(DevError::NodeCount(nodes.into())),
        _ => Ok(()),
    }
}

/// Returns the number of nodes of the Raft group in `dir`, if there is one.
fn stored_nodes(dir: &Path) -> Option<u16> {
    // A node whose data directory was deleted is still a member.
    let has_data = (1..=NODES_MAX).any(|id| data_directory(dir, id.into()).exists());
    let has_run = |id| data_directory(dir, id).exists() || has_data && log_file(dir, id).exists();
    (1..=NODES_MAX).rfind(|id| has_run(u64::from(*id)))
}

/// Stores a secret outside the data directories, so that a node can rejoin after its
/// directory was deleted.
fn create_secret(file: &Path) -> io::Result<()> {
    if fs::metadata(file).is_ok_and(|existing| existing.len() > 0) {
        return Ok(());
    }
    let mut random = [0; 16];
    fill_entropy(&mut random)?;
    writeln!(create_private_file(file)?, "{:032x}", u128::from_le_bytes(random))
}

async fn wait_until_serving(supervisor: &Supervisor) -> Result<(), DevError> {
    let mut hint_time = Some(Instant::now() + SLOW_START);
    loop {
        let nodes = supervisor.nodes();
        if let Some(node) = nodes.iter().find(|node| node.state == NodeState::Stopped) {
            let line = supervisor.last_log_line(node.id).unwrap_or_default();
            return Err(DevError::NodeExited { node: supervisor.node_name(node.id), line });
        }
        let Some(late) = nodes.iter().find(|node| !probe::is_serving(node.addresses)) else {
            return Ok(());
        };
        if hint_time.take_if(|time| *time <= Instant::now()).is_some() {
            eprintln!(
                "steadfast: still waiting for {}. Its log in {} ends with: {}",
                supervisor.node_name(late.id),
                supervisor.dir().display(),
                supervisor.last_log_line(late.id).unwrap_or_default()
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
