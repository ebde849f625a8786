//! What the system lets this process have.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::SystemProcess;
use crate::config::Config;
use crate::ports::Process;

/// Open files that the log, peers, snapshots and the runtime may need besides clients.
const FILES_RESERVED: u64 = 64;
/// And more where they can be had: a long log that is read for members who are behind has its segments open for each of them.
const FILES_SPARE: u64 = 512;

/// Raises the limit of open files as far as `maxclients` needs and the system permits; lowers `maxclients` to what it then
/// leaves. Otherwise idle clients could take the files that the log needs, and stop the node.
pub fn fit_open_files(config: &mut Config) {
    let wanted = config.maxclients as u64 + FILES_RESERVED + FILES_SPARE;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let Some(mut limit) = current.filter(|current| *current < wanted) else { return };
    let raised = wanted.min(maximum.unwrap_or(wanted));
    if setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok() {
        limit = raised;
    }
    let fits = limit.saturating_sub(FILES_RESERVED).max(1);
    if fits < config.maxclients as u64 {
        tracing::warn!(
            "this process may have {limit} open files, so maxclients is {fits} instead of {}; raise the limit (ulimit -n) \
             for more",
            config.maxclients
        );
        config.maxclients = fits as usize;
    }
}

/// Where control groups are to be found, by the two versions that there are, and what a group's limit is called there.
const CONTROL_GROUPS: [(&str, &str); 2] =
    [("/sys/fs/cgroup", "memory.max"), ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")];
/// What the first version says where there is no limit, or more.
const NO_LIMIT_BYTES: u64 = 1 << 60;
/// A machine with this much memory or less is treated like a container of its size, which also bounds the log that is held in memory.
const SMALL_MACHINE_BYTES: u64 = 2 << 30;

/// Unless it was told, learns how much memory this process may take before the system ends it: the lowest limit of the control groups that
/// it is in, which is how containers are bounded. The machine's memory is the limit if there is no lower one.
pub fn learn_memory_limit(config: &mut Config) {
    if config.memory_limit > 0 {
        return;
    }
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = own.lines().filter_map(|line| line.rsplit(':').next());
    let limits = CONTROL_GROUPS.iter().flat_map(|(root, name)| {
        let above = groups.clone().flat_map(|group| Path::new(group).ancestors());
        above.filter_map(move |group| {
            let group = group.strip_prefix("/").ok()?;
            let text = fs::read_to_string(Path::new(root).join(group).join(name)).ok()?;
            text.trim().parse().ok().filter(|bytes| *bytes < NO_LIMIT_BYTES)
        })
    });
    let machine = SystemProcess.usage().total_bytes;
    let limits = limits.filter(|limit| machine == 0 || *limit < machine);
    config.memory_limit =
        limits.min().unwrap_or(if machine <= SMALL_MACHINE_BYTES { machine } else { 0 });
    config.machine_memory = machine;
}
