//! `steadfast dev`: runs a cluster of real processes on loopback until a signal stops it.
//!
//! `supervisor` owns the processes, `input` passes the user's commands to it, `console` serves the
//! web console, and `demo` is a load that checks its own results. This file starts these parts and
//! prints their state.

mod console;
mod demo;
mod input;
mod ports;
mod probe;
mod process_group;
mod supervisor;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::{Args, value_parser};
use steadfast_console::NodeState;
use steadfast_server::os::fill_entropy;
use steadfast_server::private_files::create_private_file;
use tokio::task::LocalSet;
use tokio::time::sleep;

use demo::{Demo, DemoCounts};
use ports::{FIRST_PORT_MAX, NODES_MAX, PortError, Ports};
use supervisor::{NodeStatus, Supervisor, SupervisorError, data_directory, log_file, secret_file};

use crate::paths::PathKind;
use crate::progress::print_result;
use crate::signals::StopSignals;

/// How often the state of the nodes is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster may take to start before the user is pointed to the logs.
const SLOW_START: Duration = Duration::from_secs(10);
/// How often the demo's counts are printed. A terminal gets fewer lines, because the user types
/// commands there.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const TERMINAL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Flags of `steadfast dev`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DevArgs {
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: u16,
    /// Run a counter, a lock and a queue that check their own results.
    #[arg(long)]
    demo: bool,
    /// The client port of node 1. The cluster also uses some of the next 40 ports. The default is
    /// 6379, or a higher port if that one is taken.
    #[arg(long, value_parser = value_parser!(u16).range(1..=i64::from(FIRST_PORT_MAX)))]
    port: Option<u16>,
    /// Keep the data and the logs in this directory, and continue from the data that it holds. The
    /// default is a temporary directory that is removed at exit.
    #[arg(long, value_parser = PathKind::Local)]
    dir: Option<PathBuf>,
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
        "node {id} exited during startup, so all nodes were stopped. Its log ends with: {line}"
    )]
    NodeExited { id: u64, line: String },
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
            print_counts(&counts);
            ExitCode::from(u8::from(counts.last_problem.is_some()))
        }
        Err(error) => {
            eprintln!("steadfast: {}.", error.to_string().trim_end_matches('.'));
            ExitCode::FAILURE
        }
    }
}

/// Runs the cluster until a signal arrives. Returns the final counts of the demo, if it has run.
async fn run_cluster(args: &DevArgs) -> Result<Option<DemoCounts>, DevError> {
    let mut signals = StopSignals::listen()?;
    let ports = choose_ports(args)?;
    let temporary;
    let dir = if let Some(dir) = &args.dir {
        prepare_directory(dir, args.nodes)?;
        dir.as_path()
    } else {
        let created = tempfile::Builder::new().prefix("steadfast-dev-").tempdir();
        temporary =
            created.map_err(|source| DevError::Directory { dir: std::env::temp_dir(), source })?;
        temporary.path()
    };
    create_secret(&secret_file(dir))?;
    let settings = if args.demo { Demo::server_settings() } else { Vec::new() };
    let supervisor = Arc::new(Supervisor::start(dir, ports, &settings)?);
    let mut demo = None;
    let serve = async {
        wait_until_serving(&supervisor, dir).await?;
        let nodes = supervisor.nodes();
        if args.demo {
            let addresses: Vec<_> = nodes.iter().map(|node| node.addresses.client).collect();
            demo = Some(Demo::start(&addresses)?);
        }
        console::start(ports.console(), Arc::clone(&supervisor), demo.clone()).await?;
        print_cluster(&nodes, ports, dir, args.dir.is_none());
        let controlled = Arc::clone(&supervisor);
        thread::Builder::new().spawn(move || input::serve(&controlled))?;
        print_changes(&supervisor, nodes, demo.as_ref()).await
    };
    let result = tokio::select! {
        biased; // a signal must not be reported as a failed start
        () = signals.recv() => Ok(()),
        result = serve => result,
    };
    supervisor.shut_down();
    result.map(|()| demo.as_ref().map(Demo::counts))
}

fn choose_ports(args: &DevArgs) -> Result<Ports, PortError> {
    if let Some(first) = args.port {
        return Ports::starting_at(first, args.nodes);
    }
    let (ports, reason) = Ports::find_default(args.nodes)?;
    if let Some(error) = reason {
        eprintln!("steadfast: {error}. Using other ports instead.");
    }
    Ok(ports)
}

