//! Keeps a tool that runs in a node's container from taking the memory that the node needs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::detect_memory_limit;
use crate::config::Config;

/// A memory limit that applies to this process and a running node together.
pub struct SharedMemoryLimit {
    node_pid: String,
    bytes: u64,
}

impl SharedMemoryLimit {
    /// Returns the limit if the process that holds `lock` is in this process's cgroup. A node in
    /// another container is not listed in /proc/locks. Always returns `None` on macOS.
    pub fn find(lock: &Path) -> Option<Self> {
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let cgroup = |pid: &str| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
        let inode = fs::metadata(lock).ok()?.ino();
        let node_pid = lock_holders(&locks, inode).find(|pid| cgroup(pid) == cgroup("self"))?;
        let mut config = Config::default();
        detect_memory_limit(&mut config);
        let bytes = Some(config.memory_limit).filter(|bytes| *bytes > 0)?;
        // One entry can allocate a lot between two checks. The kernel must then kill this process,
        // not the node. The checks still apply if this fails.
        let _ = fs::write("/proc/self/oom_score_adj", "1000");
        Some(Self { node_pid: node_pid.to_owned(), bytes })
    }

    /// Measures the memory of both processes.
    ///
    /// # Errors
    /// This process must stop to leave enough memory for the node. The text is for the operator.
    pub fn check(&self) -> Result<(), String> {
        let (node, tool) = (anonymous_bytes(&self.node_pid), anonymous_bytes("self"));
        if fits(self.bytes, node, tool) {
            return Ok(());
        }
        Err(format!(
            "this tool shares a memory limit of {} MiB with the running node, which uses {} MiB, and \
             the replay would take memory that the node needs. Nothing was changed. Run the same \
             command in its own container: docker run --rm --volumes-from NODE:ro --network \
             container:NODE -e REDIS_PASSWORD IMAGE steadfast ...",
            self.bytes >> 20,
            node >> 20
        ))
    }
}

/// The tool's memory counts twice, because the node needs as much again for the restored keys. An
/// eighth of the limit stays free for the node's clients.
const fn fits(limit: u64, node: u64, tool: u64) -> bool {
    node + 2 * tool <= limit - limit / 8
}

/// Returns the ids of the processes in /proc/locks that have locked a file with this inode number.
fn lock_holders(locks: &str, inode: u64) -> impl Iterator<Item = &str> {
    locks.lines().filter_map(move |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, "WRITE", pid, file, ..] if file.ends_with(&format!(":{inode}")) => {
            Some(pid)
        }
        _ => None,
    })
}

/// Returns the resident memory of a process that the kernel cannot reclaim, or 0 if it has exited.
fn anonymous_bytes(pid: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        .map_or(0, |kib: u64| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_leaves_memory_for_the_node_and_the_restored_keys() {
        assert!(fits(256, 24, 100) && !fits(256, 24, 101) && !fits(256, 225, 0));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn lock_holder_and_its_memory_are_found() {
        let locks = "1: POSIX  ADVISORY  WRITE 5 fe:01:77 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 6 fe:01:177 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 7 fe:01:77 0 EOF\n";
        assert_eq!(lock_holders(locks, 77).collect::<Vec<_>>(), ["7"]);
        assert!(anonymous_bytes("self") > 0);
    }
}
