//! Keeps a tool that rebuilds a state within its container's memory limit, which it may share with
//! a running node.
//!
//! The node can grow to its full size at any time, and does so after a flush. Next to a node, the
//! tool therefore keeps nearly all of its heap in a file. The kernel caches as much of that file as
//! the node leaves room for.

use std::path::{Path, PathBuf};
use std::{env, fs, io, process};

use super::{SpillingAllocator, detect_memory_limit, set_up_allocator};
use crate::config::Config;

/// Next to a node, a tool may use this fraction of the limit as ordinary memory. That is less than
/// the reserve in the node's memory plan.
const SHARED_DIVISOR: u64 = 32;

/// Makes `allocator` use a file in `dir` for what does not fit into the container's memory.
///
/// # Errors
/// A node shares the memory limit, and the file cannot be created. The tool must then stop.
pub fn limit_tool_memory(allocator: &SpillingAllocator, dir: &Path) -> io::Result<()> {
    set_up_allocator();
    let mut config = Config::default();
    detect_memory_limit(&mut config);
    let Some(plan) = config.memory_plan() else { return Ok(()) };
    if config.memory_limit == 0 || !has_node_in_cgroup() {
        // Without the file, a state that a node of this size has held still fits.
        let _ = allocator.set_limit(plan.spill_threshold(), Some(dir));
        return Ok(());
    }
    // If memory runs out anyway, the kernel must kill this process, not the node.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    if is_in_memory(dir) {
        return Err(io::Error::other("that directory is not on a disk"));
    }
    allocator.set_limit(plan.spill_threshold(), Some(dir))?;
    allocator.lower_limit(config.memory_limit / SHARED_DIVISOR);
    Ok(())
}

/// Returns a directory for large temporary files: the first of `TMPDIR`, /var/tmp and `fallback`
/// that is writable and on a disk, or else `TMPDIR`. Files in a tmpfs count against a memory limit.
pub fn temporary_dir_on_disk(fallback: &Path) -> PathBuf {
    let mut candidates = [env::temp_dir(), "/var/tmp".into(), fallback.into()].into_iter();
    let found = candidates.find(|dir| !is_in_memory(dir) && tempfile::tempfile_in(dir).is_ok());
    found.unwrap_or_else(env::temp_dir)
}

fn is_in_memory(dir: &Path) -> bool {
    const TMPFS_MAGIC: i128 = 0x0102_1994;
    rustix::fs::statfs(dir).is_ok_and(|it| i128::from(it.f_type) == TMPFS_MAGIC)
}

/// Returns whether another process in this cgroup has locked a file, as a node does. That node need
/// not be the one whose directory the tool reads. Always returns false on macOS.
fn has_node_in_cgroup() -> bool {
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    let cgroup = |pid: u32| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
    lock_holders(&locks).any(|pid| pid != process::id() && cgroup(pid) == cgroup(process::id()))
}

/// Returns the ids of the processes in /proc/locks that hold an exclusive `flock`.
fn lock_holders(locks: &str) -> impl Iterator<Item = u32> {
    locks.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, "WRITE", pid, ..] => pid.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_holders_are_found() {
        let locks = "1: POSIX  ADVISORY  WRITE 5 fe:01:77 0 EOF\n\
                     2: FLOCK  ADVISORY  READ 6 fe:01:177 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 7 fe:01:77 0 EOF\n";
        assert_eq!(lock_holders(locks).collect::<Vec<_>>(), [7]);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /dev/shm")]
    fn tmpfs_is_not_a_disk() {
        assert!(is_in_memory(Path::new("/dev/shm")) && !is_in_memory(Path::new("/proc")));
    }
}
