//! Starts the nodes of a local cluster as child processes, and kills, pauses and restarts them on
//! request. A node that exits stays down until it is restarted.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{env, io};

use rustix::process::{Pid, Signal, kill_process};
use steadfast_console::{NodeAction, NodeState};
use steadfast_server::config::setting_variables;

use super::ports::{NodeAddresses, Ports};
use super::process_group::ProcessGroup;
use super::relay::Relays;

/// Environment variables that are meant for another server. The nodes inherit neither these nor
/// [`setting_variables`].
const SERVER_VARIABLES: [&str; 5] = [
    "NOTIFY_SOCKET",
    "STEADFAST_CLUSTER_SECRET",
    "STEADFAST_CLUSTER_SECRET_OLD",
    "STEADFAST_SHARD_SECRET",
    "STEADFAST_SHARD_SECRET_OLD",
];

/// A description of one node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeStatus {
    /// The node ID. IDs begin at 1.
    pub(super) id: u64,
    /// The addresses, which stay the same across restarts.
    pub(super) addresses: NodeAddresses,
    /// The state of the process.
    pub(super) state: NodeState,
    /// The process ID, unless the node is stopped.
    pub(super) pid: Option<u32>,
    /// Whether the node cannot reach its peers.
    pub(super) is_cut_off: bool,
}