/// Creates the directory, or checks that it holds a cluster of the requested size.
fn prepare_directory(dir: &Path, nodes: u16) -> Result<(), DevError> {
    fs::create_dir_all(dir).map_err(|source| DevError::Directory { dir: dir.into(), source })?;
    // A node whose data directory was deleted is still a member.
    let has_data = (1..=NODES_MAX).any(|id| data_directory(dir, id.into()).exists());
    let has_run = |id| data_directory(dir, id).exists() || has_data && log_file(dir, id).exists();
    let highest_id = (1..=NODES_MAX).rfind(|id| has_run(u64::from(*id)));
    match highest_id {
        Some(existing) if existing != nodes => Err(DevError::NodeCount(existing.into())),
        _ => Ok(()),
    }
}

/// Stores a cluster secret outside the data directories, so that a node can rejoin after its
/// directory was deleted.
fn create_secret(file: &Path) -> io::Result<()> {
    if fs::metadata(file).is_ok_and(|existing| existing.len() > 0) {
        return Ok(());
    }
    let mut random = [0; 16];
    fill_entropy(&mut random)?;
    writeln!(create_private_file(file)?, "{:032x}", u128::from_le_bytes(random))
}

async fn wait_until_serving(supervisor: &Supervisor, dir: &Path) -> Result<(), DevError> {
    let mut hint_time = Some(Instant::now() + SLOW_START);
    loop {
        let nodes = supervisor.nodes();
        if let Some(node) = nodes.iter().find(|node| node.state == NodeState::Stopped) {
            let line = supervisor.last_log_line(node.id).unwrap_or_default();
            return Err(DevError::NodeExited { id: node.id, line });
        }
        let Some(late) = nodes.iter().find(|node| !probe::is_serving(node.addresses.client)) else {
            return Ok(());
        };
        if hint_time.take_if(|time| *time <= Instant::now()).is_some() {
            eprintln!(
                "steadfast: still waiting for node {}. Its log in {} ends with: {}",
                late.id,
                dir.display(),
                supervisor.last_log_line(late.id).unwrap_or_default()
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn print_cluster(nodes: &[NodeStatus], ports: Ports, dir: &Path, is_temporary: bool) {
    print_result(format_args!("{:<6}{:<18}{:<24}pid", "node", "clients", "HTTP"));
    for NodeStatus { id, addresses, pid, .. } in nodes {
        let (client, http) = (addresses.client, format!("http://{}", addresses.http));
        print_result(format_args!("{id:<6}{client:<18}{http:<24}{}", pid.unwrap_or_default()));
    }
    let lifetime = if is_temporary { " (removed at exit)" } else { "" };
    print_result(format_args!("\nData and logs: {}{lifetime}", dir.display()));
    print_result(format_args!(
        "Connect with:  steadfast cli -p {}",
        nodes[0].addresses.client.port()
    ));
    print_result(format_args!("Web console:   http://{}", ports.console()));
    print_result(format_args!("\n{}\nThe cluster is ready. Press Ctrl-C to stop it.", input::HELP));
}

/// Prints each change to the state of a node, and the counts of the demo. Never returns.
async fn print_changes<T>(
    supervisor: &Supervisor,
    mut known: Vec<NodeStatus>,
    demo: Option<&Demo>,
) -> T {
    let is_terminal = io::stdout().is_terminal();
    let interval = if is_terminal { TERMINAL_REPORT_INTERVAL } else { REPORT_INTERVAL };
    let mut next_report = Instant::now() + REPORT_INTERVAL;
    loop {
        sleep(POLL_INTERVAL).await;
        let nodes = supervisor.nodes();
        for (node, _) in nodes.iter().zip(&known).filter(|(node, before)| node != before) {
            let pid = node.pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
            print_result(format_args!("node {} is {}{pid}", node.id, node.state));
        }
        known = nodes;
        if let Some(demo) = demo.filter(|_| next_report <= Instant::now()) {
            print_counts(&demo.counts());
            next_report = Instant::now() + interval;
        }
    }
}

fn print_counts(counts: &DemoCounts) {
    print_result(format_args!("demo: {counts}"));
}
