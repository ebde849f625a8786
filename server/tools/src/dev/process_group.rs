//! A process group whose members cannot outlive this process.
//!
//! The group's leader is a shell that reads from a pipe, and this process holds the only other end.
//! When this process ends for any reason, even by SIGKILL, the pipe closes and the shell kills the
//! group. This also ends paused members, which could not watch a pipe themselves. A separate group
//! does not receive the terminal's Ctrl-C, so only this process decides when the members stop.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The kernel sends SIGHUP to a group with a paused member when the group's parent ends.
const LEADER_SCRIPT: &str = "trap '' HUP; read -r line; kill -s KILL 0";

/// A process group that is killed when this value is dropped or this process ends.
#[derive(Debug)]
pub(super) struct ProcessGroup {
    leader: Child,
}

impl ProcessGroup {
    /// Creates a group that has no members besides its leader.
    pub(super) fn new() -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", LEADER_SCRIPT]).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { leader: shell.spawn()? })
    }

    /// Starts `command` as a member of the group.
    pub(super) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        command.process_group(self.leader.id() as i32).spawn()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = self.leader.wait(); // closes the pipe first
    }
}