/// The reason why the supervisor could not start the cluster or change a node.
#[derive(Debug, thiserror::Error)]
pub(super) enum SupervisorError {
    #[error("there is no node {0}. Nothing was changed. Choose one of the listed nodes")]
    UnknownNode(u64),
    #[error("node {0} is stopped. Nothing was changed. Restart the node first")]
    NodeStopped(u64),
    #[error("this needs `steadfast dev --faults`. Nothing was changed")]
    NoRelays,
    #[error("the cluster is shutting down. Nothing was changed")]
    ShutDown,
    #[error("cannot signal node {0}: {1}. Nothing was changed")]
    Signal(u64, #[source] io::Error),
    #[error("cannot start node {0}: {1}")]
    Spawn(u64, #[source] io::Error),
    #[error("cannot start /bin/sh, which ends the nodes if this process is killed: {0}")]
    Group(#[source] io::Error),
}

/// The flags that make the nodes a shard.
#[derive(Clone, Debug)]
pub(super) struct ShardFlags {
    pub(super) name: String,
    /// The file with the secret that all shards share.
    pub(super) secret_file: PathBuf,
}

/// The processes of a local cluster, or of one of its shards. Any thread may call its methods.
#[derive(Debug)]
pub(super) struct Supervisor {
    dir: PathBuf,
    ports: Ports,
    shard: Option<ShardFlags>,
    processes: Mutex<Processes>,
    relays: Option<Relays>,
}

#[derive(Debug)]
struct Processes {
    nodes: Vec<NodeProcess>,
    /// `None` after `shut_down`.
    group: Option<ProcessGroup>,
}

impl Supervisor {
    /// Starts one node for each address in `ports`, with data and logs in `dir`. Every node gets
    /// the flags in `settings`. Does not wait until the nodes serve clients.
    pub(super) fn start(
        dir: &Path,
        ports: Ports,
        shard: Option<ShardFlags>,
        settings: &[String],
        relays: Option<Relays>,
    ) -> Result<Self, SupervisorError> {
        let group = ProcessGroup::new().map_err(SupervisorError::Group)?;
        let members = (1..).zip(ports.nodes()).map(|(id, node)| format!("{id}={}", node.peer));
        let members = members.collect::<Vec<_>>().join(",");
        let mut nodes = Vec::new();
        for (id, addresses) in (1..).zip(ports.nodes()) {
            let command = node_command(dir, id, addresses, &members, settings);
            let mut command = command.map_err(|error| SupervisorError::Spawn(id, error))?;
            if let Some(ShardFlags { name, secret_file }) = &shard {
                command.args(["--shard", name, "--shard-secret-file"]).arg(secret_file);
                command.args(["--cluster-port", &addresses.links.port().to_string()]);
            }
            let mut node = NodeProcess { id, addresses, command, child: None, is_paused: false };
            node.restart(&group)?;
            nodes.push(node);
        }
        let processes = Mutex::new(Processes { nodes, group: Some(group) });
        Ok(Self { dir: dir.to_owned(), ports, shard, processes, relays })
    }

    /// Returns the directory with the data and the logs of the nodes.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) const fn ports(&self) -> Ports {
        self.ports
    }

    /// Returns the name of the shard, or `None` in a cluster without shards.
    pub(super) fn shard(&self) -> Option<&str> {
        self.shard.as_ref().map(|shard| &*shard.name)
    }

    /// Names a node for the user, such as `node 2` or `node 2 of shard a`.
    pub(super) fn node_name(&self, id: u64) -> String {
        let shard = self.shard().map_or_default(|name| format!(" of shard {name}"));
        format!("node {id}{shard}")
    }

    /// Returns the current status of all nodes, in the order of their IDs.
    pub(super) fn nodes(&self) -> Vec<NodeStatus> {
        let is_cut_off = |id| self.relays.as_ref().is_some_and(|relays| relays.is_cut_off(id));
        self.lock().nodes.iter_mut().map(|node| node.status(is_cut_off(node.id))).collect()
    }

    pub(super) fn node(&self, id: u64) -> Result<NodeStatus, SupervisorError> {
        self.nodes().into_iter().find(|node| node.id == id).ok_or(SupervisorError::UnknownNode(id))
    }

    /// Separates a node from its peers, or ends that. Its clients still reach it.
    pub(super) fn set_cut_off(&self, id: u64, is_cut_off: bool) -> Result<(), SupervisorError> {
        self.relays
            .as_ref()
            .ok_or(SupervisorError::NoRelays)?
            .set_cut_off(self.node(id)?.id, is_cut_off);
        Ok(())
    }

    /// Applies `action` to the node with the ID `id`. Killing a stopped node, pausing a paused node
    /// and resuming a running node succeed without effect.
    pub(super) fn control(&self, id: u64, action: NodeAction) -> Result<(), SupervisorError> {
        let Processes { nodes, group } = &mut *self.lock();
        let group = group.as_ref().ok_or(SupervisorError::ShutDown)?;
        let node = nodes.iter_mut().find(|node| node.id == id);
        let node = node.ok_or(SupervisorError::UnknownNode(id))?;
        match action {
            NodeAction::Kill => node.kill(),
            NodeAction::Pause => node.set_paused(true),
            NodeAction::Resume => node.set_paused(false),
            NodeAction::Restart => node.restart(group),
        }
    }

    /// Returns the last line of a node's log. After a failed start, that line is the error.
    pub(super) fn last_log_line(&self, id: u64) -> Option<String> {
        let log = fs::read(log_file(&self.dir, id)).ok()?;
        String::from_utf8_lossy(&log).lines().next_back().map(str::to_owned)
    }

    /// Kills all nodes and waits for them to end. This loses no acknowledged write.
    pub(super) fn shut_down(&self) {
        let mut processes = self.lock();
        processes.group = None;
        for node in &mut processes.nodes {
            let _ = node.kill(); // dropping the group has already sent SIGKILL
        }
    }

    fn lock(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the data directory of a node in the cluster's directory `dir`.
pub(super) fn data_directory(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node{id}"))
}

/// Returns the file in the cluster's directory `dir` that holds the cluster secret.
pub(super) fn secret_file(dir: &Path) -> PathBuf {
    dir.join("cluster-secret")
}

/// Returns the log file of a node in the cluster's directory `dir`.
pub(super) fn log_file(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node{id}.log"))
}

fn node_command(
    dir: &Path,
    id: u64,
    addresses: NodeAddresses,
    members: &str,
    settings: &[String],
) -> io::Result<Command> {
    let log = File::options().create(true).append(true).open(log_file(dir, id))?;
    let mut command = Command::new(env::current_exe()?);
    // The last value wins, so an included file cannot take the node out of the supervisor's control.
    command.arg0("steadfast").arg("server").args(settings);
    command.args(["--daemonize", "no", "--node-id", &id.to_string(), "--cluster", members]);
    command.args(["--port", &addresses.client_listener.port().to_string()]);
    if addresses.client_listener != addresses.client {
        command.args(["--cluster-announce-port", &addresses.client.port().to_string()]);
        command.args(["--peer-port", &addresses.peer_listener.port().to_string()]);
    }
    command.args(["--metrics-port", &addresses.http.port().to_string()]);
    command.arg("--cluster-secret-file").arg(secret_file(dir));
    command.arg("--dir").arg(data_directory(dir, id));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    for name in setting_variables().chain(SERVER_VARIABLES) {
        command.env_remove(name);
    }
    Ok(command)
}

#[derive(Debug)]
struct NodeProcess {
    id: u64,
    addresses: NodeAddresses,
    command: Command,
    /// `None` once the process has been waited for, because its ID may then belong to another one.
    child: Option<Child>,
    is_paused: bool,
}

impl NodeProcess {
    /// Returns the process, unless it has ended.
    fn live_child(&mut self) -> Option<&mut Child> {
        self.child.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        self.child.as_mut()
    }

    fn status(&mut self, is_cut_off: bool) -> NodeStatus {
        let pid = self.live_child().map(|child| child.id());
        let state = match pid {
            None => NodeState::Stopped,
            Some(_) if self.is_paused => NodeState::Paused,
            Some(_) => NodeState::Running,
        };
        NodeStatus { id: self.id, addresses: self.addresses, state, pid, is_cut_off }
    }

    fn kill(&mut self) -> Result<(), SupervisorError> {
        if let Some(child) = &mut self.child {
            let ended = child.kill().and_then(|()| child.wait());
            ended.map_err(|error| SupervisorError::Signal(self.id, error))?;
        }
        self.child = None;
        Ok(())
    }

    fn set_paused(&mut self, is_paused: bool) -> Result<(), SupervisorError> {
        let id = self.id;
        let child = self.live_child().ok_or(SupervisorError::NodeStopped(id))?;
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        kill_process(Pid::from_child(child), signal)
            .map_err(|error| SupervisorError::Signal(id, error.into()))?;
        self.is_paused = is_paused;
        Ok(())
    }

    fn restart(&mut self, group: &ProcessGroup) -> Result<(), SupervisorError> {
        self.kill()?;
        let child = group.spawn(&mut self.command);
        self.child = Some(child.map_err(|error| SupervisorError::Spawn(self.id, error))?);
        self.is_paused = false;
        Ok(())
    }
}
