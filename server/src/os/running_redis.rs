//! Finds out whether a Redis server still uses a directory, although Redis locks none of its files.
#![allow(unsafe_code)] // no safe library offers file leases

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The names under which a server shows in the list of processes.
const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];

/// Returns whether a server runs in `dir`, or writes to one of its `files`. Redis keeps only an
/// append-only file open, but that shows across containers.
pub fn is_used_by_redis(dir: &Path, files: &[PathBuf]) -> bool {
    files.iter().any(|path| is_open_for_writing(path)) || has_server(dir)
}

/// Linux grants a read lease only on a file that no process has opened for writing.
fn is_open_for_writing(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    // SAFETY: the call takes only integers, and the lease ends when `file` is closed.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) };
    result == -1
        && std::io::Error::last_os_error().raw_os_error() == Some(libc::EAGAIN)
        && is_local(&file)
}

/// NFS and SMB also refuse a lease that their server has not delegated.
fn is_local(file: &File) -> bool {
    const REMOTE: [u32; 3] = [0x6969, 0xFF53_4D42, 0xFE53_4D42];
    rustix::fs::fstatfs(file).is_ok_and(|it| !REMOTE.contains(&(it.f_type as u32)))
}

/// Redis makes its data directory its working directory.
fn has_server(dir: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let (dir, own_program) = (identity(dir), identity("/proc/self/exe".as_ref()));
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|it| it.path());
    processes.any(|process| {
        identity(&process.join("cwd")).is_some_and(|it| Some(it) == dir)
            && fs::read_to_string(process.join("comm")).is_ok_and(|it| SERVERS.contains(&it.trim()))
            && identity(&process.join("exe")) != own_program
    })
}
