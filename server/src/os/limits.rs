//! Resource limits of the process.

use std::fs;
use std::os::fd::AsRawFd;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use steadfast_replication::ports::LISTENER_CONNECTIONS_MAX;

use super::SystemProcess;
use super::cgroups::control_groups;
use crate::config::{Config, ShardSettings};
use crate::ports::Process;

/// File descriptors reserved for the log, snapshots, dialled peers, the runtime, and connections
/// that are being closed.
const FILES_RESERVED: u64 = 88;
/// Additional file descriptors to request if possible. They allow `CONFIG SET` to raise
/// `maxclients`, and each lagging member that reads the log opens the segments separately.
const FILES_SPARE: u64 = 1 << 20;
/// The part of `FILES_RESERVED` that no accepted connection may use, even briefly.
const FILES_LAST: u64 = 16;
const LISTENER_CONNECTIONS_MIN: usize = 8;

fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns how many connections the peer port may have. The HTTP port may have as many.
pub(crate) fn listener_connections_max() -> usize {
    ((open_files_limit() / 16) as usize).clamp(LISTENER_CONNECTIONS_MIN, LISTENER_CONNECTIONS_MAX)
}

/// Returns whether a new socket has one of the last file descriptors. The OS always assigns the
/// lowest free number, so closing such sockets keeps those descriptors available for the log.
/// Counting connections is not enough, because a busy TLS thread closes its sockets late.
pub(super) fn has_reserved_descriptor(socket: &impl AsRawFd) -> bool {
    u64::from(socket.as_raw_fd().unsigned_abs()) + FILES_LAST >= open_files_limit()
}

/// Raises the open file limit as far as the OS allows, and limits `maxclients` to the descriptors
/// that the log and the other listeners leave. Otherwise idle connections could exhaust the
/// descriptors that the log needs, which would stop the node.
pub fn adjust_open_files_limit(config: &mut Config) {
    let limit = raise_open_files_limit(config.maxclients as u64 + FILES_SPARE);
    let listeners = u64::from(config.metrics_port > 0) + u64::from(!config.members.is_empty());
    let listeners = listeners + u64::from(config.shard.is_on());
    let links = if config.shard.is_on() { 2 * ShardSettings::LINKS_MAX as u64 } else { 0 };
    let reserved = FILES_RESERVED + listeners * listener_connections_max() as u64 + links;
    let max_clients = limit.saturating_sub(reserved).max(1);
    config.maxclients_max = max_clients as usize;
    if max_clients < config.maxclients as u64 {
        tracing::warn!(
            "the open file limit is {limit}, so maxclients is {max_clients} instead of {}; raise \
             the limit (ulimit -n) to allow more clients",
            config.maxclients
        );
        config.maxclients = max_clients as usize;
    }
}

/// Raises the soft limit on open files to `needed`, or as far as the OS allows. Returns the limit.
pub fn raise_open_files_limit(needed: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (mut limit, mut upper) =
        (current.unwrap_or(u64::MAX), needed.min(maximum.unwrap_or(needed)));
    // A binary search, because macOS has a further limit that `getrlimit` does not report.
    while limit < upper {
        let middle = limit.midpoint(upper) + 1;
        match setrlimit(Resource::Nofile, Rlimit { current: Some(middle), maximum }) {
            Ok(()) => limit = middle,
            Err(_) => upper = middle - 1,
        }
    }
    limit
}

/// The mount point and the memory limit files of cgroup v2 and v1. Above `memory.high`, the kernel throttles
/// a process until it is of no use.
const CONTROL_GROUPS: [(&str, &str); 3] = [
    ("/sys/fs/cgroup", "memory.max"),
    ("/sys/fs/cgroup", "memory.high"),
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
];
/// cgroup v1 reports at least this value if there is no limit.
const NO_LIMIT_BYTES: u64 = 1 << 60;
/// On a machine with at most this much memory, the machine's memory is used as the limit, as if the
/// node ran in a container of that size. This also bounds the in-memory log.
const SMALL_MACHINE_BYTES: u64 = 2 << 30;

/// Detects the memory limit unless one is configured. Uses the lowest limit of the process's
/// cgroups, as set for containers, or else the total memory of a small machine.
pub fn detect_memory_limit(config: &mut Config) {
    if config.memory_limit > 0 {
        return;
    }
    let machine = SystemProcess::default().usage().total_bytes;
    let limit = cgroup_memory_limit().filter(|limit| machine == 0 || *limit < machine);
    config.memory_limit = limit.unwrap_or(if machine <= SMALL_MACHINE_BYTES { machine } else { 0 });
    config.machine_memory = machine;
}

/// Returns the lowest memory limit that the cgroups of this process have now, in bytes.
pub fn cgroup_memory_limit() -> Option<u64> {
    let limits = CONTROL_GROUPS.iter().flat_map(|(root, name)| {
        control_groups(root).into_iter().filter_map(move |group| {
            let text = fs::read_to_string(group.join(name)).ok()?;
            text.trim().parse().ok().filter(|bytes| *bytes < NO_LIMIT_BYTES)
        })
    });
    limits.min()
}
