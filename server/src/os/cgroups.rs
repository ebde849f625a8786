//! Finds the control groups that limit this process. Other systems than Linux have none.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the directories of this process's control groups and their ancestors, in the hierarchy
/// that is mounted at `root`. Some may not exist, because a container sees only its own group there.
pub(super) fn control_groups(root: &str) -> Vec<PathBuf> {
    let text = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // A line is `number:controllers:path`, and the path can have colons too.
    let groups = text.lines().filter_map(|line| line.splitn(3, ':').nth(2)).chain(["/"]);
    let ancestors = groups.flat_map(|group| Path::new(group).ancestors());
    let mut paths: Vec<_> = ancestors
        .filter_map(|group| Some(Path::new(root).join(group.strip_prefix("/").ok()?)))
        .collect();
    paths.sort();
    paths.dedup();
    paths
}
